//! `dstore backup list` and `dstore backup verify`: report the points in time to which a cluster can be restored, and the gaps in its
//! archived Raft logs. Neither command changes the backup store.

use std::collections::{BTreeMap, BTreeSet};

use dstore_backup::{Gap, Gaps, Manifest, RestorePoint, Store, StoreError};
use dstore_config::terminal::{complain, say};
use dstore_storage::date::time;
use indicatif::{HumanBytes, HumanCount};

use crate::progress::ProgressLine;

/// How far the archived log may lag before its missing end is reported as a gap. A short lag is normal just after a new backup.
const ARCHIVE_LAG_MS_MAX: u64 = 30_000;

/// Finds the periods that are missing from the archived Raft logs, for each cluster that has a backup in `backups`.
fn find_archive_gaps(store: &Store, backups: &[Manifest]) -> Result<Vec<Gap>, StoreError> {
    let mut all = Vec::new();
    for cluster in BTreeSet::from_iter(backups.iter().map(Manifest::cluster_id)) {
        let Gaps { checked_ms, permanent, trailing, .. } = store.find_archive_gaps(cluster)?;
        all.extend(permanent);
        if trailing.first().is_some_and(|gap| checked_ms.saturating_sub(gap.period.from_ms) > ARCHIVE_LAG_MS_MAX) {
            all.extend(trailing);
        }
    }
    Ok(all)
}

fn describe_gap(gap: &Gap) -> String {
    format!("gap from {} until {} UTC", time(gap.period.from_ms), time(gap.period.to_ms))
}

/// Prints one line for each backup.
pub(super) fn print_backups(store: &Store) -> anyhow::Result<()> {
    let names = store.list_backup_names()?;
    if names.is_empty() {
        say("there are no backups yet\n");
    }
    let mut manifests = Vec::new();
    // Defer the error for a damaged manifest, so that the backups before it are still listed.
    let read = names.iter().try_for_each(|name| store.read_manifest(name).map(|manifest| manifests.push(manifest)));
    let (archived, gaps) = match find_archive_gaps(store, &manifests) {
        Ok(gaps) => (store.archived_until_ms(&manifests), gaps),
        Err(error) => (Err(error), Vec::new()),
    };
    for (at, (name, manifest)) in names.iter().zip(&manifests).enumerate() {
        let from_ms = manifest.snapshot_time_ms();
        // Backups whose log archives end at the same time share one note in the output.
        let is_last = archived.as_ref().is_ok_and(|until| until[at] == 0 || until.get(at + 1) != Some(&until[at]));
        let partial =
            (is_last && manifest.uses_restore_points()).then(|| describe_uneven_archive_end(store, manifest)).flatten();
        let times = match archived.as_ref().map(|until| until[at]) {
            Ok(until_ms) if until_ms >= from_ms => {
                format!("restorable from {} to {} UTC", time(from_ms), time(until_ms))
            }
            Ok(_) if partial.is_some() => "only some ranges are archived after it".to_owned(),
            Ok(_) => "no log is archived after it".to_owned(),
            Err(error) => format!("the log is unreadable: {error}"),
        };
        let gap = gaps.iter().find(|gap| gap.backup == *name);
        let gap = gap.map(|gap| format!("after a {}; ", describe_gap(gap))).unwrap_or_default();
        say(&format!(
            "{name}  {} keys, {}; {gap}{times}\n",
            HumanCount(manifest.key_count()),
            HumanBytes(manifest.uncompressed_bytes())
        ));
        if let Some(end) = partial {
            complain(&format!("note: after {name}, {end}"));
        }
    }
    Ok(read?)
}

/// Builds a note for the user if the logs archived after `backup` do not end at a moment that is consistent across ranges. The note gives
/// the archive's end time and the ranges that lag. Returns `None` if the end is consistent or cannot be read.
fn describe_uneven_archive_end(store: &Store, backup: &Manifest) -> Option<String> {
    let route = store.plan_replay_until_gap(backup, u64::MAX).ok()?;
    let RestorePoint { at_ms, behind, .. } = route.last_restore_point()?;
    Some(format!("the archive goes on until {} UTC, but {}", time(*at_ms), describe_lagging_ranges(behind.as_ref()?)))
}

/// Builds a message that names the ranges whose archived logs end early. `behind` maps the id of each such range to the time at which its
/// archived log ends.
pub(super) fn describe_lagging_ranges(behind: &BTreeMap<u64, u64>) -> String {
    let ranges = Vec::from_iter(behind.keys().map(u64::to_string)).join(", ");
    match behind.values().min() {
        None => "the cluster confirms no common moment of its ranges".to_owned(),
        Some(ms) if behind.len() == 1 => format!("range {ranges} is behind since {} UTC", time(*ms)),
        Some(ms) => format!("ranges {ranges} are behind since {} UTC", time(*ms)),
    }
}

/// Checks all backup and log files for corruption. A gap in the log archive is printed, but is not an error.
pub(super) fn verify_backups_and_logs(store: &Store) -> anyhow::Result<()> {
    let names = store.list_backup_names()?;
    let manifests: Vec<Manifest> = names.iter().map(|name| store.read_manifest(name)).collect::<Result<_, _>>()?;
    let mut line = ProgressLine::new();
    let verified = store.verify_chunks_and_logs((&names, &manifests), |done, all| {
        line.show(|_| format!("{done} of {all} chunks are checked"))
    })?;
    drop(line);
    let gaps = find_archive_gaps(store, &manifests)?;
    for gap in &gaps {
        say(&format!("{}: these times can be neither restored nor undone\n", describe_gap(gap)));
    }
    let verdict = match gaps.len() {
        0 => "complete and undamaged".to_owned(),
        1 => "undamaged, but the archive has 1 gap".to_owned(),
        count => format!("undamaged, but the archive has {count} gaps"),
    };
    say(&format!(
        "{verdict}: {} in {} chunks, for {} backup{}; and {} files of the log\n",
        HumanBytes(verified.bytes),
        HumanCount(verified.chunks as u64),
        manifests.len(),
        if manifests.len() == 1 { "" } else { "s" },
        HumanCount(verified.log_files as u64)
    ));
    Ok(())
}
