//! [`transfer`]: gives a series another key, with its labels and links.

use bytes::Bytes;
use dstore_storage::layout::key;

use super::{Series, decode_head, index, labels_in};
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;

/// What becomes of the rules and the source of a series that gets another key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    /// It loses them: COPY and MOVE.
    Dropped,
    /// The other series follow it: RENAME.
    Renamed,
    /// The other series move with it: SWAPDB.
    Kept,
}

/// Copies the series in `from` to `to`, with its expiry.
pub(crate) fn transfer(evaluation: &mut Evaluation<'_>, from: &Slot, to: Slot, links: Links) -> Result<(), Stop> {
    evaluation.check_key(&to)?;
    let (mut header, samples) = decode_head(evaluation, from.live().expect("the caller has looked"))?;
    index::update(evaluation, &to, &labels_in(&header, &samples.records)?)?;
    if header.has_labels && links != Links::Kept {
        index::collect_garbage(evaluation, &name_of(&to)?)?;
    }
    let version = evaluation.next_version();
    let samples = samples.copy_to(to.data_key(), version, header.has_freed_buckets)?;
    if links == Links::Dropped {
        (header.source, header.rules) = (None, Vec::new());
    }
    let (name, expires_at_ms) = (name_of(from)?, from.expires_at_ms());
    let mut series =
        Series { name, slot: to, expires_at_ms, header, samples, version: Some(version), is_changed: true };
    // A link that has ended must not count again under the new name.
    if links == Links::Renamed && !std::mem::take(&mut series.header.is_restored) {
        series.drop_broken_links(evaluation)?;
    }
    let old_name = std::mem::replace(&mut series.name, name_of(&series.slot)?);
    if links == Links::Renamed {
        redirect_links(evaluation, &series, &old_name)?;
    }
    series.store(evaluation)
}

pub(super) fn name_of(slot: &Slot) -> Result<Bytes, Stop> {
    Ok(key::decode(slot.data_key()).map_err(|error| ViewError::corrupt(slot.data_key(), error))?.key.into())
}

/// Tells the source and the destinations of a series its new name.
fn redirect_links(evaluation: &mut Evaluation<'_>, series: &Series<'_>, old_name: &[u8]) -> Result<(), Stop> {
    let mut partners =
        Vec::from_iter(series.header.rules.iter().map(|rule| &rule.destination).chain(&series.header.source));
    partners.sort_unstable();
    partners.dedup();
    for name in partners.into_iter().filter(|name| **name != series.name && *name != old_name) {
        let Some(mut partner) = Series::find(evaluation, name)? else { continue };
        let header = &mut partner.header;
        if header.rules.iter().any(|rule| rule.destination == old_name) {
            header.rules.retain(|rule| rule.destination != series.name);
        }
        for link in header.rules.iter_mut().map(|rule| &mut rule.destination).chain(&mut header.source) {
            if link == old_name {
                (*link, partner.is_changed) = (series.name.to_vec(), true);
            }
        }
        partner.header.check_size()?;
        partner.store(evaluation)?;
    }
    Ok(())
}
