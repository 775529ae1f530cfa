//! VSIM and VLINKS.

use dstore_call::ArgumentReader;
use dstore_resp::{ProtocolVersion, Reply};

use super::arguments::{bounded, ef, embed, named_element, round, take_vector};
use super::inspect::attributes_reply;
use super::names::name_reply;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::stop::Stop;
use crate::types::vector_set::filter::Filter;
use crate::types::vector_set::search::{Found, Query};
use crate::types::vector_set::{Embedding, VectorSet};
use crate::types::zset::bounds::parse_score;

const DEFAULT_COUNT: usize = 10;

/// What a reply has besides the names.
#[derive(Clone, Copy, Default)]
struct Shown {
    scores: bool,
    attributes: bool,
}

/// `VSIM key ELE element | FP32 blob | VALUES count number... [WITHSCORES] [WITHATTRIBS] [COUNT count] [EPSILON distance] [EF effort]
/// [FILTER expression] [FILTER-EF effort] [TRUTH] [NOTHREAD]`
pub(crate) fn similar(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(set) = VectorSet::read(evaluation, &command.args[1])? else { return Ok(Reply::Array(Vec::new())) };
    let mut args = ArgumentReader::new(&command.args[2..]);
    let mut query = Query::new(take_origin(evaluation, &set, &mut args)?, DEFAULT_COUNT);
    let mut shown = Shown::default();
    let syntax = || Stop::error("ERR syntax error in VSIM command");
    while let Some(option) = args.next() {
        let mut value = || args.next().ok_or_else(syntax);
        match option.to_ascii_uppercase().as_slice() {
            b"WITHSCORES" => shown.scores = true,
            b"WITHATTRIBS" => shown.attributes = true,
            b"COUNT" => query.count = bounded(value()?, 1..=i64::MAX, "ERR invalid COUNT")?,
            b"EPSILON" => {
                let epsilon = parse_score(value()?).filter(|&epsilon| epsilon > 0.0);
                query.distance_max = 2.0 * epsilon.ok_or_else(|| Stop::error("ERR invalid EPSILON"))? as f32;
            }
            b"EF" => query.ef = ef(value()?)?,
            b"FILTER" => {
                let filter = Filter::parse(value()?)?;
                evaluation.spend(filter.cost(0))?;
                query.filter = Some(filter);
            }
            b"FILTER-EF" => {
                // Redis counts nodes of its graph, and each of them leads to twice M elements.
                let nodes = bounded(value()?, 1..=i64::MAX, "ERR invalid FILTER-EF")?;
                query.filtered_max = nodes.saturating_mul(2 * set.settings().links as usize);
            }
            b"TRUTH" => query.is_exact = true,
            // The meter chooses the thread.
            b"NOTHREAD" => {}
            _ => return Err(syntax()),
        }
    }
    query.count = query.count.min(set.len() as usize);
    ReplyRoom::new(evaluation).has_for(query.count as u64)?;
    reply(evaluation, &set, &set.search(&query)?, shown)
}

/// Takes the vector to search for from the start of the arguments.
fn take_origin(
    evaluation: &Evaluation<'_>,
    set: &VectorSet<'_>,
    args: &mut ArgumentReader<'_>,
) -> Result<Embedding<'static>, Stop> {
    let numbers = match args.accept_with::<1>("ELE") {
        Some([name]) => {
            let id = set.id_of(name)?.ok_or_else(|| Stop::error("ERR element not found in set"))?;
            set.element(id)?.embedding().numbers(set.settings())
        }
        None => take_vector(evaluation, args)?,
    };
    // As in Redis, a vector with the stored dimension counts as reduced already.
    if numbers.len() == set.settings().dim { round(set, &numbers) } else { embed(set, &numbers) }
}

/// `VLINKS key element [WITHSCORES]`: there is no graph, so the reply has one layer with the M nearest elements.
pub(crate) fn links(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let scores = match &command.args[3..] {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"WITHSCORES") => true,
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let Some((set, id)) = named_element(evaluation, command)? else { return Ok(Reply::Null) };
    let links = set.settings().links as usize;
    let mut found = set.search(&Query::new(set.element(id)?.embedding(), links + 1))?;
    found.retain(|found| found.id != id);
    found.truncate(links);
    Ok(Reply::Array(vec![reply(evaluation, &set, &found, Shown { scores, attributes: false })?]))
}

fn reply(evaluation: &Evaluation<'_>, set: &VectorSet<'_>, found: &[Found], shown: Shown) -> Result<Reply, Stop> {
    let is_map = (shown.scores || shown.attributes) && evaluation.context.meter.protocol() == ProtocolVersion::Resp3;
    let (mut flat, mut pairs, mut room) = (Vec::new(), Vec::new(), ReplyRoom::new(evaluation));
    for found in found {
        let name = name_reply(set.element(found.id)?.name(), &mut room)?;
        let mut values = Vec::new();
        if shown.scores {
            room.take(0)?;
            values.push(Reply::Double(1.0 - f64::from(found.distance()) / 2.0));
        }
        if shown.attributes {
            let attributes = set.attributes(found.id)?;
            room.take(attributes.len())?;
            values.push(attributes_reply(attributes));
        }
        if is_map {
            pairs.push((name, if values.len() == 1 { values.remove(0) } else { Reply::Array(values) }));
        } else {
            flat.push(name);
            flat.extend(values);
        }
    }
    Ok(if is_map { Reply::Map(pairs) } else { Reply::Array(flat) })
}
