//! The subcommands of KV.BACKUP for an unsplit cluster. This file goes with level 20.
//!
//! ```text
//!  KV.BACKUP RANGES                 the ranges: id and first key of each
//!  KV.BACKUP BEGIN range stamp      freezes the range's data on this node, if it has everything up to the stamp: index, term, stamp
//!  KV.BACKUP LOG range index        entries of the range's log that follow this one; null if there are none yet
//!  KV.BACKUP LOG range index term   the same, but DIVERGED if the range was recovered since that term
//! ```
//!
//! They would tear transactions across ranges, so all other clusters refuse them. An unsplit cluster has no restore points in turn.

use bytes::Bytes;
use dstore_dispatch::RangeCache;
use dstore_resp::Reply;
use dstore_storage::layout::Stamp;
use dstore_storage::{LogIndex, RangeId, Term};

use super::server::{BackupAnswer, number};
use crate::output::{BackupStep, Outbox, Output};
use crate::reply::{OrError, SYNTAX, fail};
use crate::session::Session;

/// Handles a subcommand, whose name is in capitals. Returns `None` if the cluster has split, or if all clusters treat the subcommand alike.
pub(super) fn back_up(
    session: &Session,
    subcommand: (&[u8], &[Bytes]),
    map: &RangeCache,
    out: &mut Outbox,
) -> OrError<Option<BackupAnswer>> {
    if map.unsplit_range().is_none() {
        return Ok(None);
    }
    let step = match subcommand {
        (b"RANGES", []) => {
            let pairs =
                map.start_keys().map(|(start, range)| [range.0.to_string().into(), start.clone()].map(Reply::Bulk));
            return Ok(Some(BackupAnswer::Here(Reply::Array(pairs.map(|pair| Reply::Array(pair.into())).collect()))));
        }
        (b"BEGIN", [range, stamp]) => BackupStep::Begin(RangeId(number(range)?), Stamp::from_u64(number(stamp)?)),
        (b"LOG", [range, index]) => BackupStep::Log(RangeId(number(range)?), LogIndex(number(index)?), None),
        (b"LOG", [range, index, term]) => {
            BackupStep::Log(RangeId(number(range)?), LogIndex(number(index)?), Some(Term(number(term)?)))
        }
        (b"RANGES" | b"BEGIN" | b"LOG" | b"POINT" | b"OPEN" | b"READ" | b"RECEIPTS" | b"TIP", _)
        | (b"ENTRIES", [_, _]) => {
            return fail(SYNTAX);
        }
        _ => return Ok(None),
    };
    out.push(Output::BackUp { session: session.id(), step });
    Ok(Some(BackupAnswer::Node))
}
