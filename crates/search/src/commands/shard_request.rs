//! A *survey* is a shard request: it runs a command over one range's part of an index. The coordinator merges the partial results; see
//! [`Documents::exchange`].

use bytes::Bytes;
use dstore_resp::CommandId;
use prost::Message as _;

use crate::documents::Documents;
use crate::error::{Error, refuse};
use crate::findings::Findings;
use crate::index::Index;
use crate::matches::{indexed_keys, list_matches};
use crate::{aggregate, hybrid, info, profile, search, spelling};

/// Computes a command's partial result over `documents`. Their scoring statistics go to [`Documents::exchange`]; `has_sums` says whether that call
/// returns the statistics of the whole index.
///
/// # Errors
///
/// As the command itself.
pub fn survey(
    command: CommandId,
    index: &Index,
    args: &[Bytes],
    has_sums: bool,
    documents: &dyn Documents,
) -> Result<Findings, Error> {
    if command == CommandId::FtProfile {
        let ((command, args), counted) = (profile::profiled(args)?, profile::Counted::new(documents));
        let findings = survey(command, index, args, has_sums, &counted)?;
        return Ok(Findings { vectors: counted.vectors(), ..findings });
    }
    let findings = match command {
        CommandId::FtSearch => search::shortlist(index, args, has_sums, documents)?,
        CommandId::FtHybrid => hybrid::shortlist(index, args, has_sums, documents)?,
        CommandId::FtAggregate => {
            let (query, with_scores) = aggregate::query_of(index, args, documents)?;
            list_matches(index, &query, with_scores, documents)?
        }
        CommandId::FtSpellCheck => spelling::count_similar(index, args, documents).map(|()| Findings::default())?,
        CommandId::FtInfo => Findings::of([info::Census::take(index, documents)?.encode_to_vec().into()]),
        CommandId::FtTagVals => Findings::of(info::tags(index, args, documents)?),
        CommandId::FtDrop | CommandId::FtDropIndex => Findings::of(indexed_keys(index, documents)?),
        _ => return refuse("ERR the command reads no index"),
    };
    Ok(Findings { segments: documents.segments()?.len() as u32, ..findings })
}
