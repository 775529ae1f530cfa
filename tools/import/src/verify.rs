//! [`KeyVerificationRound`]: compares keys while the source changes, and repairs those that differ.
//!
//! The difficulty is to tell a real difference from replication lag. The cluster is never ahead of the source, and the import applies no
//! commands while it reads a batch of keys from both sides. Two rules follow:
//!
//! - An equal key stays equal until a replicated command writes it. During the cutover, such keys are queued to be compared again.
//! - A difference is real if the cluster then catches up with the source, and no command has written the key. Only then is it repaired.
//!
//! A *round* is one pass over the queued keys, or over all keys. If the source takes no write during a round, the round finds every
//! difference. The rules also hold for a Redis Cluster, because a migrating key appears in the streams of both primaries.
//!
//! Vector sets break the first rule: Redis 8.8 does not replicate a VADD that replaces an element. So every round of the cutover compares
//! all vector sets.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use dstore_resp::hash_slot;
use dstore_resp_client::FailedSide;
use dstore_resp_client::reply::unexpected_reply_error;
use dstore_transfer::command::Key;
use dstore_transfer::key_set::{KEYS_PER_READ_BATCH, SpillingKeySet};

use crate::applier::CHECKPOINT_KEY;
use crate::compare::{KeyComparer, KeyComparisonResult, KeyDifference};
use crate::deadlines::ExpiryPostponer;
use crate::download::Download;
use crate::follow::ReplicationFollower;
use crate::moves::SlotMigrations;
use crate::progress::{CappedListing, DoubtKind, ImportOperator, ImportPhase};

/// One round of comparing the source with the cluster and repairing differences, over the unverified keys or over all keys.
pub(crate) struct KeyVerificationRound<'r, 'a> {
    pub(crate) sides: &'r mut KeyComparer,
    pub(crate) follower: &'r mut ReplicationFollower<'a>,
    pub(crate) deadlines: &'r ExpiryPostponer,
    pub(crate) directory: &'r Path,
    pub(crate) operator: &'r mut dyn ImportOperator,
    /// Keys that were found only in the cluster. Somebody else may have written them, so they are never deleted.
    pub(crate) extra: &'r mut SpillingKeySet,
    pub(crate) repairs: bool,
}

impl KeyVerificationRound<'_, '_> {
    /// Compares the queued keys between the source and the cluster, and repairs them if that is allowed. Returns the keys that still
    /// differ.
    pub(crate) fn run(mut self) -> anyhow::Result<CappedListing> {
        self.mark_stale_slot_keys_unverified()?;
        let mut different = CappedListing::default();
        let is_all = std::mem::take(&mut self.follower.unverified_keys().is_all);
        for batch in self.follower.unverified_keys().keys.drain_batches()? {
            let (database, names) = batch?;
            different.append(self.compare_and_repair_keys(database, &names)?);
        }
        if is_all {
            different = self.compare_all_keys()?;
            if self.follower.unverified_keys().has_cutover_begun() && !self.follower.applier().keeps_existing_keys() {
                self.find_keys_absent_from_source()?;
            }
        }
        for batch in self.extra.drain_batches()? {
            let (database, names) = batch?;
            let differences = self.sides.compare(database, &names, false)?.differences;
            for difference in differences.into_iter().filter(|difference| !difference.is_in_source) {
                different.push(difference.to_string());
                self.extra.insert(difference.key)?;
            }
        }
        Ok(different)
    }

    /// Finds the hash slots in which the source may have deleted keys without replicating each deletion. Queues all of the target cluster's
    /// keys in those slots to be compared with the source.
    fn mark_stale_slot_keys_unverified(&mut self) -> anyhow::Result<()> {
        let slots = self
            .follower
            .unverified_keys()
            .moves
            .as_mut()
            .map(SlotMigrations::take_possibly_stale_slots)
            .unwrap_or_default();
        if slots.is_empty() {
            return Ok(());
        }
        if self.follower.applier().keeps_existing_keys() {
            // Keys that the source deleted cannot be told apart from the cluster's own keys.
            self.follower.applier().report().record_doubt(
                DoubtKind::Outdated, "with --existing keep, a key that the source has deleted while its slot moved may remain in the cluster",
            );
            return Ok(());
        }
        let mut scan = self.follower.applier().scan_of_selected_keys();
        while let Some((database, names)) = scan.next_key_page(&mut self.sides.cluster)? {
            for name in names
                .into_iter()
                .filter(|name| slots.contains(&hash_slot(name)) && (database != 0 || name != CHECKPOINT_KEY))
            {
                self.follower.unverified_keys().add(&Key { database, name })?;
            }
            self.follower.apply_next_replication_chunks(Duration::ZERO)?;
        }
        Ok(())
    }

    fn compare_all_keys(&mut self) -> anyhow::Result<CappedListing> {
        let (mut scan, mut keys, mut different) = (self.sides.scan_source()?, 0, CappedListing::default());
        while let Some((database, names)) = self.sides.next_source_page(&mut scan)? {
            keys += names.len() as u64;
            self.operator.show(&ImportPhase::Comparing { keys, keys_total: scan.keys_total });
            for names in names.chunks(KEYS_PER_READ_BATCH) {
                different.append(self.compare_and_repair_keys(database, names)?);
            }
        }
        Ok(different)
    }

    fn find_keys_absent_from_source(&mut self) -> anyhow::Result<()> {
        let (mut scan, mut keys) = (self.follower.applier().scan_of_selected_keys(), 0);
        while let Some((database, mut names)) = scan.next_key_page(&mut self.sides.cluster)? {
            names.retain(|name| database != 0 || name != CHECKPOINT_KEY);
            if names.is_empty() {
                continue;
            }
            keys += names.len() as u64;
            self.operator.show(&ImportPhase::ScanningCluster { keys });
            let exist = self.sides.exist_in_source(database, &names)?;
            for (name, _) in names.into_iter().zip(exist).filter(|(_, exists)| !exists) {
                self.extra.insert(Key { database, name })?;
            }
            self.follower.apply_next_replication_chunks(Duration::ZERO)?;
        }
        Ok(())
    }

    /// Compares keys between the source and the cluster, and repairs the differences if repairs are allowed now. `names` are keys that
    /// exist in the source or that the source has written earlier. Keys that differ afterwards stay queued for the next comparison.
    fn compare_and_repair_keys(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<CappedListing> {
        self.follower.apply_next_replication_chunks(Duration::ZERO)?;
        let KeyComparisonResult { mut differences, silently_changing } =
            self.sides.compare(database, names, self.deadlines.is_postponing())?;
        if self.follower.unverified_keys().has_cutover_begun() {
            for key in &silently_changing {
                self.follower.unverified_keys().add(key)?;
            }
        }
        // Repair only if the lag is small, because a repair must first catch up with the source.
        if !differences.is_empty() && self.repairs && self.follower.is_nearly_caught_up() {
            let copied = self.recopy_differing_keys(database, &differences)?;
            let remaining = self.sides.compare(database, &copied, self.deadlines.is_postponing())?.differences;
            for was in differences.extract_if(.., |was| copied.contains(&was.key.name)) {
                let has_moved = self.follower.unverified_keys().is_key_in_moved_slot(&was.key);
                if has_moved {
                    // Compare the key again later: it may have been copied from a primary that had unknowingly lost the slot.
                    self.follower.unverified_keys().add(&was.key)?;
                }
                // Do not report the repair of a migrated key, which is routine, unless the repair deleted the key.
                let is_expected = has_moved && was.is_in_source;
                if !is_expected && remaining.iter().all(|difference| difference.key != was.key) {
                    self.follower.applier().report().record_repaired_key(&was.to_string());
                }
            }
            differences.extend(remaining);
        }
        let mut different = CappedListing::default();
        for difference in differences {
            different.push(difference.to_string());
            self.follower.unverified_keys().add(&difference.key)?;
        }
        Ok(different)
    }

    /// Copies the keys in `differences` from the source to the cluster again, skipping those that the source writes meanwhile. Returns the
    /// names of the copied keys.
    fn recopy_differing_keys(&mut self, database: u64, differences: &[KeyDifference]) -> anyhow::Result<Vec<Bytes>> {
        let mut wanted: Vec<&KeyDifference> = differences.iter().filter(|found| found.is_repairable).collect();
        let keys: BTreeSet<Key> = wanted.iter().map(|difference| difference.key.clone()).collect();
        // Catch up first: most differences are only replication lag.
        let keys =
            self.follower.catch_up_and_filter_unchanged(&self.sides.source.fetch_replication_offsets()?, keys)?;
        wanted.retain(|difference| keys.contains(&difference.key));
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let names: Vec<Bytes> = wanted.iter().map(|difference| difference.key.name.clone()).collect();
        let Download { file, values } = Download::new(self.sides, database, &names, self.directory)?;
        if let Some(refusal) = values.iter().find_map(|value| value.fetched.refusal.as_ref()) {
            return Err(unexpected_reply_error(refusal).context(FailedSide::Source));
        }
        let keys =
            self.follower.catch_up_and_filter_unchanged(&self.sides.source.fetch_replication_offsets()?, keys)?;
        let applier = self.follower.applier();
        for value in values.iter().filter(|value| keys.contains(&value.key)) {
            let commands = value.write(&file, applier, self.deadlines, self.directory)?;
            commands.into_iter().try_for_each(|command| applier.queue_command(command))?;
        }
        applier.flush()?;
        Ok(keys.into_iter().map(|key| key.name).collect())
    }
}
