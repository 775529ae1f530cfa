//! Collects what the ranges on other nodes add to a search. See `docs/internals/search-across-ranges.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_resp::{CommandId, resolve};
use dstore_search::{Budget, CorpusStatistics, PartialResult, RowPage};
use prost::Message as _;

use super::reader::Reader;
use crate::eval::error::ViewError;
use crate::eval::own_error::OwnError;
use crate::eval::remote::{RemoteRanges, ShardRequest};
use crate::eval::stop::Stop;

/// The most bytes of a shard request, and of the counts in its answer. Beyond that, the search fetches the documents.
pub(super) const SHARD_REQUEST_BYTES_MAX: usize = 2 << 20;

/// The ranges to ask, by their first keys. Each has the keys that the view has changed there.
pub(super) type RemoteShards = BTreeMap<Bytes, Vec<Vec<u8>>>;

/// Names a fetched answer with rows of an aggregation. The answers may exceed memory, so the view keeps them until they are read.
#[derive(prost::Message)]
struct RowsAddress {
    #[prost(bytes = "bytes", tag = 1)]
    range_start: Bytes,
    #[prost(message, required, tag = 2)]
    shard_request: ShardRequest,
}

/// The partial results of all these ranges, with counts that include the `own` ones. None if a range declines.
pub(super) fn collect(
    reader: &Reader<'_, '_>,
    remote: &dyn RemoteRanges,
    ranges: &RemoteShards,
    mut shard_request: ShardRequest,
    own: CorpusStatistics,
) -> Result<Option<PartialResult>, Stop> {
    let may_aggregate =
        resolve(&shard_request.args).is_ok_and(|spec| matches!(spec.id, CommandId::FtAggregate | CommandId::FtProfile));
    if may_aggregate {
        shard_request.page = Some(RowPage::default());
    }
    let Some(mut first) = ask_all(reader, remote, ranges, &shard_request)? else { return Ok(None) };
    first.counts.add(own);
    // If one range orders ties by key, the shortlists of the others may lack matches of the page.
    let changes_order = first.ties_by_key && !shard_request.ties_by_key;
    if !first.needs_sums && !changes_order {
        return Ok(Some(first));
    }
    shard_request.ties_by_key |= changes_order;
    shard_request.sums = first.needs_sums.then(|| first.counts.clone());
    let second = ask_all(reader, remote, ranges, &shard_request)?;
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
        // A stack, with the page of the lowest keys on top.
        let mut pages = vec![shard_request.page.clone()];
        while let Some(page) = pages.pop() {
            let is_first_page = page == shard_request.page;
            let mut shard_request = ShardRequest { left_out: changed.clone(), page, ..shard_request.clone() };
            is_complete &= loop {
                let shard_request_bytes = shard_request.encoded_len();
                if shard_request_bytes > SHARD_REQUEST_BYTES_MAX {
                    return Ok(None);
                }
                reader.evaluation.spend(shard_request_bytes)?;
                let Some(answer) = remote.ask(start, shard_request.clone())? else { break false };
                if answer.partial_result.is_none() && shard_request.digest.take().is_some() {
                    shard_request.definition = reader.index.encode().into();
                    continue;
                }
                let Some(mut partial_result) = answer.partial_result else { return Ok(None) };
                let Some(further) = further_pages(&shard_request, &partial_result.page_bounds) else { return Ok(None) };
                pages.extend(further.into_iter().rev().map(Some));
                if !std::mem::take(&mut partial_result.rows).is_empty() {
                    reader.conclude(reader.hold(start.len() + shard_request_bytes))?;
                    let address = RowsAddress { range_start: start.clone(), shard_request: shard_request.clone() };
                    all.row_pages.push(address.encode_to_vec().into());
                    // A slice of the answer would keep its rows in memory.
                    partial_result.items = partial_result.items.iter().map(|key| Bytes::copy_from_slice(key)).collect();
                }
                if !is_first_page {
                    partial_result.segments = 0;
                }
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
    }
    if is_complete { Ok(Some(all)) } else { Err(ViewError::NotHere.into()) }
}

/// The pages between the `bounds` of an answer. None if they do not advance, so that asking for them might never end.
fn further_pages(asked: &ShardRequest, bounds: &[Bytes]) -> Option<Vec<RowPage>> {
    let page = |pair: &[Bytes]| {
        let [from, until] = [&pair[0], &pair[1]].map(|key| Bytes::copy_from_slice(key));
        (asked.page.as_ref()?.from < from).then_some(RowPage { from, until: Some(until), bytes_max: 0 })
    };
    bounds.windows(2).map(page).collect()
}

/// Reads the rows at an address that [`collect`] has returned.
pub(super) fn read_rows(reader: &Reader<'_, '_>, address: &Bytes) -> Result<Bytes, Stop> {
    let (Ok(address), Some(remote)) = (RowsAddress::decode(address.clone()), reader.evaluation.view.remote()) else {
        return Err(Stop::from(OwnError::Bug));
    };
    let answer = remote.ask(&address.range_start, address.shard_request)?;
    let rows = answer.and_then(|answer| answer.partial_result).ok_or(ViewError::NotHere)?.rows;
    reader.evaluation.spend(rows.len())?;
    Ok(rows)
}
