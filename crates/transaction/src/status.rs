//! What operators see of running transactions.

use dstore_raft::Time;
use dstore_storage::RangeId;

use crate::messages::{Id, Part};

/// A transaction whose client waits for this node's coordinator.
#[derive(Clone, Copy, Debug)]
pub struct OpenTransaction {
    /// The id of its client.
    pub client: u64,
    /// When its request arrived.
    pub arrived: Time,
    /// The name of its phase.
    pub phase: &'static str,
    /// A range that it waits for.
    pub range: Option<RangeId>,
    /// Whether it waits for a leader to grant a hold.
    pub awaits_hold: bool,
    /// Its attempts that met a conflict.
    pub conflicts: u32,
}

impl OpenTransaction {
    /// That of a request which is in no transaction, without what is its own.
    pub(crate) fn waiting(phase: &'static str, range: Option<RangeId>) -> OpenTransaction {
        OpenTransaction { client: 0, arrived: Time::default(), phase, range, awaits_hold: false, conflicts: 0 }
    }
}

/// A part that a leader has prepared and not finished.
#[derive(Clone, Copy, Debug)]
pub struct PreparedPart<'a> {
    /// Its transaction.
    pub id: Id,
    /// Its content.
    pub part: &'a Part,
    /// It is in doubt from this time on.
    pub overdue_at: Time,
}
