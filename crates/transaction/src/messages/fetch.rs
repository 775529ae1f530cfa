//! The messages with which an evaluation reads a range that its node lacks. Each may be lost or repeated.
//!
//! A [`Page`] shows the applied state of a leader. Like a local replica it may be stale, so it needs no lease.

use bytes::Bytes;
use dstore_storage::layout::{key, tag};

use super::{Id, Subject};

/// A key with this prefix is an encoded [`ShardRequest`](dstore_kv::ShardRequest), and its value is the answer. No record has such a key.
pub const SHARD_REQUEST_PREFIX: [u8; 2] = [tag::INDEX, 0xFF];

/// Asks the leader of a range for records. Answer: a [`Page`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Fetch {
    /// The fetch's id names the evaluation.
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    /// Counts the fetches of this subject.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The start of the range's span, as the evaluation assumes it. A range with another span refuses.
    #[prost(bytes = "bytes", tag = "3")]
    pub start: Bytes,
    /// Its end.
    #[prost(bytes = "bytes", tag = "4")]
    pub end: Bytes,
    /// The leader waits until [`State::complete_to`] has reached this.
    #[prost(uint64, tag = "5")]
    pub at_least: u64,
    /// Whether the leader keeps the state for later fetches of this subject.
    #[prost(bool, tag = "6")]
    pub pins: bool,
    /// The keys of single records.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub keys: Vec<Bytes>,
    /// The spans.
    #[prost(message, repeated, tag = "8")]
    pub scans: Vec<Scan>,
    /// The purpose, which is the same in all fetches of an evaluation.
    #[prost(oneof = "Purpose", tags = "9, 10, 11, 16")]
    pub purpose: Option<Purpose>,
    /// Whether the page may show the changes of parts that are committed, but not finished. One from a pinned state never does.
    #[prost(bool, tag = "12")]
    pub is_for_batch: bool,
    /// For each key, whether a [`Stub`] is enough.
    #[prost(bool, repeated, tag = "13")]
    pub takes_stubs: Vec<bool>,
    /// Whether the evaluation runs a script, which often reads a key after it has tested for it. Short values of single keys then come anyway.
    #[prost(bool, tag = "14")]
    pub is_for_script: bool,
    /// The number of another evaluation of the same node, whose pin the fetch reads.
    #[prost(uint64, optional, tag = "15")]
    pub pinned_by: Option<u64>,
    /// A page from a pinned state may have so many times the usual size. 0 stands for 1.
    #[prost(uint32, tag = "17")]
    pub page_factor: u32,
}

impl Fetch {
    /// Whether one of its keys is a shard request.
    pub fn has_shard_request(&self) -> bool {
        self.keys.iter().any(|key| key.starts_with(&SHARD_REQUEST_PREFIX))
    }
}

/// Work that needs something else than plain records.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Purpose {
    /// It lists keys. Scans show only the heads whose names match this pattern, without values.
    #[prost(bytes = "bytes", tag = "9")]
    Names(Bytes),
    /// It follows the feed of this data prefix.
    #[prost(bytes = "bytes", tag = "10")]
    Feed(Bytes),
    /// It is the point of a backup.
    #[prost(message, tag = "11")]
    Point(()),
    /// It freezes or reads a shared snapshot of searches.
    #[prost(message, tag = "16")]
    SharedSnapshot(()),
}

/// Asks for the first records of a span.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Scan {
    /// The start of the span.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// Its end.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// Whether it begins at the end.
    #[prost(bool, tag = "3")]
    pub is_backward: bool,
    /// Whether it skips sub-records, as a walk over keys does.
    #[prost(bool, tag = "4")]
    pub leaps: bool,
    /// It ends with the record that reaches so many bytes.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// Whether [`Stub`]s are enough.
    #[prost(bool, tag = "6")]
    pub takes_stubs: bool,
}

/// The answer to a [`Fetch`], as far as it fits: first the keys, then the scans.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Page {
    /// That of the fetch.
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    /// That of the fetch.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The fetch was repeated while it waits for the disk. The real answer follows.
    #[prost(bool, tag = "3")]
    pub is_pending: bool,
    /// None if the fetch is refused.
    #[prost(message, optional, tag = "4")]
    pub state: Option<State>,
    /// One for each of the first keys.
    #[prost(message, repeated, tag = "5")]
    pub values: Vec<Value>,
    /// Key and value of each record that the scans have found, or that belongs to a document on a shortlist.
    #[prost(bytes = "bytes", repeated, tag = "6")]
    pub records: Vec<Bytes>,
    /// Start and end of each span that has no other records.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub bounds: Vec<Bytes>,
    /// The number of scans that were begun.
    #[prost(uint32, tag = "8")]
    pub scans: u32,
    /// What is left of the last of them.
    #[prost(message, optional, tag = "9")]
    pub rest: Option<Scan>,
    /// The work that it took, in bytes.
    #[prost(uint32, tag = "10")]
    pub cost: u32,
    /// The committed parts whose changes it shows on top of its state.
    #[prost(message, repeated, tag = "11")]
    pub after: Vec<Id>,
}

/// The applied state that a page shows.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct State {
    /// The index of its last entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Its stamp.
    #[prost(uint64, tag = "2")]
    pub stamp: u64,
    /// The same; for a feed, below its first prepared change.
    #[prost(uint64, tag = "3")]
    pub complete_to: u64,
    /// The generation of its shape.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
    /// The range under whose id it still has feeds.
    #[prost(uint64, optional, tag = "5")]
    pub inherited: Option<u64>,
    /// Whether a prepared part writes any of its keys.
    #[prost(bool, tag = "6")]
    pub has_locks: bool,
}

/// A single record.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Value {
    /// None if there is no such record.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub record: Option<Bytes>,
    /// Whether a prepared part writes its key.
    #[prost(bool, tag = "2")]
    pub is_locked: bool,
}

/// A head record without its value, in the place of that record in a [`Page`].
///
/// ```text
/// 0x00, which is no kind of head | length of the value (u32) | head
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Stub<'a> {
    /// The encoded head.
    pub head: &'a [u8],
    /// The length of the value; at most [`Stub::VALUE_BYTES_MAX`].
    pub value_bytes: usize,
}

impl<'a> Stub<'a> {
    /// Far more than this version stores behind a head. An evaluation may allocate so much on a peer's word.
    pub const VALUE_BYTES_MAX: usize = 1 << 20;

    /// None for a whole record.
    pub fn decode(data_key: &[u8], record: &'a [u8]) -> Option<Stub<'a>> {
        let (length, head) = record.strip_prefix(&[0])?.split_first_chunk()?;
        let value_bytes = u32::from_be_bytes(*length) as usize;
        (value_bytes <= Stub::VALUE_BYTES_MAX && key::is_head(data_key) == Ok(true))
            .then_some(Stub { head, value_bytes })
    }

    /// Its form in a page.
    pub fn encode(self) -> Bytes {
        [&[0][..], &(self.value_bytes as u32).to_be_bytes(), self.head].concat().into()
    }
}

/// Renews or releases a pinned state. No answer.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Pin {
    /// That of its fetches.
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    /// Whether the evaluation still needs the pin.
    #[prost(bool, tag = "2")]
    pub is_needed: bool,
}
