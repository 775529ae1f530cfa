//! [`ClusterChoice`]: the clusters that have backups in a place. A tool works on one of them, and never guesses which.

use std::collections::BTreeMap;

use anyhow::bail;
use clap::Args;
use dstore_backup::{Manifest, Store, StoreError};
use dstore_storage::date::time;
use indicatif::HumanCount;

#[derive(Args)]
pub(crate) struct ClusterArg {
    /// The cluster whose backups are read, if the place has those of several: its id, or the beginning of it [default: the one at --connect]
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<String>,
}

/// The newest fitting backup of each cluster, with its name, by the cluster's id.
pub(crate) struct ClusterChoice(BTreeMap<String, (String, Manifest)>);

impl ClusterChoice {
    /// Finds the clusters that have a readable backup whose name and manifest satisfy `fits`.
    pub(crate) fn read(store: &Store, fits: impl Fn(&str, &Manifest) -> bool) -> Result<ClusterChoice, StoreError> {
        let mut newest = BTreeMap::new();
        for name in store.list_backup_names()? {
            match store.read_manifest(&name) {
                Ok(backup) if fits(&name, &backup) => _ = newest.insert(backup.cluster_id().to_owned(), (name, backup)),
                Ok(_) | Err(StoreError::NoBackup { .. } | StoreError::Damaged { .. } | StoreError::Cold { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(ClusterChoice(newest))
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Takes the backup of the cluster whose id begins with `named`. Without that, takes that of the `running` cluster, or else of the
    /// only one. None if no cluster has a backup and none is named.
    pub(crate) fn take(
        &mut self,
        store: &Store,
        named: Option<&str>,
        running: Option<&str>,
    ) -> anyhow::Result<Option<(String, Manifest)>> {
        let wanted = named.or(running.filter(|id| self.0.contains_key(*id))).unwrap_or_default();
        let fitting = Vec::from_iter(self.0.values().filter(|(_, backup)| backup.cluster_id().starts_with(wanted)));
        let id = match (&fitting[..], named) {
            ([], None) => return Ok(None),
            ([], Some(id)) => bail!("there is no such backup of cluster {id} in {}", store.location()),
            ([(_, backup)], _) => backup.cluster_id().to_owned(),
            _ => {
                let choices = fitting.iter().map(|(_, backup)| describe_choice(store, backup, u64::MAX));
                return Err(ask_for_choice(store, &Vec::from_iter(choices)));
            }
        };
        Ok(self.0.remove(&id))
    }
}

/// The flag that chooses the cluster of `backup`, with its state at `until_ms` or at the end of its archive. The backup's own keys would
/// mislead: the first backup of a cluster is empty.
pub(crate) fn describe_choice(store: &Store, backup: &Manifest, until_ms: u64) -> String {
    let state = match store.count_keys_after_replay(backup, until_ms) {
        Ok((at_ms, keys)) => format!("{} keys at {} UTC", HumanCount(keys), time(at_ms)),
        Err(error) => format!("its keys cannot be counted: {error:#}"),
    };
    format!("--cluster {} ({state})", backup.cluster_id())
}

pub(crate) fn ask_for_choice(store: &Store, choices: &[String]) -> anyhow::Error {
    anyhow::anyhow!("{} has backups of several clusters. Choose {}", store.location(), choices.join(", or "))
}
