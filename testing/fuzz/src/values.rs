//! Values in Redis's formats: what RESTORE is given, and `.rdb` files.

use bytes::Bytes;
use dstore_rdb::{ModuleParts, dump_json, seal_payload};
use dstore_resp::Reply;
use dstore_search::{IndexDefinition, commands_from_rdb, save_indexes};

use crate::rdb::{events, is_readable};
use crate::store::{Store, words};

/// Pairs of commands that create and fill a sketch of each type.
const SKETCHES: [[&str; 2]; 5] = [
    ["BF.RESERVE k 0.1 2", "BF.MADD k a b c d"],
    ["CF.RESERVE k 4", "CF.INSERT k ITEMS a b c d e f"],
    ["CMS.INITBYDIM k 3 2", "CMS.INCRBY k a 5"],
    ["TOPK.RESERVE k 3 2 2 0.5", "TOPK.ADD k a b a"],
    ["TDIGEST.CREATE k COMPRESSION 1", "TDIGEST.ADD k 1 2 3 4 5 6 7 8 9 9 9 9 9 9 9 9 9"],
];

/// Commands that read and change a restored sketch.
const SKETCH_USES: [&str; 15] = [
    "bf.madd key a x y z",
    "bf.info key",
    "bf.scandump key 1",
    "cf.insert key items a x y z",
    "cf.del key a",
    "cf.compact key",
    "cms.incrby key a 7",
    "cms.merge key 2 key copy weights 2 -1",
    "topk.incrby key a 1 x 100000",
    "topk.list key withcount",
    "tdigest.add key 1 -1e308 1e308",
    "tdigest.merge key 1 copy",
    "tdigest.quantile key 0 0.3 0.99",
    "tdigest.rank key 2",
    "tdigest.trimmed_mean key 0.1 0.9",
];

/// The same for a time series.
const SERIES_USES: [&str; 6] = [
    "ts.info key debug",
    "ts.add key 5 1 on_duplicate sum",
    "ts.incrby key 1",
    "ts.mrevrange - + latest aggregation twa,std.s 100 filter kind=cpu",
    "ts.del key 10 300",
    "rename key other",
];

/// The same for an array.
const ARRAY_USES: [&str; 7] = [
    "arinfo key full",
    "arop key 0 18446744073709551614 sum",
    "argrep key + - re ^[0-9]+\\.5$ glob *a*",
    "arlastitems key 100",
    "ardelrange key 2 5000",
    "arinsert key a b",
    "arring key 3 c",
];

/// Restores a value, without its version and checksum, and uses it.
pub(crate) fn restore(value: &[u8]) {
    if value.is_empty() {
        return;
    }
    let mut payload = value.to_vec();
    seal_payload(&mut payload, 81);
    is_readable(&payload);
    let mut store = Store::new(1_000_000);
    store.limits.value_bytes_max = 1 << 20;
    let mut run = |args: &[&[u8]]| {
        let reply = store.run(&args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect::<Vec<_>>());
        store.data.check(true);
        reply
    };
    if let Reply::Error(_) = run(&[b"restore", b"key", b"0", &payload]) {
        return;
    }
    let again = match run(&[b"dump", b"key"]) {
        Reply::Bulk(again) => again,
        // All fields of a hash had expired.
        other => return assert_eq!((other, run(&[b"exists", b"key"])), (Reply::Null, Reply::Integer(0))),
    };
    let restored = run(&[b"restore", b"copy", b"0", &again]);
    assert!(!matches!(restored, Reply::Error(_)), "DUMP gives what RESTORE refuses: {restored:?}");
    run(&[b"sort", b"key", b"by", b"nosort"]);
    run(&[b"kv.vrestore", b"copy", &payload]);
    run(&[b"kv.tsrestore", b"copy", &payload]);
    run(&[b"kv.tsmerge", b"merged", b"0", &payload]);
    run(&[b"kv.tsbackfill", b"merged", b"0", &payload]);
    run(&[b"kv.tsdump", b"key", b"0"]);
    run(&[b"vsim", b"key", b"ele", b"a"]);
    run(&[b"vrem", b"key", b"a"]);
    for line in SKETCH_USES.into_iter().chain(ARRAY_USES).chain(SERIES_USES) {
        run(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    }
    run(&[b"del", b"key"]);
}

pub(crate) fn payloads() -> Vec<Vec<u8>> {
    let text = include_str!("../../../crates/rdb/tests/suite/golden/dumped.txt");
    let payloads = text.lines().filter_map(|line| line.strip_prefix("> "));
    // The last ten bytes are version and checksum.
    let document = dump_json(br#"{"a":[1,2.5,"x"],"b":null}"#);
    let values = payloads.map(|hex| hex::decode(&hex[..hex.len() - 20]).unwrap());
    let cbor = b"\x07\x81E\xe2R8\xdf\x91,\x04\x05\x0c\xa1\x61a\x82\xf9\x3c\0\xd8\x54\x42\0\x31\0";
    values
        .chain([cbor.to_vec(), document[..document.len() - 10].to_vec()])
        .chain(["NOQUANT", "Q8", "BIN"].map(vector_set))
        .chain(SKETCHES.map(|lines| dumped_value(&lines)))
        .chain([dumped_value(&["ARINSERT k a -7 1.5 a-longer-string", "ARSET k 18446744073709551614 z"])])
        .chain(["COMPRESSED", "UNCOMPRESSED"].map(time_series))
        .collect()
}

fn time_series(encoding: &str) -> Vec<u8> {
    let create = format!("TS.CREATE k CHUNK_SIZE 48 ENCODING {encoding} RETENTION 900 LABELS kind cpu");
    let rule = "TS.CREATERULE k copy AGGREGATION twa 50";
    dumped_value(&[&create, "TS.CREATE copy", rule, "TS.MADD k 1 0.5 k 20 7.3 k 300 nan k 301 -1e9"])
}

fn vector_set(quantization: &str) -> Vec<u8> {
    let add = |element| format!("VADD k REDUCE 2 VALUES 3 {element} {quantization}");
    dumped_value(&[&add("1 2 3 a"), &add("0 -1 5 b SETATTR {}")])
}

/// The value that these commands leave at the key `k`.
fn dumped_value(lines: &[&str]) -> Vec<u8> {
    let mut store = Store::new(1_000_000);
    for line in lines {
        store.run(&words(line));
    }
    let Reply::Bulk(payload) = store.run(&words("DUMP k")) else { panic!("the key has no payload") };
    payload[..payload.len() - 10].to_vec()
}

/// Reads a file, whole and in pieces.
pub(crate) fn file(file: &[u8]) {
    let whole = events(file, file.len().max(1));
    let pieces = events(file, 7);
    assert_eq!(format!("{pieces:?}"), format!("{whole:?}"));
}

/// Files with one value each. A file need not have a checksum.
pub(crate) fn files() -> Vec<Vec<u8>> {
    let file =
        |value: Vec<u8>| [b"REDIS0012\xFE\0", &value[..1], b"\x03key", &value[1..], b"\xFF\0\0\0\0\0\0\0\0"].concat();
    payloads().into_iter().map(file).collect()
}

/// Reads search indexes as a file has them. An index that can be saved again can be read again.
pub(crate) fn saved_index(saved: &[u8]) {
    let read = |saved: &[u8]| commands_from_rdb(ModuleParts::new(saved, 1 << 20).ok()?);
    for command in read(saved).unwrap_or_default() {
        if let Ok(index) = IndexDefinition::create(&command[1], &command[2..])
            && let Ok(again) = save_indexes(&[(index, Vec::new())])
        {
            assert!(read(&again.finish()).is_some());
        }
    }
}

pub(crate) fn saved_indexes() -> Vec<Vec<u8>> {
    let lines =
        include_str!("../../../crates/search/tests/queries/saved.txt").lines().filter(|line| line.starts_with("81"));
    lines.map(|hex| hex::decode(hex).unwrap()).collect()
}
