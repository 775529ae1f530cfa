//! Collects what the ranges on other nodes add to a search. See `docs/internals/search-across-ranges.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_search::{Budget, Counts, Findings};
use prost::Message as _;

use super::reader::Reader;
use crate::eval::error::ViewError;
use crate::eval::remote::{RemoteRanges, Survey};
use crate::eval::stop::Stop;

/// The most bytes of a survey, and of the counts in its answer. Beyond that, the search fetches the documents.
pub(super) const SURVEY_BYTES_MAX: usize = 2 << 20;

/// The ranges to ask, by their first keys. Each has the keys that the view has changed there.
pub(super) type Surveyed = BTreeMap<Bytes, Vec<Vec<u8>>>;

/// The findings of all these ranges, with counts that include the `own` ones. None if a range declines.
pub(super) fn collect(
    reader: &Reader<'_, '_>,
    remote: &dyn RemoteRanges,
    ranges: &Surveyed,
    survey: Survey,
    own: Counts,
) -> Result<Option<Findings>, Stop> {
    let Some(mut first) = ask_all(reader, remote, ranges, &survey)? else { return Ok(None) };
    first.counts.add(own);
    if !first.needs_sums {
        return Ok(Some(first));
    }
    let second = ask_all(reader, remote, ranges, &Survey { sums: Some(first.counts.clone()), ..survey })?;
    Ok(second.map(|second| Findings { counts: first.counts, ..second }))
}

/// Goes on behind a missing answer, so that all ranges are asked in one round.
fn ask_all(
    reader: &Reader<'_, '_>,
    remote: &dyn RemoteRanges,
    ranges: &Surveyed,
    survey: &Survey,
) -> Result<Option<Findings>, Stop> {
    let (mut all, mut is_complete) = (Findings::default(), true);
    for (start, changed) in ranges {
        let mut survey = Survey { left_out: changed.clone(), ..survey.clone() };
        let survey_bytes = survey.encoded_len();
        if survey_bytes > SURVEY_BYTES_MAX {
            return Ok(None);
        }
        is_complete &= loop {
            reader.evaluation.spend(survey_bytes)?;
            let Some(answer) = remote.ask(start, survey.clone())? else { break false };
            let Some(findings) = answer.findings else { return Ok(None) };
            let (count, bytes) = (findings.items.len(), findings.encoded_len());
            reader.evaluation.spend(bytes)?;
            reader.conclude(reader.hold(bytes + count * size_of::<Bytes>()))?;
            // The ranges must log the time, as if this evaluation had met the expired key itself.
            reader.evaluation.has_passed(answer.met_expired.then_some(0))?;
            all.append(findings);
            survey.listed += count as u64;
            if !answer.has_more || count == 0 {
                break true;
            }
        };
    }
    if is_complete { Ok(Some(all)) } else { Err(ViewError::NotHere.into()) }
}
