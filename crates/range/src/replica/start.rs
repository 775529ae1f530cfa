//! Opens a replica: loads its applied position and Raft membership, or creates them for a new range. Also resets the Raft log if a crash
//! left the log behind the stored data.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_cache::Cached;
use dstore_raft::{Config, Configuration, NodeId, Restored};
use dstore_storage::layout::local;
use dstore_storage::{Engine, Log, LogOp, Position, RangeId, WriteOp};
use dstore_wire::NodeLimits;

use super::applied::AppliedState;
use super::log::{check_no_log_gap, to_storage_position};
use crate::error::NodeError;
use crate::format::shape::LocalDescriptor;
use crate::pool::NodeResources;

/// The arguments for opening a range.
pub struct RangeOpenArgs<'a, E> {
    /// The range's id.
    pub range: RangeId,
    /// This node's id.
    pub me: NodeId,
    /// The initial members for bootstrap; empty if the replica gets its state from the leader.
    pub founders: &'a [NodeId],
    /// The initial key span, if the range is bootstrapped here and the key space is split.
    pub span: Option<Range<Bytes>>,
    /// The storage engine.
    pub engine: Cached<E>,
    /// A handle for reading the Raft log store, which all ranges of the node share.
    pub log: Arc<dyn Log>,
    /// The node's size limits and timeouts.
    pub limits: NodeLimits,
    /// The resources that all ranges of the node share.
    pub pool: NodeResources,
    /// Random seed; must differ at every start and for each range of a node.
    pub seed: u64,
}

/// Loads the applied state and its membership. Bootstraps an empty replica if `founders` are given.
pub(super) fn load_or_bootstrap_state<E: Engine>(
    engine: &E,
    range: RangeId,
    founders: &[NodeId],
    span: Option<&Range<Bytes>>,
) -> Result<(AppliedState, Configuration), NodeError> {
    let mut applied = AppliedState::decode(engine.get(&AppliedState::key(range))?.as_deref())?;
    let mut members = engine.get(&local::members_key(range))?;
    if applied.position == Position::default() && !founders.is_empty() {
        let first = Restored::bootstrap(Configuration::new(founders.iter().copied(), []));
        applied.position = to_storage_position(first.applied);
        let encoded = first.configuration.encode();
        let mut records = vec![
            WriteOp::Put { key: local::members_key(range), value: encoded.clone() },
            WriteOp::Put { key: AppliedState::key(range), value: applied.encode() },
        ];
        records.extend(span.map(|span| LocalDescriptor::at_bootstrap(span.clone()).to_write_op(range)));
        engine.write(&records)?;
        members = Some(encoded);
    }
    let configuration = match members {
        Some(stored) => Configuration::decode(&stored).map_err(|_| NodeError::Members { range })?,
        None if applied.position == Position::default() => Configuration::default(),
        None => return Err(NodeError::Members { range }),
    };
    Ok((applied, configuration))
}

pub(super) fn raft_config(limits: &dstore_wire::NodeLimits, log: &dyn Log) -> Config {
    Config {
        election_timeout: limits.election_timeout,
        heartbeat_interval: limits.heartbeat_interval,
        lease: limits.lease,
        lease_reads: limits.lease_reads,
        entry_bytes_max: log.payload_bytes_max() as u64,
        log_cache_bytes_max: limits.log_cache_bytes_max as u64,
        // The node limits uncommitted bytes itself.
        uncommitted_bytes_max: u64::MAX,
        ..Config::default()
    }
}

/// Resets the Raft log to continue from `applied`, if the log lacks that entry. A crash can cause this: a replica may apply entries that a
/// majority has committed before its own log has synced them.
pub(super) fn align_log_with_data(log: &dyn Log, range: RangeId, applied: Position) -> Result<(), NodeError> {
    check_no_log_gap(log, range, applied)?;
    let begin = log.status(range).map(|status| status.begin);
    let reset = match begin {
        None => Some(LogOp::Reset { range, begin: applied }),
        Some(_) => dstore_storage::log::begin_at_applied(log, range, applied),
    };
    if let Some(reset) = reset {
        if begin.is_some() {
            mark!(LogJoinsData);
            tracing::warn!(
                "range {range}: the data is at entry {applied}, which the log does not have: the log restarts there"
            );
        }
        // Do not wait for the sync: no later log write can become durable before this reset.
        log.submit(vec![reset], Box::new(|_| {})).map_err(NodeError::Log)?;
    }
    Ok(())
}
