//! FT.SUGADD, FT.SUGDEL, FT.SUGGET and FT.SUGLEN.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;
use dstore_search::fold_lower_case;

use super::lookup::Best;
use super::{INVALID_SCORE, Suggestions, Text, checked, lower_case};
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::zset::bounds::parse_score;

/// TRIM drops the suggestions whose score is this many times below the best.
const TRIM_FACTOR: f64 = 10.0;

fn excerpt(word: &[u8]) -> impl std::fmt::Display {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// `FT.SUGADD key string score [INCR] [PAYLOAD payload]`
pub(super) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut increments, mut payload) = (false, &Bytes::new());
    let mut options = ArgumentReader::new(&command.args[4..]);
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"INCR") {
            increments = true;
        } else if option.eq_ignore_ascii_case(b"PAYLOAD") {
            payload = options
                .next()
                .ok_or_else(|| Stop::error("Invalid payload: Expected an argument, but none provided"))?;
        } else {
            return Err(Stop::Reply(Reply::error(format!("Unknown argument `{}`", excerpt(option)))));
        }
    }
    let (key, text) = (&command.args[1], checked(&command.args[2])?);
    let score = parse_score(&command.args[3]).ok_or_else(|| Stop::error(INVALID_SCORE))? as f32;
    // Redis ignores these too.
    if score == 0.0 || text.is_empty() {
        return len(evaluation, command);
    }
    let version = evaluation.next_version();
    let mut suggestions = match Suggestions::read(evaluation, key)? {
        Some(suggestions) => suggestions,
        None => Suggestions::new(evaluation, evaluation.open(key)?, version)?,
    };
    let text = Text::new(text);
    if let Some((old_score, old_payload)) = suggestions.get(&text)? {
        let score = if increments { old_score + score } else { score };
        let payload = if payload.is_empty() { &old_payload } else { payload };
        suggestions.update(&text, (old_score, &old_payload), score, payload)?;
    } else {
        suggestions.insert(&text, score, payload)?;
    }
    let len = suggestions.len;
    suggestions.store(evaluation, version)?;
    Ok(Reply::Integer(len.cast_signed()))
}

/// `FT.SUGDEL key string`
pub(super) fn delete(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if let Some(mut suggestions) = Suggestions::read(evaluation, &command.args[1])?
        && let Ok(text) = checked(&command.args[2]).map(Text::new)
        && let Some((score, payload)) = suggestions.get(&text)?
    {
        suggestions.remove(&text, score, &payload);
        let version = evaluation.next_version();
        suggestions.store(evaluation, version)?;
        return Ok(Reply::Integer(1));
    }
    Ok(Reply::Integer(0))
}

/// `FT.SUGLEN key`
pub(super) fn len(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let suggestions = Suggestions::read(evaluation, &command.args[1])?;
    Ok(Reply::Integer(suggestions.map_or(0, |suggestions| suggestions.len.cast_signed())))
}

#[derive(Default)]
struct GetOptions {
    is_fuzzy: bool,
    with_scores: bool,
    with_payloads: bool,
    trims: bool,
    count_max: usize,
}

impl GetOptions {
    fn parse(args: &[Bytes]) -> Result<GetOptions, Stop> {
        let mut options = GetOptions { count_max: 5, ..GetOptions::default() };
        let mut args = ArgumentReader::new(args);
        while let Some(option) = args.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"FUZZY" => options.is_fuzzy = true,
                b"WITHSCORES" => options.with_scores = true,
                b"WITHPAYLOADS" => options.with_payloads = true,
                b"TRIM" => options.trims = true,
                b"MAX" => match args.next().map(|count| parse_i64(count.strip_suffix(b".0").unwrap_or(count))) {
                    Some(Some(count @ 1..)) => options.count_max = count as usize,
                    Some(Some(_)) => return Err(Stop::error("MAX: Value is outside acceptable bounds")),
                    Some(None) => return Err(Stop::error("MAX: Could not convert argument to expected type")),
                    None => return Err(Stop::error("MAX: Expected an argument, but none provided")),
                },
                _ => return Err(Stop::Reply(Reply::error(format!("Unrecognized argument: {}", excerpt(option))))),
            }
        }
        Ok(options)
    }
}

/// `FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [TRIM] [MAX count]`
pub(super) fn get(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = GetOptions::parse(&command.args[3..])?;
    let lower = lower_case(checked(&command.args[2])?);
    let prefix = fold_lower_case(&lower);
    let Some(suggestions) = Suggestions::read(evaluation, &command.args[1])? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let mut best = Best::new(options.count_max, ReplyRoom::new(evaluation));
    if options.is_fuzzy {
        suggestions.complete_fuzzily(&prefix, &mut best)?;
    } else {
        suggestions.complete(&prefix, &mut best)?;
    }
    let mut best = best.into_sorted();
    if let Some(&(top, _)) = best.first().filter(|(top, _)| options.trims && top.score() > 0.0) {
        best.retain(|(rank, _)| rank.score() >= top.score() / TRIM_FACTOR);
    }
    let (mut reply, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    for (rank, text) in best {
        let payload =
            if options.with_payloads { suggestions.get(&Text::new(&text))?.map(|(_, payload)| payload) } else { None };
        room.take(text.len() + payload.as_ref().map_or(0, Bytes::len))?;
        reply.push(Reply::Bulk(text.into()));
        reply.extend(options.with_scores.then(|| Reply::Double(rank.score())));
        reply.extend(payload.map(|payload| if payload.is_empty() { Reply::Null } else { Reply::Bulk(payload) }));
    }
    Ok(Reply::Array(reply))
}
