//! Random requests for streams, their groups and consumers, for comparisons with a real server.
//!
//! All ids are in the future, so `*` gives the next id on any server, whatever its clock shows.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::answer::Answer;
use crate::requests::Random;

/// The keys: streams, and one string, which has the wrong type.
pub const KEYS: [&str; 4] = ["x1", "x2", "x3", "string"];

const NAMES: &str = "xadd xadd xadd xadd xadd xadd xlen xrange xrange xrevrange xdel xdel xtrim xread xread xreadgroup xreadgroup xreadgroup xreadgroup \
    xgroup xgroup xgroup xack xack xack xclaim xclaim xautoclaim xpending xpending xinfo xinfo xsetid copy rename del restore \
    xadd xadd xadd xreadgroup xreadgroup xdelex xackdel xnack xnack xcfgset xidmprecord xidmprecord xclaim xgroup";

const STRATEGIES: [&str; 6] = ["KEEPREF", "DELREF", "delref", "ACKED", "acked", "ACKED DELREF"];

/// Milliseconds of the first ids, in the year 2100.
pub const BEGIN_MS: u64 = 4_102_444_800_000;

/// Times and durations are compared with a precision of one day.
const DAY_MS: i64 = 86_400_000;

/// Removes from an answer what depends on the time of the request or on the server's memory use.
pub fn without_times(command: &[Bytes], answer: &Answer) -> Answer {
    match &command[0][..] {
        b"xpending" => by_days(answer, 2),
        b"xreadgroup" => without_idle_times(answer),
        b"xinfo" => without_times_of_info(answer),
        _ => answer.clone(),
    }
}

/// Rounds the idle times of entries that were read with CLAIM.
fn without_idle_times(answer: &Answer) -> Answer {
    let Answer::Array(Some(streams)) = answer else { return answer.clone() };
    let stream = |stream: &Answer| Answer::Array(Some(stream.array().iter().map(|part| by_days(part, 2)).collect()));
    Answer::Array(Some(streams.iter().map(stream).collect()))
}

fn day(time: &Answer) -> Answer {
    match time {
        Answer::Integer(ms) => Answer::Integer(ms.div_euclid(DAY_MS)),
        other => other.clone(),
    }
}

/// Rounds the time at position `at` in each inner array to days.
fn by_days(answer: &Answer, at: usize) -> Answer {
    let Answer::Array(Some(entries)) = answer else { return answer.clone() };
    let entry = |entry: &Answer| match entry {
        Answer::Array(Some(parts)) => {
            let part = |(index, part)| if index == at { day(part) } else { part.clone() };
            Answer::Array(Some(parts.iter().enumerate().map(part).collect()))
        }
        other => other.clone(),
    };
    Answer::Array(Some(entries.iter().map(entry).collect()))
}

fn without_times_of_info(answer: &Answer) -> Answer {
    let Answer::Array(Some(parts)) = answer else { return answer.clone() };
    let mut name = Bytes::new();
    let part = |part: &Answer| {
        let settled = match (&name[..], part) {
            (b"radix-tree-nodes", _) => Answer::Null,
            (b"idle" | b"inactive" | b"seen-time" | b"active-time", _) => day(part),
            // In the answer for a consumer, an entry has no consumer name.
            (b"pending", Answer::Array(Some(entries))) => {
                let is_whole = matches!(entries.first(), Some(Answer::Array(Some(parts))) if parts.len() == 4);
                by_days(part, if is_whole { 2 } else { 1 })
            }
            _ => without_times_of_info(part),
        };
        name = if let Answer::Bulk(Some(text)) = part { text.clone() } else { Bytes::new() };
        settled
    };
    Answer::Array(Some(parts.iter().map(part).collect()))
}

/// Generates random requests.
pub struct Streams {
    random: Random,
    /// Range of the milliseconds in new ids.
    span_ms: u64,
    /// Ids of the latest entries, from which most ids are taken.
    seen: VecDeque<String>,
    /// Keys, groups and ids of delivered entries.
    delivered: VecDeque<[String; 3]>,
}

/// Maximum number of delivered entries remembered.
const DELIVERED_MAX: usize = 50;

impl Streams {
    /// Creates a generator that uses this source of randomness, with ids within `span_ms` milliseconds.
    pub fn new(random: Random, span_ms: u64) -> Streams {
        Streams { random, span_ms, seen: VecDeque::new(), delivered: VecDeque::new() }
    }

    /// Records which entries were added, and which were delivered.
    pub fn note(&mut self, request: &[Bytes], answer: &Answer) {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        match (&request[0][..], answer) {
            (b"xadd", Answer::Bulk(Some(id))) => {
                self.seen.push_back(text(id));
                if self.seen.len() as u64 > self.span_ms {
                    self.seen.pop_front();
                }
            }
            (b"xreadgroup", Answer::Array(Some(streams))) => {
                for stream in streams {
                    let [key, entries] = stream.array() else { continue };
                    let ids = entries.array().iter().map(|entry| text(entry.array()[0].bulk()));
                    self.delivered.extend(ids.map(|id| [text(key.bulk()), text(&request[2]), id]));
                }
                self.delivered.drain(..self.delivered.len().saturating_sub(DELIVERED_MAX));
            }
            _ => {}
        }
    }

    /// A key, a group and an id; usually of an entry that is pending there.
    fn pending(&mut self) -> [String; 3] {
        if self.delivered.is_empty() || self.random.one_in(3) {
            return [self.key(), self.group(), self.id()];
        }
        let at = self.random.below(self.delivered.len() as u64);
        self.delivered[at as usize].clone()
    }

    fn id(&mut self) -> String {
        if !self.seen.is_empty() && !self.random.one_in(3) {
            let at = self.random.below(self.seen.len() as u64);
            return self.seen[at as usize].clone();
        }
        let ms = BEGIN_MS + self.random.below(self.span_ms);
        match self.random.below(12) {
            0 => ms.to_string(),
            1 => self
                .random
                .pick(&["0", "0-0", "0-1", "1", "x", "5-x", "18446744073709551615-18446744073709551615"])
                .to_owned(),
            _ => format!("{ms}-{}", self.random.below(3)),
        }
    }

    fn ids(&mut self) -> Vec<String> {
        (0..1 + self.random.below(4)).map(|_| self.id()).collect()
    }

    fn bound(&mut self, edge: &str) -> String {
        match self.random.below(5) {
            0 => format!("({}", self.id()),
            1 | 2 => edge.to_owned(),
            _ => self.id(),
        }
    }

    fn key(&mut self) -> String {
        if self.random.one_in(50) { "string".to_owned() } else { format!("x{}", 1 + self.random.below(3)) }
    }

    fn group(&mut self) -> String {
        format!("g{}", 1 + self.random.below(3))
    }

    fn consumer(&mut self) -> String {
        self.random.pick(&["alice", "bob", "carol", ""]).to_owned()
    }

    fn maybe(&mut self, args: &mut Vec<String>, options: &[&str]) {
        if self.random.one_in(3) {
            let option = self.random.pick(options);
            args.extend(option.split(' ').filter(|word| !word.is_empty()).map(str::to_owned));
        }
    }

    fn trim(&mut self, args: &mut Vec<String>) {
        let id = self.id();
        let len = self.random.below(self.span_ms / 2 + 2).to_string();
        let sign = self.random.pick(&["", "~", "=", "~", "~"]);
        let threshold = if self.random.one_in(2) { ["MAXLEN", sign, &len] } else { ["minid", sign, &id] };
        args.extend(threshold.into_iter().filter(|word| !word.is_empty()).map(str::to_owned));
        self.maybe(args, &["LIMIT 5", "LIMIT 0", "LIMIT 100", "LIMIT -1", "MAXLEN 5", "LIMIT x"]);
        self.maybe(args, &STRATEGIES);
    }

    /// The next request.
    pub fn request(&mut self) -> Vec<Bytes> {
        let names: Vec<&'static str> = NAMES.split_whitespace().collect();
        let name = names[self.random.below(names.len() as u64) as usize];
        let mut args = vec![name.to_owned()];
        match name {
            "xread" | "xreadgroup" => self.read(name, &mut args),
            "xgroup" => self.of_group(&mut args),
            "xinfo" => {
                let what = self.random.pick(&["stream", "STREAM", "groups", "consumers"]);
                args.extend([what.to_owned(), self.key()]);
                match what {
                    "consumers" => args.push(self.group()),
                    "STREAM" => {
                        self.maybe(&mut args, &["FULL", "full count 3", "FULL COUNT 0", "FULL COUNT -1", "FULL x"])
                    }
                    _ => {}
                }
            }
            // Each ends a stream, and groups need time to gather pending entries.
            "rename" | "del" if !self.random.one_in(5) => args = vec!["exists".to_owned(), self.key()],
            "copy" | "rename" => {
                args.extend([self.key(), self.key()]);
                if name == "copy" {
                    self.maybe(&mut args, &["REPLACE"]);
                }
            }
            // The caller adds a payload.
            "restore" => args.push(self.key()),
            _ => {
                args.push(self.key());
                self.of_entries(name, &mut args);
            }
        }
        args.into_iter().map(Bytes::from).collect()
    }

    fn entry(&mut self, args: &mut Vec<String>) {
        self.maybe(args, &["NOMKSTREAM"]);
        self.maybe(
            args,
            &["IDMP p 1", "IDMP p 2", "idmp p 3", "IDMP q 1", "IDMPAUTO p", "IDMPAUTO 7", "IDMP p 1 IDMPAUTO p"],
        );
        if self.random.one_in(5) {
            self.trim(args);
        }
        let id = match self.random.below(6) {
            0 => self.id(),
            1 => format!("{}-*", BEGIN_MS + self.random.below(self.span_ms)),
            _ => "*".to_owned(),
        };
        args.push(id);
        let fields = ["a 1", "a 2 b x", "a 7 b y", "b y a 7", "b 1", "a", "long some-longer-text-in-this-one c -5"];
        args.extend(self.random.pick(&fields).split(' ').map(str::to_owned));
        if self.random.one_in(30) {
            args.extend(["big".to_owned(), "y".repeat(self.random.below(1_500) as usize)]);
        }
    }

    fn of_entries(&mut self, name: &str, args: &mut Vec<String>) {
        match name {
            "xadd" => self.entry(args),
            "xrange" | "xrevrange" => {
                let mut bounds = [self.bound("-"), self.bound("+")];
                if name == "xrevrange" {
                    bounds.reverse();
                }
                args.extend(bounds);
                self.maybe(args, &["COUNT 1", "COUNT 3", "count 0", "COUNT -1", "COUNT x", "COUNT"]);
            }
            "xdel" => args.extend(self.ids()),
            "xdelex" | "xackdel" | "xnack" => self.with_counted_ids(name, args),
            "xcfgset" | "xidmprecord" => self.of_producers(name, args),
            "xtrim" => self.trim(args),
            "xsetid" => {
                args.push(self.id());
                self.maybe(args, &["ENTRIESADDED 500", "ENTRIESADDED 1", "MAXDELETEDID 0-5", "ENTRIESADDED -1"]);
            }
            "xack" => {
                let [key, group, id] = self.pending();
                args[1] = key;
                args.extend([vec![group, id], self.ids()].concat());
            }
            "xclaim" => {
                let [key, group, id] = self.pending();
                args[1] = key;
                args.extend([
                    group,
                    self.consumer(),
                    self.random.pick(&["0", "3600000", "0", "-1", "x"]).to_owned(),
                    id,
                ]);
                args.extend(self.ids());
                self.maybe(args, &["TIME 1000", "IDLE 7200000", "RETRYCOUNT 5", "FORCE", "FORCE", "x"]);
                self.maybe(args, &["JUSTID", "FORCE JUSTID", "RETRYCOUNT -1"]);
            }
            "xautoclaim" => {
                args.extend([self.group(), self.consumer(), self.random.pick(&["0", "3600000", "0"]).to_owned()]);
                args.push(self.bound("-"));
                self.maybe(args, &["COUNT 1", "COUNT 5", "COUNT 0", "JUSTID", "COUNT 2 JUSTID"]);
            }
            "xpending" => {
                args.push(self.group());
                if self.random.one_in(2) {
                    self.maybe(args, &["IDLE 0", "IDLE 3600000"]);
                    args.extend([
                        self.bound("-"),
                        self.bound("+"),
                        self.random.pick(&["10", "1", "0", "-1", "100"]).to_owned(),
                    ]);
                    if self.random.one_in(3) {
                        args.push(self.consumer());
                    }
                }
            }
            _ => {}
        }
    }

    fn with_counted_ids(&mut self, name: &str, args: &mut Vec<String>) {
        let [key, group, id] = self.pending();
        args[1] = key;
        args.extend((name != "xdelex").then_some(group));
        let modes: &[&str] = if name == "xnack" { &["SILENT", "FAIL", "fail", "FATAL", "x"] } else { &STRATEGIES };
        args.extend(self.random.pick(modes).split(' ').map(str::to_owned));
        let ids = [vec![id], self.ids()].concat();
        let count = if self.random.one_in(10) { self.random.below(7) } else { ids.len() as u64 };
        args.extend([vec!["IDS".to_owned(), count.to_string()], ids].concat());
        self.maybe(args, &["FORCE", "FORCE", "RETRYCOUNT 3", "RETRYCOUNT -1", "RETRYCOUNT", "IDS", "IDS 1 5"]);
    }

    fn of_producers(&mut self, name: &str, args: &mut Vec<String>) {
        if name == "xcfgset" {
            self.maybe(args, &["IDMP-MAXSIZE 1", "IDMP-MAXSIZE 2", "idmp-maxsize 100", "IDMP-MAXSIZE 10001"]);
            return self
                .maybe(args, &["IDMP-DURATION 100", "IDMP-DURATION 9", "IDMP-DURATION 0", "IDMP-MAXSIZE x", "x"]);
        }
        // A message with an id of the past would expire at once.
        let latest = self.seen.back().cloned().filter(|_| !self.random.one_in(4));
        let id = latest.or_else(|| Some(self.id())).filter(|id| id.len() > 3).unwrap_or_default();
        args.extend([
            self.random.pick(&["p", "q", "p", ""]).to_owned(),
            self.random.pick(&["1", "2", "4", ""]).to_owned(),
            id,
        ]);
    }

    fn read(&mut self, name: &str, args: &mut Vec<String>) {
        if name == "xreadgroup" {
            args.extend(["GROUP".to_owned(), self.group(), self.consumer()]);
            self.maybe(args, &["NOACK"]);
            self.maybe(args, &["CLAIM 0", "claim 0", "CLAIM 3600000", "CLAIM 3600000", "CLAIM -1"]);
        }
        self.maybe(args, &["COUNT 1", "COUNT 2", "COUNT 5", "COUNT 0", "COUNT -1"]);
        args.push("STREAMS".to_owned());
        let count = if self.random.one_in(4) { 2 } else { 1 };
        args.extend((0..count).map(|_| self.key()).collect::<Vec<_>>());
        for _ in 0..count {
            let latest = if name == "xread" { "$" } else { ">" };
            let id = match self.random.below(8) {
                0 => self.random.pick(&["$", ">", "x", "+", "+"]).to_owned(),
                1 => "0".to_owned(),
                2 | 3 => self.id(),
                _ if name == "xread" => self.id(),
                _ => latest.to_owned(),
            };
            args.push(id);
        }
    }

    fn of_group(&mut self, args: &mut Vec<String>) {
        let name = self.random.pick(&[
            "create",
            "create",
            "create",
            "CREATECONSUMER",
            "delconsumer",
            "destroy",
            "setid",
            "setid",
        ]);
        args.extend([name.to_owned(), self.key(), self.group()]);
        match name {
            "create" | "setid" => {
                let id = self.id();
                args.push(self.random.pick(&["$", "0", "0", &id, "-"]).to_owned());
                if name == "create" {
                    self.maybe(args, &["MKSTREAM"]);
                }
                self.maybe(args, &["ENTRIESREAD 3", "ENTRIESREAD -1", "ENTRIESREAD -2", "x"]);
            }
            "CREATECONSUMER" | "delconsumer" => args.push(self.consumer()),
            _ => {}
        }
    }
}
