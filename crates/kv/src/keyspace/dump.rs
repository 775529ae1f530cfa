//! DUMP and RESTORE: values in Redis's serialization format, implemented by `dstore_rdb`.
//!
//! Redis 7.2 and later can restore the output of DUMP; for a hash with expiring fields it must be Redis 7.4 or later.
//! RESTORE accepts dumps of any Redis or Valkey version.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::Limits;
use dstore_rdb::{
    Dialect, Element, Kind, Packing, PayloadReader, REDIS_FIELD_DEADLINE_MS_MAX, RdbError, Shape, StreamExtras,
    StreamPart, ValueWriter, VectorSetReader, dump_json, dump_string, is_json, json_cbor, json_text, seal_payload,
};
use dstore_resp::Reply;
use dstore_storage::layout::head;

use crate::eval::context::Context;
use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom, Slot};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::list::ends::End;
use crate::types::set::Set;
use crate::types::stream::Stream;
use crate::types::stream::payload::Restoring;
use crate::types::zset::SortedSet;
use crate::types::zset::place::END;
use crate::types::{json, suggestions, vector_set};

const BAD_PAYLOAD: &str = "ERR DUMP payload version or checksum are wrong";
const BINARY_JSON: &str =
    "ERR DUMP payload holds JSON in an unknown binary encoding; copy it with JSON.GET and JSON.SET";
const OTHER_TYPE: &str = "ERR DUMP payload holds a module's value, which is not kept here";

/// `DUMP key`
pub(crate) fn dump(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let key = &command.args[1];
    let Some(record) = evaluation.read(key)? else { return Ok(Reply::Null) };
    let payload = match record.head.kind {
        head::Kind::String => dump_string(&record.into_value(evaluation.view)?),
        head::Kind::Json => dump_json(&json::text(evaluation, &record)?),
        head::Kind::Suggestions => suggestions::dump::dump(evaluation, key)?,
        head::Kind::VectorSet => vector_set::dump::dump(evaluation, key)?,
        head::Kind::Hash => match dump_hash(evaluation, &Hash::open(evaluation, key)?)? {
            Some(payload) => payload,
            None => return Ok(Reply::Null),
        },
        head::Kind::List => {
            let list = List::open(evaluation, key)?;
            let mut out = Payload::new(evaluation, Shape::new(Kind::List, list.len()))?;
            each_item(&list, &mut |element| out.push(element))?;
            out.finish()
        }
        head::Kind::Set => {
            let set = Set::open(evaluation, key)?;
            let mut out = Payload::new(evaluation, Shape::new(Kind::Set, set.len()))?;
            each_member(&set, &mut |element| out.push(element))?;
            out.finish()
        }
        head::Kind::SortedSet => {
            let set = SortedSet::open(evaluation, key)?;
            let mut out = Payload::new(evaluation, Shape::new(Kind::SortedSet, set.len()))?;
            each_scored(&set, &mut |element| out.push(element))?;
            out.finish()
        }
        head::Kind::Stream => {
            let stream = Stream::open(evaluation, key)?;
            let mut out = Payload::new(evaluation, Shape::new(Kind::Stream, stream.dumped_nodes()?))?;
            stream.each_part(&mut |part| out.push(Element::Stream(part)))?;
            match stream.extras(evaluation, &mut out.room)? {
                Some(extras) => extras.add_to(&out.finish()).map_err(refuse)?,
                None => out.finish(),
            }
        }
    };
    evaluation.spend(payload.len())?;
    Ok(Reply::Bulk(payload.into()))
}

/// None if all fields have expired: such a hash is not there any more, and has no payload.
fn dump_hash(evaluation: &Evaluation<'_>, hash: &Hash<'_>) -> Result<Option<Vec<u8>>, Stop> {
    let (mut shape, mut dialect) = (Shape::new(Kind::Hash, 0), Dialect::Redis);
    hash.each(evaluation, &mut |_, field| {
        shape.len += 1;
        if field.deadline_ms > Some(REDIS_FIELD_DEADLINE_MS_MAX) {
            dialect = Dialect::Valkey;
        }
        shape.earliest_deadline_ms = shape.earliest_deadline_ms.into_iter().chain(field.deadline_ms).min();
        Ok(ControlFlow::Continue(()))
    })?;
    if shape.len == 0 {
        return Ok(None);
    }
    let mut out = Payload::in_dialect(evaluation, shape, dialect)?;
    each_field(evaluation, hash, &mut |element| out.push(element))?;
    Ok(Some(out.finish()))
}

type Sink<'a> = dyn FnMut(Element<'_>) -> Result<(), Stop> + 'a;

fn each_field(evaluation: &Evaluation<'_>, hash: &Hash<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    hash.each(evaluation, &mut |name, field| {
        let (name, value) = (name.into(), field.value.into());
        sink(Element::Field { name, value, deadline_ms: field.deadline_ms }).map(ControlFlow::Continue)
    })
}

fn each_item(list: &List<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    list.each(0, false, &mut |item| sink(Element::Item(item.into())).map(ControlFlow::Continue))
}

fn each_member(set: &Set<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    set.each(&mut |member| sink(Element::Member(member.into())).map(ControlFlow::Continue))
}

fn each_scored(set: &SortedSet<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    set.each((&[], END), true, (0, u64::MAX), &mut |member, score| {
        sink(Element::Scored { member: member.into(), score })
    })
}

/// How far [`each_element`] has come.
#[derive(Debug)]
pub enum Traversal {
    /// All elements were visited. A stream may have extras besides them.
    Complete(Option<StreamExtras>),
    /// The visitor has stopped it, or the key cannot be read as a collection.
    Stopped,
}

/// Visits the elements that DUMP would encode of a hash, list, set, sorted set or stream, without keeping them.
///
/// # Errors
/// If the view fails.
pub fn each_element(
    key: &[u8],
    view: &dyn View,
    mut context: Context<'_>,
    visit: &mut dyn FnMut(Element<'_>) -> ControlFlow<()>,
) -> Result<Traversal, ViewError> {
    let evaluation = &Evaluation::new(view, context.borrowed());
    let sink: &mut Sink<'_> = &mut |element| visit(element).continue_value().ok_or(Stop::Reply(Reply::Null));
    let walked = evaluation.read(key).and_then(|record| {
        match record.map(|record| record.head.kind) {
            None => {}
            Some(head::Kind::Hash) => each_field(evaluation, &Hash::open(evaluation, key)?, sink)?,
            Some(head::Kind::List) => each_item(&List::open(evaluation, key)?, sink)?,
            Some(head::Kind::Set) => each_member(&Set::open(evaluation, key)?, sink)?,
            Some(head::Kind::SortedSet) => each_scored(&SortedSet::open(evaluation, key)?, sink)?,
            // Opening refuses the types that are no collections.
            Some(_) => {
                let stream = Stream::open(evaluation, key)?;
                stream.each_part(&mut |part| sink(Element::Stream(part)))?;
                return stream.extras(evaluation, &mut ReplyRoom::new(evaluation));
            }
        }
        Ok(None)
    });
    match walked {
        Err(Stop::View(error)) => Err(error),
        walked => Ok(walked.map_or(Traversal::Stopped, Traversal::Complete)),
    }
}

/// The payload of a collection being dumped.
struct Payload<'a> {
    writer: ValueWriter,
    bytes: Vec<u8>,
    room: ReplyRoom<'a>,
}

impl<'a> Payload<'a> {
    fn new(evaluation: &Evaluation<'a>, shape: Shape) -> Result<Payload<'a>, Stop> {
        Payload::in_dialect(evaluation, shape, Dialect::Redis)
    }

    fn in_dialect(evaluation: &Evaluation<'a>, shape: Shape, dialect: Dialect) -> Result<Payload<'a>, Stop> {
        let limits = evaluation.context.limits;
        let mut bytes = Vec::new();
        let writer = ValueWriter::new(shape, dialect, packing(limits), &mut bytes);
        let writer = writer.expect("there are no values of modules here");
        Ok(Payload { writer, bytes, room: ReplyRoom::new(evaluation) })
    }

    fn push(&mut self, element: Element<'_>) -> Result<(), Stop> {
        let before = self.bytes.len();
        self.writer.push(element, &mut self.bytes);
        self.room.take(self.bytes.len() - before)
    }

    fn finish(mut self) -> Vec<u8> {
        let version = self.writer.finish(&mut self.bytes);
        seal_payload(&mut self.bytes, version);
        self.bytes
    }
}

fn packing(limits: &Limits) -> Packing {
    Packing {
        hash_max_listpack_entries: limits.hash_max_listpack_entries,
        hash_max_listpack_value: limits.hash_max_listpack_value,
        set_max_intset_entries: limits.set_max_intset_entries,
        set_max_listpack_entries: limits.set_max_listpack_entries,
        set_max_listpack_value: limits.set_max_listpack_value,
        zset_max_listpack_entries: limits.zset_max_listpack_entries,
        zset_max_listpack_value: limits.zset_max_listpack_value,
    }
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME s] [FREQ f]`
pub(crate) fn restore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = Options::parse(&command.args[4..])?;
    let slot = evaluation.open(&command.args[1])?;
    if slot.live().is_some() && !options.replace {
        return Err(Stop::error("BUSYKEY Target key name already exists."));
    }
    let ttl = parse_i64(&command.args[2]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    if ttl < 0 {
        return Err(Stop::error("ERR Invalid TTL value, must be >= 0"));
    }
    let payload = PayloadReader::new(&command.args[3], evaluation.context.limits.value_bytes_max).map_err(refuse)?;
    let parts = suggestions::dump::parts(&command.args[3], evaluation.context.limits.value_bytes_max);
    let put = |evaluation: &mut Evaluation<'_>, slot, expires_at_ms| match parts {
        Some(parts) => suggestions::dump::restore(evaluation, slot, parts, expires_at_ms),
        _ if VectorSetReader::recognizes(&command.args[3]) => {
            vector_set::dump::restore(evaluation, slot, &command.args[3], expires_at_ms)
        }
        _ if is_json(&command.args[3]) => put_json(evaluation, slot, &command.args[3], expires_at_ms),
        _ => put(evaluation, slot, payload, expires_at_ms),
    };
    if ttl == 0 {
        put(evaluation, slot, None)?;
        return Ok(Reply::OK);
    }
    let now_ms = evaluation.time_ms();
    // In Redis a TTL that overflows wraps around and is therefore in the past.
    let deadline_ms = if options.absolute { ttl } else { ttl.checked_add_unsigned(now_ms).unwrap_or(0) };
    match u64::try_from(deadline_ms) {
        Ok(deadline_ms) if deadline_ms > now_ms => put(evaluation, slot, Some(deadline_ms))?,
        _ if slot.live().is_some() => evaluation.remove(&slot),
        _ => {}
    }
    Ok(Reply::OK)
}

fn refuse(error: RdbError) -> Stop {
    Stop::error(match error {
        RdbError::Version | RdbError::Checksum => BAD_PAYLOAD,
        RdbError::TooLong(_) => errors::STRING_TOO_LONG,
        _ => errors::BAD_FORMAT,
    })
}

/// Stores the value of a payload in a slot.
fn put(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut payload: PayloadReader<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    match payload.kind() {
        Kind::String => {
            let Some(Element::String(string)) = payload.next().map_err(refuse)? else {
                return Err(Stop::error(errors::BAD_FORMAT));
            };
            let string = string.text();
            // A short payload may decompress to a long value.
            evaluation.spend(string.len())?;
            evaluation.put(&slot, &Bytes::copy_from_slice(&string), expires_at_ms).map(drop)
        }
        Kind::List => {
            let mut list = List::new(slot);
            list.expires_at_ms = expires_at_ms;
            while let Some(Element::Item(item)) = payload.next().map_err(refuse)? {
                evaluation.spend(item.text().len())?;
                list.push(evaluation, End::Back, &item.text())?;
            }
            refuse_empty(list.len())?;
            list.store(evaluation)
        }
        Kind::Set => {
            let mut set = Set::new(slot);
            set.expires_at_ms = expires_at_ms;
            while let Some(Element::Member(member)) = payload.next().map_err(refuse)? {
                evaluation.spend(member.text().len())?;
                if !set.add(evaluation, &member.text())? {
                    return Err(Stop::error(errors::BAD_FORMAT));
                }
            }
            refuse_empty(set.len())?;
            set.store(evaluation)
        }
        Kind::SortedSet => {
            let mut set = SortedSet::new(slot);
            set.expires_at_ms = expires_at_ms;
            let mut members = BTreeMap::new();
            while let Some(Element::Scored { member, score }) = payload.next().map_err(refuse)? {
                evaluation.spend(member.text().len())?;
                if members.insert(Bytes::copy_from_slice(&member.text()), score).is_some() {
                    return Err(Stop::error(errors::BAD_FORMAT));
                }
            }
            set.fill(evaluation, members)?;
            refuse_empty(set.len())?;
            set.store(evaluation)
        }
        Kind::Hash => put_hash(evaluation, slot, payload, expires_at_ms),
        Kind::Stream => put_stream(evaluation, slot, payload, expires_at_ms),
        Kind::Module => Err(Stop::error(OTHER_TYPE)),
    }
}

fn put_json(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    payload: &[u8],
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    if !evaluation.context.state.features.has_documents {
        return Err(Stop::error(errors::NO_REDIS_8));
    }
    let bytes_max = evaluation.context.limits.value_bytes_max;
    let text = match json_cbor(payload, bytes_max).map_err(refuse)? {
        Some(cbor) => Some(json::text_of_cbor(evaluation, &cbor)?),
        None => json_text(payload, bytes_max).map_err(refuse)?,
    };
    json::restore(evaluation, slot, &text.ok_or_else(|| Stop::error(BINARY_JSON))?, expires_at_ms)
}

fn put_hash(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut payload: PayloadReader<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut hash = Hash::new(slot);
    hash.expires_at_ms = expires_at_ms;
    let mut has_expired = false;
    while let Some(Element::Field { name, value, deadline_ms }) = payload.next().map_err(refuse)? {
        evaluation.spend(name.text().len() + value.text().len())?;
        if evaluation.has_passed(deadline_ms)? {
            has_expired = true;
            continue;
        }
        let before = hash.len();
        hash.put(evaluation, &name.text(), &value.text(), deadline_ms)?;
        if hash.len() == before {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
    }
    if !has_expired {
        refuse_empty(hash.len())?;
    }
    hash.store(evaluation)
}

fn put_stream(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut payload: PayloadReader<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut stream = Restoring::new(evaluation, slot, expires_at_ms);
    payload.keep_stream_extras();
    while let Some(Element::Stream(part)) = payload.next().map_err(refuse)? {
        if let StreamPart::Node(node) = &part {
            evaluation.spend(node.as_listpack().as_bytes().len())?;
        }
        if !stream.take(evaluation, part)? {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
    }
    if stream.end(evaluation, payload.take_stream_extras())? { Ok(()) } else { Err(Stop::error(errors::BAD_FORMAT)) }
}

/// An empty collection is not a valid value.
fn refuse_empty(len: u64) -> Result<(), Stop> {
    if len == 0 { Err(Stop::error(errors::BAD_FORMAT)) } else { Ok(()) }
}

/// The options of RESTORE. IDLETIME and FREQ are validated and then ignored: neither is tracked.
#[derive(Default)]
struct Options {
    replace: bool,
    absolute: bool,
}

impl Options {
    fn parse(args: &[Bytes]) -> Result<Options, Stop> {
        let mut options = Options::default();
        let (mut idle, mut frequency) = (false, false);
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"REPLACE" => options.replace = true,
                b"ABSTTL" => options.absolute = true,
                b"IDLETIME" if !frequency => {
                    if number(rest.next())? < 0 {
                        return Err(Stop::error("ERR Invalid IDLETIME value, must be >= 0"));
                    }
                    idle = true;
                }
                b"FREQ" if !idle => {
                    if !(0..=255).contains(&number(rest.next())?) {
                        return Err(Stop::error("ERR Invalid FREQ value, must be >= 0 and <= 255"));
                    }
                    frequency = true;
                }
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        Ok(options)
    }
}

fn number(text: Option<&Bytes>) -> Result<i64, Stop> {
    let text = text.ok_or_else(|| Stop::error(errors::SYNTAX))?;
    parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))
}
