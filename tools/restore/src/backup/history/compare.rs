//! [`ComparisonBudget`]: shows what each log entry has changed in a key's value, and limits how much is read for that.

use std::collections::BTreeSet;

use anyhow::ensure;
use bytes::Bytes;
use dstore_backup::{KeyChange, KeyRecords};
use dstore_storage::layout::{Generation, key};
use dstore_transfer::listing::{ChangedNames, Differences, list_differences};
use indicatif::HumanCount;

use super::value::KeyVersions;

/// A value up to this size is always read whole.
const SMALL_VALUE_BYTES_MAX: u64 = 16 << 10;
/// A larger value is never read whole, since its items would take too much memory.
const WHOLE_VALUE_BYTES_MAX: u64 = 64 << 20;
/// The total size of the other values that one history reads whole.
const BUDGET_BYTES: u64 = 1 << 30;

/// Why a change is listed without its values, although they could be read.
#[derive(Debug, thiserror::Error)]
enum NotCompared {
    #[error("the value is too large to compare")]
    TooLarge,
    #[error("this large value changes too often to compare: try a later --since")]
    OverBudget,
}

#[derive(Default)]
pub(super) struct ComparisonBudget {
    spent_bytes: u64,
}

impl ComparisonBudget {
    /// The lines that show the old and new values of a change.
    pub(super) fn describe(
        &mut self,
        change: &KeyChange,
        versions: &KeyVersions<'_>,
        records: &KeyRecords,
    ) -> Vec<String> {
        match self.compare(change, versions, records) {
            Ok(Differences { mut lines, omitted }) => {
                lines.extend((omitted > 0).then(|| format!("and {} more", HumanCount(omitted))));
                lines
            }
            Err(error) if error.is::<NotCompared>() => vec![error.to_string()],
            // The records are amid a write of several log entries.
            Err(_) => vec!["the value cannot be read at this log entry".to_owned()],
        }
    }

    fn compare(
        &mut self,
        change: &KeyChange,
        versions: &KeyVersions<'_>,
        records: &KeyRecords,
    ) -> anyhow::Result<Differences> {
        let heads = || change.before.iter().chain(&change.after).map(|state| state.head);
        ensure!(records.is_complete() || heads().all(|head| head.generation.is_none()), NotCompared::TooLarge);
        let old = change.before.as_ref().map(|state| versions.before(state));
        let new = change.after.as_ref().map(|state| versions.after(state));
        let [earlier, later] = [&change.before, &change.after].map(|state| state.as_ref()?.head.sub_records());
        let names = earlier.filter(|_| earlier == later).map(|own| move || changed_member_names(own, records));
        list_differences([old.as_ref(), new.as_ref()], names.as_ref().map(|names| names as &ChangedNames<'_>), || {
            // A string of zeros may be far longer than its records.
            let read = heads().filter(|head| old.as_ref().is_some_and(|old| old.kind == head.kind));
            self.charge(read.filter_map(|head| Some(head.chunked?.len)).fold(records.bytes() as u64, u64::max))
        })
    }

    /// Takes the cost of reading a value of this size out of the budget.
    fn charge(&mut self, bytes: u64) -> anyhow::Result<()> {
        ensure!(bytes <= WHOLE_VALUE_BYTES_MAX, NotCompared::TooLarge);
        if bytes > SMALL_VALUE_BYTES_MAX {
            ensure!(self.spent_bytes + bytes <= BUDGET_BYTES, NotCompared::OverBudget);
            self.spent_bytes += bytes;
        }
        Ok(())
    }
}

/// The names of the members that the last log entry has stored differently.
fn changed_member_names(generation: Generation, records: &KeyRecords) -> Vec<Bytes> {
    let mut names = BTreeSet::new();
    for (record_key, old) in records.replaced() {
        let sub = key::head(record_key).ok().and_then(|head| Generation::decode(&record_key[head.len()..]));
        let Some((_, place)) = sub.filter(|(own, _)| *own == generation) else { continue };
        let [old, new] = [old.as_ref(), records.current().get(record_key)].map(|record| {
            BTreeSet::from_iter(record.into_iter().flat_map(|it| dstore_kv::members_in_record(place, it)))
        });
        names.extend(old.symmetric_difference(&new).map(|(name, _)| *name));
    }
    names.into_iter().map(Bytes::copy_from_slice).collect()
}
