//! What a leader tells its node about the records of transactions.

use dstore_raft::Time;

use crate::messages::{Id, Part, Participant};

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

/// The record of a transaction that its coordinator has not ended in time.
#[derive(Debug)]
pub struct Overdue {
    /// The transaction.
    pub id: Id,
    /// Its parts.
    pub participants: Vec<Participant>,
    /// Whether only its record is left.
    pub is_committed: bool,
    /// Whether its coordinator may revoke it.
    pub is_revocable: bool,
}
