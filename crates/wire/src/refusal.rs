//! [`Refused`]: why a batch has no result; and [`RefusalCode`], what its sender learns of that.

/// Why a batch has no result. Nothing was done, unless the reason says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The node does not lead the range in the given term, or does not serve yet.
    NotLeader,
    /// The request was forwarded, and its ticket has ended.
    Dismissed,
    /// The receiver is overloaded.
    Busy,
    /// The range waits for a merge, or for the latest users and settings; or the batch was admitted by older users than the range has.
    NotReady,
    /// A newer request of the same node has overtaken this one.
    Stale,
    /// The client no longer waits.
    Cancelled,
    /// This release cannot read the request.
    Unreadable,
    /// The batch was begun, and its outcome is unknown.
    Lost,
    /// The work was done, but its reply is no longer known.
    Forgotten,
    /// The first item needs keys of another range.
    WrongRange,
    /// The first item has met a lock, and must queue for its keys as a transaction.
    Locked,
    /// The first item writes, and is too long for the event loop. It must run as a transaction.
    Long,
    /// The work cannot run in a batch across ranges.
    Unbatched,
    /// The work competes for the key that its [`Hint`](crate::Hint) names.
    Contended,
}

/// What the sender of a refused batch does next. The numbers travel between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum RefusalCode {
    /// The batch was not refused.
    No = 0,
    /// Send the batch again, to the current leader.
    NotLeader = 1,
    /// Send the batch again later.
    Busy = 2,
    /// Send the batch again, if its client still waits for it.
    Stale = 3,
    /// Send a write again only if a request record keeps it from running twice.
    Lost = 4,
    /// Never send a write again.
    Forgotten = 5,
    /// Send the first item to its range if that has not had it yet, and otherwise to the coordinator.
    Elsewhere = 6,
    /// Send the batch to the home of the contended key.
    Contended = 7,
}

impl Refused {
    /// The code for the sender.
    pub fn code(self) -> RefusalCode {
        match self {
            Refused::NotLeader | Refused::Dismissed => RefusalCode::NotLeader,
            Refused::Busy | Refused::NotReady => RefusalCode::Busy,
            Refused::Stale | Refused::Cancelled | Refused::Unreadable => RefusalCode::Stale,
            Refused::Lost => RefusalCode::Lost,
            Refused::Forgotten => RefusalCode::Forgotten,
            Refused::WrongRange | Refused::Locked | Refused::Long | Refused::Unbatched => RefusalCode::Elsewhere,
            Refused::Contended => RefusalCode::Contended,
        }
    }
}
