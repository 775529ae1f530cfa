//! Blocking commands: BLPOP, BZPOPMIN and others. Evaluation returns what is available. If there is nothing, the caller
//! keeps the request waiting, as [`Wait`] describes, and evaluates it again.

use std::time::Duration;

use bytes::Bytes;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Reply};
use dstore_storage::layout::key;

use crate::eval::change::Change;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::keyspace::feed;
use crate::types::list::List;
use crate::types::list::ends::End;
use crate::types::zset::SortedSet;
use crate::types::{list, stream, zset};

/// What a blocking command waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait<'a> {
    /// Wait until one of these keys has data.
    pub keys: &'a [Bytes],
    /// Reply with null after this time. [`Duration::MAX`] for no limit.
    pub timeout: Duration,
}

impl<'a> Wait<'a> {
    /// What a request waits for if there is no data. None if it never waits or is invalid.
    #[inline]
    pub fn of(spec: &CommandSpec, args: &'a [Bytes]) -> Option<Wait<'a>> {
        if spec.flags.has(CommandFlags::BLOCKING) { Wait::parse(spec, args) } else { None }
    }

    fn parse(spec: &CommandSpec, args: &'a [Bytes]) -> Option<Wait<'a>> {
        let (keys, timeout) = match spec.id {
            CommandId::BLPop | CommandId::BRPop | CommandId::BZPopMin | CommandId::BZPopMax => {
                let (last, keys) = args.get(1..)?.split_last()?;
                (keys, last)
            }
            CommandId::BLMove | CommandId::BRPopLPush => (args.get(1..2)?, args.last()?),
            CommandId::BLMPop | CommandId::BZMPop => {
                let count: usize = std::str::from_utf8(args.get(2)?).ok()?.parse().ok()?;
                (args.get(3..count.checked_add(3)?)?, args.get(1)?)
            }
            CommandId::XRead | CommandId::XReadGroup => {
                let request = stream::read::Request::parse(spec.id, args).ok()?;
                return Some(Wait { keys: request.keys, timeout: request.block? });
            }
            CommandId::KvWatch => {
                let wait_ms = feed::Request::parse(args).ok()?.block_ms?;
                return Some(Wait { keys: args.get(1..2)?, timeout: Duration::from_millis(wait_ms) });
            }
            _ => return None,
        };
        Some(Wait { keys, timeout: parse_timeout(timeout).ok()? })
    }
}

/// How often a blocked XREADGROUP CLAIM is evaluated again, since pending entries become idle without a write. None for other requests.
pub fn claim_interval(spec: &CommandSpec, args: &[Bytes]) -> Option<Duration> {
    /// Redis looks every 100 ms while it has nothing else to do.
    const INTERVALS_MS: (u64, u64) = (20, 100);
    if spec.id != CommandId::XReadGroup {
        return None;
    }
    let idle_ms = stream::read::Request::parse(spec.id, args).ok()?.claim_idle_ms?.cast_unsigned();
    Some(Duration::from_millis((idle_ms / 10).clamp(INTERVALS_MS.0, INTERVALS_MS.1)))
}

/// The data key of the stream in which this change releases an entry for such a request.
pub fn releasing_stream(change: &Change) -> Option<Bytes> {
    let Change::Sub { key: data_key, record: Some(record) } = change else { return None };
    let head = stream::groups::is_release(data_key, record).then(|| key::head(data_key))?;
    Some(data_key.slice_ref(head.ok()?))
}

/// For an XREAD that blocks with `$`: the streams whose last ids must be looked up first. None otherwise.
///
/// A blocked request may be evaluated several times and on different leaders, and `$` would have another meaning each time.
pub fn last_ids_wanted(spec: &CommandSpec, args: &[Bytes]) -> Option<Vec<Bytes>> {
    if spec.id != CommandId::XRead || !args.iter().any(|arg| &arg[..] == b"$") {
        return None;
    }
    let request = stream::read::Request::parse(spec.id, args).ok().filter(|request| request.block.is_some())?;
    let wanted = request.keys.iter().zip(request.ids).filter(|(_, id)| &id[..] == b"$");
    let keys: Vec<Bytes> = wanted.map(|(key, _)| key.clone()).collect();
    let name = Bytes::from_static(CommandSpec::of(CommandId::KvLastId).full_name.as_bytes());
    (!keys.is_empty()).then(|| std::iter::once(name).chain(keys).collect())
}

/// Replaces each `$` of the request with an id.
pub fn with_last_ids(spec: &CommandSpec, args: &[Bytes], ids: impl IntoIterator<Item = Bytes>) -> Vec<Bytes> {
    let first =
        stream::read::Request::parse(spec.id, args).map_or(args.len(), |request| args.len() - request.ids.len());
    let (mut args, mut ids) = (args.to_vec(), ids.into_iter());
    for (arg, id) in args[first..].iter_mut().filter(|arg| &arg[..] == b"$").zip(&mut ids) {
        *arg = id;
    }
    args
}

/// Parses seconds; 0 means no limit.
fn parse_timeout(text: &[u8]) -> Result<Duration, Stop> {
    let seconds =
        zset::bounds::parse_score(text).ok_or_else(|| Stop::error("ERR timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(Stop::error("ERR timeout is negative"));
    }
    let ms = (seconds * 1000.0).ceil();
    if ms >= i64::MAX as f64 {
        return Err(Stop::error("ERR timeout is out of range"));
    }
    Ok(if ms == 0.0 { Duration::MAX } else { Duration::from_millis(ms as u64) })
}

/// `BLPOP key [key ...] timeout`
pub(crate) fn blpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop(evaluation, command, End::Front)
}

/// `BRPOP key [key ...] timeout`
pub(crate) fn brpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop(evaluation, command, End::Back)
}

fn pop(evaluation: &mut Evaluation<'_>, command: Command<'_>, end: End) -> Result<Reply, Stop> {
    for key in keys_and_timeout(command)? {
        let mut list = List::open(evaluation, key)?;
        if let Some(element) = list.pop(end)? {
            list.store(evaluation)?;
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::Bulk(element)]));
        }
    }
    Ok(Reply::NullArray)
}

fn keys_and_timeout(command: Command<'_>) -> Result<&[Bytes], Stop> {
    let (timeout, keys) = command.args[1..].split_last().ok_or_else(|| Stop::error(errors::SYNTAX))?;
    parse_timeout(timeout)?;
    Ok(keys)
}

/// `BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout`
pub(crate) fn blmove(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (from, to) = list::commands::parse_ends(command)?;
    parse_timeout(&command.args[5])?;
    list::commands::carry(evaluation, command, from, to)
}

/// `BRPOPLPUSH source destination timeout`
pub(crate) fn brpoplpush(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    parse_timeout(&command.args[3])?;
    list::commands::carry(evaluation, command, End::Back, End::Front)
}

/// `BLMPOP timeout numkeys key [key ...] LEFT | RIGHT [COUNT n]`
pub(crate) fn blmpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    zset::take::parse_mpop(&command.args[2..], [b"LEFT", b"RIGHT"])?;
    parse_timeout(&command.args[1])?;
    list::commands::lmpop(evaluation, Command { args: &command.args[1..], ..command })
}

/// `BZPOPMIN key [key ...] timeout`
pub(crate) fn bzpopmin(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop_scored(evaluation, command, false)
}

/// `BZPOPMAX key [key ...] timeout`
pub(crate) fn bzpopmax(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop_scored(evaluation, command, true)
}

fn pop_scored(evaluation: &mut Evaluation<'_>, command: Command<'_>, reverse: bool) -> Result<Reply, Stop> {
    for key in keys_and_timeout(command)? {
        let found = SortedSet::open(evaluation, key)?.take(evaluation, reverse, 1)?;
        if let Some((member, score)) = found.into_iter().next() {
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::Bulk(member), Reply::Double(score)]));
        }
    }
    Ok(Reply::NullArray)
}

/// `BZMPOP timeout numkeys key [key ...] MIN | MAX [COUNT n]`
pub(crate) fn bzmpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    zset::take::parse_mpop(&command.args[2..], [b"MIN", b"MAX"])?;
    parse_timeout(&command.args[1])?;
    zset::take::zmpop(evaluation, Command { args: &command.args[1..], ..command })
}
