//! A node as a pod of a StatefulSet: it bootstraps, joins and leaves its cluster without an operator.
//!
//! [`start`] makes the pod a member, and [`supervisor`] runs beside the node until it stops. Their decisions are in [`record`],
//! [`copies`] and [`repair`], which do no I/O. `docs/internals/kubernetes.md` says why they are safe.

mod api;
mod copies;
mod network;
mod record;
mod repair;
mod start;
mod supervisor;

use std::sync::{Arc, OnceLock};

use dstore_config::data_dir::DataDir;
use dstore_config::{Config, PodConfig};
use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_rpc::Identity;

use self::api::Api;
pub use self::network::fit_listeners;
use self::supervisor::Supervisor;
use crate::bootstrap::Bootstrapped;

/// See the [module](self).
pub struct Pod {
    config: PodConfig,
    api: Api,
    /// Set when the node is a member, and when its loop exists. The supervisor reads both.
    member: Arc<OnceLock<Identity>>,
    mailbox: Arc<OnceLock<Mailbox<Mail>>>,
}

impl Pod {
    /// Starts the supervisor, which handles SIGTERM and SIGINT from now on. None unless the node is a pod.
    ///
    /// # Errors
    ///
    /// The process has no service account, or no thread could be started.
    pub fn open(config: &Config) -> anyhow::Result<Option<Pod>> {
        let Some(pod) = config.cluster.pod.clone() else { return Ok(None) };
        let pod = Pod { api: Api::open(pod.set())?, config: pod, member: Arc::default(), mailbox: Arc::default() };
        Supervisor::start(&pod, config)?;
        Ok(Some(pod))
    }

    /// Bootstraps or joins the cluster, whichever is due, and waits without limit for that. Sets the node's place in `config`.
    ///
    /// # Errors
    ///
    /// The directory belongs to another cluster or cannot be written, or the cluster refuses the node.
    pub fn establish_membership(
        &self,
        mut dir: DataDir,
        config: &mut Config,
        check_founding: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<(DataDir, Bootstrapped)> {
        // The zone comes first: a member that waits for it would be missed.
        if let Some(machine) = self.config.machine() {
            // No other file precedes the directory's identity.
            dir.node_or_new()?;
            config.cluster.place = start::place(&self.api, machine, &dir)?;
        }
        let (dir, bootstrapped) = start::become_member(&self.api, &self.config, dir, &config.cluster, check_founding)?;
        self.member.get_or_init(|| bootstrapped.identity);
        Ok((dir, bootstrapped))
    }

    /// The node's loop exists, and is stopped through this mailbox.
    pub fn serve(&self, mailbox: Mailbox<Mail>) {
        self.mailbox.get_or_init(|| mailbox);
    }
}
