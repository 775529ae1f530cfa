//! The commands that read the documents of an index.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};
use dstore_search::{Documents, Error, Index};

use super::documents::StoredDocuments;
use super::{config, definitions, dictionaries};
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::stop::Stop;

/// Answers a command. `query_at` is the place of its query among the arguments behind the index.
fn answer(
    evaluation: &Evaluation<'_>,
    command: Command<'_>,
    query_at: Option<usize>,
    answer: impl Fn(&Index, &[Bytes], ProtocolVersion, &dyn Documents) -> Result<Reply, Error>,
) -> Result<Reply, Stop> {
    let (index, mut args) = (definitions::find(evaluation, command)?, command.args[2..].to_vec());
    if let Some(at) = query_at.filter(|at| *at < args.len())
        && let Some(dialect) = config::default_dialect(evaluation)?
    {
        // The client's own option comes later, and wins.
        args.splice(at + 1..at + 1, ["DIALECT".into(), dialect]);
    }
    let documents = StoredDocuments::new(evaluation, command, &index);
    let reply = documents.conclude(answer(&index, &args, evaluation.context.meter.protocol(), &documents))?;
    ReplyRoom::new(evaluation).take(reply.bytes_len())?;
    Ok(reply)
}

/// `FT.SEARCH index query [option ...]`
pub(super) fn search(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, Some(0), dstore_search::search)
}

/// `FT.AGGREGATE index query [option ...]`
pub(super) fn aggregate(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, Some(0), dstore_search::aggregate)
}

/// `FT.EXPLAIN index query [option ...]`
pub(super) fn explain(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, Some(0), dstore_search::explain)
}

/// `FT.EXPLAINCLI index query [option ...]`
pub(super) fn explain_cli(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, Some(0), dstore_search::explain_cli)
}

/// `FT.SPELLCHECK index query [option ...]`
pub(super) fn spell_check(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let dictionaries = dictionaries::named_in(evaluation, &command.args[3..])?;
    answer(evaluation, command, Some(0), |index, args, protocol, documents| {
        dstore_search::spell_check(index, args, protocol, documents, &dictionaries)
    })
}

/// `FT.PROFILE index SEARCH|AGGREGATE [LIMITED] QUERY query [option ...]`
pub(super) fn profile(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let word_at = command.args[2..].iter().position(|arg| arg.eq_ignore_ascii_case(b"QUERY"));
    answer(evaluation, command, word_at.map(|at| at + 1), dstore_search::profile)
}

/// `FT.INFO index`
pub(super) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, None, dstore_search::info)
}

/// `FT.TAGVALS index field`
pub(super) fn tag_values(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    answer(evaluation, command, None, dstore_search::tag_values)
}
