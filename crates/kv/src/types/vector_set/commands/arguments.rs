//! The arguments that several commands have, with Redis's errors.

use std::ops::RangeInclusive;

use dstore_call::ArgumentReader;
use dstore_resp::Reply;

use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::vector_set::embedding::floats;
use crate::types::vector_set::settings::DIM_MAX;
use crate::types::vector_set::{Embedding, VectorSet};
use crate::types::zset::bounds::parse_score;

pub(super) const INVALID_VECTOR: &str = "ERR invalid vector specification";

/// As in Redis.
const EF_MAX: i64 = 1_000_000;
/// The work to parse or print a number.
pub(super) const NUMBER_WORK: usize = 40;

/// The set that the first argument names, and the id of the element that the second names.
pub(super) fn named_element<'a>(
    evaluation: &Evaluation<'a>,
    command: Command<'_>,
) -> Result<Option<(VectorSet<'a>, u32)>, Stop> {
    let Some(set) = VectorSet::read(evaluation, &command.args[1])? else { return Ok(None) };
    Ok(set.id_of(&command.args[2])?.map(|id| (set, id)))
}

/// Parses an integer within bounds that are not negative.
pub(super) fn bounded(text: &[u8], bounds: RangeInclusive<i64>, error: &'static str) -> Result<usize, Stop> {
    parse_i64(text)
        .filter(|number| bounds.contains(number))
        .map(|number| number as usize)
        .ok_or_else(|| Stop::error(error))
}

pub(super) fn ef(text: &[u8]) -> Result<usize, Stop> {
    bounded(text, 1..=EF_MAX, "ERR invalid EF")
}

/// Takes `FP32 blob` or `VALUES count number...` from the start of the arguments.
pub(super) fn take_vector(evaluation: &Evaluation<'_>, args: &mut ArgumentReader<'_>) -> Result<Vec<f32>, Stop> {
    let numbers = match args.next_n(2) {
        Some([format, blob]) if format.eq_ignore_ascii_case(b"FP32") => {
            (blob.len().is_multiple_of(4) && (1..=DIM_MAX).contains(&(blob.len() / 4))).then(|| floats(blob).collect())
        }
        Some([format, count]) if format.eq_ignore_ascii_case(b"VALUES") => {
            let count = bounded(count, 1..=DIM_MAX as i64, INVALID_VECTOR)?;
            evaluation.spend(count * NUMBER_WORK)?;
            args.next_n(count).and_then(|texts| texts.iter().map(|text| Some(parse_score(text)? as f32)).collect())
        }
        _ => None,
    };
    numbers.ok_or_else(|| Stop::error(INVALID_VECTOR))
}

pub(super) fn dim_mismatch(got: usize, dim: usize) -> Stop {
    Stop::Reply(Reply::error(format!("ERR Vector dimension mismatch - got {got} but set has {dim}")))
}

/// Reduces a vector if the set has a projection, and rounds it.
pub(super) fn embed(set: &VectorSet<'_>, numbers: &[f32]) -> Result<Embedding<'static>, Stop> {
    let (settings, got) = (set.settings(), numbers.len());
    match settings.input_dim {
        None if got == settings.dim => round(set, numbers),
        None => Err(dim_mismatch(got, settings.dim)),
        Some(input_dim) if got == input_dim => round(set, &set.project(numbers)?),
        Some(input_dim) => Err(Stop::Reply(Reply::error(format!(
            "ERR Input dimension mismatch for projection - got {got} but projection expects {input_dim}"
        )))),
    }
}

/// Rounds a vector that has the stored dimension.
pub(super) fn round(set: &VectorSet<'_>, numbers: &[f32]) -> Result<Embedding<'static>, Stop> {
    Embedding::of(numbers, set.settings().quantization).ok_or_else(|| {
        Stop::own(OwnError::Unsupported, "ERR invalid vector specification: it has NaN, infinity or too large values")
    })
}
