//! `dstore debug recover`: turns a surviving node into a node of a new cluster, after the permanent loss of a majority. This module prints
//! the plan, and runs a [`Recovery`] to rewrite the Raft log and the data. Without `--with`, the node's own inventory is the only one.
//!
//! The old cluster must not be running, or the two would diverge. So the command first probes the addresses of all its nodes. That includes
//! this node's own address, because the directory may be a copy of one that is in use.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use dstore_client::outcome::Outcome;
use dstore_config::clock::random_u64;
use dstore_config::data_dir::{DataDir, Look};
use dstore_config::identity::{Identity, Membership, Plan, node_text};
use dstore_config::terminal::say;
use dstore_config::{PeerAddress, random, shell};
use dstore_node::LEVEL_MIN;
use dstore_node::offline::{Inventory, RangeRecovery, Recovery, RecoveryError, Survey};
use dstore_rpc::NodeId;
use dstore_storage::date::time;
use dstore_storage::log::inspect::{Inspection, inspect};
use dstore_storage::{Engine, EngineError, Log, LogOp, SegmentLog, SegmentOptions, WriteOp};
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};

use super::probe::probe_running_nodes;
use super::{DataDirArg, data, describe, survivors};

/// Delay before a write batch is retried after a RocksDB write stall.
const WRITE_STALL_RETRY_INTERVAL: Duration = Duration::from_millis(5);

const TORN_TRANSACTION_ERROR: &str = "only a part of at least one transaction has survived: the logs of its ranges end at different moments. \
    Nothing was changed. Choose or add another survivor, or restore a backup; or accept that with --i-know-that-transactions-are-torn";
const LOST_RANGES_ERROR: &str = "no survivor has the keys that are marked LOST. Nothing was changed. \
    Add another survivor, or restore a backup; or accept that with --i-know-that-ranges-are-lost";

/// The options of `dstore debug recover`.
#[derive(Args)]
pub struct RecoverOptions {
    #[command(flatten)]
    directory: DataDirArg,

    /// Only write which ranges this node has into a new file, for --with
    #[arg(long, value_name = "FILE", conflicts_with_all = ["with", "i_know_that_writes_may_be_lost"])]
    inventory: Option<PathBuf>,

    /// Recover together with other survivors: the inventories of all, this node's included. Give each survivor the same files
    #[arg(long, value_name = "FILE,...", value_delimiter = ',')]
    with: Vec<PathBuf>,

    /// Carry out the recovery. Acknowledged writes that only the lost nodes had are gone
    #[arg(long)]
    i_know_that_writes_may_be_lost: bool,

    /// Recover even if nodes of the old cluster still answer. Then there are two clusters with separate data
    #[arg(long, requires = "i_know_that_writes_may_be_lost")]
    i_know_that_two_clusters_will_diverge: bool,

    /// Recover even if transactions stay written in only some of their ranges
    #[arg(long, requires = "i_know_that_writes_may_be_lost")]
    i_know_that_transactions_are_torn: bool,

    /// Recover even if no survivor has some ranges. All their keys are gone
    #[arg(long, requires_all = ["with", "i_know_that_writes_may_be_lost"])]
    i_know_that_ranges_are_lost: bool,
}

/// The locked data directory of a stopped node that has survived the loss of its cluster's quorum.
struct SurvivingNode {
    look: Look,
    log: Inspection,
    identity: Identity,
    /// The id and the initial members of the node's old cluster.
    plan: Plan,
    /// The ids of those members. Empty if this node joined later.
    founders: Vec<u64>,
}

impl RecoverOptions {
    pub(super) fn run(&self) -> anyhow::Result<Outcome> {
        let look = self.directory.open_read_only()?;
        let identity = look.identity().map_err(anyhow::Error::msg)?;
        let identity = identity.with_context(|| format!("{} is of no node yet", look.path().display()))?;
        let (plan, founders) = bootstrap_plan_and_members(&identity)?;
        let log = inspect(&look.log_dir())?;
        if let Some(refusal) = &log.refusal {
            bail!("this log cannot be built on, choose another survivor: {refusal}");
        }
        let survivor = SurvivingNode { look, log, plan: plan.clone(), identity, founders };
        if let Some(path) = &self.inventory {
            ensure!(
                !survivor.was_interrupted(),
                "a recovery of this node was interrupted: run it again, with the same files"
            );
            let inventory = Inventory::of(&survivor.survey()?, random::nonzero_u64()?);
            survivors::write_inventory(path, survivor.plan.cluster, &inventory)?;
            say(&format!(
                "{} is written. Copy it to all survivors, and recover each --with all inventories.\n",
                path.display()
            ));
            Ok(Outcome::complete())
        } else {
            self.recover(survivor)
        }
    }

    fn recover(&self, survivor: SurvivingNode) -> anyhow::Result<Outcome> {
        let is_alone = self.with.is_empty();
        let all = if is_alone {
            let survey = survivor.survey()?;
            survey.check_alone()?;
            say(&describe_sole_survivor(&survey, &survivor.identity));
            vec![Inventory::of(&survey, random::nonzero_u64()?)]
        } else {
            survivors::read_inventories(&self.with, survivor.plan.cluster)?
        };
        let own = all.iter().find(|inventory| inventory.node == survivor.identity.node.0);
        let own = own.context("--with lacks the inventory of this node")?;
        ensure!(
            is_alone || survivor.was_interrupted() || Inventory::of(&survivor.survey()?, own.successor) == *own,
            RecoveryError::Changed
        );
        let (recovery, cluster) = (Recovery::plan(&all)?, survivors::new_cluster_id(&all));
        if !is_alone {
            say(&survivors::describe_joint_recovery(&recovery, &all, cluster));
        }
        ensure!(recovery.lost().is_empty() || self.i_know_that_ranges_are_lost, LOST_RANGES_ERROR);
        ensure!(!recovery.tears_transactions() || self.i_know_that_transactions_are_torn, TORN_TRANSACTION_ERROR);
        let nodes = all.iter().flat_map(|inventory| &inventory.nodes);
        if !self.check_confirmation_flags(&survivor, nodes.map(|known| (known.node, &*known.peer_address)).collect())? {
            return Ok(Outcome::incomplete("the node is not recovered"));
        }
        let node = NodeId(own.successor);
        let is_first = own.successor == recovery.first();
        let membership = if is_first {
            Membership::Member(Plan::alone(cluster, node, survivor.address()))
        } else {
            Membership::Expected(cluster)
        };
        survivor.rewrite_with_new_identity(Identity { node, membership }, &recovery, own)?;
        let next = if is_alone {
            "Start it, without --peers; then let new nodes join it."
        } else if is_first {
            "When all survivors are done, start it first, without --peers."
        } else {
            "When all survivors are done, start it with --join and the address of the first node."
        };
        say(&format!("\nDone: it is node {} of cluster {cluster}. {next}\n", node_text(node)));
        Ok(Outcome::complete())
    }

    /// Returns whether the operator has passed the `--i-know-that-...` flags that this recovery needs, and otherwise prints the command to
    /// run. An extra flag is needed if any of `nodes`, the old cluster's members, may still be running.
    fn check_confirmation_flags(&self, survivor: &SurvivingNode, nodes: BTreeSet<(u64, &str)>) -> anyhow::Result<bool> {
        let living = self.report_running_nodes(nodes, &survivor.plan)?;
        if self.i_know_that_writes_may_be_lost && (!living || self.i_know_that_two_clusters_will_diverge) {
            return Ok(true);
        }
        let flags = [
            (self.i_know_that_ranges_are_lost, " --i-know-that-ranges-are-lost"),
            (self.i_know_that_transactions_are_torn, " --i-know-that-transactions-are-torn"),
        ];
        let more = String::from_iter(flags.into_iter().filter_map(|(is_needed, flag)| is_needed.then_some(flag)));
        let word = |path: &Path| shell::quote(path.as_os_str().as_encoded_bytes());
        let with = String::from_iter(self.with.iter().map(|path| format!(" --with {}", word(path))));
        let again =
            format!("dstore debug recover {}{with} --i-know-that-writes-may-be-lost{more}", word(survivor.look.path()));
        let first = if living { ", stop the nodes that answer for good, and run" } else { "" };
        say(&format!("\nNOTHING WAS CHANGED. To do it{first}:\n  {again}\n"));
        if living {
            say("For a second cluster beside the old one, add --i-know-that-two-clusters-will-diverge instead.\n");
        }
        Ok(false)
    }

    /// Probes the old cluster's nodes, prints those that still answer, and returns whether there are any.
    fn report_running_nodes(&self, recorded: BTreeSet<(u64, &str)>, plan: &Plan) -> anyhow::Result<bool> {
        let mut nodes = Vec::new();
        for (node, address) in recorded {
            // If a node has never announced an address, use its address from the cluster's bootstrap.
            let known = [address, plan.address_of(NodeId(node))];
            if let Some(address) = known.into_iter().find_map(|address| address.parse::<PeerAddress>().ok()) {
                nodes.push((node, address));
            }
        }
        let addresses: Vec<PeerAddress> = nodes.iter().map(|(_, address)| address.clone()).collect();
        let living = probe_running_nodes(&addresses)?;
        let mut text = String::new();
        for (node, address) in nodes.iter().filter(|(_, address)| living.contains(address)) {
            let _ = writeln!(text, "STILL ANSWERS: node {} at {address}", describe::format_node_id(*node)); // writing to a `String` cannot fail
        }
        if !text.is_empty() {
            say(&format!(
                "\n{text}\
                 If this node's own address answers, this directory is a copy of one in use. If a majority of each range's \
                 replicas can run, start their nodes instead: nothing is lost then.\n"
            ));
        }
        Ok(!text.is_empty())
    }
}

/// The bootstrap record of a node's cluster, and the ids of the initial members. The list is empty if this node joined later.
fn bootstrap_plan_and_members(identity: &Identity) -> anyhow::Result<(&Plan, Vec<u64>)> {
    match &identity.membership {
        Membership::Member(plan) | Membership::Recovering(plan) => {
            Ok((plan, plan.founders.iter().map(|founder| founder.node.0).collect()))
        }
        // A node that joined after bootstrap knows the members only from replicated data.
        Membership::Joined(plan) => Ok((plan, Vec::new())),
        Membership::Removed(_) => bail!("node {} was removed from its cluster", node_text(identity.node)),
        Membership::New | Membership::Planned(_) | Membership::Restoring | Membership::Expected(_) => {
            bail!("node {} is not a member of a cluster yet", node_text(identity.node))
        }
    }
}

/// Describes the result of a recovery from this node alone.
fn describe_sole_survivor(survey: &Survey, identity: &Identity) -> String {
    let mut text = format!("node {} goes on alone, under a new id, in a new cluster\n", node_text(identity.node));
    for found in survey.ranges() {
        let RangeRecovery { range, term, applied, last, members, stamp, .. } = found;
        let behind = last.index.0.saturating_sub(applied.index.0);
        let (name, members) = (describe::format_range_id(*range), describe::format_raft_members(members));
        // Writing to a `String` cannot fail.
        let _ = write!(text, "\n{name}: term {term}, {members}\n  the data is applied up to {applied}, ");
        let _ = writeln!(text, "the log ends at {last}");
        let _ = writeln!(text, "  its last write is from {} UTC", time(stamp.ms()));
        if behind > 0 {
            let _ = writeln!(
                text,
                "  the {behind} entries behind the data will count as decided, whether they were or not"
            );
        }
    }
    let lost = survey.nodes().into_iter().filter(|info| info.node != identity.node.0);
    let lost: Vec<String> = lost.map(|info| describe::format_node_id(info.node)).collect();
    if !lost.is_empty() {
        let _ = write!(
            text,
            "\nGIVEN UP: {}\n\
             - Writes that only these nodes had are LOST, acknowledged or not: all behind the last entries above.\n\
             - They must NEVER RUN AGAIN: a majority of them would go on as the old cluster. Empty their directories.\n\
             - If one of them survived with a log that ends in a greater term, or in the same one at a greater index, \
             recover that one instead.\n",
            lost.join(" ")
        );
    }
    text
}

impl SurvivingNode {
    fn address(&self) -> &str {
        self.plan.address_of(self.identity.node)
    }

    fn was_interrupted(&self) -> bool {
        matches!(self.identity.membership, Membership::Recovering(_))
    }

    fn survey(&self) -> anyhow::Result<Survey> {
        let data = data::open_stopped_node_data(&self.look)?;
        Ok(Survey::of(&data, &self.log, self.identity.node.0, &self.founders)?)
    }

    /// Rewrites the data directory for a new node in a new cluster. The directory is marked as recovering meanwhile, so no node starts on a
    /// half-written state.
    fn rewrite_with_new_identity(self, new: Identity, recovery: &Recovery, own: &Inventory) -> anyhow::Result<()> {
        let SurvivingNode { look, log: seen, identity, plan: old, founders } = self;
        let path = look.path().to_path_buf();
        drop(look);
        let mut dir = DataDir::open(&path)?;
        ensure!(dir.identity() == Some(&identity), "{} was used by another process meanwhile", path.display());
        dir.set_identity(Identity { node: identity.node, membership: Membership::Recovering(old) })?;
        // The recovery writes at this level, however old the data is. The fence follows the mark: on a member of the old cluster, it would
        // count as consent to a migration.
        DataDir::fence(&path, LEVEL_MIN)?;

        let engine = RocksEngine::open(&dir.engine_dir(), &RocksOptions::default())?;
        let mut options = SegmentOptions::new(random_u64());
        // Keep the size of the existing log segments: the node could not use segments of another size.
        if let Some(bytes) = seen.segments.last().and_then(|newest| u32::try_from(newest.bytes).ok()) {
            options.segment_bytes = bytes;
        }
        let log = SegmentLog::open(&dir.log_dir(), &options)?;
        let ops = recovery
            .carry_out((own, &founders), &engine, &log, &mut |batch| write_batch_with_retries(&engine, batch))?;
        // The recovered data must be durable before the Raft log is reset.
        engine.flush()?;
        write_log_durably(&log, ops)?;
        Ok(dir.set_identity(new)?)
    }
}

/// Writes a batch to an offline RocksDB, and retries during write stalls.
///
/// # Errors
///
/// The engine has failed.
pub(crate) fn write_batch_with_retries(engine: &RocksEngine, batch: &[WriteOp]) -> Result<(), EngineError> {
    loop {
        match engine.write(batch) {
            Err(EngineError::Busy(_)) => std::thread::sleep(WRITE_STALL_RETRY_INTERVAL),
            result => return result,
        }
    }
}

/// Writes to the log and waits until it is durable.
fn write_log_durably(log: &SegmentLog, ops: Vec<LogOp>) -> anyhow::Result<()> {
    let (done, when_done) = channel();
    // The send fails only if the waiting thread is gone, so its error is ignored.
    let told = move |result| drop(done.send(result));
    log.submit(ops, Box::new(told))?;
    when_done.recv().context("the log ended before it was written")??;
    Ok(())
}
