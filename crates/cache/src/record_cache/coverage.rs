//! [`Coverage`]: the spans of user data that the record cache has completely.
//!
//! | state | a written record | a key that the cache lacks | a span gets there by |
//! |---|---|---|---|
//! | `Loading` | is cached | may exist | a start, or a snapshot; from `Part`, also by any range deletion |
//! | `All` | is cached | does not exist | the warm-up, or its deletion |
//! | `Part` | is only updated | may exist | any eviction; from `Loading`, also if the warm-up gives up |
//!
//! Keys outside the user data are always `Part`. Mostly all user data has one state, and a lookup compares no keys.

use std::ops::Range;

use dstore_storage::layout::key::is_users;
use dstore_storage::layout::tag;

use super::span_map::SpanMap;

const USER_DATA: Range<&[u8]> = &[tag::USER]..&[tag::USER + 1];

/// How much of the user data the record cache has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataInCache {
    /// It is being loaded, as after a start.
    Loading,
    /// It has all records but the longest. Only these and scans need the engine.
    All,
    /// The data does not fit.
    Part,
}

impl DataInCache {
    /// Every value.
    pub const EVERY: [DataInCache; 3] = [DataInCache::Loading, DataInCache::All, DataInCache::Part];

    /// The word that operators see.
    pub fn name(self) -> &'static str {
        match self {
            DataInCache::Loading => "loading",
            DataInCache::All => "all",
            DataInCache::Part => "part",
        }
    }
}

/// See the [module](self).
pub(super) struct Coverage {
    /// All cuts lie inside the user data.
    spans: SpanMap<DataInCache>,
}

impl Coverage {
    /// Covers nothing.
    pub(super) fn new() -> Coverage {
        Coverage { spans: SpanMap::new(DataInCache::Part) }
    }

    #[inline]
    pub(super) fn of(&self, key: &[u8]) -> DataInCache {
        if is_users(key) { self.spans.get(key) } else { DataInCache::Part }
    }

    /// The state of the user data as a whole.
    pub(super) fn summary(&self) -> DataInCache {
        let occurs = |state: &DataInCache| self.spans.find(*state).is_some();
        [DataInCache::Loading, DataInCache::Part].into_iter().find(occurs).unwrap_or(DataInCache::All)
    }

    #[inline]
    pub(super) fn next_to_load(&self) -> Option<Range<&[u8]>> {
        let (start, end) = self.spans.find(DataInCache::Loading)?;
        Some(start.max(USER_DATA.start)..end.unwrap_or(USER_DATA.end))
    }

    /// Sets the state of the user data in a span. If there are too many spans, all others become `Part`.
    pub(super) fn set(&mut self, span: Range<&[u8]>, state: DataInCache) {
        if span.end <= USER_DATA.start || span.start >= USER_DATA.end {
            return;
        }
        if self.spans.is_full() {
            *self = Coverage::new();
        }
        let start = if span.start > USER_DATA.start { span.start } else { &[] };
        self.spans.set(start, Some(span.end).filter(|end| *end < USER_DATA.end), state);
    }

    pub(super) fn begin_loading(&mut self) {
        self.spans.replace(DataInCache::Part, DataInCache::Loading);
    }

    pub(super) fn give_up_loading(&mut self) {
        self.spans.replace(DataInCache::Loading, DataInCache::Part);
    }
}

#[cfg(test)]
mod tests {
    use super::DataInCache::{All, Loading, Part};
    use super::*;

    #[test]
    fn spans_count_only_within_the_user_data() {
        let mut coverage = Coverage::new();
        coverage.set(b"\x01"..b"\x03m", All);
        assert_eq!([b"\x02a", b"\x03a", b"\x03m"].map(|key| coverage.of(key)), [Part, All, Part]);
        assert_eq!(coverage.summary(), Part);
        coverage.begin_loading();
        assert_eq!((coverage.summary(), coverage.next_to_load()), (Loading, Some(&b"\x03m"[..]..b"\x04")));
        coverage.set(b"\x03m"..b"\x04", All);
        coverage.set(b"\x02"..b"\x03", Loading);
        coverage.set(b"\x04"..b"\x05", Loading);
        assert_eq!((coverage.summary(), coverage.next_to_load()), (All, None));
    }
}
