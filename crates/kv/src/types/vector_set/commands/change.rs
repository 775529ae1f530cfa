//! VADD, VREM and VSETATTR.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;

use super::arguments::{INVALID_VECTOR, bounded, dim_mismatch, ef, embed, named_element, take_vector};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::vector_set::settings::{DIM_MAX, LINKS};
use crate::types::vector_set::{Quantization, Settings, VectorSet};

const DEFAULT_LINKS: u32 = 16;

/// The arguments of VADD.
struct AddArguments<'c> {
    settings: Settings,
    numbers: Vec<f32>,
    name: &'c Bytes,
    attributes: Option<&'c Bytes>,
}

impl<'c> AddArguments<'c> {
    fn parse(evaluation: &Evaluation<'_>, command: Command<'c>) -> Result<AddArguments<'c>, Stop> {
        let mut args = ArgumentReader::new(&command.args[2..]);
        let reduced_dim = args
            .accept_with::<1>("REDUCE")
            .map(|[dim]| bounded(dim, 1..=DIM_MAX as i64, INVALID_VECTOR))
            .transpose()?;
        let numbers = take_vector(evaluation, &mut args)?;
        let (dim, input_dim) = (reduced_dim.unwrap_or(numbers.len()), reduced_dim.map(|_| numbers.len()));
        if dim > numbers.len() {
            return Err(Stop::error(INVALID_VECTOR));
        }
        let name = args.next().ok_or_else(|| Stop::Reply(command.spec.arity_error()))?;
        let mut settings = Settings { quantization: Quantization::Int8, dim, input_dim, links: DEFAULT_LINKS };
        let mut attributes = None;
        let invalid = || Stop::error("ERR invalid option after element");
        while let Some(option) = args.next() {
            let mut value = || args.next().ok_or_else(invalid);
            match option.to_ascii_uppercase().as_slice() {
                b"NOQUANT" => settings.quantization = Quantization::None,
                b"Q8" => settings.quantization = Quantization::Int8,
                b"BIN" => settings.quantization = Quantization::Binary,
                b"M" => settings.links = bounded(value()?, LINKS, "ERR invalid M")? as u32,
                b"SETATTR" => attributes = Some(value()?),
                // These two tell Redis how to build its graph.
                b"EF" => _ = ef(value()?)?,
                b"CAS" => {}
                _ => return Err(invalid()),
            }
        }
        Ok(AddArguments { settings, numbers, name, attributes })
    }

    /// Each VADD must repeat the settings of the set.
    fn check(&self, stored: Settings) -> Result<(), Stop> {
        let asked = self.settings;
        if asked.quantization != stored.quantization {
            return Err(Stop::error("ERR asked quantization mismatch with existing vector set"));
        }
        if asked.links != stored.links {
            return Err(Stop::error("ERR asked M value mismatch with existing vector set"));
        }
        match (asked.input_dim, stored.input_dim) {
            (None, None) | (Some(_), Some(_)) if asked.dim == stored.dim => Ok(()),
            (Some(got), None) if got == stored.dim => {
                Err(Stop::error("ERR cannot add projection to existing set without projection"))
            }
            _ => Err(dim_mismatch(self.numbers.len(), stored.dim)),
        }
    }
}

/// `VADD key [REDUCE dim] FP32 blob | VALUES count number... element [CAS] [NOQUANT | Q8 | BIN] [EF effort] [SETATTR attributes] [M links]`
pub(crate) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (key, addition) = (&command.args[1], AddArguments::parse(evaluation, command)?);
    let version = evaluation.next_version();
    let mut set = match VectorSet::read(evaluation, key)? {
        Some(set) => set,
        None => VectorSet::create(evaluation, evaluation.open(key)?, version, addition.settings, None)?,
    };
    addition.check(set.settings())?;
    let former_len = set.len();
    let id = set.put(addition.name, &embed(&set, &addition.numbers)?)?;
    if let Some(attributes) = addition.attributes {
        set.set_attributes(id, attributes)?;
    }
    set.store(evaluation, version)?;
    Ok(Reply::Boolean(id == former_len))
}

/// `VREM key element`
pub(crate) fn remove(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some((mut set, id)) = named_element(evaluation, command)? else { return Ok(Reply::Boolean(false)) };
    set.remove(&command.args[2], id)?;
    let version = evaluation.next_version();
    set.store(evaluation, version)?;
    Ok(Reply::Boolean(true))
}

/// `VSETATTR key element attributes`
pub(crate) fn set_attributes(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some((mut set, id)) = named_element(evaluation, command)? else { return Ok(Reply::Boolean(false)) };
    set.set_attributes(id, &command.args[3])?;
    let version = evaluation.next_version();
    set.store(evaluation, version)?;
    Ok(Reply::Boolean(true))
}
