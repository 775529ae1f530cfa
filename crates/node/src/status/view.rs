//! [`NodeView`]: a read-only view of a node without its gateway. It answers the gateway's questions, and collects the status.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use dstore_gateway::{ClientStats, ClusterNode, LocalNode, Lookups, MetadataContact, Replication, Witness};
use dstore_kv::Shared;
use dstore_raft::{NodeId, Role};
use dstore_range::{Range, RangeCounts, SYSTEM_RANGE};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::layout::library::{self, Table};
use dstore_storage::{Engine, LogIndex, PowerHistogram, RangeId, Reader};
use dstore_wire::Now;
use dstore_wire::channels::RangeTold;
use dstore_wire::messages::{Awaited, NodeRecord};
use dstore_wire::placement::Reason;

use super::backups::{BackupStatus, backup_to};
use super::databases::Databases;
use super::ranges::{RangeState, share};
use super::totals::Totals;
use super::{MemberStatus, NodeStatus, Part, RangeStatus, Stats, expires, info, transactions};
use crate::cluster::membership::reachable;
use crate::cluster::store::Store;
use crate::cluster::time_reset;
use crate::cluster::{Controller, backup_times};
use crate::host::Process;
use crate::metadata::USER_RANGE;
use crate::ranges::{Ranges, reporting};
use crate::{NodeError, users};

/// See the [module](self). One is built for each request, so it stays small.
pub(crate) struct NodeView<'a, E> {
    pub(crate) ranges: &'a Ranges<E>,
    pub(crate) cluster: &'a Controller,
    pub(crate) process: &'a Process,
}

impl<E: Engine> LocalNode for NodeView<'_, E> {
    fn describe(&self, now: Now, command: CommandId, args: &[Bytes], clients: &ClientStats<'_>) -> Reply {
        let reply = match command {
            CommandId::Info => info::info(self, now, args, clients),
            _ => info::memory(self, now, command, clients),
        };
        reply.unwrap_or_else(|error| {
            let reply = Reply::error(format!("ERR the data cannot be read: {error}"));
            self.process.fail(error);
            reply
        })
    }

    fn refuses(&self, range: RangeId, command: &CommandSpec, db: u8) -> Option<String> {
        let metadata = self.ranges.metadata_range()?;
        self.ranges.local(range).unwrap_or(metadata).out_of_space_error(command, db, metadata)
    }

    fn feature_level(&self) -> u32 {
        self.cluster.level()
    }

    fn stale_series(&self) -> Option<&dstore_kv::StaleSeries> {
        Some(&self.ranges.resources().pool.stale_series)
    }

    fn cluster_nodes(&self, on_tls_port: bool) -> Vec<ClusterNode> {
        let leader = self.ranges.leader(USER_RANGE).map(|leader| leader.0);
        let own = self.cluster.registry().own();
        let neighbour = |record: &NodeRecord| {
            let record = if record.node == own.node { own } else { record };
            // For this node, the address that a client has reached is better than that for peers, unless that is a name.
            let is_useful = record.node != own.node || has_public_name(&own.peer_address);
            let peer_address = if is_useful { &*record.peer_address } else { "" };
            let client_address = reachable(record.address_for_client(on_tls_port), peer_address);
            ClusterNode { node: record.node, client_address, leads: leader == Some(record.node) }
        };
        self.cluster.registry().members().map(neighbour).collect()
    }

    fn shared(&self) -> Shared {
        self.ranges.metadata_range().map_or_else(Shared::default, |replica| replica.cluster_settings().clone())
    }

    fn user_changes(&self) -> Option<u64> {
        let replica = self.ranges.metadata_range()?;
        (replica.applied_state().position.index > LogIndex(0)).then(|| replica.cluster_settings().user_changes)
    }

    fn logged_shared(&self) -> Shared {
        users::logged(self.ranges).unwrap_or_else(|error| {
            self.process.fail(error);
            self.shared()
        })
    }

    fn metadata_contact(&self, now: Now) -> Option<MetadataContact> {
        users::metadata_contact(now.mono, self.ranges)
    }

    fn has_metadata_entry(&self, index: LogIndex) -> bool {
        self.ranges.metadata_range().is_some_and(|metadata| metadata.has_caught_up(index))
    }

    fn users_witness(&self, now: Now, attempt: usize) -> Option<Witness> {
        users::witness(now.mono, self.ranges, attempt)
    }

    fn vouch_for_users(&self, now: Now, range: RangeId) -> Option<u64> {
        users::vouch(now.mono, self.ranges, range)
    }

    fn replication(&self, range: RangeId) -> Replication {
        let served = self.ranges.get(range).filter(|replica| replica.serving_term().is_some());
        let (voters, last) = match (served.or(self.ranges.local(range)), self.ranges.reports().get(range)) {
            (Some(replica), _) => {
                (replica.status().members.voters().iter().map(|node| node.0).collect(), replica.status().last.index.0)
            }
            (None, Some(reported)) => (reported.report.voters.clone(), reported.report.index),
            (None, None) => (Vec::new(), 0),
        };
        let matched = served.map(|replica| replica.raft_status().peers.iter().map(|peer| peer.matched.0).collect());
        Replication { majority: voters.len() as u64 / 2, voters, last, matched }
    }

    fn lacking_figures(&self) -> BTreeMap<RangeId, u64> {
        let known = self.ranges.reports().iter().map(|reported| RangeId(reported.report.range));
        let remote = known.filter(|range| self.ranges.up_to_date(*range).is_none());
        let has_limit = self.ranges.metadata_range().is_some_and(|it| it.cluster_settings().has_limit());
        let with_leader = |range| Some((range, self.ranges.leader(range).filter(|it| *it != self.ranges.me())?.0));
        remote.chain(self.ranges.key_space().measured_range().filter(|_| has_limit)).filter_map(with_leader).collect()
    }

    fn figures(&self, now: Now, ranges: &[u64], with_expires: bool) -> Vec<RangeTold> {
        let mut budget = expires::Budget::for_ranges(ranges.len());
        let served = self.ranges.locals().filter(|it| it.serving_term().is_some() && ranges.contains(&it.id().0));
        let tell = |replica: &Range<E>| {
            let Replication { last, matched, .. } = self.replication(replica.id());
            let expires = with_expires.then(|| expires::count(now, self.ranges.engine(), replica, &mut budget));
            let expires = expires.transpose().map_err(|error| self.process.fail(error)).ok()?.unwrap_or_default();
            let bytes = replica.status().data_bytes().unwrap_or(0);
            let database_bytes = replica.status().database_bytes.map(|bytes| bytes.values().into()).unwrap_or_default();
            Some(RangeTold { range: replica.id().0, last, matched: matched?, bytes, expires, database_bytes })
        };
        served.filter_map(tell).collect()
    }

    fn declares_no_writes(&self, command: CommandId, code: &[u8]) -> bool {
        dstore_kv::declares_no_writes(command, code, |key| {
            self.ranges.engine().get(key).map_err(|error| self.process.fail(error.into())).ok()?
        })
    }

    fn may_have_scripts(&self) -> bool {
        let has_any = |table| {
            let found = crate::metadata::scan(self.ranges.engine(), library::span(table), 1, |_, _| Some(()));
            found.map_err(|error| self.process.fail(error.into())).is_ok_and(|found| !found.is_empty())
        };
        // Scripts are stored with the ranges, so a node without a replica does not know.
        self.ranges.user_ranges().next().is_none() || has_any(Table::Scripts) || has_any(Table::Functions)
    }

    fn long_work(&self) -> Vec<&dstore_wire::Batch> {
        self.ranges.user_ranges().flat_map(|range| range.background_batches()).collect()
    }

    fn working_on(&self, now: Now, awaited: &Awaited) -> Awaited {
        let replica = self.ranges.get(RangeId(awaited.range));
        replica.map(|replica| replica.batches_in_progress(now, self.ranges.me(), awaited)).unwrap_or_default()
    }

    fn last_backup_ms(&self) -> Option<u64> {
        backup_to(self.ranges)?;
        backup_times::read(self.ranges).map(|times| times.backup_ms).map_err(|error| self.process.fail(error)).ok()
    }

    fn agreed_date_ms(&self, now: Now) -> u64 {
        let system = self.ranges.status(SYSTEM_RANGE);
        system.map_or(now.wall_ms(), |system| system.verdict.corrected_wall_clock_ms(now, system.applied.stamp))
    }

    fn processor_us(&self) -> [u64; 2] {
        let usage = self.process.host().usage();
        [usage.user_us, usage.system_us]
    }
}

/// Whether the host of an address is a name that other machines may know.
fn has_public_name(address: &str) -> bool {
    address.parse::<SocketAddr>().is_err() && !address.starts_with("localhost:")
}

impl<E: Engine> NodeView<'_, E> {
    /// The node's current status, without its clients.
    pub(crate) fn status(
        &self,
        dispatcher: &dstore_dispatch::Dispatcher,
        now: Now,
        lookups: &Lookups,
        totals: &Totals,
    ) -> Result<NodeStatus, NodeError> {
        let registry = self.cluster.registry();
        let belongs = |record: &&NodeRecord| {
            let id = record.id();
            !record.is_removed() || self.current_replicas().any(|replica| replica.status().members.is_member(id))
        };
        let members = registry.all().filter(belongs).map(|record| self.member_status(record)).collect();
        let removed = registry.all().filter(|record| !belongs(record)).map(|record| record.node).collect();
        let (mut stats, mut commit_us) = (Stats::default(), PowerHistogram::default());
        for replica in self.ranges.iter() {
            let RangeCounts { entries, entry_bytes, prefetches, checks, checks_failed, sections_rebuilt } =
                replica.status().counts;
            commit_us.add(replica.status().commit_us);
            stats.entries += entries;
            stats.entry_bytes += entry_bytes;
            stats.rehearsals += prefetches;
            stats.checks += checks;
            stats.checks_failed += checks_failed;
            stats.sections_rebuilt += sections_rebuilt;
        }
        let removals = self.ranges.resources().pool.removed_key_counts().clone();
        (stats.expired_keys, stats.evicted_keys) = (removals.expired.total(), removals.evicted.total());
        (stats.splits, stats.merges) = self.ranges.splits_and_merges();
        let backup_times = backup_times::read(self.ranges)?;
        let mut limits = self.ranges.resources().limits.commands.clone();
        dstore_gateway::LocalNode::shared(self).tuning.apply(&mut limits);
        Ok(NodeStatus {
            receipts: self.ranges.resources().pool.receipts.get(),
            receipts_bytes_max: limits.receipts_bytes_max,
            cluster: self.ranges.resources().identity.cluster,
            node: self.ranges.me().0,
            ranges: self.ranges.iter().map(|replica| self.range_status(replica)).collect::<Result<_, _>>()?,
            members,
            removed,
            requests_held: 0,
            is_cut_off: false,
            clients: 0,
            is_leaving: self.cluster.membership.is_leaving(),
            are_users_unconfirmed: false,
            keys: totals.keys.clone(),
            databases: Databases::of(self, now.mono, totals, lookups),
            indexes: self.cluster.database_reports.indexes(self.ranges.me(), reporting::led_indexes(self.ranges)),
            stats,
            transactions: transactions::status(self, dispatcher),
            command_us: Default::default(),
            commit_us,
            usage: self.process.host().usage(),
            cache: self.ranges.engine().cache_status(),
            segment_cache_bytes: self.ranges.resources().pool.segments.used_bytes() as u64,
            disk: self.cluster.health.disk_status(),
            is_unconfirmed_copy: self.cluster.rollback.is_unconfirmed_copy(),
            time_ahead_ms: self.time_ahead_ms(now),
            backups: BackupStatus::of(self.ranges, &backup_times),
            backup_ages: backup_times.ages(now.wall_ms()),
            certificates: self.process.host().certificates(),
            log: self.process.host().log(),
            upgrade: self.cluster.level.status(now, self.ranges.limits()),
        })
    }

    /// By how much the replicas in use are ahead of the date. The system range has no deadlines.
    fn time_ahead_ms(&self, now: Now) -> u64 {
        let in_use = self.ranges.statuses().filter(|it| it.id != SYSTEM_RANGE && Store::is_in_use(self.ranges, it.id));
        in_use.map(|replica| time_reset::time_of(now, &replica, self.ranges.limits()).ahead_ms).max().unwrap_or(0)
    }

    /// The replicas whose lists of members are up to date.
    fn current_replicas(&self) -> impl Iterator<Item = &Range<E>> {
        self.ranges.get(SYSTEM_RANGE).into_iter().chain(self.ranges.locals())
    }

    /// Whether a node votes in the ranges of which this one has no current replica, as their leaders report. It need not vote in a range
    /// that an operator has placed without it.
    fn votes_in_ranges_elsewhere(&self, node: NodeId) -> bool {
        let mut elsewhere = self.ranges.known().filter(|id| self.current_replicas().all(|replica| replica.id() != *id));
        elsewhere.all(|id| {
            let assignment = self.ranges.descriptors().assignment(id);
            self.ranges.reports().get(id).is_some_and(|it| it.report.voters.contains(&node.0))
                || assignment.is_some_and(|it| it.reason() == Reason::Operator && !it.has(node))
        })
    }

    fn member_status(&self, record: &NodeRecord) -> MemberStatus {
        let id = record.id();
        let nodes = self.cluster.registry().members().count();
        let holds_all = !self.ranges.has_cuts()
            || self.ranges.descriptors().policy.as_ref().is_none_or(|policy| nodes <= policy.replicas as usize);
        // A range that was moved by hand gets no further copy for a while. It needs none if it survives as many failures without.
        let does_without = |replica: &Range<E>| {
            self.ranges.descriptors().assignment(replica.id()).is_some_and(|it| {
                let settled =
                    it.voters.iter().filter(|voter| replica.status().members.is_settled_voter(NodeId(**voter)));
                it.reason() == Reason::Operator && !it.has(id) && settled.count().div_ceil(2) >= nodes.div_ceil(2)
            })
        };
        let mut shared = self
            .current_replicas()
            .filter(|replica| (holds_all && !does_without(replica)) || self.ranges.is_everywhere(replica.id()));
        // Only then can the others do without the voters that there were before.
        let votes = shared.all(|replica| replica.status().members.is_settled_voter(id))
            && (!holds_all || self.votes_in_ranges_elsewhere(id));
        // The target of a move is not behind.
        let is_behind = |range| {
            self.ranges.is_everywhere(range) || self.ranges.status(range).is_some_and(|it| it.members.is_voter(id))
        };
        let part = match self.ranges.metadata_range().map(|replica| replica.status().members.is_member(id)) {
            Some(true) if votes => Part::Voter,
            Some(true) => Part::Learner,
            _ => Part::None,
        };
        let mut sending = self.cluster.snapshots.sending();
        MemberStatus {
            node: record.node,
            peer_address: record.peer_address.clone(),
            client_address: record.address_for_client(false).to_owned(),
            version: record.version.clone(),
            part,
            is_receiving_snapshot: sending.any(|(range, to)| range != SYSTEM_RANGE && to == id && is_behind(range)),
            is_leaving: self.ranges.descriptors().is_leaving(record),
        }
    }

    fn range_status(&self, replica: &Range<E>) -> Result<RangeStatus, NodeError> {
        let status = replica.raft_status();
        Ok(RangeStatus {
            range: replica.id(),
            role: match status.role {
                Role::Leader => "leader",
                Role::Follower => "follower",
                Role::PreCandidate | Role::Candidate => "candidate",
            },
            term: status.term.0,
            leader: status.leader.map(|leader| leader.0),
            is_serving: replica.serving_term().is_some(),
            is_in_use: self.ranges.local(replica.id()).is_some(),
            commit: status.commit.0,
            applied: replica.applied_state().position.index.0,
            last: status.last.index.0,
            durable: status.durable.0,
            begin: status.base.index.0,
            matched: status.peers.iter().map(|peer| (peer.id.0, peer.matched.0)).collect(),
            check: replica.status().check.cloned(),
            suspects: replica.suspect_replicas()?.into_iter().collect(),
            share: share(replica, self.ranges)?,
            replicas: replica.status().members.members().into_iter().map(|node| node.0).collect(),
            voters: replica.status().members.voters().iter().map(|node| node.0).collect(),
            state: RangeState::of(replica.descriptor(), replica.leader().is_some()),
        })
    }
}
