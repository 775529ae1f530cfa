//! [`ValueWriter`]: a value's bytes from its elements, in the form that Redis 7.2 would choose.

use std::cmp::Ordering;

use super::stream::StreamPart;
use super::{Element, Kind};
use crate::codec::{write_length, write_string};
use crate::error::RdbError;
use crate::intset::IntsetBuf;
use crate::listpack::Entry;
use crate::listpack::edit::ListpackBuf;
use crate::score::{ScoreText, whole};

/// What has to be known of a value before its first element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// What it is.
    pub kind: Kind,
    /// How many elements it has; of a stream, how many nodes.
    pub len: u64,
    /// Of a hash with fields that expire: when the first of them does.
    pub earliest_deadline_ms: Option<u64>,
}

impl Shape {
    /// Of a value in which nothing expires by itself.
    pub fn new(kind: Kind, len: u64) -> Shape {
        Shape { kind, len, earliest_deadline_ms: None }
    }
}

/// For whom a value is written, where forms part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Redis from 7.2 and Valkey from 7.2 on. There are no hash fields that expire.
    Common,
    /// Redis from 7.4 on.
    Redis,
    /// Valkey from 9.0 on.
    Valkey,
}

/// Up to where collections are packed: Redis's settings, by their names there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Packing {
    pub hash_max_listpack_entries: u64,
    pub hash_max_listpack_value: usize,
    pub set_max_intset_entries: u64,
    pub set_max_listpack_entries: u64,
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: u64,
    pub zset_max_listpack_value: usize,
}

impl Default for Packing {
    fn default() -> Packing {
        Packing {
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
        }
    }
}

/// Most bytes of a packed node of a list: Redis's `list-max-listpack-size` -2.
const LIST_NODE_BYTES_MAX: usize = 8 << 10;

/// What Redis reckons that an item takes beside its bytes.
const LIST_ITEM_OVERHEAD_BYTES: usize = 8;

/// Lists of more bytes are written item by item, which every version reads: how many nodes there are stands before them, so all of them
/// have to be made first.
const LIST_BYTES_MAX: usize = 1 << 20;

/// Writes one value. It holds back what may still be packed, which is little, and puts the rest behind what its caller's buffer holds.
#[derive(Debug)]
pub struct ValueWriter {
    shape: Shape,
    dialect: Dialect,
    packing: Packing,
    /// What stands between the type and the value: in a file, the key.
    key: Vec<u8>,
    /// The first version whose readers know the type, once there is one.
    version: u16,
    left: u64,
    held: Held,
}

#[derive(Debug)]
enum Held {
    /// The type is written.
    Nothing,
    Hash(ListpackBuf),
    Set {
        members: ListpackBuf,
        are_integers: bool,
        are_short: bool,
    },
    SortedSet(Vec<(Vec<u8>, f64)>),
    List {
        nodes: Vec<Node>,
        bytes: usize,
    },
}

#[derive(Debug)]
enum Node {
    Packed(ListpackBuf),
    Item(Vec<u8>),
}

impl ValueWriter {
    /// Begins a value as it stands in a DUMP payload.
    pub fn new(shape: Shape, dialect: Dialect, packing: Packing, out: &mut Vec<u8>) -> Result<ValueWriter, RdbError> {
        ValueWriter::with_key(Vec::new(), shape, dialect, packing, out)
    }

    /// Begins a value with these bytes behind its type.
    pub(crate) fn with_key(
        key: Vec<u8>,
        shape: Shape,
        dialect: Dialect,
        packing: Packing,
        out: &mut Vec<u8>,
    ) -> Result<ValueWriter, RdbError> {
        let expires = shape.earliest_deadline_ms.is_some();
        if expires && dialect == Dialect::Common {
            return Err(RdbError::Unwritable("hash fields that expire are unknown before Redis 7.4 and Valkey 9.0"));
        }
        let held = match shape.kind {
            Kind::Module => return Err(RdbError::Unwritable("values of modules cannot be written")),
            Kind::Hash if !expires && shape.len <= packing.hash_max_listpack_entries => Held::Hash(ListpackBuf::new()),
            Kind::Set if shape.len <= packing.set_max_intset_entries.max(packing.set_max_listpack_entries) => {
                Held::Set { members: ListpackBuf::new(), are_integers: true, are_short: true }
            }
            Kind::SortedSet if shape.len <= packing.zset_max_listpack_entries => Held::SortedSet(Vec::new()),
            Kind::List => Held::List { nodes: Vec::new(), bytes: 0 },
            _ => Held::Nothing,
        };
        let mut writer = ValueWriter { shape, dialect, packing, key, version: 0, left: shape.len, held };
        if matches!(writer.held, Held::Nothing) {
            writer.begin_plain(out);
        }
        Ok(writer)
    }

    /// Adds the next element. Those of a sorted set come in any order, from the highest score down as in Redis's own files where it is
    /// long; all others in their own.
    ///
    /// # Panics
    ///
    /// When it belongs to a value of another kind, or there are more than were announced.
    pub fn push(&mut self, element: Element<'_>, out: &mut Vec<u8>) {
        if !matches!(element, Element::Stream(part) if !matches!(part, StreamPart::Node(_))) {
            self.left = self.left.checked_sub(1).expect("no more elements than were announced");
        }
        if self.hold(element) {
            return;
        }
        self.release(out);
        self.write_plain(element, out);
    }

    /// Ends the value. Gives the lowest RDB version that has its type.
    ///
    /// # Panics
    ///
    /// When there are fewer elements than were announced.
    pub fn finish(mut self, out: &mut Vec<u8>) -> u16 {
        assert_eq!(self.left, 0, "elements that were announced are missing");
        match std::mem::replace(&mut self.held, Held::Nothing) {
            Held::Nothing => {}
            Held::Hash(fields) => self.write_packed(16, 10, &fields.into_bytes(), out),
            Held::Set { members, are_integers: true, .. } if self.shape.len <= self.packing.set_max_intset_entries => {
                let integers = members.as_listpack().iter().filter_map(Entry::integer);
                self.write_packed(11, 10, &integers.collect::<IntsetBuf>().into_bytes(), out);
            }
            Held::Set { members, .. } => self.write_packed(20, 11, &members.into_bytes(), out),
            Held::SortedSet(mut members) => {
                members.sort_unstable_by(ascending);
                let mut listpack = ListpackBuf::new();
                for (member, score) in &members {
                    listpack.push(&member[..]);
                    match whole(*score) {
                        Some(score) => listpack.push(score),
                        None => listpack.push(&*ScoreText::new(*score)),
                    }
                }
                self.write_packed(17, 10, &listpack.into_bytes(), out);
            }
            Held::List { nodes, .. } => self.write_nodes(&nodes, out),
        }
        self.version
    }

    /// Keeps an element back if all may still be packed.
    fn hold(&mut self, element: Element<'_>) -> bool {
        let packing = self.packing;
        match (&mut self.held, element) {
            (Held::Hash(fields), Element::Field { name, value, deadline_ms: None }) => {
                let is_short = |entry: Entry<'_>| entry.text().len() <= packing.hash_max_listpack_value;
                if !is_short(name) || !is_short(value) {
                    return false;
                }
                fields.push(name);
                fields.push(value);
            }
            (Held::Set { members, are_integers, are_short }, Element::Member(member)) => {
                *are_integers &= member.integer().is_some();
                *are_short &= member.text().len() <= packing.set_max_listpack_value;
                let may_be_integers = *are_integers && self.shape.len <= packing.set_max_intset_entries;
                let may_be_packed = *are_short && self.shape.len <= packing.set_max_listpack_entries;
                if !may_be_integers && !may_be_packed {
                    return false;
                }
                members.push(member);
            }
            (Held::SortedSet(members), Element::Scored { member, score }) => {
                let member = member.text();
                if member.len() > packing.zset_max_listpack_value {
                    return false;
                }
                members.push((member.to_vec(), score));
            }
            (Held::List { nodes, bytes }, Element::Item(item)) => {
                *bytes += item.text().len() + LIST_ITEM_OVERHEAD_BYTES;
                if *bytes > LIST_BYTES_MAX {
                    return false;
                }
                push_item(nodes, item);
            }
            (Held::Nothing, _) => return false,
            (_, element) => panic!("{element:?} in a value of kind {:?}", self.shape.kind),
        }
        true
    }

    /// Writes what was kept back, element by element.
    fn release(&mut self, out: &mut Vec<u8>) {
        let held = std::mem::replace(&mut self.held, Held::Nothing);
        if !matches!(held, Held::Nothing) {
            self.begin_plain(out);
        }
        match held {
            Held::Nothing => {}
            Held::Hash(strings) | Held::Set { members: strings, .. } => {
                strings.as_listpack().iter().for_each(|string| write_string(out, string));
            }
            Held::SortedSet(mut members) => {
                members.sort_unstable_by(|one, other| ascending(other, one));
                for (member, score) in &members {
                    self.write_plain(Element::Scored { member: member[..].into(), score: *score }, out);
                }
            }
            Held::List { nodes, .. } => {
                for node in &nodes {
                    match node {
                        Node::Packed(items) => items.as_listpack().iter().for_each(|item| write_string(out, item)),
                        Node::Item(item) => write_string(out, item[..].into()),
                    }
                }
            }
        }
    }

    /// Type and number of elements of a value that is not packed.
    fn begin_plain(&mut self, out: &mut Vec<u8>) {
        let (number, version) = match (self.shape.kind, self.shape.earliest_deadline_ms, self.dialect) {
            (Kind::String, ..) => (0, 10),
            (Kind::List, ..) => (1, 10),
            (Kind::Set, ..) => (2, 10),
            (Kind::SortedSet, ..) => (5, 10),
            (Kind::Hash, None, _) => (4, 10),
            (Kind::Hash, Some(_), Dialect::Valkey) => (22, 80),
            (Kind::Hash, Some(_), _) => (24, 12),
            (Kind::Stream, ..) => (21, 11),
            (Kind::Module, ..) => unreachable!("refused before"),
        };
        self.begin(number, version, out);
        if number == 24 {
            out.extend_from_slice(&self.shape.earliest_deadline_ms.unwrap_or(0).to_le_bytes());
        }
        if number != 0 {
            write_length(out, self.shape.len);
        }
    }

    fn begin(&mut self, number: u8, version: u16, out: &mut Vec<u8>) {
        self.version = version;
        out.push(number);
        out.append(&mut self.key);
    }

    fn write_packed(&mut self, number: u8, version: u16, packed: &[u8], out: &mut Vec<u8>) {
        self.begin(number, version, out);
        write_string(out, packed.into());
    }

    fn write_nodes(&mut self, nodes: &[Node], out: &mut Vec<u8>) {
        self.begin(18, 10, out);
        write_length(out, nodes.len() as u64);
        for node in nodes {
            let (form, bytes) = match node {
                Node::Item(item) => (1, &item[..]),
                Node::Packed(items) => (2, items.as_listpack().as_bytes()),
            };
            write_length(out, form);
            write_string(out, bytes.into());
        }
    }

    fn write_plain(&mut self, element: Element<'_>, out: &mut Vec<u8>) {
        match (self.shape.kind, element) {
            (Kind::String, Element::String(string))
            | (Kind::List, Element::Item(string))
            | (Kind::Set, Element::Member(string)) => write_string(out, string),
            (Kind::SortedSet, Element::Scored { member, score }) => {
                write_string(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
            (Kind::Hash, Element::Field { name, value, deadline_ms }) => {
                self.write_field(name, value, deadline_ms, out);
            }
            (Kind::Stream, Element::Stream(part)) => write_stream_part(part, out),
            (kind, element) => panic!("{element:?} in a value of kind {kind:?}"),
        }
    }

    fn write_field(&self, name: Entry<'_>, value: Entry<'_>, deadline_ms: Option<u64>, out: &mut Vec<u8>) {
        let Some(earliest) = self.shape.earliest_deadline_ms else {
            assert_eq!(deadline_ms, None, "a field that expires was not announced");
            write_string(out, name);
            return write_string(out, value);
        };
        if self.dialect == Dialect::Redis {
            let distance = deadline_ms.map_or(0, |deadline| {
                1 + deadline.checked_sub(earliest).expect("no field expires before the earliest that was announced")
            });
            write_length(out, distance);
        }
        write_string(out, name);
        write_string(out, value);
        if self.dialect == Dialect::Valkey {
            let deadline = deadline_ms.map_or(-1, |deadline| i64::try_from(deadline).unwrap_or(i64::MAX));
            out.extend_from_slice(&deadline.to_le_bytes());
        }
    }
}

fn ascending((member, score): &(Vec<u8>, f64), (other, other_score): &(Vec<u8>, f64)) -> Ordering {
    score.partial_cmp(other_score).expect("scores are numbers").then_with(|| member.cmp(other))
}

/// Adds an item where Redis would put it that gets the items one by one.
fn push_item(nodes: &mut Vec<Node>, item: Entry<'_>) {
    let text = item.text();
    if text.len() > LIST_NODE_BYTES_MAX {
        return nodes.push(Node::Item(text.to_vec()));
    }
    // As long as there is one node alone, Redis looks at the item's bytes only.
    let overhead = if nodes.len() == 1 { 0 } else { LIST_ITEM_OVERHEAD_BYTES };
    if let Some(Node::Packed(items)) = nodes.last_mut()
        && items.as_listpack().as_bytes().len() + text.len() + overhead <= LIST_NODE_BYTES_MAX
    {
        return items.push(item);
    }
    nodes.push(Node::Packed(ListpackBuf::from_iter([item])));
}

pub(crate) fn write_stream_part(part: StreamPart<'_>, out: &mut Vec<u8>) {
    match part {
        StreamPart::Node(node) => {
            write_string(out, node.first_id().to_bytes()[..].into());
            write_string(out, node.as_listpack().as_bytes().into());
        }
        StreamPart::Totals { entries, last_id, first_id, deleted_id, added, groups } => {
            let ids = [last_id, first_id, deleted_id].map(|id| [id.ms, id.seq]);
            let lengths = [entries].into_iter().chain(ids.into_iter().flatten()).chain([added, groups]);
            lengths.for_each(|length| write_length(out, length));
        }
        StreamPart::Group { name, last_id, read, pending } => {
            write_string(out, name);
            let lengths = [last_id.ms, last_id.seq, read.unwrap_or(u64::MAX), pending];
            lengths.into_iter().for_each(|length| write_length(out, length));
        }
        StreamPart::Pending { id, delivered_ms, deliveries } => {
            out.extend_from_slice(&id.to_bytes());
            out.extend_from_slice(&delivered_ms.to_le_bytes());
            write_length(out, deliveries);
        }
        StreamPart::Consumers(consumers) => write_length(out, consumers),
        StreamPart::Consumer { name, seen_ms, active_ms, pending } => {
            write_string(out, name);
            out.extend_from_slice(&seen_ms.to_le_bytes());
            out.extend_from_slice(&active_ms.to_le_bytes());
            write_length(out, pending);
        }
        StreamPart::Owned(id) => out.extend_from_slice(&id.to_bytes()),
    }
}
