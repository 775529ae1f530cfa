//! `dstore backup`: the command line of [`dstore_backup`], and its progress.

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
    Cluster, Followed, Gaps, Look, Manifest, Place, Progress, Reporter, Resumption, Spool, Store, StoreError, Taken,
    Use, follow, take,
};
use dstore_client::access::ConnectArgs;
use dstore_client::info::{NodeInfo, VOTER};
use dstore_config::terminal::{complain, say};
use dstore_config::{ByteSize, clock};
use dstore_import::Target;
use dstore_storage::date::time;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::inspect::{lag, list, verify};
use self::retention::Retention;
use self::timeline::{ListEvents, ListHistory};
use crate::progress::Line;

/// By how much the program lowers its priority.
const NICENESS: i32 = 10;
/// With `--follow`, the pause before a failed backup is taken again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The log that is saved during a backup takes at most this, and a quarter of the free space.
const SPOOL_BYTES_MAX: u64 = 16 << 30;

const ARCHIVING: &str = "archiving what is written from now on, until this program is stopped";

/// The arguments of `dstore backup`.
#[derive(Args)]
pub struct Backup {
    #[command(subcommand)]
    command: Option<Keep>,

    #[command(flatten)]
    taking: Taking,
}

/// How to take a backup.
#[derive(Args)]
struct Taking {
    /// Where to keep backups: a directory, which is created if it does not exist, or s3://BUCKET/PREFIX
    #[arg(value_name = "PLACE", required = true)]
    place: Option<Place>,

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
enum Keep {
    /// List the backups in a directory or bucket, and the times that can be restored
    List {
        /// Directory or s3://BUCKET/PREFIX with backups
        place: Place,
    },
    /// List the flushes and the bursts of deletions in the archive, each with the command that undoes it
    Events(ListEvents),
    /// List the changes of one key in the archive
    History(ListHistory),
    /// Read all backups in a directory or bucket, check every byte, and name the gaps in the archive
    Verify {
        /// Directory or s3://BUCKET/PREFIX with backups
        place: Place,
    },
    /// Remove a backup, and free the space that no other one needs
    Remove {
        /// Directory or s3://BUCKET/PREFIX with backups
        place: Place,
        /// Its name, as `dstore backup list` shows it
        name: String,
    },
}

impl Backup {
    /// Runs the command.
    ///
    /// # Errors
    ///
    /// See the message.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            Some(Keep::List { place }) => list(&Store::open(&place, Use::Reads)?)?,
            Some(Keep::Events(events)) => events.run()?,
            Some(Keep::History(history)) => history.run()?,
            Some(Keep::Verify { place }) => verify(&Store::open(&place, Use::Reads)?)?,
            Some(Keep::Remove { place, name }) => {
                let freed = Store::open(&place, Use::Removes)?.remove(std::slice::from_ref(&name))?;
                say(&format!("{name} is removed, {} are free\n", HumanBytes(freed)));
            }
            None => self.taking.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Taking {
    fn run(self) -> anyhow::Result<()> {
        let place = self.place.context("a place for the backup is needed")?;
        let mut cluster = in_background(self.connect.target()?, self.rate);
        if self.follow {
            cluster.spool = Spool::new(spool_file);
        }
        let (is_over, ends_at_once) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(true)));
        for signal in [SIGINT, SIGTERM] {
            // While a backup is taken, a signal ends the program at once.
            flag::register_conditional_default(signal, ends_at_once.clone())?;
            flag::register(signal, is_over.clone())?;
        }
        if self.follow && self.retention.is_given() {
            complain(
                "note: a restart of --follow usually takes no backup, and then removes none: also run `dstore backup` regularly",
            );
        }
        let mut is_first = true;
        if self.follow
            && let Some(followed) = resume(&place, &cluster, &is_over, &ends_at_once)?
        {
            if report_end(followed)?.is_break() {
                return Ok(());
            }
            is_first = false;
        }
        let mut unconfirmed = None;
        loop {
            let (name, taken) = match complete_or_back_up(&place, &cluster, self.follow, &mut unconfirmed) {
                Err(error) if self.follow && !is_over.load(Ordering::Relaxed) && may_pass(&error, &place, is_first) => {
                    say(&format!("{error:#}: trying again\n"));
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
                taken => taken?,
            };
            report(&name, &taken);
            is_first = false;
            let removed = self.retention.apply(&place, taken.manifest.state_ms(), self.follow);
            let gaps = find_gaps(&place, &taken.manifest);
            if !self.follow {
                if let Err(error) = Reporter::new(&cluster, &taken.manifest, gaps.as_ref()).report_backup() {
                    complain(&format!("note: the cluster's metrics may not show this backup: {error:#}"));
                }
                return removed.context("the new backup is complete, but old ones were not removed");
            } else if let Err(error) = removed {
                // The log goes on, and the next backup tries again.
                say(&format!("old backups were not removed: {error:#}\n"));
            }
            ends_at_once.store(false, Ordering::Relaxed);
            say(&format!("{ARCHIVING}\n"));
            let backup = (&taken.manifest, gaps.as_ref());
            let mut line = Line::new();
            let followed = follow(&place, &cluster, backup, &is_over, &mut |progress| show(&mut line, progress))?;
            drop(line);
            if report_end(followed)?.is_break() {
                return Ok(());
            }
            ends_at_once.store(true, Ordering::Relaxed);
        }
    }
}

/// A file without a name, so that it never outlives the program; and its largest size.
fn spool_file() -> std::io::Result<(std::fs::File, u64)> {
    let file = tempfile::tempfile()?;
    let space = rustix::fs::fstatvfs(&file)?;
    Ok((file, SPOOL_BYTES_MAX.min(space.f_bavail.saturating_mul(space.f_frsize) / 4)))
}

/// Continues the archive from the first backup that the nodes still have the log for. Returns how that has ended; none without any backup.
fn resume(
    place: &Place,
    cluster: &Cluster<'_>,
    is_over: &AtomicBool,
    ends_at_once: &AtomicBool,
) -> anyhow::Result<Option<Followed>> {
    let (mut line, mut followed) = (Line::new(), None);
    let names = read_patiently(place, |store| Resumption::candidates(store, cluster, &mut |it| show(&mut line, it)))?;
    let names = names.unwrap_or_default();
    for name in &names {
        let is_last = names.last() == Some(name);
        let Some(resumption) = read_patiently(place, |store| Resumption::prepare(store, name, is_last))? else {
            continue;
        };
        ends_at_once.store(false, Ordering::Relaxed);
        line.note(&format!("continuing the archive of the backup {name}"));
        let mut has_resumed = false;
        followed = Some(resumption.follow(cluster, is_over, &mut |progress| {
            has_resumed |= *progress == Progress::Resumed;
            show(&mut line, progress);
        })?);
        ends_at_once.store(true, Ordering::Relaxed);
        if has_resumed || matches!(followed, Some(Followed::Stopped { .. } | Followed::Incomplete { .. })) {
            break;
        }
    }
    Ok(followed)
}

/// Repeats a step of a resumption while its failure may pass, since a new backup would leave a gap. None if the archive is damaged.
fn read_patiently<T>(place: &Place, mut step: impl FnMut(&Store) -> anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    loop {
        let opened = Store::open(place, Use::Adds);
        let is_open = opened.is_ok();
        let error = match opened.map_err(anyhow::Error::from).and_then(|store| step(&store)) {
            Ok(done) => return Ok(Some(done)),
            Err(error) => error,
        };
        if may_pass(&error, place, true) || matches!(error.downcast_ref(), Some(StoreError::InUse { .. })) {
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

/// The gaps to report with a new backup. A place without an archive says nothing about that of another place.
fn find_gaps(place: &Place, backup: &Manifest) -> Option<Gaps> {
    let gaps = Store::open(place, Use::Reads).and_then(|store| store.gaps(backup.cluster_id()));
    let gaps = gaps.inspect_err(|error| complain(&format!("note: the archive was not checked for gaps: {error}")));
    gaps.ok().filter(|gaps| gaps.has_archive)
}

/// Says why archiving has ended. Continues if a new backup is due.
fn report_end(followed: Followed) -> anyhow::Result<ControlFlow<()>> {
    let why = match followed {
        Followed::Stopped { covered_ms } => {
            say(&format!("stopped: everything until {} UTC is archived\n", time(covered_ms)));
            return Ok(ControlFlow::Break(()));
        }
        Followed::Incomplete { covered_ms } => {
            bail!("stopped without the last writes: those after {} UTC may not be archived", time(covered_ms))
        }
        Followed::Lost => "the cluster does not have the next part of its log any more",
        Followed::Diverged => "a range was recovered or set back, and its log may not continue the archive",
        Followed::Sharded => "the cluster has several ranges now",
    };
    say(&format!("{why}: a new backup follows\n"));
    Ok(ControlFlow::Continue(()))
}

/// Whether `--follow` waits for the end of this failure. Until the first backup is complete, a refusal is a mistake in the setup.
fn may_pass(error: &anyhow::Error, place: &Place, is_first: bool) -> bool {
    match error.downcast_ref() {
        Some(StoreError::Unavailable { .. } | StoreError::Unclaimed { .. }) => true,
        Some(StoreError::InUse { .. }) => !is_first,
        Some(StoreError::Io { .. }) => !is_first && matches!(place, Place::Bucket { .. }),
        _ => false,
    }
}

/// The cluster to read from. Lowers this program's priority: on a machine with a node, its clients come first.
pub(crate) fn in_background(target: Target, rate: ByteSize) -> Cluster<'static> {
    let _ = rustix::process::nice(NICENESS);
    Cluster { target, look: &look, bytes_per_second: rate.0, seen: Default::default(), spool: Spool::default() }
}

/// Takes a backup, and returns it with its name.
///
/// # Errors
///
/// The place cannot be written, or the cluster refuses or does not answer.
pub(crate) fn back_up(place: &Place, cluster: &Cluster<'_>) -> anyhow::Result<(String, Taken)> {
    complete_or_back_up(place, cluster, false, &mut None)
}

/// `unconfirmed` is the backup of an attempt that failed at its last step. Its manifest may be stored, so it is completed if that is possible.
fn complete_or_back_up(
    place: &Place,
    cluster: &Cluster<'_>,
    begins_archive: bool,
    unconfirmed: &mut Option<(String, Taken)>,
) -> anyhow::Result<(String, Taken)> {
    let store = Arc::new(Store::open(place, Use::Adds)?);
    if let Some((name, taken)) = unconfirmed
        && store.names()?.contains(name)
    {
        match store.add(name, &taken.manifest) {
            Ok(()) => return Ok(unconfirmed.take().expect("it was just stored")),
            Err(error @ StoreError::Unavailable { .. }) => return Err(error.into()),
            // A chunk may be missing, so a new backup follows.
            Err(_) => {}
        }
    }
    let began_ms = clock::now().wall_ms();
    let name = name(began_ms);
    let mut line = Line::new();
    let mut taken = take(&store, cluster, began_ms, &mut |progress| show(&mut line, progress))?;
    taken.manifest.begins_archive = begins_archive;
    let added = store.add(&name, &taken.manifest);
    *unconfirmed = added.is_err().then(|| (name.clone(), taken.clone()));
    added?;
    Ok((name, taken))
}

/// The name of a backup: when it began, in UTC. In order of time, and valid in every file system.
fn name(began_ms: u64) -> String {
    time(began_ms).replace(' ', "T").replace(':', "-") + "Z"
}

/// The cluster of a node. Followers are read from first, so that the leader is spared.
fn look(info: &str) -> anyhow::Result<Look> {
    let info = NodeInfo::parse(info)?;
    let mut members = info.members;
    members.sort_by_key(|member| (member.part != VOTER, info.leader.as_ref() == Some(&member.node)));
    let nodes = members.iter().filter_map(|member| member.address()).collect();
    Ok(Look { cluster: info.cluster, nodes })
}

fn show(line: &mut Line, progress: &Progress<'_>) {
    match *progress {
        Progress::Reading { node, keys, keys_total, read_bytes, written_bytes } => line.show(|since| {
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
        Progress::Following(covered_ms) => {
            line.show(|_| format!("everything until {} UTC is archived", time(covered_ms)))
        }
        Progress::Behind(behind) => line.note(&format!("the archive goes on, but {}", lag(behind))),
        Progress::CaughtUp => line.note("all ranges have caught up"),
        Progress::Resumed => line.note(ARCHIVING),
        Progress::Failed(why) => line.note(&format!("{why}: trying again")),
        Progress::NoSpool(why) => {
            line.note(&format!("cannot save the log in TMPDIR, so a gap may follow this backup: {why}"))
        }
    }
}

fn report(name: &str, taken: &Taken) {
    let Taken { manifest, written_bytes } = taken;
    say(&format!(
        "{name}: {} keys, {}; the backups grew by {}\n",
        HumanCount(manifest.keys()),
        HumanBytes(manifest.bytes()),
        HumanBytes(*written_bytes)
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_named_by_its_time() {
        assert_eq!(name(1_795_390_145_123), "2026-11-22T23-29-05.123Z");
    }
}
