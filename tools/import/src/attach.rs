//! Connects to each source Redis primary as a replica: when an import starts or resumes, and when the primaries of a source Redis Cluster
//! have changed. After such a change the target may have missed writes, so the affected keys are compared with the source.
//!
//! | a primary | what happens |
//! |---|---|
//! | has a replication id that the import has followed, also after a failover | replication resumes at the saved offset |
//! | is new | its RDB is loaded, and the target's keys in its hash slots are compared |
//! | has left | the target's keys in its former hash slots are compared |
//!
//! If one primary has left and another is new, the second has probably replaced the first without its data. The import then refuses to
//! resume: the target cluster may have the only copy of that data.

use std::io::Read;

use anyhow::{Context, bail, ensure};
use dstore_resp::HASH_SLOTS;
use dstore_resp_client::info_field;
use dstore_transfer::command::Key;

use crate::applier::TransactionApplier;
use crate::checkpoint::{Checkpoint, ReplicationCursor, check_not_cut_over};
use crate::deadlines::{ExpiryPostponer, PostponedExpiryKinds};
use crate::follow::ReplicationFollower;
use crate::moves::SlotMigrations;
use crate::options::{ExistingDataPolicy, Options};
use crate::primaries::{Primaries, Primary};
use crate::progress::{ImportOperator, ImportPhase, RdbLoadProgress};
use crate::settings::copy_settings;
use crate::snapshot::load_rdb_snapshot;
use crate::source::{
    PsyncReply, RDB_EOF_MARK_BYTES, RdbTransferEnd, ReplicationLink, ReplicationPosition, SourceServer,
};
use crate::unverified::UnverifiedKeys;
use crate::upstream::ReplicationUpstream;

/// A replication link in a full resynchronization: it begins with an RDB.
struct FullResync {
    id: String,
    server: SourceServer,
    link: ReplicationLink,
    end: RdbTransferEnd,
    position: ReplicationPosition,
}

/// The replication links to the primaries, split into partial and full resynchronizations.
#[derive(Default)]
struct ReplicationLinks {
    continued: Vec<ReplicationUpstream>,
    /// For each resumed replication link in `continued`, its former position in the import's list of links. Reconnecting to the source
    /// primaries can change these positions.
    numbers: Vec<usize>,
    transfers: Vec<FullResync>,
    /// The saved replication positions from which no source primary has resumed yet. Each is paired with the index of the replication link
    /// that saved it.
    unused: Vec<(usize, ReplicationCursor)>,
}

impl ReplicationLinks {
    /// Opens a replication link to each source primary that has none yet.
    fn open(&mut self, source: &mut Primaries, options: &Options, string_bytes_max: usize) -> anyhow::Result<()> {
        let is_cluster = source.is_cluster();
        for primary in source.members() {
            let id = primary.id.clone();
            if self.continued.iter().any(|upstream| upstream.id == id)
                || self.transfers.iter().any(|open| open.id == id)
            {
                continue;
            }
            let at = if is_cluster {
                self.find_resumable_cursor_index(primary)?
            } else {
                (self.unused.len() == 1).then_some(0)
            };
            let from = at.map(|at| &self.unused[at].1.position);
            match ReplicationLink::open(&primary.server, from, &options.directory)? {
                (link, PsyncReply::Snapshot { end, position }) => {
                    self.transfers.push(FullResync { id, server: primary.server.clone(), link, end, position })
                }
                (link, PsyncReply::Commands { .. }) => {
                    let (number, cursor) =
                        self.unused.remove(at.context("the source continues a replication that was not begun")?);
                    self.continued.push(ReplicationUpstream::new(id, link, cursor, &[], string_bytes_max));
                    self.numbers.push(number);
                }
            }
        }
        source.sort_by_ids(
            self.continued.iter().map(|upstream| &upstream.id).chain(self.transfers.iter().map(|open| &open.id)),
        );
        Ok(())
    }

    /// Finds a saved replication position from which `primary` can resume, and returns its index in `unused`. The position's replication id
    /// must equal the primary's `master_replid`, or its `master_replid2` after a failover.
    fn find_resumable_cursor_index(&self, primary: &mut Primary) -> anyhow::Result<Option<usize>> {
        let info = primary.connection.info("replication")?;
        let histories = ["master_replid", "master_replid2"].map(|name| info_field(&info, name));
        Ok(self.unused.iter().position(|(_, cursor)| histories.contains(&Some(&cursor.position.history[..]))))
    }

    /// Whether an interrupted import can resume instead of starting over. At least one source primary must have accepted a partial
    /// resynchronization. Also, primaries must not have both joined and left, because a new one may then have replaced an old one without
    /// continuing its replication stream.
    fn can_resume_import(&self) -> bool {
        !self.continued.is_empty() && (self.transfers.is_empty() || self.unused.is_empty())
    }
}

/// Connects to the source Redis as a replica, and loads the source's keys into the target cluster. Also returns the number of keys, or
/// `None` if the call has resumed an earlier import instead.
pub(crate) fn start_replication<'a>(
    options: &Options,
    source: &mut Primaries,
    applier: &'a mut TransactionApplier,
    deadlines: &'a ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<(ReplicationFollower<'a>, Option<u64>)> {
    let (was_interrupted, earlier) =
        (applier.checkpoint_state().is_some(), applier.checkpoint_state().and_then(Checkpoint::parse));
    operator.show(&ImportPhase::Waiting);
    let unused = earlier.iter().flat_map(|earlier| earlier.cursors.clone()).enumerate().collect();
    let mut links = ReplicationLinks { unused, ..ReplicationLinks::default() };
    links.open(source, options, applier.string_bytes_max())?;
    if let Some(earlier) = earlier.filter(|_| links.can_resume_import()) {
        copy_settings(source, applier)?;
        return Ok((resume_replication(&earlier, links, options, source, applier, deadlines, operator)?, None));
    }
    check_not_cut_over(applier.checkpoint_state())?;
    drop(links.continued);
    let mut links = ReplicationLinks { transfers: links.transfers, ..ReplicationLinks::default() };
    links.open(source, options, applier.string_bytes_max())?;
    applier.begin_import(options)?;
    copy_settings(source, applier)?;
    deadlines.set_postponing(true);
    if was_interrupted && applier.keeps_existing_keys() {
        deadlines.set_postponed_expiry_kinds(PostponedExpiryKinds::KeysAndFields);
    }
    let mut unverified = UnverifiedKeys::new(&options.directory, new_slot_migration_tracker(source))?;
    let bytes_total = links.transfers.iter().map(FullResync::rdb_size_bytes).sum::<Option<u64>>().unwrap_or(0);
    let (mut progress, mut upstreams) = (RdbLoadProgress { bytes_total, ..RdbLoadProgress::default() }, Vec::new());
    for (at, transfer) in links.transfers.into_iter().enumerate() {
        let note = &mut |key: &Key| Ok(unverified.record_key_write(at, key)?);
        upstreams.push(transfer.load_rdb(&mut progress, options, applier, deadlines, operator, note)?);
    }
    Ok((ReplicationFollower::new(upstreams, unverified, false, applier, deadlines)?, Some(progress.keys)))
}

/// Loads an RDB snapshot from each source primary, but does not replicate the writes that follow the snapshot. Returns the number of keys.
pub(crate) fn load_rdb_without_replicating(
    options: &Options,
    source: &mut Primaries,
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<u64> {
    applier.begin_import(options)?;
    copy_settings(source, applier)?;
    operator.show(&ImportPhase::Waiting);
    let (mut links, mut progress) = (ReplicationLinks::default(), RdbLoadProgress::default());
    links.open(source, options, applier.string_bytes_max())?;
    for transfer in links.transfers {
        progress.bytes_total += transfer.rdb_size_bytes().unwrap_or(0);
        transfer.load_rdb(&mut progress, options, applier, deadlines, operator, &mut |_| Ok(()))?;
    }
    Ok(progress.keys)
}

fn new_slot_migration_tracker(source: &Primaries) -> Option<SlotMigrations> {
    source.is_cluster().then(|| SlotMigrations::new(|slot| source.slot_owner_index(slot)))
}

/// Continues an interrupted import.
fn resume_replication<'a>(
    earlier: &Checkpoint,
    links: ReplicationLinks,
    options: &Options,
    source: &Primaries,
    applier: &'a mut TransactionApplier,
    deadlines: &'a ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<ReplicationFollower<'a>> {
    operator.show(&ImportPhase::Continuing);
    applier.resume_import(earlier.keeps_keys.unwrap_or(options.existing == ExistingDataPolicy::Keep))?;
    applier.report().restore_unrepairable_count(earlier.lost);
    if earlier.is_switched {
        applier
            .report()
            .print_message("warning: applications may have moved to the cluster, so keys that differ are not repaired");
    } else {
        deadlines.set_postponing(true);
        deadlines.set_postponed_expiry_kinds(PostponedExpiryKinds::KeysAndFields);
    }
    let mut unverified = UnverifiedKeys::new(&options.directory, new_slot_migration_tracker(source))?;
    if let Some(moves) = &mut unverified.moves {
        // The checkpoint does not say which keys are unverified, so recheck all hash slots that moved. If a primary has left, recheck every
        // slot, as any may have been its own.
        moves.mark_slots_possibly_stale(if links.unused.is_empty() {
            earlier.moved.slots().clone()
        } else {
            (0..HASH_SLOTS).collect()
        });
    }
    let mut follower = ReplicationFollower::new(links.continued, unverified, earlier.is_switched, applier, deadlines)?;
    replicate_new_primaries(links.transfers, &mut follower, source, options, operator)?;
    Ok(follower)
}

/// Updates the replication links after the primaries of a source Redis Cluster have changed. If this fails, `follower` may have lost its
/// links and must not be used again.
pub(crate) fn update_replication_links(
    follower: &mut ReplicationFollower<'_>,
    source: &mut Primaries,
    options: &Options,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<()> {
    for at in 0..follower.upstreams().len() {
        if source.index_of_node_id(&follower.upstreams()[at].id).is_none() {
            follower.apply_backlog_from_source(at)?;
        }
    }
    let mut links = ReplicationLinks::default();
    for (number, upstream) in follower.upstreams().drain(..).enumerate() {
        if source.index_of_node_id(&upstream.id).is_some() {
            links.continued.push(upstream);
            links.numbers.push(number);
        } else {
            links.unused.push((number, upstream.cursor()));
        }
    }
    links.open(source, options, follower.applier().string_bytes_max())?;
    if !links.can_resume_import() {
        bail!(
            "a primary of the source was replaced by one that cannot continue its changes: it lacks the last writes, or its \
             repl-backlog-size is too small. Start again with --existing delete"
        );
    }
    *follower.upstreams() = links.continued;
    if let Some(moves) = &mut follower.unverified_keys().moves {
        moves.renumber_primaries(&links.numbers);
    }
    replicate_new_primaries(links.transfers, follower, source, options, operator)?;
    follower.apply_with_checkpoint(Vec::new())
}

/// Loads the RDB of each new primary, and adds its replication stream to `follower`.
fn replicate_new_primaries(
    transfers: Vec<FullResync>,
    follower: &mut ReplicationFollower<'_>,
    source: &Primaries,
    options: &Options,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<()> {
    for transfer in transfers {
        check_not_cut_over(follower.applier().checkpoint_state())?;
        if let Some(moves) = &mut follower.unverified_keys().moves {
            moves.mark_slots_possibly_stale(source.slots_of(&transfer.id));
        }
        // Checkpoint the new primary's hash slots first, so that a resumed import verifies their keys if this load is interrupted.
        follower.apply_with_checkpoint(Vec::new())?;
        let at = follower.upstreams().len();
        let mut progress =
            RdbLoadProgress { bytes_total: transfer.rdb_size_bytes().unwrap_or(0), ..RdbLoadProgress::default() };
        let (applier, deadlines, unverified) = follower.borrow_for_rdb_load();
        let note = &mut |key: &Key| Ok(unverified.record_key_write(at, key)?);
        let upstream = transfer.load_rdb(&mut progress, options, applier, deadlines, operator, note)?;
        follower.upstreams().push(upstream);
        follower.apply_with_checkpoint(Vec::new())?;
    }
    Ok(())
}

impl FullResync {
    fn rdb_size_bytes(&self) -> Option<u64> {
        if let RdbTransferEnd::After(bytes) = self.end { Some(bytes) } else { None }
    }

    /// Loads the RDB snapshot that a source primary sends into the target cluster, and calls `note` for each key. Returns the replication
    /// stream that follows the snapshot.
    fn load_rdb(
        mut self,
        progress: &mut RdbLoadProgress,
        options: &Options,
        applier: &mut TransactionApplier,
        deadlines: &ExpiryPostponer,
        operator: &mut dyn ImportOperator,
        note: &mut dyn FnMut(&Key) -> anyhow::Result<()>,
    ) -> anyhow::Result<ReplicationUpstream> {
        let bytes = self.rdb_size_bytes();
        let mut rdb = self.link.stream.by_ref().take(bytes.unwrap_or(u64::MAX));
        let mut loaded = load_rdb_snapshot(&mut rdb, progress, options, applier, deadlines, operator, note)?;
        if bytes.is_some() {
            ensure!(rdb.limit() == 0 && loaded.rest.is_empty(), "the RDB is shorter than the source has announced");
        } else {
            let read = loaded.rest.drain(..loaded.rest.len().min(RDB_EOF_MARK_BYTES)).count();
            rdb.read_exact(&mut [0; RDB_EOF_MARK_BYTES][read..])?;
        }
        if let Some(indexes) = &loaded.unread_indexes {
            indexes.copy_from_server(&self.server, applier)?;
        }
        let cursor = ReplicationCursor { position: self.position, database: loaded.database };
        Ok(ReplicationUpstream::new(self.id, self.link, cursor, &loaded.rest, applier.string_bytes_max()))
    }
}
