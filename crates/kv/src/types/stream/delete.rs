//! XDEL, XDELEX and XACKDEL: delete single entries.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::StreamId;
use dstore_resp::Reply;

use super::ids::{MIN, parse_all};
use super::references::{References, Strategy};
use super::{Stream, count_of};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// What became of an entry, as XDELEX and XACKDEL report it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Missing = -1,
    Deleted = 1,
    Referenced = 2,
}

fn answer(fates: impl IntoIterator<Item = Fate>) -> Reply {
    Reply::Array(fates.into_iter().map(|fate| Reply::Integer(fate as i64)).collect())
}

/// `XDEL key id [id ...]`
pub(crate) fn xdel(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(stream) = Stream::read(evaluation, &command.args[1])? else { return Ok(Reply::Integer(0)) };
    let fates = delete(evaluation, stream, Strategy::KeepRef, &parse_all(&command.args[2..])?)?;
    Ok(count_of(fates.into_iter().filter(|fate| *fate == Fate::Deleted).count() as u64))
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS n id [id ...]`
pub(crate) fn xdelex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let stream = Stream::read(evaluation, &command.args[1])?;
    let (strategy, ids) = parse_options(&command.args[2..])?;
    let Some(stream) = stream else { return Ok(answer(vec![Fate::Missing; ids.len()])) };
    delete(evaluation, stream, strategy, &parse_all(ids)?).map(answer)
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS n id [id ...]`
pub(crate) fn xackdel(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut stream = Stream::open(evaluation, &command.args[1])?;
    let (strategy, ids) = parse_options(&command.args[3..])?;
    let mut fates = vec![Fate::Missing; ids.len()];
    let Some(group) = stream.group(&command.args[2])? else { return Ok(answer(fates)) };
    let ids = parse_all(ids)?;
    let positions = group.acknowledge(stream.of_groups(), &ids)?;
    let acknowledged: Vec<StreamId> = positions.iter().map(|at| ids[*at]).collect();
    for (at, fate) in positions.into_iter().zip(delete(evaluation, stream, strategy, &acknowledged)?) {
        // A pending entry that was gone already counts as deleted.
        fates[at] = if fate == Fate::Missing { Fate::Deleted } else { fate };
    }
    Ok(answer(fates))
}

fn parse_options(args: &[Bytes]) -> Result<(Strategy, &[Bytes]), Stop> {
    let (mut strategy, mut ids) = (None, None);
    let mut rest = ArgumentReader::new(args);
    while rest.has_more() {
        if let Some([count]) = rest.accept_with::<1>("IDS") {
            let count = parse_i64(count).filter(|count| *count > 0);
            let count = count.ok_or_else(|| Stop::error("ERR Number of IDs must be a positive integer"))?;
            let mismatch = || Stop::error("ERR The `numids` parameter must match the number of arguments");
            ids = Some(rest.next_n(count as usize).ok_or_else(mismatch)?);
        } else {
            let named = rest.next().and_then(|word| Strategy::named(word)).filter(|_| strategy.is_none());
            strategy = Some(named.ok_or_else(|| Stop::error(errors::SYNTAX))?);
        }
    }
    Ok((strategy.unwrap_or_default(), ids.ok_or_else(|| Stop::error("ERR IDS option is required"))?))
}

/// Deletes entries, and stores the stream.
fn delete<'a>(
    evaluation: &mut Evaluation<'a>,
    mut stream: Stream<'a>,
    strategy: Strategy,
    ids: &[StreamId],
) -> Result<Vec<Fate>, Stop> {
    let mut references = References::read(&stream, strategy)?;
    let mut fates = Vec::with_capacity(ids.len());
    for id in ids {
        fates.push(match references.let_go(&mut stream, *id)? {
            true if stream.delete(*id)? => Fate::Deleted,
            true => Fate::Missing,
            false => Fate::Referenced,
        });
    }
    references.put(&mut stream)?;
    if !fates.contains(&Fate::Deleted) {
        stream.store_groups(evaluation);
        return Ok(fates);
    }
    if ids.contains(&stream.totals.first_id) {
        stream.totals.first_id = stream.edge(false)?.unwrap_or(MIN);
    }
    stream.store(evaluation)?;
    Ok(fates)
}
