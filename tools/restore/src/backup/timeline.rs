//! `dstore backup events`: searches the log archive for mass deletions and removed definitions, and prints the `dstore undo` commands that revert them. It asks the
//! cluster only if the user names a node, or no place.

use std::ffi::{OsStr, OsString};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStringExt;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use dstore_backup::{DefinitionRemoval, DeletedKeys, DeletionBurst, Event, EventFilter, Period, Store, StoreLocation};
use dstore_client::outcome::Outcome;
use dstore_config::shell;
use dstore_config::terminal::say;
use dstore_storage::date::time;
use dstore_storage::layout::Stamp;
use dstore_transfer::command::quote_truncated;
use indicatif::HumanCount;

use crate::archive_access::{ArchiveAccess, archived_by_ms};
use crate::archive_losses::{ArchiveEnd, ArchiveLosses};
use crate::archive_wait::{STALE_ARCHIVE_MS, local_time_ms, wait_for_time};
use crate::cluster_choice::{ClusterArg, ClusterChoice};
use crate::definition_name::{DefinitionKind, DefinitionName};
use crate::progress::ProgressLine;
use crate::restore::TimestampCutoff;

/// The description of an event names at most this many definitions. Its command names all.
const NAMES_SHOWN_MAX: usize = 5;
/// A large FT.DROPINDEX DD removes its index after its documents. An index that goes within this time after a burst is restored with it.
const INDEX_DROP_DELAY_MS_MAX: u64 = 1000;
/// Other keys may match the pattern of a burst. Merging them would bring back the elements that applications have removed since.
const MERGE_RECREATED: &str = " --merge=recreated";
/// A pattern for exactly the zero byte, which a command-line argument cannot hold.
const ZERO_BYTE_PATTERN: &[u8] = b"[^\x01-\x7f\x80-\xff]";

/// Which part of which archive to read.
#[derive(Args)]
pub(super) struct ArchiveSelection {
    /// Begin at this time, in UTC unless it has an offset; or this long ago, such as 30m or 2h [default: at the oldest backup]
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    since: Option<TimestampCutoff>,

    /// End at this time, or this long ago [default: at the end of the archive]
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    until: Option<TimestampCutoff>,

    #[command(flatten)]
    access: ArchiveAccess,

    #[command(flatten)]
    choice: ClusterArg,

    #[command(flatten)]
    losses: ArchiveLosses,

    /// The start of each printed command. It is set when the archive is opened.
    #[arg(skip)]
    undo_command: String,
    /// The time up to which the requested period may have writes. It is set when the archive is opened.
    #[arg(skip)]
    needed_ms: u64,
    /// The cluster whose archive is searched. It is set when the archive is opened.
    #[arg(skip)]
    pub(super) cluster_id: String,
    /// Whether a reset of that cluster's time has ended the archive. It is set when the archive is opened.
    #[arg(skip)]
    has_ended_at_reset: bool,
}

// The arguments `[PLACE] KEY`. If clap knew that the first is optional, it would take it for the key when a flag follows it.
#[derive(Args)]
pub(super) struct PlaceAndKey {
    /// Directory or s3://BUCKET/PREFIX with backups [default: the cluster's backup_to]. If no KEY follows, this is the key
    #[arg(value_name = "PLACE")]
    first: OsString,

    /// The name of the key, as it is, or with the escapes that the tools print, such as \x00
    #[arg(value_name = "KEY")]
    second: Option<OsString>,
}

impl PlaceAndKey {
    pub(super) fn place(&self) -> anyhow::Result<Option<StoreLocation>> {
        let place = self.second.as_ref().map(|_| self.first.to_string_lossy().parse());
        place.transpose().map_err(|why: String| anyhow!(why))
    }

    pub(super) fn key(&self) -> &OsStr {
        self.second.as_ref().unwrap_or(&self.first)
    }
}

#[derive(Args)]
pub(super) struct ListEvents {
    /// Directory or s3://BUCKET/PREFIX with backups [default: the cluster's backup_to]
    place: Option<StoreLocation>,

    #[command(flatten)]
    archive: ArchiveSelection,

    /// Only this database
    #[arg(long, value_name = "N")]
    db: Option<u8>,

    /// Only the deletions of keys that match this pattern, as for SCAN; and all flushes
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<OsString>,

    /// The size of the smallest burst that is listed
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    min_keys: u32,
}

fn parse_time_or_age(text: &str) -> Result<TimestampCutoff, String> {
    match text.parse::<dstore_config::Period>() {
        Ok(age) => Ok(TimestampCutoff::before(Stamp::from_ms(local_time_ms().saturating_sub(age.0)))),
        Err(_) => text.parse().map_err(|why| format!("{why}; an age such as 30m or 2h works too")),
    }
}

impl ArchiveSelection {
    pub(super) fn open(&mut self, place: Option<&StoreLocation>) -> anyhow::Result<(Store, Period)> {
        let period = Period {
            from_ms: self.since.map_or(0, TimestampCutoff::physical_ms),
            to_ms: self.until.map_or(u64::MAX, TimestampCutoff::physical_ms),
        };
        ensure!(period.from_ms <= period.to_ms, "--since is later than --until");
        let store = self.access.open(place)?;
        let now_ms = local_time_ms();
        let running =
            (place.is_none() || self.access.has_address()).then(|| self.access.fetch_running_cluster()).flatten();
        let mut clusters = ClusterChoice::read(&store, |_, _| true)?;
        let named = self.choice.cluster.as_deref();
        let chosen = clusters.take(&store, named, running.as_ref().map(|it| &*it.id))?;
        let (_, backup) = chosen.context("there are no backups yet, or none can be read")?;
        backup.cluster_id().clone_into(&mut self.cluster_id);
        for other in clusters.ids().filter(|_| named.is_none()) {
            say(&format!("the place also has backups of another cluster, which --cluster {other} searches\n"));
        }
        self.undo_command = self.access.undo_command(&store, named.map(|_| backup.cluster_id()));
        self.needed_ms = now_ms.min(period.to_ms);
        if let Some(stamp) = running.filter(|it| it.id == self.cluster_id).and_then(|it| it.last_stamp) {
            // Without this answer, only the archive's next heartbeat shows that the cluster is idle.
            self.needed_ms = archived_by_ms(stamp).min(period.to_ms);
            self.has_ended_at_reset = store.has_ended_at_reset(&self.cluster_id, stamp)?;
        }
        let awaited_ms = self.needed_ms.max(period.from_ms);
        if !self.losses.allow_unarchived && !self.has_ended_at_reset && awaited_ms <= now_ms + STALE_ARCHIVE_MS {
            // A backup that is later than the end of the archive would be listed as a gap.
            wait_for_time(&store, &backup, awaited_ms.max(backup.snapshot_time_ms().min(period.to_ms)), now_ms)?;
        }
        Ok((store, period))
    }

    /// The outcome of a search that has covered `searched`, apart from `gaps`.
    pub(super) fn judge_search(&self, searched: Period, gaps: &[Period]) -> Outcome {
        let end = if self.has_ended_at_reset { ArchiveEnd::Reset } else { ArchiveEnd::At(searched.to_ms) };
        self.losses.judge("writes", gaps, end, self.needed_ms)
    }

    /// The `dstore undo` command line that reverts a mistake from its first timestamp to its last, and keeps what was written or
    /// deleted afterwards.
    pub(super) fn undo_command_line(
        &self,
        mistake: RangeInclusive<Stamp>,
        db: Option<u8>,
        pattern: Option<&[u8]>,
    ) -> String {
        let db = db.map(|db| format!(" --db {db}")).unwrap_or_default();
        let pattern = pattern.map(|pattern| format!(" --match {}", shell::quote(pattern))).unwrap_or_default();
        let after = Stamp::from_u64(mistake.end().as_u64().saturating_add(1));
        let [to, keep_after] = [*mistake.start(), after].map(TimestampCutoff::before);
        format!("{} --to '{to}' --keep-after '{keep_after}'{db}{pattern}", self.undo_command)
    }
}

impl ListEvents {
    pub(super) fn run(mut self) -> anyhow::Result<Outcome> {
        let ((store, period), mut line) = (self.archive.open(self.place.as_ref())?, ProgressLine::new());
        let pattern = self.pattern.map(OsString::into_vec);
        let cluster_id = self.archive.cluster_id.clone();
        let filter = EventFilter { cluster_id, period, db: self.db, pattern, keys_min: self.min_keys as usize };
        let events = store.find_timeline_events(&filter, &mut |ms| show_archive_read_progress(&mut line, ms))?;
        drop(line);
        let gaps = events.listed.iter().filter_map(|event| if let Event::Gap(gap) = event { Some(*gap) } else { None });
        let mut outcome = self.archive.judge_search(events.searched, &Vec::from_iter(gaps));
        if events.omitted > 0 {
            outcome
                .lacks(format!("{} earlier events are left out: list them with --until", HumanCount(events.omitted)));
        }
        let removals = events.listed.iter().filter_map(|event| match event {
            Event::Removal(removal) => Some(removal),
            Event::Flush { .. } | Event::Burst(_) | Event::Gap(_) => None,
        });
        let removals = Vec::from_iter(removals);
        for event in &events.listed {
            say(&format!("{}\n", describe_event(event, &removals, &filter, &self.archive)));
        }
        if events.listed.iter().any(|event| !matches!(event, Event::Gap(_))) {
            say("to find the sender, search the nodes' logs for \"sent by user\", or read their audit logs\n");
        } else if outcome.is_complete() {
            say(&format!(
                "no flush, no removed definition, and no burst of {} or more deletions (--min-keys)\n",
                self.min_keys
            ));
            say(
                "for a single key, removed elements, overwritten values or a wrong deadline, run `dstore backup history KEY`\n",
            );
        }
        say(&format!(
            "{}; {} deletions in all\n",
            describe_searched_period(events.searched),
            HumanCount(events.deletions)
        ));
        Ok(outcome)
    }
}

pub(super) fn show_archive_read_progress(line: &mut ProgressLine, ms: u64) {
    line.show(|_| format!("reading the archive: {} UTC", time(ms)));
}

pub(super) fn describe_searched_period(Period { from_ms, to_ms }: Period) -> String {
    format!("searched from {} to {} UTC", time(from_ms), time(to_ms))
}

pub(super) fn describe_gap(Period { from_ms, to_ms }: Period) -> String {
    format!("{}  GAP: the archive lacks writes until {}", time(from_ms), time(to_ms))
}

/// Describes an event, with the command that undoes it. `removals` are all that were found.
fn describe_event(
    event: &Event,
    removals: &[&DefinitionRemoval],
    filter: &EventFilter,
    archive: &ArchiveSelection,
) -> String {
    let (stamp, what, undo) = match event {
        Event::Gap(gap) => return describe_gap(*gap),
        Event::Flush { stamp, end, db, keys } => {
            let (command, db) = (if db.is_some() { "FLUSHDB" } else { "FLUSHALL" }, db.or(filter.db));
            let place = db.map_or("all databases".to_owned(), |db| format!("database {db}"));
            let what = format!("{command} removed {} keys from {place}", HumanCount(*keys));
            (stamp, what, archive.undo_command_line(*stamp..=*end, db, filter.pattern.as_deref()) + " --merge")
        }
        Event::Burst(burst @ DeletionBurst { stamp, db, prefix, .. }) => {
            let pattern = build_undo_key_glob(prefix, filter.pattern.as_deref());
            let is_of_burst = |removal: &&&DefinitionRemoval| {
                *db == 0 && *stamp <= removal.stamp && removal.stamp.ms() <= burst.last_ms + INDEX_DROP_DELAY_MS_MAX
            };
            let drops = removals.iter().filter(is_of_burst).filter(|removal| removal.has_index());
            let end = drops.clone().map(|removal| removal.end_with_documents()).fold(burst.end, Stamp::max);
            let mut undo = archive.undo_command_line(*stamp..=end, Some(*db), Some(&pattern)) + MERGE_RECREATED;
            let indexes = drops.flat_map(|removal| removed_definitions(removal));
            undo.extend(indexes.filter(|it| it.kind == DefinitionKind::Index).map(|it| format!(" {}", it.flag())));
            (stamp, describe_burst(burst), undo)
        }
        Event::Removal(removal @ DefinitionRemoval { stamp, documents, .. }) => {
            let mistake = *stamp..=removal.end_with_documents();
            let mut undo = match documents {
                Some(keys) => {
                    let pattern = build_undo_key_glob(&keys.prefix, None);
                    archive.undo_command_line(mistake, Some(0), Some(&pattern)) + MERGE_RECREATED
                }
                None => archive.undo_command_line(mistake, None, None),
            };
            undo.extend(removed_definitions(removal).map(|it| format!(" {}", it.flag())));
            (stamp, describe_removal(removal), undo)
        }
    };
    format!("{}  {what}\n  {undo}", time(stamp.ms()))
}

fn describe_prefix(prefix: &[u8]) -> String {
    match prefix {
        [] => "without a common prefix".to_owned(),
        prefix => format!("with the prefix {}", quote_truncated(prefix, usize::MAX)),
    }
}

fn describe_burst(
    DeletionBurst { stamp, last_ms, db, prefix, keys, may_go_on, swapped_with, .. }: &DeletionBurst,
) -> String {
    let (keys, names, seconds) = (HumanCount(*keys), describe_prefix(prefix), (last_ms - stamp.ms()) as f64 / 1000.0);
    let more = if *may_go_on { ", and perhaps more later" } else { "" };
    let swap = swapped_with.map_or(String::new(), |other| {
        format!("; database {other} got as many. If that was SWAPDB, send SWAPDB {db} {other} INSTEAD of this:")
    });
    format!("{keys} keys {names} were deleted from database {db} within {seconds:.1} s{more}{swap}")
}

fn removed_definitions(removal: &DefinitionRemoval) -> impl Iterator<Item = DefinitionName> {
    removal.records.iter().filter_map(|key| DefinitionName::of_storage_key(key))
}

fn describe_removal(removal: &DefinitionRemoval) -> String {
    let mut parts = Vec::from_iter(removed_definitions(removal).take(NAMES_SHOWN_MAX).map(|it| it.to_string()));
    if removal.records.len() > NAMES_SHOWN_MAX {
        parts.push(format!("{} more", HumanCount((removal.records.len() - NAMES_SHOWN_MAX) as u64)));
    }
    if let Some(DeletedKeys { count, prefix, .. }) = &removal.documents {
        parts.push(format!("{} keys {}", HumanCount(*count), describe_prefix(prefix)));
    }
    format!("removed: {}", parts.join(", "))
}

/// Builds the `--match` pattern for undoing a burst of deletions of keys that start with `prefix`. If the user has passed a pattern,
/// `given`, the result matches only keys that `given` also matches.
fn build_undo_key_glob(prefix: &[u8], given: Option<&[u8]>) -> Vec<u8> {
    let literal = escape_glob(prefix);
    let is_wider = |given: &[u8]| given.strip_suffix(b"*").is_some_and(|start| literal.starts_with(start));
    given.filter(|given| !is_wider(given)).map_or_else(|| [&literal[..], b"*"].concat(), <[u8]>::to_vec)
}

/// Escapes a key name as a glob pattern.
pub(super) fn escape_glob(name: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for &byte in name {
        // A leading dash would parse as a CLI flag.
        if b"*?[]\\".contains(&byte) || byte == b'-' && pattern.is_empty() {
            pattern.push(b'\\');
        }
        if byte == 0 { pattern.extend(ZERO_BYTE_PATTERN) } else { pattern.push(byte) }
    }
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pattern_of_a_name_matches_no_other_name() {
        for byte in 0..=u8::MAX {
            let pattern = escape_glob(&[byte]);
            let matches = (0..=u8::MAX).filter(|other| dstore_resp::glob_matches(&pattern, &[*other]));
            assert_eq!((Vec::from_iter(matches), pattern.contains(&0)), (vec![byte], false));
        }
    }
}
