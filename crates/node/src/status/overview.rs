//! A node's overview, for the web console of any node.

use dstore_storage::Engine;
use dstore_wire::Now;
use dstore_wire::overview::{KeyFigure, MemberOverview, Overview, RangeOverview, TransactionOverview};

use super::transactions::TransactionStatus;
use super::view::NodeView;
use super::{MemberStatus, NodeStatus, RangeStatus};

/// Busy keys in an overview.
const KEYS_MAX: usize = 10;

/// The overview, without the figures that the gateway adds.
pub(crate) fn overview(node: &NodeView<'_, impl Engine>, now: Now, status: NodeStatus) -> Overview {
    let NodeStatus { ranges, members, removed, requests_held, clients, keys, usage, disk, transactions, .. } = status;
    let busy = node.ranges.user_ranges().flat_map(|replica| replica.hot_keys(now)).collect();
    Overview {
        version: node.cluster.registry().own().version.clone(),
        clients: clients as u64,
        requests_held: requests_held as u64,
        resident_bytes: usage.resident_bytes,
        disk_free_bytes: disk.free_bytes,
        disk_space: disk.space.to_string(),
        disk_stalled: disk.stalled,
        is_writer_starved: disk.is_writer_starved,
        growth_refused: disk.refuses.unwrap_or_default(),
        backup_ages: Some(status.backup_ages.clone()),
        backup_fields: status.backups.lines(now.wall_ms()),
        certificates: Some(status.certificates),
        upgrade: Some(status.upgrade),
        keys: keys.total(),
        databases: status.databases.used,
        indexes: status.indexes,
        ranges: ranges.iter().map(range).collect(),
        members: members.into_iter().map(member).collect(),
        removed,
        busy_keys: highest(busy),
        uptime_s: node.process.uptime_s(now),
        transactions: transactions.map(transaction_figures),
        ..Overview::default()
    }
}

fn highest(mut keys: Vec<KeyFigure>) -> Vec<KeyFigure> {
    keys.sort_by(|a, b| b.figure.cmp(&a.figure).then_with(|| a.name.cmp(&b.name)));
    keys.truncate(KEYS_MAX);
    keys
}

fn transaction_figures(TransactionStatus { counts, open, waiting, .. }: TransactionStatus) -> TransactionOverview {
    let (commits, reads, conflicts, recoveries) = (counts.commits, counts.reads, counts.conflicts, counts.recoveries);
    TransactionOverview { commits, reads, conflicts, recoveries, open, waiting }
}

fn range(range: &RangeStatus) -> RangeOverview {
    let (role, leader, suspects) = (range.role.to_owned(), range.leader.unwrap_or(0), range.suspects.clone());
    let (share, replicas, state) = (range.share.clone(), range.replicas.clone(), range.state.name().to_owned());
    let voters = range.voters.clone();
    let RangeStatus { range, term, commit, applied, .. } = *range;
    RangeOverview { range: range.0, role, term, leader, commit, applied, suspects, share, replicas, state, voters }
}

fn member(member: MemberStatus) -> MemberOverview {
    let MemberStatus { node, peer_address, client_address, part, is_receiving_snapshot, is_leaving, .. } = member;
    let part = part.name().to_owned();
    MemberOverview { node, peer_address, client_address, part, is_receiving_snapshot, is_leaving }
}
