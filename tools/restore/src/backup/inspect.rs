//! `dstore backup list` and `dstore backup verify`: report the points in time to which a cluster can be restored, and the gaps in its
//! archived Raft logs. Neither command changes the backup store.

use std::collections::{BTreeMap, BTreeSet};

use dstore_backup::{ArchiveEndCheck, Gap, Gaps, Manifest, RestorePoint, Store, StoreError};
use dstore_client::outcome::Outcome;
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

pub(super) fn describe_gap(gap: &Gap) -> String {
    format!("gap from {} until {} UTC", time(gap.period.from_ms), time(gap.period.to_ms))
}

/// The backups of a store whose manifests can be read, and the others with the reason.
#[derive(Default)]
struct Backups {
    names: Vec<String>,
    manifests: Vec<Manifest>,
    unreadable: Vec<(String, StoreError)>,
}

impl Backups {
    fn read(store: &Store) -> Result<Backups, StoreError> {
        let mut all = Backups::default();
        for name in store.list_backup_names()? {
            match store.read_manifest(&name) {
                Ok(manifest) => {
                    all.names.push(name);
                    all.manifests.push(manifest);
                }
                // It was removed after the listing.
                Err(StoreError::NoBackup { .. }) => {}
                Err(error @ (StoreError::Damaged { .. } | StoreError::Cold { .. })) => {
                    all.unreadable.push((name, error))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// Finds what the archives after these backups lack.
    fn survey_archives(&self, store: &Store) -> Result<ArchiveSurvey, StoreError> {
        let archived = store.backups_with_archive(&self.names, &self.manifests)?;
        let ends = store.check_archive_ends(&archived)?;
        let newest = BTreeMap::from_iter(archived.iter().map(|backup| (backup.cluster_id(), backup)));
        let mut behind = Vec::new();
        for backup in newest.into_values() {
            let ranges = last_restore_point(store, backup)?.and_then(|point| point.behind);
            behind.extend(ranges.as_ref().filter(|ranges| !ranges.is_empty()).map(describe_lagging_ranges));
        }
        Ok(ArchiveSurvey { ends, gaps: find_archive_gaps(store, &self.manifests)?, behind })
    }
}

/// What the archives of a store lack.
#[derive(Default)]
struct ArchiveSurvey {
    ends: ArchiveEndCheck,
    gaps: Vec<Gap>,
    /// For each cluster whose archive ends without some ranges, a text that names them.
    behind: Vec<String>,
}

impl ArchiveSurvey {
    fn outcome(&self, allows_gap: bool) -> Outcome {
        let losses = self.ends.losses.iter().map(ToString::to_string);
        let gaps = self.gaps.iter().map(|gap| format!("the archive has a {}", describe_gap(gap)));
        let behind = self.behind.iter().map(|ranges| format!("at the archive's end, {ranges}"));
        let mut outcome = Outcome::complete();
        for what in losses.chain(gaps).chain(behind) {
            outcome.lacks_unless_accepted(what, "--allow-gap", allows_gap);
        }
        outcome
    }
}

/// Prints one line for each backup. The outcome lacks the damaged backups, and the writes that are missing from the archives.
pub(super) fn print_backups(store: &Store, allows_gap: bool) -> anyhow::Result<Outcome> {
    let backups = Backups::read(store)?;
    let Backups { names, manifests, unreadable } = &backups;
    if names.is_empty() && unreadable.is_empty() {
        say("there are no backups yet\n");
    }
    let (archived, survey) = match backups.survey_archives(store) {
        Ok(survey) => (store.archived_until_ms(manifests), survey),
        Err(error) => (Err(error), ArchiveSurvey::default()),
    };
    let has_several_clusters = manifests.iter().any(|manifest| manifest.cluster_id() != manifests[0].cluster_id());
    let mut lines = BTreeMap::from_iter(unreadable.iter().map(|(name, error)| (name, error.to_string())));
    let mut notes = Vec::new();
    for (at, (name, manifest)) in names.iter().zip(manifests).enumerate() {
        let from_ms = manifest.snapshot_time_ms();
        // Backups whose log archives end at the same time share one note in the output.
        let is_last = archived.as_ref().is_ok_and(|until| until[at] == 0 || until.get(at + 1) != Some(&until[at]));
        let partial = is_last.then(|| describe_uneven_archive_end(store, manifest)).flatten();
        let times = match archived.as_ref().map(|until| until[at]) {
            Ok(until_ms) if until_ms >= from_ms => {
                format!("restorable from {} to {} UTC", time(from_ms), time(until_ms))
            }
            Ok(_) if partial.is_some() => "only some ranges are archived after it".to_owned(),
            Ok(_) => "no log is archived after it".to_owned(),
            Err(error) => format!("the log is unreadable: {error}"),
        };
        let gap = survey.gaps.iter().find(|gap| gap.backup == *name);
        let gap = gap.map(|gap| format!("after a {}; ", describe_gap(gap))).unwrap_or_default();
        let cluster = if has_several_clusters { format!("cluster {}, ", manifest.cluster_id()) } else { String::new() };
        let (keys, bytes) = (HumanCount(manifest.key_count()), HumanBytes(manifest.uncompressed_bytes()));
        lines.insert(name, format!("{cluster}{keys} keys, {bytes}; {gap}{times}"));
        notes.extend(partial.map(|end| format!("note: after {name}, {end}")));
    }
    for (name, line) in lines {
        say(&format!("{name}  {line}\n"));
    }
    for note in notes {
        complain(&note);
    }
    let mut outcome = survey.outcome(allows_gap);
    // A manifest in cold storage is not missing, and its line says how to get it.
    let damaged = unreadable.iter().map(|(_, error)| error).filter(|error| !matches!(error, StoreError::Cold { .. }));
    for error in damaged.chain(archived.as_ref().err()) {
        outcome.lacks(error.to_string());
    }
    Ok(outcome)
}

/// Builds a note for the user if the logs archived after `backup` do not end at a moment that is consistent across ranges. The note gives
/// the archive's end time and the ranges that lag. Returns `None` if the end is consistent or cannot be read.
fn describe_uneven_archive_end(store: &Store, backup: &Manifest) -> Option<String> {
    let RestorePoint { at_ms, behind, .. } = last_restore_point(store, backup).ok()??;
    Some(format!("the archive goes on until {} UTC, but {}", time(at_ms), describe_lagging_ranges(&behind?)))
}

/// The restore point at which the archive after `backup` ends. The archive of an unsplit cluster has none.
fn last_restore_point(store: &Store, backup: &Manifest) -> Result<Option<RestorePoint>, StoreError> {
    let next = store.continuation(backup, u64::MAX)?;
    let start = next.as_ref().unwrap_or(backup);
    if !start.uses_restore_points() {
        return Ok(None);
    }
    Ok(store.plan_replay_until_gap(start, u64::MAX)?.last_restore_point().cloned())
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

/// Checks all backup and log files for corruption, and the archives for gaps and lost ends.
pub(super) fn verify_backups_and_logs(store: &Store, allows_gap: bool) -> anyhow::Result<Outcome> {
    let backups = Backups::read(store)?;
    let Backups { names, manifests, unreadable } = &backups;
    // The survey comes first, since a running archiver may begin a new archive during the long check.
    let survey = backups.survey_archives(store)?;
    let mut line = ProgressLine::new();
    let verified = store.verify_chunks_and_logs((names, manifests), |done, all| {
        line.show(|_| format!("{done} of {all} chunks are checked"))
    })?;
    drop(line);
    for gap in &survey.gaps {
        say(&format!("{}: these times can be neither restored nor undone\n", describe_gap(gap)));
    }
    let verdict = match survey.gaps.len() {
        _ if manifests.is_empty() || !unreadable.is_empty() || !survey.ends.losses.is_empty() => {
            "incomplete".to_owned()
        }
        0 if !survey.behind.is_empty() => "undamaged, but some ranges are behind".to_owned(),
        0 if survey.ends.is_unknown => "undamaged".to_owned(),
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
    if survey.ends.is_unknown {
        say(
            "cannot tell whether the archive has lost its last files: the release that wrote them did not record its end\n",
        );
    }
    let mut outcome = survey.outcome(allows_gap);
    if manifests.is_empty() && unreadable.is_empty() {
        outcome.lacks(format!("there is no backup in {}", store.location()));
    }
    for (name, error) in unreadable {
        outcome.lacks(format!("the backup {name} was not checked: {error}"));
    }
    Ok(outcome)
}
