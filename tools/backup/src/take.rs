//! [`take_backup`]: takes a backup of a running cluster. [`copy_snapshot`] puts the same records into an engine.
//!
//! The nodes freeze all ranges at log positions that together form a consistent state (a [`RestorePoint`]), which has every write that was
//! acknowledged before. The ranges are downloaded in parallel through one node, chunk by chunk. If that node fails, the backup restarts on
//! another, and reuses the chunks already stored.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::{Client, RETRY_INTERVAL, Target};
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, RangeId};

use crate::archive_reporter::{ArchiveReporter, BackupTask};
use crate::connection::{
    Cancelled, dial, is_destination_error, is_permanent_error, node_time_ms, parse_u64_array_reply, parse_u64_reply,
};
use crate::divergence::check_archive_not_diverged;
use crate::download::{BackupDownload, Destination};
use crate::files::now_ms;
use crate::gaps::Gap;
use crate::log_source::is_error_reply;
use crate::manifest::{FORMAT_MULTI_RANGE, Manifest, RangeBackup, is_cluster_id};
use crate::parallel::try_map_in_parallel;
use crate::point::RestorePoint;
use crate::spool::{LastSpooledPositions, Spool};
use crate::store::Store;

/// Time without any progress after which the backup fails.
pub(crate) const BACKUP_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which `KV.BACKUP OPEN` is repeated, so that the nodes keep the snapshots of their ranges.
const SNAPSHOT_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// The default of [`SourceCluster::upload_backlog_bytes_max`].
const UPLOAD_BACKLOG_BYTES_MAX: usize = 256 << 20;

/// A cluster to take a backup of.
pub struct SourceCluster<'a> {
    /// Seed addresses of the cluster, and the credentials.
    pub target: Target,
    /// Finds the cluster's id and its nodes in the text of `INFO all`.
    pub look: &'a dyn Fn(&str) -> anyhow::Result<ClusterMembers>,
    /// Bytes of records to read per second; 0 for no limit.
    pub bytes_per_second: u64,
    /// The node addresses that the cluster reported most recently. They let the tool reconnect even after all seed nodes in `target` are
    /// gone.
    pub seen: RefCell<Vec<String>>,
    /// Buffers the cluster's new log entries in a temporary file during the backup, so that they can be archived afterwards.
    pub spool: Spool,
    /// Has the nodes keep the log after each new backup, and after the end of the archive. Only an archiver may set it.
    pub reporter: ArchiveReporter,
    /// The archiver stops reading the log while more than this awaits upload.
    pub upload_backlog_bytes_max: usize,
    /// How long the archiver keeps asking for log entries that no node seems to have. The only node with them may be restarting.
    pub missing_log_timeout: Duration,
    /// Whether the first node in `target` takes the backups itself. They are then marked so, and dated by the cluster's clock.
    pub is_own_node: bool,
    /// Set it to abandon the current backup, and to begin no other.
    pub is_cancelled: Arc<AtomicBool>,
}

impl<'a> SourceCluster<'a> {
    /// Describes a cluster for a single backup: without a spool, and without reports.
    pub fn new(
        target: Target,
        look: &'a dyn Fn(&str) -> anyhow::Result<ClusterMembers>,
        bytes_per_second: u64,
    ) -> SourceCluster<'a> {
        SourceCluster {
            target,
            look,
            bytes_per_second,
            seen: RefCell::default(),
            spool: Spool::default(),
            reporter: ArchiveReporter::default(),
            upload_backlog_bytes_max: UPLOAD_BACKLOG_BYTES_MAX,
            missing_log_timeout: Duration::ZERO,
            is_own_node: false,
            is_cancelled: Arc::default(),
        }
    }

    /// The time by which backups are named and removed, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// The node does not answer.
    pub fn now_ms(&self) -> anyhow::Result<u64> {
        match self.target.addresses.first().filter(|_| self.is_own_node) {
            Some(node) => node_time_ms(&mut dial(&self.target, node)?),
            None => Ok(now_ms()),
        }
    }

    pub(crate) fn check_not_cancelled(&self) -> anyhow::Result<()> {
        ensure!(!self.is_cancelled.load(Ordering::Relaxed), Cancelled);
        Ok(())
    }

    /// Remembers the nodes that the cluster has named, for later connections.
    pub(crate) fn set_members(&self, members: &ClusterMembers) {
        self.seen.replace(members.nodes.clone());
        self.reporter.set_cluster(&members.cluster, &members.nodes);
    }
}

/// The cluster's id and members, parsed from a node's `INFO all`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMembers {
    /// The cluster's id.
    pub cluster: String,
    /// The addresses of all nodes, in order of preference for reading.
    pub nodes: Vec<String>,
}

/// How far a backup or an archiver has come.
#[derive(Clone, Debug, PartialEq)]
pub enum BackupProgress<'a> {
    /// A backup begins.
    BackupStarts,
    /// The backup with this name is complete and stored.
    Stored(&'a str, &'a CompletedBackup),
    /// The old backups with these names were removed.
    Removed(&'a [String]),
    /// The archiver begins to read the log. From now on, it notices a request to stop.
    ArchiverStarts,
    /// The archiver has stopped reading the log.
    ArchiverEnded,
    /// The archiver has reached the first split, and looks for the logs after it. It still notices a request to stop.
    ArchiverPauses,
    /// The archive of an unsplit cluster goes on with all ranges. Release 0.2.0 can read its later part only from a later backup on.
    PassedFirstSplit,
    /// A line for the user about what happens next.
    Note(&'a str),
    /// A line for the user about a minor step that has failed.
    Warning(&'a str),
    /// The archiver's new backup ends this gap.
    Gap(&'a Gap),
    /// The place has lost files under the running archiver, as this line says. A new backup follows.
    FilesLost(&'a str),
    /// The snapshot's records are being downloaded.
    Reading {
        /// The node that the records come from.
        node: &'a str,
        /// User keys read so far.
        keys: u64,
        /// The total number of user keys in the ranges whose download has started.
        keys_total: u64,
        /// Bytes read, uncompressed.
        read_bytes: u64,
        /// Bytes written to the store.
        written_bytes: u64,
    },
    /// The archiver is following the log, and has stored every write acknowledged up to this time (in milliseconds since the Unix epoch).
    Following(u64),
    /// The archiver cannot read the logs of some ranges, but continues with the others. The map gives the time up to which each unreadable
    /// log is archived. This is reported whenever the set of such ranges changes.
    Behind(&'a BTreeMap<u64, u64>),
    /// No range lags any more: the logs of all ranges are being archived again.
    CaughtUp,
    /// The archiver has caught up: it begins at a new backup, or has stored all writes made while no archiver was running.
    Resumed,
    /// A request to a node or to the backup bucket has failed with this error, and will be retried.
    Failed(&'a str),
    /// The logs cannot be buffered in a temporary file while the backup is taken. Holds the reason.
    NoSpool(&'a str),
}

/// The result of taking a backup.
#[derive(Clone, Debug, PartialEq)]
pub struct CompletedBackup {
    /// The backup's manifest, which is not stored yet.
    pub manifest: Manifest,
    /// Bytes written to the store.
    pub written_bytes: u64,
}

/// Copies a snapshot of the cluster's data into the backup store. The caller must commit the backup by storing the returned manifest.
///
/// # Errors
///
/// The store cannot be written, the user may not take backups, or no node answers for a minute.
pub(crate) fn take_backup(
    store: &Arc<Store>,
    cluster: &SourceCluster<'_>,
    began_ms: u64,
    show: &mut dyn FnMut(&BackupProgress<'_>),
) -> anyhow::Result<CompletedBackup> {
    let mut session = BackupSession::new(cluster, show);
    let manifest = session.retry(BACKUP_STALL_TIMEOUT, |session| {
        session.cluster.check_not_cancelled()?;
        let (node, cluster, mut client) = session.connect()?;
        // The manifest is checked below. This earlier check only spares the download, so it may do without an answer.
        match client.call_text(&["KV.STAMP"]) {
            Ok(stamp) => store.check_same_era(&cluster, Stamp::from_u64(stamp.parse()?))?,
            Err(error) if is_error_reply(&error) => {}
            Err(error) => return session.count_if_node_failed(&node, Err(error)),
        }
        let taken = session.download((&node, &mut client), cluster, began_ms, Destination::Store(store));
        let manifest = taken.and_then(|manifest| {
            store.check_same_era(manifest.cluster_id(), Stamp::from_u64(manifest.last_stamp()))?;
            check_archive_not_diverged(store, &manifest, || dial(&session.cluster.target, &node))?;
            Ok(manifest)
        });
        session.count_if_node_failed(&node, manifest)
    })?;
    Ok(CompletedBackup { manifest, written_bytes: session.written_bytes })
}

/// Copies the records that a backup would have into an engine without data. The manifest describes them, and names no chunks.
///
/// # Errors
///
/// The engine fails, the user may not take backups, or no node answers for a minute.
pub fn copy_snapshot(
    engine: &dyn Engine,
    cluster: &SourceCluster<'_>,
    show: &mut dyn FnMut(&BackupProgress<'_>),
) -> anyhow::Result<Manifest> {
    let began_ms = cluster.now_ms()?;
    // Each attempt covers all keys, so it replaces those of the attempts before it.
    BackupSession::new(cluster, show).retry(BACKUP_STALL_TIMEOUT, |session| {
        session.cluster.check_not_cancelled()?;
        let (node, cluster, mut client) = session.connect()?;
        let manifest = session.download((&node, &mut client), cluster, began_ms, Destination::Engine(engine));
        session.count_if_node_failed(&node, manifest)
    })
}

/// Asks the cluster for a complete restore point: one log position for every range, which together form a consistent state. Also returns a
/// map from each range's start key to its id.
pub(crate) fn request_restore_point(client: &mut Client) -> anyhow::Result<(RestorePoint, BTreeMap<Bytes, RangeId>)> {
    let reply = client.call(&["KV.BACKUP", "POINT"]).context("it cannot confirm one moment of all ranges")?;
    let Reply::Array(parts) = reply else { bail!("a point is described by {reply:?}") };
    let (time, ranges) = parts.split_first().context("a point is empty")?;
    let (mut point, mut starts) =
        (RestorePoint { at_ms: parse_u64_reply(time)?, ..RestorePoint::default() }, BTreeMap::new());
    for range in ranges {
        let parts = if let Reply::Array(parts) = range { &parts[..] } else { &[] };
        let [id, Reply::Bulk(start), index] = parts else { bail!("a range is described by {range:?}") };
        point.indexes.insert(parse_u64_reply(id)?, parse_u64_reply(index)?);
        starts.insert(start.clone(), RangeId(parse_u64_reply(id)?));
    }
    Ok((point, starts))
}

/// A backup of several ranges for which the nodes keep their data frozen.
#[derive(Clone, Copy, Debug)]
struct OpenBackup {
    node: u64,
    connection: u64,
}

impl OpenBackup {
    /// Opens or renews the backup of this connection.
    fn open(client: &mut Client) -> anyhow::Result<OpenBackup> {
        let [node, connection] = parse_u64_array_reply(client.call(&["KV.BACKUP", "OPEN"])?)?;
        Ok(OpenBackup { node, connection })
    }

    /// Has `KV.BACKUP NEXT` hand out the range that is frozen at `index`. Returns its log index, term and timestamp.
    fn select_range(self, client: &mut Client, range: RangeId, index: u64) -> anyhow::Result<[u64; 3]> {
        let [node, connection, range, index] = [self.node, self.connection, range.0, index].map(|it| it.to_string());
        parse_u64_array_reply(client.call(&["KV.BACKUP", "READ", &node, &connection, &range, &index])?)
    }
}

/// The state that taking a backup and archiving both need: node selection, retries and progress reports.
pub(crate) struct BackupSession<'a> {
    pub(crate) cluster: &'a SourceCluster<'a>,
    pub(crate) show: &'a mut dyn FnMut(&BackupProgress<'_>),
    /// How often each node has failed.
    pub(crate) failures: BTreeMap<String, usize>,
    /// When the backup or the archiver last made progress. The retry timeout counts from this time.
    pub(crate) progressed: Instant,
    written_bytes: u64,
}

impl<'a> BackupSession<'a> {
    pub(crate) fn new(
        cluster: &'a SourceCluster<'a>,
        show: &'a mut dyn FnMut(&BackupProgress<'_>),
    ) -> BackupSession<'a> {
        BackupSession { cluster, show, failures: BTreeMap::new(), progressed: Instant::now(), written_bytes: 0 }
    }

    /// Retries `step` until it succeeds, fails permanently, or has made no progress for `timeout`.
    pub(crate) fn retry<T>(
        &mut self,
        timeout: Duration,
        mut step: impl FnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.progressed = Instant::now();
        let mut told = String::new();
        loop {
            let error = match step(self) {
                Ok(done) => return Ok(done),
                Err(error) if is_permanent_error(&error) || self.progressed.elapsed() >= timeout => return Err(error),
                Err(error) => format!("{error:#}"),
            };
            self.cluster.reporter.set_failure(BackupTask::Archive, Some(&error));
            if told != error {
                (self.show)(&BackupProgress::Failed(&error));
                told = error;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Connects to the reachable node with the fewest failures. Returns its address, the cluster's id and the
    /// connection.
    pub(crate) fn connect(&mut self) -> anyhow::Result<(String, String, Client)> {
        let given = self.cluster.target.addresses.clone();
        let seen = self.cluster.seen.borrow().clone();
        let (first, mut client) =
            self.connect_to_one_of(given.clone()).or_else(|error| self.connect_to_one_of(seen).map_err(|_| error))?;
        let members = (self.cluster.look)(&client.call_text(&["INFO", "all"])?)?;
        if !is_cluster_id(&members.cluster) {
            bail!("`{}` is no id of a cluster", members.cluster.escape_debug());
        }
        self.cluster.set_members(&members);
        let ClusterMembers { cluster, mut nodes } = members;
        // Also try the seed addresses: the addresses that nodes advertise may be unreachable from this machine.
        nodes.extend(given);
        let failures = |node: &String| self.failures.get(node).copied().unwrap_or(0);
        nodes.sort_by_key(failures);
        if nodes.first() == Some(&first) {
            return Ok((first, cluster, client));
        }
        let (node, client) = self.connect_to_one_of(nodes)?;
        Ok((node, cluster, client))
    }

    fn connect_to_one_of(&mut self, mut addresses: Vec<String>) -> anyhow::Result<(String, Client)> {
        addresses.sort_by_key(|node| self.failures.get(node).copied().unwrap_or(0));
        let mut last = None;
        for address in addresses {
            match dial(&self.cluster.target, &address) {
                Ok(client) => return Ok((address, client)),
                Err(error) => {
                    *self.failures.entry(address.clone()).or_default() += 1;
                    last = Some(error.context(format!("the node {address}")));
                }
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no address of a node is given")))
    }

    /// Makes one attempt to download all data through a node of the cluster with the id `cluster`.
    fn download(
        &mut self,
        (node, client): (&str, &mut Client),
        cluster: String,
        began_ms: u64,
        destination: Destination<'_>,
    ) -> anyhow::Result<Manifest> {
        let download = BackupDownload::new(destination, self.cluster.bytes_per_second);
        let (format, ranges) = self
            .back_up_if_unsplit((node, client), &cluster, &download)
            .unwrap_or_else(|| (FORMAT_MULTI_RANGE, self.back_up_all_ranges((node, client), &cluster, &download)));
        self.written_bytes += download.sum_progress_counter(|progress| progress.written_bytes);
        let manifest = Manifest {
            format,
            began_ms,
            cluster,
            ranges: ranges?,
            begins_archive: false,
            is_by_node: self.cluster.is_own_node,
            is_at_first_split: false,
            has_end_records: false,
        };
        let manifest = manifest.with_recovery_epoch();
        manifest.check_covers_all_keys().map_err(anyhow::Error::msg)?;
        Ok(manifest)
    }

    /// Downloads and stores the snapshots of all ranges, taken at one consistent restore point.
    fn back_up_all_ranges(
        &mut self,
        (node, client): (&str, &mut Client),
        cluster_id: &str,
        download: &BackupDownload<'_>,
    ) -> anyhow::Result<Vec<RangeBackup>> {
        let (backup, target) = (OpenBackup::open(client)?, &self.cluster.target);
        let (point, starts) = request_restore_point(client)?;
        self.retain_log_after(&point);
        self.begin_spool(node, cluster_id, LastSpooledPositions::from_log_indexes(&point.indexes));
        let read = |reader: &mut Option<Client>, (start, range): &(Bytes, RangeId), has_failed: &AtomicBool| {
            let reader = match reader {
                Some(reader) => reader,
                None => reader.insert(dial(target, node)?),
            };
            let position @ [index, _, _] = backup.select_range(reader, *range, point.indexes[&range.0])?;
            ensure!(index == point.indexes[&range.0], "range {range} is frozen at another moment than the others");
            let taken = download.download_range_snapshot(reader, (*range, start), position, || {
                ensure!(!has_failed.load(Ordering::Relaxed), "another range has failed");
                Ok(())
            })?;
            ensure!(reader.read_reply()? == Reply::Null, "range {range} goes on behind its last chunk");
            Ok(taken)
        };
        let (mut renewed, mut read_bytes) = (Instant::now(), 0);
        try_map_in_parallel(&Vec::from_iter(starts), read, || {
            let before =
                std::mem::replace(&mut read_bytes, download.sum_progress_counter(|progress| progress.read_bytes));
            if before < read_bytes {
                self.progressed = Instant::now();
            }
            self.report_progress(node, download)?;
            if renewed.elapsed() >= SNAPSHOT_RENEWAL_INTERVAL {
                OpenBackup::open(client)?;
                renewed = Instant::now();
            }
            Ok(())
        })
    }

    /// Has the nodes keep their logs after `point`, if an archive is to begin there.
    pub(crate) fn retain_log_after(&self, point: &RestorePoint) {
        self.cluster.reporter.set_position(point);
        self.cluster.reporter.set_failure(BackupTask::Store, None);
        self.cluster.reporter.set_failure(BackupTask::Archive, None);
        self.cluster.reporter.report_now();
    }

    pub(crate) fn begin_spool(&mut self, node: &str, cluster_id: &str, ends: LastSpooledPositions) {
        let mut target = self.cluster.target.clone();
        target.addresses.insert(0, node.to_owned());
        target.addresses.extend(self.cluster.seen.borrow().iter().cloned());
        if let Err(error) = self.cluster.spool.start_spooling(target, cluster_id, ends) {
            (self.show)(&BackupProgress::NoSpool(&error.to_string()));
        }
    }

    /// Increments the failure count of `node` if `result` is an error. Errors from the backup store do not count against the node.
    pub(crate) fn count_if_node_failed<T>(&mut self, node: &str, result: anyhow::Result<T>) -> anyhow::Result<T> {
        if let Err(error) = &result {
            if is_destination_error(error) {
                return result;
            }
            *self.failures.entry(node.to_owned()).or_default() += 1;
        }
        result.with_context(|| format!("the node {node}"))
    }

    /// Moves `node` to the end of the connection order, however often the other nodes have failed.
    pub(crate) fn deprioritize_node(&mut self, node: &str) {
        let most = self.failures.values().max().copied().unwrap_or(0);
        self.failures.insert(node.to_owned(), most + 1);
    }

    /// Shows how far the download has come. Fails if the backup was cancelled.
    pub(crate) fn report_progress(&mut self, node: &str, download: &BackupDownload<'_>) -> anyhow::Result<()> {
        if let Some(error) = self.cluster.spool.take_spooling_error() {
            (self.show)(&BackupProgress::NoSpool(&error.to_string()));
        }
        (self.show)(&BackupProgress::Reading {
            node,
            keys: download.sum_progress_counter(|progress| progress.keys),
            keys_total: download.sum_progress_counter(|progress| progress.keys_total),
            read_bytes: download.sum_progress_counter(|progress| progress.read_bytes),
            written_bytes: self.written_bytes + download.sum_progress_counter(|progress| progress.written_bytes),
        });
        self.cluster.check_not_cancelled()
    }
}
