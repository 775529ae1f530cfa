//! OBJECT and MEMORY USAGE: how Redis would store a value. For a string this is derived from the value, as after a SET;
//! a collection stores which encoding Redis would have chosen.

use dstore_resp::{CommandId, Reply, help};
use dstore_storage::layout::{Stamp, key};

use crate::eval::errors::{NOT_AN_INTEGER, SYNTAX};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::key_use::{KeyHash, Use, use_of};
use crate::eval::number::parse_i64;
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types;

/// Default number of members that MEMORY USAGE samples.
pub(crate) const MEMORY_SAMPLES: usize = 5;

const NO_FREQUENCY: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
    when switching between policies at runtime LRU and LFU data will take some time to adjust.";

/// `OBJECT ENCODING key`
pub(crate) fn encoding(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(record) = evaluation.read(&command.args[2])? else {
        return Ok(Reply::Null);
    };
    let key = &command.args[2];
    let name = (types::descriptor_of(record.head.kind).encoding)(evaluation, &record, key)?;
    Ok(Reply::bulk_static(name))
}

/// `OBJECT REFCOUNT key`: no value is shared.
pub(crate) fn refcount(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(evaluation.read(&command.args[2])?.map_or(Reply::Null, |_| Reply::Integer(1)))
}

/// What this node knows of the uses of a key, if that exists.
fn uses_of(evaluation: &Evaluation<'_>, name: &[u8]) -> Result<Option<Use>, Stop> {
    let (uses, key) = (evaluation.context.state.uses.as_deref(), key::encode_buf(evaluation.context.db, name));
    let written_ms = evaluation.read(name)?.map(|record| Stamp::from_u64(record.head.version).ms());
    Ok(written_ms.map(|written_ms| use_of(uses, evaluation.time_ms(), KeyHash::of(&key), written_ms)))
}

/// `OBJECT IDLETIME key`: seconds since the last use, or since the last write if uses are not recorded.
pub(crate) fn idletime(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(known) = uses_of(evaluation, &command.args[2])? else { return Ok(Reply::Null) };
    Ok(Reply::Integer((evaluation.time_ms().saturating_sub(known.at_ms) / 1000).cast_signed()))
}

/// `OBJECT FREQ key`
pub(crate) fn freq(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(known) = uses_of(evaluation, &command.args[2])? else { return Ok(Reply::Null) };
    if !evaluation.context.state.shared.quota_of(evaluation.context.db).policy.counts_uses() {
        return Err(Stop::error(NO_FREQUENCY));
    }
    Ok(Reply::Integer(known.frequency(evaluation.time_ms(), evaluation.context.limits).cast_signed()))
}

/// `MEMORY USAGE key [SAMPLES count]`: approximate size of the key's records. Strings need no sampling.
pub(crate) fn memory_usage(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut samples = MEMORY_SAMPLES;
    for option in command.args[3..].chunks(2) {
        let [word, count] = option else { return Err(Stop::error(SYNTAX)) };
        if !word.eq_ignore_ascii_case(b"SAMPLES") {
            return Err(Stop::error(SYNTAX));
        }
        match parse_i64(count) {
            None => return Err(Stop::error(NOT_AN_INTEGER)),
            Some(..0) => return Err(Stop::error(SYNTAX)),
            Some(0) => samples = usize::MAX,
            Some(count) => samples = usize::try_from(count).unwrap_or(usize::MAX),
        }
    }
    let key = &command.args[2];
    let Some(record) = evaluation.read(key)? else {
        return Ok(Reply::Null);
    };
    Ok(Reply::Integer(i64::try_from(key_bytes(evaluation, &record, key, samples)?).unwrap_or(i64::MAX)))
}

/// The estimated size of a key in the selected database, with all its records.
pub(crate) fn key_bytes(evaluation: &Evaluation<'_>, record: &Record, key: &[u8], samples: usize) -> Result<u64, Stop> {
    Ok((key.len() + record.len() + RECORD_OVERHEAD_BYTES) as u64 + member_bytes(evaluation, record, key, samples)?)
}

/// The estimated size of a large collection's records, from `samples` of them.
fn member_bytes(evaluation: &Evaluation<'_>, record: &Record, key: &[u8], samples: usize) -> Result<u64, Stop> {
    // The length in a head includes the chunks.
    if record.head.generation.is_none() || record.head.chunked.is_some() {
        return Ok(0);
    }
    (types::descriptor_of(record.head.kind).member_bytes)(evaluation, record, key, samples)
}

/// `OBJECT HELP`
pub(crate) fn help_text(_: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    Ok(help(CommandId::Object))
}
