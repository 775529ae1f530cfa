//! KV.SIZES: the types and sizes of many keys, in steps that leave the event loop and the caches alone.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::key;

use crate::eval::copies::Copies;
use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::meter::RECORD_BYTES;
use crate::eval::number::parse_i64;
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::{Record, behind};
use crate::eval::view::{View, Visitor};
use crate::eval::walk::walk;
use crate::keyspace::object::{MEMORY_SAMPLES, key_bytes};

/// The work of one call, in the meter's unit: about 25,000 small keys. This is more than the loop allows.
const STEP_BYTES: u64 = 16 << 20;
/// A key with sub-records needs new scans, which count with this much work.
const SEEK_BYTES: u64 = 32 << 10;
/// A name counts so many times, which keeps the names of one reply near 2 MiB.
const NAME_WEIGHT: u64 = 8;

/// `KV.SIZES start end [COUNT n]`: the start for the next call or null, and the name, type and size of each key.
pub(crate) fn sizes(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (args, db) = (command.args, evaluation.context.db);
    let mut keys_left = parse_count(&args[3..])?;
    // This moves the command to another thread before it has read anything. Scans there do not fill the engine's cache.
    evaluation.context.meter.expect(STEP_BYTES)?;
    let mut start = key::encode_prefix(db, &args[1]);
    let end = if args[2].is_empty() { key::db_span(db).end } else { key::encode_prefix(db, &args[2]) };
    let (mut room, mut copies) = (ReplyRoom::new(evaluation), Copies::default());
    let (mut found, mut next, mut work) = (Vec::new(), Reply::Null, 0);
    loop {
        let mut large = None;
        walk(evaluation, &start..&end, Direction::Forward, &mut |entry| {
            let name = copies.of(entry.user_key);
            if keys_left == 0 || work >= STEP_BYTES {
                next = Reply::Bulk(name);
                return Ok(ControlFlow::Break(()));
            }
            keys_left -= 1;
            work += RECORD_BYTES + NAME_WEIGHT * name.len() as u64 + entry.stored.len() as u64;
            work += entry.head.generation.map_or(0, |_| SEEK_BYTES);
            if !evaluation.is_live(&entry.head)? {
                return Ok(ControlFlow::Continue(()));
            }
            room.take(name.len() + 2 * size_of::<Reply>())?;
            found.extend([Reply::Bulk(name.clone()), Reply::Simple(entry.head.kind.name())]);
            if entry.head.generation.is_some() {
                let stored = Bytes::copy_from_slice(entry.stored);
                large = Some((name, Record::new(entry.head, stored.clone(), entry.data_key), stored));
                return Ok(ControlFlow::Break(()));
            }
            found.push(integer((name.len() + entry.value_len() + RECORD_OVERHEAD_BYTES) as u64));
            Ok(ControlFlow::Continue(()))
        })?;
        let Some((name, record, stored)) = large else { return Ok(Reply::Array(vec![next, Reply::Array(found)])) };
        let view = WithHead { below: evaluation.view, data_key: record.data_key(), stored };
        let spent = evaluation.context.meter.spent();
        let bytes = key_bytes(&Evaluation::new(&view, evaluation.context.borrowed()), &record, &name, MEMORY_SAMPLES)?;
        found.push(integer(bytes));
        work += evaluation.context.meter.spent() - spent;
        start = behind(record.data_key());
    }
}

fn parse_count(options: &[Bytes]) -> Result<i64, Stop> {
    match options {
        [] => Ok(i64::MAX),
        [word, count] if word.eq_ignore_ascii_case(b"COUNT") => {
            parse_i64(count).filter(|count| *count > 0).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))
        }
        _ => Err(Stop::error(errors::SYNTAX)),
    }
}

fn integer(bytes: u64) -> Reply {
    Reply::Integer(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// A view that has one head record at hand. Looking that record up again would put it into a cache.
struct WithHead<'a> {
    below: &'a dyn View,
    data_key: &'a [u8],
    stored: Bytes,
}

impl View for WithHead<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if key == self.data_key { Ok(Some(self.stored.clone())) } else { self.below.get(key) }
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.below.scan(span, direction, visit)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.below.key_count(db)
    }
}
