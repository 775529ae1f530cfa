//! What coordinators and leaders share: the [`messages`] of transactions, sets of keys, and locks.
//!
//! The coordinator is in `dstore-dispatch`, and the leader in `dstore-range`. `docs/internals/transactions.md` explains the protocol.

/// Records that a marked place was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

mod balance;
mod history;
mod holds;
mod key_set;
mod locks;
#[cfg(feature = "marks")]
pub mod marks;
mod member;
pub mod messages;
mod staged;
mod status;

pub use balance::balance_of;
pub use history::{ChangedKeys, History};
pub use holds::{HoldState, Holds};
pub use key_set::{KeyBag, KeySet};
pub use locks::{LockBag, LockOwner, LockTable, Locks};
pub use member::{Member, Waiter, Waiters, awaited_keys};
pub use staged::{PortionLoad, StagedPortion};
pub use status::{Overdue, PreparedPart};
