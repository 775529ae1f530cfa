//! [`MetadataReplicas`]: what the nodes tell each other about their replicas of the metadata range. This matters while some range has no quorum.
//!
//! A change of the metadata may skip a range that is down, if its coordinator hears more than half of the nodes. Without the metadata range's
//! leader, a node trusts its users only if it hears at least half, and none has a later version. So both cannot happen apart.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{EntryId, NodeId, Time};
use dstore_range::{METADATA_RANGE, NodeError, Range, RangeCommand, transaction_key, transaction_of};
use dstore_storage::layout::local;
use dstore_storage::{Engine, LogIndex, Reader, Term, WriteOp};
use dstore_transaction::messages::{Id, Record};
use dstore_wire::Now;
use dstore_wire::placement::MetadataReport;
use prost::Message as _;

use super::Ranges;
use crate::cluster::store::Store;
use crate::metadata;

/// A node counts as heard for so many election timeouts.
const HEARD_TIMEOUTS: u32 = 3;

/// A node that has lacked a version for so long hands its ranges over.
const LAG_MAX: Duration = Duration::from_secs(1);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct MetadataReplicas {
    /// The latest report of each node, this one included, and when it came.
    told: BTreeMap<NodeId, (Time, MetadataReport)>,
    /// The highest version in this node's log at its start. A crash may have taken it from the data.
    logged: u64,
    /// A version that this node lacks, and since when.
    lacked: Option<(u64, Time)>,
    /// The version and the record key of the last change that this node has used before its Finish.
    unfinished: (u64, Bytes),
}

/// Reads the log of the metadata range at a start. A version in it is committed as a transaction, even if its entry is not.
pub(crate) fn open(ranges: &mut Ranges<impl Engine>) -> Result<(), NodeError> {
    let (applied, mut logged) = (metadata::applied(ranges.engine(), METADATA_RANGE)?.position.index, 0);
    metadata::visit_logged(&*ranges.resources().log, METADATA_RANGE, applied, |_, entry| {
        for op in entry.ops {
            if let WriteOp::Put { key, value } = op
                && local::is_library_version(&key)
            {
                logged = local::decode_count(&value).unwrap_or(logged);
            }
        }
    })?;
    ranges.metadata_replicas.logged = logged;
    Ok(())
}

/// The version that this node uses.
fn own_version(ranges: &Ranges<impl Engine>) -> u64 {
    stored_version(ranges).max(ranges.metadata_replicas.unfinished.0)
}

fn stored_version(ranges: &Ranges<impl Engine>) -> u64 {
    ranges.status(METADATA_RANGE).map_or(0, |replica| replica.metadata_version)
}

/// What this node tells.
pub(super) fn own_report(now: Time, ranges: &Ranges<impl Engine>) -> Option<MetadataReport> {
    let at = ranges.get(METADATA_RANGE)?.applied_state().position;
    // This node may be the only link between two groups. It passes on only what peers have themselves, so nothing goes round for ever.
    let of_peers = heard(now, ranges).map(|(_, report)| report.version);
    let latest_version = ranges
        .user_ranges()
        .map(|replica| replica.status().metadata_version)
        .chain(of_peers)
        .fold(ranges.metadata_replicas.logged, u64::max);
    let (version, key) = &ranges.metadata_replicas.unfinished;
    let unfinished = if stored_version(ranges) < *version { key.clone() } else { Bytes::new() };
    Some(MetadataReport {
        term: at.term.0,
        index: at.index.0,
        version: own_version(ranges),
        latest_version,
        unfinished,
    })
}

/// Takes in what a node has told. A replica without a leader learns from it how much of its log is committed.
pub(super) fn hear(now: Now, from: NodeId, report: MetadataReport, ranges: &mut Ranges<impl Engine>) {
    let entry = EntryId::new(Term(report.term), LogIndex(report.index));
    ranges.metadata_replicas.told.insert(from, (now.mono, report));
    let latest = heard(now.mono, ranges).map(|(_, report)| report.latest_version).max();
    ranges.resources().pool.set_latest_metadata_version(latest.unwrap_or(0));

    let leaderless = ranges.get(METADATA_RANGE).filter(|it| it.leader().is_none() && it.has_data());
    if let Some(metadata) = leaderless.map(Range::status).filter(|it| it.commit < entry.index) {
        // The entry is applied elsewhere. So it is committed, and so are the earlier entries of its term.
        let committed = EntryId::new(entry.term, entry.index.min(metadata.last.index));
        ranges.send(now, METADATA_RANGE, RangeCommand::LearnCommit(committed));
    }
}

/// The members of the metadata range that were heard lately.
fn heard(now: Time, ranges: &Ranges<impl Engine>) -> impl Iterator<Item = (NodeId, &MetadataReport)> {
    let age_max = HEARD_TIMEOUTS * ranges.resources().limits.election_timeout;
    let recent = ranges.metadata_replicas.told.iter().filter(move |(_, (at, _))| now.since(*at) <= age_max);
    recent.filter(|(node, _)| ranges.has_member(METADATA_RANGE, **node)).map(|(node, (_, report))| (*node, report))
}

fn member_count(ranges: &Ranges<impl Engine>) -> usize {
    ranges.status(METADATA_RANGE).map_or(0, |metadata| metadata.members.members().len())
}

/// Whether this node hears more than half of the nodes.
pub(crate) fn hears_majority(now: Time, ranges: &Ranges<impl Engine>) -> bool {
    2 * heard(now, ranges).count() > member_count(ranges)
}

/// Whether no change of the metadata can have skipped this node's ranges unnoticed.
pub(crate) fn is_latest(now: Time, ranges: &Ranges<impl Engine>) -> bool {
    2 * heard(now, ranges).count() >= member_count(ranges)
        && own_version(ranges) >= ranges.resources().pool.latest_metadata_version()
}

/// Whether this node has lacked a version for a while. It cannot run commands then.
pub(super) fn lags(now: Time, ranges: &Ranges<impl Engine>) -> bool {
    ranges
        .metadata_replicas
        .lacked
        .is_some_and(|(version, since)| own_version(ranges) < version && now.since(since) >= LAG_MAX)
}

/// Uses a committed change whose Finish has not reached this node's replica. The metadata range may have lost its quorum after its vote, while all
/// other ranges have finished the change and now demand its version.
pub(crate) fn use_unfinished_change(now: Now, ranges: &mut Ranges<impl Engine>) -> Result<(), NodeError> {
    let own = own_version(ranges);
    let Some(replica) = ranges.get(METADATA_RANGE).filter(|it| it.has_data() && !it.is_receiving_snapshot()) else {
        return Ok(());
    };
    if own >= ranges.resources().pool.latest_metadata_version() {
        return Ok(());
    }
    let new_change = |key: &[u8], value: &[u8]| {
        let (id, record) = (transaction_of(key)?, Record::decode(value).ok()?);
        (record.part.assumptions.changes_metadata && own < record.part.assumptions.stamp).then_some((id, record))
    };
    // With a leader, the replica learns of the commit by itself.
    let mut logged = None;
    if replica.leader().is_none() {
        metadata::visit_logged(
            &*ranges.resources().log,
            METADATA_RANGE,
            replica.applied_state().position.index,
            |at, entry| {
                for op in entry.ops {
                    if let WriteOp::Put { key, value } = op
                        && let Some((id, Record { is_confirmed: false, is_committed: false, .. })) =
                            new_change(&key, &value)
                    {
                        logged = Some((at, id));
                    }
                }
            },
        )?;
    }
    if let Some((entry, id)) = logged
        && is_committed(now.mono, id, ranges)?
    {
        // A part is prepared in only one entry, and the vote has waited for its commit.
        ranges.send(now, METADATA_RANGE, RangeCommand::LearnCommit(entry));
    }
    for (id, Record { part, .. }) in
        metadata::scan(ranges.engine(), local::transaction_span(METADATA_RANGE), usize::MAX, new_change)?
    {
        if is_committed(now.mono, id, ranges)? {
            ranges.metadata_replicas.unfinished = (part.assumptions.stamp, transaction_key(METADATA_RANGE, id));
            ranges.send(now, METADATA_RANGE, RangeCommand::UseMetadataChange(id, part.into()));
        }
    }
    Ok(())
}

/// Whether a peer or a replica on this node knows that a change is committed. Finished parts keep their records until all are finished.
fn is_committed(now: Time, id: Id, ranges: &Ranges<impl Engine>) -> Result<bool, NodeError> {
    for replica in ranges.user_ranges() {
        let stored = ranges.engine().get(&transaction_key(replica.id(), id))?;
        if stored.is_some_and(|stored| Record::decode(stored).is_ok_and(|record| record.is_committed)) {
            return Ok(true);
        }
    }
    Ok(heard(now, ranges).any(|(_, report)| transaction_of(&report.unfinished) == Some(id)))
}

/// Once a second: a node that lags hands its ranges to voters that do not.
pub(crate) fn tick(now: Now, ranges: &mut Ranges<impl Engine>) {
    let (own, latest) = (own_version(ranges), ranges.resources().pool.latest_metadata_version());
    let lacked = &mut ranges.metadata_replicas.lacked;
    *lacked = (own < latest).then(|| lacked.filter(|(version, _)| own < *version).unwrap_or((latest, now.mono)));
    if !lags(now.mono, ranges) {
        return;
    }
    let current =
        Vec::from_iter(heard(now.mono, ranges).filter(|(_, report)| report.version >= latest).map(|(node, _)| node));
    for range in ranges.served() {
        let votes = |node: &NodeId| ranges.status(range).is_some_and(|it| it.members.is_settled_voter(*node));
        if let to @ Some(_) = current.iter().copied().find(votes).filter(|_| !ranges.is_everywhere(range))
            && let Ok(to) = ranges.hand_over(now, range, to)
        {
            tracing::warn!(
                "range {range}: transferring leadership to node {to:016x}, because this node lacks the latest users and settings"
            );
        }
    }
}
