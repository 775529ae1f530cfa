//! Runs a search command on one shard: the documents of an index that lie in one key range. The node that coordinates the search sends such
//! a *shard request* to each remote shard and merges the results; see [`Documents::exchange`].

use bytes::Bytes;
use dstore_resp::CommandId;
use prost::Message as _;

use crate::collector::partial_result::{PartialResult, RowPage};
use crate::commands::{aggregate, hybrid, info, profile, search, spelling};
use crate::documents::Documents;
use crate::error::{Error, refuse};
use crate::execute::indexed_keys;
use crate::index::IndexDefinition;

/// Runs a search command on the `documents` of one key range, and returns a partial result for the coordinating node to merge. The command
/// reports this range's scoring statistics through [`Documents::exchange`]. Set `has_global_stats` if `exchange` answers with the
/// statistics of the whole index. Without a `page`, an aggregation only lists the keys of its matches.
///
/// # Errors
///
/// If the command reads no index, if its arguments are invalid, or if the work or memory budget runs out.
pub fn execute_shard_request(
    command: CommandId,
    index: &IndexDefinition,
    args: &[Bytes],
    has_global_stats: bool,
    page: Option<&RowPage>,
    documents: &dyn Documents,
) -> Result<PartialResult, Error> {
    if command == CommandId::FtProfile {
        let ((command, args), counted) = (profile::profiled_command(args)?, profile::ProfiledDocuments::new(documents));
        let partial_result = execute_shard_request(command, index, args, has_global_stats, page, &counted)?;
        return Ok(PartialResult { vectors: counted.vector_search_stats(), ..partial_result });
    }
    let partial_result = match command {
        CommandId::FtSearch => search::shard_top_keys(index, args, has_global_stats, documents)?,
        CommandId::FtHybrid => hybrid::shard_top_keys(index, args, has_global_stats, documents)?,
        CommandId::FtAggregate => aggregate::aggregate_shard(index, args, page, documents)?,
        CommandId::FtSpellCheck => {
            spelling::report_similar_term_counts(index, args, documents).map(|()| PartialResult::default())?
        }
        CommandId::FtInfo => {
            PartialResult::from_items([info::IndexStats::collect(index, documents)?.encode_to_vec().into()])
        }
        CommandId::FtTagVals => PartialResult::from_items(info::collect_distinct_tags(index, args, documents)?),
        CommandId::FtDrop | CommandId::FtDropIndex => PartialResult::from_items(indexed_keys(index, documents)?),
        _ => return refuse("ERR the command reads no index"),
    };
    let orders_ties =
        command == CommandId::FtSearch || (command == CommandId::FtAggregate && aggregate::sorts_matches(args));
    let ties_by_key = orders_ties && documents.orders_ties_by_key();
    Ok(PartialResult { segments: documents.segments()?.len() as u32, ties_by_key, ..partial_result })
}
