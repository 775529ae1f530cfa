//! Beside real servers: what Redis 7.0 and Valkey 9.1 dump and save is read here, written anew, and restored there.

use std::path::Path;

use dstore_rdb::{Dialect, Event, FileReader, FileWriter, Packing, ScoreText};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::process::{PATIENCE, Server, start_redis_like};
use dstore_testkit::python::{redis7_server, valkey_server};
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

use crate::{STRING_BYTES_MAX, shape, written_anew};

/// Version and checksum.
const FOOTER_BYTES: usize = 10;

const FLAGS: [&str; 6] = ["--save", "", "--rdbcompression", "no", "--enable-debug-command", "yes"];

/// A real server, and what it reads.
struct Peer {
    scratch: Scratch,
    client: Client,
    dialect: Dialect,
    packing: Packing,
    _server: Server,
}

impl Peer {
    fn redis() -> Peer {
        let scratch = Scratch::new("rdb-redis");
        let server = start_redis_like(&redis7_server(), &scratch, scratch.path(), &FLAGS);
        // It knows no packed sets of strings.
        let packing = Packing { set_max_listpack_entries: 0, ..Packing::default() };
        Peer::new(scratch, server, Dialect::Common, packing)
    }

    fn valkey() -> Peer {
        let scratch = Scratch::new("rdb-valkey");
        let requirements = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/requirements.txt");
        let server = start_redis_like(&valkey_server(&requirements), &scratch, scratch.path(), &FLAGS);
        Peer::new(scratch, server, Dialect::Valkey, Packing::default())
    }

    fn new(scratch: Scratch, server: Server, dialect: Dialect, packing: Packing) -> Peer {
        let client = Client::connect(server.address(), PATIENCE).unwrap();
        Peer { scratch, client, dialect, packing, _server: server }
    }

    fn call(&mut self, arguments: &[&[u8]]) -> Reply {
        let reply = self.client.call(arguments).unwrap();
        assert!(!matches!(reply, Reply::Error(_)), "{}: {reply:?}", arguments[0].escape_ascii());
        reply
    }

    fn run(&mut self, line: &str) -> Reply {
        let arguments: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.call(&arguments)
    }

    fn bytes(&mut self, line: &str) -> Vec<u8> {
        match self.run(line) {
            Reply::Bulk(bytes) => bytes,
            Reply::Simple(text) => text.into_bytes(),
            other => panic!("{line}: {other:?}"),
        }
    }

    /// What tells one value from another, the same on both servers: they write scores differently, and a digest is of what they write.
    fn content(&mut self, key: &str) -> String {
        if !key.starts_with("zset") {
            return format!("{:?}", self.run(&format!("DEBUG DIGEST-VALUE {key}")));
        }
        let Reply::Array(members) = self.run(&format!("ZRANGE {key} 0 -1 WITHSCORES")) else { panic!("no members") };
        let numbers = members.iter().map(|text| match text {
            Reply::Bulk(text) => match str::from_utf8(text).unwrap().parse::<f64>() {
                Ok(score) => format!("{score:?}"),
                Err(_) => text.escape_ascii().to_string(),
            },
            other => panic!("{other:?}"),
        });
        numbers.collect::<Vec<_>>().join(" ")
    }

    /// Makes a key of every type, in every encoding.
    fn fill(&mut self) -> Vec<String> {
        let long = "x".repeat(9000);
        let words = |count: usize| (0..count).map(|n| format!("word:{n}")).collect::<Vec<_>>().join(" ");
        let pairs = |count: usize| (0..count).map(|n| format!("field:{n} {n}")).collect::<Vec<_>>().join(" ");
        let scores =
            |count: usize| (0..count).map(|n| format!("{} member:{n}", n as f64 / 7.0)).collect::<Vec<_>>().join(" ");
        let mut lines = vec![
            "SET string:int 12345".to_owned(),
            "SET string:short hello".to_owned(),
            format!("SET string:long {long}"),
            "RPUSH list:small a 1 -5 4096 b".to_owned(),
            format!("SADD set:words {}", words(20)),
            format!("SADD set:many-words {}", words(500)),
            format!("SADD set:long-word a {long}"),
            "SADD set:int16 5 -3 100".to_owned(),
            "SADD set:int32 5 -3 100000".to_owned(),
            "SADD set:int64 5 -3 10000000000".to_owned(),
            format!("HSET hash:small {}", pairs(20)),
            format!("HSET hash:many {}", pairs(600)),
            format!("HSET hash:long a {long} b 1"),
            format!("ZADD zset:small inf top -inf bottom 1e21 large 3 three 0.1 tenth 1e-7 least {}", scores(20)),
            format!("ZADD zset:many {}", scores(300)),
            format!("ZADD zset:long 1.5 {long} 2 b"),
            "XGROUP CREATE stream:empty group 7-7 MKSTREAM".to_owned(),
        ];
        lines.extend((0..3000).map(|n| format!("RPUSH list:long item:{n}")));
        lines.extend((0..5).map(|n| format!("RPUSH list:items {}", if n % 2 == 0 { &long } else { "short" })));
        lines.extend((1..250).map(|n| format!("XADD stream {n}-1 same fields other {n}")));
        lines.extend([
            "XADD stream 300-0 another field".to_owned(),
            "XDEL stream 1-1 17-1".to_owned(),
            "XGROUP CREATE stream readers 0".to_owned(),
            "XGROUP CREATE stream idle $".to_owned(),
            "XREADGROUP GROUP readers one COUNT 5 STREAMS stream >".to_owned(),
            "XREADGROUP GROUP readers two COUNT 3 STREAMS stream >".to_owned(),
            "XACK stream readers 3-1".to_owned(),
            "XGROUP CREATECONSUMER stream readers three".to_owned(),
        ]);
        if self.dialect == Dialect::Valkey {
            lines.push("HSET hash:expiring a 1 b 2 c 3".to_owned());
            lines.push("HPEXPIREAT hash:expiring 4102444800000 FIELDS 2 a c".to_owned());
        }
        lines.iter().for_each(|line| drop(self.run(line)));
        let Reply::Array(keys) = self.run("KEYS *") else { panic!("no keys") };
        let text = |key: &Reply| match key {
            Reply::Bulk(key) => String::from_utf8(key.clone()).unwrap(),
            other => panic!("{other:?}"),
        };
        keys.iter().map(text).collect()
    }
}

#[test]
fn valkey_s_payloads_are_written_anew_to_the_byte() {
    let mut peer = Peer::valkey();
    for key in peer.fill() {
        let theirs = peer.bytes(&format!("DUMP {key}"));
        let ours = written_anew(&theirs, peer.dialect, peer.packing);
        let without_footer = |payload: &[u8]| payload[..payload.len() - FOOTER_BYTES].to_vec();
        let (theirs, ours) = (without_footer(&theirs), without_footer(&ours));
        let difference = theirs.iter().zip(&ours).position(|(a, b)| a != b);
        assert!(ours == theirs, "{key}: {} and {} bytes differ from byte {difference:?} on", ours.len(), theirs.len());
    }
}

fn payloads_are_restored(mut peer: Peer) {
    let mut keys = peer.fill();
    // Redis 7.0 does not know the form that streams have since 7.2.
    keys.retain(|key| peer.dialect == Dialect::Valkey || !key.starts_with("stream"));
    for key in keys {
        let payload = peer.bytes(&format!("DUMP {key}"));
        let ours = written_anew(&payload, peer.dialect, peer.packing);
        peer.call(&[b"RESTORE", b"copy", b"0", &ours, b"REPLACE"]);
        let digest = peer.run(&format!("DEBUG DIGEST-VALUE {key}"));
        assert_eq!(peer.run("DEBUG DIGEST-VALUE copy"), digest, "{key}");
    }
}

#[test]
fn redis_restores_what_is_written_here() {
    payloads_are_restored(Peer::redis());
}

#[test]
fn valkey_restores_what_is_written_here() {
    payloads_are_restored(Peer::valkey());
}

/// Reads the file that one server saves, writes it anew, and has the other load that.
fn file_is_loaded(mut from: Peer, to: Option<Peer>) {
    let keys = from.fill();
    from.run("PEXPIREAT string:short 4102444800000");
    from.run("SAVE");
    let saved: Vec<_> = keys.iter().map(|key| from.content(key)).collect();
    let file = std::fs::read(from.scratch.path().join("dump.rdb")).unwrap();
    let mut writer = FileWriter::new(Dialect::Valkey, Packing::default());
    let mut reader = FileReader::new(STRING_BYTES_MAX);
    let mut pieces = file.chunks(1009);
    let mut key = None;
    let mut seen = 0;
    loop {
        match reader.next().unwrap() {
            None => reader.feed(pieces.next().expect("the file has an end")),
            Some(Event::Key { key: name, deadline_ms, .. }) => key = Some((name.text().to_vec(), deadline_ms)),
            Some(Event::Element(element)) => {
                if let Some((name, deadline_ms)) = key.take() {
                    let Reply::Bulk(payload) = from.call(&[b"DUMP", &name]) else { panic!("no payload") };
                    writer.key(&name[..], deadline_ms, shape(&payload)).unwrap();
                }
                writer.push(element);
            }
            Some(Event::ValueEnd) => {
                writer.end_value();
                seen += 1;
            }
            Some(Event::Database(number)) => writer.database(number),
            Some(Event::End) => break,
            Some(_) => {}
        }
    }
    writer.end();
    assert_eq!(seen, keys.len());
    let mut to = to.unwrap_or(from);
    std::fs::write(to.scratch.path().join("dump.rdb"), writer.take()).unwrap();
    to.run("DEBUG RELOAD NOSAVE");
    assert_eq!(to.run("DBSIZE"), Reply::Integer(keys.len() as i64));
    for (key, saved) in keys.iter().zip(saved) {
        assert_eq!(to.content(key), saved, "{key}");
    }
    assert_eq!(to.run("PEXPIRETIME string:short"), Reply::Integer(4_102_444_800_000));
}

#[test]
fn valkey_loads_its_own_file_written_anew() {
    file_is_loaded(Peer::valkey(), None);
}

#[test]
fn valkey_loads_redis_s_file_written_anew() {
    file_is_loaded(Peer::redis(), Some(Peer::valkey()));
}

#[test]
fn scores_have_valkey_s_text() {
    let mut peer = Peer::valkey();
    let mut state = seed() | 1;
    for round in 0..5000 {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let score = match round % 3 {
            0 => f64::from_bits(state),
            1 => (state >> 40) as f64 / 1000.0,
            _ => (state >> 20) as f64 / 4096.0,
        };
        if score.is_nan() {
            continue;
        }
        peer.run(&format!("ZADD zset {score:e} member"));
        let theirs = peer.bytes("ZSCORE zset member");
        assert_eq!(ScoreText::new(score).escape_ascii().to_string(), theirs.escape_ascii().to_string());
    }
}
