//! Combines the INFO replies of all nodes into a health verdict and a table of nodes.
//!
//! Each range is evaluated separately, and the least healthy range decides the cluster's verdict. Besides the ranges of user data, there
//! are two internal ones: the *system range* lists the nodes and ranges, and the *metadata range* stores users, scripts and settings.

mod backup_health;
mod level_20;
mod outage;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::{Duration, Instant, SystemTime};

use anyhow::bail;
use dstore_config::identity::node_text;
use dstore_config::terminal::aligned;
use dstore_node::{METADATA_RANGE, PlacedRange, PlacementOverview, RangeState, SYSTEM_RANGE, USER_RANGE};
use dstore_rpc::NodeId;
use serde::Serialize;

pub use self::outage::RecoveryAdvice;
use crate::access::Credentials;
use crate::backups::BackupSummary;
use crate::debounce::ProblemDebouncer;
use crate::discovery;
use crate::gaps::ArchiveGaps;
use crate::info::{LEARNER_ROLE_NAME, Member, NodeInfo, NodeQueryResult, RangeInfo, VOTER_ROLE_NAME};
use crate::placement::PlacementSummary;
use crate::quorum::{QuorumStatus, describe_unreachable_voters};
use crate::second_site::SecondSite;
use crate::stalls::{LaggingReplica, STUCK_REPLICA_TEXT_PREFIX, StallDetector};
use crate::upgrade::UpgradeProgress;

/// A node still counts as healthy if it has up to this many committed log entries left to apply.
const HEALTHY_LAG_ENTRIES_MAX: u64 = 1000;

/// How long the tool keeps polling the cluster's status, every `POLL_INTERVAL`, to see whether its problems are only transient.
const STABLE_STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before rechecking a verdict that rests on what nodes report about their peers, since nodes take time to notice a failure. It
/// covers two election timeouts, and the time after which a silent node is considered down.
const VERDICT_RECHECK_DELAY: Duration = Duration::from_secs(2);

/// The status of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ClusterStatus {
    /// The cluster's overall health.
    pub verdict: HealthVerdict,
    /// A one-line summary.
    pub summary: String,
    /// The node id of the first range's leader, as its voters report it. `None` if the range has no quorum, or its state is unknown.
    pub leader: Option<String>,
    /// The nodes, ordered by id.
    pub nodes: Vec<NodeStatus>,
    /// The summary of replica placement; none at feature level 20 without sharding.
    pub placement: Option<PlacementSummary>,
    /// The version of the data formats that the cluster writes (its feature level), and the state of its rolling upgrade. `None` if no node
    /// reports them.
    pub upgrade: Option<UpgradeProgress>,
    /// How to go on if the nodes that do not answer are lost; none unless some range has no quorum. Only [`Self::query_nodes`] sets it.
    pub recovery: Option<RecoveryAdvice>,
    /// How far back the cluster can go. `None` if no node tells.
    pub backups: Option<BackupSummary>,
    /// The given addresses at which a node of another cluster answers. The status is that of the first address that answers.
    pub in_other_clusters: Vec<String>,
    /// Whether the verdict on some range is inferred, because its leader or a majority of its voters could not be
    /// queried.
    #[serde(skip)]
    is_inferred: bool,
    /// Whether the verdict is `Degraded` for no other reason than the backups.
    #[serde(skip)]
    lacks_only_backups: bool,
    /// The replicas that lag, even if only by one entry.
    #[serde(skip)]
    laggards: BTreeSet<LaggingReplica>,
    /// The ranges without a quorum.
    #[serde(skip)]
    down: BTreeSet<u64>,
}

/// The overall state of a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthVerdict {
    /// Every node replies, agrees on the leader, and has little replication lag. The backups to `backup_to` work.
    Healthy,
    /// A majority works: the cluster is available, but one more failure may stop it, or cannot be undone.
    Degraded,
    /// A majority is running but cannot be queried, so the cluster may be available.
    Unknown,
    /// No majority follows one leader: the cluster is unavailable.
    NoQuorum,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeStatus {
    /// The node's id.
    pub node: String,
    /// The address at which the node was queried; its peer address if no client address is known.
    pub address: String,
    /// The address at which other nodes reach this node; empty if unknown.
    pub peer_address: String,
    /// Whether the node is a Raft `voter`, a `learner` or neither (`none`) in the cluster-wide ranges, such as the one that stores the
    /// member list.
    pub part: String,
    /// The Raft membership shown to operators: `voter` if the node votes in any range, and otherwise its membership in the cluster-wide
    /// ranges.
    pub overall_part: String,
    /// `ok`, or a description of the node's problem.
    pub state: String,
    /// The number of committed entries that the node has not applied.
    pub lag: Option<u64>,
    /// The node's parsed INFO; none if the query failed.
    pub info: Option<NodeInfo>,
}

impl NodeStatus {
    /// The name under which [`ProblemDebouncer`] tracks the node's problem; none if the node is healthy.
    fn problem(&self) -> Option<String> {
        (self.state != "ok").then(|| format!("node {} {}", self.node, self.state))
    }

    /// Whether the node's state can be displayed without raising a false alarm: the node is healthy, is unreachable, or has a persistent
    /// problem. A stuck replica counts as persistent, because detecting it has already taken several polls.
    pub fn is_state_stable(&self, lasting: &ProblemDebouncer) -> bool {
        self.info.is_none()
            || self.state.starts_with(STUCK_REPLICA_TEXT_PREFIX)
            || self.problem().is_none_or(|problem| lasting.is_persistent(&problem))
    }
}

impl ClusterStatus {
    /// Queries the nodes at `addresses` and every member that they report, and evaluates the cluster's health.
    ///
    /// # Errors
    ///
    /// No node answers.
    pub fn query_nodes(addresses: &[String], credentials: &Credentials) -> anyhow::Result<ClusterStatus> {
        let mut status = ClusterStatus::poll_until_stable(addresses, credentials)?;
        let (mut unmoved, mut stalls) = (status.laggards.clone(), StallDetector::default());
        loop {
            status.mark_stuck_replicas(Instant::now(), &mut stalls);
            if !status.is_healthy_apart_from_backups() || unmoved.is_empty() {
                return Ok(status);
            }
            std::thread::sleep(POLL_INTERVAL);
            status = ClusterStatus::poll_until_stable(addresses, credentials)?;
            unmoved.retain(|laggard| status.laggards.contains(laggard));
        }
    }

    /// Passes this status to the stall detector. If a replica is stuck in an otherwise healthy cluster, marks its node
    /// and degrades the verdict.
    pub fn mark_stuck_replicas(&mut self, now: Instant, stalls: &mut StallDetector) {
        let stuck = stalls.detect_stuck_replicas(now, &self.laggards);
        if stuck.is_empty() || !self.is_healthy_apart_from_backups() {
            return;
        }
        for LaggingReplica { node, range, .. } in &stuck {
            let place = range.map(|range| format!(" in range {range}")).unwrap_or_default();
            if let Some(status) = self.nodes.iter_mut().find(|status| status.node == *node && status.state == "ok") {
                status.state = format!("{STUCK_REPLICA_TEXT_PREFIX}{place}");
            }
        }
        let (well, all) = (self.nodes.iter().filter(|node| node.state == "ok").count(), self.nodes.len());
        self.degrade_if(Some(format!("{well} of {all} nodes are well")));
    }

    /// Makes `problem` the verdict, unless the nodes or replicas have another one.
    fn degrade_if(&mut self, problem: Option<String>) {
        if let Some(problem) = problem.filter(|_| self.is_healthy_apart_from_backups()) {
            self.verdict = HealthVerdict::Degraded;
            self.lacks_only_backups = false;
            self.summary = format!("degraded: {problem}; the cluster serves");
        }
    }

    /// The names of all current problems, under which [`ProblemDebouncer`] tracks their age.
    pub fn problems(&self) -> Vec<String> {
        self.quorum_loss_problems()
            .chain(self.under_replication_problems())
            .chain(self.nodes.iter().filter_map(NodeStatus::problem))
            .chain(self.backup_problem())
            .collect()
    }

    /// Returns a problem name for each range that has no quorum. `ProblemDebouncer` tracks the age of each problem by this name.
    pub fn quorum_loss_problems(&self) -> impl Iterator<Item = String> {
        self.down.iter().map(|range| format!("range {range} is down"))
    }

    /// Returns a label for each under-replicated range, under which `ProblemDebouncer` tracks how long the problem has lasted.
    pub fn under_replication_problems(&self) -> impl Iterator<Item = String> {
        let short = self.placement.iter().flat_map(|all| all.notable.iter().filter(|it| it.live_copies < all.copies));
        short.map(|short| format!("range {} lacks copies", short.range))
    }

    /// Whether the cluster's health can be reported without raising a false alarm: the cluster is healthy, or a problem that makes it
    /// unhealthy has persisted.
    pub fn is_verdict_stable(&self, lasting: &ProblemDebouncer) -> bool {
        match self.verdict {
            HealthVerdict::Healthy => true,
            HealthVerdict::NoQuorum => self.quorum_loss_problems().any(|outage| lasting.is_persistent(&outage)),
            HealthVerdict::Degraded | HealthVerdict::Unknown => {
                self.nodes.iter().any(|node| node.problem().is_some() && node.is_state_stable(lasting))
                    || self
                        .under_replication_problems()
                        .chain(self.backup_problem().filter(|_| self.lacks_only_backups))
                        .any(|it| lasting.is_persistent(&it))
            }
        }
    }

    /// Queries the cluster's status, and polls again for a few seconds while its problems may be transient.
    fn poll_until_stable(addresses: &[String], credentials: &Credentials) -> anyhow::Result<ClusterStatus> {
        let (begun, mut lasting, mut is_confirmed) = (Instant::now(), ProblemDebouncer::default(), false);
        loop {
            let asked_at = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let discovery = discovery::discover_nodes(addresses, credentials);
            if discovery.nodes.is_empty() {
                let why = discovery.seed_errors.join("; ");
                if ["WRONGPASS", "NOAUTH", "NOPERM"].iter().any(|code| why.contains(code)) {
                    bail!("no node lets this user in: {why}");
                }
                bail!("no node answers; name one with --connect HOST:PORT: {why}");
            }
            let mut status = evaluate_health(&discovery.nodes);
            status.recovery = RecoveryAdvice::of(&status, asked_at.as_millis() as u64);
            status.in_other_clusters = discovery.foreign_seeds;
            lasting.record_poll(Instant::now(), status.problems());
            if status.is_inferred && !std::mem::replace(&mut is_confirmed, true) {
                std::thread::sleep(VERDICT_RECHECK_DELAY);
                continue;
            }
            // Nodes may disagree only because rebalancing moved a leader between their replies.
            let may_pass = status.verdict == HealthVerdict::NoQuorum
                || discovery.nodes.iter().all(|asked| asked.answer.as_ref().is_ok_and(level_20::rebalances_leaders));
            if !may_pass || status.is_verdict_stable(&lasting) || begun.elapsed() >= STABLE_STATUS_TIMEOUT {
                status
                    .degrade_if(status.in_other_clusters.first().map(|at| format!("another cluster answers at {at}")));
                return Ok(status);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Finds the first address that replies, and evaluates the health of that node's cluster, ignoring the other addresses. Use this for
    /// the default addresses, which may belong to different clusters.
    ///
    /// # Errors
    ///
    /// No node answers.
    pub fn query_from_first_reachable(
        addresses: &[String],
        credentials: &Credentials,
    ) -> anyhow::Result<ClusterStatus> {
        match discovery::first_reachable_address(addresses, credentials) {
            Some(first) => ClusterStatus::query_nodes(&[first], credentials),
            None => ClusterStatus::query_nodes(addresses, credentials),
        }
    }

    /// Merges one range's status into the cluster's status, keeping the worse verdict and the worse state of each node.
    fn merge_range_status(&mut self, range: u64, other: ClusterStatus) {
        if other.verdict > self.verdict {
            (self.verdict, self.summary) = (other.verdict, format!("{} (range {range})", other.summary));
        }
        self.down.extend((other.verdict == HealthVerdict::NoQuorum).then_some(range));
        self.is_inferred |= other.is_inferred;
        self.laggards
            .extend(other.laggards.into_iter().map(|laggard| LaggingReplica { range: Some(range), ..laggard }));
        if range == USER_RANGE.0 {
            self.leader = other.leader;
        }
        for other in other.nodes {
            let Some(node) = self.nodes.iter_mut().find(|node| node.node == other.node) else { continue };
            node.lag = node.lag.max(other.lag);
            if node.state == "ok" && other.state != "ok" {
                node.state = format!("{} in range {range}", other.state);
            }
        }
    }

    /// Records that the range with the metadata has no quorum. The system range has the same voters, but nodes
    /// do not report its state. It is therefore marked as down too, unless a majority of those voters has replied.
    fn mark_metadata_range_down(&mut self, range: u64) {
        self.down.insert(range);
        let voters = || self.nodes.iter().filter(|node| node.part == VOTER_ROLE_NAME);
        if 2 * voters().filter(|node| node.info.is_some()).count() <= voters().count() {
            self.down.insert(SYSTEM_RANGE.0);
        }
    }

    /// Warns that the given addresses belong to several clusters. Empty if they do not.
    fn other_clusters_text(&self) -> String {
        if self.in_other_clusters.is_empty() {
            return String::new();
        }
        format!(
            "\nwarning: ANOTHER CLUSTER, with other data, answers at {}; this status leaves it out\n\
             nodes with an empty directory found a new cluster, unless their settings have `join`\n",
            self.in_other_clusters.join(", ")
        )
    }

    /// Whether the cluster may soon promote a learner to voter. The cluster aims for an odd number of voters, and at least three, so this
    /// is true if it has a learner and has not met that aim.
    pub fn may_promote_learner_soon(&self) -> bool {
        let count = |part| self.nodes.iter().filter(|node| node.part == part).count();
        count(LEARNER_ROLE_NAME) > 0 && (count(VOTER_ROLE_NAME) < 3 || count(VOTER_ROLE_NAME).is_multiple_of(2))
    }

    /// The progress of the rolling upgrade, if one has begun and has not been finalized.
    pub fn unfinished_upgrade(&self) -> Option<&UpgradeProgress> {
        self.upgrade.as_ref().filter(|upgrade| upgrade.is_unfinished())
    }

    /// Formats the table of nodes and the summary of the cluster's health for the terminal.
    pub fn format_report(&self) -> String {
        let head = ["node", "address", "peers", "part", "role", "term", "commit", "applied", "lag", "state"];
        let head = head.map(str::to_owned);
        let mut rows = vec![head];
        for node in &self.nodes {
            let told = |get: fn(&NodeInfo) -> String| node.info.as_ref().map_or("-".to_owned(), get);
            rows.push([
                node.node.clone(),
                node.address.clone(),
                if node.peer_address.is_empty() { "-".to_owned() } else { node.peer_address.clone() },
                node.overall_part.clone(),
                told(|info| info.role.clone()),
                told(|info| info.term.to_string()),
                told(|info| info.commit.to_string()),
                told(|info| info.applied.to_string()),
                node.lag.map_or("-".to_owned(), |lag| lag.to_string()),
                node.state.clone(),
            ]);
        }
        let mut text = aligned(&rows);
        let leaders = Vec::from_iter(self.nodes.iter().filter_map(|node| {
            let with_keys = node.info.as_ref().filter(|info| !info.ranges.is_empty())?.ranges.iter();
            let led = with_keys.filter(|replica| replica.role == "leader" && replica.range != METADATA_RANGE.0);
            Some(format!("{} by {}", led.count(), node.address))
        }));
        let mut replicas = self.nodes.iter().flat_map(|node| &node.info).flat_map(|info| &info.ranges);
        if replicas.any(|replica| replica.range > METADATA_RANGE.0) {
            let _ =
                writeln!(text, "\nroles and indexes are those of the first range; ranges led: {}", leaders.join(", "));
            text += "a voter votes in at least one range; a learner only holds copies\n";
        }
        text.extend(self.backups.as_ref().map(BackupSummary::format_report));
        let gaps = self.nodes.iter().filter_map(|node| node.info.as_ref()?.archive_gaps.as_ref()).max();
        text.extend(gaps.map(ArchiveGaps::format_report));
        text.extend(self.placement.as_ref().map(PlacementSummary::format_tables));
        text.extend(self.placement.iter().flat_map(|it| &it.second_site).map(SecondSite::format_report));
        let has_shrunk = self.nodes.iter().flat_map(|node| &node.info).any(|info| !info.removed.is_empty());
        text.extend(self.placement.as_ref().filter(|_| has_shrunk).and_then(PlacementSummary::too_few_nodes_note));
        text.extend(self.unfinished_upgrade().map(|upgrade| format!("\n{}\n", upgrade.format_report())));
        text += &self.outage_text();
        text += &self.other_clusters_text();
        // Writing to a String cannot fail.
        let _ = writeln!(text, "\n{}", self.summary);
        text
    }
}

/// Evaluates a cluster's health from its nodes' INFO replies. The cluster is only as healthy as its worst range, and each node as its worst
/// replica.
pub fn evaluate_health(asked: &[NodeQueryResult]) -> ClusterStatus {
    let replicas = ReplicasByRangeAndNode::from_replies(asked);
    // Begin with the range that every node replicates. If a node lists no replica of it, the node's own fields stand in.
    let core = Vec::from_iter(asked.iter().map(|asked| match replicas.get(METADATA_RANGE.0, &asked.node) {
        Some(metadata) => node_info_for_replica(asked, Some(metadata)),
        None => asked.clone(),
    }));
    let (view, overview) = (MembershipView::from_replies(&core), newest_placement(asked));
    let live_nodes = overview.iter().flat_map(|it| &it.nodes).filter(|node| node.silent_ms.is_none());
    let live_nodes = BTreeSet::from_iter(live_nodes.map(|node| node_text(NodeId(node.node))));
    // Use the metadata range's own voter list: the member list shows a new voter late, only once it also votes in the system range.
    let (core_voters, _) = replicas.voters_and_learners(METADATA_RANGE.0, None);
    let mut status = evaluate_range_health(
        &core,
        &MembershipView { voters: &core_voters, ..MembershipView::from_replies(&core) },
        &live_nodes,
    );
    for node in &mut status.nodes {
        node.info = asked.iter().find(|asked| asked.node == node.node).and_then(|asked| asked.answer.clone().ok());
    }
    status.backups = BackupSummary::combine(asked.iter().filter_map(|it| it.answer.as_ref().ok()?.backups.as_ref()));
    if status.verdict == HealthVerdict::NoQuorum {
        status.mark_metadata_range_down(level_20::range_with_metadata(&replicas));
    }
    let placed = BTreeMap::from_iter(overview.iter().flat_map(|it| &it.ranges).map(|range| (range.range, range)));
    // Prefer the cluster's list of ranges to the nodes' lists of replicas, which may include deleted ranges and miss those whose nodes are
    // all down.
    let ids = if placed.is_empty() { replicas.range_ids() } else { placed.keys().copied().collect() };
    for range in ids {
        let (voters, learners) = replicas.voters_and_learners(range, placed.get(&range).copied());
        for node in status.nodes.iter_mut().filter(|node| node.part == LEARNER_ROLE_NAME && voters.contains(&node.node))
        {
            VOTER_ROLE_NAME.clone_into(&mut node.overall_part);
        }
        let is_member = |asked: &&NodeQueryResult| {
            voters.is_empty() || voters.contains(&asked.node) || learners.contains(&asked.node)
        };
        let members = Vec::from_iter(asked.iter().filter(is_member));
        if range != USER_RANGE.0 && replicas.is_being_created_or_removed(range, &members, placed.get(&range).copied()) {
            continue;
        }
        let answers =
            Vec::from_iter(members.iter().map(|asked| node_info_for_replica(asked, replicas.get(range, &asked.node))));
        status.merge_range_status(
            range,
            evaluate_range_health(
                &answers,
                &MembershipView { best: view.best, voters: &voters, ..MembershipView::from_replies(&answers) },
                &live_nodes,
            ),
        );
    }
    if !placed.is_empty()
        && status.verdict == HealthVerdict::Healthy
        && status.nodes.iter().any(|node| node.part != node.overall_part)
    {
        status.summary += " in the system range";
    }
    status.upgrade =
        UpgradeProgress::from_replies(&Vec::from_iter(asked.iter().filter(|asked| view.should_list_node(asked))));
    status.placement = overview.map(PlacementSummary::from_overview);
    status.degrade_if(status.placement.as_ref().and_then(PlacementSummary::under_replication_warning));
    status.judge_backups();
    status
}

/// Picks the most up-to-date placement report. Ties go to the node that sees the most live peers, since a partitioned
/// node reports all others as down.
pub fn newest_placement(asked: &[NodeQueryResult]) -> Option<&PlacementOverview> {
    asked.iter().flat_map(|asked| &asked.answer).flat_map(|info| &info.placement).max_by_key(|overview| {
        let live_nodes = overview.nodes.iter().filter(|node| node.silent_ms.is_none()).count();
        (overview.system_index, live_nodes, overview.ranges.iter().filter(|range| range.leader != 0).count())
    })
}

/// The replicas of all nodes that answer, by range and node.
struct ReplicasByRangeAndNode<'a>(BTreeMap<u64, BTreeMap<&'a str, &'a RangeInfo>>);

impl<'a> ReplicasByRangeAndNode<'a> {
    fn from_replies(asked: &'a [NodeQueryResult]) -> ReplicasByRangeAndNode<'a> {
        let mut all: BTreeMap<u64, BTreeMap<_, _>> = BTreeMap::new();
        for info in asked.iter().flat_map(|asked| &asked.answer) {
            for replica in &info.ranges {
                all.entry(replica.range).or_default().insert(&*info.node, replica);
            }
        }
        ReplicasByRangeAndNode(all)
    }

    fn range_ids(&self) -> Vec<u64> {
        self.0.keys().copied().collect()
    }

    fn get(&self, range: u64, node: &str) -> Option<&'a RangeInfo> {
        self.0.get(&range)?.get(node).copied()
    }

    fn of_range(&self, range: u64) -> impl Iterator<Item = &'a RangeInfo> {
        self.0.get(&range).into_iter().flat_map(BTreeMap::values).copied()
    }

    /// Returns the node ids of a range's voters and learners. Omits the learners if the range is moving to other nodes, since they are then
    /// expected to lag.
    fn voters_and_learners(&self, range: u64, placed: Option<&PlacedRange>) -> (Vec<String>, Vec<String>) {
        let names = |nodes: &[u64]| Vec::from_iter(nodes.iter().map(|node| node_text(NodeId(*node))));
        let newest = self.of_range(range).max_by_key(|replica| (replica.commit, replica.role == "leader"));
        let voters = newest.map(|replica| replica.voters.clone()).filter(|voters| !voters.is_empty());
        let learners = placed.filter(|placed| placed.destination().is_none()).map(|placed| names(&placed.learners));
        (
            voters.or_else(|| placed.map(|placed| names(&placed.voters))).unwrap_or_default(),
            learners.unwrap_or_default(),
        )
    }

    /// Whether a split is creating the range, or a merge is removing it. Each node applies a split or merge at its own pace, so some nodes
    /// may have no replica of the range meanwhile.
    fn is_being_created_or_removed(
        &self,
        range: u64,
        members: &[&NodeQueryResult],
        placed: Option<&PlacedRange>,
    ) -> bool {
        let is = |range, state: RangeState| self.of_range(range).any(|replica| replica.state == state.name());
        let is_missing = members.iter().any(|asked| asked.answer.is_ok() && self.get(range, &asked.node).is_none());
        let is_merging =
            is(range, RangeState::Merging) || placed.is_some_and(|it| it.state == RangeState::Merging.name());
        let is_newest = self.0.last_key_value().is_some_and(|(last, _)| *last <= range);
        let has_parent = || self.0.keys().any(|other| *other != range && is(*other, RangeState::Splitting));
        (is_missing && is_merging) || (is_newest && has_parent())
    }
}

/// Copies a node's INFO reply, but with the role, term, leader and log indexes of `replica`, so that the reply describes that replica's
/// range.
fn node_info_for_replica(asked: &NodeQueryResult, replica: Option<&RangeInfo>) -> NodeQueryResult {
    let RangeInfo { role, term, leader, commit, applied, .. } = replica.cloned().unwrap_or_default();
    let answer = asked.answer.as_ref().map_err(Clone::clone).map(|info| NodeInfo {
        node: info.node.clone(),
        role,
        term,
        leader,
        commit,
        applied,
        disk_space: info.disk_space.clone(),
        disk_stalled: info.disk_stalled,
        is_writer_starved: info.is_writer_starved,
        is_unconfirmed_copy: info.is_unconfirmed_copy,
        time_ahead_ms: info.time_ahead_ms,
        members: info.members.clone(),
        removed: info.removed.clone(),
        ..NodeInfo::default()
    });
    NodeQueryResult { node: asked.node.clone(), address: asked.address.clone(), answer }
}

/// Evaluates the health of one range. `live_nodes` has the ids of the nodes that are alive according to their peers.
fn evaluate_range_health(
    asked: &[NodeQueryResult],
    view: &MembershipView<'_>,
    live_nodes: &BTreeSet<String>,
) -> ClusterStatus {
    let nodes: Vec<&NodeQueryResult> = asked.iter().filter(|asked| view.should_list_node(asked)).collect();
    let voters: Vec<&NodeQueryResult> = nodes.iter().copied().filter(|asked| view.is_voter(&asked.node)).collect();
    let (quorum, majority) = (QuorumStatus::from_voter_replies(&voters, live_nodes), voters.len() / 2 + 1);
    let nodes: Vec<NodeStatus> = nodes.iter().map(|asked| view.node_status(asked, quorum.leader())).collect();

    let well = nodes.iter().filter(|node| node.state == "ok").count();
    let (all, voting, answering) =
        (nodes.len(), voters.len(), voters.iter().filter(|asked| asked.answer.is_ok()).count());
    let who = if voting == all { "nodes" } else { "voters" };
    let (verdict, summary) = match &quorum {
        QuorumStatus::Confirmed(_) if well == all && voting == all => {
            (HealthVerdict::Healthy, format!("healthy: {well} of {all}"))
        }
        QuorumStatus::Confirmed(_) if well == all => {
            (HealthVerdict::Healthy, format!("healthy: {well} of {all}, {voting} of them vote"))
        }
        QuorumStatus::Confirmed(_) => {
            (HealthVerdict::Degraded, format!("degraded: {well} of {all} nodes are well; the cluster serves"))
        }
        QuorumStatus::Reported((_, leader)) => (
            HealthVerdict::Degraded,
            format!("degraded: {}; the others say that node {leader} leads", describe_unreachable_voters(&voters)),
        ),
        QuorumStatus::Unknown => (
            HealthVerdict::Unknown,
            format!("unknown: {}; a majority runs, and may serve", describe_unreachable_voters(&voters)),
        ),
        QuorumStatus::Lost if all == 0 => {
            (HealthVerdict::NoQuorum, "no quorum: the range's nodes have not joined, or are unknown".to_owned())
        }
        QuorumStatus::Lost if answering >= majority => (
            HealthVerdict::NoQuorum,
            format!("no quorum: {answering} of {voting} {who} answer, but no majority follows one leader"),
        ),
        QuorumStatus::Lost => {
            (HealthVerdict::NoQuorum, format!("no quorum: {answering} of {voting} {who} answer, {majority} are needed"))
        }
    };
    let (leader, is_inferred) = (
        quorum.leader().map(|(_, node)| node.clone()),
        matches!(quorum, QuorumStatus::Reported(_) | QuorumStatus::Unknown),
    );
    let lagging = nodes.iter().filter(|node| node.lag.is_some_and(|lag| lag > 0));
    let laggards = lagging
        .filter_map(|node| {
            Some(LaggingReplica { node: node.node.clone(), range: None, applied: node.info.as_ref()?.applied })
        })
        .collect();
    ClusterStatus {
        verdict,
        summary,
        leader,
        nodes,
        placement: None,
        upgrade: None,
        recovery: None,
        backups: None,
        in_other_clusters: Vec::new(),
        is_inferred,
        lacks_only_backups: false,
        laggards,
        down: BTreeSet::new(),
    }
}

/// The membership and commit index of a range, combined from the replies of all nodes.
struct MembershipView<'a> {
    /// The most authoritative reply on membership: from the leader with the highest term, or else from the most
    /// up-to-date node.
    best: Option<&'a NodeInfo>,
    /// Nodes that were removed.
    removed: BTreeSet<&'a str>,
    /// The highest commit index that any node has reported for the range.
    commit: u64,
    /// The range's voters. If empty, the voters in the cluster's member list apply.
    voters: &'a [String],
}

impl<'a> MembershipView<'a> {
    fn from_replies(asked: &'a [NodeQueryResult]) -> MembershipView<'a> {
        let answers = || asked.iter().filter_map(|asked| asked.answer.as_ref().ok());
        MembershipView {
            best: answers().max_by_key(|info| (info.role == "leader", info.term, info.applied)),
            removed: answers().flat_map(|info| &info.removed).map(String::as_str).collect(),
            commit: answers().map(|info| info.commit).max().unwrap_or(0),
            voters: &[],
        }
    }

    /// Whether to list a node. Removed nodes are listed only while they still run.
    fn should_list_node(&self, asked: &NodeQueryResult) -> bool {
        asked.answer.is_ok() || !self.removed.contains(&*asked.node)
    }

    /// Looks up `node` in the member list reported by the leader, or by the most up-to-date node if no leader has replied.
    fn member(&self, node: &str) -> Option<&Member> {
        self.best?.members.iter().find(|member| member.node == node)
    }

    fn is_voter(&self, node: &str) -> bool {
        if self.voters.is_empty() {
            self.member_role(node) == VOTER_ROLE_NAME
        } else {
            self.voters.iter().any(|voter| voter == node)
        }
    }

    fn member_role(&self, node: &str) -> &str {
        match self.member(node) {
            Some(member) => &member.part,
            // A new single-node cluster has no member list yet; its node is the only voter.
            None if self.best.is_some_and(|best| best.members.is_empty()) => VOTER_ROLE_NAME,
            None => "none",
        }
    }

    fn node_status(&self, asked: &NodeQueryResult, leader: Option<&(u64, String)>) -> NodeStatus {
        let lag = asked.answer.as_ref().ok().map(|info| self.commit.saturating_sub(info.applied));
        let member = self.member(&asked.node);
        let part = self.member_role(&asked.node);
        let is = |what: fn(&Member) -> bool| member.is_some_and(what);
        let state = match &asked.answer {
            _ if self.removed.contains(&*asked.node) => "removed".to_owned(),
            Err(why) if is(|member| member.leaving) => format!("leaving; does not answer: {why}"),
            Err(why) => format!("does not answer: {why}"),
            Ok(info) if info.is_unconfirmed_copy => "on a copy: waits for all nodes; see its log".to_owned(),
            Ok(_) if is(|member| member.leaving) => "leaving".to_owned(),
            Ok(_) if is(|member| member.snapshot) => "catching up by snapshot".to_owned(),
            Ok(_) if part != VOTER_ROLE_NAME && part != LEARNER_ROLE_NAME => "joining".to_owned(),
            Ok(info) if info.leader.is_none() => "knows no leader".to_owned(),
            Ok(info) if leader.is_some_and(|(term, node)| info.leader.as_ref() != Some(node) || info.term != *term) => {
                "follows another leader".to_owned()
            }
            Ok(info) if info.is_writer_starved => "lacks processor time".to_owned(),
            Ok(info) if info.disk_stalled => "disk does not respond".to_owned(),
            Ok(info) if info.disk_space == "low" => "disk nearly full".to_owned(),
            Ok(info) if info.disk_space == "critical" => "disk full".to_owned(),
            Ok(_) if lag.is_some_and(|lag| lag > HEALTHY_LAG_ENTRIES_MAX) => "catching up".to_owned(),
            Ok(info) if info.time_ahead_ms > 0 => "is ahead of the date (`dstore cluster reset-time`)".to_owned(),
            Ok(_) => "ok".to_owned(),
        };
        NodeStatus {
            node: asked.node.clone(),
            address: asked.address.clone(),
            peer_address: member.map(|member| member.peer.clone()).unwrap_or_default(),
            part: part.to_owned(),
            overall_part: part.to_owned(),
            state,
            lag,
            info: asked.answer.as_ref().ok().cloned(),
        }
    }
}

#[cfg(test)]
mod tests;
