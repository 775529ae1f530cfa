//! The same random requests about streams to us and to Redis 8.8: the answers must be the same, but for times.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use dstore_resp::ProtocolVersion;
use dstore_testkit::requests::Random;
use dstore_testkit::streams::{BEGIN_MS, KEYS, Streams, without_times};

use crate::redis::{Answer, RedisClient, RedisServer, answer_of};
use crate::support::{Store, setting, words};

const REQUESTS: u64 = 20_000;

struct Pair {
    theirs: RedisClient,
    ours: Store,
}

impl Pair {
    fn both(&mut self, request: &[Bytes]) -> (Answer, Answer) {
        self.ours.now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        let theirs = self.theirs.pipeline(&[request]).remove(0);
        (theirs, answer_of(&self.ours.run(request), ProtocolVersion::Resp2))
    }

    /// Whether the next id of a stream would be the clock's.
    fn is_new(&mut self, key: &Bytes) -> bool {
        let last = format!("{:?}", self.ours.run(&[Bytes::from_static(b"kv.lastid"), key.clone()]));
        !last.contains("\"41") && !last.contains("\"18446744073709551615")
    }

    /// Whether an XADD fails after Redis has created its producer, which XINFO then counts for a moment.
    fn leaves_empty_producer(&mut self, request: &[Bytes]) -> bool {
        request[0] == "xadd"
            && request.iter().any(|arg| arg.to_ascii_uppercase().starts_with(b"IDMP"))
            && format!("{:?}", self.ours.run(&["kv.lastid".into(), request[1].clone()])).contains(&u64::MAX.to_string())
    }

    /// Each side restores what the other has dumped.
    fn exchange(&mut self, key: &Bytes) {
        let (theirs, ours) = self.both(&[Bytes::from_static(b"dump"), key.clone()]);
        let (Answer::Bulk(Some(theirs)), Answer::Bulk(Some(ours))) = (&theirs, &ours) else {
            return assert_eq!(theirs, ours, "dump {key:?}");
        };
        let restore = |payload: &Bytes| {
            [Bytes::from_static(b"restore"), key.clone(), Bytes::from_static(b"0"), payload.clone(), "replace".into()]
        };
        let taken = self.theirs.pipeline(&[&restore(ours)]).remove(0);
        assert_eq!(taken, Answer::Line("+OK".into()), "our payload of {key:?} is taken there");
        assert_eq!(answer_of(&self.ours.run(&restore(theirs)), ProtocolVersion::Resp2), taken, "and theirs here");
        self.compare_key(&String::from_utf8_lossy(key), "an exchange of payloads");
        // A payload lacks the order of deliveries within a millisecond, and the two sides have other milliseconds.
        self.both(&restore(ours));
    }

    fn compare_key(&mut self, key: &str, after: &str) {
        let question = words(&format!("xinfo stream {key} full count 0"));
        let (theirs, ours) = self.both(&question);
        assert_eq!(without_times(&question, &theirs), without_times(&question, &ours), "{key} after {after}");
    }
}

fn compare(span_ms: u64, node_entries: u64, seed: u64, requests: u64) {
    let server = RedisServer::start().unwrap();
    let mut pair = Pair { theirs: server.connect(), ours: Store::new(1_000_000) };
    pair.ours.limits.stream_node_max_entries = node_entries;
    pair.theirs.pipeline(&[&words(&format!("config set stream-node-max-entries {node_entries}"))]);
    pair.both(&words("set string 1"));
    let mut generator = Streams::new(Random(seed), span_ms);
    // How often each command gave something.
    let mut given = BTreeMap::new();
    for number in 0..requests {
        let mut request = generator.request();
        if request[0] == "xadd" && pair.is_new(&request[1]) {
            // Nothing is there from which the next id would follow.
            request.iter_mut().filter(|arg| &arg[..] == b"*").for_each(|id| *id = format!("{BEGIN_MS}-1").into());
        }
        let described = format!("request {number} of KV_SEED={seed}, {span_ms} ms: {request:?}");
        if request[0] == "restore" {
            pair.exchange(&request[1]);
        } else if !pair.leaves_empty_producer(&request) {
            let (theirs, ours) = pair.both(&request);
            assert_eq!(without_times(&request, &theirs), without_times(&request, &ours), "{described}");
            generator.note(&request, &theirs);
            let is_empty = theirs.is_error()
                || theirs.is_nothing()
                || matches!(&theirs, Answer::Array(Some(all)) if all.is_empty());
            *given.entry(request[0].clone()).or_insert(0) += u64::from(!is_empty && theirs != Answer::Integer(0));
        }
        if number % 50 == 0 {
            pair.ours.data.check(false);
            KEYS.iter().for_each(|key| pair.compare_key(key, &described));
        }
    }
    assert!(given.len() > 23 && given.values().all(|count| *count >= requests / 1_000), "{given:?}");
}

#[test]
fn answers_about_short_streams_are_those_of_redis() {
    compare(20, 10, setting("KV_SEED", 1), setting("KV_DIFFERENTIAL", REQUESTS));
}

#[test]
fn answers_about_long_streams_are_those_of_redis() {
    compare(400, 100, setting("KV_SEED", 1), setting("KV_DIFFERENTIAL", REQUESTS));
}

#[test]
fn trimming_many_nodes_removes_what_redis_removes() {
    let server = RedisServer::start().unwrap();
    let mut pair = Pair { theirs: server.connect(), ours: Store::new(1_000_000) };
    pair.ours.limits.stream_node_max_entries = 3;
    pair.theirs.pipeline(&[&words("config set stream-node-max-entries 3")]);
    let mut random = Random(setting("KV_SEED", 1));
    (1..=40).for_each(|ms| _ = pair.both(&words(&format!("xadd full {ms} a 1"))));
    for _ in 0..setting("KV_DIFFERENTIAL", REQUESTS) / 100 {
        let mut lines = vec!["copy full x replace".to_owned()];
        for group in ["g", "h"] {
            let [read, one, other, deleted] = [(); 4].map(|()| random.below(44));
            lines.push(format!("xgroup create x {group} {}", 15 + read));
            lines.push(format!("xclaim x {group} c 0 {one} {other} FORCE"));
            lines.push(format!("xdel x {deleted}"));
        }
        for _ in 0..2 {
            let (keep, strategy) = (random.pick(&["MAXLEN", "MINID"]), random.pick(&["KEEPREF", "DELREF", "ACKED"]));
            let threshold = random.pick(&["#", "~ #", "~ # LIMIT 14"]).replace('#', &random.below(44).to_string());
            lines.push(format!("xtrim x {keep} {threshold} {strategy}"));
        }
        for line in &lines {
            let (theirs, ours) = pair.both(&words(line));
            assert_eq!(theirs, ours, "{line} of {lines:?}");
        }
        pair.compare_key("x", &lines.join("; "));
    }
}

#[test]
fn a_trim_that_removes_no_entry_still_removes_an_empty_node() {
    let server = RedisServer::start().unwrap();
    let mut pair = Pair { theirs: server.connect(), ours: Store::new(1_000_000) };
    pair.ours.limits.stream_node_max_entries = 3;
    pair.theirs.pipeline(&[&words("config set stream-node-max-entries 3")]);
    (1..=6).for_each(|ms| _ = pair.both(&words(&format!("xadd x {ms} a 1"))));
    for line in ["xdel x 3", "xtrim x MINID ~ 3 DELREF", "xtrim x MAXLEN ~ 1"] {
        let (theirs, ours) = pair.both(&words(line));
        assert_eq!(theirs, ours, "{line}");
        pair.compare_key("x", line);
    }
}

#[test]
fn valkey_takes_a_payload_without_its_extras() {
    let server = RedisServer::start_valkey();
    let mut pair = Pair { theirs: server.connect(), ours: Store::new(1_000_000) };
    (0..3).for_each(|message| _ = pair.ours.run(&words(&format!("xadd x IDMP p {message} * a 1"))));
    // The second group has a consumer with the empty name already.
    for (group, consumer) in [("g", "c"), ("h", "")] {
        pair.ours.run(&words(&format!("xgroup create x {group} 0")));
        pair.ours.run(&words(&format!("xreadgroup GROUP {group} {consumer} STREAMS x >")));
        pair.ours.run(&words(&format!("xnack x {group} FAIL IDS 1 1000000-1")));
    }
    let dumped = answer_of(&pair.ours.run(&words("dump x")), ProtocolVersion::Resp2);
    let plain = dstore_rdb::without_stream_extras(dumped.bulk()).unwrap();
    let restore = [words("restore x 0"), vec![plain.into()]].concat();
    let answers = pair.theirs.pipeline(&[&restore, &words("xpending x g - + 9 "), &words("xpending x h - + 9 ")]);
    assert_eq!((answers[1].array().len(), answers[2].array().len()), (1, 3), "{answers:?}");
}
