//! How a node is: its status for monitoring, and its overview for the web console of any node. Also who may look at that.

use bytes::Bytes;
use dstore_gateway::{Attempt, ClientCounts, LogIn, Viewer};
use dstore_range::SYSTEM_RANGE;
use dstore_rpc::{Code, Execution, Status};
use dstore_storage::Engine;
use dstore_wire::Now;
use dstore_wire::overview::{KeyFigure, MemberOverview, OVERVIEW, Overview, RangeOverview};
use prost::Message as _;

use super::Node;
use crate::NodeError;
use crate::status::{MemberStatus, NodeStatus, RangeStatus, Stats};

/// Keys of each kind in an overview.
const KEYS_MAX: usize = 10;

impl<E: Engine> Node<E> {
    /// The node's current status.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn status(&self) -> Result<NodeStatus, NodeError> {
        let status = self.governor.status()?;
        let ClientCounts { connections, commands, errors } = self.gateway.counts();
        let stats = Stats { connections, commands, errors, ..status.stats };
        let (requests_held, clients) = (self.gateway.requests_held(), self.gateway.clients());
        Ok(NodeStatus { requests_held, clients, stats, command_us: *self.gateway.command_times(), ..status })
    }

    /// This node's overview, with the samples that begin after `after_s`.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn overview(&self, now: Now, after_s: u64) -> Result<Overview, NodeError> {
        let NodeStatus { ranges, members, removed, requests_held, clients, keys, usage, disk, .. } = self.status()?;
        let users = || self.governor.ranges.iter().filter(|here| here.id() != SYSTEM_RANGE);
        let mut overview = Overview {
            version: self.governor.version.to_owned(),
            clients: clients as u64,
            requests_held: requests_held as u64,
            resident_bytes: usage.resident_bytes,
            disk_free_bytes: disk.free_bytes,
            disk_space: disk.space.to_string(),
            disk_stalled: disk.stalled,
            growth_refused: disk.refuses.unwrap_or_default(),
            keys: keys.iter().sum(),
            ranges: ranges.iter().map(range).collect(),
            members: members.into_iter().map(member).collect(),
            removed,
            busy_keys: highest(users().flat_map(|here| here.busy_keys(now)).collect()),
            large_keys: highest(users().flat_map(dstore_range::Range::large_keys).collect()),
            uptime_s: now.wall_us.saturating_sub(self.governor.started_us) / 1_000_000,
            ..Overview::default()
        };
        self.gateway.describe_clients(after_s, &mut overview);
        Ok(overview)
    }

    /// Answers another node's request for the overview.
    pub(super) fn overview_for(&self, now: Now, body: Bytes) -> Result<Bytes, Status> {
        let asked = OVERVIEW.decode_request(body)?;
        let failed = |error: NodeError| Status::new(Code::Unavailable, Execution::Executed, error.to_string());
        self.overview(now, asked.after_s).map(|overview| overview.encode_to_vec().into()).map_err(failed)
    }

    /// Checks a password for the web console.
    pub fn log_in(&mut self, now: Now, attempt: &Attempt) -> LogIn {
        self.gateway.log_in(now, attempt)
    }

    /// A user of the web console as it is now.
    pub fn viewer(&self, name: &[u8]) -> Option<Viewer> {
        self.gateway.viewer(name)
    }
}

fn highest(mut keys: Vec<KeyFigure>) -> Vec<KeyFigure> {
    keys.sort_by(|a, b| b.figure.cmp(&a.figure).then_with(|| a.name.cmp(&b.name)));
    keys.truncate(KEYS_MAX);
    keys
}

fn range(range: &RangeStatus) -> RangeOverview {
    let suspects = range.suspects.clone();
    let RangeStatus { range, role, term, leader, commit, applied, .. } = *range;
    RangeOverview {
        range: range.0,
        role: role.to_owned(),
        term,
        leader: leader.unwrap_or(0),
        commit,
        applied,
        suspects,
    }
}

fn member(member: MemberStatus) -> MemberOverview {
    let MemberStatus { node, peer_address, client_address, part, is_receiving_snapshot, is_leaving, .. } = member;
    let part = part.name().to_owned();
    MemberOverview { node, peer_address, client_address, part, is_receiving_snapshot, is_leaving }
}
