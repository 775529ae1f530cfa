//! The status of a node for monitoring. Plain data; as JSON it is `/status`.

use std::collections::BTreeSet;

use dstore_client::placement::PlacementSummary;
use dstore_config::identity::node_text;
use dstore_driver::DriverStatus;
use dstore_node::{
    CertificateExpiry, Databases, IndexOverview, METADATA_RANGE, MemberStatus, NodeStatus, RangeStatus, SYSTEM_RANGE,
    TransactionStatus, UpgradeState,
};
use dstore_resp::Kind;
use dstore_rpc::NodeId;
use dstore_storage::PowerHistogram;
use serde::Serialize;

/// A node that is at most this many entries behind is ready for clients: it catches up within a heartbeat.
const BEHIND_MAX: u64 = 1000;

/// The status of a node at one moment.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Snapshot {
    /// Version of the binary.
    pub version: &'static str,
    /// The cluster's feature level.
    pub feature_level: u32,
    /// Whether an upgrade is not final yet.
    pub upgrade_open: bool,
    /// The cluster's id: 32 hexadecimal digits.
    pub cluster: String,
    /// The node's id: 16 hexadecimal digits.
    pub node: String,
    /// Number of the current start.
    pub incarnation: u64,
    /// Seconds since the start.
    pub uptime_s: u64,
    /// The fatal error, if there is one.
    pub fatal: Option<String>,
    /// Whether it is being removed from its cluster: it disconnects its clients and stops soon.
    pub leaving: bool,
    /// Whether it admits no new clients, because no leader has confirmed its users.
    pub users_unconfirmed: bool,
    /// Whether it reaches too few leaders to serve clients.
    pub cut_off: bool,
    /// Connected clients.
    pub clients: u64,
    /// Client requests that wait for a leader.
    pub requests_held: u64,
    /// Clients closed since the start because all together used too much memory.
    pub clients_closed_total: u64,
    /// TLS handshakes of clients that failed since the start.
    pub tls_handshakes_failed_total: u64,
    /// When the node's TLS certificate expires, in seconds since 1970; none without TLS.
    pub tls_certificate_expires_at: Option<u64>,
    /// The same for all its certificates.
    #[serde(skip)]
    pub certificates: CertificateExpiry,
    /// The age of the last complete backup; none if the cluster knows of none.
    pub backup_age_s: Option<u64>,
    /// The number of reported gaps in the archive.
    pub archive_gaps: u64,
    /// The time since the last of these has ended.
    pub archive_gap_age_s: Option<u64>,
    /// The time since the last reported end of the archive; none if the cluster knows of none.
    pub archive_age_s: Option<u64>,
    /// The archives, and the log that the node keeps for them.
    #[serde(skip)]
    pub backups: dstore_node::BackupStatus,
    /// Clients accepted since the start.
    pub connections_total: u64,
    /// Commands executed since the start, including those inside EXEC.
    pub commands_total: u64,
    /// Error replies since the start.
    pub errors_total: u64,
    /// Expired keys removed since the start.
    pub expired_keys_total: u64,
    /// The cluster's receipts of KV.ONCE.
    pub receipts: u64,
    /// Their size.
    pub receipts_bytes: u64,
    /// Their budget; 0 for none.
    pub receipts_limit_bytes: u64,
    /// Requests that their receipts have answered since the start.
    pub receipts_replayed_total: u64,
    /// Batches and sweeps that had to wait for data to be read into memory.
    pub rehearsals_total: u64,
    /// Log entries proposed since the start.
    pub entries_total: u64,
    /// Total size of their payloads in bytes.
    pub entry_bytes_total: u64,
    /// Microseconds from a command's arrival to its reply, by the number of its kind.
    #[serde(skip)]
    pub command_us: [PowerHistogram; Kind::ALL.len()],
    /// Microseconds from the proposal of log entries to their commit.
    #[serde(skip)]
    pub commit_us: PowerHistogram,
    /// Microseconds of each sync of the log.
    #[serde(skip)]
    pub sync_us: PowerHistogram,
    /// The part of their sum for which the log's writer waited for a processor.
    #[serde(skip)]
    pub sync_run_delay_us: u64,
    /// Transactions across ranges; none if the key space is not cut.
    #[serde(skip)]
    pub transactions: Option<TransactionStatus>,
    /// Splits that the node has applied.
    pub splits_total: u64,
    /// Merges that the node has applied.
    pub merges_total: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// The sizes, limits and counters of the cluster's databases.
    #[serde(skip)]
    pub databases: Databases,
    /// The cluster's first indexes by name.
    #[serde(skip)]
    pub indexes: Vec<IndexOverview>,
    /// The memory that the cache of segments uses.
    #[serde(skip)]
    pub segment_cache_bytes: u64,
    /// Sections of indexes that the node has found damaged or wrong.
    #[serde(skip)]
    pub sections_rebuilt_total: u64,
    /// Resident memory of the process in bytes.
    pub resident_bytes: u64,
    /// How much of the data the cache of records has: `loading`, `all` or `part`.
    pub data_in_cache: &'static str,
    /// Memory that the cache of records uses.
    pub cache_used_bytes: u64,
    /// Memory that it may use now.
    pub cache_limit_bytes: u64,
    /// Processor time in user mode since the start, in microseconds.
    pub cpu_user_us: u64,
    /// Processor time in the kernel since the start, in microseconds.
    pub cpu_system_us: u64,
    /// Size of the log on disk in bytes.
    pub log_bytes: u64,
    /// Number of entries in the log.
    pub log_entries: u64,
    /// Free disk space as a level: `ample`, `low` or `critical`.
    pub disk_space: String,
    /// Free disk space in bytes, once measured.
    pub disk_free_bytes: Option<u64>,
    /// Whether disk writes are stalled.
    pub disk_stalled: bool,
    /// Whether they are stalled because the log's writer gets no processor.
    pub log_writer_starved: bool,
    /// Why the node refuses writes that grow the data, if it leads user data and does so.
    pub growth_refused: Option<String>,
    /// The ranges with a replica on the node. Readiness depends on those with user data.
    pub ranges: Vec<RangeSnapshot>,
    /// The nodes of the cluster.
    pub members: Vec<MemberSnapshot>,
    /// Balance, moves and missing copies in the whole cluster; none at feature level 20 without sharding.
    pub placement: Option<PlacementSummary>,
}

/// The state of a range's replica at one moment.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RangeSnapshot {
    /// The range's id.
    pub range: u64,
    /// Whether it holds user data.
    pub is_user: bool,
    /// Whether the node's clients depend on it. They do not while it arrives or leaves.
    pub is_in_use: bool,
    /// `active`, `splitting`, `merging` or `no-leader`.
    pub state: &'static str,
    /// The keys of clients in it; none for the system range and the library.
    pub keys: Option<u64>,
    /// Their size as `maxmemory` counts it, if the replica knows it.
    pub bytes: Option<u64>,
    /// The role of the replica: `leader`, `follower` or `candidate`.
    pub role: &'static str,
    /// Its term.
    pub term: u64,
    /// The leader's id, if known: 16 hexadecimal digits.
    pub leader: Option<String>,
    /// The commit index, as far as this node knows.
    pub commit: u64,
    /// The last applied entry.
    pub applied: u64,
    /// The last entry of its log.
    pub last: u64,
    /// The last log entry that is durable on this node.
    pub durable: u64,
    /// The entry before the first one of the log.
    pub log_begin: u64,
    /// The ids of the members whose replicas were found to differ.
    pub replicas_differing: Vec<String>,
    /// The ids of the members that vote.
    pub voters: Vec<String>,
    /// On the leader: those of them that have yet to catch up.
    pub voters_behind: Vec<String>,
}

/// A node of the cluster, as this node knows it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberSnapshot {
    /// The node's id: 16 hexadecimal digits.
    pub node: String,
    /// Its address for peers.
    pub peer_address: String,
    /// Its address for clients, if known.
    pub client_address: String,
    /// Whether this node is connected to it; true for itself.
    pub connected: bool,
    /// Whether it is being removed.
    pub leaving: bool,
}

impl Snapshot {
    /// The snapshot for a node's status. `version` is the version of the program.
    pub fn of(driver: &DriverStatus, version: &'static str) -> Snapshot {
        // It is served without a password.
        let mut placement = driver.placement.as_ref().map(PlacementSummary::from_overview);
        placement.iter_mut().for_each(|placement| placement.crossings.hide_keys(|_, _| false));
        let own = Snapshot {
            version,
            cluster: driver.identity.cluster.to_string(),
            node: node_text(driver.identity.node),
            incarnation: dstore_node::start_count(driver.identity.incarnation.0),
            uptime_s: driver.uptime.as_secs(),
            fatal: driver.fatal.clone(),
            clients_closed_total: driver.clients_closed,
            tls_handshakes_failed_total: driver.handshakes_failed,
            placement,
            ..Snapshot::default()
        };
        match &driver.core {
            Ok(status) => {
                let members = status.members.iter().map(|member| member_of(driver, member)).collect();
                Snapshot { members, ..with_status(own, status) }
            }
            Err(error) => Snapshot { fatal: own.fatal.or_else(|| Some(error.to_string())), ..own },
        }
    }

    /// Whether the process works.
    ///
    /// # Errors
    ///
    /// The reason if it does not.
    pub(crate) fn health(&self) -> Result<(), String> {
        match &self.fatal {
            Some(why) => Err(format!("stopping: {why}")),
            None => Ok(()),
        }
    }

    /// Whether clients may connect here: a range with keys has a leader, and this node has caught up in all that it uses.
    /// One range without a leader must not take every node out of service.
    ///
    /// # Errors
    ///
    /// The reason if they may not.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        self.health()?;
        if self.leaving {
            return Err("this node is being removed from its cluster".to_owned());
        }
        if self.feature_level < dstore_node::LEVEL_MIN {
            return Err("the cluster migrates its data to this version".to_owned());
        }
        let range = self.user_ranges().next().ok_or("there is no range of user data yet")?;
        let knows_leaders = self.placement.as_ref().is_some_and(|it| it.ranges_leaderless < it.ranges);
        let mut with_keys = self.user_ranges().filter(|range| range.range != METADATA_RANGE.0);
        if !knows_leaders && with_keys.all(|range| range.leader.is_none()) {
            return Err(format!("no leader is known in term {}", range.term));
        }
        if self.cut_off {
            return Err("this node is cut off: it reaches too few leaders of ranges".to_owned());
        }
        let used = self.user_ranges().filter(|range| range.is_in_use);
        let behind = used.map(|range| range.commit.saturating_sub(range.applied)).max().unwrap_or(0);
        if behind > BEHIND_MAX {
            return Err(format!("{behind} entries are still to be applied"));
        }
        if self.users_unconfirmed {
            return Err("no leader has confirmed this node's users".to_owned());
        }
        Ok(())
    }
}

impl Snapshot {
    /// The ranges with user data.
    pub(crate) fn user_ranges(&self) -> impl Iterator<Item = &RangeSnapshot> {
        self.ranges.iter().filter(|range| range.is_user)
    }

    /// Warnings about a node that is ready.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if self.log_writer_starved {
            remarks.push("the log's writer lacks processor time".to_owned());
        } else if self.disk_stalled {
            remarks.push("the disk does not respond".to_owned());
        }
        if !matches!(&*self.disk_space, "" | "ample") {
            let free = self.disk_free_bytes.map(|bytes| format!(", {} MiB are free", bytes >> 20)).unwrap_or_default();
            remarks.push(format!("room on the disk is {}{free}", self.disk_space));
        }
        remarks.extend(self.growth_refused.as_ref().map(|why| format!("writes that add data are refused: {why}")));
        if self.transactions.is_some() {
            let here = self.user_ranges().filter(|range| range.is_in_use && range.leader.is_none());
            let anywhere = self.placement.iter().flat_map(|it| &it.notable).filter(|range| !range.has_leader);
            let leaderless =
                BTreeSet::from_iter(here.map(|range| range.range).chain(anywhere.map(|range| range.range)));
            remarks.extend(leaderless.iter().map(|range| format!("no leader of range {range} is known")));
        }
        remarks
    }
}

fn member_of(driver: &DriverStatus, member: &MemberStatus) -> MemberSnapshot {
    let node = NodeId(member.node);
    MemberSnapshot {
        node: node_text(node),
        peer_address: member.peer_address.clone(),
        client_address: member.client_address.clone(),
        connected: node == driver.identity.node || driver.connected.contains(&node),
        leaving: member.is_leaving,
    }
}

fn with_status(own: Snapshot, status: &NodeStatus) -> Snapshot {
    let NodeStatus { stats, usage, log, cache, .. } = status;
    Snapshot {
        feature_level: status.upgrade.level,
        upgrade_open: status.upgrade.state() != UpgradeState::None,
        leaving: status.is_leaving,
        users_unconfirmed: status.are_users_unconfirmed,
        cut_off: status.is_cut_off,
        tls_certificate_expires_at: status.certificates.node_s,
        certificates: status.certificates,
        backup_age_s: status.backup_ages.backup_s,
        archive_gaps: status.backup_ages.gaps.as_ref().map_or(0, |gaps| gaps.count),
        archive_gap_age_s: status.backup_ages.gap_s,
        archive_age_s: status.backup_ages.archive_s,
        backups: status.backups.clone(),
        clients: status.clients as u64,
        requests_held: status.requests_held as u64,
        connections_total: stats.connections,
        commands_total: stats.commands,
        errors_total: stats.errors,
        expired_keys_total: stats.expired_keys,
        receipts: status.receipts.count,
        receipts_bytes: status.receipts.bytes,
        receipts_limit_bytes: status.receipts_bytes_max,
        receipts_replayed_total: stats.replays,
        rehearsals_total: stats.rehearsals,
        entries_total: stats.entries,
        entry_bytes_total: stats.entry_bytes,
        command_us: status.command_us,
        commit_us: status.commit_us,
        sync_us: log.sync_us,
        sync_run_delay_us: log.sync_run_delay_us,
        transactions: status.transactions,
        splits_total: status.stats.splits,
        merges_total: status.stats.merges,
        keys: status.keys.total(),
        databases: status.databases.clone(),
        indexes: status.indexes.clone(),
        segment_cache_bytes: status.segment_cache_bytes,
        sections_rebuilt_total: status.stats.sections_rebuilt,
        resident_bytes: usage.resident_bytes,
        data_in_cache: cache.data.name(),
        cache_used_bytes: cache.bytes,
        cache_limit_bytes: cache.bytes_max,
        cpu_user_us: usage.user_us,
        cpu_system_us: usage.system_us,
        log_bytes: log.bytes,
        log_entries: log.entries,
        disk_space: status.disk.space.to_string(),
        disk_free_bytes: status.disk.free_bytes,
        disk_stalled: status.disk.stalled,
        log_writer_starved: status.disk.is_writer_starved,
        growth_refused: status.disk.refuses.clone(),
        ranges: status.ranges.iter().map(range).collect(),
        ..own
    }
}

fn range(range: &RangeStatus) -> RangeSnapshot {
    let is_behind = |matched: u64| matched < range.begin.max(range.commit.saturating_sub(BEHIND_MAX)).max(1);
    let behind = range.matched.iter().filter(|(node, matched)| range.voters.contains(node) && is_behind(*matched));
    RangeSnapshot {
        range: range.range.0,
        is_user: range.range != SYSTEM_RANGE,
        is_in_use: range.is_in_use,
        state: range.state.name(),
        keys: range.share.as_ref().map(|share| share.keys),
        bytes: range.share.as_ref().and_then(|share| share.bytes),
        role: range.role,
        term: range.term,
        leader: range.leader.map(|leader| node_text(NodeId(leader))),
        commit: range.commit,
        applied: range.applied,
        last: range.last,
        durable: range.durable,
        log_begin: range.begin,
        replicas_differing: range.suspects.iter().map(|node| node_text(NodeId(*node))).collect(),
        voters: range.voters.iter().map(|node| node_text(NodeId(*node))).collect(),
        voters_behind: behind.map(|(node, _)| node_text(NodeId(*node))).collect(),
    }
}

fn sample_databases() -> Databases {
    let quota = |bytes, bytes_max, policy: &str| dstore_node::QuotaOverview {
        bytes: Some(bytes),
        bytes_max,
        policy: policy.to_owned(),
        is_full: false,
    };
    let counts = |hits| dstore_node::DatabaseCounts { hits, misses: 2, evicted: 5, evicted_in_use: 1, expired: 4 };
    let database = |db, quota: dstore_node::QuotaOverview| dstore_node::DatabaseOverview {
        db,
        keys: 3,
        expiring_keys: 1,
        bytes: quota.bytes,
        quota,
        is_shared: db == 0,
        counts: counts(70),
        own_counts: counts(7),
        evicts_keys_in_use: false,
    };
    let shared = quota(90, 1000, "noeviction");
    let used = vec![database(0, shared.clone()), database(1, quota(400, 500, "allkeys-lru"))];
    Databases { used, shared }
}

/// A healthy node.
pub fn sample() -> Snapshot {
    let range = |range, is_user| RangeSnapshot {
        range,
        is_user,
        is_in_use: true,
        state: "active",
        keys: is_user.then_some(3),
        bytes: is_user.then_some(90),
        role: "follower",
        term: 7,
        leader: Some("0000000000000002".to_owned()),
        commit: 5000,
        applied: 4990,
        last: 5001,
        durable: 5000,
        log_begin: 10,
        replicas_differing: Vec::new(),
        voters: (1..=3).map(|node| node_text(NodeId(node))).collect(),
        voters_behind: Vec::new(),
    };
    let member = |node: u64| MemberSnapshot {
        node: format!("{node:016x}"),
        peer_address: format!("10.0.0.{node}:7379"),
        client_address: format!("10.0.0.{node}:6379"),
        connected: node != 3,
        leaving: false,
    };
    let mut command_us = [PowerHistogram::default(); Kind::ALL.len()];
    [20, 90, 3_000, 40_000_000].into_iter().for_each(|us| command_us[Kind::Write as usize].record(us));
    Snapshot {
        command_us,
        databases: sample_databases(),
        indexes: vec![IndexOverview { name: "idx:\"a\"\n".into(), documents: 5, ..IndexOverview::default() }],
        version: "0.1.0",
        feature_level: 20,
        upgrade_open: true,
        cluster: "9f0c2b7a51d84e63a7c1e05d2f3b8846".to_owned(),
        node: "0000000000000001".to_owned(),
        incarnation: 3,
        commands_total: 12,
        transactions: Some(TransactionStatus::default()),
        tls_certificate_expires_at: Some(1_798_761_599),
        certificates: CertificateExpiry { node_s: Some(1_798_761_599), chain_s: None, ca_s: Some(1_898_761_599) },
        backup_age_s: Some(3600),
        archive_gaps: 1,
        archive_gap_age_s: Some(7200),
        archive_age_s: Some(12),
        backups: sample_backups(),
        cpu_user_us: 1_500_000,
        disk_space: "ample".to_owned(),
        disk_free_bytes: Some(5 << 30),
        ranges: vec![range(0, false), range(1, true)],
        members: vec![member(1), member(2), member(3)],
        placement: Some(PlacementSummary::default()),
        ..Snapshot::default()
    }
}

/// An archive that fails, and whose position the node has given up.
fn sample_backups() -> dstore_node::BackupStatus {
    let given_up = Some(dstore_node::GivenUp { since_ms: 1_798_761_000_000, why: "it is full", position_ms: 1 });
    let mut archive = dstore_node::ArchiveStatus { target: "/b".to_owned(), given_up, ..Default::default() };
    (archive.state.earliest_ms, archive.state.failure) = (1_798_000_000_000, "it is away".to_owned());
    dstore_node::BackupStatus {
        backup_to: Some("/b".to_owned()),
        archives: vec![archive],
        log: Some(dstore_node::ArchiveLogUse { left_s: Some(60), ..Default::default() }),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_in_order_has_no_remarks_and_one_with_a_bad_disk_has_some() {
        assert_eq!(sample().remarks(), Vec::<String>::new());
        let short = Snapshot {
            disk_space: "low".to_owned(),
            disk_stalled: true,
            growth_refused: Some("the disk of node 1 is nearly full".to_owned()),
            ..sample()
        };
        let expected = [
            "the disk does not respond",
            "room on the disk is low, 5120 MiB are free",
            "writes that add data are refused: the disk of node 1 is nearly full",
        ];
        assert_eq!((short.remarks(), short.readiness()), (expected.map(str::to_owned).to_vec(), Ok(())));
        let starved = Snapshot { disk_stalled: true, log_writer_starved: true, ..sample() };
        assert_eq!(starved.remarks(), ["the log's writer lacks processor time"]);
    }

    #[test]
    fn a_node_is_ready_when_it_knows_a_leader_and_has_caught_up() {
        assert_eq!(sample().readiness(), Ok(()));
        let with = |change: fn(&mut Snapshot)| {
            let mut snapshot = sample();
            change(&mut snapshot);
            snapshot.readiness()
        };
        assert_eq!(with(|it| it.ranges[0].leader = None), Ok(()), "another range");
        assert_eq!(with(|it| it.ranges[1].leader = None), Err("no leader is known in term 7".to_owned()));
        assert!(with(|it| it.ranges[1].range = METADATA_RANGE.0).is_err(), "the metadata range serves no key");
        assert_eq!(with(|it| it.ranges[1].applied = 3999), Err("1001 entries are still to be applied".to_owned()));
        assert_eq!(with(|it| (it.ranges[1].applied, it.ranges[1].is_in_use) = (0, false)), Ok(()), "it arrives");
        assert!(with(|it| it.cut_off = true).is_err_and(|why| why.contains("cut off")), "it remembers a leader");
        assert_eq!(with(|it| it.ranges.truncate(1)), Err("there is no range of user data yet".to_owned()));
        assert!(with(|it| it.users_unconfirmed = true).is_err_and(|why| why.contains("users")));
        assert_eq!(with(|it| it.fatal = Some("disk".to_owned())), Err("stopping: disk".to_owned()));
    }
}
