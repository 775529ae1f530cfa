//! [`Stream`]: entries ordered by id, and consumer groups that share them.
//!
//! ```text
//! head     flags | entries (u64) | ever added (u64) | last id | first id | highest deleted id | nodes (u64) | first node
//!          | of the last node, in its record: entries (u32), deleted ones (u32), bytes (u32)
//!          | last node | tail
//!
//!          nodes, in records                          last node
//!          [e e e e e e] [e e e e e e] ... [e e e e e e]   [e e e e   e e]
//!                                                           record    tail, in the head
//! ```
//!
//! Nodes are the same as Redis's, entry for entry, since XTRIM with `~` removes whole nodes. An id has 16 bytes, and a node is named by its
//! first id. The newest entries are stored in the head as a separate node, the *tail*, so XADD writes one record. A tail that becomes too
//! long is moved to the record of the last node. A stream that fits into its tail has no other records, except for [`groups`] and [`producers`].
//!
//! A removal of many nodes or pending entries leaves them to the sweep: see [`dead`].

pub(crate) mod add;
mod claim_order;
pub(crate) mod claims;
pub(crate) mod commands;
pub(crate) mod dead;
pub(crate) mod delete;
pub(super) mod descriptor;
pub(crate) mod group_commands;
pub(crate) mod groups;
pub(crate) mod handlers;
pub(crate) mod idempotence;
pub(crate) mod ids;
pub(crate) mod info;
mod insert;
mod last;
mod merge;
pub(crate) mod nodes;
pub(crate) mod payload;
mod producers;
pub(crate) mod read;
mod references;
pub(crate) mod release;
pub(crate) mod stored_ids;
mod tables;
mod totals;
mod trim;

use bytes::Bytes;
use dstore_rdb::{StreamId, StreamNode, StreamNodeBuf};
use dstore_storage::layout::head::{Head, Kind};

use self::groups::{Consumer, Group};
use self::ids::MIN;
use self::last::{Found, Last};
use self::producers::{Producers, Window};
use self::totals::Totals;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::dead_spans::DEAD_SPANS_LEVEL;
use crate::types::collection::parts;
use crate::types::collection::records::Records;

/// A stream that a command reads or changes.
pub(crate) struct Stream<'a> {
    slot: Slot,
    pub(crate) totals: Totals,
    nodes: u64,
    /// The first node. No node has a lower id, except for deleted records that the engine still has to compact.
    first_node: StreamId,
    last: Option<Last>,
    /// Nodes and groups, if there are records besides the head.
    records: Option<Records<'a>>,
    /// The node last read for a single entry.
    found: Found,
    pub(crate) expires_at_ms: Option<u64>,
    /// The version that it will get, if it was needed already.
    version: Option<u64>,
    /// Whether the feature level allows dead spans, and sequences in claim orders.
    has_new_forms: bool,
}

impl<'a> Stream<'a> {
    /// The stream at a key, as clients see it.
    pub(crate) fn read(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<Stream<'a>>, Stop> {
        let stream = Stream::open(evaluation, key)?;
        Ok(stream.slot.live().is_some().then_some(stream))
    }

    /// The stream at a key, for changes; an empty one if there is none.
    pub(crate) fn open(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Stream<'a>, Stop> {
        let slot = evaluation.open_as(Kind::Stream, key)?;
        let Some(record) = slot.live() else { return Ok(Stream::new(slot)) };
        let (flags, rest) = parts(&slot, record, evaluation)?;
        let generation = record.head.generation;
        let open = |generation| Records::open(evaluation.view, slot.data_key(), generation, flags);
        let records = generation.map(open).transpose()?;
        let expires_at_ms = slot.expires_at_ms();
        let Some((totals, nodes, first_node, last)) = decode(&rest) else {
            return Err(Record::corrupt(slot.data_key()));
        };
        let found = Found::default();
        let has_new_forms = evaluation.context.state.level.has(DEAD_SPANS_LEVEL);
        Ok(Stream {
            slot,
            totals,
            nodes,
            first_node,
            last,
            records,
            found,
            expires_at_ms,
            version: None,
            has_new_forms,
        })
    }

    /// An empty stream that replaces the value in a slot.
    pub(crate) fn new(slot: Slot) -> Stream<'a> {
        let (totals, found) = (Totals::default(), Found::default());
        let (last, records, expires_at_ms, version) = (None, None, None, None);
        Stream {
            slot,
            totals,
            nodes: 0,
            first_node: MIN,
            last,
            records,
            found,
            expires_at_ms,
            version,
            has_new_forms: false,
        }
    }

    /// Whether the stream exists for clients already.
    pub(crate) fn is_there(&self) -> bool {
        self.slot.live().is_some()
    }

    /// The records; starts a generation if there are none yet.
    fn records_mut(&mut self, evaluation: &mut Evaluation<'a>) -> &mut Records<'a> {
        self.records.get_or_insert_with(|| {
            let generation = evaluation.next_version();
            self.version = Some(generation);
            Records::new(evaluation.view, self.slot.data_key(), generation)
        })
    }

    /// The group with this name.
    pub(crate) fn group(&self, name: &[u8]) -> Result<Option<Group>, Stop> {
        let mut group = self.records.as_ref().map_or(Ok(None), |records| Group::get(records, name))?;
        if let Some(group) = &mut group {
            group.count_turns();
            if self.has_new_forms {
                group.begin_sequence_if_idle();
            }
        }
        Ok(group)
    }

    /// All groups, ordered by name.
    fn all_groups(&self) -> Result<Vec<Group>, Stop> {
        self.records.as_ref().map_or(Ok(Vec::new()), Group::all)
    }

    fn producers(&self, evaluation: &Evaluation<'_>) -> Result<Producers, Stop> {
        Producers::read(self.records.as_ref(), evaluation.date_ms())
    }

    /// Prepares a stream that does not exist yet.
    fn set_up(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.is_there() { Ok(()) } else { self.take_window_of_cluster(evaluation) }
    }

    /// A new stream keeps the window that the settings have at its creation.
    fn take_window_of_cluster(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let limits = evaluation.context.limits;
        let window = Window { duration_s: limits.stream_idmp_duration_s, messages_max: limits.stream_idmp_maxsize };
        if window == Window::default() {
            return Ok(());
        }
        Producers::default().set_window(self.records_mut(evaluation), window)
    }

    /// Whether a removal of so many records leaves them to the sweep.
    fn is_bulk(&self, count: u64) -> bool {
        self.has_new_forms && self.records.as_ref().is_some_and(|records| records.is_bulk(count))
    }

    /// The records of a stream with groups, for reading.
    fn records(&self) -> Result<&Records<'a>, Stop> {
        self.records.as_ref().ok_or_else(|| Record::corrupt(self.slot.data_key()))
    }

    /// The consumer with this name, created if necessary, with its last-seen time updated.
    fn consumer(&mut self, evaluation: &mut Evaluation<'a>, group: &mut Group, name: &Bytes) -> Result<Consumer, Stop> {
        let now_ms = evaluation.date_ms().cast_signed();
        match group.consumer(self.records()?, name)? {
            Some(mut consumer) => {
                consumer.seen_ms = now_ms;
                Ok(consumer)
            }
            None => Ok(group.add_consumer(self.of_groups(), name, evaluation.next_version(), now_ms)),
        }
    }

    /// The records of a stream with groups, for changes.
    fn of_groups(&mut self) -> &mut Records<'a> {
        self.records.as_mut().expect("a stream with a group has records")
    }

    /// Stores the changes. An empty stream remains an existing key.
    pub(crate) fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        let generation = self.records.as_ref().map(Records::generation);
        let head = Head { generation, ..Head::of(Kind::Stream, version, self.expires_at_ms) };
        let rest = self.encode();
        evaluation.put_collection(self.slot, head, self.records.as_ref().map_or(0, Records::head_flags), &rest)?;
        if let Some(records) = self.records {
            records.store(&mut evaluation.changes);
        }
        Ok(())
    }

    /// Stores changes to groups, and makes clients that wait for the stream check it again. The stream keeps its version.
    pub(crate) fn store_unchanged(mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        self.version = Some(self.slot.version());
        self.store(evaluation)
    }

    /// Stores changes to groups only. The stream keeps its version.
    pub(crate) fn store_groups(self, evaluation: &mut Evaluation<'a>) {
        if let Some(records) = self.records {
            records.store(&mut evaluation.changes);
        }
    }

    /// The same, but if these are its first records, the head must name them and gets a new version.
    fn store_records(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.version.is_some() {
            return self.store(evaluation);
        }
        self.store_groups(evaluation);
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let Totals { entries, added, last_id, first_id, deleted_id } = self.totals;
        let tail = self.last.as_ref().map_or(&[][..], |last| last.tail.as_node().as_listpack().as_bytes());
        let mut out = Vec::with_capacity(128 + tail.len());
        [entries, added].iter().for_each(|count| out.extend_from_slice(&count.to_be_bytes()));
        [last_id, first_id, deleted_id].iter().for_each(|id| out.extend_from_slice(&id.to_bytes()));
        out.extend_from_slice(&self.nodes.to_be_bytes());
        out.extend_from_slice(&self.first_node.to_bytes());
        if let Some(last) = &self.last {
            last.stored.iter().for_each(|count| out.extend_from_slice(&count.to_be_bytes()));
            out.extend_from_slice(&last.first_id().to_bytes());
            out.extend_from_slice(tail);
        }
        out
    }
}

/// Decodes the totals, the number of nodes, the first and the last node.
fn decode(stored: &[u8]) -> Option<(Totals, u64, StreamId, Option<Last>)> {
    let mut rest = stored;
    let number = |rest: &mut &[u8]| {
        let (number, behind) = rest.split_first_chunk::<8>()?;
        *rest = behind;
        Some(u64::from_be_bytes(*number))
    };
    let id = |rest: &mut &[u8]| {
        let (id, behind) = rest.split_first_chunk::<16>()?;
        *rest = behind;
        Some(StreamId::from_bytes(*id))
    };
    let totals = Totals {
        entries: number(&mut rest)?,
        added: number(&mut rest)?,
        last_id: id(&mut rest)?,
        first_id: id(&mut rest)?,
        deleted_id: id(&mut rest)?,
    };
    let (nodes, first_node) = (number(&mut rest)?, id(&mut rest)?);
    if nodes == 0 {
        return rest.is_empty().then_some((totals, nodes, first_node, None));
    }
    let mut stored = [0; 3];
    for count in &mut stored {
        let (bytes, behind) = rest.split_first_chunk::<4>()?;
        (*count, rest) = (u32::from_be_bytes(*bytes), behind);
    }
    let tail = StreamNode::trusted(id(&mut rest)?, rest);
    Some((totals, nodes, first_node, Some(Last { stored, tail: StreamNodeBuf::from(tail) })))
}

/// The number of a stream's entries as a reply.
pub(crate) fn count_of(count: u64) -> dstore_resp::Reply {
    dstore_resp::Reply::Integer(count.cast_signed())
}

/// An id as a reply.
pub(crate) fn id_of(id: StreamId) -> dstore_resp::Reply {
    dstore_resp::Reply::Bulk(ids::text(id))
}
