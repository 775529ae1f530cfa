//! XCFGSET and XIDMPRECORD, and the idempotent ids of XADD IDMPAUTO.

use bytes::Bytes;
use dstore_resp::Reply;
use xxhash_rust::xxh3::Xxh3Default;

use super::Stream;
use super::ids::parse;
use super::producers::Window;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::settings::tuning::{IDMP_DURATIONS_S, IDMP_SIZES};
use crate::eval::stop::Stop;

/// The idempotent id of an entry's content, whatever the order of its fields. It equals Redis's, since payloads carry it.
pub(super) fn id_of_content(fields: &[Bytes]) -> Bytes {
    let (mut sums, mut xor) = ([0u64; 2], 0u128);
    for pair in fields.as_chunks::<2>().0 {
        let mut hasher = Xxh3Default::new();
        [&pair[0][..], &(pair[0].len() as u64).to_le_bytes(), &pair[1]]
            .into_iter()
            .for_each(|part| hasher.update(part));
        let hash = hasher.digest128();
        sums = [sums[0].wrapping_add(hash as u64), sums[1].wrapping_add((hash >> 64) as u64)];
        xor ^= hash;
    }
    let crossed = [(xor >> 64) as u64, xor as u64];
    sums.into_iter().zip(crossed).flat_map(|(sum, xor)| (sum ^ xor.rotate_left(1)).to_le_bytes()).collect()
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE n]`
pub(crate) fn xcfgset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut stream = Stream::read(evaluation, &command.args[1])?.ok_or_else(|| Stop::error(errors::NO_SUCH_KEY))?;
    if command.args.len() == 2 {
        return Err(Stop::error("ERR At least one parameter must be specified"));
    }
    let (mut duration_s, mut messages_max) = (None, None);
    for option in command.args[2..].chunks(2) {
        let (name, given, allowed, unit) = match (option[0].to_ascii_uppercase().as_slice(), option.len()) {
            (b"IDMP-DURATION", 2) => ("IDMP-DURATION", &mut duration_s, IDMP_DURATIONS_S, "seconds"),
            (b"IDMP-MAXSIZE", 2) => ("IDMP-MAXSIZE", &mut messages_max, IDMP_SIZES, "entries"),
            _ => return Err(Stop::error(errors::SYNTAX)),
        };
        if given.is_some() {
            return Err(Stop::Reply(Reply::error(format!("ERR {name} specified multiple times"))));
        }
        let number = parse_i64(&option[1]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?.cast_unsigned();
        if !allowed.contains(&number) {
            let (least, most) = allowed.into_inner();
            return Err(Stop::Reply(Reply::error(format!("ERR {name} must be between {least} and {most} {unit}"))));
        }
        *given = Some(number);
    }
    let producers = stream.producers(evaluation)?;
    let old = producers.window();
    let new = Window {
        duration_s: duration_s.unwrap_or(old.duration_s),
        messages_max: messages_max.unwrap_or(old.messages_max),
    };
    if new != old {
        producers.set_window(stream.records_mut(evaluation), new)?;
        stream.store_records(evaluation)?;
    }
    Ok(Reply::OK)
}

/// `XIDMPRECORD key producer idempotent-id id`: remembers an existing entry as a message. Redis's append-only files have it.
pub(crate) fn xidmprecord(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, message, id) = (&command.args[2], &command.args[3], parse(&command.args[4], 0)?);
    if name.is_empty() {
        return Err(Stop::error("ERR producer ID must be non-empty"));
    }
    if message.is_empty() {
        return Err(Stop::error("ERR idempotent ID must be non-empty"));
    }
    let mut stream = Stream::read(evaluation, &command.args[1])?.ok_or_else(|| Stop::error(errors::NO_SUCH_KEY))?;
    if !stream.has(id)? {
        return Err(Stop::error("ERR No such message in stream"));
    }
    let mut producers = stream.producers(evaluation)?;
    let records = stream.records_mut(evaluation);
    let producer = producers.open(records, name)?;
    match producer.find(records, message)? {
        Some(known) if known == id => {}
        Some(_) => return Err(Stop::error("ERR IID already exists for this producer with a different stream ID")),
        None => {
            producers.remember(records, producer, message, id)?;
            stream.store_records(evaluation)?;
        }
    }
    Ok(Reply::OK)
}
