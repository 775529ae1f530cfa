//! Moves and copies values: RENAME, RENAMENX, COPY, MOVE, SWAPDB.
//!
//! A value's records contain its key, so all of these rewrite it, including chunks. The expiry is kept.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::key;

use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::meter::Room;
use crate::eval::number::parse_int;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::value::{Record, WHOLE_BYTES_MAX, chunk_bits};
use crate::eval::walk::walk;
use crate::types::collection::copy_scanned;
use crate::types::collection::records::Records;
use crate::types::list;
use crate::types::time_series::{self, Links};

/// SWAPDB rewrites both databases in one write, which is built in memory. At feature level 20 they may have this size together.
const UNDEFERRED_SWAP_BYTES_MAX: usize = 32 << 20;
/// The memory that it takes for a key, besides its records. That size allows 50,000 keys.
const SWAPPED_KEY_BYTES: usize = UNDEFERRED_SWAP_BYTES_MAX / 50_000;

/// `RENAME key newkey`
pub(crate) fn rename(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    rename_to(evaluation, command, false)?;
    Ok(Reply::OK)
}

/// `RENAMENX key newkey`
pub(crate) fn renamenx(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    rename_to(evaluation, command, true).map(|renamed| Reply::Integer(renamed.into()))
}

fn rename_to(evaluation: &mut Evaluation<'_>, command: Command<'_>, if_absent: bool) -> Result<bool, Stop> {
    let (key, new_key) = (&command.args[1], &command.args[2]);
    let from = evaluation.open(key)?;
    if from.live().is_none() {
        return Err(Stop::error(errors::NO_SUCH_KEY));
    }
    if key == new_key {
        return Ok(false);
    }
    let to = evaluation.open(new_key)?;
    if if_absent && to.live().is_some() {
        return Ok(false);
    }
    transfer(evaluation, &from, to, Links::Renamed)?;
    evaluation.remove(&from);
    Ok(true)
}

/// `COPY source destination [DB n] [REPLACE]`
pub(crate) fn copy(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let own_db = evaluation.context.db;
    let (mut db, mut replace) = (own_db, false);
    let mut rest = ArgumentReader::new(&command.args[3..]);
    while rest.has_more() {
        if rest.accept("REPLACE") {
            replace = true;
        } else if let Some([index]) = rest.accept_with::<1>("DB") {
            db = database(evaluation, index)?;
        } else {
            return Err(Stop::error(errors::SYNTAX));
        }
    }
    let (source, destination) = (&command.args[1], &command.args[2]);
    if db == own_db && source == destination {
        return Err(Stop::error(errors::SAME_OBJECT));
    }
    let from = evaluation.open(source)?;
    if from.live().is_none() {
        return Ok(Reply::Integer(0));
    }
    let to = evaluation.open_in(db, destination)?;
    if to.live().is_some() && !replace {
        return Ok(Reply::Integer(0));
    }
    check_room(evaluation, db)?;
    transfer(evaluation, &from, to, Links::Dropped)?;
    Ok(Reply::Integer(1))
}

/// `MOVE key db`
pub(crate) fn move_to(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let key = &command.args[1];
    let db = database(evaluation, &command.args[2])?;
    if db == evaluation.context.db {
        return Err(Stop::error(errors::SAME_OBJECT));
    }
    let from = evaluation.open(key)?;
    if from.live().is_none() {
        return Ok(Reply::Integer(0));
    }
    let to = evaluation.open_in(db, key)?;
    if to.live().is_some() {
        return Ok(Reply::Integer(0));
    }
    check_room(evaluation, db)?;
    transfer(evaluation, &from, to, Links::Dropped)?;
    evaluation.remove(&from);
    Ok(Reply::Integer(1))
}

/// Refuses to bring a key into a full database from one with another quota.
fn check_room(evaluation: &Evaluation<'_>, db: u8) -> Result<(), Stop> {
    let state = evaluation.context.state;
    if state.full.has(db) && !state.shared.quota_of(db).databases.has(evaluation.context.db) {
        return Err(Stop::from(OwnError::Space));
    }
    Ok(())
}

/// `SWAPDB index index`
pub(crate) fn swapdb(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    parse_int(&command.args[1]).map_err(|_| Stop::error("ERR invalid first DB index"))?;
    parse_int(&command.args[2]).map_err(|_| Stop::error("ERR invalid second DB index"))?;
    let (one, other) = (database(evaluation, &command.args[1])?, database(evaluation, &command.args[2])?);
    if one == other {
        return Ok(Reply::OK);
    }
    let keys = evaluation.view.key_count(one)? + evaluation.view.key_count(other)?;
    let (meter, overhead, mut bytes) = (evaluation.context.meter, keys as usize * SWAPPED_KEY_BYTES, 0);
    let mut take = |more: usize| -> Result<(), Stop> {
        bytes += more;
        match meter.room_for_changes(overhead.max(bytes), UNDEFERRED_SWAP_BYTES_MAX)? {
            Room::Enough => Ok(meter.hold(overhead + bytes)?),
            Room::ExceedsEntry => Err(Stop::from(OwnError::SwapSize)),
            Room::ExceedsMemory => Err(Stop::own(OwnError::SwapSize, errors::CHANGES_EXCEED_MEMORY)),
        }
    };
    take(0)?;
    let mut names = BTreeSet::new();
    for span in [one, other].map(key::db_span) {
        walk(evaluation, &span.start..&span.end, Direction::Forward, &mut |entry| {
            take(entry.user_key.len())?;
            names.insert(entry.user_key.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
    }
    for name in names {
        // A command does not see its own changes, so the second direction still reads the old value.
        for (from, to) in [(one, other), (other, one)] {
            let (from, to) = (evaluation.open_in(from, &name)?, evaluation.open_in(to, &name)?);
            match from.live() {
                Some(record) => {
                    measure(evaluation, record, &mut take)?;
                    transfer(evaluation, &from, to, Links::Kept)?;
                }
                None => evaluation.remove(&to),
            }
        }
    }
    Ok(Reply::OK)
}

/// Gives `take` the sizes of a value's records, until it refuses one. Nothing is copied.
fn measure(
    evaluation: &Evaluation<'_>,
    record: &Record,
    take: &mut impl FnMut(usize) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let key_bytes = record.data_key().len();
    take(key_bytes + record.len())?;
    let Some(generation) = record.head.generation.filter(|_| record.head.chunked.is_none()) else { return Ok(()) };
    let mut taken = Ok(());
    Records::new(evaluation.view, record.data_key(), generation).each(&mut |rest, stored| {
        taken = take(key_bytes + rest.len() + stored.len());
        if taken.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    taken
}

/// Copies the value and expiry of `from` to `to`. `links` concerns only time series.
fn transfer(evaluation: &mut Evaluation<'_>, from: &Slot, to: Slot, links: Links) -> Result<(), Stop> {
    let (record, expires_at_ms) = (from.live().expect("the caller has looked"), from.expires_at_ms());
    let view = evaluation.view;
    if record.head.kind == Kind::TimeSeries {
        return time_series::transfer(evaluation, from, to, links);
    }
    if record.head.kind != Kind::String {
        let copy_records = if record.head.kind == Kind::List { list::copy_records } else { copy_scanned };
        return evaluation.copy_collection(to, record, copy_records, expires_at_ms);
    }
    let same_chunks = record.chunks().zip(record.head.chunked).filter(|_| record.len() > WHOLE_BYTES_MAX);
    let Some((chunks, chunked)) = same_chunks.filter(|(chunks, _)| chunk_bits(to.data_key()) <= chunks.bits) else {
        return evaluation.put_unbounded(&to, &record.value(view)?, expires_at_ms).map(|_| ());
    };
    evaluation.copy_chunks(&to, Kind::String, chunks, chunked, expires_at_ms)
}

/// The number of a database.
fn database(evaluation: &Evaluation<'_>, text: &Bytes) -> Result<u8, Stop> {
    let index = parse_int(text)?;
    let known = evaluation.context.state.shared.databases.database(index);
    known.ok_or_else(|| Stop::error("ERR DB index is out of range"))
}
