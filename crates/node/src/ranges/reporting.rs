//! What a leader tells other nodes about its range: the range report, and how much of the log they may delete.

use std::collections::BTreeSet;

use dstore_kv::Quota;
use dstore_raft::NodeId;
use dstore_range::{LocalDescriptor, NodeError, Range, RangeCommand, SYSTEM_RANGE};
use dstore_storage::Engine;
use dstore_wire::Now;
use dstore_wire::indexes::IndexOverview;
use dstore_wire::messages::{RETAIN, Retain};
use dstore_wire::placement::RangeReport;

use super::Ranges;
use crate::cluster::health::Space;
use crate::cluster::store::Store;
use crate::level_20::unsplit;
use crate::metadata;
use crate::output::{Outbox, Output};

/// A range tells its size at once when its part of a quota has changed by this share, and by this share of an average range's limit.
const SIZE_SHARE: u64 = 100;

/// Whether a range that is led here has changed so much that its report cannot wait for the next round.
pub(crate) fn is_report_due<E: Engine>(replica: &Range<E>, ranges: &Ranges<E>) -> bool {
    let Some(size) = replica.applied_database_sizes().filter(|_| replica.is_leader()) else { return false };
    let is_told = ranges.reports().get(replica.id()).is_some_and(|told| {
        let is_near = |quota: Quota| {
            let (before, now) = (quota.databases.sum(&told.size()), quota.databases.sum(size));
            let average = quota.bytes_max / ranges.descriptors().ranges.len().max(1) as u64;
            quota.bytes_max == 0 || before.abs_diff(now) <= now.max(average) / SIZE_SHARE
        };
        let shared = ranges.metadata_range().map(Range::cluster_settings).filter(|shared| shared.has_limit());
        told.shape.as_ref() == replica.descriptor() && shared.is_none_or(|shared| shared.quotas().all(is_near))
    });
    !is_told
}

/// The report of a range, if this node leads it and has applied an entry of its own term.
pub(super) fn report_of<E: Engine>(
    now: Now,
    replica: &Range<E>,
    ranges: &Ranges<E>,
) -> Result<Option<RangeReport>, NodeError> {
    let (id, at) = (replica.id(), replica.applied_state().position);
    if id == SYSTEM_RANGE || !replica.is_leader() || replica.leader() != Some((ranges.me(), at.term)) {
        return Ok(None);
    }
    // A node counts from the proposal that adds it until the commit that removes it.
    let members = [&metadata::members(ranges.engine(), id)?.unwrap_or_default(), replica.status().members];
    let nodes = BTreeSet::from_iter(members.iter().flat_map(|members| members.members()).map(|node| node.0));
    let (voters, learners) = nodes.into_iter().partition(|node| members.iter().any(|it| it.is_voter(NodeId(*node))));
    let (mut keys, mut expiring_keys) = match ranges.reports().get(id).filter(|told| told.report.index == at.index.0) {
        Some(told) => (told.report.keys.clone(), told.report.expiring_keys.clone()),
        None => (
            replica.key_counts()?.values().into(),
            replica.expiring_counts()?.map(|numbers| numbers.values().to_vec()).unwrap_or_default(),
        ),
    };
    let mut database_bytes =
        replica.status().database_bytes.map(|numbers| numbers.values().to_vec()).unwrap_or_default();
    for numbers in [&mut keys, &mut expiring_keys, &mut database_bytes] {
        while numbers.pop_if(|number| *number == 0).is_some() {}
    }
    let (scores, (reads, writes)) = (replica.eviction_score_histograms(now), replica.reads_and_writes_per_second(now));
    let receipts = replica.receipt_totals().unwrap_or_default();
    Ok(Some(RangeReport {
        range: id.0,
        term: at.term.0,
        index: at.index.0,
        shape: replica.descriptor().map(LocalDescriptor::encode),
        voters,
        learners,
        bytes: replica.status().data_bytes().unwrap_or_else(|| {
            unsplit::reported_bytes(&replica.status(), &ranges.engine().stats(), ranges.descriptors().policy.as_ref())
        }),
        keys,
        reads,
        writes,
        split_key: replica.split_key(now),
        database_bytes,
        scores,
        expiring_keys,
        index_bytes: replica.search_index_bytes(),
        far: None,
        receipts: receipts.count,
        receipt_bytes: receipts.bytes,
    }))
}

/// The figures of the indexes in the ranges that this node leads.
pub(crate) fn led_indexes(ranges: &Ranges<impl Engine>) -> Vec<IndexOverview> {
    IndexOverview::sums(ranges.user_ranges().flat_map(Range::index_section_stats))
}

/// For ranges served here, tells the members up to which entry the log may be cut.
pub(crate) fn announce_log_retention(now: Now, space: Space, ranges: &mut Ranges<impl Engine>, out: &mut Outbox) {
    let me = ranges.me();
    for range in ranges.served() {
        let Some(replica) = ranges.get_mut(range) else { continue };
        let Some(term) = replica.serving_term() else { continue };
        let index = replica.truncatable_index(now.mono, space == Space::Ample);

        let body = RETAIN.encode(&Retain { range: replica.id().0, term: term.0, index: index.0 });
        let others = replica.status().members.members().into_iter().filter(|node| *node != me);
        out.extend(others.map(|to| Output::Send { to, method: RETAIN.number, body: body.clone() }));
        ranges.send(now, range, RangeCommand::ReleaseLog(index));
    }
}
