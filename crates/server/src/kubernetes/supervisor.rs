//! [`Supervisor`]: the thread that holds SIGTERM back until the cluster can spare the node. On the leader of the system range, it
//! also removes the nodes of pods beyond `replicas`, and replaces broken pods that hold up an update.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use dstore_config::identity::node_of;
use dstore_config::non_member::NonMember;
use dstore_config::{Config, PodConfig, secrets};
use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_node::{Administer, Remove};
use dstore_rpc::{ClusterId, Identity};
use signal_hook::consts::{SIGINT, SIGTERM};
use ureq::Agent;

use super::api::{Api, ApiError};
use super::copies::{Member, Status, objection};
use super::repair::Rollout;
use super::{Pod, network, start};
use crate::bootstrap::Report;
use crate::exit;
use crate::logging::output::flush_lines;

/// A node renews its status no more often.
const TICK: Duration = Duration::from_secs(1);

/// The members are compared with `replicas` at every so many ticks.
const SHRINK_TICKS: u64 = 3;

/// An update is checked for broken pods at every so many ticks. A kubelet waits at least 10 s before a repeated restart.
const REPAIR_TICKS: u64 = 4;

/// A StatefulSet that seems gone for so long was uninstalled. It may be deleted only to be created again.
const UNINSTALLED_AFTER: Duration = Duration::from_secs(15);

/// A node that knows no leader for so long belongs to no majority.
const ISOLATED_AFTER: Duration = Duration::from_secs(30);

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Four times the status of a node with all 4,096 ranges.
const STATUS_BYTES_MAX: u64 = 16 << 20;

/// See the [module](self).
pub(super) struct Supervisor {
    pod: PodConfig,
    api: Api,
    member: Arc<OnceLock<Identity>>,
    mailbox: Arc<OnceLock<Mailbox<Mail>>>,
    http: Agent,
    /// All pods have the same port.
    admin: SocketAddr,
    secret_file: PathBuf,
    voters_max: usize,
    uninstalled: Streak,
    isolated: Streak,
}

impl Supervisor {
    pub(super) fn start(pod: &Pod, config: &Config) -> anyhow::Result<()> {
        let http = Agent::config_builder().proxy(None).max_redirects(0).max_idle_connections(0);
        let supervisor = Supervisor {
            pod: pod.config.clone(),
            api: pod.api.clone(),
            member: pod.member.clone(),
            mailbox: pod.mailbox.clone(),
            http: http.timeout_global(Some(STATUS_TIMEOUT)).build().new_agent(),
            admin: config.admin_listen.context("a pod has an admin port")?,
            secret_file: config.cluster.secret_file.clone().context("a pod has the cluster's secret")?,
            voters_max: config.cluster.voters_max,
            uninstalled: Streak::default(),
            isolated: Streak::default(),
        };
        let flag = |signal| {
            let flag = Arc::new(AtomicBool::new(false));
            signal_hook::flag::register(signal, flag.clone()).map(|_| flag).context("cannot handle signals")
        };
        // A second SIGTERM changes nothing: a kubelet that restarts repeats it.
        let (terminated, interrupted) = (flag(SIGTERM)?, flag(SIGINT)?);
        let thread = std::thread::Builder::new().name("supervisor".to_owned());
        thread.spawn(move || supervisor.run(&terminated, &interrupted)).map(drop).context("cannot start a thread")
    }

    fn run(mut self, terminated: &AtomicBool, interrupted: &AtomicBool) {
        let (mut stopping, mut shrinking) =
            (Report::new("waiting to stop"), Report::new("cannot follow the StatefulSet"));
        let mut repairing = Report::new("cannot look for broken pods");
        for tick in 1_u64.. {
            std::thread::sleep(TICK);
            if interrupted.load(Ordering::Relaxed) {
                break;
            }
            if terminated.load(Ordering::Relaxed) {
                match self.check_stop() {
                    Ok(why) => {
                        tracing::info!("stopping on request: {why}");
                        break;
                    }
                    Err(why) => stopping.say(format!("{why:#}")),
                }
            }
            if let Some(member) = self.member.get().filter(|_| tick.is_multiple_of(SHRINK_TICKS))
                && let Err(why) = self.shrink(member.cluster)
            {
                shrinking.say(format!("{why:#}"));
            }
            if tick.is_multiple_of(REPAIR_TICKS)
                && let Err(why) = self.repair()
            {
                repairing.say(why.to_string());
            }
        }
        let Some(mailbox) = self.mailbox.get() else {
            flush_lines();
            exit::end(0)
        };
        // Fails only if the loop has ended.
        let _ = mailbox.post(Mail::Stop);
    }

    /// Why the node may stop now, or as an error, why not. A removed node ends by itself when it has left all ranges.
    fn check_stop(&mut self) -> anyhow::Result<&'static str> {
        if self.member.get().is_none() {
            return Ok("this node is no member yet");
        }
        let (replicas, own) = (self.api.replicas(), self.status(&self.admin.to_string()));
        // A StatefulSet may be deleted without its pods. While the others run, a drain must go on.
        let can_drain = own.as_ref().is_ok_and(|own| own.is_leaving() && own.knows_a_leader());
        let is_gone = !can_drain && replicas.as_ref().is_err_and(|error| self.shows_uninstall(error));
        // A running node that is slow to answer may still vote.
        let lacks_leader = own.as_ref().map_or(self.mailbox.get().is_none(), |own| !own.knows_a_leader());
        let is_isolated = self.isolated.note(lacks_leader) >= ISOLATED_AFTER;
        if self.uninstalled.note(is_gone) >= UNINSTALLED_AFTER || matches!(replicas, Ok(0)) {
            return Ok("the whole cluster stops");
        }
        let replicas = replicas?;
        ensure!(self.pod.ordinal() < replicas, "the StatefulSet has {replicas} pods now, so this node drains");
        if is_isolated {
            return Ok("this node belongs to no majority");
        }
        let own = own?;
        ensure!(!own.is_leaving(), "this node drains");
        if let Some(member) = self.surplus(&own, replicas).next() {
            bail!("the node at {} drains", member.peer_address);
        }
        // The record is read first: the swap then fails if another node was allowed to stop during the survey.
        let (record, revision) = self.api.record()?;
        if let Some(why) = objection(&own, &self.survey(&own), record.stopping(), replicas.min(self.voters_max)) {
            bail!(why);
        }
        ensure!(self.api.replace(revision, &record.with_stopping(own.process()))?, "another node stops first");
        Ok("no range lacks a copy")
    }

    /// An uninstall deletes the pod's account too, so the API server answers as it does to an expired token. The DNS tells the two apart.
    fn shows_uninstall(&self, error: &ApiError) -> bool {
        error.is_missing() || (error.is_denied() && network::has_lost_service(&self.pod))
    }

    /// Deletes a broken pod that an update has yet to reach. The leader of the system range does that; without one, every pod does.
    fn repair(&self) -> Result<(), ApiError> {
        let own = self.status(&self.admin.to_string());
        if own.is_ok_and(|own| own.knows_system_leader() && !own.leads_system_range()) {
            return Ok(());
        }
        let Some(rollout) = Rollout::of(&self.api.stateful_set()?) else { return Ok(()) };
        let pods = match (0..rollout.replicas).map(|ordinal| self.api.pod(ordinal)).collect::<Result<Vec<_>, _>>() {
            // The controller is about to create that pod. Whether it works decides about the next one.
            Err(error) if error.is_missing() => return Ok(()),
            pods => pods?,
        };
        if let Some(pod) = rollout.broken(&pods)
            && self.api.delete_pod(pod)?
        {
            tracing::info!(
                "pod {} does not run: deleted it, so that it gets the update first",
                pod["metadata"]["name"]
            );
        }
        Ok(())
    }

    /// If this node leads the system range: renews a lost record, and begins to remove the nodes beyond `replicas`.
    fn shrink(&self, cluster: ClusterId) -> anyhow::Result<()> {
        let Some(own) = self.status(&self.admin.to_string()).ok().filter(Status::leads_system_range) else {
            return Ok(());
        };
        let replicas = self.api.replicas()?;
        if replicas == 0 {
            return Ok(());
        }
        start::confirm(&self.api, cluster)?;
        let mut refusal = None;
        for member in self.surplus(&own, replicas).filter(|member| !member.leaving) {
            let remove = Remove { node: node_of(&member.node)?.0, ..Remove::default() };
            let request = Administer { remove: Some(remove), ..Administer::default() };
            let mut caller = NonMember::new(secrets::read(&self.secret_file)?)?;
            let (_, answer) = caller.ask(&self.pod.address(self.pod.ordinal()), &request).context("this node")?;
            if answer.error.is_empty() {
                tracing::info!("the StatefulSet has {replicas} pods: removing the node at {}", member.peer_address);
            } else {
                refusal = Some(anyhow::anyhow!("the node at {} stays: {}", member.peer_address, answer.error));
            }
        }
        refusal.map_or(Ok(()), Err)
    }

    /// The members whose pods the StatefulSet no longer has.
    fn surplus<'a>(&self, own: &'a Status, replicas: usize) -> impl Iterator<Item = &'a Member> {
        own.members().iter().filter(move |it| self.pod.ordinal_of(&it.peer_address).is_some_and(|n| n >= replicas))
    }

    /// The status of the members that answer. All are asked at once, so that a silent one does not age the other answers.
    fn survey(&self, own: &Status) -> Vec<Status> {
        std::thread::scope(|scope| {
            let ask = |member: &Member| {
                let address = format!("{}:{}", member.peer_address.rsplit_once(':')?.0, self.admin.port());
                std::thread::Builder::new().spawn_scoped(scope, move || self.status(&address).ok()).ok()
            };
            let threads = Vec::from_iter(own.members().iter().filter_map(ask));
            threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
        })
    }

    fn status(&self, address: &str) -> anyhow::Result<Status> {
        let mut answer = self.http.get(format!("http://{address}/status")).call().context("the node has no status")?;
        Ok(serde_json::from_slice(&answer.body_mut().with_config().limit(STATUS_BYTES_MAX).read_to_vec()?)?)
    }
}

/// Since when a condition has held at every look.
#[derive(Default)]
struct Streak(Option<Instant>);

impl Streak {
    fn note(&mut self, holds: bool) -> Duration {
        self.0 = holds.then(|| self.0.unwrap_or_else(Instant::now));
        self.0.map_or(Duration::ZERO, |since| since.elapsed())
    }
}
