//! What nodes send each other to keep: log entries, and snapshots.

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::layout::Stamp;
use dstore_storage::snapshot::{Export, Install, Spans, checksum};
use dstore_storage::{Engine, MemoryEngine, WriteOp};

/// Decodes an entry. One that is accepted has one encoding.
pub(crate) fn entry(payload: &[u8]) {
    let payload = Bytes::copy_from_slice(payload);
    if let Ok(entry) = Entry::decode(&payload) {
        assert_eq!(entry.encode(), payload);
    }
}

pub(crate) fn entries() -> Vec<Vec<u8>> {
    let [key, value, end] = ["key", "value", "l"].map(Bytes::from);
    let ops = vec![
        WriteOp::Put { key: key.clone(), value },
        WriteOp::Delete { key: key.clone() },
        WriteOp::DeleteRange { start: key, end },
    ];
    let entry = |ops| Entry { stamp: Stamp::from_u64(5), last_stamp: Stamp::from_u64(7), ops }.encode().to_vec();
    vec![entry(ops), entry(Vec::new())]
}

const SNAPSHOT: u64 = 1;

fn spans() -> Spans {
    let span = |start: &'static str, end: &'static str| Bytes::from(start)..Bytes::from(end);
    Spans::new(vec![span("b", "d"), span("f", "h")]).unwrap()
}

/// Receives chunks, each preceded by its length. Their checksums are made right, as by a hostile sender, unless the first byte says that
/// they are not. If the snapshot is accepted, the data is what its checksum says.
pub(crate) fn snapshot(input: &[u8]) {
    let Some((keep_checksums, mut rest)) = input.split_first() else { return };
    let engine = MemoryEngine::new();
    let mut install = Install::begin(&engine, SNAPSHOT, spans()).unwrap();
    while let Some((length, after)) = rest.split_first_chunk() {
        let (chunk, after) = after.split_at(after.len().min(u16::from_le_bytes(*length).into()));
        rest = after;
        let mut chunk = chunk.to_vec();
        if *keep_checksums == 0 && chunk.len() >= 36 {
            let body_bytes = (chunk.len() - 36) as u32;
            chunk[12..16].copy_from_slice(&body_bytes.to_le_bytes());
            let sum = crc32c::crc32c(&chunk[8..]);
            chunk[4..8].copy_from_slice(&sum.to_le_bytes());
        }
        let _ = install.add(&chunk);
    }
    if install.is_complete() {
        let sum = install.finish(&[]).unwrap();
        assert_eq!(checksum(&engine, &spans()).unwrap(), sum);
    }
}

pub(crate) fn snapshots() -> Vec<Vec<u8>> {
    let engine = MemoryEngine::new();
    let put = |key: &'static str| WriteOp::Put { key: Bytes::from(key), value: Bytes::from("value") };
    engine.write(&["b", "bb", "c", "fff", "g"].map(put)).unwrap();
    let of_chunks = |chunk_bytes| {
        let mut export = Export::begin(&engine, SNAPSHOT, spans());
        export.set_chunk_bytes(chunk_bytes);
        let mut out = vec![0];
        while let Some(chunk) = export.next_chunk().unwrap() {
            out.extend((chunk.len() as u16).to_le_bytes());
            out.extend(chunk);
        }
        out
    };
    vec![of_chunks(30), of_chunks(1000)]
}
