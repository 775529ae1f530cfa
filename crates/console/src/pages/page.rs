//! [`Page`]: what the web console shows, as the JSON that its script fetches once a second.

use std::collections::BTreeMap;
use std::time::Instant;

use dstore_client::debounce::ProblemDebouncer;
use dstore_client::info::{Member, NodeInfo, NodeQueryResult, RangeInfo};
use dstore_client::placement::PlacementSummary;
use dstore_client::stalls::StallDetector;
use dstore_client::status::{ClusterStatus, HealthVerdict, evaluate_health, newest_placement};
use dstore_config::identity::node_text;
use dstore_driver::ClusterOverview;
use dstore_node::{
    Cut, IndexOverview, KeyFigure, METADATA_RANGE, Overview, PlacedRange, RangeOverview, SYSTEM_RANGE,
    TransactionOverview, Viewer,
};
use dstore_rpc::NodeId;
use serde::Serialize;

use super::ages::{self, Ages};
use super::events::Events;
use super::history::{History, Point};
use super::key_names::{HIDDEN, text};
use super::slow::{Choice, SlowRequests};
use super::slow_syncs::{Cause, SlowSyncs, slow_syncs};
use super::warnings::{Warning, warnings};
use super::{archives, databases, second_site};

/// Rows of the lists of keys.
const ROWS_MAX: usize = 8;

/// Everything on the page.
#[derive(Serialize)]
pub(super) struct Page {
    user: String,
    /// Whether there is a session to end.
    has_session: bool,
    cluster: String,
    /// The node that serves the page.
    here: String,
    verdict: HealthVerdict,
    /// False while the verdict may rest on a passing state.
    is_settled: bool,
    summary: String,
    warnings: Vec<Warning>,
    commands_per_second: u64,
    clients: u64,
    keys: u64,
    nodes: Vec<Node>,
    /// The lag of the second site in words, if the cluster has one.
    second_site: Option<String>,
    events: Events,
    databases: Vec<databases::Row>,
    indexes: Vec<Index>,
    ages: Vec<ages::Row>,
    ranges: Vec<Range>,
    placement: Option<PlacementSummary>,
    /// None if the key space is not cut.
    transactions: Option<Transactions>,
    points: Vec<Point>,
    /// The time of the oldest point. A node that has restarted gets earlier ones from its peers.
    first_point_s: Option<u64>,
    #[serde(flatten)]
    slow: SlowRequests,
    busy_keys: Vec<Key>,
}

#[derive(Serialize)]
struct Node {
    node: String,
    address: String,
    /// `ok`, or the problem, as in `dstore cluster status`.
    state: String,
    /// False while the state may be a passing one.
    is_settled: bool,
    part: String,
    overall_part: String,
    /// Number of ranges that it leads.
    leads: usize,
    lag: Option<u64>,
    /// Nothing of this is known of a node that does not answer.
    #[serde(flatten)]
    figures: Option<Figures>,
}

#[derive(Serialize)]
struct Figures {
    version: String,
    uptime_s: u64,
    clients: u64,
    commands_per_second: u64,
    memory_bytes: u64,
    disk_free_bytes: Option<u64>,
    /// The processor time that it uses, and that it may use, in thousandths of a core.
    used_millicores: Option<u64>,
    allowed_millicores: Option<u64>,
    sync_us: Option<u64>,
    /// The part of `sync_us` that is no fault of the disk.
    sync_run_delay_us: u64,
    /// Whether its syncs are slow for lack of processor time, and whether writes then wait for it.
    is_starved: bool,
    is_starved_awaited: bool,
    is_disk_slow: bool,
    /// Whether the disk is slow and writes wait for it.
    is_disk_awaited: bool,
}

#[derive(Serialize)]
struct Range {
    range: u64,
    is_system: bool,
    is_library: bool,
    /// Its first key; none for the first range, and for those without keys of clients.
    start: Option<Start>,
    keys: Option<u64>,
    bytes: Option<u64>,
    state: String,
    leader: Option<String>,
    term: u64,
    replicas: usize,
    /// The ids of its members.
    nodes: Vec<String>,
    /// None for the ranges that every node holds.
    commands_per_second: Option<u64>,
    /// Entries that the replica which is furthest behind has not applied.
    behind: u64,
}

#[derive(Serialize)]
struct Start {
    db: u32,
    name: String,
}

/// The sums over all nodes that answer.
#[derive(Serialize)]
struct Transactions {
    commits: u64,
    reads: u64,
    conflicts: u64,
    recoveries: u64,
    open: u64,
    waiting: u64,
}

#[derive(Serialize)]
struct Key {
    db: u32,
    name: String,
    figure: u64,
}

/// What the console remembers from one survey of the nodes to the next.
#[derive(Default)]
pub(super) struct Observations {
    pub(super) history: History,
    stalls: StallDetector,
    lasting: ProblemDebouncer,
}

/// A user's request for the page.
#[derive(Clone, Copy)]
pub(super) struct Visit<'a> {
    pub(super) viewer: &'a Viewer,
    pub(super) has_session: bool,
    /// Chooses the points, the events and the slow requests.
    pub(super) query: &'a str,
}

impl Page {
    /// The page about a survey. Adds the survey's problems to the observations.
    pub(super) fn new(
        cluster: &ClusterOverview,
        surveyed_at: Instant,
        observations: &mut Observations,
        visit: Visit<'_>,
    ) -> Page {
        let Observations { history, stalls, lasting } = observations;
        let Visit { viewer, has_session, query } = visit;
        let asked = asked(cluster);
        let mut status = evaluate_health(&asked);
        status.mark_stuck_replicas(surveyed_at, stalls);
        status.placement.iter_mut().for_each(|it| it.crossings.hide_keys(|db, name| viewer.may_see(db, name)));
        let placed = newest_placement(&asked).map_or(&[][..], |overview| &overview.ranges);
        let answers = || cluster.nodes.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)));
        let named: Vec<(String, &Overview)> =
            answers().map(|(node, told)| (node_text(node)[..4].to_owned(), told)).collect();
        // Every node knows the figures of the whole cluster.
        let own = answers().find(|(node, _)| *node == cluster.identity.node);
        let databases = own.map_or(&[][..], |(_, overview)| &overview.databases);
        let sum = |figure: fn(&Overview) -> u64| answers().map(|(_, overview)| figure(overview)).sum();
        let number = |name| parameter(query, name).and_then(|value| value.parse().ok());
        let choice = Choice {
            is_by_duration: parameter(query, "slow") == Some("slowest"),
            minute_s: number("minute"),
            skipped: number("skip").unwrap_or(0),
        };
        let now_ms = dstore_config::clock::now().wall_ms();
        let ages = Ages::of(&named, now_ms / 1000);
        let site = status.placement.as_ref().and_then(|placement| placement.second_site.as_ref());
        let slow_syncs = slow_syncs(cluster, history);
        let mut warnings = warnings(&status, &named, databases, &slow_syncs);
        warnings.extend(status.backups.iter().flat_map(|backups| archives::warnings(backups, now_ms)));
        warnings.extend(ages.warnings());
        warnings.extend(site.and_then(second_site::warning));
        warnings.sort_by_key(|warning| !warning.is_urgent);
        lasting.record_poll(surveyed_at, warnings.iter().flat_map(Warning::problems).chain(status.problems()));
        Page {
            user: String::from_utf8_lossy(viewer.name()).into_owned(),
            has_session,
            cluster: cluster.identity.cluster.to_string(),
            here: node_text(cluster.identity.node),
            verdict: status.verdict,
            is_settled: status.is_verdict_stable(lasting),
            summary: status.summary.clone(),
            warnings: warnings.into_iter().filter_map(|warning| warning.shown(lasting)).collect(),
            commands_per_second: sum(|overview| overview.commands_per_second),
            clients: sum(|overview| overview.clients),
            keys: answers().map(|(_, overview)| overview.keys).max().unwrap_or(0),
            nodes: nodes(&status, cluster, lasting, &slow_syncs),
            second_site: site.map(second_site::line),
            events: Events::new(&cluster.events, viewer, number("events_skip").unwrap_or(0)),
            databases: databases::rows(databases),
            ages: status.backups.iter().flat_map(|it| archives::rows(it, now_ms)).chain(ages.rows()).collect(),
            indexes: indexes(own.map(|(_, overview)| overview), viewer),
            ranges: ranges(cluster, placed, viewer),
            placement: status.placement,
            transactions: transactions(&Vec::from_iter(answers().filter_map(|(_, overview)| overview.transactions))),
            points: history.after(number("after").unwrap_or(0)),
            first_point_s: history.first_s(),
            slow: SlowRequests::new(cluster, history, viewer, choice),
            busy_keys: keys(answers().flat_map(|(_, overview)| &overview.busy_keys), viewer),
        }
    }
}

fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// The answers in the form of `dstore cluster status`, whose verdict and words the page shares.
fn asked(cluster: &ClusterOverview) -> Vec<NodeQueryResult> {
    let members = || cluster.nodes.values().flatten().flat_map(|overview| &overview.members);
    let one = |(node, answer): (&NodeId, &Result<Overview, String>)| {
        let member =
            members().filter(|member| member.node == node.0).max_by_key(|member| !member.client_address.is_empty());
        let address = member.map(|member| match &*member.client_address {
            "" => member.peer_address.clone(),
            address => address.to_owned(),
        });
        let answer = answer.as_ref().map(|overview| info(cluster, *node, overview)).map_err(Clone::clone);
        NodeQueryResult { node: node_text(*node), address: address.unwrap_or_default(), answer }
    };
    cluster.nodes.iter().map(one).collect()
}

fn info(cluster: &ClusterOverview, node: NodeId, overview: &Overview) -> NodeInfo {
    let users = overview.ranges.iter().find(|range| range.range != SYSTEM_RANGE.0).cloned().unwrap_or_default();
    let RangeOverview { role, term, leader, commit, applied, .. } = users;
    let member = |member: &dstore_node::MemberOverview| Member {
        node: node_text(NodeId(member.node)),
        peer: member.peer_address.clone(),
        client: member.client_address.clone(),
        part: member.part.clone(),
        snapshot: member.is_receiving_snapshot,
        leaving: member.is_leaving,
    };
    let range = |RangeOverview { range, role, term, leader, commit, applied, state, voters, .. }| RangeInfo {
        voters: voters.into_iter().map(NodeId).map(node_text).collect(),
        state,
        range,
        role,
        term,
        leader: (leader != 0).then(|| node_text(NodeId(leader))),
        commit,
        applied,
    };
    NodeInfo {
        ranges: overview
            .ranges
            .iter()
            .filter(|range| range.range != SYSTEM_RANGE.0 && overview.transactions.is_some())
            .cloned()
            .map(range)
            .collect(),
        cluster: cluster.identity.cluster.to_string(),
        node: node_text(node),
        version: overview.version.clone(),
        role,
        term,
        leader: (leader != 0).then(|| node_text(NodeId(leader))),
        commit,
        applied,
        cluster_secret_file: None,
        placement: overview.placement.clone(),
        upgrade: overview.upgrade,
        log_bytes: 0,
        log_entries: 0,
        archive_gaps: None,
        backups: archives::summary(&node_text(node), overview),
        disk_space: overview.disk_space.clone(),
        disk_stalled: overview.disk_stalled,
        is_unconfirmed_copy: false,
        time_ahead_ms: 0,
        is_writer_starved: overview.is_writer_starved,
        members: overview.members.iter().map(member).collect(),
        removed: overview.removed.iter().map(|node| node_text(NodeId(*node))).collect(),
    }
}

fn nodes(
    status: &ClusterStatus,
    cluster: &ClusterOverview,
    lasting: &ProblemDebouncer,
    slow_syncs: &[SlowSyncs<'_>],
) -> Vec<Node> {
    let row = |node: &dstore_client::status::NodeStatus| {
        let overview = cluster.nodes.iter().find(|(id, _)| node_text(**id) == node.node);
        let overview = overview.and_then(|(_, answer)| answer.as_ref().ok());
        let [slow_disk, starved] = [Cause::Disk, Cause::Processor]
            .map(|cause| slow_syncs.iter().find(|slow| slow.cause == cause && node_text(slow.node) == node.node));
        let leads = |overview: &Overview| overview.ranges.iter().filter(|range| range.role == "leader").count();
        Node {
            node: node.node.clone(),
            address: node.address.clone(),
            state: node.state.clone(),
            is_settled: node.is_state_stable(lasting),
            part: node.part.clone(),
            overall_part: node.overall_part.clone(),
            leads: overview.map_or(0, leads),
            lag: node.lag,
            figures: overview.map(|overview| Figures {
                version: overview.version.clone(),
                uptime_s: overview.uptime_s,
                clients: overview.clients,
                commands_per_second: overview.commands_per_second,
                memory_bytes: overview.resident_bytes,
                disk_free_bytes: overview.disk_free_bytes,
                used_millicores: overview.used_millicores,
                allowed_millicores: overview.allowed_millicores,
                sync_us: overview.sync_us,
                sync_run_delay_us: overview.sync_run_delay_us,
                is_starved: starved.is_some(),
                is_starved_awaited: starved.is_some_and(|starved| starved.is_awaited),
                is_disk_slow: slow_disk.is_some(),
                is_disk_awaited: slow_disk.is_some_and(|disk| disk.is_awaited),
            }),
        }
    };
    status.nodes.iter().map(row).collect()
}

fn transactions(nodes: &[TransactionOverview]) -> Option<Transactions> {
    let sum = |figure: fn(&TransactionOverview) -> u64| nodes.iter().map(figure).sum();
    (!nodes.is_empty()).then(|| Transactions {
        commits: sum(|node| node.commits),
        reads: sum(|node| node.reads),
        conflicts: sum(|node| node.conflicts),
        recoveries: sum(|node| node.recoveries),
        open: sum(|node| node.open),
        waiting: sum(|node| node.waiting),
    })
}

/// The ranges that every node holds, as their newest replicas see them; then the `placed` ones.
fn ranges(cluster: &ClusterOverview, placed: &[PlacedRange], viewer: &Viewer) -> Vec<Range> {
    let mut replicas: BTreeMap<u64, Vec<&RangeOverview>> = BTreeMap::new();
    for replica in cluster.nodes.values().flatten().flat_map(|overview| &overview.ranges) {
        replicas.entry(replica.range).or_default().push(replica);
    }
    let start =
        |Cut { db, name }| Start { db, name: if viewer.may_see(db, &name) { text(&name) } else { HIDDEN.to_owned() } };
    let row = |range: u64, placed: Option<&PlacedRange>| {
        let here = || replicas.get(&range).into_iter().flatten();
        let best = here().max_by_key(|replica| (replica.term, replica.leader != 0, replica.applied));
        let (share, state, leader, nodes) = match placed {
            Some(placed) => (Some(&placed.share), &placed.state, placed.leader, placed.members()),
            None => best.map(|best| (best.share.as_ref(), &best.state, best.leader, best.replicas.clone()))?,
        };
        let commit = here().map(|replica| replica.commit).max().unwrap_or(0);
        let applied = here().map(|replica| replica.applied).min().unwrap_or(0);
        Some(Range {
            range,
            is_system: range == SYSTEM_RANGE.0,
            is_library: range == METADATA_RANGE.0,
            start: share.and_then(|share| share.start.clone()).map(start),
            keys: share.map(|share| share.keys),
            bytes: share.and_then(|share| share.bytes),
            state: state.clone(),
            leader: (leader != 0).then(|| node_text(NodeId(leader))),
            term: best.map_or(0, |best| best.term),
            replicas: here().count(),
            nodes: nodes.into_iter().map(NodeId).map(node_text).collect(),
            commands_per_second: placed.map(|placed| placed.reads.saturating_add(placed.writes)),
            behind: commit.saturating_sub(applied),
        })
    };
    let everywhere = replicas.keys().filter(|id| placed.is_empty() || [SYSTEM_RANGE.0, METADATA_RANGE.0].contains(id));
    everywhere
        .map(|id| row(*id, None))
        .chain(placed.iter().map(|placed| row(placed.range, Some(placed))))
        .flatten()
        .collect()
}

/// Adds up the figures that several nodes have for a key.
fn keys<'a>(all: impl Iterator<Item = &'a KeyFigure>, viewer: &Viewer) -> Vec<Key> {
    let mut joined: Vec<KeyFigure> = Vec::new();
    for key in all {
        match joined.iter_mut().find(|known| (known.db, &known.name) == (key.db, &key.name)) {
            Some(known) => known.figure = known.figure.saturating_add(key.figure),
            None => joined.push(key.clone()),
        }
    }
    joined.retain(|key| viewer.may_see(key.db, &key.name));
    joined.sort_by_key(|key| std::cmp::Reverse(key.figure));
    joined.iter().take(ROWS_MAX).map(|key| Key { db: key.db, name: text(&key.name), figure: key.figure }).collect()
}

#[derive(Serialize)]
struct Index {
    name: String,
    documents: u64,
    bytes: u64,
    segments: u64,
    backlog: u64,
    is_filling: bool,
}

/// The rows of the indexes. An overview lacks their prefixes, so only a user that may see all indexes gets any.
fn indexes(overview: Option<&Overview>, viewer: &Viewer) -> Vec<Index> {
    overview.filter(|_| viewer.sees_all_indexes()).into_iter().flat_map(|it| &it.indexes).map(index).collect()
}

fn index(overview: &IndexOverview) -> Index {
    let IndexOverview { documents, bytes, segments, backlog, is_filling, .. } = *overview;
    Index { name: text(&overview.name), documents, bytes, segments, backlog, is_filling }
}
