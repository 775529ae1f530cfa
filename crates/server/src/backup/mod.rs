//! `dstore backup`: the command line of [`dstore_backup`], and its progress.

mod timeline;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use dstore_backup::{
    Cluster, Followed, Look, Manifest, Place, Point, Progress, Reporter, Resumption, Spool, Store, StoreError, Taken,
    Use, follow, take,
};
use dstore_import::Target;
use dstore_storage::date::time;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::timeline::{ListEvents, ListHistory};
use crate::clock;
use crate::cluster::access::ConnectArgs;
use crate::cluster::info::{NodeInfo, VOTER};
use crate::config::ByteSize;
use crate::console::say;
use crate::exit::complain;
use crate::progress::Line;

/// By how much the program lowers its priority.
const NICENESS: i32 = 10;
/// With `--follow`, the pause before a failed backup is taken again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The log that is saved during a backup takes at most this, and a quarter of the free space.
const SPOOL_BYTES_MAX: u64 = 16 << 30;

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

    /// Afterwards, archive everything that is written, until this program is stopped. Then the cluster can be restored as it was at any time
    #[arg(long)]
    follow: bool,

    /// Afterwards, remove all backups but this many of the newest
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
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
    /// Read all backups in a directory or bucket, and check every byte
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

fn list(store: &Store) -> anyhow::Result<()> {
    let names = store.names()?;
    if names.is_empty() {
        say("there are no backups yet\n");
    }
    let mut manifests = Vec::new();
    // The backups before a damaged one are still shown.
    let read = names.iter().try_for_each(|name| store.manifest(name).map(|manifest| manifests.push(manifest)));
    let archived = store.archived_until(&manifests);
    for (at, (name, manifest)) in names.iter().zip(&manifests).enumerate() {
        let from_ms = manifest.state_ms();
        // Backups whose archives end at the same point share one note.
        let is_last = archived.as_ref().is_ok_and(|until| until[at] == 0 || until.get(at + 1) != Some(&until[at]));
        let partial = (is_last && manifest.has_points()).then(|| partial_end(store, manifest)).flatten();
        let times = match archived.as_ref().map(|until| until[at]) {
            Ok(until_ms) if until_ms >= from_ms => {
                format!("restorable from {} to {} UTC", time(from_ms), time(until_ms))
            }
            Ok(_) if partial.is_some() => "only some ranges are archived after it".to_owned(),
            Ok(_) => "no log is archived after it".to_owned(),
            Err(error) => format!("the log is unreadable: {error}"),
        };
        say(&format!("{name}  {} keys, {}; {times}\n", HumanCount(manifest.keys()), HumanBytes(manifest.bytes())));
        if let Some(end) = partial {
            complain(&format!("note: after {name}, {end}"));
        }
    }
    Ok(read?)
}

/// Describes the end of a backup's archive, if that is a partial point.
fn partial_end(store: &Store, backup: &Manifest) -> Option<String> {
    let route = store.route_until_gap(backup, u64::MAX).ok()?;
    let Point { at_ms, behind, .. } = route.end()?;
    Some(format!("the archive goes on until {} UTC, but {}", time(*at_ms), lag(behind.as_ref()?)))
}

/// What a partial point lacks.
fn lag(behind: &BTreeMap<u64, u64>) -> String {
    let ranges = Vec::from_iter(behind.keys().map(u64::to_string)).join(", ");
    match behind.values().min() {
        None => "the cluster confirms no common moment of its ranges".to_owned(),
        Some(ms) if behind.len() == 1 => format!("range {ranges} is behind since {} UTC", time(*ms)),
        Some(ms) => format!("ranges {ranges} are behind since {} UTC", time(*ms)),
    }
}

fn verify(store: &Store) -> anyhow::Result<()> {
    let manifests: Vec<Manifest> = store.names()?.iter().map(|name| store.manifest(name)).collect::<Result<_, _>>()?;
    let mut line = Line::new();
    let verified =
        store.verify(&manifests, |done, all| line.show(|_| format!("{done} of {all} chunks are checked")))?;
    drop(line);
    say(&format!(
        "complete and undamaged: {} in {} chunks, for {} backup{}; and {} files of the log\n",
        HumanBytes(verified.bytes),
        HumanCount(verified.chunks as u64),
        manifests.len(),
        if manifests.len() == 1 { "" } else { "s" },
        HumanCount(verified.log_files as u64)
    ));
    Ok(())
}

impl Taking {
    fn run(self) -> anyhow::Result<()> {
        let place = self.place.context("a place for the backup is needed")?;
        let mut cluster = in_background(self.connect.target()?, self.rate);
        if self.follow {
            cluster.spool = Spool::new(spool_file);
        }
        let (is_over, is_taken) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(true)));
        for signal in [SIGINT, SIGTERM] {
            // While a backup is taken, a signal ends the program at once.
            flag::register_conditional_default(signal, is_taken.clone())?;
            flag::register(signal, is_over.clone())?;
        }
        if self.follow
            && let Some(resumption) = find_resumption(&place, &cluster)
        {
            is_taken.store(false, Ordering::Relaxed);
            say("a range has no quorum, so the new backup must wait: continuing the archive of the last one\n");
            let mut line = Line::new();
            let followed = resumption.follow(&cluster, &is_over, &mut |progress| show(&mut line, progress))?;
            drop(line);
            if report_end(followed)?.is_break() {
                return Ok(());
            }
            is_taken.store(true, Ordering::Relaxed);
        }
        let (mut is_first, mut unconfirmed) = (true, None);
        loop {
            let (name, taken) = match resume_or_back_up(&place, &cluster, &mut unconfirmed) {
                Err(error) if self.follow && !is_over.load(Ordering::Relaxed) && may_pass(&error, &place, is_first) => {
                    say(&format!("{error:#}: trying again\n"));
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
                taken => taken?,
            };
            report(&name, &taken);
            is_first = false;
            // The reports of the archive name their backup too.
            if !self.follow
                && let Err(error) = Reporter::new(&cluster, &taken.manifest).report_backup()
            {
                complain(&format!("note: the cluster's metrics may not show this backup: {error:#}"));
            }
            match self.keep.map_or(Ok(()), |keep| thin(&place, keep as usize)) {
                // The log goes on, and the next backup tries again.
                Err(error) if self.follow => say(&format!("old backups were not removed: {error:#}\n")),
                removed => removed.context("the new backup is complete, but old ones were not removed")?,
            }
            if !self.follow {
                return Ok(());
            }
            is_taken.store(false, Ordering::Relaxed);
            say("archiving what is written from now on, until this program is stopped\n");
            let mut line = Line::new();
            let followed =
                follow(&place, &cluster, &taken.manifest, &is_over, &mut |progress| show(&mut line, progress))?;
            drop(line);
            if report_end(followed)?.is_break() {
                return Ok(());
            }
            is_taken.store(true, Ordering::Relaxed);
        }
    }
}

/// A file without a name, so that it never outlives the program; and its largest size.
fn spool_file() -> std::io::Result<(std::fs::File, u64)> {
    let file = tempfile::tempfile()?;
    let space = rustix::fs::fstatvfs(&file)?;
    Ok((file, SPOOL_BYTES_MAX.min(space.f_bavail.saturating_mul(space.f_frsize) / 4)))
}

/// The archive to continue, if a range without a quorum prevents a new backup.
fn find_resumption(place: &Place, cluster: &Cluster<'_>) -> Option<Resumption> {
    Resumption::prepare(place, cluster)
        .inspect_err(|error| say(&format!("the archive cannot be continued: {error:#}\n")))
        .ok()?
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
        Followed::Diverged => "a range was recovered, and its log may not continue the archive",
        Followed::Sharded => "the cluster has several ranges now",
        Followed::OutageOver => "all ranges serve again",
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
pub fn in_background(target: Target, rate: ByteSize) -> Cluster<'static> {
    let _ = rustix::process::nice(NICENESS);
    Cluster { target, look: &look, bytes_per_second: rate.0, seen: Default::default(), spool: Spool::default() }
}

/// Takes a backup, and returns it with its name.
///
/// # Errors
///
/// The place cannot be written, or the cluster refuses or does not answer.
pub fn back_up(place: &Place, cluster: &Cluster<'_>) -> anyhow::Result<(String, Taken)> {
    resume_or_back_up(place, cluster, &mut None)
}

/// `unconfirmed` is the backup of an attempt that failed at its last step. Its manifest may be stored, so it is completed if that is possible.
fn resume_or_back_up(
    place: &Place,
    cluster: &Cluster<'_>,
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
    let taken = take(&store, cluster, began_ms, &mut |progress| show(&mut line, progress))?;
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

/// Removes all but the newest backups.
fn thin(place: &Place, keep: usize) -> anyhow::Result<()> {
    let mut names = Store::open(place, Use::Reads)?.names()?;
    names.truncate(names.len().saturating_sub(keep));
    if !names.is_empty() {
        Store::open(place, Use::Removes)?.remove(&names)?;
        say(&format!("removed: {}\n", names.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_named_by_its_time() {
        assert_eq!(name(1_795_390_145_123), "2026-11-22T23-29-05.123Z");
    }
}
