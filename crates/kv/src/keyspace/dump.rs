//! DUMP and RESTORE: values in Redis's serialization format, implemented by `dstore_rdb`.
//!
//! Redis 7.2 and later can restore the output of DUMP; for a hash with expiring fields it must be Redis 7.4 or later.
//! RESTORE accepts dumps of any Redis or Valkey version.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::{Element, StreamExtras};
use dstore_resp::Reply;
use dstore_storage::layout::head;

use crate::eval::arguments::OptionValues;
use crate::eval::context::Context;
use crate::eval::deadline::{TimeForm, deadline_ms};
use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::number::parse_i64;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::types;
use crate::types::descriptor::Sink;
use crate::types::payload::Dumped;

const OTHER_TYPE: &str = "ERR DUMP payload holds a module's value, which is not kept here";

/// `DUMP key`
pub(crate) fn dump(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let key = &command.args[1];
    let Some(record) = evaluation.read(key)? else { return Ok(Reply::Null) };
    let dump = types::descriptor_of(record.head.kind).dump;
    let Some(payload) = dump(evaluation, record, key)? else { return Ok(Reply::Null) };
    evaluation.spend(payload.len())?;
    Ok(Reply::Bulk(payload.into()))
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
        let Some(record) = record else { return Ok(None) };
        let each_element = types::descriptor_of(record.head.kind).each_element;
        each_element.ok_or_else(|| Stop::error(errors::WRONG_TYPE))?(evaluation, key, sink)
    });
    match walked {
        Err(Stop::View(error)) => Err(error),
        walked => Ok(walked.map_or(Traversal::Stopped, Traversal::Complete)),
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
    let dumped = Dumped::new(&command.args[3], evaluation.context.limits.value_bytes_max)?;
    if ttl == 0 {
        put(evaluation, slot, dumped, None)?;
        return Ok(Reply::OK);
    }
    let now_ms = evaluation.time_ms();
    // In Redis a TTL that overflows wraps around and is therefore in the past.
    let deadline_ms =
        deadline_ms(evaluation, TimeForm { seconds: false, absolute: options.absolute }, ttl)?.unwrap_or(0);
    match u64::try_from(deadline_ms) {
        Ok(deadline_ms) if deadline_ms > now_ms => put(evaluation, slot, dumped, Some(deadline_ms))?,
        _ if slot.live().is_some() => evaluation.remove(&slot),
        _ => {}
    }
    Ok(Reply::OK)
}

/// Stores the value of a payload in a slot.
fn put(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    match head::Kind::ALL.iter().copied().map(types::descriptor_of).find(|descriptor| (descriptor.recognizes)(&dumped))
    {
        Some(descriptor) => (descriptor.restore)(evaluation, slot, dumped, expires_at_ms),
        None => Err(Stop::own(OwnError::Unsupported, OTHER_TYPE)),
    }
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
        let mut rest = ArgumentReader::new(args);
        while let Some(option) = rest.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"REPLACE" => options.replace = true,
                b"ABSTTL" => options.absolute = true,
                b"IDLETIME" if !frequency => {
                    if rest.integer()? < 0 {
                        return Err(Stop::error("ERR Invalid IDLETIME value, must be >= 0"));
                    }
                    idle = true;
                }
                b"FREQ" if !idle => {
                    if !(0..=255).contains(&rest.integer()?) {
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
