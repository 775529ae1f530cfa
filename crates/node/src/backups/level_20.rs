//! Hands out the data and the log of an unsplit cluster, from this node's own replica. This file goes with level 20.

use dstore_gateway::Gateway;
use dstore_raft::Time;
use dstore_range::{SYSTEM_RANGE, backup_spans_of};
use dstore_resp::Reply;
use dstore_storage::layout::Stamp;
use dstore_storage::snapshot::Export;
use dstore_storage::{Engine, LogIndex, RangeId, Term};
use dstore_wire::SessionId;

use super::{Backups, NO_ROOM, announce, numbers};
use crate::backup_pieces::PieceSource;
use crate::cluster::store::Store;
use crate::ranges::Ranges;
use crate::ranges::archive_retention::epoch;
use crate::{NodeError, metadata};

const RECOVERED: &str = "DIVERGED the range was recovered after this backup";
/// An older program would mix two histories in one archive. The last words make it exit.
const NEEDS_TERM: &str = "DIVERGED this cluster was recovered: use a newer `dstore backup` (ERR unknown command)";

impl Backups {
    /// Freezes a cluster's only range, if it has everything up to a stamp.
    pub(super) fn begin<E: Engine>(
        &mut self,
        now: Time,
        session: SessionId,
        (range, stamp): (RangeId, Stamp),
        gateway: &Gateway,
        ranges: &Ranges<E>,
    ) -> Result<Reply, NodeError> {
        let Some(replica) = ranges.get(range).filter(|_| range != SYSTEM_RANGE) else { return Ok(missing(range)) };
        let applied = replica.applied_state();
        let is_behind = replica.is_receiving_snapshot() || applied.stamp < stamp || applied.position.index.0 == 0;
        let is_recovering = epoch(applied.position.term) < epoch(replica.raft_status().term);

        if is_behind || is_recovering || !ranges.key_space().is_whole(replica.descriptor()) {
            return Ok(Reply::error("TRYAGAIN this node does not have all data yet"));
        } else if !self.open.make_room(session, gateway) {
            return Ok(Reply::error(NO_ROOM));
        }
        // It needs no id: a connection has one backup at a time. The position is read from the same frozen state as the data.
        let export = Export::begin(ranges.engine(), 0, backup_spans_of(range, None));
        let applied = metadata::applied(export.reader(), range)?;
        self.open.begin(now, session, Some(export));
        Ok(numbers(&announce(range, applied)))
    }
}

/// The entries of a cluster's only range that continue a backup of this term, or the reply in their place.
pub(super) fn only_log<E: Engine>(
    range: RangeId,
    after: LogIndex,
    term: Option<Term>,
    ranges: &Ranges<E>,
) -> Result<PieceSource, Reply> {
    let replica = ranges.get(range).filter(|_| range != SYSTEM_RANGE).ok_or_else(|| missing(range))?;
    let (applied, archived_epoch) = (replica.applied_state().position, term.map_or(0, epoch));
    if !ranges.key_space().is_whole(replica.descriptor()) {
        // Behind the first split, this log lacks writes. The gateway is about to refuse it.
        Err(Reply::error("TRYAGAIN the range is being split"))
    } else if epoch(replica.raft_status().term) > archived_epoch {
        Err(Reply::error(if term.is_some() { RECOVERED } else { NEEDS_TERM }))
    } else if epoch(applied.term) < archived_epoch || applied.index <= after {
        Err(Reply::Null)
    } else {
        Ok(PieceSource::Log(ranges.resources().log.clone(), range, after..applied.index))
    }
}

fn missing(range: RangeId) -> Reply {
    Reply::error(format!("ERR there is no range {range} here"))
}
