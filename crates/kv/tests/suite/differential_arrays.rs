//! The same random requests about arrays to us and to a real Redis: the answers must be the same. RESP2 and RESP3 take turns.

use bytes::Bytes;
use dstore_resp::ProtocolVersion;
use dstore_testkit::requests::Random;

use crate::redis::{Answer, RedisClient, RedisServer, answer_of};
use crate::support::{Store, setting, words};

const REQUESTS: u64 = 20_000;
/// After so many the other version of the protocol has its turn.
const TURN: u64 = 500;

/// The last one holds a string.
const KEYS: [&str; 4] = ["a", "b", "c", "text"];

const ODD_INDEXES: &str =
    "-1 x 1.0 +7 007 -0 -02 - + 18446744073709551615 18446744073709551616 -9223372036854775809 ++1 -+1";
const ODD_NUMBERS: &str = "-0 -0.0 0.0 inf -inf nan 1e30 -1e30 1e400 1e-30 0x1f +1 .5 5. 1.50 1e5 0.00001 0.0001 0.30000000000000004 \
    9223372036854775807 -9223372036854775808 9223372036854775807.5 2305843009213693952 -2305843009213693952 99999999999999999.5 \
    100000000000000000 4611686018427387904.0 0.0009765625 1.1e4932 9.99999999999999999e-5";
/// Redis departs from POSIX for optional assertions, for negated classes whose items overlap, and at zero bytes. These parts avoid that.
const REGEX_PARTS: &str = r"a a b b A 1 _ . . * * + ? | | ( ( ) ) (^a) (^.) (b$) (\w$) [ab] [^a] [a-c] [A-b] []a-] [^]b] [c-a] ] [[:alpha:]]
    [[:upper:]] [^[:digit:]] [[:x:]] {2} {1,} {,2} {1,2} {2,1} {0} {} { } {300} \d \D \w \W \s \S (\b.) (\B[ab]) (\<\w) (.\>) (a\b) \. \- \x0a
    \x31 \x{5f} \1 \Qa.\E (?i) (?-i) (?:a|B) (?i:b) (?n) (?=";

struct Generator {
    random: Random,
    /// Most indexes are below this.
    indexes: u64,
}

impl Generator {
    fn pick(&mut self, list: &str) -> String {
        self.random.pick(&Vec::from_iter(list.split_whitespace())).to_owned()
    }

    fn index(&mut self) -> String {
        match self.random.below(200) {
            0 => self.pick(ODD_INDEXES),
            1 => (u64::MAX - self.random.below(5)).to_string(),
            2 => ((self.random.below(6) << 22) + self.random.below(9_000)).to_string(),
            3 => (self.random.next() >> self.random.below(50)).to_string(),
            _ => self.random.below(self.indexes).to_string(),
        }
    }

    /// Two indexes, mostly near each other.
    fn range(&mut self, len_max: u64) -> String {
        let (from, distance) = (self.index(), self.random.below(len_max));
        match from.parse::<u64>() {
            Ok(start) if self.random.one_in(3) => format!("{from} {}", start.saturating_sub(distance)),
            Ok(start) if !self.random.one_in(30) => format!("{from} {}", start.saturating_add(distance)),
            _ => format!("{from} {}", self.index()),
        }
    }

    fn text(&mut self, len_max: u64) -> String {
        String::from_iter((0..self.random.below(len_max)).map(|_| self.pick("a a b b A B c 1 _ . - \\n é")))
    }

    fn value(&mut self) -> String {
        let number = self.random.next().cast_signed() >> self.random.below(64);
        match self.random.below(40) {
            0 => self.pick(ODD_NUMBERS),
            1 => self.text(600),
            2..=4 => format!("{:?}", number as f64 / 1024.0),
            5..=9 => format!("{}.{}", number % 1_000, self.random.below(1_000)),
            10..=19 => number.to_string(),
            _ => self.text(9),
        }
    }

    fn several(&mut self, count_max: u64, one: impl Fn(&mut Generator) -> String) -> String {
        let count_max = if self.random.one_in(4) { count_max } else { 3 };
        Vec::from_iter((0..=self.random.below(count_max)).map(|_| one(self))).join(" ")
    }

    fn predicate(&mut self) -> String {
        match self.random.below(12) {
            0 => format!("EXACT {}", self.text(3)),
            1 | 2 => format!("match {}", self.text(4)),
            3 | 4 => {
                format!("GLOB {}", self.several(5, |it| it.pick("a B * * ? [ab] [^a] [A-b] \\a [")).replace(' ', ""))
            }
            5..=7 => {
                format!("RE {}", self.several(8, |it| it.pick(REGEX_PARTS)).replace(' ', ""))
            }
            _ => self.pick("AND OR NOCASE NOCASE withvalues LIMIT~3 LIMIT~40").replace('~', " "),
        }
    }

    fn request(&mut self) -> Vec<Bytes> {
        let key = KEYS[if self.random.one_in(40) { 3 } else { self.random.below(3) as usize }];
        let many = self.indexes.min(400);
        // The last key is mostly a ring, whose size changes now and then.
        let choice = if key == "c" && self.random.below(10) < 4 { 100 } else { self.random.below(100) };
        let (name, rest) = match choice {
            0..12 => ("ARSET", format!("{} {}", self.index(), self.several(many, Generator::value))),
            12..22 => ("ARMSET", self.several(many, |it| format!("{} {}", it.index(), it.value()))),
            22..28 => ("ARINSERT", self.several(many, Generator::value)),
            28..34 => ("ARDEL", self.several(many, Generator::index)),
            34..39 => ("ARDELRANGE", self.several(5, |it| it.range(many))),
            39..41 => ("ARSEEK", self.index()),
            41..45 => ("ARGET", self.index()),
            45..48 => ("ARMGET", self.several(20, Generator::index)),
            48..52 => ("ARGETRANGE", self.range(many)),
            52..57 => ("ARSCAN", self.range(self.indexes) + &self.pick("~ ~LIMIT~1 ~limit~70 ~LIMIT~0")),
            57..62 => ("ARLASTITEMS", format!("{}{}", self.random.below(many), self.pick("~ ~REV"))),
            62..76 => ("AROP", self.range(many / 4) + "~" + &self.pick("SUM sum SUM MIN MAX AND OR XOR USED MATCH~a")),
            76..92 => {
                let range = if self.random.one_in(9) { self.pick("-~+ +~- 5~+") } else { self.range(many) };
                ("ARGREP", format!("{range} {} {}", self.predicate(), self.several(4, Generator::predicate)))
            }
            92..100 => (self.random.pick(&["ARLEN", "ARCOUNT", "ARNEXT", "ARINFO"]), String::new()),
            _ => {
                let size = if self.random.one_in(10) { self.random.below(2 * many) } else { many };
                ("ARRING", format!("{size} {}", self.several(2 * many, Generator::value)))
            }
        };
        let rest = if name == "ARGREP" { rest } else { rest.trim_end_matches('~').to_owned() };
        let line = if rest.is_empty() { format!("{name} {key}") } else { format!("{name} {key} {rest}") };
        let line = line.replace('~', " ").replace("\\n", "\n");
        let mut request = Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())));
        match self.random.below(100) {
            0 => drop(request.pop()),
            1 => request.push("x".into()),
            2 => *request.last_mut().unwrap() = self.pick(ODD_INDEXES).into(),
            _ => {}
        }
        request
    }
}

/// Leaves out the figures of ARINFO that depend on what Redis has allocated earlier.
fn without_history(answer: Answer) -> Answer {
    match answer {
        Answer::Array(Some(fields)) | Answer::Map(fields) => Answer::Map([&fields[..8], &fields[12..]].concat()),
        other => other,
    }
}

/// Both sides dump a key alike, and each restores the payload.
fn compare_payloads(redis: &mut RedisClient, ours: &mut Store, key: &str, version: ProtocolVersion) {
    let dump = words(&format!("DUMP {key}"));
    let theirs = redis.pipeline(&[&dump]).remove(0);
    assert!(theirs == answer_of(&ours.run(&dump), version), "the payloads of {key} differ");
    let Answer::Bulk(Some(payload)) = theirs else { return };
    let restore = [words("RESTORE copy 0"), vec![payload, "REPLACE".into()]].concat();
    for request in [restore, words("DUMP copy"), words("ARINFO copy")] {
        assert_eq!(redis.pipeline(&[&request])[0], answer_of(&ours.run(&request), version), "{:?}", request[0]);
    }
}

fn compare(indexes: u64, seed: u64, requests: u64) {
    let server = RedisServer::start().unwrap();
    let (mut redis, mut ours) = (server.connect(), Store::new(1_000_000));
    let mut generator = Generator { random: Random(seed), indexes };
    redis.pipeline(&[&words("CONFIG SET rdbcompression no"), &words("SET text v")]);
    ours.run(&words("SET text v"));
    for number in 0..requests {
        let version = if (number / TURN).is_multiple_of(2) { ProtocolVersion::Resp2 } else { ProtocolVersion::Resp3 };
        if number % TURN == 0 {
            redis.pipeline(&[&words(if version == ProtocolVersion::Resp2 { "HELLO 2" } else { "HELLO 3" })]);
            KEYS[..3].iter().for_each(|key| compare_payloads(&mut redis, &mut ours, key, version));
            ours.data.check(false);
        }
        let request = generator.request();
        let mut answers = [redis.pipeline(&[&request]).remove(0), answer_of(&ours.run(&request), version)];
        if request[0] == "ARINFO" {
            answers = answers.map(without_history);
        }
        assert_eq!(answers[0], answers[1], "request {number} of KV_SEED={seed}, {indexes} indexes: {request:?}");
    }
}

#[test]
fn answers_about_short_arrays_are_those_of_redis() {
    compare(24, setting("KV_SEED", 1), setting("KV_DIFFERENTIAL", REQUESTS));
}

#[test]
fn answers_about_long_arrays_are_those_of_redis() {
    compare(30_000, setting("KV_SEED", 1), setting("KV_DIFFERENTIAL", REQUESTS) / 2);
}
