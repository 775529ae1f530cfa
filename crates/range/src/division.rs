//! [`Division`]: follows the applied entries while a leader prepares a split. It counts the child's keys, and collects the records to copy again.
//!
//! Another thread counts the data once, frozen at an applied entry. The loop adds what each later entry changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{has_size, size_of_record};
use dstore_storage::layout::{key, local};
use dstore_storage::{Direction, EngineError, RangeId, Reader, WriteOp};
use dstore_wire::DATABASES;

/// The number of keys and the size of each database; or how they change, modulo 2^64.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) keys: [u64; DATABASES as usize],
    pub(crate) bytes: [u64; DATABASES as usize],
}

impl Tally {
    /// Counts a record `times` times: once, or minus once.
    fn count(&mut self, data_key: &[u8], stored: &[u8], times: i64) {
        let Some(db) = data_key.get(1).filter(|db| **db < DATABASES && has_size(data_key)) else { return };
        let (keys, bytes) = (&mut self.keys[usize::from(*db)], &mut self.bytes[usize::from(*db)]);
        *keys = keys.wrapping_add_signed(times * i64::from(key::is_head(data_key) == Ok(true)));
        *bytes = bytes.wrapping_add_signed(times.wrapping_mul(size_of_record(data_key, stored).cast_signed()));
    }

    fn add(&mut self, other: &Tally) {
        let sums = self.keys.iter_mut().chain(&mut self.bytes);
        sums.zip(other.keys.iter().chain(&other.bytes)).for_each(|(sum, more)| *sum = sum.wrapping_add(*more));
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Division {
    range: RangeId,
    /// The keys that are counted.
    span: Range<Bytes>,
    /// Names the job that counts the frozen data; none once it is done.
    counting: Option<u64>,
    /// That job ends when this is dropped.
    _wanted: Arc<()>,
    tally: Tally,
    /// The range's own records in the fields of an annex that have changed.
    changed: BTreeSet<Bytes>,
}

/// What some entries will change, once they are applied.
pub(crate) struct Changes(Tally, Vec<Bytes>);

impl Division {
    /// Begins at frozen data. Also returns the work for the other thread, which has no result if it ends early.
    pub(crate) fn begin(
        (range, token): (RangeId, u64),
        span: Range<Bytes>,
        data: Box<dyn Reader + Send + Sync>,
    ) -> (Division, impl FnOnce() -> Result<Option<Tally>, EngineError>) {
        let wanted = Arc::new(());
        let (is_wanted, counted) = (Arc::downgrade(&wanted), span.clone());
        let count = move || {
            let (mut cursor, mut tally) =
                (data.scan(&counted.start..&counted.end, Direction::Forward)?, Tally::default());
            while let Some((key, stored)) = cursor.entry() {
                if is_wanted.strong_count() == 0 {
                    return Ok(None);
                }
                tally.count(key, stored, 1);
                cursor.advance()?;
            }
            Ok(Some(tally))
        };
        let (counting, tally, changed) = (Some(token), Tally::default(), BTreeSet::new());
        (Division { range, span, counting, _wanted: wanted, tally, changed }, count)
    }

    /// Takes the result of that work, unless it is that of an earlier division.
    pub(crate) fn counted(&mut self, token: u64, tally: &Tally) {
        if self.counting.take_if(|counting| *counting == token).is_some() {
            self.tally.add(tally);
        }
    }

    /// That of the applied data, once it is known.
    pub(crate) fn tally(&self) -> Option<&Tally> {
        self.counting.is_none().then_some(&self.tally)
    }

    pub(crate) fn changed(&mut self) -> &mut BTreeSet<Bytes> {
        &mut self.changed
    }

    /// Looks at operations that are about to change `data`. Commands read what they replace, so this seldom waits for the disk.
    pub(crate) fn changes<'a>(
        &self,
        ops: impl Iterator<Item = &'a WriteOp>,
        data: &dyn Reader,
    ) -> Result<Changes, EngineError> {
        let (mut newest, mut tally, mut changed) = (BTreeMap::new(), Tally::default(), Vec::new());
        for op in ops {
            match op.key() {
                Some(key) if self.span.contains(key) && has_size(key) => _ = newest.insert(key, op),
                Some(key) if local::annex_of(key) == Some(self.range) => changed.push(Bytes::copy_from_slice(key)),
                _ => {}
            }
        }
        for (key, op) in newest {
            data.get(key)?.iter().for_each(|replaced| tally.count(key, replaced, -1));
            if let WriteOp::Put { value, .. } = op {
                tally.count(key, value, 1);
            }
        }
        Ok(Changes(tally, changed))
    }

    /// Those operations are applied.
    pub(crate) fn applied(&mut self, Changes(tally, changed): Changes) {
        self.tally.add(&tally);
        self.changed.extend(changed);
    }
}
