//! Random requests for hashes, lists, sets and sorted sets, for comparisons with a real server. There are few keys and members,
//! so that requests affect each other; sometimes there are many or long members, so that collections change their encoding.

use bytes::Bytes;

use crate::answer::Answer;
use crate::requests::Random;

/// The keys: some for each type, and one string, which has the wrong type for all these commands.
pub const KEYS: [&str; 17] =
    ["h1", "h2", "l1", "l2", "s1", "s2", "z1", "z2", "p1", "p2", "mixed", "string", "g1", "g2", "text", "e1", "e2"];

/// The keys used with all kinds of commands. Geo commands have their own keys: the order of two positions at the same distance is unspecified.
const SHARED_KEYS: &[&str] = KEYS.split_at(12).0;

const HASHES: &str = "hset hset hset hset hsetnx hmset hget hget hmget hgetall hdel hdel hlen hstrlen hexists hkeys hvals hincrby \
    hincrbyfloat hscan hrandfield";
/// Commands for fields that expire. All times are absolute, because two servers never receive a request at the same moment.
const DEADLINES: &str =
    "hexpireat hexpireat hpexpireat hexpiretime hpexpiretime hpersist hgetex hgetex hsetex hsetex hgetdel";
const LISTS: &str = "lpush lpush rpush rpush rpush lpushx rpushx lpop rpop lpop rpop llen lindex lset lrange lrange ltrim linsert linsert \
    lrem lpos lpos lmove rpoplpush lmpop";
const SETS: &str = "sadd sadd sadd sadd srem sismember smismember scard smembers smove sinter sunion sdiff sinterstore sunionstore \
    sdiffstore sintercard sscan srandmember spop";
const SORTED_SETS: &str = "zadd zadd zadd zadd zadd zincrby zrem zcard zscore zmscore zrank zrevrank zrange zrange zrevrange zrangebyscore \
    zrevrangebyscore zrangestore zcount zremrangebyrank zremrangebyscore zpopmin zpopmax zmpop zunion zinter zdiff zunionstore \
    zinterstore zdiffstore zintercard zscan zrandmember";
/// Commands for sorted sets in which all scores are equal.
const EQUALS: &str = "zadd zadd zadd zadd zrem zrangebylex zrevrangebylex zlexcount zremrangebylex zrange zpopmin zpopmax zrank zrangestore";
const SKETCHES: &str = "pfadd pfadd pfadd pfadd pfcount pfmerge get";
const PLACES: &str = "geoadd geoadd geoadd geodist geopos geohash georadius georadiusbymember geosearch geosearch geosearch geosearchstore";
const ANY: &str = "sort sort sort sort type exists del copy rename expireat persist expiretime get append object";
const STRINGS: &str = "set set set delex msetex get";

/// Commands whose results have no defined order.
const UNORDERED: &str =
    "hgetall hkeys hvals smembers sinter sunion sdiff hscan sscan zscan hrandfield srandmember zrandmember spop";

/// A count that covers all members; with a smaller one, the result would be random.
const ALL: &str = "1000000";

const NUMBERS: [&str; 14] =
    ["0", "1", "2", "3", "-1", "-2", "5", "10", "-10", "100", "7", "-100", "x", "9223372036854775807"];
const SCORES: [&str; 14] = ["0", "1", "2", "3", "-1", "1.5", "10", "-0.25", "100", "1e3", "inf", "-inf", "x", "nan"];

/// Removes from an answer what may differ between servers: the order of unordered results.
///
/// An encoding depends on the history of a key (Redis never returns to that of a smaller collection), so only its presence is compared.
pub fn without_chance(command: &str, answer: &Answer) -> Answer {
    if command == "object" && matches!(answer, Answer::Bulk(Some(_))) {
        return Answer::Bulk(Some(Bytes::from_static(b"an encoding")));
    }
    if !UNORDERED.split_whitespace().any(|unordered| unordered == command) {
        return answer.clone();
    }
    let each = if ["hgetall", "hscan", "zscan"].contains(&command) { 2 } else { 1 };
    sorted(answer, each)
}

/// Sorts arrays, in which each group of `each` items belongs together.
fn sorted(answer: &Answer, each: usize) -> Answer {
    let sort = |items: &[Answer], each: usize| {
        let items: Vec<Answer> = items.iter().map(|item| sorted(item, each)).collect();
        let mut groups: Vec<Vec<Answer>> = items.chunks(each).map(<[Answer]>::to_vec).collect();
        groups.sort();
        groups.concat()
    };
    match answer {
        Answer::Array(Some(items)) => Answer::Array(Some(sort(items, each))),
        Answer::Set(items) => Answer::Set(sort(items, 1)),
        Answer::Map(items) => Answer::Map(sort(items, 2)),
        other => other.clone(),
    }
}

/// Generates random requests.
#[derive(Debug)]
pub struct Collections {
    /// The source of randomness.
    pub random: Random,
    /// Number of different members.
    pub members: u64,
}

impl Collections {
    fn number(&mut self) -> String {
        if self.members > 100 && !self.random.one_in(3) {
            return (self.random.below(2 * self.members) as i64 - self.members as i64).to_string();
        }
        self.random.pick(&NUMBERS).to_owned()
    }

    fn member(&mut self) -> String {
        let member = self.random.below(self.members);
        match member % 16 {
            0 => format!("member:{member}:{}", "x".repeat(self.random.below(90) as usize)),
            1..6 => format!("m{member}"),
            _ => member.to_string(),
        }
    }

    fn key(&mut self, of: &'static str) -> String {
        if self.random.one_in(40) {
            return self.random.pick(SHARED_KEYS).to_owned();
        }
        if self.random.one_in(30) { "mixed".to_owned() } else { format!("{of}{}", 1 + self.random.below(2)) }
    }

    fn keys(&mut self, of: &'static str) -> Vec<String> {
        (0..1 + self.random.below(3)).map(|_| self.key(of)).collect()
    }

    fn counted_keys(&mut self, of: &'static str) -> Vec<String> {
        let keys = self.keys(of);
        let count = if self.random.one_in(30) { self.number() } else { keys.len().to_string() };
        [vec![count], keys].concat()
    }

    fn members(&mut self, most: u64) -> Vec<String> {
        (0..1 + self.random.below(most)).map(|_| self.member()).collect()
    }

    fn maybe(&mut self, args: &mut Vec<String>, options: &[&str]) {
        if self.random.one_in(3) {
            let option = self.random.pick(options);
            args.extend(option.split(' ').filter(|word| !word.is_empty()).map(str::to_owned));
        }
    }

    /// The next request.
    pub fn request(&mut self) -> Vec<Bytes> {
        let kinds = [
            ("h", HASHES),
            ("l", LISTS),
            ("s", SETS),
            ("z", SORTED_SETS),
            ("any", ANY),
            ("p", SKETCHES),
            ("g", PLACES),
            ("deadline", DEADLINES),
            ("e", EQUALS),
            ("string", STRINGS),
        ];
        let (kind, names) = kinds[[0, 1, 2, 3, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9][self.random.below(14) as usize]];
        let names: Vec<&'static str> = names.split_whitespace().collect();
        let name = names[self.random.below(names.len() as u64) as usize];
        let mut args = vec![name.to_owned()];
        match kind {
            "p" => self.sketch(name, &mut args),
            "g" => self.place(name, &mut args),
            "any" => self.any(name, &mut args),
            "deadline" => self.deadlines(name, &mut args),
            "e" => self.equals(name, &mut args),
            "string" => self.string(name, &mut args),
            "h" => self.hash(name, &mut args),
            "l" => self.list(name, &mut args),
            "s" => self.set(name, &mut args),
            _ => self.sorted_set(name, &mut args),
        }
        args.into_iter().map(Bytes::from).collect()
    }

    fn any(&mut self, name: &str, args: &mut Vec<String>) {
        // Appending to a HyperLogLog corrupts it, and Redis changes part of it before it reports the error.
        let key = if name == "append" { "text" } else { self.random.pick(SHARED_KEYS) };
        if name == "object" {
            // The encoding of a string depends on how it was created.
            return args.extend(["ENCODING", self.random.pick(SHARED_KEYS.split_at(8).0)].map(str::to_owned));
        }
        args.push(key.to_owned());
        match name {
            "copy" | "rename" => args.push(self.random.pick(SHARED_KEYS).to_owned()),
            "expireat" => args.push("4102444800".to_owned()),
            "append" => args.push(self.member()),
            _ => {}
        }
        if name == "copy" {
            self.maybe(args, &["REPLACE"]);
        }
        if name == "sort" {
            // The order of elements with equal sort keys is unspecified.
            args.push("ALPHA".to_owned());
            self.maybe(
                args,
                &["DESC", "ASC", "LIMIT 1 3", "LIMIT -1 2", "LIMIT 5 -1", "LIMIT x 1", "GET # GET h1 GET h*"],
            );
            self.maybe(
                args,
                &["GET *", "GET # GET h1->*", "GET strin*", "GET m* GET #", "STORE l1", "STORE z1", "STORE"],
            );
        }
    }

    fn string(&mut self, name: &str, args: &mut Vec<String>) {
        const VALUES: [&str; 4] = ["1", "2", "one", ""];
        const UNTIL: [&str; 7] =
            ["EXAT 4102444800", "PXAT 4102444800000", "KEEPTTL", "EXAT 1", "EX 0", "EX x", "KEEPTTL EXAT 4102444800"];
        let key = |this: &mut Self| this.random.pick(&["string", "string", "string", "mixed", "h1"]).to_owned();
        if name == "msetex" {
            let pairs = 1 + self.random.below(3);
            let said = if self.random.one_in(10) { self.number() } else { pairs.to_string() };
            args.push(said);
            for _ in 0..pairs {
                args.extend(
                    [self.random.pick(&["string", "text", "mixed"]), self.random.pick(&VALUES)].map(str::to_owned),
                );
            }
            self.maybe(args, &["NX", "XX", "XX", "GET", "NX XX"]);
            return self.maybe(args, &UNTIL);
        }
        args.push(key(self));
        if name == "delex" {
            args.push(self.random.pick(&["IFEQ", "IFNE"]).to_owned());
        }
        if name != "get" {
            args.push(self.random.pick(&VALUES).to_owned());
        }
        if name == "set" {
            let value = format!("IFEQ {}", self.random.pick(&VALUES[..3]));
            self.maybe(args, &[&value, &value, &value, "NX", "XX", "IFEQ", "IFEQ 1 XX"]);
            self.maybe(args, &["GET"]);
            self.maybe(args, &UNTIL);
        }
    }

    /// Adds FIELDS, their number, and the fields, each with a value if `with_values`.
    fn fields(&mut self, args: &mut Vec<String>, with_values: bool) {
        let fields = self.members(3);
        let said = if self.random.one_in(20) { self.number() } else { fields.len().to_string() };
        args.extend(["FIELDS".to_owned(), said]);
        for field in fields {
            args.push(field);
            if with_values {
                args.push(self.member());
            }
        }
    }

    fn deadlines(&mut self, name: &str, args: &mut Vec<String>) {
        const UNTIL: [&str; 7] =
            ["EXAT 4102444800", "PXAT 4102444800123", "EXAT 4202444800", "EXAT 1", "PXAT 0", "EX -1", "EXAT x"];
        args.push(self.key("h"));
        match name {
            "hexpireat" | "hpexpireat" => {
                let time = self.random.pick(&["4102444800", "4202444800", "4302444800", "1", "0", "-1", "x"]);
                args.push(if name == "hpexpireat" && time.len() > 2 { format!("{time}123") } else { time.to_owned() });
                self.maybe(args, &["NX", "XX", "GT", "LT", "NX XX", "no"]);
            }
            "hgetex" => self.maybe(args, &[&UNTIL[..], &["PERSIST", "PERSIST", "PERSIST EXAT 4102444800"]].concat()),
            "hsetex" => {
                self.maybe(args, &["FNX", "FXX", "FNX FXX"]);
                self.maybe(args, &[&UNTIL[..], &["KEEPTTL", "KEEPTTL"]].concat());
            }
            _ => {}
        }
        self.fields(args, name == "hsetex");
    }

    fn equals(&mut self, name: &str, args: &mut Vec<String>) {
        let bound = |this: &mut Self| match this.random.below(10) {
            0 | 1 => "-".to_owned(),
            2 | 3 => "+".to_owned(),
            4 => this.member(),
            5..7 => format!("({}", this.member()),
            _ => format!("[{}", this.member()),
        };
        args.push(format!("e{}", 1 + self.random.below(2)));
        match name {
            "zadd" => {
                for member in self.members(if self.members > 100 { 30 } else { 4 }) {
                    args.extend(["0".to_owned(), member]);
                }
            }
            "zrem" => args.extend(self.members(4)),
            "zrank" => args.push(self.member()),
            "zpopmin" | "zpopmax" => self.maybe(args, &["2", "0"]),
            "zrange" | "zrangestore" => {
                if name == "zrangestore" {
                    args.push("e1".to_owned());
                }
                args.extend([bound(self), bound(self), "BYLEX".to_owned()]);
                self.maybe(args, &["REV"]);
                self.maybe(args, &["LIMIT 1 2", "LIMIT 0 -1"]);
            }
            _ => {
                args.extend([bound(self), bound(self)]);
                if name.contains("rangebylex") && !name.contains("rem") {
                    self.maybe(args, &["LIMIT 1 2", "LIMIT 0 -1", "LIMIT 70 5"]);
                }
            }
        }
    }

    fn sketch(&mut self, name: &str, args: &mut Vec<String>) {
        args.push(self.key("p"));
        match name {
            "pfadd" => {
                let most = if self.members > 100 { 400 } else { 4 };
                args.extend((0..self.random.below(most)).map(|_| self.random.next().to_string()).collect::<Vec<_>>());
            }
            // PFCOUNT of a single key would store the count in the value, which GET shows.
            "pfcount" | "pfmerge" => args.extend([self.key("p"), self.key("p")]),
            _ => {}
        }
    }

    fn degrees(&mut self, most: f64) -> String {
        let most = if self.random.one_in(3) { most } else { most / 40.0 };
        let part = self.random.below(2_000_001) as f64 / 1_000_000.0 - 1.0;
        (part * most).to_string()
    }

    fn place(&mut self, name: &str, args: &mut Vec<String>) {
        let key = |this: &mut Self| format!("g{}", 1 + this.random.below(2));
        const UNITS: [&str; 6] = ["m", "km", "km", "KM", "mi", "ft"];
        args.push(key(self));
        let radius = |this: &mut Self| [this.random.below(3_000).to_string(), this.random.pick(&UNITS).to_owned()];
        match name {
            "geoadd" => {
                self.maybe(args, &["NX", "XX", "CH", "NX CH", "NX XX"]);
                for _ in 0..1 + self.random.below(8) {
                    args.extend([self.degrees(181.0), self.degrees(85.1), self.member()]);
                }
                return;
            }
            "geodist" => {
                args.extend([self.member(), self.member()]);
                return self.maybe(args, &["m", "km", "ft", "mi", "x"]);
            }
            "geopos" | "geohash" => return args.extend(self.members(4)),
            "georadius" => {
                args.extend([self.degrees(181.0), self.degrees(85.1)]);
                args.extend(radius(self));
            }
            "georadiusbymember" => {
                args.push(self.member());
                args.extend(radius(self));
            }
            _ => {
                if name == "geosearchstore" {
                    args.push(key(self));
                }
                if self.random.one_in(2) {
                    args.extend(["FROMMEMBER".to_owned(), self.member()]);
                } else {
                    args.extend(["FROMLONLAT".to_owned(), self.degrees(181.0), self.degrees(85.1)]);
                }
                if self.random.one_in(2) {
                    args.push("BYRADIUS".to_owned());
                } else {
                    args.extend(["BYBOX".to_owned(), self.random.below(3_000).to_string()]);
                }
                args.extend(radius(self));
            }
        }
        self.maybe(args, &["ASC", "DESC", "COUNT 3", "COUNT 2 ANY", "ANY", "COUNT 0", "COUNT 5 DESC"]);
        self.maybe(
            args,
            &["WITHDIST", "WITHCOORD", "WITHHASH", "WITHDIST WITHCOORD WITHHASH", "STOREDIST", "STORE g1"],
        );
    }

    fn hash(&mut self, name: &str, args: &mut Vec<String>) {
        args.push(self.key("h"));
        match name {
            "hset" | "hmset" => {
                let most = if self.members > 100 { 20 } else { 4 };
                for member in self.members(most) {
                    args.extend([member, self.member()]);
                }
            }
            "hsetnx" => args.extend([self.member(), self.member()]),
            "hget" | "hstrlen" | "hexists" => args.push(self.member()),
            "hmget" | "hdel" => args.extend(self.members(4)),
            "hrandfield" => args.push(ALL.to_owned()),
            "hincrby" => args.extend([self.member(), self.number()]),
            "hincrbyfloat" => args.extend([self.member(), self.random.pick(&SCORES).to_owned()]),
            "hscan" => {
                args.push("0".to_owned());
                args.extend(["COUNT", "1000000"].map(str::to_owned));
                self.maybe(args, &["MATCH m*", "MATCH *1*"]);
            }
            _ => {}
        }
    }

    fn list(&mut self, name: &str, args: &mut Vec<String>) {
        if name == "lmpop" {
            args.extend(self.counted_keys("l"));
            args.push(self.random.pick(&["LEFT", "RIGHT", "LEFT", "RIGHT", "MIN"]).to_owned());
            return self.maybe(args, &["COUNT 2", "COUNT 100", "COUNT 0"]);
        }
        args.push(self.key("l"));
        match name {
            "lpush" | "rpush" | "lpushx" | "rpushx" => {
                let most = if self.members > 100 { 40 } else { 4 };
                args.extend(self.members(most));
            }
            "lpop" | "rpop" => self.maybe(args, &["1", "2", "0", "-1", "x", "30"]),
            "lindex" => args.push(self.number()),
            // Redis truncates an index to 32 bits.
            "lset" => args.extend([self.number().replace("9223372036854775807", "-3"), self.member()]),
            "lrange" => args.extend([self.number(), self.number()]),
            "ltrim" if self.random.one_in(3) => args.extend([self.number(), self.number()]),
            "ltrim" => args.extend(["1", "-2"].map(str::to_owned)),
            "linsert" => {
                args.push(self.random.pick(&["BEFORE", "AFTER", "after", "before", "x"]).to_owned());
                args.extend([self.member(), self.member()]);
            }
            "lrem" => args.extend([self.random.pick(&["0", "1", "-1", "2", "-2", "x"]).to_owned(), self.member()]),
            "lpos" => {
                args.push(self.member());
                self.maybe(args, &["RANK 1", "RANK -1", "RANK 2", "RANK 0", "RANK -2", "RANK x"]);
                self.maybe(args, &["COUNT 0", "COUNT 2", "COUNT -1", "MAXLEN 5", "MAXLEN 0", "MAXLEN -1", "MAXLEN"]);
            }
            "lmove" => {
                args.push(self.key("l"));
                args.extend([(); 2].map(|()| self.random.pick(&["LEFT", "RIGHT", "left", "RIGHT"]).to_owned()));
            }
            "rpoplpush" => args.push(self.key("l")),
            _ => {}
        }
    }

    fn set(&mut self, name: &str, args: &mut Vec<String>) {
        match name {
            "sinter" | "sunion" | "sdiff" => return args.extend(self.keys("s")),
            "sintercard" => {
                args.extend(self.counted_keys("s"));
                return self.maybe(args, &["LIMIT 2", "LIMIT 0", "LIMIT -1", "LIMIT"]);
            }
            _ => args.push(self.key("s")),
        }
        match name {
            "sadd" => {
                let most = if self.members > 100 { 40 } else { 4 };
                args.extend(self.members(most));
            }
            "srem" | "smismember" => args.extend(self.members(4)),
            "sismember" => args.push(self.member()),
            "srandmember" | "spop" => args.push(ALL.to_owned()),
            "smove" => args.extend([self.key("s"), self.member()]),
            "sinterstore" | "sunionstore" | "sdiffstore" => args.extend(self.keys("s")),
            "sscan" => args.extend(["0", "COUNT", "1000000"].map(str::to_owned)),
            _ => {}
        }
    }

    fn sorted_set(&mut self, name: &str, args: &mut Vec<String>) {
        let score = |this: &mut Self| {
            let scores = if this.random.one_in(12) { &SCORES[..] } else { &SCORES[..12] };
            this.random.pick(scores).to_owned()
        };
        let bound = |this: &mut Self| {
            let open = if this.random.one_in(4) { "(" } else { "" };
            format!("{open}{}", score(this))
        };
        match name {
            "zmpop" => {
                args.extend(self.counted_keys("z"));
                args.push(self.random.pick(&["MIN", "MAX", "min", "LEFT"]).to_owned());
                return self.maybe(args, &["COUNT 2", "COUNT 100", "COUNT 0"]);
            }
            "zunion" | "zinter" | "zdiff" | "zintercard" | "zunionstore" | "zinterstore" | "zdiffstore" => {
                if name.ends_with("store") {
                    args.push(self.key("z"));
                }
                let of = if self.random.one_in(5) { "s" } else { "z" };
                args.extend(self.counted_keys(of));
                self.maybe(
                    args,
                    &["AGGREGATE MIN", "AGGREGATE MAX", "aggregate sum", "WEIGHTS 2", "WEIGHTS 2 3", "LIMIT 1"],
                );
                return self.maybe(args, &["WITHSCORES"]);
            }
            _ => args.push(self.key("z")),
        }
        match name {
            "zadd" => {
                self.maybe(args, &["NX", "XX", "GT", "LT", "CH", "XX CH", "NX XX", "INCR", "GT CH"]);
                let most = if self.members > 100 { 30 } else { 4 };
                for _ in 0..1 + self.random.below(most) {
                    let given =
                        if self.random.one_in(2) { self.random.below(self.members).to_string() } else { score(self) };
                    args.extend([given, self.member()]);
                }
            }
            "zincrby" => args.extend([score(self), self.member()]),
            "zrem" | "zmscore" => args.extend(self.members(4)),
            "zscore" | "zrank" | "zrevrank" => args.push(self.member()),
            "zrandmember" => args.push(ALL.to_owned()),
            "zrange" => {
                if self.random.one_in(2) {
                    args.extend([bound(self), bound(self), "BYSCORE".to_owned()]);
                    self.maybe(args, &["LIMIT 1 2", "LIMIT 0 -1", "LIMIT 100 5"]);
                } else {
                    args.extend([self.number(), self.number()]);
                }
                self.maybe(args, &["REV"]);
                self.maybe(args, &["WITHSCORES"]);
            }
            "zrevrange" | "zremrangebyrank" => args.extend([self.number(), self.number()]),
            "zrangebyscore" | "zrevrangebyscore" => {
                args.extend([bound(self), bound(self)]);
                self.maybe(args, &["WITHSCORES", "LIMIT 1 2", "LIMIT 0 -1", "WITHSCORES LIMIT 70 5"]);
            }
            "zcount" | "zremrangebyscore" => args.extend([bound(self), bound(self)]),
            "zrangestore" => {
                args.extend([self.key("z"), self.number(), self.number()]);
                self.maybe(args, &["REV"]);
            }
            "zpopmin" | "zpopmax" => self.maybe(args, &["1", "2", "0", "-1", "x", "30"]),
            "zscan" => args.extend(["0", "COUNT", "1000000"].map(str::to_owned)),
            _ => {}
        }
    }
}
