//! The table of a cluster's nodes, and an overall verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_config::identity::node_text;
use dstore_config::terminal::aligned;
use dstore_node::{METADATA_RANGE, PlacedRange, PlacementOverview, RangeState, SYSTEM_RANGE, USER_RANGE};
use dstore_rpc::NodeId;
use serde::Serialize;

use crate::access::Credentials;
use crate::gaps::ArchiveGaps;
use crate::info::{Asked, LEARNER, Member, NodeInfo, RangeInfo, VOTER};
use crate::lasting::Lasting;
use crate::placement::Placement;
use crate::quorum::{Quorum, unreached};
use crate::stalls::{Laggard, STUCK, Stalls};
use crate::survey;
use crate::upgrade::Upgrade;

/// A healthy node may be this many entries behind.
const LAG_MAX: u64 = 1000;

/// For how long at most, and at which interval, nodes are asked while they have only problems that may pass.
const LOOK_MAX: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Nodes still name a failed leader for a while. So if the verdict rests on their word, they are asked again after this time: two
/// election timeouts, and as long as a silent node counts as heard.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);

/// The status of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ClusterStatus {
    /// The verdict.
    pub verdict: Verdict,
    /// A one-line summary.
    pub summary: String,
    /// The leader that a majority follows in the first range.
    pub leader: Option<String>,
    /// The nodes, ordered by id.
    pub nodes: Vec<NodeStatus>,
    /// Balance, moves and missing copies; none until sharding is allowed.
    pub placement: Option<Placement>,
    /// The feature level, and whether an upgrade is open; none if no node reports that.
    pub upgrade: Option<Upgrade>,
    /// Whether some range is judged by what nodes say of others that cannot be reached.
    #[serde(skip)]
    is_hearsay: bool,
    /// The replicas that lag, even if only by one entry.
    #[serde(skip)]
    laggards: BTreeSet<Laggard>,
    /// The ranges without a quorum.
    #[serde(skip)]
    down: BTreeSet<u64>,
}

/// The overall state of a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// Every node answers and follows the same leader closely.
    Healthy,
    /// A majority works: the cluster is available, but one more failure may stop it.
    Degraded,
    /// A majority runs but cannot be asked, so the cluster may be available.
    Unknown,
    /// No majority follows one leader: the cluster is unavailable.
    NoQuorum,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeStatus {
    /// Its id.
    pub node: String,
    /// The address that was queried, or would have been.
    pub address: String,
    /// Its address for peers; empty if unknown.
    pub peer_address: String,
    /// Its role in the ranges that every node holds: `voter`, `learner` or `none`.
    pub part: String,
    /// The same, but `voter` if it votes in any range. This is what people are shown.
    pub overall_part: String,
    /// `ok`, or the problem.
    pub state: String,
    /// Number of committed entries that it has not applied.
    pub lag: Option<u64>,
    /// Its answer.
    pub info: Option<NodeInfo>,
}

impl NodeStatus {
    /// The name of its problem, for [`Lasting`].
    fn problem(&self) -> Option<String> {
        (self.state != "ok").then(|| format!("node {} {}", self.node, self.state))
    }

    /// Whether its state is more than a passing one. A silent node must show at once, and a stuck one has been watched already.
    pub fn is_settled(&self, lasting: &Lasting) -> bool {
        self.info.is_none()
            || self.state.starts_with(STUCK)
            || self.problem().is_none_or(|problem| lasting.has(&problem))
    }
}

impl ClusterStatus {
    /// Queries the nodes at `addresses` and all nodes that they name.
    ///
    /// # Errors
    ///
    /// No node answers.
    pub fn gather(addresses: &[String], credentials: &Credentials) -> anyhow::Result<ClusterStatus> {
        let mut status = ClusterStatus::look(addresses, credentials)?;
        let (mut unmoved, mut stalls) = (status.laggards.clone(), Stalls::default());
        loop {
            status.note_stalls(Instant::now(), &mut stalls);
            if status.verdict != Verdict::Healthy || unmoved.is_empty() {
                return Ok(status);
            }
            std::thread::sleep(LOOK_AGAIN);
            status = ClusterStatus::look(addresses, credentials)?;
            unmoved.retain(|laggard| status.laggards.contains(laggard));
        }
    }

    /// Compares a status with the earlier ones that `stalls` has seen. If all else is well, marks the nodes whose replicas get no entries.
    pub fn note_stalls(&mut self, now: Instant, stalls: &mut Stalls) {
        let stuck = stalls.stuck(now, &self.laggards);
        if stuck.is_empty() || self.verdict != Verdict::Healthy {
            return;
        }
        for Laggard { node, range, .. } in &stuck {
            let place = range.map(|range| format!(" in range {range}")).unwrap_or_default();
            if let Some(status) = self.nodes.iter_mut().find(|status| status.node == *node && status.state == "ok") {
                status.state = format!("{STUCK}{place}");
            }
        }
        let (well, all) = (self.nodes.iter().filter(|node| node.state == "ok").count(), self.nodes.len());
        self.verdict = Verdict::Degraded;
        self.summary = format!("degraded: {well} of {all} nodes are well; the cluster serves");
    }

    /// The names of all problems, for [`Lasting`].
    pub fn problems(&self) -> Vec<String> {
        self.outages().chain(self.shortages()).chain(self.nodes.iter().filter_map(NodeStatus::problem)).collect()
    }

    /// The names of the problems that are ranges without a quorum.
    pub fn outages(&self) -> impl Iterator<Item = String> {
        self.down.iter().map(|range| format!("range {range} is down"))
    }

    /// The names of the problems that are ranges with too few copies.
    pub fn shortages(&self) -> impl Iterator<Item = String> {
        let short = self.placement.iter().flat_map(|all| all.notable.iter().filter(|it| it.live_copies < all.copies));
        short.map(|short| format!("range {} lacks copies", short.range))
    }

    /// Whether the verdict rests on more than a passing state.
    pub fn is_settled(&self, lasting: &Lasting) -> bool {
        match self.verdict {
            Verdict::Healthy => true,
            Verdict::NoQuorum => self.outages().any(|outage| lasting.has(&outage)),
            Verdict::Degraded | Verdict::Unknown => {
                self.nodes.iter().any(|node| node.problem().is_some() && node.is_settled(lasting))
                    || self.shortages().any(|shortage| lasting.has(&shortage))
            }
        }
    }

    /// The status at one moment, unless that is a passing one.
    fn look(addresses: &[String], credentials: &Credentials) -> anyhow::Result<ClusterStatus> {
        let (begun, mut lasting, mut is_confirmed) = (Instant::now(), Lasting::default(), false);
        loop {
            let survey = survey::gather(addresses, credentials);
            if survey.nodes.is_empty() {
                let why = survey.silent.join("; ");
                if ["WRONGPASS", "NOAUTH", "NOPERM"].iter().any(|code| why.contains(code)) {
                    bail!("no node lets this user in: {why}");
                }
                bail!("no node answers; name one with --connect HOST:PORT: {why}");
            }
            let status = judge(&survey.nodes);
            lasting.look(Instant::now(), status.problems());
            if status.is_hearsay && !std::mem::replace(&mut is_confirmed, true) {
                std::thread::sleep(CONFIRM_AFTER);
                continue;
            }
            // With cuts, leaders move by themselves, and may have done so between the answers of two nodes.
            let may_pass = status.verdict == Verdict::NoQuorum
                || survey.nodes.iter().all(|asked| asked.answer.as_ref().is_ok_and(|info| !info.ranges.is_empty()));
            if !may_pass || status.is_settled(&lasting) || begun.elapsed() >= LOOK_MAX {
                return Ok(status);
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// The same for default addresses, which may belong to different clusters: uses the first one that answers.
    ///
    /// # Errors
    ///
    /// No node answers.
    pub fn gather_from_first(addresses: &[String], credentials: &Credentials) -> anyhow::Result<ClusterStatus> {
        match survey::first(addresses, credentials) {
            Some(first) => ClusterStatus::gather(&[first], credentials),
            None => ClusterStatus::gather(addresses, credentials),
        }
    }

    /// Takes over what is worse among the members of a range.
    fn add_range(&mut self, range: u64, other: ClusterStatus) {
        if other.verdict > self.verdict {
            (self.verdict, self.summary) = (other.verdict, format!("{} (range {range})", other.summary));
        }
        self.down.extend((other.verdict == Verdict::NoQuorum).then_some(range));
        self.is_hearsay |= other.is_hearsay;
        self.laggards.extend(other.laggards.into_iter().map(|laggard| Laggard { range: Some(range), ..laggard }));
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

    /// Notes that the library, or the only range, has no quorum. Nodes do not report on the system range, but it has the same voters.
    fn note_core_is_down(&mut self, is_cut: bool) {
        self.down.insert(if is_cut { METADATA_RANGE.0 } else { USER_RANGE.0 });
        let voters = || self.nodes.iter().filter(|node| node.part == VOTER);
        if 2 * voters().filter(|node| node.info.is_some()).count() <= voters().count() {
            self.down.insert(SYSTEM_RANGE.0);
        }
    }

    /// Names the ranges without a quorum, and the way out. Empty if there are none.
    fn outage(&self) -> String {
        if self.down.is_empty() {
            return String::new();
        }
        let name = |range: &u64| match *range {
            id if id == SYSTEM_RANGE.0 => format!("{id} (the lists of nodes and ranges)"),
            id if id == METADATA_RANGE.0 => format!("{id} (users, scripts and settings)"),
            id => id.to_string(),
        };
        let mut text =
            format!("\nranges without a quorum: {}\n", Vec::from_iter(self.down.iter().map(name)).join(", "));
        if self.nodes.iter().any(|node| node.info.is_none()) {
            text += "bring their nodes back; if those are lost for good, see `dstore cluster recover --help`\n";
        }
        text
    }

    /// Whether a learner stands by while the voters are few or even, as just after a node has joined.
    pub fn may_gain_voter(&self) -> bool {
        let count = |part| self.nodes.iter().filter(|node| node.part == part).count();
        count(LEARNER) > 0 && (count(VOTER) < 3 || count(VOTER).is_multiple_of(2))
    }

    /// The upgrade, if it is open or being finalized.
    pub fn unfinished_upgrade(&self) -> Option<&Upgrade> {
        self.upgrade.as_ref().filter(|upgrade| upgrade.is_unfinished())
    }

    /// The table and the verdict as text.
    pub fn table(&self) -> String {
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
        if !leaders.is_empty() {
            let _ =
                writeln!(text, "\nroles and indexes are those of the first range; ranges led: {}", leaders.join(", "));
            text += "a voter votes in at least one range; a learner only holds copies\n";
        }
        let gaps = self.nodes.iter().filter_map(|node| node.info.as_ref()?.archive_gaps.as_ref()).max();
        text.extend(gaps.map(ArchiveGaps::text));
        text.extend(self.placement.as_ref().map(Placement::text));
        let has_shrunk = self.nodes.iter().flat_map(|node| &node.info).any(|info| !info.removed.is_empty());
        text.extend(self.placement.as_ref().filter(|_| has_shrunk).and_then(Placement::lack_of_nodes));
        text.extend(self.unfinished_upgrade().map(|upgrade| format!("\n{}\n", upgrade.text())));
        text += &self.outage();
        // Writing to a String cannot fail.
        let _ = writeln!(text, "\n{}", self.summary);
        text
    }
}

/// Evaluates the answers of a cluster's nodes. The worst range decides the verdict, and the state of each node.
pub fn judge(asked: &[Asked]) -> ClusterStatus {
    let replicas = Replicas::of(asked);
    // Every node holds the library, or the only range.
    let core = Vec::from_iter(asked.iter().map(|asked| match replicas.get(METADATA_RANGE.0, &asked.node) {
        Some(library) => about_replica(asked, Some(library)),
        None => asked.clone(),
    }));
    let (scene, overview) = (Scene::of(&core), newest_placement(asked));
    let heard = overview.iter().flat_map(|it| &it.nodes).filter(|node| node.silent_ms.is_none());
    let heard = BTreeSet::from_iter(heard.map(|node| node_text(NodeId(node.node))));
    // Not the nodes' parts: those count only who also votes in the system range, which follows the library a moment later.
    let (core_voters, _) = replicas.members(METADATA_RANGE.0, None);
    let mut status = judge_range(&core, &Scene { voters: &core_voters, ..Scene::of(&core) }, &heard);
    for node in &mut status.nodes {
        node.info = asked.iter().find(|asked| asked.node == node.node).and_then(|asked| asked.answer.clone().ok());
    }
    if status.verdict == Verdict::NoQuorum {
        status.note_core_is_down(replicas.of_range(METADATA_RANGE.0).next().is_some());
    }
    let placed = BTreeMap::from_iter(overview.iter().flat_map(|it| &it.ranges).map(|range| (range.range, range)));
    if !placed.is_empty() && status.verdict == Verdict::Healthy && status.nodes.iter().any(|node| node.part != VOTER) {
        status.summary += " in the system range";
    }
    // A node may still have a replica of a range that is gone, and all nodes of another range may be down.
    let ids = if placed.is_empty() { replicas.ids() } else { placed.keys().copied().collect() };
    for range in ids {
        let (voters, learners) = replicas.members(range, placed.get(&range).copied());
        for node in status.nodes.iter_mut().filter(|node| node.part == LEARNER && voters.contains(&node.node)) {
            VOTER.clone_into(&mut node.overall_part);
        }
        let is_member =
            |asked: &&Asked| voters.is_empty() || voters.contains(&asked.node) || learners.contains(&asked.node);
        let members = Vec::from_iter(asked.iter().filter(is_member));
        if range != USER_RANGE.0 && replicas.comes_or_goes(range, &members, placed.get(&range).copied()) {
            continue;
        }
        let answers =
            Vec::from_iter(members.iter().map(|asked| about_replica(asked, replicas.get(range, &asked.node))));
        status.add_range(
            range,
            judge_range(&answers, &Scene { best: scene.best, voters: &voters, ..Scene::of(&answers) }, &heard),
        );
    }
    status.upgrade = Upgrade::of(&Vec::from_iter(asked.iter().filter(|asked| scene.shows(asked))));
    status.placement = overview.map(Placement::of);
    if let Some(shortage) = status.placement.as_ref().and_then(Placement::shortage)
        && status.verdict == Verdict::Healthy
    {
        (status.verdict, status.summary) = (Verdict::Degraded, format!("degraded: {shortage}; the cluster serves"));
    }
    status
}

/// The report of the node that is best informed. One that is cut off takes all others for silent.
pub fn newest_placement(asked: &[Asked]) -> Option<&PlacementOverview> {
    asked.iter().flat_map(|asked| &asked.answer).flat_map(|info| &info.placement).max_by_key(|overview| {
        let heard = overview.nodes.iter().filter(|node| node.silent_ms.is_none()).count();
        (overview.system_index, heard, overview.ranges.iter().filter(|range| range.leader != 0).count())
    })
}

/// The replicas of all nodes that answer, by range and node.
struct Replicas<'a>(BTreeMap<u64, BTreeMap<&'a str, &'a RangeInfo>>);

impl<'a> Replicas<'a> {
    fn of(asked: &'a [Asked]) -> Replicas<'a> {
        let mut all: BTreeMap<u64, BTreeMap<_, _>> = BTreeMap::new();
        for info in asked.iter().flat_map(|asked| &asked.answer) {
            for replica in &info.ranges {
                all.entry(replica.range).or_default().insert(&*info.node, replica);
            }
        }
        Replicas(all)
    }

    fn ids(&self) -> Vec<u64> {
        self.0.keys().copied().collect()
    }

    fn get(&self, range: u64, node: &str) -> Option<&'a RangeInfo> {
        self.0.get(&range)?.get(node).copied()
    }

    fn of_range(&self, range: u64) -> impl Iterator<Item = &'a RangeInfo> {
        self.0.get(&range).into_iter().flat_map(BTreeMap::values).copied()
    }

    /// The voters of a range, and the learners that should keep up with them. The target of a move need not.
    fn members(&self, range: u64, placed: Option<&PlacedRange>) -> (Vec<String>, Vec<String>) {
        let names = |nodes: &[u64]| Vec::from_iter(nodes.iter().map(|node| node_text(NodeId(*node))));
        let newest = self.of_range(range).max_by_key(|replica| (replica.commit, replica.role == "leader"));
        let voters = newest.map(|replica| replica.voters.clone()).filter(|voters| !voters.is_empty());
        let learners = placed.filter(|placed| placed.destination().is_none()).map(|placed| names(&placed.learners));
        (
            voters.or_else(|| placed.map(|placed| names(&placed.voters))).unwrap_or_default(),
            learners.unwrap_or_default(),
        )
    }

    /// Whether a split is creating a range, or a merge is removing it. Its members do that one after the other.
    fn comes_or_goes(&self, range: u64, members: &[&Asked], placed: Option<&PlacedRange>) -> bool {
        let is = |range, state: RangeState| self.of_range(range).any(|replica| replica.state == state.name());
        let is_missing = members.iter().any(|asked| asked.answer.is_ok() && self.get(range, &asked.node).is_none());
        let is_merging =
            is(range, RangeState::Merging) || placed.is_some_and(|it| it.state == RangeState::Merging.name());
        let is_newest = self.0.last_key_value().is_some_and(|(last, _)| *last <= range);
        let has_parent = || self.0.keys().any(|other| *other != range && is(*other, RangeState::Splitting));
        (is_missing && is_merging) || (is_newest && has_parent())
    }
}

/// A node's answer as if this were its only replica.
fn about_replica(asked: &Asked, replica: Option<&RangeInfo>) -> Asked {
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
        members: info.members.clone(),
        removed: info.removed.clone(),
        ..NodeInfo::default()
    });
    Asked { node: asked.node.clone(), address: asked.address.clone(), answer }
}

/// `heard` are the nodes that other nodes hear from.
fn judge_range(asked: &[Asked], scene: &Scene<'_>, heard: &BTreeSet<String>) -> ClusterStatus {
    let nodes: Vec<&Asked> = asked.iter().filter(|asked| scene.shows(asked)).collect();
    let voters: Vec<&Asked> = nodes.iter().copied().filter(|asked| scene.votes(&asked.node)).collect();
    let (quorum, majority) = (Quorum::of(&voters, heard), voters.len() / 2 + 1);
    let nodes: Vec<NodeStatus> = nodes.iter().map(|asked| scene.status(asked, quorum.leader())).collect();

    let well = nodes.iter().filter(|node| node.state == "ok").count();
    let (all, voting, answering) =
        (nodes.len(), voters.len(), voters.iter().filter(|asked| asked.answer.is_ok()).count());
    let who = if voting == all { "nodes" } else { "voters" };
    let (verdict, summary) = match &quorum {
        Quorum::Seen(_) if well == all && voting == all => (Verdict::Healthy, format!("healthy: {well} of {all}")),
        Quorum::Seen(_) if well == all => {
            (Verdict::Healthy, format!("healthy: {well} of {all}, {voting} of them vote"))
        }
        Quorum::Seen(_) => (Verdict::Degraded, format!("degraded: {well} of {all} nodes are well; the cluster serves")),
        Quorum::Reported((_, leader)) => {
            (Verdict::Degraded, format!("degraded: {}; the others say that node {leader} leads", unreached(&voters)))
        }
        Quorum::Unknown => {
            (Verdict::Unknown, format!("unknown: {}; a majority runs, and may serve", unreached(&voters)))
        }
        Quorum::Lost if all == 0 => {
            (Verdict::NoQuorum, "no quorum: the range's nodes have not joined, or are unknown".to_owned())
        }
        Quorum::Lost if answering >= majority => (
            Verdict::NoQuorum,
            format!("no quorum: {answering} of {voting} {who} answer, but no majority follows one leader"),
        ),
        Quorum::Lost => {
            (Verdict::NoQuorum, format!("no quorum: {answering} of {voting} {who} answer, {majority} are needed"))
        }
    };
    let (leader, is_hearsay) =
        (quorum.leader().map(|(_, node)| node.clone()), matches!(quorum, Quorum::Reported(_) | Quorum::Unknown));
    let lagging = nodes.iter().filter(|node| node.lag.is_some_and(|lag| lag > 0));
    let laggards = lagging
        .filter_map(|node| Some(Laggard { node: node.node.clone(), range: None, applied: node.info.as_ref()?.applied }))
        .collect();
    ClusterStatus {
        verdict,
        summary,
        leader,
        nodes,
        placement: None,
        upgrade: None,
        is_hearsay,
        laggards,
        down: BTreeSet::new(),
    }
}

/// The combined view of all answers.
struct Scene<'a> {
    /// The answer with the best knowledge of the members: of the leader with the highest term, or of the node that is furthest ahead.
    best: Option<&'a NodeInfo>,
    /// Nodes that were removed.
    removed: BTreeSet<&'a str>,
    /// The highest commit index.
    commit: u64,
    /// The range's voters; if empty, those of the cluster.
    voters: &'a [String],
}

impl<'a> Scene<'a> {
    fn of(asked: &'a [Asked]) -> Scene<'a> {
        let answers = || asked.iter().filter_map(|asked| asked.answer.as_ref().ok());
        Scene {
            best: answers().max_by_key(|info| (info.role == "leader", info.term, info.applied)),
            removed: answers().flat_map(|info| &info.removed).map(String::as_str).collect(),
            commit: answers().map(|info| info.commit).max().unwrap_or(0),
            voters: &[],
        }
    }

    /// Whether to list a node. Removed nodes are listed only while they still run.
    fn shows(&self, asked: &Asked) -> bool {
        asked.answer.is_ok() || !self.removed.contains(&*asked.node)
    }

    /// A node according to the best answer.
    fn member(&self, node: &str) -> Option<&Member> {
        self.best?.members.iter().find(|member| member.node == node)
    }

    fn votes(&self, node: &str) -> bool {
        if self.voters.is_empty() { self.part(node) == VOTER } else { self.voters.iter().any(|voter| voter == node) }
    }

    fn part(&self, node: &str) -> &str {
        match self.member(node) {
            Some(member) => &member.part,
            // A single-node cluster that has not written its record yet.
            None if self.best.is_some_and(|best| best.members.is_empty()) => VOTER,
            None => "none",
        }
    }

    fn status(&self, asked: &Asked, leader: Option<&(u64, String)>) -> NodeStatus {
        let lag = asked.answer.as_ref().ok().map(|info| self.commit.saturating_sub(info.applied));
        let member = self.member(&asked.node);
        let part = self.part(&asked.node);
        let is = |what: fn(&Member) -> bool| member.is_some_and(what);
        let state = match &asked.answer {
            _ if self.removed.contains(&*asked.node) => "removed".to_owned(),
            Err(why) if is(|member| member.leaving) => format!("leaving; does not answer: {why}"),
            Err(why) => format!("does not answer: {why}"),
            Ok(_) if is(|member| member.leaving) => "leaving".to_owned(),
            Ok(_) if is(|member| member.snapshot) => "catching up by snapshot".to_owned(),
            Ok(_) if part != VOTER && part != LEARNER => "joining".to_owned(),
            Ok(info) if info.leader.is_none() => "knows no leader".to_owned(),
            Ok(info) if leader.is_some_and(|(term, node)| info.leader.as_ref() != Some(node) || info.term != *term) => {
                "follows another leader".to_owned()
            }
            Ok(info) if info.disk_stalled => "disk does not respond".to_owned(),
            Ok(info) if info.disk_space == "low" => "disk nearly full".to_owned(),
            Ok(info) if info.disk_space == "critical" => "disk full".to_owned(),
            Ok(_) if lag.is_some_and(|lag| lag > LAG_MAX) => "catching up".to_owned(),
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
