//! What a node knows of the cluster's users besides its applied state: who can confirm them, and what its log holds.
//!
//! The gateway admits clients only by users that a leader has confirmed. This module is the node's side of that.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_gateway::{MetadataContact, Witness};
use dstore_kv::{Shared, View, ViewError, Visitor};
use dstore_raft::{NodeId, Time};
use dstore_range::{METADATA_RANGE, NodeError};
use dstore_storage::layout::library::{self, Table};
use dstore_storage::{Direction, Engine, RangeId, WriteOp};

use crate::cluster::store::Store;
use crate::metadata::{self, USER_RANGE};
use crate::ranges::{Ranges, metadata_replicas};

/// This node's contact with the leader of the range that stores the users.
pub(crate) fn metadata_contact(now: Time, ranges: &Ranges<impl Engine>) -> Option<MetadataContact> {
    let metadata = ranges.metadata_range()?;
    if let Some(certain_until) = metadata.lease_expiry() {
        // A follower bears a whole election timeout of silence, and so does the leader.
        let limits = &ranges.resources().limits;
        let until = certain_until + limits.election_timeout.saturating_sub(limits.lease);
        // Without leases, the leader is no more certain than a follower: it asks too, and a round of heartbeats confirms the answer.
        let contact = match metadata.leads_by_rounds_since() {
            Some(since) => {
                let heard_at = certain_until.as_nanos().saturating_sub(limits.lease.as_nanos() as u64);
                MetadataContact::Follows { since, heard_at: Time::from_nanos(heard_at), until }
            }
            None => MetadataContact::Leads { certain_until, until },
        };
        return (now < until).then_some(contact);
    }
    let contact = metadata.leader_contact(now)?;
    Some(MetadataContact::Follows { since: contact.since, heard_at: contact.heard_at, until: contact.until })
}

/// The leader to ask how often users were changed. That is the metadata range's, if this node hears from it. Otherwise the leaders
/// of the other ranges take turns by `attempt`, so that healthy ranges stay usable while the metadata range has no quorum. They also get
/// every other attempt while it has a leader: that may send heartbeats, and yet be too far behind to answer.
pub(crate) fn witness(now: Time, ranges: &Ranges<impl Engine>, attempt: usize) -> Option<Witness> {
    let metadata = ranges.metadata_range()?;
    let leads = metadata.leads_by_rounds_since().is_some() && vouch(now, ranges, metadata.id()).is_some();
    let heard = metadata.leader_contact(now).and(metadata.leader()).map(|(leader, _)| leader);
    let Some(leader) = heard.or(leads.then(|| ranges.me())) else { return other_witness(now, ranges, attempt, None) };
    let other = (attempt % 2 == 1).then(|| other_witness(now, ranges, attempt / 2, Some(leader))).flatten();
    other.or(Some(Witness::Peer { node: leader.0, range: metadata.id(), is_metadata: true }))
}

/// This node if it can vouch for the users by a range that it leads, or else a leader of keys that is not the `suspect`.
fn other_witness(now: Time, ranges: &Ranges<impl Engine>, attempt: usize, suspect: Option<NodeId>) -> Option<Witness> {
    let me = ranges.me();
    if suspect != Some(me)
        && let Some((replica, user_changes)) =
            ranges.user_ranges().find_map(|replica| Some((replica, vouch(now, ranges, replica.id())?)))
    {
        return Some(match replica.leads_by_rounds_since() {
            Some(_) => Witness::Peer { node: me.0, range: replica.id(), is_metadata: false },
            None => Witness::Here { user_changes },
        });
    }
    let others = ranges.known().filter(|range| !ranges.is_everywhere(*range));
    let is_other = |leader: &NodeId| *leader != me && Some(*leader) != suspect;
    let led = others.filter_map(|range| Some((ranges.leader(range).filter(is_other)?, range)));
    // By node, so that one silent leader of many ranges costs one attempt.
    let mut by_leader = BTreeMap::<NodeId, Vec<RangeId>>::new();
    led.for_each(|(leader, range)| by_leader.entry(leader).or_default().push(range));
    let (node, its) = by_leader.iter().nth(attempt.checked_rem(by_leader.len())?)?;
    Some(Witness::Peer { node: node.0, range: its[attempt / by_leader.len() % its.len()], is_metadata: false })
}

/// How often users were changed, if this node's lease of the range proves that no later change is confirmed. Without leases, the
/// caller must also wait for a round of heartbeats.
pub(crate) fn vouch(now: Time, ranges: &Ranges<impl Engine>, range: RangeId) -> Option<u64> {
    let (metadata, replica) = (ranges.metadata_range()?, ranges.get(range)?);
    let has_lease = replica.lease_expiry().is_some_and(|until| now < until);
    (has_lease
        && (range == metadata.id()
            || (replica.has_no_newer_acl_than(metadata) && metadata_replicas::is_latest(now, ranges))))
    .then(|| metadata.cluster_settings().user_changes)
}

/// The users and settings as of the end of this node's log. After a crash the data may be much older than that.
///
/// # Errors
///
/// The data or the log cannot be read.
pub(crate) fn logged(ranges: &Ranges<impl Engine>) -> Result<Shared, NodeError> {
    let (engine, log) = (ranges.engine(), &*ranges.resources().log);
    let span = library::span(Table::Settings).start..library::span(Table::UserChanges).end;
    let copy = |key: &[u8], value: &[u8]| Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
    let mut records = BTreeMap::from_iter(metadata::scan(engine, span.clone(), usize::MAX, copy)?);
    let is_wanted = |key: &[u8]| span.start[..] <= *key && *key < span.end[..];
    // A crash may have undone the first split. The metadata range's log then continues that of the only range.
    for range in [USER_RANGE, METADATA_RANGE].into_iter().filter(|range| ranges.is_everywhere(*range)) {
        let applied = metadata::applied(engine, range)?.position.index;
        metadata::visit_logged(log, range, applied, |_, entry| {
            for op in entry.ops {
                match op {
                    WriteOp::Put { key, value } if is_wanted(&key) => drop(records.insert(key, value)),
                    WriteOp::Delete { key } => drop(records.remove(&key)),
                    WriteOp::Put { .. } | WriteOp::DeleteRange { .. } => {}
                }
            }
        })?;
    }
    Ok(Shared::read(&Shared::default(), &Records(records))?)
}

/// The records of users and settings.
struct Records(BTreeMap<Bytes, Bytes>);

impl View for Records {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut within = self.0.iter().filter(|(key, _)| span.contains(&&key[..]));
        let _: ControlFlow<()> = match direction {
            Direction::Forward => within.try_for_each(|(key, value)| visit(key, value)),
            Direction::Backward => within.rev().try_for_each(|(key, value)| visit(key, value)),
        };
        Ok(())
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Ok(0)
    }
}
