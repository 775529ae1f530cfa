//! [`Misses`]: the remote records that one run of a transaction's commands lacked, and the read-ahead for fetching them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::RangeId;
use dstore_storage::layout::key;
use dstore_transaction::messages::fetch::Scan;

/// The memory overhead of a fetched record, besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 96;

/// Execution stops when the list of records to fetch takes this much memory.
const MISS_LIST_BYTES_MAX: u64 = 4 << 20;

/// The minimum read-ahead of a scan: about twenty small records.
const READ_AHEAD_BYTES_MIN: u64 = 2 << 10;

/// Estimates the bytes of memory that a record fetched from another node occupies.
pub(crate) fn fetched_record_memory_bytes(key: &[u8], value: &[u8]) -> u64 {
    RECORD_OVERHEAD_BYTES + (key.len() + value.len()) as u64
}

/// The keys and scans to fetch from one range. If there are none, only the range's applied state is fetched.
#[derive(Debug, Default)]
pub(crate) struct RangeMisses {
    pub(crate) span: Range<Bytes>,
    /// The keys to fetch. The flag is true if the commands need only the key's header and the length of its value.
    pub(crate) keys: BTreeMap<Bytes, bool>,
    /// The scans to run on the remote range. The flag is true for a scan that continues where an earlier one stopped.
    pub(crate) scans: Vec<(Scan, bool)>,
}

/// The keys and scans to fetch before the commands run again, by range.
#[derive(Debug, Default)]
pub(crate) struct Misses {
    ranges: BTreeMap<RangeId, RangeMisses>,
    bytes: u64,
    /// The range and key of the last unfetched record that was read, which has probably stopped execution. `None` if that read was a scan
    /// over several keys.
    last: Option<(RangeId, Bytes)>,
    /// Whether the command needed only the header and value length of the record named in `last`, rather than its value.
    last_takes_stub: bool,
}

impl Misses {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The memory used by the keys and scans to fetch.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= MISS_LIST_BYTES_MAX
    }

    /// Records that the evaluation must fetch from `range`, which it expects to own `span`. Call this before `add_key` or `add_scan` for
    /// that range.
    pub(crate) fn add_range(&mut self, range: RangeId, span: &Range<Bytes>) {
        self.ranges.entry(range).or_insert_with(|| RangeMisses { span: span.clone(), ..RangeMisses::default() });
    }

    pub(crate) fn add_key(&mut self, range: RangeId, key: &[u8], takes_stub: bool) {
        let Some(wanted) = self.ranges.get_mut(&range) else { return };
        if wanted.keys.get(key).is_none_or(|took_stub| *took_stub && !takes_stub) {
            let key = Bytes::copy_from_slice(key);
            wanted.keys.insert(key.clone(), takes_stub);
            self.bytes += fetched_record_memory_bytes(&key, &[]);
            self.last = Some((range, key));
            self.last_takes_stub = takes_stub;
        }
    }

    pub(crate) fn add_scan(&mut self, range: RangeId, scan: Scan, continues: bool) {
        if let Some(RangeMisses { scans, .. }) = self.ranges.get_mut(&range)
            && scans.last().is_none_or(|(last, _)| *last != scan)
        {
            self.bytes += fetched_record_memory_bytes(&scan.start, &scan.end);
            let edge = if scan.is_backward { &scan.end } else { &scan.start };
            self.last = (!scan.leaps).then(|| (range, edge.clone()));
            self.last_takes_stub = scan.takes_stubs;
            scans.push((scan, continues));
        }
    }

    /// Sets how many bytes each scan reads ahead. Scans that continue an earlier scan split `far` bytes evenly, and new scans split `near`
    /// bytes. If `widens` is set, the neighbours of the last missing key are prefetched too, because scripts and sorted-set commands
    /// discover the records they need one at a time.
    pub(crate) fn assign_read_ahead(mut self, near: u64, far: u64, widens: bool) -> BTreeMap<RangeId, RangeMisses> {
        if let Some((range, at)) = self.last.filter(|_| widens) {
            self.ranges.entry(range).and_modify(|wanted| wanted.prefetch_neighbours(at, self.last_takes_stub));
        }
        let count = |kind| self.ranges.values().flat_map(|wanted| &wanted.scans).filter(|scan| scan.1 == kind).count();
        let (near, far) = (near / count(false).max(1) as u64, far / count(true).max(1) as u64);
        for (scan, continues) in self.ranges.values_mut().flat_map(|wanted| &mut wanted.scans) {
            scan.bytes = if *continues { far } else { near }.max(READ_AHEAD_BYTES_MIN);
        }
        self.ranges
    }
}

impl RangeMisses {
    fn prefetch_neighbours(&mut self, at: Bytes, takes_stubs: bool) {
        if self.span.contains(&at) {
            let (Range { start, end }, leaps) = (self.span.clone(), key::is_head(&at) == Ok(true));
            self.scans.push((Scan { start: at.clone(), end, is_backward: false, leaps, bytes: 0, takes_stubs }, false));
            self.scans.push((Scan { start, end: at, is_backward: true, leaps, bytes: 0, takes_stubs }, false));
        }
    }
}
