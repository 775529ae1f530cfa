//! XADD and XTRIM.

use bytes::Bytes;
use dstore_call::{ArgumentReader, Limits};
use dstore_rdb::StreamId;
use dstore_resp::Reply;

use super::idempotence::id_of_content;
use super::ids::{self, MAX, MIN, Wanted, next};
use super::references::Strategy;
use super::trim::{Keep, Trim};
use super::{Stream, count_of, id_of};
use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// Default limit of removed entries for a trim with `~`.
const LIMIT_USUAL: u64 = 10_000;
const LIMIT_MAX: u64 = 1_000_000;

/// The options of XADD and XTRIM.
#[derive(Debug, Default)]
struct Options {
    keep: Option<Keep>,
    /// With `~`: remove whole nodes only.
    is_approximate: bool,
    limit: Option<u64>,
    must_be_there: bool,
    strategy: Option<Strategy>,
    /// IDMP and IDMPAUTO: the producer, and the idempotent id unless it follows from the content.
    producer: Option<(Bytes, Option<Bytes>)>,
    /// REPLAYED, for imports: another server has decided already. It has given an id, or left `*` for a duplicate.
    is_replayed: bool,
    /// XADD: the index of the id argument.
    id_at: usize,
}

impl Options {
    fn parse(args: &[Bytes], adds: bool, limits: &Limits) -> Result<Options, Stop> {
        let mut options = Options { id_at: args.len(), ..Options::default() };
        let mut rest = ArgumentReader::new(args.get(2..).unwrap_or_default());
        while let Some(option) = rest.next() {
            let more = rest.rest().len();
            match option.to_ascii_uppercase().as_slice() {
                b"MAXLEN" if more > 0 => options.parse_keep(&mut rest, true)?,
                b"MINID" if more > 0 => options.parse_keep(&mut rest, false)?,
                b"LIMIT" if more > 0 => {
                    let limit = u64::try_from(rest.integer()?);
                    options.limit = Some(limit.map_err(|_| Stop::error("ERR The LIMIT argument must be >= 0."))?);
                }
                b"NOMKSTREAM" if adds => options.must_be_there = true,
                b"REPLAYED" if adds => options.is_replayed = true,
                b"IDMPAUTO" if adds && more > 0 => options.parse_producer(rest.value()?, None)?,
                b"IDMP" if adds && more > 1 => options.parse_producer(rest.value()?, Some(rest.value()?))?,
                b"KEEPREF" | b"DELREF" | b"ACKED" if options.strategy.is_none() => {
                    options.strategy = Strategy::named(option)
                }
                _ if adds => {
                    options.id_at = args.len() - more - 1;
                    break;
                }
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        // Report an invalid id before invalid options.
        if let Some(id) = args.get(options.id_at).filter(|id| &id[..] != b"*") {
            ids::parse_wanted(id)?;
            if options.producer.is_some() && !options.is_replayed {
                return Err(Stop::error("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
            }
        }
        options.check(adds, limits)
    }

    /// Takes the arguments of IDMP or IDMPAUTO.
    fn parse_producer(&mut self, name: &Bytes, message: Option<&Bytes>) -> Result<(), Stop> {
        let error = match message {
            _ if self.producer.is_some() => "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            None if name.is_empty() => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            Some(_) if name.is_empty() => "ERR syntax error, IDMP requires a non-empty producer ID",
            Some(message) if message.is_empty() => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => {
                self.producer = Some((name.clone(), message.cloned()));
                return Ok(());
            }
        };
        Err(Stop::error(error))
    }

    /// Parses the arguments of MAXLEN or MINID.
    fn parse_keep(&mut self, rest: &mut ArgumentReader<'_>, is_len: bool) -> Result<(), Stop> {
        if self.keep.is_some() {
            let text = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
            return Err(Stop::error(text));
        }
        // The last argument is the threshold, even if it looks like a sign.
        self.is_approximate = rest.rest().len() > 1 && !rest.accept("=") && rest.accept("~");
        self.keep = Some(if is_len {
            let len = rest.integer()?;
            Keep::Len(u64::try_from(len).map_err(|_| Stop::error("ERR The MAXLEN argument must be >= 0."))?)
        } else {
            Keep::From(ids::parse(rest.value()?, 0)?)
        });
        Ok(())
    }

    fn check(mut self, adds: bool, limits: &Limits) -> Result<Options, Stop> {
        if self.keep.is_none() && self.limit.is_some_and(|limit| limit != 0) {
            let text = "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy";
            return Err(Stop::error(text));
        }
        if self.keep.is_none() && !adds {
            return Err(Stop::error("ERR syntax error, XTRIM must be called with a trimming strategy"));
        }
        if self.limit.is_some() && !self.is_approximate {
            return Err(Stop::error("ERR syntax error, LIMIT cannot be used without the special ~ option"));
        }
        if self.is_approximate && self.limit.is_none() {
            let usual = limits.stream_node_max_entries.saturating_mul(100);
            self.limit = Some(if usual == 0 { LIMIT_USUAL } else { usual.min(LIMIT_MAX) });
        }
        // 0 means no limit.
        self.limit = self.limit.filter(|limit| *limit != 0);
        Ok(self)
    }

    fn trim(&self, stream: &mut Stream<'_>) -> Result<u64, Stop> {
        let (limit, strategy) = (self.limit.unwrap_or(u64::MAX), self.strategy.unwrap_or_default());
        self.keep.map_or(Ok(0), |keep| Trim { keep, is_approximate: self.is_approximate, limit, strategy }.run(stream))
    }
}

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMP producer id | IDMPAUTO producer]
/// [MAXLEN | MINID [= | ~] threshold [LIMIT n]] * | id field value ...`
pub(crate) fn xadd(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = Options::parse(command.args, true, evaluation.context.limits)?;
    let fields = command.args.get(options.id_at + 1..).unwrap_or_default();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(Stop::Reply(command.spec.arity_error()));
    }
    let id = &command.args[options.id_at];
    let wanted = if &id[..] == b"*" { None } else { Some(ids::parse_wanted(id)?) };
    if wanted == Some(Wanted::Exact(MIN)) {
        return Err(Stop::error("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let mut stream = Stream::open(evaluation, &command.args[1])?;
    if options.must_be_there && !stream.is_there() {
        return Ok(Reply::Null);
    }
    stream.set_up(evaluation)?;
    let id = choose_id(stream.totals.last_id, wanted, evaluation.date_ms());
    let id = if let Some((name, message)) = &options.producer {
        let message = message.clone().unwrap_or_else(|| id_of_content(fields));
        let mut producers = stream.producers(evaluation)?;
        let records = stream.records_mut(evaluation);
        let mut producer = producers.open(records, name)?;
        let known = producer.find(records, &message)?;
        if wanted.is_none() && (known.is_some() || options.is_replayed) {
            producers.count_duplicate(records);
            stream.store_records(evaluation)?;
            return Ok(known.map_or(Reply::Null, id_of));
        }
        if known.is_some() {
            // By the other server's clock it has expired.
            producer.forget_through(records, &message)?;
        }
        let id = id?;
        producers.remember(records, producer, &message, id)?;
        id
    } else {
        id?
    };
    check_entry_size(evaluation.context.limits, fields)?;
    stream.add(evaluation, id, fields)?;
    if options.trim(&mut stream)? > 0 {
        ["xadd", "xtrim"].into_iter().for_each(|event| evaluation.tell(&stream.slot, b't', event, []));
    }
    stream.store(evaluation)?;
    Ok(id_of(id))
}

/// Determines the id of the next entry.
fn choose_id(last: StreamId, wanted: Option<Wanted>, now_ms: u64) -> Result<StreamId, Stop> {
    if last == MAX {
        return Err(Stop::error("ERR The stream has exhausted the last possible ID, unable to add more items"));
    }
    let id = match wanted {
        Some(Wanted::Exact(id)) => Some(id),
        Some(Wanted::InMillisecond(ms)) if ms == last.ms => last.seq.checked_add(1).map(|seq| StreamId { ms, seq }),
        Some(Wanted::InMillisecond(ms)) => Some(StreamId { ms, seq: 0 }),
        None if now_ms > last.ms => Some(StreamId { ms: now_ms, seq: 0 }),
        None => next(last),
    };
    id.filter(|id| *id > last)
        .ok_or_else(|| Stop::error("ERR The ID specified in XADD is equal or smaller than the target stream top item"))
}

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT n] [KEEPREF | DELREF | ACKED]`
pub(crate) fn xtrim(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = Options::parse(command.args, false, evaluation.context.limits)?;
    let Some(mut stream) = Stream::read(evaluation, &command.args[1])? else { return Ok(Reply::Integer(0)) };
    let nodes = stream.nodes();
    let removed = options.trim(&mut stream)?;
    if removed > 0 {
        stream.store(evaluation)?;
    } else if stream.nodes() < nodes {
        // An earlier trim has left a node without entries.
        stream.store_unchanged(evaluation)?;
    }
    Ok(count_of(removed))
}

/// Refuses an entry whose fields together exceed the limit for a value.
pub(super) fn check_entry_size(limits: &Limits, fields: &[Bytes]) -> Result<(), Stop> {
    let bytes: usize = fields.iter().map(Bytes::len).sum();
    if bytes > limits.value_bytes_max {
        return Err(Stop::own(OwnError::EntrySize, OwnError::EntrySize.text()));
    }
    Ok(())
}
