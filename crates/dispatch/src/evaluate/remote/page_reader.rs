//! Answers another node's read of a range: collects the requested records into one response, a [`Page`]. This can run on any thread.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_kv::{Direction, View, ViewError};
use dstore_resp::glob_matches;
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::key;
use dstore_transaction::messages::fetch::{Fetch, Page, Purpose, SHARD_REQUEST_PREFIX, Scan, State, Stub, Value};
use prost::Message as _;

use crate::evaluate::misses::fetched_record_memory_bytes;
use crate::search::shard_executor::ShardExecutor;
use dstore_range::eval::ReadBarrier;

/// A value up to this size is sent even if only its length is needed. It costs about as much as its key.
const TINY_VALUE_BYTES_MAX: usize = 32;

/// A remote read for a script includes string values up to this size, even if only their length was requested. This saves a round trip if
/// the script then reads the value.
const PREFETCHED_STRING_BYTES_MAX: usize = 256;

/// When a range leader sends its top-k documents along with a search response, it cuts each document off at the first field above this
/// size. The search may never need that field.
const PREFETCHED_FIELD_BYTES_MAX: usize = 64 << 10;

/// Builds the response to a remote read by looking up its keys and running its scans. Stops once the cost of the reads, in bytes, reaches
/// `cost_max`.
pub(super) fn read_keys_and_scans(
    fetch: &Fetch,
    view: &dyn View,
    (state, locked): (State, &impl ReadBarrier),
    shard_executor: Option<&ShardExecutor>,
    cost_max: u64,
) -> Result<Page, ViewError> {
    let page = Page { subject: fetch.subject, number: fetch.number, state: Some(state), ..Page::default() };
    let pattern = if let Some(Purpose::Names(pattern)) = &fetch.purpose { Some(&pattern[..]) } else { None };
    let mut reader = PageReader { page, pattern, cost: 0, cost_max };
    let (mut keys, mut scans) = (fetch.keys.iter(), fetch.scans.iter());
    while reader.has_room() {
        if let Some(key) = keys.next() {
            let mut record = match shard_executor.filter(|_| key.starts_with(&SHARD_REQUEST_PREFIX)) {
                Some(shard_executor) => {
                    Some(reader.answer_shard_search(shard_executor, key.slice(SHARD_REQUEST_PREFIX.len()..), view)?)
                }
                None => view.get(key)?,
            };
            if fetch.takes_stubs.get(reader.page.values.len()) == Some(&true) {
                record =
                    record.map(|record| reader.value_stub_for(key, &record, fetch.is_for_script).unwrap_or(record));
            }
            reader.cost += fetched_record_memory_bytes(key, record.as_deref().unwrap_or_default());
            reader.page.values.push(Value { record, is_locked: locked.has(key) });
        } else if let Some(scan) = scans.next() {
            reader.scan(scan.clone(), view)?;
        } else {
            break;
        }
    }
    Ok(Page { cost: reader.cost.try_into().unwrap_or(u32::MAX), ..reader.page })
}

struct PageReader<'a> {
    page: Page,
    /// The glob pattern, if only the names of matching keys are fetched.
    pattern: Option<&'a [u8]>,
    cost: u64,
    cost_max: u64,
}

impl PageReader<'_> {
    fn has_room(&self) -> bool {
        self.cost < self.cost_max
    }

    /// Runs this node's part of a search for another node. Also sends the best matching documents while the response has room, which saves
    /// a round trip.
    fn answer_shard_search(
        &mut self,
        shard_executor: &ShardExecutor,
        shard_request: Bytes,
        view: &dyn View,
    ) -> Result<Bytes, ViewError> {
        let answer = shard_executor.execute_request(shard_request, view)?;
        for name in answer
            .partial_result
            .iter()
            .filter(|_| answer.lists_documents)
            .flat_map(|partial_result| &partial_result.items)
        {
            if !self.has_room() {
                break;
            }
            let head = key::encode(0, name);
            let Some(record) = view.get(&head)? else { continue };
            self.add_record(&head, &record, false);
            if let Some(end) = seek_key_past_subrecords(&head, &record, Direction::Forward) {
                let mut records = Scan { start: key_successor(&head), end, bytes: u64::MAX, ..Scan::default() };
                self.scan_until_seek_needed(&mut records, PREFETCHED_FIELD_BYTES_MAX, view)?;
            }
        }
        Ok(answer.encode_to_vec().into())
    }

    fn scan(&mut self, mut rest: Scan, view: &dyn View) -> Result<(), ViewError> {
        let is_left = |rest: &Scan| rest.start < rest.end && rest.bytes > 0;
        while is_left(&rest) && self.has_room() {
            self.scan_until_seek_needed(&mut rest, usize::MAX, view)?;
        }
        self.page.scans += 1;
        self.page.rest = Some(rest).filter(is_left);
        Ok(())
    }

    /// Adds scanned records to the response until the scan can skip the elements of a large value, and moves `rest` past those elements. A
    /// forward scan also stops before any value larger than `value_bytes_max`.
    fn scan_until_seek_needed(
        &mut self,
        rest: &mut Scan,
        value_bytes_max: usize,
        view: &dyn View,
    ) -> Result<(), ViewError> {
        let Scan { start, end, is_backward, leaps, .. } = rest.clone();
        let direction = if is_backward { Direction::Backward } else { Direction::Forward };
        let mut edge = if is_backward { start.clone() } else { end.clone() };
        let mut landing = None;
        view.scan(&start..&end, direction, &mut |key, value| {
            if !is_backward && value.len() > value_bytes_max {
                edge = Bytes::copy_from_slice(key);
                return ControlFlow::Break(());
            }
            rest.bytes = rest.bytes.saturating_sub(self.add_record(key, value, rest.takes_stubs));
            landing = leaps.then(|| seek_key_past_subrecords(key, value, direction)).flatten();
            if landing.is_none() && rest.bytes > 0 && self.has_room() {
                return ControlFlow::Continue(());
            }
            edge = if is_backward { Bytes::copy_from_slice(key) } else { key_successor(key) };
            ControlFlow::Break(())
        })?;
        self.cost += fetched_record_memory_bytes(&start, &end);
        let next = landing.unwrap_or_else(|| edge.clone());
        // The requester needs only key names, so report the skipped elements as fetched too.
        let edge = if self.pattern.is_some() { next.clone() } else { edge };
        match &mut self.page.bounds[..] {
            [.., last] if !is_backward && *last == start => *last = edge,
            _ => self.page.bounds.extend(if is_backward { [edge, end] } else { [start, edge] }),
        }
        if is_backward {
            rest.end = next
        } else {
            rest.start = next
        }
        Ok(())
    }

    /// Returns a short stand-in for a key's long value: only its header and its length. Returns `None` if the record should be sent whole.
    fn value_stub_for(&mut self, key: &[u8], record: &[u8], is_for_script: bool) -> Option<Bytes> {
        let decoded = Head::decode(record).ok().filter(|_| key::is_head(key) == Ok(true))?;
        let (head, value) = record.split_at(decoded.encoded_len());
        let is_long = match is_for_script {
            true => decoded.kind == Kind::String && value.len() > PREFETCHED_STRING_BYTES_MAX,
            false => value.len() > TINY_VALUE_BYTES_MAX,
        };
        (is_long && value.len() <= Stub::VALUE_BYTES_MAX).then(|| {
            self.cost += value.len() as u64 / 8;
            Stub { head, value_bytes: value.len() }.encode()
        })
    }

    /// Adds a record to the response, or only as much of it as the evaluation needs. Returns the bytes added.
    fn add_record(&mut self, key: &[u8], mut value: &[u8], takes_stub: bool) -> u64 {
        if let Some(pattern) = self.pattern
            && let Ok(name) = key::decode(key)
        {
            self.cost += ((pattern.len() * name.key.len() + value.len()) / 8) as u64;
            if !name.sub.is_empty() || (pattern != b"*" && !glob_matches(pattern, &name.key)) {
                self.cost += fetched_record_memory_bytes(&[], &[]);
                return 0;
            }
            value = Head::decode(value).map_or(value, |head| &value[..head.encoded_len()]);
        }
        let stub = takes_stub.then(|| self.value_stub_for(key, value, false)).flatten();
        let value = stub.as_deref().unwrap_or(value);
        self.page.records.extend([key, value].map(Bytes::copy_from_slice));
        self.cost += fetched_record_memory_bytes(key, value);
        fetched_record_memory_bytes(key, value)
    }
}

/// The immediate successor of `key` in byte order.
fn key_successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Returns where a scan should seek to skip the separately stored elements of a large value. Returns `None` if there is nothing to skip at
/// this record.
fn seek_key_past_subrecords(key: &[u8], value: &[u8], direction: Direction) -> Option<Bytes> {
    let head = key::head(key).ok()?;
    let is_sub = head.len() < key.len();
    match direction {
        Direction::Backward => is_sub.then(|| key_successor(head)),
        Direction::Forward if is_sub || Head::decode(value).ok()?.generation.is_some() => {
            key::prefix_successor(head).map(Bytes::from)
        }
        Direction::Forward => None,
    }
}
