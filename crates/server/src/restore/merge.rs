//! Merges restored ranges into the one range of a new cluster. Only their local records name them; the data stays where it is.

use bytes::Bytes;
use dstore_node::{USER_RANGE, decode_level};
use dstore_storage::layout::local;
use dstore_storage::{Direction, EngineError, RangeId, Reader, WriteOp};
use dstore_storage_rocksdb::RocksEngine;

use crate::debug::recover::write;

/// Records of the expiry index that are written together.
const BATCH_RECORDS: usize = 1024;

/// The number of a range's keys in a database.
pub(super) fn key_count(engine: &RocksEngine, range: RangeId, db: u8) -> Result<u64, EngineError> {
    Ok(engine.get(&local::count_key(range, db))?.and_then(|count| local::decode_count(&count)).unwrap_or(0))
}

/// Moves the expiry index, the key counts and the level of another range to [`USER_RANGE`].
pub(super) fn merge(engine: &RocksEngine, range: RangeId) -> Result<(), EngineError> {
    let (index, mut batch) = (local::expiry_span(range), Vec::new());
    let mut cursor = engine.scan(&index.start..&index.end, Direction::Forward)?;
    while let Some((key, value)) = cursor.entry() {
        if let Some((deadline_ms, data_key)) = local::decode_expiry(key) {
            let key = local::expiry_key(USER_RANGE, deadline_ms, data_key);
            batch.push(WriteOp::Put { key, value: Bytes::copy_from_slice(value) });
        }
        if batch.len() == BATCH_RECORDS {
            write(engine, &std::mem::take(&mut batch))?;
        }
        cursor.advance()?;
    }
    for db in 0..=u8::MAX {
        if let keys @ 1.. = key_count(engine, range, db)? {
            let value = local::encode_count(keys.saturating_add(key_count(engine, USER_RANGE, db)?));
            batch.push(WriteOp::Put { key: local::count_key(USER_RANGE, db), value });
        }
    }
    let key = local::level_key(USER_RANGE);
    let levels = engine.get(&key)?.into_iter().chain(engine.get(&local::level_key(range))?);
    batch.extend(levels.max_by_key(|level| decode_level(level)).map(|value| WriteOp::Put { key, value }));
    let all = local::span(range);
    batch.push(WriteOp::DeleteRange { start: all.start.into(), end: all.end.into() });
    write(engine, &batch)
}
