//! [`BackupSelection`]: which cluster, backup and time a restore or an export uses.
//!
//! It guesses nothing. Where several clusters fit, or the state would lack writes, it fails before anything is written, and names the flag
//! that decides.

use std::collections::BTreeMap;
use std::slice;

use anyhow::{bail, ensure};
use clap::Args;
use dstore_backup::{AccessMode, Manifest, Store, StoreError, StoreLocation};
use dstore_storage::date::time;

use super::{RestorePlan, backup_by_name_prefix, moment, newest_backup_at_or_before, partial};
use crate::cluster_choice::{ask_for_choice, describe_choice};

const ALLOW_GAP: &str = "--allow-gap";
const ALLOW_TORN: &str = "--i-know-that-transactions-are-torn";

/// Which state of the backups to restore.
#[derive(Args)]
pub(crate) struct BackupSelection {
    /// Restore exactly this backup: its name, or the beginning of it, for the newest of these [default: everything that is archived]
    #[arg(long, value_name = "BACKUP", conflicts_with = "to")]
    at: Option<String>,

    /// Restore what was written until this time, in UTC unless it has an offset. It must be archived: see `dstore backup --follow`
    #[arg(long, value_name = "YYYY-MM-DD HH:MM:SS", value_parser = moment::parse_last_included_ms)]
    to: Option<u64>,

    /// The cluster to restore, if the place has backups of several: its id, or the beginning of it
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,

    /// Go on without the last writes, if the archive has lost files, or some ranges end earlier in it
    #[arg(long)]
    allow_gap: bool,

    /// Go on even if some ranges end earlier in the archive, and lack their parts of transactions
    #[arg(long)]
    i_know_that_transactions_are_torn: bool,
}

impl BackupSelection {
    /// Opens the backup store, and chooses the backup and the log to restore.
    ///
    /// # Errors
    ///
    /// No backup matches, those of several clusters do, a manifest is damaged, or the state lacks writes without the user's consent.
    pub(crate) fn open(&self, place: &StoreLocation) -> anyhow::Result<(Store, RestorePlan)> {
        let store = Store::open(place, AccessMode::Reads)?;
        let (name, backup) = self.choose_backup(&store)?;
        let mut plan = match (&self.at, self.to) {
            (None, None) => self.plan_whole_archive(&store, name, backup)?,
            (_, until_ms) => RestorePlan::new(&store, name, backup, until_ms)?,
        };
        self.check_ranges_end_together(&mut plan)?;
        Ok((store, plan))
    }

    /// The flags that accept losses, for a printed command. Each has a space before it.
    pub(super) fn consent_flags(&self) -> String {
        let flags = [(self.allow_gap, ALLOW_GAP), (self.i_know_that_transactions_are_torn, ALLOW_TORN)];
        flags.into_iter().filter(|(is_given, _)| *is_given).flat_map(|(_, flag)| [" ", flag]).collect()
    }

    /// Returns the newest backup that fits the flags, provided that only one cluster has such a backup.
    fn choose_backup(&self, store: &Store) -> anyhow::Result<(String, Manifest)> {
        let at = self.at.as_deref().unwrap_or_default();
        let is_named = |backup: &Manifest| backup.cluster_id().starts_with(self.cluster.as_deref().unwrap_or_default());
        let fits = |backup: &Manifest| is_named(backup) && self.to.is_none_or(|ms| backup.snapshot_time_ms() <= ms);
        let (prefix, mut newest, mut has_unreadable) = (name_prefix(at), BTreeMap::new(), false);
        for name in store.list_backup_names()?.into_iter().rev().filter(|name| name.starts_with(&prefix)) {
            match store.read_manifest(&name) {
                Ok(backup) if fits(&backup) => {
                    _ = newest.entry(backup.cluster_id().to_owned()).or_insert((name, backup))
                }
                Ok(_) | Err(StoreError::NoBackup { .. }) => {}
                Err(StoreError::Damaged { .. } | StoreError::Cold { .. }) if !newest.is_empty() => {
                    has_unreadable = true
                }
                Err(error) => return Err(error.into()),
            }
        }
        let mut unreadable = Vec::new();
        if has_unreadable && self.cluster.is_none() {
            unreadable.extend(store.archived_cluster_ids()?.into_iter().filter(|id| !newest.contains_key(id)));
        }
        if newest.len() + unreadable.len() > 1 {
            let until_ms =
                |backup: &Manifest| self.at.as_ref().map_or(self.to.unwrap_or(u64::MAX), |_| backup.snapshot_time_ms());
            let readable = newest.values().map(|(_, backup)| describe_choice(store, backup, until_ms(backup)));
            let unreadable = unreadable.iter().map(|id| format!("--cluster {id} (none of its backups can be read)"));
            return Err(ask_for_choice(store, &Vec::from_iter(readable.chain(unreadable))));
        }
        let place = store.location();
        match (newest.into_values().next(), &self.cluster, self.to) {
            (None, Some(id), _) => bail!("there is no such backup of cluster {id} in {place}"),
            // This also checks that the time is archived.
            (_, _, Some(until_ms)) => newest_backup_at_or_before(store, until_ms, is_named),
            (Some(found), _, None) => Ok(found),
            (None, None, None) => backup_by_name_prefix(store, at, is_named),
        }
    }

    /// Plans the replay of all that was archived after `backup`.
    fn plan_whole_archive(&self, store: &Store, name: String, backup: Manifest) -> anyhow::Result<RestorePlan> {
        let ends =
            store.check_archive_ends(&store.backups_with_archive(slice::from_ref(&name), slice::from_ref(&backup))?)?;
        let mut losses = Vec::from_iter(ends.losses.iter().map(ToString::to_string));
        if losses.is_empty() && !self.allow_gap {
            return RestorePlan::new(store, name, backup, Some(u64::MAX));
        }
        let (reached_ms, gap) = store.find_end_of_replay(&backup)?;
        let lack = format!("the writes after {} UTC", time(reached_ms.max(backup.snapshot_time_ms())));
        ensure!(self.allow_gap, "{}. Nothing was restored. {ALLOW_GAP} goes on without {lack}", losses.join("; "));
        let until_ms = match gap {
            Some(_) => Some(reached_ms).filter(|ms| *ms > backup.snapshot_time_ms()),
            None => Some(u64::MAX),
        };
        losses.extend(gap.map(|gap| gap.to_string()));
        let mut plan = RestorePlan::new(store, name, backup, until_ms)?;
        for loss in losses {
            plan.accepted.lacks_unless_accepted(format!("{loss}. This state may lack {lack}"), ALLOW_GAP, true);
        }
        Ok(plan)
    }

    /// Fails if some ranges of the plan's state lack writes or parts of transactions, unless the user has accepted that.
    pub(super) fn check_ranges_end_together(&self, plan: &mut RestorePlan) -> anyhow::Result<()> {
        let Some(settlement) = plan.inconsistency_at_restore_point() else { return Ok(()) };
        let accepts_torn = self.i_know_that_transactions_are_torn;
        partial::check_torn_transactions(settlement, accepts_torn)?;
        if settlement.behind.is_empty() && settlement.undecided.is_empty() && settlement.torn.is_empty() {
            return Ok(());
        }
        ensure!(
            self.allow_gap || accepts_torn,
            "some ranges may lack writes, so nothing was restored.\n{}\nTo keep the later writes of the other ranges, add {ALLOW_GAP}",
            partial::describe_restore_inconsistency(settlement, |_| None)
        );
        let what = format!("some ranges may lack writes after {} UTC", time(settlement.complete_ms));
        plan.accepted.lacks_unless_accepted(what, if accepts_torn { ALLOW_TORN } else { ALLOW_GAP }, true);
        Ok(())
    }
}

/// Converts the separators of a date and time to those of backup names.
pub(crate) fn name_prefix(text: &str) -> String {
    text.replace(' ', "T").replace(':', "-")
}
