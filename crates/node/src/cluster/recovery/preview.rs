//! Tells an operator what a recovery would do and may lose, or why it cannot be done.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_range::{METADATA_RANGE, SYSTEM_RANGE};
use dstore_storage::RangeId;
use dstore_storage::date::time;
use dstore_storage::layout::Stamp;
use dstore_wire::Now;
use dstore_wire::placement::Policy;

use super::diagnosis::{Diagnosis, Finding};
use crate::cluster::membership::Registry;
use crate::descriptors::cut;

const OFFLINE: &str = "stop all nodes and use `dstore debug recover`";

const RISKS: &str = "Acknowledged writes that only the lost nodes had are gone, and unacknowledged writes may take effect.\n\
    A transaction across ranges may stay written in only some of them.\n\
    The data directory of a lost node may have later writes, even if it is an old copy: `dstore debug recover DIR` can use it.\n\
    A node that joins again under a new id keeps that data in DIR/outdated-ID.";

const MAJORITY_NAMED: &str = "These nodes are MOST OF THE CLUSTER. If they are only cut off from here, they still serve their clients.\n\
    They will then stop when they reach this node, and their writes are lost.";

const MAIN_SITE_NAMED: &str =
    "If the old one is only cut off from here, IT STILL SERVES, and those writes will be lost too.";

const METADATA_CHANGE_LOST: &str =
    "A recent change of users, scripts or settings is lost, and a revoked password may work again: repeat that change.";

/// Why the recovery must not go on, if so.
pub(super) fn objection(
    diagnosis: &Diagnosis<'_>,
    findings: &BTreeMap<RangeId, Finding>,
    give_up: &[u64],
) -> Option<String> {
    if matches!(findings.get(&SYSTEM_RANGE), Some(Finding::Recoverable(..))) && diagnosis.has_lost_plan() {
        return Some(format!("all surviving replicas of the system range have missed a split or a merge: {OFFLINE}"));
    }
    let (mut reasons, mut lost) = (Vec::new(), Vec::new());
    for (id, finding) in findings {
        let Finding::Lost(order, is_outdated) = finding else { continue };
        let name = name(*id, diagnosis);
        if order.shape.is_none() {
            return Some(format!("{name} has no replica left, and cannot be given up: restore a backup"));
        }
        lost.push(id.to_string());
        match is_outdated {
            _ if give_up.contains(&id.0) => {}
            true => reasons
                .push(format!("{name} has only a replica from before a split or a merge (to use that, {OFFLINE})")),
            false => reasons.push(format!("{name} has no replica left")),
        }
    }
    (!reasons.is_empty())
        .then(|| format!("{}: to go on without these keys, say --give-up {}", reasons.join("; "), lost.join(",")))
}

/// One line for each lost node and each range without a majority, and the risks.
pub(super) fn text(
    now: Now,
    diagnosis: &Diagnosis<'_>,
    findings: &BTreeMap<RangeId, Finding>,
    lost: &[NodeId],
    registry: &Registry,
    policy: Option<&Policy>,
) -> String {
    let mut lines =
        Vec::from_iter(lost.iter().map(|node| format!("{} is removed for good", registry.name_for_operators(*node))));
    for (id, finding) in findings {
        let fate = match finding {
            Finding::Led | Finding::Electing => continue,
            Finding::Unborn => "continues as it was when it was split off".to_owned(),
            Finding::Recoverable(order, stamp) => {
                let written_ms = Stamp::from_u64(*stamp).ms();
                let age_s = now.wall_ms().saturating_sub(written_ms) / 1000;
                format!(
                    "continues from {}, whose last write is {age_s} s old: writes after {} UTC are lost, if there were any",
                    registry.name_for_operators(NodeId(order.node)),
                    time(written_ms)
                )
            }
            Finding::Lost(..) => "is given up: ALL ITS KEYS ARE LOST".to_owned(),
        };
        lines.push(format!("{} {fate}", name(*id, diagnosis)));
    }
    lines.push(RISKS.to_owned());
    lines.extend(diagnosis.loses_metadata_change().then(|| METADATA_CHANGE_LOST.to_owned()));
    lines.extend((lost.len() > diagnosis.survivor_count()).then(|| MAJORITY_NAMED.to_owned()));
    let mut survivors = registry.members().filter(|record| !lost.contains(&record.id()));
    if let Some(policy) = policy.filter(|policy| survivors.all(|record| policy.is_far(&record.place))) {
        lines.push(format!("{} becomes the main site. {MAIN_SITE_NAMED}", policy.far_place));
    }
    lines.join("\n")
}

/// What a recovery says at its end.
pub(super) fn result(loses_metadata_change: bool) -> String {
    let text = "every range has a leader; the cluster now replaces the lost replicas";
    if loses_metadata_change { format!("{text}\n{METADATA_CHANGE_LOST}") } else { text.to_owned() }
}

/// A range's id, and what it stores.
fn name(id: RangeId, diagnosis: &Diagnosis<'_>) -> String {
    let bound = |key: &Bytes, otherwise: &str| {
        cut(key).map_or(otherwise.to_owned(), |key| format!("\"{}\" in db {}", key.name.escape_ascii(), key.db))
    };
    let content = match diagnosis.shape(id) {
        _ if id == SYSTEM_RANGE => "the lists of nodes and ranges".to_owned(),
        _ if id == METADATA_RANGE => "users, scripts and settings".to_owned(),
        Some(it) => format!("keys from {} to {}", bound(&it.span.start, "the start"), bound(&it.span.end, "the end")),
        None => "all keys, users, scripts and settings".to_owned(),
    };
    format!("range {id} ({content})")
}
