//! [`ArchiveAccess`]: how `dstore undo` and the commands that read backups reach the archive and the cluster. If the user names no place,
//! it asks a node for its setting `backup_to`.

use std::cell::OnceCell;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use dstore_backup::{AccessMode, Store, StoreLocation};
use dstore_client::access::ConnectArgs;
use dstore_client::link::ClusterConnection;
use dstore_config::shell;
use dstore_config::terminal::printable;
use dstore_resp::Reply;
use dstore_resp_client::Target;
use dstore_storage::layout::Stamp;

use crate::key_file::{KeyFileArg, place_arguments};

/// The line of `INFO persistence` that has the setting `backup_to`.
const BACKUP_TO_PREFIX: &str = "dstore_backup_to:";

/// The cluster at `--connect`.
pub(crate) struct RunningCluster {
    pub(crate) id: String,
    /// A timestamp that no acknowledged write is later than. `None` if the node does not tell, as when a range is down.
    pub(crate) last_stamp: Option<Stamp>,
}

/// The time that an archive must reach to have the write with this timestamp. An archive that ends in the write's own millisecond may have
/// ended just before the write.
pub(crate) fn archived_by_ms(write: Stamp) -> u64 {
    write.ms() + 1
}

#[derive(Args)]
pub(crate) struct ArchiveAccess {
    #[command(flatten)]
    key: KeyFileArg,

    #[command(flatten)]
    connect: ConnectArgs,

    #[arg(skip)]
    target: OnceCell<Target>,
}

impl ArchiveAccess {
    /// The cluster's addresses and login. They are loaded only once, since the password's file may be a pipe.
    pub(crate) fn target(&self) -> anyhow::Result<Target> {
        let target = self.target.get().cloned().map_or_else(|| self.connect.target(), Ok)?;
        Ok(self.target.get_or_init(|| target).clone())
    }

    /// Opens `place` for reading, or else the place where the cluster keeps its backups.
    pub(crate) fn open(&self, place: Option<&StoreLocation>) -> anyhow::Result<Store> {
        if let Some(place) = place {
            return Ok(Store::open(&self.key.attach_to(place)?, AccessMode::Reads)?);
        }
        let place = self.key.attach_to(&self.fetch_cluster_place()?)?;
        Store::open(&place, AccessMode::Reads).with_context(|| {
            let advice = match place.as_directory() {
                Some(path) if std::fs::read_dir(path).is_err() => {
                    ", which this machine cannot read. Run this command on a node that has the directory, or name the \
                     path at which it is mounted here"
                }
                _ => "",
            };
            format!("the cluster keeps its backups in {}{advice}", printable(&place.to_string()))
        })
    }

    fn fetch_cluster_place(&self) -> anyhow::Result<StoreLocation> {
        let info = ClusterConnection::connect(self.target()?)
            .and_then(|mut cluster| cluster.call_with_retries(&[b"INFO", b"persistence"], false))
            .context("no PLACE is named, and the cluster does not say where it keeps its backups")?;
        let (Reply::Bulk(info) | Reply::Text(info)) = info else { bail!("the reply to INFO is no text") };
        let info = String::from_utf8_lossy(&info);
        let place = info.lines().find_map(|line| line.strip_prefix(BACKUP_TO_PREFIX)).filter(|it| !it.is_empty());
        let place = place.context(
            "the cluster keeps no backups by itself: it has no setting backup_to. If `dstore backup` has taken some, \
             name their directory or bucket",
        )?;
        place.parse().map_err(|why| anyhow!("the cluster's backup_to is invalid: {why}"))
    }

    /// Whether the user has named a node.
    pub(crate) fn has_address(&self) -> bool {
        self.connect.has_address()
    }

    /// Asks a node about its cluster. `None` if no node tells.
    pub(crate) fn fetch_running_cluster(&self) -> Option<RunningCluster> {
        let mut cluster = ClusterConnection::connect(self.target().ok()?).ok()?;
        let node = cluster.ensure_connected().ok()?;
        let info = node.call_text(&["INFO", "raft"]).ok()?;
        let id = info.lines().find_map(|line| line.trim().strip_prefix("raft_cluster:"))?.to_owned();
        let last_stamp = node.call_text(&["KV.STAMP"]).ok().and_then(|text| text.parse().ok()).map(Stamp::from_u64);
        Some(RunningCluster { id, last_stamp })
    }

    /// The start of a `dstore undo` command line that reaches `store` and the cluster as this program does. `cluster_id` is the
    /// cluster that the user has chosen with `--cluster`.
    pub(crate) fn undo_command(&self, store: &Store, cluster_id: Option<&str>) -> String {
        let mut command = format!("dstore undo {}", place_arguments(store.location()));
        if let Some(cluster_id) = cluster_id {
            command += &format!(" --cluster {}", shell::quote(cluster_id));
        }
        for (flag, value) in self.connect.flags_without_passwords() {
            command += &format!(" {flag} {}", shell::quote(&value));
        }
        command
    }
}
