//! [`Division`]: follows the applied entries while a leader prepares a split. It counts the child's keys, and collects the records to copy again.
//!
//! Another thread counts the data once, frozen at an applied entry. The loop adds what each later entry changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::layout::local;
use dstore_storage::{EngineError, RangeId, Reader, WriteOp};

use crate::job::Token;
use crate::tally::Tally;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Division {
    range: RangeId,
    /// The keys that are counted.
    span: Range<Bytes>,
    /// Names the job that counts the frozen data; none once it is done.
    counting: Option<Token>,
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
        (range, token): (RangeId, Token),
        span: Range<Bytes>,
        data: Box<dyn Reader + Send + Sync>,
    ) -> (Division, impl FnOnce() -> Result<Option<Tally>, EngineError>) {
        let (wanted, count) = Tally::count(data, span.clone());
        let (counting, tally, changed) = (Some(token), Tally::default(), BTreeSet::new());
        (Division { range, span, counting, _wanted: wanted, tally, changed }, count)
    }

    /// Takes the result of that work, unless it is that of an earlier division.
    pub(crate) fn counted(&mut self, token: Token, tally: &Tally) {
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
        let (mut newest, mut changed) = (BTreeMap::new(), Vec::new());
        for op in ops {
            let value = if let WriteOp::Put { value, .. } = op { Some(value) } else { None };
            match op.key() {
                Some(key) if self.span.contains(key) => _ = newest.insert(key, value),
                Some(key) if local::annex_of(key) == Some(self.range) => changed.push(Bytes::copy_from_slice(key)),
                _ => {}
            }
        }
        Ok(Changes(Tally::of_changes(newest.into_iter(), data)?, changed))
    }

    /// Those operations are applied.
    pub(crate) fn applied(&mut self, Changes(tally, changed): Changes) {
        self.tally.add(&tally);
        self.changed.extend(changed);
    }
}
