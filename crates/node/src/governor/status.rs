//! The status of a node, for operators.

use dstore_raft::Role;
use dstore_range::{Range, RangeCounts, SYSTEM_RANGE};
use dstore_storage::{Engine, PowerHistogram};
use dstore_wire::DATABASES;
use dstore_wire::messages::NodeRecord;

use super::Governor;
use crate::NodeError;
use crate::status::{MemberStatus, NodeStatus, Part, RangeStatus, Stats};

impl<E: Engine> Governor<E> {
    /// The node's current status, without its clients.
    pub(crate) fn status(&self) -> Result<NodeStatus, NodeError> {
        let belongs = |record: &&NodeRecord| {
            let id = dstore_raft::NodeId(record.node);
            !record.is_removed() || self.ranges.iter().any(|here| here.members().is_member(id))
        };
        let members = self.roster.all().filter(belongs).map(|record| self.member_status(record)).collect();
        let removed = self.roster.all().filter(|record| !belongs(record)).map(|record| record.node).collect();
        let mut keys = [0; DATABASES as usize];
        let (mut stats, mut commit_us) = (Stats::default(), PowerHistogram::default());
        for here in self.ranges.iter() {
            for (db, keys) in (0..).zip(&mut keys).filter(|_| here.id() != SYSTEM_RANGE) {
                *keys += here.key_count(db)?;
            }
            let RangeCounts { entries, entry_bytes, expired_keys, evicted_keys, rehearsals, checks, checks_failed } =
                here.counts();
            commit_us.add(here.commit_times());
            stats.entries += entries;
            stats.entry_bytes += entry_bytes;
            stats.expired_keys += expired_keys;
            stats.evicted_keys += evicted_keys;
            stats.rehearsals += rehearsals;
            stats.checks += checks;
            stats.checks_failed += checks_failed;
        }
        Ok(NodeStatus {
            cluster: self.identity.cluster,
            node: self.identity.node.0,
            ranges: self.ranges.iter().map(Self::range_status).collect::<Result<_, _>>()?,
            members,
            removed,
            requests_held: 0,
            clients: 0,
            is_leaving: self.is_leaving,
            keys,
            stats,
            command_us: Default::default(),
            commit_us,
            usage: self.host.usage(),
            cache: self.engine.cache_status(),
            disk: self.disk_status(),
            log: self.host.log(),
        })
    }

    fn member_status(&self, record: &NodeRecord) -> MemberStatus {
        let id = dstore_raft::NodeId(record.node);
        let keys = self.ranges.iter().find(|here| here.id() != SYSTEM_RANGE);
        // Only then can the others do without the voters that there were before.
        let votes = self.ranges.iter().all(|here| here.members().is_settled_voter(id));
        let part = match keys.map(|here| here.members().is_member(id)) {
            Some(true) if votes => Part::Voter,
            Some(true) => Part::Learner,
            _ => Part::None,
        };
        MemberStatus {
            node: record.node,
            peer_address: record.peer_address.clone(),
            client_address: record.address_for_client(false).to_owned(),
            version: record.version.clone(),
            part,
            is_receiving_snapshot: keys.is_some_and(|here| self.sends_snapshot_to(here.id(), record.node)),
            is_leaving: record.is_removed(),
        }
    }

    fn range_status(here: &Range<E>) -> Result<RangeStatus, NodeError> {
        let status = here.status();
        Ok(RangeStatus {
            range: here.id(),
            role: match status.role {
                Role::Leader => "leader",
                Role::Follower => "follower",
                Role::PreCandidate | Role::Candidate => "candidate",
            },
            term: status.term.0,
            leader: status.leader.map(|leader| leader.0),
            is_serving: here.serving().is_some(),
            commit: status.commit.0,
            applied: here.applied().position.index.0,
            last: status.last.index.0,
            durable: status.durable.0,
            begin: status.base.index.0,
            matched: status.peers.iter().map(|peer| (peer.id.0, peer.matched.0)).collect(),
            check: here.check_status().cloned(),
            suspects: here.suspects()?.into_iter().collect(),
        })
    }
}
