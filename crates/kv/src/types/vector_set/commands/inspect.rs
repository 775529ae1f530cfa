//! VCARD, VDIM, VINFO, VEMB and VGETATTR.

use bytes::Bytes;
use dstore_resp::Reply;

use super::arguments::{NUMBER_WORK, named_element};
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::stop::Stop;
use crate::types::vector_set::{Quantization, VectorSet};

/// `VCARD key`
pub(crate) fn card(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(Reply::Integer(VectorSet::read(evaluation, &command.args[1])?.map_or(0, |set| set.len().into())))
}

/// `VDIM key`
pub(crate) fn dim(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = VectorSet::read(evaluation, &command.args[1])?.ok_or_else(|| Stop::error("ERR key does not exist"))?;
    Ok(Reply::Integer(set.settings().dim as i64))
}

/// `VINFO key`
pub(crate) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(set) = VectorSet::read(evaluation, &command.args[1])? else { return Ok(Reply::NullArray) };
    let settings = set.settings();
    let numbers = [
        ("hnsw-m", settings.links.into()),
        ("vector-dim", settings.dim as i64),
        ("projection-input-dim", settings.input_dim.unwrap_or(0) as i64),
        ("size", set.len().into()),
        ("max-level", 1 + i64::from(set.height())),
        ("attributes-count", set.attributed().into()),
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.additions().cast_signed()),
    ];
    let mut fields = vec![(Reply::Simple("quant-type"), Reply::Simple(settings.quantization.name()))];
    fields.extend(numbers.map(|(name, number)| (Reply::Simple(name), Reply::Integer(number))));
    Ok(Reply::Map(fields))
}

/// `VEMB key element [RAW]`
pub(crate) fn embedding(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = &command.args[3..];
    if !options.iter().all(|option| option.eq_ignore_ascii_case(b"RAW")) {
        return Err(Stop::error("ERR invalid option"));
    }
    let Some((set, id)) = named_element(evaluation, command)? else { return Ok(Reply::Null) };
    let (settings, element) = (set.settings(), set.element(id)?);
    let (embedding, double) = (element.embedding(), |number: f32| Reply::Double(number.into()));
    if options.is_empty() {
        evaluation.spend(settings.dim * NUMBER_WORK)?;
        ReplyRoom::new(evaluation).has_for(settings.dim as u64)?;
        return Ok(Reply::Array(embedding.numbers(settings).into_iter().map(double).collect()));
    }
    let raw = Reply::Bulk(Bytes::copy_from_slice(&embedding.raw));
    let mut parts = vec![Reply::Simple(settings.quantization.name()), raw, double(embedding.norm)];
    parts.extend((settings.quantization == Quantization::Int8).then(|| double(embedding.range)));
    Ok(Reply::Array(parts))
}

/// `VGETATTR key element`
pub(crate) fn attributes(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some((set, id)) = named_element(evaluation, command)? else { return Ok(Reply::Null) };
    Ok(attributes_reply(set.attributes(id)?))
}

pub(super) fn attributes_reply(attributes: Bytes) -> Reply {
    if attributes.is_empty() { Reply::Null } else { Reply::Bulk(attributes) }
}
