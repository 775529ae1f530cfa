//! `dstore backup`: parses the command line, runs [`dstore_backup`], and shows its progress. With `--follow`, it then archives the Raft
//! logs for point-in-time recovery, and takes a new backup whenever the archive cannot continue.

mod history;
mod inspect;
mod timeline;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, Subcommand};
use dstore_backup::{
    AccessMode, ArchiveReporter, BackupProgress, BackupStatusReporter, CLAIM_TTL, ClusterMembers, CompletedBackup,
    Retention, SourceCluster, Spool, Store, StoreError, StoreLocation, archive_continuously, find_gaps_to_report,
    store_backup,
};
use dstore_client::access::ConnectArgs;
use dstore_client::info::{NodeInfo, VOTER_ROLE_NAME};
use dstore_client::outcome::Outcome;
use dstore_config::terminal::{complain, say};
use dstore_config::{ByteSize, Period};
use dstore_resp_client::Target;
use dstore_storage::date::time;
use dstore_storage::scratch::DiskScratch;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::history::ListKeyHistory;
use self::inspect::{describe_gap, describe_lagging_ranges, print_backups, verify_backups_and_logs};
use self::timeline::ListEvents;
use crate::archive_access::ArchiveAccess;
use crate::key_file::KeyFileArg;
use crate::progress::ProgressLine;

/// The `nice` increment that lowers the CPU priority of the backup process.
const NICENESS: i32 = 10;
/// The pause before a claimed bucket is tried again.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The arguments of `dstore backup`.
#[derive(Args)]
pub struct Backup {
    #[command(subcommand)]
    command: Option<BackupSubcommand>,

    #[command(flatten)]
    take_args: TakeBackupArgs,
}

/// How to take a backup.
#[derive(Args)]
struct TakeBackupArgs {
    /// Where to keep backups: a directory, which is created if it does not exist, or s3://BUCKET/PREFIX
    #[arg(value_name = "PLACE", required = true)]
    place: Option<StoreLocation>,

    #[command(flatten)]
    key: KeyFileArg,

    #[command(flatten)]
    connect: ConnectArgs,

    /// Bytes of data to read per second, so that clients do not notice; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    rate: ByteSize,

    /// Afterwards, archive everything that is written, until this program is stopped. Then the cluster can be restored as it was at any time. If the nodes still have the log since the last run or backup, continue from there without a new backup
    #[arg(long)]
    follow: bool,

    /// With --follow, exit with code 0 although this run has left a gap in the archive
    #[arg(long, requires = "follow")]
    allow_gap: bool,

    /// Afterwards, remove the backups before this many of the newest. Those that --follow has taken do not count
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,

    /// Afterwards, remove the backups that are not needed to go back by this time, such as 14d. With --keep, a backup stays if either keeps it
    #[arg(long, value_name = "TIME")]
    keep_for: Option<Period>,
}

/// The backups that a command reads.
#[derive(Args)]
struct PlaceToRead {
    /// Directory or s3://BUCKET/PREFIX with backups [default: the cluster's backup_to]
    place: Option<StoreLocation>,

    #[command(flatten)]
    access: ArchiveAccess,

    /// Exit with code 0 although the archive has a gap, has lost its end, or ends earlier for some ranges
    #[arg(long)]
    allow_gap: bool,
}

impl PlaceToRead {
    fn open(&self) -> anyhow::Result<Store> {
        self.access.open(self.place.as_ref())
    }
}

/// What can be done with backups.
#[derive(Subcommand)]
enum BackupSubcommand {
    /// List the backups in a directory or bucket, and the times that can be restored
    List(PlaceToRead),
    /// List the flushes, bursts of deletions and removed definitions in the archive, each with the command that undoes it
    Events(ListEvents),
    /// List the changes of one key in the archive
    History(ListKeyHistory),
    /// Read all backups in a directory or bucket, check every byte, and name the gaps in the archive
    Verify(PlaceToRead),
    /// Remove a backup, and free the space that no other one needs
    Remove {
        /// Directory or s3://BUCKET/PREFIX with backups
        place: StoreLocation,
        #[command(flatten)]
        key: KeyFileArg,
        /// Its name, as `dstore backup list` shows it
        name: String,
    },
}

impl Backup {
    /// Runs the given subcommand of `dstore backup`, or takes a backup if there is none.
    ///
    /// # Errors
    ///
    /// The backup store cannot be read or written, a backup is damaged, or the cluster refuses or does not answer.
    pub fn run(self) -> anyhow::Result<Outcome> {
        match self.command {
            Some(BackupSubcommand::List(place)) => print_backups(&place.open()?, place.allow_gap),
            Some(BackupSubcommand::Events(events)) => events.run(),
            Some(BackupSubcommand::History(history)) => history.run(),
            Some(BackupSubcommand::Verify(place)) => verify_backups_and_logs(&place.open()?, place.allow_gap),
            Some(BackupSubcommand::Remove { place, key, name }) => remove_backup(&key.attach_to(&place)?, &name),
            None => self.take_args.run(),
        }
    }
}

fn remove_backup(place: &StoreLocation, name: &str) -> anyhow::Result<Outcome> {
    let mut removal = Store::open(place, AccessMode::Removes)?.remove_backups(&[name.to_owned()])?;
    if let Some(error) = removal.refused.pop() {
        return Err(error.into());
    }
    say(&format!("{name} is removed, {} are free\n", HumanBytes(removal.freed_bytes)));
    Ok(removal.describe_leftovers().map_or_else(Outcome::complete, Outcome::incomplete))
}

/// Repeats `step` while a claim in a bucket blocks it, for as long as the claim of a killed process lasts.
fn outlast_dead_claim<T>(mut step: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + CLAIM_TTL + CLAIM_POLL_INTERVAL;
    loop {
        let is_last = Instant::now() >= deadline;
        let result = step();
        let error = result.as_ref().err().and_then(anyhow::Error::downcast_ref);
        if is_last || !matches!(error, Some(StoreError::InUse { may_be_dead: true, .. })) {
            return result;
        }
        std::thread::sleep(CLAIM_POLL_INTERVAL);
    }
}

impl TakeBackupArgs {
    fn run(self) -> anyhow::Result<Outcome> {
        let place = self.key.attach_to(&self.place.context("a place for the backup is needed")?)?;
        let cluster = lower_priority_and_throttle(self.connect.target()?, self.rate);
        let retention = Retention { keep: self.keep, keep_for: self.keep_for, cluster_id: None };
        if self.follow {
            follow(&place, cluster, &retention, self.allow_gap)
        } else {
            back_up_once(&place, &cluster, &retention)
        }
    }
}

/// Takes one backup, removes old ones, and tells the cluster.
fn back_up_once(place: &StoreLocation, cluster: &SourceCluster<'_>, retention: &Retention) -> anyhow::Result<Outcome> {
    let mut line = ProgressLine::new();
    let show = &mut |progress: &BackupProgress<'_>| show_backup_progress(&mut line, progress);
    let backup = outlast_dead_claim(|| store_backup(place, cluster, show))?.1.manifest;
    let removed = outlast_dead_claim(|| Ok(retention.prune_backups(place, backup.snapshot_time_ms(), false)?));
    if let Ok(removal) = &removed {
        removal.show(show);
    }
    let gaps = find_gaps_to_report(place, &backup, show);
    drop(line);
    if let Err(error) = BackupStatusReporter::new(cluster, &backup, gaps.as_ref()).report_backup() {
        complain(&format!("note: the cluster's metrics may not show this backup: {error:#}"));
    }
    removed.map(|_| Outcome::complete()).context("the new backup is complete, but old ones were not removed")
}

/// Archives the log until SIGINT or SIGTERM arrives. The outcome lacks the gaps that this run has left, and the files lost under it.
fn follow(
    place: &StoreLocation,
    mut cluster: SourceCluster<'_>,
    retention: &Retention,
    allows_gap: bool,
) -> anyhow::Result<Outcome> {
    cluster.spool = Spool::new(Arc::new(DiskScratch::new(std::env::temp_dir(), 0)));
    cluster.reporter = ArchiveReporter::start(cluster.target.clone(), place)?;
    let (is_stopped, ends_at_once) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(true)));
    for signal in [SIGINT, SIGTERM] {
        // During a backup, a signal terminates the process immediately.
        flag::register_conditional_default(signal, ends_at_once.clone())?;
        flag::register(signal, is_stopped.clone())?;
    }
    if retention.has_rules() {
        complain(
            "note: a restart of --follow usually takes no backup, and then removes none: also run `dstore backup` regularly",
        );
    }
    let (mut line, mut outcome) = (ProgressLine::new(), Outcome::complete());
    let covered_ms = archive_continuously(place, &cluster, retention, &is_stopped, &mut |progress| {
        if matches!(progress, BackupProgress::ArchiverStarts | BackupProgress::ArchiverEnded) {
            ends_at_once.store(*progress == BackupProgress::ArchiverEnded, Ordering::Relaxed);
        }
        if let BackupProgress::Gap(gap) = *progress {
            outcome.lacks_unless_accepted(
                format!("the archive has a {}", describe_gap(gap)),
                "--allow-gap",
                allows_gap,
            );
        } else if let BackupProgress::FilesLost(what) = *progress {
            outcome.lacks_unless_accepted(what, "--allow-gap", allows_gap);
        }
        show_backup_progress(&mut line, progress);
    })?;
    line.print_message(&format!("stopped: everything until {} UTC is archived", time(covered_ms)));
    Ok(outcome)
}

/// Keeps a backup from slowing down the cluster. Lowers this process's CPU priority, in case a node runs on the same machine, and returns a
/// cluster handle that reads at most `rate` bytes per second.
pub(crate) fn lower_priority_and_throttle(target: Target, rate: ByteSize) -> SourceCluster<'static> {
    let _ = rustix::process::nice(NICENESS);
    SourceCluster::new(target, &parse_cluster_info, rate.0)
}

/// Parses a node's INFO into the cluster's id and its nodes' addresses. Followers come first, so that backups put no load on the leader.
fn parse_cluster_info(info: &str) -> anyhow::Result<ClusterMembers> {
    let info = NodeInfo::parse(info)?;
    let mut members = info.members;
    members.sort_by_key(|member| (member.part != VOTER_ROLE_NAME, info.leader.as_ref() == Some(&member.node)));
    let nodes = members.iter().filter_map(|member| member.client_address()).collect();
    Ok(ClusterMembers { cluster: info.cluster, nodes })
}

fn show_backup_progress(line: &mut ProgressLine, progress: &BackupProgress<'_>) {
    match *progress {
        // A new line estimates the remaining time from now on.
        BackupProgress::BackupStarts
        | BackupProgress::ArchiverStarts
        | BackupProgress::ArchiverPauses
        | BackupProgress::ArchiverEnded => {
            *line = ProgressLine::new();
        }
        BackupProgress::Stored(name, taken) => {
            *line = ProgressLine::new();
            print_backup_summary(name, taken);
        }
        BackupProgress::Removed(names) => line.print_message(&format!("removed: {}", names.join(", "))),
        BackupProgress::PassedFirstSplit => line.print_message(
            "the archive goes on with all ranges. Take a backup now if release 0.2.0 may still use this place",
        ),
        BackupProgress::Note(text) => line.print_message(text),
        BackupProgress::Gap(gap) => line.print_message(&describe_gap(gap)),
        BackupProgress::FilesLost(text) => line.print_message(&format!("{text}: a new backup follows")),
        BackupProgress::Warning(text) => complain(&format!("note: {text}")),
        BackupProgress::Reading { node, keys, keys_total, read_bytes, written_bytes } => line.show(|since| {
            let share = (keys as f64 / keys_total.max(1) as f64).clamp(0.001, 1.0);
            let left = since.mul_f64(1.0 / share - 1.0);
            format!(
                "{} of {} keys from {node}: {} read, {} new, {} left",
                HumanCount(keys),
                HumanCount(keys_total),
                HumanBytes(read_bytes),
                HumanBytes(written_bytes),
                HumanDuration(left)
            )
        }),
        BackupProgress::Following(covered_ms) => {
            line.show(|_| format!("everything until {} UTC is archived", time(covered_ms)))
        }
        BackupProgress::Behind(behind) => {
            line.print_message(&format!("the archive goes on, but {}", describe_lagging_ranges(behind)))
        }
        BackupProgress::CaughtUp => line.print_message("all ranges have caught up"),
        BackupProgress::Resumed => {
            line.print_message("archiving what is written from now on, until this program is stopped")
        }
        BackupProgress::Failed(why) => line.print_message(&format!("{why}: trying again")),
        BackupProgress::NoSpool(why) => {
            line.print_message(&format!("cannot save the log in TMPDIR, so a gap may follow this backup: {why}"))
        }
    }
}

fn print_backup_summary(name: &str, taken: &CompletedBackup) {
    let CompletedBackup { manifest, written_bytes } = taken;
    say(&format!(
        "{name}: {} keys, {}; the backups grew by {}\n",
        HumanCount(manifest.key_count()),
        HumanBytes(manifest.uncompressed_bytes()),
        HumanBytes(*written_bytes)
    ));
}
