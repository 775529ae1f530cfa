//! Collects what the ranges on other nodes add to a search. See `docs/internals/search-across-ranges.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_search::{Budget, CorpusStatistics, PartialResult};
use prost::Message as _;

use super::reader::Reader;
use crate::eval::error::ViewError;
use crate::eval::remote::{RemoteRanges, ShardRequest};
use crate::eval::stop::Stop;

/// The most bytes of a shard request, and of the counts in its answer. Beyond that, the search fetches the documents.
pub(super) const SHARD_REQUEST_BYTES_MAX: usize = 2 << 20;

/// The ranges to ask, by their first keys. Each has the keys that the view has changed there.
pub(super) type RemoteShards = BTreeMap<Bytes, Vec<Vec<u8>>>;

/// The partial results of all these ranges, with counts that include the `own` ones. None if a range declines.
pub(super) fn collect(
    reader: &Reader<'_, '_>,
    remote: &dyn RemoteRanges,
    ranges: &RemoteShards,
    shard_request: ShardRequest,
    own: CorpusStatistics,
) -> Result<Option<PartialResult>, Stop> {
    let Some(mut first) = ask_all(reader, remote, ranges, &shard_request)? else { return Ok(None) };
    first.counts.add(own);
    if !first.needs_sums {
        return Ok(Some(first));
    }
    let second = ask_all(reader, remote, ranges, &ShardRequest { sums: Some(first.counts.clone()), ..shard_request })?;
    Ok(second.map(|second| PartialResult { counts: first.counts, ..second }))
}

/// Goes on behind a missing answer, so that all ranges are asked in one round.
fn ask_all(
    reader: &Reader<'_, '_>,
    remote: &dyn RemoteRanges,
    ranges: &RemoteShards,
    shard_request: &ShardRequest,
) -> Result<Option<PartialResult>, Stop> {
    let (mut all, mut is_complete) = (PartialResult::default(), true);
    for (start, changed) in ranges {
        let mut shard_request = ShardRequest { left_out: changed.clone(), ..shard_request.clone() };
        let shard_request_bytes = shard_request.encoded_len();
        if shard_request_bytes > SHARD_REQUEST_BYTES_MAX {
            return Ok(None);
        }
        is_complete &= loop {
            reader.evaluation.spend(shard_request_bytes)?;
            let Some(answer) = remote.ask(start, shard_request.clone())? else { break false };
            let Some(partial_result) = answer.partial_result else { return Ok(None) };
            let (count, bytes) = (partial_result.items.len(), partial_result.encoded_len());
            reader.evaluation.spend(bytes)?;
            reader.conclude(reader.hold(bytes + count * size_of::<Bytes>()))?;
            // The ranges must log the time, as if this evaluation had met the expired key itself.
            reader.evaluation.has_passed(answer.met_expired.then_some(0))?;
            all.append(partial_result);
            shard_request.listed += count as u64;
            if !answer.has_more || count == 0 {
                break true;
            }
        };
    }
    if is_complete { Ok(Some(all)) } else { Err(ViewError::NotHere.into()) }
}
