//! The backups and the log archive of a cluster with `backup_to`. See `docs/internals/backup.md`.
//!
//! | module | contents |
//! |---|---|
//! | `supervisor` | competes for the lease, and starts and stops the workers |
//! | `lease` | the requests about the lease |
//! | `eligibility` | whether this node may run the backups: a directory must be shared, or belong to a named node |
//! | `workers` | the threads of the lease's holder; the archiver is that of `dstore backup --follow` |
//! | `schedule` | regular backups, BGSAVE, and the removal of old backups |
//! | `connection` | connections to this node that need no socket and no password |
//!
//! Nothing here may stop the node. A failure is logged, shown in the cluster's status, and tried again.

mod connection;
mod eligibility;
mod lease;
mod schedule;
mod supervisor;
mod workers;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, anyhow, ensure};
use dstore_backup::{BackupKey, Store, StoreLocation};
use dstore_config::identity::node_text;
use dstore_config::{BackupConfig, Config};
use dstore_driver::{InternalMail, Mail};
use dstore_net::Mailbox;
use dstore_resp_client::Target;
use dstore_rpc::Identity;

pub(crate) use self::connection::own_node;
use self::supervisor::BackupSupervisor;
pub(crate) use self::workers::parse_cluster_id;

/// The node's checked settings for backups.
pub struct Backups {
    config: BackupConfig,
    place: StoreLocation,
    upload_backlog_bytes_max: usize,
}

/// What the threads for backups need to know. It never changes.
struct BackupJob {
    config: BackupConfig,
    place: StoreLocation,
    upload_backlog_bytes_max: usize,
    cluster_id: String,
    node_id: String,
    /// Connects to this node.
    node: Target,
}

impl Backups {
    /// Checks the place, gives it the spelling that the tools use, and reads the key. Returns `None` without `backup_to`. A place that is only unreachable is no error, since a member
    /// must start during an outage of the bucket too.
    ///
    /// # Errors
    ///
    /// `backup_to` is neither a directory nor a bucket, or the key cannot be read.
    pub fn check(node_config: &mut Config) -> anyhow::Result<Option<Backups>> {
        let Some(config) = &mut node_config.backups else { return Ok(None) };
        let place = parse_place(&config.to).context("backup_to")?;
        config.to = place.to_string();
        let key = config.key_file.as_deref().map(BackupKey::from_file).transpose().context("backup_key_file")?;
        // The backlog comes from the quarter of the memory that is for overhead. Further entries wait in the logs on disk.
        let upload_backlog_bytes_max = (node_config.node.memory_bytes_max / 64).min(256 << 20);
        Ok(Some(Backups { config: config.clone(), place: place.with_key(key), upload_backlog_bytes_max }))
    }

    /// Checks that a new cluster may be founded: the place must have no backups. If it has, the data directory was probably lost, and
    /// clients would take the empty cluster for the old one.
    ///
    /// # Errors
    ///
    /// The place has backups, or cannot be read.
    pub fn check_unused(&self) -> anyhow::Result<()> {
        let place = &self.place;
        let is_used = Store::has_backups(place).context(
            "no new cluster is founded until backup_to can be read, since it may have the backups of a lost one",
        )?;
        ensure!(
            !is_used,
            "no new cluster is founded, because backup_to has the backups of an earlier one: {place}. To get its data back, run \
             `dstore restore` into the data directory. If that cluster still runs, start this node with --join. To begin with no \
             data, give backup_to a new place"
        );
        Ok(())
    }

    /// Starts the thread that competes for the lease. At an orderly shutdown, the loop behind `mailbox` waits briefly for the archiver.
    ///
    /// # Errors
    ///
    /// No thread could be started.
    pub fn start(self, identity: Identity, mailbox: Mailbox<Mail>) -> anyhow::Result<()> {
        let Backups { config, place, upload_backlog_bytes_max } = self;
        let (cluster_id, node_id) = (identity.cluster.to_string(), node_text(identity.node));
        let node = connection::own_node(mailbox.clone());
        let job = BackupJob { config, place, upload_backlog_bytes_max, cluster_id, node_id, node };
        let (signal, (wake, stop)) = (Arc::new(StopSignal::default()), channel::<()>());
        let supervisor = BackupSupervisor::new(job, signal.clone());
        // Posting fails only if the loop has ended, and then it waits for nothing.
        let finish = |mailbox: &Mailbox<Mail>| drop(connection::post(mailbox, InternalMail::Finished));
        let own_mailbox = mailbox.clone();
        let before_stop = move |()| {
            // The supervisor may be waiting for a reply, which must delay neither the archiver nor the shutdown.
            if !signal.stop_workers() {
                finish(&own_mailbox);
            }
            // The supervisor ends when this sender is gone.
            drop(wake);
        };
        connection::post(&mailbox, InternalMail::BeforeStop(Box::new(before_stop)))?;
        let run = move || {
            supervisor.run(&stop);
            finish(&mailbox);
        };
        let thread = std::thread::Builder::new().name("lease".to_owned()).spawn(run);
        thread.map(drop).context("cannot start the thread for backups")
    }
}

/// Lets the loop's thread stop the workers without waiting for the supervisor.
#[derive(Default)]
struct StopSignal(Mutex<Option<Arc<AtomicBool>>>);

impl StopSignal {
    /// Sets the stop flag of the running workers, or that none run.
    fn watch(&self, should_stop: Option<Arc<AtomicBool>>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = should_stop;
    }

    /// Returns false if no workers run.
    fn stop_workers(&self) -> bool {
        let should_stop = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        should_stop.as_ref().inspect(|flag| flag.store(true, Ordering::Relaxed)).is_some()
    }
}

fn parse_place(text: &str) -> anyhow::Result<StoreLocation> {
    let place: StoreLocation = text.parse().map_err(|why: String| anyhow!(why))?;
    if let Some(path) = place.as_directory() {
        ensure!(path.is_dir() || !path.exists(), "{text} is not a directory");
        return Ok(place);
    }
    // The error does not repeat the text, which may have a password.
    let bucket = text.split('/').nth(2).unwrap_or_default();
    ensure!(
        !bucket.is_empty() && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)),
        "write s3://BUCKET/PREFIX with the bare name of a bucket. Its address and credentials come from variables such as \
         AWS_ENDPOINT_URL and AWS_ACCESS_KEY_ID"
    );
    Ok(place)
}
