//! The commands that read the documents of an index.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_resp::{CommandId, ProtocolVersion, Reply, resolve};
use dstore_search::{Documents, Error, IndexDefinition, PartialResult, RowPage, SegmentCache};
use prost::Message as _;

use super::contents::{Role, Share};
use super::documents::StoredDocuments;
use super::reader::Reader;
use super::rights::Rights;
use super::shard_requests::SHARD_REQUEST_BYTES_MAX;
use super::{config, definitions, dictionaries};
use crate::eval::context::Context;
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::remote::{ShardRequest, ShardResponse};
use crate::eval::stop::Stop;
use crate::eval::view::{Metered, View};

/// Answers a command.
fn answer(
    evaluation: &Evaluation<'_>,
    command: Command<'_>,
    answer: impl Fn(&IndexDefinition, &[Bytes], ProtocolVersion, &dyn Documents) -> Result<Reply, Error>,
) -> Result<Reply, Stop> {
    let (index, args) = (definitions::find(evaluation, command)?, config::with_default_options(evaluation, command)?);
    let reply = StoredDocuments::run(evaluation, Command { args: &args, ..command }, &index, |documents| {
        answer(&index, &args[2..], evaluation.context.meter.protocol(), documents)
    })?;
    ReplyRoom::new(evaluation).take(reply.bytes_len())?;
    Ok(reply)
}

/// The definition that a shard request names or carries, if it is known or valid.
fn index_of(
    ShardRequest { digest, definition, .. }: &ShardRequest,
    cache: &SegmentCache,
) -> Option<Arc<IndexDefinition>> {
    match digest {
        Some(digest) => IndexDefinition::find_cached(digest, cache),
        // A copy, so that the cache does not keep the whole message.
        None => IndexDefinition::decode_cached(&Bytes::copy_from_slice(definition), cache, || Ok(())).ok(),
    }
}

/// Answers a shard request for the range with this span, with about `listed_bytes_max` of items. The caller sets the time, and finds the first deadline.
///
/// # Errors
/// If the view fails. An invalid shard request is declined, and so is one that exceeds the meter.
pub fn answer_shard_request(
    shard_request: ShardRequest,
    span: Range<Bytes>,
    listed_bytes_max: usize,
    view: &dyn View,
    mut context: Context<'_>,
) -> Result<ShardResponse, ViewError> {
    let index = index_of(&shard_request, &context.state.segments);
    let ShardRequest { args, user, left_out, sums, listed, page, has_segment_format_3, ties_by_key, .. } =
        shard_request;
    if !has_segment_format_3 {
        return Ok(ShardResponse::default());
    }
    let page = page.map(|page| RowPage { bytes_max: listed_bytes_max as u64, ..page });
    let (Some(Ok(spec)), Some(index)) = ((args.len() >= 2).then(|| resolve(&args)), index) else {
        return Ok(ShardResponse::default());
    };
    let view = Metered { view, meter: context.meter };
    let evaluation = Evaluation::new(&view, context.borrowed());
    let share = Share { span, left_out: left_out.into_iter().collect(), sums, counts: Default::default(), ties_by_key };
    let rights = Rights::from_record(user.as_ref(), Command { spec, args: &args });
    let documents = StoredDocuments::in_role(Role::Answers(&share), Reader::new(&evaluation, &index), rights);
    let found = dstore_search::execute_shard_request(
        spec.id,
        &index,
        &args[2..],
        share.sums.is_some(),
        page.as_ref(),
        &documents,
    );
    let found = match documents.conclude(found) {
        Ok(found) => found,
        Err(Stop::View(ViewError::TooMuch) | Stop::Reply(_) | Stop::Own(..) | Stop::NeedsTime) => {
            return Ok(ShardResponse::default());
        }
        Err(Stop::View(error)) => return Err(error),
    };
    let mut partial_result = if listed == 0 {
        PartialResult { counts: share.counts.take(), items: Vec::new(), ..found }
    } else {
        PartialResult::default()
    };
    let (mut rest, mut bytes) = (found.items.into_iter().skip(listed as usize), 0);
    while bytes < listed_bytes_max
        && let Some(item) = rest.next()
    {
        bytes += item.len() + 2;
        partial_result.items.push(item);
    }
    Ok(ShardResponse {
        partial_result: Some(partial_result)
            .filter(|partial_result| partial_result.encoded_len() <= listed_bytes_max + SHARD_REQUEST_BYTES_MAX),
        has_more: rest.next().is_some(),
        met_expired: evaluation.met_expired(),
        first_deadline_ms: None,
        lists_documents: matches!(
            spec.id,
            CommandId::FtSearch | CommandId::FtAggregate | CommandId::FtHybrid | CommandId::FtProfile
        ),
    })
}

/// `FT.SEARCH index query [option ...]`
pub(super) fn search(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, dstore_search::search)
}

/// `FT.AGGREGATE index query [option ...]`
pub(super) fn aggregate(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let context = &evaluation.context;
    answer(evaluation, command, |index, args, protocol, documents| {
        let spool = context.meter.new_spool();
        dstore_search::aggregate_with_spool(index, args, protocol, documents, spool)
    })
}

/// `FT.HYBRID index SEARCH query VSIM field vector [option ...]`. It has its own default dialect.
pub(super) fn hybrid(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, dstore_search::hybrid)
}

/// `FT.EXPLAIN index query [option ...]`
pub(super) fn explain(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, dstore_search::explain)
}

/// `FT.EXPLAINCLI index query [option ...]`
pub(super) fn explain_cli(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, dstore_search::explain_cli)
}

/// `FT.SPELLCHECK index query [option ...]`
pub(super) fn spell_check(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let dictionaries = dictionaries::named_in(evaluation, command)?;
    answer(evaluation, command, |index, args, protocol, documents| {
        dstore_search::spell_check(index, args, protocol, documents, &dictionaries)
    })
}

/// `FT.PROFILE index SEARCH|AGGREGATE|HYBRID [LIMITED] QUERY query [option ...]`
pub(super) fn profile(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, dstore_search::profile)
}

/// `FT.INFO index`
pub(super) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, dstore_search::info)
}

/// `FT.TAGVALS index field`
pub(super) fn tag_values(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, dstore_search::tag_values)
}
