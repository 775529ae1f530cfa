//! Requests from operators and from nodes that join. The caller repeats a request while its answer is *pending*.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_range::{
    ConsistencyCheckStatus, IndexVerdict, METADATA_RANGE, RangeCommand, SYSTEM_RANGE, TransferLeaderError,
    metadata_span,
};
use dstore_rpc::NodeId;
use dstore_storage::RangeId;
use dstore_storage::layout::{key, system};
use dstore_wire::Now;
use dstore_wire::messages::{Administer, Administered, Check, HandOver, Invite, Join, MemberAddress, NodeRecord};

use super::Controller;
use super::invitations::{self, Invitations};
use super::membership::{Membership, Registry};
use crate::cluster::store::Store;
use crate::host::Host;
use crate::output::Outbox;
use crate::{NodeError, metadata};

/// The progress of a request whose range has no leader. Tools give up when they see this text for too long.
pub const NOBODY_LEADS: &str = "nobody leads at the moment";

/// Why a request is not carried out.
pub(super) enum Failure {
    /// The reason, for the operator.
    Refused(String),
    /// This node does not serve the range.
    NotServed(RangeId),
    Fatal(NodeError),
}

impl<T: Into<NodeError>> From<T> for Failure {
    fn from(error: T) -> Failure {
        Failure::Fatal(error.into())
    }
}

pub(super) type Answer = Result<Administered, Failure>;

pub(super) fn refuse<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Refused(why.into()))
}

pub(super) fn done(text: impl Into<String>) -> Administered {
    Administered { done: text.into(), ..Administered::default() }
}

pub(super) fn pending(text: impl Into<String>) -> Administered {
    Administered { pending: true, ..done(text) }
}

/// An error, with the address of the node to ask instead, if any.
fn error(error: impl Into<String>, peer_address: &str) -> Administered {
    Administered { error: error.into(), peer_address: peer_address.to_owned(), ..Administered::default() }
}

/// Redirects the request unless this node serves the range.
pub(super) fn require_served(range: RangeId, ranges: &impl Store) -> Result<(), Failure> {
    if ranges.serves(range) { Ok(()) } else { Err(Failure::NotServed(range)) }
}

impl Controller {
    /// Handles a request from an operator, or from a node that joins.
    pub(crate) fn administer(
        &mut self,
        now: Now,
        from: NodeId,
        request: &Administer,
        host: &dyn Host,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<Administered, NodeError> {
        let answer = match request {
            Administer { hand_over: Some(wanted), .. } => {
                hand_over(now, wanted, self.registry(), ranges).inspect(|answer| {
                    if answer.error.is_empty() {
                        self.health.pause_balance(now, ranges, out)
                    }
                })
            }
            Administer { join: Some(wanted), .. } => join(now, from, wanted, &self.membership, host, ranges),
            Administer { remove: Some(wanted), .. } => self.remove(now, wanted, ranges, out),
            Administer { check: Some(wanted), .. } => check(now, wanted, ranges),
            Administer { invite: Some(wanted), .. } => invite(now, wanted, &self.invitations, ranges),
            Administer { reshape: Some(wanted), .. } => super::plans::administer(now, wanted, self, ranges),
            Administer { relocate: Some(wanted), .. } => self.relocate(now, wanted, ranges),
            Administer { policy: Some(wanted), .. } => self.change_policy(now, wanted, ranges),
            Administer { operations: Some(wanted), .. } => self.list_operations(now, *wanted, ranges, out),
            Administer { cancel: Some(wanted), .. } => self.cancel(now, wanted, ranges),
            Administer { recover: Some(wanted), .. } => self.recover(now, wanted, ranges, out),
            Administer { backed_up: Some(times), .. } => super::backup_times::report(now, times, ranges),
            Administer { archive: Some(wanted), .. } => self.archives.administer(now, from, wanted, ranges),
            Administer { finalize: Some(wanted), .. } => self.finalize(now, *wanted, ranges),
            Administer { reset_time: Some(wanted), .. } => super::time_reset::step(now, wanted, self.level(), ranges),
            _ => refuse("this version does not know what is asked"),
        };
        answer.or_else(|failure| match failure {
            Failure::Refused(why) => Ok(error(why, "")),
            Failure::NotServed(range) => Ok(redirect(range, self.registry(), ranges)),
            Failure::Fatal(error) => Err(error),
        })
    }
}

/// Names the leader to ask instead.
fn redirect(range: RangeId, registry: &Registry, ranges: &impl Store) -> Administered {
    match ranges.leader(range).filter(|leader| *leader != ranges.me()).map(|leader| registry.address(leader)) {
        Some("") => pending("another node leads, and has not said where it is"),
        Some(address) => error("another node leads", address),
        None => pending(NOBODY_LEADS),
    }
}

/// Hands over all ranges that this node leads.
fn hand_over(now: Now, wanted: &HandOver, registry: &Registry, ranges: &mut impl Store) -> Answer {
    let me = ranges.me();
    let (has_cuts, keys_leader) = (ranges.has_cuts(), ranges.leader(metadata::USER_RANGE));
    let mut led = ranges.led().into_iter().find(|range| *range != SYSTEM_RANGE);
    let is_named = wanted.to != 0 || !wanted.names.is_empty();
    let found = is_named.then(|| registry.find(NodeId(wanted.to), &wanted.names));
    if let Some(&Ok(to)) = found.as_ref()
        && !has_cuts
        && led == Some(METADATA_RANGE)
        && keys_leader != Some(to)
    {
        // The named node is to lead the only range of keys, so the request goes on to that range's leader.
        if to != me {
            _ = ranges.hand_over(now, METADATA_RANGE, Some(to));
        }
        led = None;
    }
    let to = match found {
        Some(Ok(to)) if led.is_some() && to == me => return refuse(format!("node {me:016x} leads already")),
        Some(Err(why)) if led.is_some() => return refuse(why),
        // The leader may know nodes that this node does not.
        to => to.and_then(Result::ok),
    };
    match (led, keys_leader) {
        (Some(metadata::USER_RANGE), _) if !has_cuts => {
            hand_over_together(now, metadata::USER_RANGE, to, registry, ranges)
        }
        (Some(_), _) => hand_over_each(now, to, ranges),
        // Another node's ranges could only come back here.
        (None, _) if !is_named && has_cuts => Ok(done(format!("node {me:016x} leads no range with keys"))),
        (None, Some(NodeId(id))) => {
            Ok(error(TransferLeaderError::NotLeader { leader: Some(id) }.to_string(), registry.address(NodeId(id))))
        }
        (None, None) => {
            let first = ranges.ids().find(|id| *id != SYSTEM_RANGE).unwrap_or(metadata::USER_RANGE);
            hand_over_together(now, first, to, registry, ranges)
        }
    }
}

/// Hands all ranges to the successor in `first`. If this node does not lead that range, the error says which node does.
fn hand_over_together(
    now: Now,
    first: RangeId,
    to: Option<NodeId>,
    registry: &Registry,
    ranges: &mut impl Store,
) -> Answer {
    let me = ranges.me();
    match ranges.hand_over(now, first, to) {
        Ok(to) => {
            let mut kept = None;
            for range in ranges.led().into_iter().filter(|range| *range != first) {
                let refusal = ranges.hand_over(now, range, Some(to)).err().filter(|_| range != SYSTEM_RANGE);
                kept = kept.or(refusal.map(|why| format!("range {range} stays here, try again: {why}")));
            }
            kept.map_or_else(|| Ok(done(format!("node {me:016x} hands its leadership to node {to:016x}"))), refuse)
        }
        Err(why @ TransferLeaderError::NotLeader { leader: Some(id) }) => {
            Ok(error(why.to_string(), registry.address(NodeId(id))))
        }
        Err(why) => refuse(why.to_string()),
    }
}

/// Hands over ranges that may have different voters. The ranges in which `to` does not vote go to the best voter.
fn hand_over_each(now: Now, to: Option<NodeId>, ranges: &mut impl Store) -> Answer {
    let votes =
        |range: &RangeId| to.zip(ranges.status(*range)).is_some_and(|(to, replica)| replica.members.is_voter(to));
    let (named, others): (Vec<_>, Vec<_>) = ranges.led().into_iter().partition(votes);
    if let Some(to) = to.filter(|_| named.is_empty()) {
        return refuse(format!("node {:016x} votes in no range that this node leads", to.0));
    }
    let (mut successors, mut kept) = (Vec::new(), None);
    for (range, to) in named.into_iter().map(|range| (range, to)).chain(others.into_iter().map(|range| (range, None))) {
        match ranges.hand_over(now, range, to).map(|to| format!("node {to:016x}")) {
            Ok(to) if !successors.contains(&to) => successors.push(to),
            Err(why) if range != SYSTEM_RANGE => kept = Some(format!("range {range} stays here, try again: {why}")),
            _ => {}
        }
    }
    kept.map_or_else(
        || Ok(done(format!("node {:016x} hands its leadership to {}", ranges.me().0, successors.join(", ")))),
        refuse,
    )
}

fn join(
    now: Now,
    from: NodeId,
    wanted: &Join,
    membership: &Membership,
    host: &dyn Host,
    ranges: &mut impl Store,
) -> Answer {
    let Join { node, incarnation, peer_address, version, level, key, token } = wanted.clone();
    let record = NodeRecord { node, incarnation, peer_address, version, level, key, ..NodeRecord::default() };
    let (registry, applied) = (membership.registry(), applied_record(NodeId(node), ranges)?);
    require_served(SYSTEM_RANGE, ranges)?;
    let cluster_level = super::upgrade::level_to_join(ranges)?;
    validate_join(&record, cluster_level, registry)?;
    let taken = registry.members().find(|known| known.peer_address == record.peer_address && known.node != node);
    if let Some(NodeRecord { node: owner, peer_address, .. }) = taken {
        let why = format!(
            "{peer_address} is the address of node {owner:016x}: if that has lost its disk, remove it first (dstore cluster \
             remove {owner:016x})"
        );
        return Ok(Administered { node: *owner, ..error(why, "") });
    }
    // A node without a token knows the cluster's secret.
    if !token.is_empty() {
        invitations::redeem(now, from, wanted, ranges)?;
    }
    // Connections with another key have ended once the driver knows the node's own.
    if applied.is_some() && (token.is_empty() || registry.knows_key(NodeId(node))) {
        return Ok(Administered {
            members: addresses(registry),
            level: cluster_level,
            // Only the joining node itself is told the pass.
            pass: if from.0 == node { membership.pass() } else { Bytes::new() },
            secrets: if token.is_empty() { Vec::new() } else { host.secrets() },
            ..done(format!("node {node:016x} is a member"))
        });
    }
    store_record(now, &record, ranges)?;
    tracing::info!(target: "audit", event = "node joined", what = format!("{node:016x} at {}", record.peer_address));
    Ok(pending(format!("node {node:016x} joins")))
}

fn validate_join(record: &NodeRecord, cluster_level: u32, registry: &Registry) -> Result<(), Failure> {
    let NodeRecord { node, peer_address, version, level, .. } = record;
    if *level < cluster_level {
        refuse(format!("it runs version {version}, which does not know all that this cluster writes"))
    } else if !record.is_sound() || peer_address.is_empty() {
        refuse("a node that joins has an id and an address for its peers")
    } else if registry.is_removed(NodeId(*node)) {
        refuse(format!("node {node:016x} was removed from this cluster: it needs a new data directory"))
    } else if registry.own().peer_address.is_empty() {
        refuse("this node has no address for peers: start it with --peer-listen and --cluster-secret-file")
    } else {
        Ok(())
    }
}

/// Writes an invitation down. Without a token, withdraws all that were not used.
fn invite(now: Now, wanted: &Invite, invitations: &Invitations, ranges: &mut impl Store) -> Answer {
    require_served(SYSTEM_RANGE, ranges)?;
    if wanted.token.is_empty() {
        return Ok(done(format!("invitations withdrawn: {}", invitations.withdraw(now, ranges))));
    }
    Ok(if invitations.invite(now, wanted, ranges)? { done("the node is invited") } else { pending("") })
}

/// The range that has `key`, or `range` if the key is empty. None while no range is known to have it. Redirects unless it is served here.
pub(super) fn served_range(mut range: RangeId, key: &Bytes, ranges: &impl Store) -> Result<Option<RangeId>, Failure> {
    let ids = BTreeSet::from_iter(ranges.known());
    if !key.is_empty() {
        let owners = ids.iter().filter_map(|id| Some((*id, ranges.shape(*id).filter(|it| it.span.contains(key))?)));
        let Some((owner, _)) = owners.max_by_key(|(_, shape)| shape.generation) else { return Ok(None) };
        range = owner;
    } else if !ids.contains(&range) {
        return refuse(format!("there is no range {range}"));
    }
    require_served(range, ranges).map(|()| Some(range))
}

/// Starts a comparison of a range's replicas, or returns the result of one.
fn check(now: Now, wanted: &Check, ranges: &mut impl Store) -> Answer {
    let Some(range) = served_range(RangeId(wanted.range), &wanted.key, ranges)? else { return Ok(pending("")) };
    let ids = BTreeSet::from_iter(ranges.known());
    let has_key = |span: Option<&std::ops::Range<Bytes>>| span.is_some_and(|span| span.contains(&wanted.key));
    if wanted.id == 0 {
        ranges.send(now, range, RangeCommand::BeginCheck);
        let running = ranges.status(range).and_then(|it| it.check).filter(|check| !check.has_ended());
        let Some(check) = running.map(|check| check.id) else { return Ok(pending("")) };
        return Ok(Administered { check, ..pending(format!("range {range}: replicas compute their checksums")) });
    }
    // Leadership or the key may have moved in the meantime.
    let is_wanted = |check: &&ConsistencyCheckStatus| {
        check.id == wanted.id && (wanted.key.is_empty() || has_key(check.span.as_ref()))
    };
    let Some(check) = ranges.status(range).and_then(|it| it.check).filter(is_wanted) else { return Ok(pending("")) };
    let next_key = check.span.as_ref().and_then(|span| key_behind(&span.end));
    let text = check.describe(range);
    let rebuilds_indexes = matches!(check.indexes, Some(IndexVerdict::Differ(_)));
    let answer = match (check.has_ended(), check.diverged_nodes().is_empty()) {
        (false, _) => pending(text),
        (true, true) if rebuilds_indexes => error(format!("INDEXES DIFFER: {text}"), ""),
        (true, true) => done(text),
        (true, false) => error(format!("REPLICAS DIFFER: {text}"), ""),
    };
    Ok(Administered {
        check: check.id,
        rebuilds_indexes,
        replicas_missing: Some(check.missing.len() as u64),
        next_key: next_key.unwrap_or_default(),
        ranges: ids.iter().map(|range| range.0).collect(),
        ..answer
    })
}

/// The first key of the range behind the one that ends here. The metadata range follows the keys of clients, and is the last.
pub(super) fn key_behind(end: &Bytes) -> Option<Bytes> {
    if *end == key::user_span().end {
        return Some(metadata_span().start);
    }
    key::is_users(end).then(|| end.clone())
}

pub(super) fn addresses(registry: &Registry) -> Vec<MemberAddress> {
    let address = |record: &NodeRecord| MemberAddress { node: record.node, peer_address: record.peer_address.clone() };
    registry.members().map(address).collect()
}

pub(super) fn applied_record(node: NodeId, ranges: &impl Store) -> Result<Option<NodeRecord>, NodeError> {
    Ok(metadata::decode(ranges.data().get(&system::node_key(node.0))?))
}

/// Writes a node's record, unless the same write is already in progress.
pub(super) fn store_record(now: Now, record: &NodeRecord, ranges: &mut impl Store) -> Result<(), NodeError> {
    let key = system::node_key(record.node);
    let logged: Option<NodeRecord> = metadata::decode(ranges.read_system(&key)?);
    if logged.is_none_or(|logged| record.is_removed() && !logged.is_removed()) {
        ranges.write_system(now, metadata::put(key, record));
    }
    Ok(())
}
