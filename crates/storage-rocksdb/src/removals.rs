//! [`Removals`]: the list of work for `removed`. Writers add to it, and one other thread takes from it.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::deletions::Deletions;
use crate::garbage::GarbageSurvey;

/// Further spans are left to RocksDB.
const SPANS_MAX: usize = 4096;

/// The removals whose space has not returned.
#[derive(Default)]
pub(crate) struct Removals {
    work: Mutex<Work>,
    deletions: Mutex<Deletions>,
    pub(crate) survey: GarbageSurvey,
    is_cancelled: AtomicBool,
}

#[derive(Default)]
struct Work {
    /// Each with the sequence number of its removal, oldest first.
    spans: Vec<(Range<Bytes>, u64)>,
    /// The spans in which many keys or bytes were deleted, and a sequence number after all of those deletions.
    dense: Option<(Vec<Range<Bytes>>, u64)>,
    /// Bytes of the blob files that may have values of compacted spans.
    blob_bytes: u64,
}

impl Removals {
    fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn deletions(&self) -> MutexGuard<'_, Deletions> {
        self.deletions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_dense(&self) -> bool {
        self.work().dense.is_some()
    }

    pub(crate) fn set_dense(&self, spans: Vec<Range<Bytes>>, sequence: u64) {
        self.work().dense = (!spans.is_empty()).then_some((spans, sequence));
    }

    /// Takes one dense span, if its keys were deleted up to a sequence number.
    pub(crate) fn take_dense(&self, sequence_max: u64) -> Option<Range<Bytes>> {
        let (mut spans, sequence) = self.work().dense.take_if(|(_, sequence)| *sequence <= sequence_max)?;
        let span = spans.pop();
        self.set_dense(spans, sequence);
        span
    }

    pub(crate) fn add(&self, span: Range<&[u8]>, sequence: u64) {
        let spans = &mut self.work().spans;
        spans.retain(|(older, _)| older.start < span.start || older.end > span.end);
        if spans.len() < SPANS_MAX {
            spans.push((Bytes::copy_from_slice(span.start)..Bytes::copy_from_slice(span.end), sequence));
        }
    }

    /// Whether blob files, deletions or a survey wait, or spans that were removed up to a sequence number.
    pub(crate) fn has_work(&self, sequence_max: u64) -> bool {
        let is_search_due = self.survey.is_due() || self.deletions().is_due();
        let work = self.work();
        work.blob_bytes > 0
            || work.dense.as_ref().map_or(is_search_due, |(_, sequence)| *sequence <= sequence_max)
            || work.spans.first().is_some_and(|(_, sequence)| *sequence <= sequence_max)
    }

    /// Sets how many bytes of blob files wait. Returns the number before.
    pub(crate) fn replace_blob_bytes(&self, bytes: u64) -> u64 {
        std::mem::replace(&mut self.work().blob_bytes, bytes)
    }

    /// RocksDB reads this flag during their compactions.
    pub(crate) fn cancellation(&self) -> &AtomicBool {
        &self.is_cancelled
    }

    /// Takes the spans that were removed up to a sequence number. Those that touch are joined.
    pub(crate) fn take(&self, sequence_max: u64) -> Vec<Range<Bytes>> {
        let mut due: Vec<_> =
            self.work().spans.extract_if(.., |(_, sequence)| *sequence <= sequence_max).map(|(span, _)| span).collect();
        due.sort_by(|a, b| a.start.cmp(&b.start));
        due.dedup_by(|next, joined| {
            let touches = next.start <= joined.end;
            if touches && next.end > joined.end {
                joined.end = next.end.clone();
            }
            touches
        });
        due
    }
}
