//! `dstore cluster status`: prints the cluster's health, and waits for it.

use std::time::{Duration, Instant};

use clap::Args;
use dstore_client::access::{ConnectArgs, Credentials};
use dstore_client::outcome::Outcome;
use dstore_client::status::{ClusterStatus, HealthVerdict};
use dstore_config::terminal::say;

/// The client addresses to try if the user gives none: a node's default address, followed by the default addresses of the `dstore demo`
/// nodes.
pub(crate) const DEFAULT_NODES: &str = "127.0.0.1:6379,127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";

/// The interval at which `status --wait` polls a cluster that is not healthy yet.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long `status --wait` waits for a caught-up learner to become a voter. Restarting a node before the promotion
/// could lose the quorum.
const LEARNER_PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// `dstore cluster status`.
#[derive(Args)]
pub struct Status {
    #[command(flatten)]
    connect: ConnectArgs,

    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,

    /// Wait until the cluster is healthy and a missing voter has arrived, at most this long. Backups that fail are awaited for only 30 s, and then accepted
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "300")]
    wait: Option<u64>,
}

impl Status {
    pub(super) fn run(self) -> anyhow::Result<Outcome> {
        let (nodes, credentials) = self.connect.addresses_and_credentials()?;
        let until = Instant::now() + Duration::from_secs(self.wait.unwrap_or(0));
        let mut healthy_at: Option<Instant> = None;
        let mut is_settled = |status: &ClusterStatus| {
            healthy_at = status.is_healthy_apart_from_backups().then(|| healthy_at.unwrap_or_else(Instant::now));
            healthy_at.map(|at| at.elapsed()).is_some_and(|waited| {
                status.is_ready_after(waited)
                    && (!status.may_promote_learner_soon() || waited >= LEARNER_PROMOTION_TIMEOUT)
            })
        };
        let status = loop {
            match Status::query_cluster_status(&nodes, &credentials) {
                Ok(status) if is_settled(&status) || Instant::now() >= until => break status,
                // Do not retry a password error, since waiting cannot fix it.
                Err(error) if Instant::now() >= until || format!("{error:#}").contains("password") => {
                    return Err(error);
                }
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        };
        if self.json {
            say(&format!("{}\n", serde_json::to_string_pretty(&status)?));
        } else {
            say(&status.format_report());
        }
        if self.wait.is_some()
            && status.is_healthy_apart_from_backups()
            && let Some(problem) = status.backup_problem()
        {
            let mut outcome = Outcome::complete();
            outcome.lacks_unless_accepted(problem, "--wait", true);
            return Ok(outcome);
        }
        Ok(Outcome::of_verdict(status.verdict == HealthVerdict::Healthy))
    }

    pub(super) fn query_cluster_status(nodes: &[String], credentials: &Credentials) -> anyhow::Result<ClusterStatus> {
        if nodes.is_empty() {
            let usual: Vec<String> = DEFAULT_NODES.split(',').map(str::to_owned).collect();
            ClusterStatus::query_from_first_reachable(&usual, credentials)
        } else {
            ClusterStatus::query_nodes(nodes, credentials)
        }
    }
}
