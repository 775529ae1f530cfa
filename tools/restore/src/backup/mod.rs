//! `dstore backup`: parses the command line, runs [`dstore_backup`], and shows its progress. With `--follow`, it then archives the Raft
//! logs for point-in-time recovery, and takes a new backup whenever the archive cannot continue.

mod history;
mod inspect;
mod retention;
mod timeline;

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use dstore_backup::{
    AccessMode, ArchiveResumePosition, ArchiverOutcome, BackupProgress, BackupStatusReporter, ClusterMembers,
    CompletedBackup, Gaps, Manifest, SourceCluster, Spool, Store, StoreError, StoreLocation, run_log_archiver,
    take_backup,
};
use dstore_client::access::ConnectArgs;
use dstore_client::info::{NodeInfo, VOTER_ROLE_NAME};
use dstore_config::terminal::{complain, say};
use dstore_config::{ByteSize, clock};
use dstore_import::Target;
use dstore_storage::date::time;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::history::ListKeyHistory;
use self::inspect::{describe_lagging_ranges, print_backups, verify_backups_and_logs};
use self::retention::Retention;
use self::timeline::ListEvents;
use crate::key_file::KeyFileArg;
use crate::progress::ProgressLine;

/// The `nice` increment that lowers the CPU priority of the backup process.
const NICENESS: i32 = 10;
/// With `--follow`, the pause before a failed backup is taken again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Size limit of the temporary file that buffers log entries during a backup. The file also takes at most a quarter of the free disk space.
const SPOOL_BYTES_MAX: u64 = 16 << 30;

const ARCHIVING_STARTED_MESSAGE: &str = "archiving what is written from now on, until this program is stopped";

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

    #[command(flatten)]
    retention: Retention,
}

/// What can be done with backups.
#[derive(Subcommand)]
enum BackupSubcommand {
    /// List the backups in a directory or bucket, and the times that can be restored
    List {
        /// Directory or s3://BUCKET/PREFIX with backups
        place: StoreLocation,
        #[command(flatten)]
        key: KeyFileArg,
    },
    /// List the flushes, bursts of deletions and removed definitions in the archive, each with the command that undoes it
    Events(ListEvents),
    /// List the changes of one key in the archive
    History(ListKeyHistory),
    /// Read all backups in a directory or bucket, check every byte, and name the gaps in the archive
    Verify {
        /// Directory or s3://BUCKET/PREFIX with backups
        place: StoreLocation,
        #[command(flatten)]
        key: KeyFileArg,
    },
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
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            Some(BackupSubcommand::List { place, key }) => {
                print_backups(&Store::open(&key.attach_to(&place)?, AccessMode::Reads)?)?
            }
            Some(BackupSubcommand::Events(events)) => events.run()?,
            Some(BackupSubcommand::History(history)) => history.run()?,
            Some(BackupSubcommand::Verify { place, key }) => {
                verify_backups_and_logs(&Store::open(&key.attach_to(&place)?, AccessMode::Reads)?)?
            }
            Some(BackupSubcommand::Remove { place, key, name }) => {
                let place = key.attach_to(&place)?;
                let freed = Store::open(&place, AccessMode::Removes)?.remove_backups(std::slice::from_ref(&name))?;
                say(&format!("{name} is removed, {} are free\n", HumanBytes(freed)));
            }
            None => self.take_args.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl TakeBackupArgs {
    fn run(self) -> anyhow::Result<()> {
        let place = self.key.attach_to(&self.place.context("a place for the backup is needed")?)?;
        let mut cluster = lower_priority_and_throttle(self.connect.target()?, self.rate);
        if self.follow {
            cluster.spool = Spool::new(create_spool_file);
        }
        let (is_stopped, ends_at_once) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(true)));
        for signal in [SIGINT, SIGTERM] {
            // During a backup, a signal terminates the process immediately.
            flag::register_conditional_default(signal, ends_at_once.clone())?;
            flag::register(signal, is_stopped.clone())?;
        }
        if self.follow && self.retention.has_rules() {
            complain(
                "note: a restart of --follow usually takes no backup, and then removes none: also run `dstore backup` regularly",
            );
        }
        let mut is_first = true;
        if self.follow
            && let Some(followed) = resume_log_archiving(&place, &cluster, &is_stopped, &ends_at_once)?
        {
            if report_archiving_end(followed)?.is_break() {
                return Ok(());
            }
            is_first = false;
        }
        let mut unconfirmed = None;
        loop {
            let (name, taken) = match finish_or_retake_backup(&place, &cluster, self.follow, &mut unconfirmed) {
                Err(error)
                    if self.follow
                        && !is_stopped.load(Ordering::Relaxed)
                        && is_retryable_backup_error(&error, &place, is_first) =>
                {
                    say(&format!("{error:#}: trying again\n"));
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
                taken => taken?,
            };
            print_backup_summary(&name, &taken);
            is_first = false;
            let removed = self.retention.prune_backups(&place, taken.manifest.snapshot_time_ms(), self.follow);
            let gaps = find_gaps_for_metrics(&place, &taken.manifest);
            if !self.follow {
                if let Err(error) = BackupStatusReporter::new(&cluster, &taken.manifest, gaps.as_ref()).report_backup()
                {
                    complain(&format!("note: the cluster's metrics may not show this backup: {error:#}"));
                }
                return removed.context("the new backup is complete, but old ones were not removed");
            } else if let Err(error) = removed {
                // Archiving continues despite the error. The next backup tries the removal again.
                say(&format!("old backups were not removed: {error:#}\n"));
            }
            ends_at_once.store(false, Ordering::Relaxed);
            say(&format!("{ARCHIVING_STARTED_MESSAGE}\n"));
            let backup = (&taken.manifest, gaps.as_ref());
            let mut line = ProgressLine::new();
            let followed = run_log_archiver(&place, &cluster, backup, &is_stopped, &mut |progress| {
                show_backup_progress(&mut line, progress)
            })?;
            drop(line);
            if report_archiving_end(followed)?.is_break() {
                return Ok(());
            }
            ends_at_once.store(true, Ordering::Relaxed);
        }
    }
}

/// Creates the file that buffers log entries during a backup, and returns it with its size limit. The file is unlinked, so it never
/// outlives the process.
fn create_spool_file() -> std::io::Result<(std::fs::File, u64)> {
    let file = tempfile::tempfile()?;
    let space = rustix::fs::fstatvfs(&file)?;
    Ok((file, SPOOL_BYTES_MAX.min(space.f_bavail.saturating_mul(space.f_frsize) / 4)))
}

/// Resumes log archiving for an existing backup, if the nodes still have the log entries that its archive needs next. Returns the reason
/// why archiving ended, or `None` if no backup can be resumed.
fn resume_log_archiving(
    place: &StoreLocation,
    cluster: &SourceCluster<'_>,
    is_stopped: &AtomicBool,
    ends_at_once: &AtomicBool,
) -> anyhow::Result<Option<ArchiverOutcome>> {
    let (mut line, mut followed) = (ProgressLine::new(), None);
    let names = read_archive_with_retries(place, |store| {
        ArchiveResumePosition::candidate_backup_names(store, cluster, &mut |it| show_backup_progress(&mut line, it))
    })?;
    let names = names.unwrap_or_default();
    for name in &names {
        let is_last = names.last() == Some(name);
        let Some(resumption) =
            read_archive_with_retries(place, |store| ArchiveResumePosition::find_for_backup(store, name, is_last))?
        else {
            continue;
        };
        ends_at_once.store(false, Ordering::Relaxed);
        line.print_message(&format!("continuing the archive of the backup {name}"));
        let mut has_resumed = false;
        followed = Some(resumption.resume_archiving(cluster, is_stopped, &mut |progress| {
            has_resumed |= *progress == BackupProgress::Resumed;
            show_backup_progress(&mut line, progress);
        })?);
        ends_at_once.store(true, Ordering::Relaxed);
        if has_resumed || matches!(followed, Some(ArchiverOutcome::Stopped { .. } | ArchiverOutcome::Incomplete { .. }))
        {
            break;
        }
    }
    Ok(followed)
}

/// Runs `step` on the backup store, and returns `None` if the log archive is damaged. Transient errors are retried, because giving up would
/// force a new backup and leave a gap in the archive.
fn read_archive_with_retries<T>(
    place: &StoreLocation,
    mut step: impl FnMut(&Store) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    loop {
        let opened = Store::open(place, AccessMode::Adds);
        let is_open = opened.is_ok();
        let error = match opened.map_err(anyhow::Error::from).and_then(|store| step(&store)) {
            Ok(done) => return Ok(Some(done)),
            Err(error) => error,
        };
        if is_retryable_backup_error(&error, place, true)
            || matches!(error.downcast_ref(), Some(StoreError::InUse { .. }))
        {
            say(&format!("{error:#}: trying again\n"));
            std::thread::sleep(RETRY_INTERVAL);
        } else if is_open && error.is::<StoreError>() {
            say(&format!("the archive cannot be continued: {error:#}\n"));
            return Ok(None);
        } else {
            return Err(error);
        }
    }
}

/// Finds the gaps in the archived Raft logs, for the cluster's backup metrics. Returns `None` if the check fails. Also returns `None` if
/// the backup store at `place` has no archived logs, because they may be in another store.
fn find_gaps_for_metrics(place: &StoreLocation, backup: &Manifest) -> Option<Gaps> {
    let gaps = Store::open(place, AccessMode::Reads).and_then(|store| store.find_archive_gaps(backup.cluster_id()));
    let gaps = gaps.inspect_err(|error| complain(&format!("note: the archive was not checked for gaps: {error}")));
    gaps.ok().filter(|gaps| gaps.has_archive)
}

/// Prints why log archiving has ended. Returns `Continue` if a new backup must be taken.
fn report_archiving_end(followed: ArchiverOutcome) -> anyhow::Result<ControlFlow<()>> {
    let why = match followed {
        ArchiverOutcome::Stopped { covered_ms } => {
            say(&format!("stopped: everything until {} UTC is archived\n", time(covered_ms)));
            return Ok(ControlFlow::Break(()));
        }
        ArchiverOutcome::Incomplete { covered_ms } => {
            bail!("stopped without the last writes: those after {} UTC may not be archived", time(covered_ms))
        }
        ArchiverOutcome::Lost => "the cluster does not have the next part of its log any more",
        ArchiverOutcome::Diverged => "a range was recovered or set back, and its log may not continue the archive",
        ArchiverOutcome::Sharded => "the cluster has several ranges now",
    };
    say(&format!("{why}: a new backup follows\n"));
    Ok(ControlFlow::Continue(()))
}

/// Whether `--follow` retries after this error. Until the first backup is complete, a locked store or an I/O error suggests a
/// misconfiguration, and is not retried.
fn is_retryable_backup_error(error: &anyhow::Error, place: &StoreLocation, is_first: bool) -> bool {
    match error.downcast_ref() {
        Some(StoreError::Unavailable { .. } | StoreError::LeaseExpired { .. }) => true,
        Some(StoreError::InUse { .. }) => !is_first,
        Some(StoreError::Io { .. }) => !is_first && place.is_bucket(),
        _ => false,
    }
}

/// Keeps a backup from slowing down the cluster. Lowers this process's CPU priority, in case a node runs on the same machine, and returns a
/// cluster handle that reads at most `rate` bytes per second.
pub(crate) fn lower_priority_and_throttle(target: Target, rate: ByteSize) -> SourceCluster<'static> {
    let _ = rustix::process::nice(NICENESS);
    SourceCluster {
        target,
        look: &parse_cluster_info,
        bytes_per_second: rate.0,
        seen: Default::default(),
        spool: Spool::default(),
    }
}

/// Takes a backup, and returns it with its name.
///
/// # Errors
///
/// The backup store cannot be written, or the cluster refuses or does not answer.
pub(crate) fn back_up(place: &StoreLocation, cluster: &SourceCluster<'_>) -> anyhow::Result<(String, CompletedBackup)> {
    finish_or_retake_backup(place, cluster, false, &mut None)
}

/// Takes a new backup, unless the earlier attempt in `unconfirmed` can still be completed. That attempt got an error when it wrote its
/// manifest, but the manifest may have reached the backup store anyway.
fn finish_or_retake_backup(
    place: &StoreLocation,
    cluster: &SourceCluster<'_>,
    begins_archive: bool,
    unconfirmed: &mut Option<(String, CompletedBackup)>,
) -> anyhow::Result<(String, CompletedBackup)> {
    let store = Arc::new(Store::open(place, AccessMode::Adds)?);
    if let Some((name, taken)) = unconfirmed
        && store.list_backup_names()?.contains(name)
    {
        match store.commit_backup(name, &taken.manifest) {
            Ok(()) => return Ok(unconfirmed.take().expect("it was just stored")),
            Err(error @ StoreError::Unavailable { .. }) => return Err(error.into()),
            // The earlier attempt may lack data, so take a new backup.
            Err(_) => {}
        }
    }
    let began_ms = clock::now().wall_ms();
    let name = format_backup_name(began_ms);
    let mut line = ProgressLine::new();
    let mut taken = take_backup(&store, cluster, began_ms, &mut |progress| show_backup_progress(&mut line, progress))?;
    taken.manifest.begins_archive = begins_archive;
    let added = store.commit_backup(&name, &taken.manifest);
    *unconfirmed = added.is_err().then(|| (name.clone(), taken.clone()));
    added?;
    Ok((name, taken))
}

/// Formats a backup's start time in UTC as its name. Names sort by time, and are valid in every file system.
fn format_backup_name(began_ms: u64) -> String {
    time(began_ms).replace(' ', "T").replace(':', "-") + "Z"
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
        BackupProgress::Resumed => line.print_message(ARCHIVING_STARTED_MESSAGE),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_named_by_its_time() {
        assert_eq!(format_backup_name(1_795_390_145_123), "2026-11-22T23-29-05.123Z");
    }
}
