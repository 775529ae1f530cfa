//! XNACK: hands pending entries back to their group, so that any consumer can claim them at once.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;

use super::group_commands::{no_key_or_group, said};
use super::groups::DELIVERIES_MAX;
use super::ids::parse_all;
use super::{Stream, count_of};
use crate::eval::arguments::OptionValues;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// The arguments behind the group.
#[derive(Default)]
struct Options<'a> {
    ids: &'a [Bytes],
    /// SILENT: the last delivery does not count.
    is_silent: bool,
    /// The new count of deliveries, whatever it was.
    deliveries: Option<u64>,
    /// FORCE: entries need not be pending.
    forces: bool,
}

impl<'a> Options<'a> {
    fn parse(mode: &[u8], args: &'a [Bytes]) -> Result<Options<'a>, Stop> {
        let mut options = Options::default();
        match mode.to_ascii_uppercase().as_slice() {
            b"SILENT" => options.is_silent = true,
            b"FAIL" => {}
            b"FATAL" => options.deliveries = Some(DELIVERIES_MAX),
            _ => return Err(Stop::error("ERR mode must be SILENT, FAIL, or FATAL")),
        }
        let mut rest = ArgumentReader::new(args);
        while let Some(word) = rest.next() {
            match word.to_ascii_uppercase().as_slice() {
                b"FORCE" => options.forces = true,
                b"IDS" if rest.has_more() => {
                    let count = parse_i64(rest.value()?).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
                    let count = count.ok_or_else(|| Stop::error("ERR numids must be a positive integer"))?;
                    let mismatch = || Stop::error("ERR number of IDs doesn't match numids");
                    options.ids = rest.next_n(count as usize).ok_or_else(mismatch)?;
                }
                b"RETRYCOUNT" if rest.has_more() => {
                    let count = rest.integer()?;
                    let count =
                        u64::try_from(count).map_err(|_| Stop::error("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                    options.deliveries = Some(count);
                }
                _ => return Err(said(&[b"ERR Unrecognized XNACK option '", word, b"'"])),
            }
        }
        if options.ids.is_empty() {
            return Err(Stop::error("ERR syntax error, expected IDS keyword"));
        }
        Ok(options)
    }
}

/// `XNACK key group SILENT | FAIL | FATAL IDS n id [id ...] [RETRYCOUNT n] [FORCE]`
pub(crate) fn xnack(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (key, name) = (&command.args[1], &command.args[2]);
    let mut stream = Stream::open(evaluation, key)?;
    let mut group = stream.group(name)?.ok_or_else(|| no_key_or_group(key, name))?;
    let options = Options::parse(&command.args[3], &command.args[4..])?;
    let mut released = 0;
    for id in parse_all(options.ids)? {
        let was = group.pending_at(stream.of_groups(), id)?;
        let deliveries = match &was {
            Some(was) => was.deliveries.saturating_sub(options.is_silent.into()),
            None if options.forces && stream.has(id)? => 0,
            None => continue,
        };
        group.release(stream.of_groups(), id, was.as_ref(), options.deliveries.unwrap_or(deliveries))?;
        released += 1;
    }
    if released > 0 {
        group.put(stream.of_groups())?;
        stream.store_groups(evaluation);
    }
    Ok(count_of(released))
}
