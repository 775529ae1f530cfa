//! Transactions across ranges, sans-IO. `docs/internals/transactions.md` explains the protocol.
//!
//! ```text
//!  request ──> draft over replicas and fetches ──> only reads: Validate ──────────> answered
//!                ^                             └─> writes: Prepare ── all say Yes ─> answered, then Finish and Forget
//!                └── Hold, range by range <── a conflict ──┘
//! ```
//!
//! The client's node runs the [`Coordinator`]. The leader of each range answers its [`Step`](messages::Step)s with the help of a
//! [`History`], a [`LockTable`] and [`Holds`]. This crate reads no data and evaluates no command.

/// Records that a marked place was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

mod balance;
mod coordinator;
mod draft;
mod history;
mod holds;
mod key_set;
mod locks;
#[cfg(feature = "marks")]
pub mod marks;
pub mod messages;
mod staged;
mod status;

pub use balance::balance_of;
pub use coordinator::{Coordinator, Output, Overdue, TransactionCounts};
pub use draft::{
    Draft, DraftRequest, Drafted, FeedRead, Member, MemberResult, Members, Staged, Waiter, Waiters, asks_for_point,
    awaited_keys,
};
pub use history::{ChangedKeys, History};
pub use holds::{HoldState, Holds};
pub use key_set::{KeyBag, KeySet};
pub use locks::{LockOwner, LockTable, Locks};
pub use staged::{PortionLoad, StagedPortion};
pub use status::{OpenTransaction, PreparedPart};
