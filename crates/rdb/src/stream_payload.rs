//! Converts the payload of a stream between the types of Redis 7.0, 7.2 and 8.8. The last one has [`StreamExtras`].

use std::collections::{BTreeMap, BTreeSet};

use crate::codec::{Input, Stop, write_length, write_string};
use crate::error::RdbError;
use crate::payload::{FOOTER_BYTES, PayloadReader, seal_payload};
use crate::value::{StreamExtras, StreamId, StreamPart, StreamProducer, StreamReader, write_stream_part};

/// Type and RDB version of a stream of Redis 7.0.
const WITHOUT_ACTIVE_TIMES: (u8, u16) = (19, 10);
/// The same of Redis 7.2.
pub(crate) const PLAIN: (u8, u16) = (21, 11);
/// The same of Redis 8.8.
pub(crate) const WITH_EXTRAS: (u8, u16) = (27, 14);

impl StreamExtras {
    /// Adds these to the payload of a stream from [`ValueWriter`](crate::ValueWriter). The result needs Redis 8.8.
    ///
    /// # Errors
    ///
    /// The payload is damaged, or of another type.
    pub fn add_to(&self, payload: &[u8]) -> Result<Vec<u8>, RdbError> {
        let mut released = &self.released[..];
        let mut end_group = |groups: usize, out: &mut Vec<u8>| {
            if groups > 0 {
                let (own, later) = released.split_at(released.partition_point(|(group, _)| *group < groups));
                write_length(out, own.len() as u64);
                own.iter().for_each(|(_, id)| out.extend_from_slice(&id.to_bytes()));
                released = later;
            }
        };
        let (mut out, mut groups) = (begin(payload, PLAIN.0, WITH_EXTRAS.0)?, 0);
        each_part(payload, |part| {
            if matches!(part, StreamPart::Group { .. }) {
                end_group(groups, &mut out);
                groups += 1;
            }
            write_stream_part(part, &mut out);
        })?;
        end_group(groups, &mut out);
        write_lengths(&mut out, &[self.duration_s, self.messages_max, self.producers.len() as u64]);
        for StreamProducer { name, messages } in &self.producers {
            write_string(&mut out, name[..].into());
            write_length(&mut out, messages.len() as u64);
            for (message, id) in messages {
                write_string(&mut out, message[..].into());
                write_lengths(&mut out, &[id.ms, id.seq]);
            }
        }
        write_lengths(&mut out, &[self.added, self.duplicates]);
        seal_payload(&mut out, WITH_EXTRAS.1);
        Ok(out)
    }
}

/// Rewrites the payload of a stream of Redis 8.8 for Valkey and older versions of Redis. Producers are left out. Released entries
/// stay pending, at the consumer with the empty name.
///
/// # Errors
///
/// The payload is damaged, or of another type.
pub fn without_stream_extras(payload: &[u8]) -> Result<Vec<u8>, RdbError> {
    let mut out = begin(payload, WITH_EXTRAS.0, PLAIN.0)?;
    let mut heirs = heirs(payload)?;
    let (mut group, mut is_heir) = (0, false);
    each_part(payload, |part| match part {
        StreamPart::Consumers(count) => {
            let Heir { times_ms, pending } = heirs.remove(&group).unwrap_or_default();
            let is_new = times_ms.is_none() && !pending.is_empty();
            write_length(&mut out, count + u64::from(is_new));
            if let Some((seen_ms, active_ms)) = times_ms.or(is_new.then_some((0, -1))) {
                let heir = StreamPart::Consumer { name: "".into(), seen_ms, active_ms, pending: pending.len() as u64 };
                write_stream_part(heir, &mut out);
                pending.into_iter().for_each(|id| write_stream_part(StreamPart::Owned(id), &mut out));
            }
            group += 1;
        }
        StreamPart::Consumer { name, .. } if name.is(b"") => is_heir = true,
        StreamPart::Owned(_) if is_heir => {}
        _ => {
            is_heir = false;
            write_stream_part(part, &mut out);
        }
    })?;
    seal_payload(&mut out, PLAIN.1);
    Ok(out)
}

/// Rewrites the payload of a stream of Redis 7.2 for Redis 7.0, which does not store when a consumer last got an entry.
pub(crate) fn without_active_times(payload: &[u8]) -> Result<Vec<u8>, RdbError> {
    let mut out = begin(payload, PLAIN.0, WITHOUT_ACTIVE_TIMES.0)?;
    each_part(payload, |part| {
        let StreamPart::Consumer { name, seen_ms, pending, .. } = part else {
            return write_stream_part(part, &mut out);
        };
        write_string(&mut out, name);
        out.extend_from_slice(&seen_ms.to_le_bytes());
        write_length(&mut out, pending);
    })?;
    seal_payload(&mut out, WITHOUT_ACTIVE_TIMES.1);
    Ok(out)
}

/// The consumer with the empty name.
#[derive(Default)]
struct Heir {
    /// When it was seen and active, if it exists.
    times_ms: Option<(i64, i64)>,
    /// The pending entries that no other consumer has.
    pending: BTreeSet<StreamId>,
}

/// That consumer, by the position of its group.
fn heirs(payload: &[u8]) -> Result<BTreeMap<usize, Heir>, RdbError> {
    let (mut heirs, mut is_heir) = (BTreeMap::<usize, Heir>::new(), false);
    each_part(payload, |part| {
        if matches!(part, StreamPart::Group { .. }) {
            heirs.insert(heirs.len(), Heir::default());
        }
        let Some(heir) = heirs.values_mut().next_back() else { return };
        match part {
            StreamPart::Pending { id, .. } => _ = heir.pending.insert(id),
            StreamPart::Consumer { name, seen_ms, active_ms, .. } => {
                is_heir = name.is(b"");
                heir.times_ms = heir.times_ms.or(is_heir.then_some((seen_ms, active_ms)));
            }
            StreamPart::Owned(id) if !is_heir => _ = heir.pending.remove(&id),
            _ => {}
        }
    })?;
    Ok(heirs)
}

/// Checks a payload of type `from`, and begins one of type `to` with as many nodes.
fn begin(payload: &[u8], from: u8, to: u8) -> Result<Vec<u8>, RdbError> {
    PayloadReader::new(payload, usize::MAX)?;
    if payload[0] != from {
        return Err(RdbError::Unwritable("the payload has another type"));
    }
    let mut out = vec![to];
    write_length(&mut out, value_of(payload).length().map_err(error_of)?);
    Ok(out)
}

fn each_part(payload: &[u8], mut visit: impl FnMut(StreamPart<'_>)) -> Result<(), RdbError> {
    let (mut reader, mut input) = (StreamReader::new(payload[0]), value_of(payload));
    while let Some(part) = reader.poll(&mut input).map_err(error_of)? {
        visit(part);
    }
    Ok(())
}

fn value_of(payload: &[u8]) -> Input<'_> {
    Input { bytes: &payload[1..payload.len() - FOOTER_BYTES], string_bytes_max: u32::MAX as usize }
}

fn error_of(stop: Stop) -> RdbError {
    match stop {
        Stop::More => RdbError::Cut,
        Stop::Bad(error) => error,
    }
}

fn write_lengths(out: &mut Vec<u8>, lengths: &[u64]) {
    lengths.iter().for_each(|length| write_length(out, *length));
}
