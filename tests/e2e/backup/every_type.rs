//! Takes a value of every type through DUMP and RESTORE, COPY, export, import, undo and the web console.
//!
//! `sample` matches on the storage layer's `Kind`, so this test does not compile until a new type has a sample.

use std::net::SocketAddr;

use dstore_storage::layout::head::Kind;
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::console::Console;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, run, until};
use dstore_testkit::scratch::Scratch;
use serde_json::{Value, json};

use super::{FILES, dstore};

/// Commands for one type, without their key.
struct Sample {
    /// Creates the value, if writing does not.
    create: Option<&'static str>,
    /// Writes the word that replaces `WORD` into the value, or its length in place of `LENGTH`.
    write: &'static str,
    /// Reads the whole value.
    read: &'static str,
}

fn sample(kind: Kind) -> Sample {
    let (write, read) = match kind {
        Kind::String => ("SET WORD", "GET"),
        Kind::Hash => ("HSET field WORD", "HGETALL"),
        Kind::List => ("RPUSH first WORD", "LRANGE 0 -1"),
        Kind::Set => ("SADD WORD", "SMEMBERS"),
        Kind::SortedSet => ("ZADD 1.5 WORD", "ZRANGE 0 -1 WITHSCORES"),
        Kind::Stream => ("XADD 1-* field WORD", "XRANGE - +"),
        Kind::Json => ("JSON.SET $ [1,\"WORD\"]", "JSON.GET"),
        Kind::Suggestions => ("FT.SUGADD WORD 2 PAYLOAD note", "FT.SUGGET ap WITHSCORES WITHPAYLOADS"),
        Kind::VectorSet => ("VADD VALUES 2 3 4 WORD SETATTR {\"n\":1}", "VSIM VALUES 2 1 0 WITHSCORES WITHATTRIBS"),
        Kind::BloomFilter => ("BF.ADD WORD", "BF.SCANDUMP 1"),
        Kind::CuckooFilter => ("CF.ADD WORD", "CF.SCANDUMP 1"),
        Kind::CountMin => ("CMS.INCRBY WORD 3", "DUMP"),
        Kind::TopK => ("TOPK.ADD WORD", "TOPK.LIST WITHCOUNT"),
        Kind::TDigest => ("TDIGEST.ADD LENGTH", "TDIGEST.BYRANK 0 1 2"),
        Kind::Array => ("ARINSERT first WORD", "ARLASTITEMS 9"),
        Kind::TimeSeries => ("TS.ADD LENGTH 1.5 ON_DUPLICATE SUM LABELS first WORD", "TS.RANGE - +"),
    };
    let create = match kind {
        Kind::CountMin => Some("CMS.INITBYDIM 500 3"),
        Kind::TopK => Some("TOPK.RESERVE 3"),
        Kind::TDigest => Some("TDIGEST.CREATE"),
        _ => None,
    };
    Sample { create, write, read }
}

/// Runs `line` with `key` as its first argument.
fn call(client: &mut Client, key: &str, line: &str) -> Reply {
    let mut words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    words.insert(1, key.as_bytes());
    let reply = client.call(&words).unwrap();
    assert!(!matches!(reply, Reply::Error(_)), "{line} on {key}: {reply:?}");
    reply
}

/// Writes `word` into one key of each type. Each key is named after its type.
fn write_all(client: &mut Client, word: &str) {
    for kind in Kind::ALL {
        let Sample { create, write, .. } = sample(*kind);
        if let Some(create) = create.filter(|_| call(client, kind.name(), "EXISTS") == Reply::Integer(0)) {
            call(client, kind.name(), create);
        }
        call(client, kind.name(), &write.replace("WORD", word).replace("LENGTH", &word.len().to_string()));
    }
}

/// The value and the expiry time of each type's key with this prefix.
fn read_all(client: &mut Client, prefix: &str) -> Vec<[Reply; 2]> {
    let read = |kind: &Kind| {
        let key = format!("{prefix}{}", kind.name());
        assert_eq!(call(client, &key, "TYPE"), Reply::Simple(kind.name().to_owned()), "{key}");
        [call(client, &key, sample(*kind).read), call(client, &key, "PEXPIRETIME")]
    };
    Kind::ALL.iter().map(read).collect()
}

fn assert_console_shows(address: SocketAddr, word: &str) {
    let post = |path: &str, body: Value| -> Value {
        let attempt = || Some(Console::at(address).post(path, &body.to_string())).filter(|(status, _)| *status != 503);
        let (status, text) = until(path, attempt);
        assert_eq!(status, 200, "{body}: {text}");
        serde_json::from_str(&text).unwrap()
    };
    let start = post("data/start", json!({ "db": 0 }));
    for kind in Kind::ALL {
        assert!(start["types"][kind.name()]["name"].is_string(), "{kind:?} has no label: {start}");
        let page = post("data/value", json!({ "db": 0, "key": kind.name() }));
        assert_eq!(page["type"], kind.name());
        // Only a top-k sketch keeps its items. The others show their parameters, or quantiles.
        let shown = match kind {
            Kind::BloomFilter | Kind::CuckooFilter | Kind::CountMin => "Property",
            Kind::TDigest => "Quantile",
            Kind::TimeSeries => "1.5",
            _ => word,
        };
        assert!(page["len"].as_u64() > Some(0) && page.to_string().contains(shown), "{page}");
    }
}

#[test]
fn every_type_is_copied_exported_imported_undone_and_shown() {
    const EXPIRY_MS: &str = "4102444800000";
    let scratch = Scratch::in_memory("every-type");
    let console = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    let node = Dstore::on(&scratch.directory("node")).flags(&FILES).flags(&["--admin-listen", &console.to_string()]);
    let node = node.start(&scratch).unwrap();
    let address = node.address().to_string();
    let tool = |args: &[&str]| run(dstore(args).args(["--connect", &address]).current_dir(scratch.path()), b"");
    let client = &mut Client::connect(node.address(), PATIENCE).unwrap();

    write_all(client, "apple");
    for key in Kind::ALL.iter().map(|kind| kind.name()) {
        call(client, key, &format!("PEXPIREAT {EXPIRY_MS}"));
        call(client, key, &format!("COPY copied:{key}"));
        let Reply::Bulk(payload) = call(client, key, "DUMP") else { panic!("{key} has no payload") };
        let to = format!("restored:{key}");
        let reply = client.call(&[b"RESTORE", to.as_bytes(), EXPIRY_MS.as_bytes(), &payload, b"ABSTTL"]).unwrap();
        assert_eq!(reply, Reply::Simple("OK".to_owned()), "{key}");
    }
    let original = read_all(client, "");
    assert_eq!(read_all(client, "copied:"), original, "COPY");
    assert_eq!(read_all(client, "restored:"), original, "RESTORE");
    assert_console_shows(console, "apple");

    tool(&["backup", "backups"]);
    tool(&["export", "dump.rdb"]);
    assert_eq!(client.call(&[b"FLUSHALL"]).unwrap(), Reply::Simple("OK".to_owned()));
    tool(&["import", "dump.rdb"]);
    assert_eq!(read_all(client, ""), original, "export and import");

    // Undo meets a changed, a deleted and an equal key of each type. The import has given them new versions, so it must compare values.
    write_all(client, "apricot");
    for key in Kind::ALL.iter().map(|kind| kind.name()) {
        call(client, key, &format!("PEXPIREAT {EXPIRY_MS}"));
        call(client, &format!("copied:{key}"), "DEL");
    }
    // The name of a backup begins with its year.
    let summary = tool(&["undo", "backups", "--at", "2", "--overwrite"]);
    for outcome in ["set back", "brought back", "already as they were"] {
        assert!(summary.contains(&format!(" {} {outcome}", Kind::ALL.len())), "{summary}");
    }
    assert_eq!(read_all(client, ""), original, "undo of a change");
    assert_eq!(read_all(client, "copied:"), original, "undo of a deletion");
}

#[test]
fn filters_beyond_the_size_of_a_value_move_in_chunks() {
    let scratch = Scratch::in_memory("large-filters");
    let start = |name: &str| Dstore::on(&scratch.directory(name)).flags(&FILES).start(&scratch).unwrap();
    let (node, other) = (start("node"), start("other"));
    let address = node.address().to_string();
    let tool = |args: &[&str]| run(dstore(args).args(["--connect", &address]).current_dir(scratch.path()), b"");
    let client = &mut Client::connect(node.address(), PATIENCE).unwrap();
    let items = Vec::from_iter((0..300).map(|item| item.to_string())).join(" ");
    call(client, "bloom", &format!("BF.INSERT CAPACITY 2000000 ITEMS {items}"));
    call(client, "cuckoo", &format!("CF.INSERT CAPACITY 2000000 ITEMS {items}"));
    call(client, "empty", "CF.RESERVE 2000000 BUCKETSIZE 3");
    call(client, "bloom", "PEXPIREAT 4102444800000");
    let read = |client: &mut Client| {
        ["bloom", "cuckoo", "empty"].map(|key| [call(client, key, "DUMP"), call(client, key, "PEXPIRETIME")])
    };
    let original = read(client);

    tool(&["backup", "backups"]);
    tool(&["export", "dump.rdb"]);
    client.call(&[b"FLUSHALL"]).unwrap();
    tool(&["import", "dump.rdb"]);
    assert!(read(client) == original, "export and import");

    call(client, "bloom", "BF.ADD another");
    call(client, "cuckoo", "DEL");
    let summary = tool(&["undo", "backups", "--at", "2", "--overwrite"]);
    assert!(summary.contains(" 1 already as they were"), "{summary}");
    assert!(read(client) == original, "undo");

    tool(&["export", &format!("redis://{}", other.address())]);
    assert!(read(&mut Client::connect(other.address(), PATIENCE).unwrap()) == original, "export into a server");
}
