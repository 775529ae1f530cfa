//! Defines the subcommands and flags of `dstore cluster`, and runs them.
//!
//! The doc comments of the clap items are the `--help` text, so users see every change to them.

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Subcommand};
use dstore_client::access::ConnectArgs;
use dstore_client::link::{ClusterConnection, NoAnswer};
use dstore_client::outcome::Outcome;
use dstore_client::status::RecoveryAdvice;
use dstore_config::Period;
use dstore_config::terminal::{complain, printable, say};
use dstore_node::is_label;

use super::administer::{AdminClient, NodeSelector, RemovalOverride};
use super::churn::RangeChurn;
use super::operations;
use super::policy::{self, PolicyArgs};
use super::ranges::{self, ShardingClient, SplitKey};
use super::reset_time::reset_time;
use super::status::Status;

/// The subcommands of `dstore cluster`.
#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Show the state of each node, and whether the cluster is available
    #[command(
        long_about = "Show how each node of a cluster stands, and whether the cluster serves.\n\n\
            Asks the nodes given for the others, and each of those, until nobody names one that was not asked. If none is given, it \
            looks for a local node and for `dstore demo`.",
        after_help = "Exit codes:\n  0  healthy: every node answers and keeps up with one leader, and the backups work. With --wait, also if \
            only the backups fail\n  1  degraded, unknown, or no quorum, or nobody answers\n  2  wrong usage\n\nExamples:\n  dstore cluster status\n  \
            dstore cluster status --connect 10.0.0.1:6379,10.0.0.2:6379 --json\n  dstore cluster status --wait"
    )]
    Status(Status),

    /// Invite a node to join that does not know the cluster's secret
    #[command(
        long_about = "Invite a node to join that does not know the cluster's secret.\n\n\
            Prints a token, which lets one node join within the time given. The node is told the secret over the encrypted connection.",
        after_help = "Example:\n  dstore cluster invite --connect 10.0.0.1:6379\n  \
            dstore start --data-dir data --peer-listen 10.0.0.4:7379 --join 10.0.0.1:7379 --join-token TOKEN"
    )]
    Invite(InviteNode),

    /// Remove a node from the cluster permanently
    #[command(
        long_about = "Take a node out of the cluster, for good.\n\n\
            Moves its replicas to other nodes first, and shows the time left. A node that runs then stops by itself, with exit code 4. Its data \
            directory never starts again: to come back, the machine joins with a new one. The removal goes on by itself if \
            this command is interrupted. It is refused if the data would have fewer copies, unless --yes is given; and \
            while one of its ranges would have no majority without it, unless --force is given. While the node drains, \
            `dstore cluster cancel --removal` cancels the removal.",
        after_help = "Exit codes:\n  0  done\n  1  refused, or nobody answers\n  2  wrong usage\n\nExample:\n  \
            dstore cluster remove 4be1 --connect 10.0.0.1:6379"
    )]
    Remove(RemoveNode),

    /// Transfer leadership to another node
    #[command(
        long_about = "Have a node hand the ranges that it leads to other nodes, before its machine is taken away for a while.\n\n\
            Clients notice nothing. A node that is stopped with SIGTERM does so by itself.\n\n\
            With several ranges, the node at --connect hands over all that it leads. If it leads none and --to is given, the leader of the \
            first range does.",
        after_help = "Example:\n  dstore cluster transfer-leader --connect 10.0.0.1:6379"
    )]
    TransferLeader(TransferLeader),

    /// Compare the replicas of the data on all nodes
    #[command(
        long_about = "Compare the copies of the data on all nodes, as they are at one entry of the log, while they serve.\n\n\
            Nodes do so by themselves once a day. Copies that differ are a bug, or a disk that lies: the nodes are named.\n\n\
            Indexes are also compared with their documents. A wrong index is named, and built again.",
        after_help = "Exit codes:\n  0  all replicas were compared, and are alike\n  \
            1  they differ, some were left out, an index is wrong, nobody answers, or there is no majority for 15 seconds\n  2  wrong usage\n\nExample:\n  \
            dstore cluster check --connect 10.0.0.1:6379"
    )]
    Check(CheckReplicas),

    /// List the ranges that the keys are divided into
    #[command(
        after_help = "Examples:\n  dstore cluster ranges --connect 127.0.0.1:7001\n  dstore cluster ranges --connect 10.0.0.1:6379 --json"
    )]
    Ranges(ListRanges),

    /// Cut a range in two at a key
    #[command(
        long_about = "Cut a range in two at a key, while clients work. The key need not exist; it is the first one of the new range.\n\n\
            Returns when both ranges serve. The split goes on by itself if this command is interrupted.",
        after_help = "Exit codes:\n  0  there is a cut at the key\n  1  refused, or nobody answers\n  2  wrong usage\n\n\
            Example:\n  dstore cluster split user:5000 --connect 10.0.0.1:6379"
    )]
    Split(SplitKeyArgs),

    /// Remove the cut at a key, so that two ranges become one
    #[command(
        long_about = "Remove the cut at a key, so that two ranges become one, while clients work.\n\n\
            Both ranges first move to the same nodes, all of which must be up.",
        after_help = "Exit codes:\n  0  done\n  1  refused, or nobody answers\n  2  wrong usage\n\n\
            Example:\n  dstore cluster merge user:5000 --connect 10.0.0.1:6379"
    )]
    Merge(SplitKeyArgs),

    /// Move a replica of a range to another node
    #[command(
        long_about = "Move a replica of a range to another node, while clients work.\n\n\
            Returns when the move is done; it goes on by itself if this command is interrupted. The planner leaves the range there for \
            ten minutes, or while it is paused.",
        after_help = "Exit codes:\n  0  done\n  1  refused, or nobody answers\n  2  wrong usage\n\nExample:\n  \
            dstore cluster move 7 --from 4be1 --to 10.0.0.4:6379 --connect 10.0.0.1:6379"
    )]
    Move(MoveReplica),

    /// List unfinished splits, merges, moves and removals, and transactions in doubt
    #[command(after_help = "Example:\n  dstore cluster operations --connect 10.0.0.1:6379")]
    Operations(ShowOperations),

    /// Cancel the split, merge or move of a range, or the removal of a node
    #[command(after_help = "Exit codes:\n  0  done\n  1  refused, or nobody answers\n  2  wrong usage\n\nExample:\n  \
            dstore cluster cancel 7 --connect 10.0.0.1:6379")]
    Cancel(CancelOperation),

    /// Recover the ranges that have lost their majority for good; may lose writes
    #[command(
        long_about = "Recover the ranges that have lost their majority for good, while the rest of the cluster serves.\n\n\
            Removes the lost nodes, and lets each such range continue from its best surviving replica. Writes that only the lost \
            nodes had are gone. Shows what it would do, and asks first. If it is interrupted, run it again.",
        after_help = "Exit codes:\n  0  every range has a leader\n  1  refused, not confirmed, or nobody answers\n  2  wrong usage\n\n\
            Example:\n  dstore cluster recover 4be1 10.0.0.5:6379 --connect 10.0.0.1:6379"
    )]
    Recover(RecoverRanges),

    /// Show or change how the cluster places its ranges; pause or resume that
    #[command(after_help = "Examples:\n  dstore cluster placement --connect 10.0.0.1:6379\n  \
            dstore cluster placement --replicas 5 --leader-place zone=a --connect 10.0.0.1:6379")]
    Placement(SetPlacementPolicy),

    /// Make the second site the main one, without losing a write
    #[command(
        long_about = "Make the second site the main one, while clients work. No write is lost.\n\n\
            Checks that the site can take over, and gives it a copy of each range for every voter. Then moves all votes and leaders there. \
            The old main site becomes the second site. If the command is interrupted, run it again; or run it with the old site, to go back.\n\n\
            Both sites must be up. If the main site is lost, `dstore cluster status` shows how to recover.",
        after_help = "Exit codes:\n  0  the site has the voters and the leader of every range\n  1  refused, or nobody answers\n  \
            2  wrong usage\n\nExample:\n  dstore cluster switch-site site=b --connect 10.0.0.1:6379"
    )]
    SwitchSite(SwitchSite),

    /// Show whether an upgrade is open, or make it final
    #[command(
        long_about = "Show whether an upgrade is open, or make it final.\n\n\
            While an upgrade is open, the cluster writes only what the older release can read, so every node can go back. Features that need \
            a new format wait. The finalization needs all nodes to be up and upgraded, and cannot be undone.",
        after_help = "Exit codes:\n  0  shown, or done\n  1  refused, or nobody answers\n  2  wrong usage\n\nExamples:\n  \
            dstore cluster upgrade --connect 10.0.0.1:6379\n  dstore cluster upgrade --finalize --connect 10.0.0.1:6379\n  \
            dstore cluster upgrade --finalize-after 7d --connect 10.0.0.1:6379"
    )]
    Upgrade(UpgradeCluster),

    /// Make deadlines follow the date again, after the date was far ahead
    #[command(
        long_about = "Make deadlines follow the date again, after the date was far ahead. Correct the clocks first.\n\n\
            Keys that have expired by the wrong date stay away, and versions go on rising. If the command is interrupted, run it again.",
        after_help = "Exit codes:\n  0  the cluster's time is the date\n  1  refused, or nobody answers\n  2  wrong usage\n\n\
            Example:\n  dstore cluster reset-time --connect 10.0.0.1:6379"
    )]
    ResetTime(ResetClusterTime),

    /// Allow splits in a cluster that an older version has founded
    #[command(long_about = format!(
        "Allow splits in a cluster that an older version has founded, or `dstore start --sharding false`. \
         All nodes must run this version.\n\n{ENABLE_SHARDING_NOTICE}"
    ))]
    EnableSharding(ConnectArgs),

    /// Split, merge and move ranges all the time, to try applications against that
    #[command(
        long_about = "Split and merge ranges all the time, among the keys that exist, to try applications against that.\n\n\
            Keeps 4 to 12 ranges, and removes cuts that others have made. Runs until it is stopped; the last cuts stay. \
            Not for production."
    )]
    Churn(RunChurn),
}

/// The consequences of `enable-sharding`, as shown in its help and its output.
const ENABLE_SHARDING_NOTICE: &str = "The cluster now splits and moves ranges by itself. With more nodes than replicas, a node no longer holds all data.\n\
    Versions (KV.VERSION, KV.CAS, KV.WATCH) are unique only within a range. Each key's version still rises.";

/// `dstore cluster ranges`.
#[derive(Args)]
pub struct ListRanges {
    #[command(flatten)]
    connect: ConnectArgs,

    /// List only the ranges that can have keys of this database
    #[arg(long, value_name = "N")]
    db: Option<u8>,

    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// `dstore cluster split` and `dstore cluster merge`.
#[derive(Args)]
pub struct SplitKeyArgs {
    /// The key; \xNN stands for a byte, as in the output of `dstore cluster ranges`
    #[arg(value_name = "KEY", value_parser = OsStringValueParser::new().try_map(|text| ranges::unescape(text.as_encoded_bytes()).map(Bytes::from)))]
    key: Bytes,

    /// The key's database
    #[arg(long, value_name = "N", default_value_t = 0)]
    db: u8,

    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of the commands that also work with the cluster's secret.
#[derive(Args)]
pub(crate) struct AdminConnectArgs {
    #[command(flatten)]
    connect: ConnectArgs,

    /// File with the cluster's secret, instead of a user's rights; then --connect may also name ports for peers
    #[arg(long, value_name = "FILE")]
    cluster_secret_file: Option<PathBuf>,
}

/// `dstore cluster invite`.
#[derive(Args)]
pub struct InviteNode {
    #[command(flatten)]
    access: AdminConnectArgs,

    /// How long the token is valid, up to seven days
    #[arg(long, value_name = "N", default_value_t = 60)]
    minutes: u32,

    /// Withdraw all invitations that were not used, instead
    #[arg(long)]
    withdraw: bool,
}

/// `dstore cluster remove`.
#[derive(Args)]
pub struct RemoveNode {
    /// The node: its id or the start of its id, or one of its addresses, as shown by `dstore cluster status`
    #[arg(value_name = "NODE")]
    which: NodeSelector,

    #[command(flatten)]
    access: AdminConnectArgs,

    /// Remove the node even if the data then has fewer copies
    #[arg(long)]
    yes: bool,

    /// Remove the node even if the remaining ones seem to lose their quorum; implies --yes
    #[arg(long)]
    force: bool,
}

/// `dstore cluster transfer-leader`.
#[derive(Args)]
pub struct TransferLeader {
    #[command(flatten)]
    access: AdminConnectArgs,

    /// The new leader: its id or the start of its id, or one of its addresses; by default the best candidate
    #[arg(long, value_name = "NODE")]
    to: Option<NodeSelector>,
}

/// `dstore cluster move`.
#[derive(Args)]
pub struct MoveReplica {
    /// The range's id, as shown by `dstore cluster ranges`
    #[arg(value_name = "RANGE")]
    range: u64,

    /// The node that gives the replica up: its id or the start of its id, or one of its addresses
    #[arg(long, value_name = "NODE")]
    from: NodeSelector,

    /// The node that gets it
    #[arg(long, value_name = "NODE")]
    to: NodeSelector,

    #[command(flatten)]
    access: AdminConnectArgs,
}

/// `dstore cluster operations`.
#[derive(Args)]
pub struct ShowOperations {
    #[command(flatten)]
    access: AdminConnectArgs,

    /// Print JSON instead of tables
    #[arg(long)]
    json: bool,
}

/// `dstore cluster cancel`.
#[derive(Args)]
pub struct CancelOperation {
    /// The range's id, as shown by `dstore cluster operations`
    #[arg(value_name = "RANGE", required_unless_present = "removal")]
    range: Option<u64>,

    /// Cancel the removal of this node: its id or the start of its id, or one of its addresses
    #[arg(long, value_name = "NODE", conflicts_with = "range")]
    removal: Option<NodeSelector>,

    #[command(flatten)]
    access: AdminConnectArgs,
}

/// `dstore cluster recover`.
#[derive(Args)]
pub struct RecoverRanges {
    /// Each lost node: its id or the start of its id, or one of its addresses
    #[arg(value_name = "NODE", required = true)]
    lost: Vec<NodeSelector>,

    #[command(flatten)]
    access: AdminConnectArgs,

    /// Let these ranges become empty if they have no usable replica left
    #[arg(long, value_name = "RANGES", value_delimiter = ',')]
    give_up: Vec<u64>,

    /// Do not ask
    #[arg(long)]
    yes: bool,
}

/// `dstore cluster placement`.
#[derive(Args)]
pub struct SetPlacementPolicy {
    #[command(flatten)]
    access: AdminConnectArgs,

    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    changes: PolicyArgs,
}

/// `dstore cluster switch-site`.
#[derive(Args)]
pub struct SwitchSite {
    /// The label of the nodes that become the main site, such as site=b
    #[arg(value_name = "LABEL", value_parser = parse_label)]
    site: String,

    #[command(flatten)]
    access: AdminConnectArgs,
}

fn parse_label(text: &str) -> Result<String, &'static str> {
    is_label(text).then(|| text.to_owned()).ok_or("a site is one label, such as site=b")
}

/// `dstore cluster upgrade`.
#[derive(Args)]
pub struct UpgradeCluster {
    #[command(flatten)]
    access: AdminConnectArgs,

    /// Make the upgrade final now: no node can go back afterwards
    #[arg(long, group = "action")]
    finalize: bool,

    /// Make it final once all nodes have run the new version for this long from now on, such as 12h or 7d
    #[arg(long, value_name = "TIME", group = "action")]
    finalize_after: Option<Period>,

    /// Withdraw --finalize-after
    #[arg(long, group = "action")]
    keep_open: bool,

    /// Print the state as JSON
    #[arg(long, group = "action")]
    json: bool,
}

/// `dstore cluster reset-time`.
#[derive(Args)]
pub struct ResetClusterTime {
    #[command(flatten)]
    access: AdminConnectArgs,
}

/// `dstore cluster churn`.
#[derive(Args)]
pub struct RunChurn {
    /// Move replicas too; --cluster-secret-file implies it
    #[arg(long)]
    moves: bool,

    #[command(flatten)]
    access: AdminConnectArgs,
}

/// `dstore cluster check`.
#[derive(Args)]
pub struct CheckReplicas {
    /// Accept that the replicas of nodes which do not answer are left out
    #[arg(long)]
    allow_missing_replicas: bool,

    #[command(flatten)]
    access: AdminConnectArgs,
}

impl ClusterCommand {
    /// Runs the chosen subcommand of `dstore cluster`.
    ///
    /// # Errors
    ///
    /// The command failed.
    pub fn run(self) -> anyhow::Result<Outcome> {
        let done = match self {
            ClusterCommand::Status(status) => return status.run(),
            ClusterCommand::Invite(invite) if invite.withdraw => {
                invite.access.connect_admin_client()?.revoke_join_tokens()?
            }
            ClusterCommand::Invite(invite) => {
                let valid = Duration::from_secs(u64::from(invite.minutes) * 60);
                invite.access.connect_admin_client()?.create_join_token(valid)?.to_string()
            }
            ClusterCommand::Remove(remove) => remove.access.connect_admin_client()?.remove_node(
                &remove.which,
                remove.removal_override(),
                print_progress,
            )?,
            ClusterCommand::TransferLeader(transfer) => {
                transfer.access.connect_admin_client()?.transfer_leader(transfer.to.as_ref())?
            }
            ClusterCommand::Check(check) => return check.run(),
            ClusterCommand::Ranges(list) => list.fetch_and_format()?,
            ClusterCommand::Split(at) => connect_sharding_client(&at.connect)?.split(&at.split_key())?,
            ClusterCommand::Merge(at) => connect_sharding_client(&at.connect)?.merge_with_retries(&at.split_key())?,
            ClusterCommand::EnableSharding(connect) => {
                format!("{}\n{ENABLE_SHARDING_NOTICE}", connect_sharding_client(&connect)?.enable_sharding()?)
            }
            ClusterCommand::Move(MoveReplica { range, from, to, access }) => {
                access.connect_admin_client()?.move_replica(range, &from, &to, print_progress)?
            }
            ClusterCommand::Operations(show) => return show.run(),
            ClusterCommand::Cancel(CancelOperation { range, removal, access }) => match removal {
                Some(node) => access.connect_admin_client()?.cancel_removal(&node)?,
                None => access.connect_admin_client()?.cancel_range_operation(range.unwrap_or_default())?,
            },
            ClusterCommand::Recover(recover) => recover.run()?,
            ClusterCommand::Placement(SetPlacementPolicy { access, json, changes }) => {
                let policy = access
                    .connect_admin_client()?
                    .change_placement_policy(&changes.into_policy_change(), |note| complain(&printable(note)))?;
                if json { format!("{:#}", policy::to_json(&policy)) } else { policy::format_table(&policy) }
            }
            ClusterCommand::SwitchSite(switch) => switch.run()?,
            ClusterCommand::Upgrade(upgrade) => upgrade.run()?,
            ClusterCommand::ResetTime(reset) => reset_time(&mut reset.access.connect_admin_client()?)?,
            ClusterCommand::Churn(RunChurn { moves, access }) => {
                let operator = (moves || access.cluster_secret_file.is_some())
                    .then(|| access.connect_admin_client())
                    .transpose()?;
                let report = |line: &str| say(&format!("{line}\n"));
                RangeChurn::start_with_initial_splits(connect_sharding_client(&access.connect)?, report)?
                    .run(operator, report)
            }
        };
        say(&format!("{done}\n"));
        Ok(Outcome::complete())
    }
}

impl AdminConnectArgs {
    fn connect_admin_client(&self) -> anyhow::Result<AdminClient> {
        match (&self.cluster_secret_file, self.connect.peer_addresses()?) {
            (Some(secret), Some(peers)) => {
                AdminClient::new(peers.iter().map(|peer| peer.parse()).collect::<Result<_, _>>()?, secret)
            }
            _ => Ok(AdminClient::over_resp(ClusterConnection::connect(self.connect.target_ignoring_loading_error()?)?)),
        }
    }

    /// None unless the status can be read, and shows ranges without a quorum and nodes that do not answer.
    fn recovery_advice(&self) -> Option<RecoveryAdvice> {
        let (nodes, credentials) = self.connect.addresses_and_credentials().ok()?;
        Status::query_cluster_status(&nodes, &credentials).ok()?.recovery
    }
}

fn connect_sharding_client(connect: &ConnectArgs) -> anyhow::Result<ShardingClient> {
    ShardingClient::connect(connect.target_ignoring_loading_error()?)
}

impl CheckReplicas {
    fn run(&self) -> anyhow::Result<Outcome> {
        let (text, lacks_some) = self.access.connect_admin_client()?.check_consistency(print_progress)?;
        say(&format!("{text}\n"));
        let mut outcome = Outcome::complete();
        if lacks_some {
            let what = "some replicas did not answer, and were not compared";
            outcome.lacks_unless_accepted(what, "--allow-missing-replicas", self.allow_missing_replicas);
        }
        Ok(outcome)
    }
}

impl ShowOperations {
    fn run(&self) -> anyhow::Result<Outcome> {
        let all = self.access.connect_admin_client()?.list_pending_operations()?;
        let text = if self.json { format!("{:#}", operations::to_json(&all)) } else { operations::format_tables(&all) };
        say(&format!("{text}\n"));
        Ok(Outcome::complete_if(
            all.silent.is_empty(),
            "some nodes did not report, so the list may lack their operations",
        ))
    }
}

impl RemoveNode {
    fn removal_override(&self) -> RemovalOverride {
        match (self.force, self.yes) {
            (true, _) => RemovalOverride::Force,
            (false, true) => RemovalOverride::FewerCopies,
            (false, false) => RemovalOverride::Nothing,
        }
    }
}

impl RecoverRanges {
    fn run(&self) -> anyhow::Result<String> {
        let mut operator = self.access.connect_admin_client()?;
        let preview = operator.recover_ranges(&self.lost, &self.give_up, false, print_progress);
        let preview = preview.inspect_err(|error| self.suggest_secret(error))?;
        say(if self.yes { "Recovering:\n" } else { "If you go on:\n" });
        for line in preview.lines() {
            say(&format!("  {}\n", printable(line)));
        }
        let mut answer = String::new();
        if !self.yes && std::io::stdin().is_terminal() {
            say("This cannot be undone. Type yes to go on:\n");
            std::io::stdin().read_line(&mut answer)?;
        }
        anyhow::ensure!(self.yes || answer.trim() == "yes", "nothing was changed: to go on, say --yes");
        operator.recover_ranges(&self.lost, &self.give_up, true, print_progress)
    }

    /// Prints the command with the cluster's secret, if the request has failed because no node can check a user's rights.
    fn suggest_secret(&self, error: &anyhow::Error) {
        if !error.is::<NoAnswer>() {
            return;
        }
        say("Without a quorum the nodes cannot check a user's rights, so a recovery needs --cluster-secret-file.\n");
        if let Some(advice) = self.access.recovery_advice() {
            say(&format!("If all nodes that do not answer are lost, {}", advice.format_command()));
        }
    }
}

impl SwitchSite {
    fn run(&self) -> anyhow::Result<String> {
        let mut operator = self.access.connect_admin_client()?;
        // Operators try this command first when the main site is lost. The request would only wait for a leader until it times out.
        anyhow::ensure!(
            self.access.recovery_advice().is_none(),
            "a switch needs a quorum in every range, and too many nodes do not answer. If the main site is lost, \
             `dstore cluster status` shows how to recover from the second one"
        );
        operator.switch_site(&self.site, print_progress)
    }
}

impl UpgradeCluster {
    fn run(&self) -> anyhow::Result<String> {
        if self.finalize {
            return self.access.connect_admin_client()?.finalize_upgrade();
        }
        if let Some(delay) = self.finalize_after {
            // A shorter delay could elapse before the cluster has acknowledged this request.
            anyhow::ensure!(delay.0 >= 5000, "--finalize-after takes at least 5s: to finalize now, use --finalize");
            self.access.connect_admin_client()?.set_upgrade_finalize_delay(Some(delay.0))?;
            return Ok(format!("the upgrade becomes final when all nodes have run the new version for {delay}"));
        }
        if self.keep_open {
            self.access.connect_admin_client()?.set_upgrade_finalize_delay(None)?;
            return Ok("the upgrade stays open until `dstore cluster upgrade --finalize`".to_owned());
        }
        let (nodes, credentials) = self.access.connect.addresses_and_credentials()?;
        let upgrade = Status::query_cluster_status(&nodes, &credentials)?.upgrade;
        let upgrade = upgrade.context("all nodes that answer run an older version, which does not report upgrades")?;
        Ok(if self.json { serde_json::to_string_pretty(&upgrade)? } else { upgrade.format_report() })
    }
}

impl SplitKeyArgs {
    fn split_key(&self) -> SplitKey {
        SplitKey { db: self.db, key: self.key.to_vec() }
    }
}

impl ListRanges {
    fn fetch_and_format(&self) -> anyhow::Result<String> {
        let mut sharding = connect_sharding_client(&self.connect)?;
        let mut all = sharding.fetch_ranges()?;
        all.retain(|range| self.db.is_none_or(|db| range.overlaps_db(db)));
        Ok(if self.json {
            serde_json::to_string_pretty(&all)?
        } else {
            ranges::format_table(&all, &sharding.connection().fetch_client_addresses()).trim_end().to_owned()
        })
    }
}

fn print_progress(how_far: &str) {
    say(&format!("{how_far} ...\n"));
}
