//! The commands `CMS.*`.

use std::ops::{AddAssign, Mul, Range};

use bytes::Bytes;
use dstore_rdb::CountMinHeader;
use dstore_resp::{CommandId, Reply};

use super::{COUNTER_BYTES, CountMin};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::sketch::{self, REWRITTEN_BYTES_MAX, arity_error, count, double, integer, within};

const MERGE_OVERFLOW: &str = "CMS: MERGE overflow";
/// CMS.MERGE adds up this many bytes of all sketches at a time.
const MERGED_PART_BYTES: u64 = 256 << 10;

/// `CMS.INITBYDIM key width depth` and `CMS.INITBYPROB key error probability`
pub(super) fn create(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open(&command.args[1])?;
    if slot.live().is_some() {
        return Err(Stop::error("CMS: key already exists"));
    }
    let dimension = |text: &Bytes, error| within(integer(text, error)?, 1..=u64::MAX, error);
    let fraction = |text: &Bytes, error| {
        Some(double(text, error)?)
            .filter(|fraction| *fraction > 0.0 && *fraction < 1.0)
            .ok_or_else(|| Stop::error(error))
    };
    let (width, depth) = if command.spec.id == CommandId::CmsInitByDim {
        (dimension(&command.args[2], "CMS: invalid width")?, dimension(&command.args[3], "CMS: invalid depth")?)
    } else {
        let error = fraction(&command.args[2], "CMS: invalid overestimation value")?;
        let probability = fraction(&command.args[3], "CMS: invalid prob value")?;
        ((2.0 / error).ceil() as u64, (-probability.log2()).ceil() as u64)
    };
    CountMin::new(evaluation, slot, CountMinHeader { width, depth, count: 0 })?.store(evaluation)?;
    Ok(Reply::OK)
}

/// `CMS.INCRBY key item increment [item increment ...]`
pub(super) fn increment(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (pairs, []) = command.args[2..].as_chunks() else { return Err(arity_error(command)) };
    let mut sketch = CountMin::existing(evaluation, &command.args[1])?;
    let mut replies = Vec::with_capacity(pairs.len());
    for [item, increment] in pairs {
        let increment = integer(increment, "CMS: Cannot parse number")?;
        replies.push(match sketch.add(item, within(increment, 0..=u64::MAX, "CMS: Number cannot be negative")?)? {
            u32::MAX => errors::constant("CMS: INCRBY overflow"),
            estimate => count(estimate),
        });
    }
    sketch.store(evaluation)?;
    Ok(Reply::Array(replies))
}

/// `CMS.QUERY key item...`
pub(super) fn query(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let sketch = CountMin::existing(evaluation, &command.args[1])?;
    Ok(Reply::Array(sketch.estimates(&command.args[2..])?.into_iter().map(count).collect()))
}

/// `CMS.INFO key`
pub(super) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let header = CountMin::existing(evaluation, &command.args[1])?.header;
    Ok(sketch::info([("width", count(header.width)), ("depth", count(header.depth)), ("count", count(header.count))]))
}

/// The keys and the weights of CMS.MERGE, from the number of keys on. Without the word WEIGHTS, there are no weights.
fn split_sources(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Stop> {
    let wanted =
        within(integer(&args[0], "CMS: invalid numkeys")?, 1..=u64::MAX, "CMS: Number of keys must be positive")?;
    let args = &args[1..];
    match args.iter().position(|word| word.eq_ignore_ascii_case(b"WEIGHTS")) {
        None if args.len() as u64 == wanted => Ok((args, &[])),
        None => Err(Stop::error("CMS: wrong number of keys")),
        Some(at) if at as u64 == wanted && args.len() == 2 * at + 1 => Ok((&args[..at], &args[at + 1..])),
        Some(_) => Err(Stop::error("CMS: wrong number of keys/weights")),
    }
}

/// `CMS.MERGE destination numkeys source... [WEIGHTS weight...]`
pub(super) fn merge(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut merged = CountMin::existing(evaluation, &command.args[1])?;
    let (keys, weights) = split_sources(&command.args[2..])?;
    let mut sources = Vec::new();
    for (at, key) in keys.iter().enumerate() {
        let weight = weights.get(at).map_or(Ok(1), |weight| integer(weight, "CMS: invalid weight value"))?;
        let source = CountMin::existing(evaluation, key)?;
        if (source.header.width, source.header.depth) != (merged.header.width, merged.header.depth) {
            return Err(Stop::error("CMS: width/depth is not equal"));
        }
        sources.push((source, i128::from(weight)));
    }
    let total = sources
        .iter()
        .try_fold(0_i128, |sum, (source, weight)| sum.checked_add(i128::from(source.header.count) * weight));
    let total = total.and_then(|total| u64::try_from(i64::try_from(total).ok()?).ok());
    merged.header.count = total.ok_or_else(|| Stop::error(MERGE_OVERFLOW))?;
    let len = merged.header.bytes();
    if len > REWRITTEN_BYTES_MAX as u64 / 2 {
        // A new generation need not fit into one log entry.
        merged.sketch = merged.sketch.emptied(evaluation)?;
        merged.sketch.array.resize(len);
        merged.sketch.begin_generation(evaluation)?;
    }
    for start in (0..len).step_by(MERGED_PART_BYTES as usize) {
        let counters = weighted_sum(&sources, start..len.min(start + MERGED_PART_BYTES))?;
        merged.sketch.array.write(start, &counters)?;
    }
    merged.store(evaluation)?;
    Ok(Reply::OK)
}

/// A span of the counters of the merged sketch.
fn weighted_sum(sources: &[(CountMin<'_>, i128)], span: Range<u64>) -> Result<Vec<u8>, Stop> {
    let weights = sources.iter().fold(0_i128, |sum, (_, weight)| sum.saturating_add(weight.abs()));
    // A product has 96 bits, so no request has enough of them to overflow. Usual weights allow a narrower and faster type.
    if weights <= i32::MAX.into() { sum_as::<i64>(sources, span) } else { sum_as::<i128>(sources, span) }
}

/// [`weighted_sum`] in a type that holds each weight and each partial sum.
fn sum_as<T>(sources: &[(CountMin<'_>, i128)], span: Range<u64>) -> Result<Vec<u8>, Stop>
where
    T: Copy + From<u32> + TryFrom<i128> + TryInto<u32> + AddAssign + Mul<Output = T>,
{
    let mut sums = vec![T::from(0); (span.end - span.start) as usize / COUNTER_BYTES];
    for (source, weight) in sources {
        let weight = T::try_from(*weight).map_err(|_| Stop::error(MERGE_OVERFLOW))?;
        let counters = source.sketch.array.to_vec(span.clone())?;
        for (sum, counter) in sums.iter_mut().zip(counters.as_chunks().0) {
            *sum += T::from(u32::from_le_bytes(*counter)) * weight;
        }
    }
    let mut counters = vec![[0; COUNTER_BYTES]; sums.len()];
    for (counter, sum) in counters.iter_mut().zip(sums) {
        let Ok(sum): Result<u32, _> = sum.try_into() else { return Err(Stop::error(MERGE_OVERFLOW)) };
        *counter = sum.to_le_bytes();
    }
    Ok(counters.into_flattened())
}
