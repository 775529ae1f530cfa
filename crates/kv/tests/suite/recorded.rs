//! Replays the requests of JSON, search, sketches and time series that `make test-oracle` has recorded, and expects the same bytes in reply.
//!
//! The first character of a line in `recorded/` gives its meaning:
//!
//! ```text
//! #   a new episode on an empty store, with its protocol
//! >   a request, with tabs between its words
//! =   the oracle's reply, with tabs between its lines
//! ~   our reply, which the comparison found equivalent to the oracle's, or different for a known reason
//! ```
//!
//! A backtick and two hexadecimal digits stand for a byte.

use bytes::Bytes;
use dstore_kv::{Meter, Mode};
use dstore_resp::{ProtocolVersion, Reply, encode, resolve};

use crate::support::Store;

const NOW_MS: u64 = 1_700_000_000_000;

fn unescape(word: &str) -> Bytes {
    let mut pieces = word.split('`');
    let mut bytes = pieces.next().unwrap().as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at(2);
        bytes.push(u8::from_str_radix(digits, 16).unwrap());
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes.into()
}

fn answer(store: &mut Store, args: &[Bytes], protocol: ProtocolVersion) -> Reply {
    let spec = match resolve(args) {
        Ok(spec) => spec,
        Err(reply) => return reply,
    };
    let meter = Meter::new(u64::MAX);
    meter.set_protocol(protocol);
    let stamp = store.next_stamp();
    let mode = if spec.writes() { Mode::Write { stamp, ordinal: 0 } } else { Mode::Read { applied: store.applied } };
    let outcome = store.evaluate_metered(spec, args, mode, &meter).unwrap();
    store.apply(stamp, &outcome);
    outcome.reply
}

/// The entries of a reply to FT.INFO, without the three that depend on how far the indexer had come.
fn lasting_info(reply: &[u8]) -> Option<[&str; 2]> {
    let (first, rest) = str::from_utf8(reply).ok()?.split_once("+index_name")?.1.split_once("+inverted_sz_mb")?;
    Some([first, rest.split_once("+total_inverted_index_blocks")?.1.split("+pending_keys").next()?])
}

/// Describes each reply that differs.
fn differences(recording: &str) -> Vec<String> {
    let mut store = Store::new(NOW_MS);
    let mut protocol = ProtocolVersion::Resp2;
    let mut request = Vec::new();
    let mut found = Vec::new();
    for (number, line) in (1..).zip(recording.lines()) {
        let (mark, text) = line.split_at(1);
        let words = text.split('\t').map(unescape);
        match mark {
            "#" => {
                store = Store::new(NOW_MS);
                protocol = if text.starts_with("RESP3") { ProtocolVersion::Resp3 } else { ProtocolVersion::Resp2 };
            }
            ">" => request = words.collect(),
            "=" | "~" => {
                let expected: Vec<u8> = words.flat_map(|line| [&line[..], b"\r\n"].concat()).collect();
                let mut actual = Vec::new();
                encode(&answer(&mut store, &request, protocol), protocol, &mut actual);
                if actual != expected && lasting_info(&actual).is_none_or(|info| Some(info) != lasting_info(&expected))
                {
                    let (expected, actual) = (expected.escape_ascii(), actual.escape_ascii());
                    found.push(format!("{number}: {request:?}\n  recorded: {expected}\n  now:      {actual}"));
                }
            }
            _ => panic!("line {number} has an unknown mark"),
        }
    }
    found
}

#[test]
fn replies_equal_the_recorded_ones() {
    let mut found = Vec::new();
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/recorded")).unwrap() {
        let path = file.unwrap().path();
        let differences = differences(&std::fs::read_to_string(&path).unwrap());
        found.extend(differences.iter().take(5).map(|difference| format!("{}:{difference}", path.display())));
    }
    assert!(found.is_empty(), "{}\ndocs/internals/testing.md says how to record replies again.", found.join("\n"));
}

#[test]
fn a_changed_reply_is_found() {
    let recording = "#RESP2\n>SET\tkey\t`ff\n=+OK\n>GET\tkey\n=$1\t`ff\n#RESP3\n>GET\tkey\n~_\n";
    assert_eq!(differences(recording).len(), 0);
    assert_eq!(differences(&recording.replace("RESP3", "RESP2")).len(), 1);
}
