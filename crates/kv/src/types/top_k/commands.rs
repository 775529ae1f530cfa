//! The commands `TOPK.*`.

use std::cmp::Reverse;

use bytes::Bytes;
use dstore_rdb::TopKHeader;
use dstore_resp::{CommandId, Reply};

use super::TopK;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::sketch::{self, arity_error, count, double, integer, within};

const INCREMENT_MAX: u32 = 100_000;
/// Redis's text, with its run of spaces.
const BAD_INCREMENT: &str = "TopK: increment must be an integer greater or equal to 0                            and smaller or equal to 100,000";
const BAD_DECAY: &str = "TopK: invalid decay value. must be '<= 1' & '> 0'";

/// `TOPK.RESERVE key k [width depth decay]`
pub(super) fn reserve(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if !matches!(command.args.len(), 3 | 6) {
        return Err(arity_error(command));
    }
    let slot = evaluation.open(&command.args[1])?;
    if slot.live().is_some() {
        return Err(Stop::error("TopK: key already exists"));
    }
    let positive =
        |text: &Bytes, error| within(integer(text, error)?, 1..=u32::MAX.into(), error).map(|number| number as u32);
    let mut header = TopKHeader { k: positive(&command.args[2], "TopK: invalid k")?, width: 8, depth: 7, decay: 0.9 };
    if let [width, depth, decay] = &command.args[3..] {
        header.width = positive(width, "TopK: invalid width")?;
        header.depth = positive(depth, "TopK: invalid depth")?;
        header.decay = double(decay, BAD_DECAY)?;
        if header.decay <= 0.0 || header.decay > 1.0 {
            return Err(Stop::error(BAD_DECAY));
        }
    }
    TopK::new(evaluation, slot, header)?.store(evaluation)?;
    Ok(Reply::OK)
}

/// `TOPK.ADD key item...` and `TOPK.INCRBY key item increment [item increment ...]`
///
/// The items before an invalid increment are counted, and its error ends the reply.
pub(super) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let words = if command.spec.id == CommandId::TopKIncrBy { 2 } else { 1 };
    if !command.args[2..].len().is_multiple_of(words) {
        return Err(arity_error(command));
    }
    let mut sketch = TopK::existing(evaluation, &command.args[1])?;
    let (mut replies, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    for words in command.args[2..].chunks(words) {
        let increment = words.get(1).map_or(Some(1), |text| u32::try_from(parse_i64(text)?).ok());
        let Some(increment @ ..=INCREMENT_MAX) = increment else {
            replies.push(errors::constant(BAD_INCREMENT));
            break;
        };
        let expelled = sketch.add(evaluation, &words[0], increment)?;
        room.take(expelled.as_ref().map_or(0, Bytes::len))?;
        replies.push(expelled.map_or(Reply::Null, Reply::Bulk));
    }
    sketch.store(evaluation)?;
    Ok(Reply::Array(replies))
}

/// `TOPK.QUERY key item...`
pub(super) fn query(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut sketch = TopK::existing(evaluation, &command.args[1])?;
    let replies = command.args[2..].iter().map(|item| sketch.is_listed(item).map(Reply::Boolean));
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

/// `TOPK.COUNT key item...`
pub(super) fn count_items(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut sketch = TopK::existing(evaluation, &command.args[1])?;
    Ok(Reply::Array(sketch.estimates(&command.args[2..])?.into_iter().map(count).collect()))
}

/// `TOPK.LIST key [WITHCOUNT]`
pub(super) fn list(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let with_counts = match &command.args[2..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"WITHCOUNT") => true,
        [_] => return Err(Stop::error("WITHCOUNT keyword expected")),
        _ => return Err(arity_error(command)),
    };
    let TopK { sketch, mut heap, .. } = TopK::existing(evaluation, &command.args[1])?;
    let mut entries = Vec::from_iter(heap.entries(&sketch)?.iter().filter(|entry| entry.count > 0));
    entries.sort_by_key(|entry| Reverse(entry.count));
    let (mut replies, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    for entry in entries {
        let item = entry.item(&sketch)?;
        room.take(item.as_ref().map_or(0, Bytes::len))?;
        replies.push(item.map_or(Reply::Null, Reply::Bulk));
        replies.extend(with_counts.then(|| count(entry.count)));
    }
    Ok(Reply::Array(replies))
}

/// `TOPK.INFO key`
pub(super) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let TopKHeader { k, width, depth, decay } = TopK::existing(evaluation, &command.args[1])?.header;
    Ok(sketch::info([
        ("k", count(k)),
        ("width", count(width)),
        ("depth", count(depth)),
        ("decay", Reply::Double(decay)),
    ]))
}
