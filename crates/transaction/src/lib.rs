//! What coordinators and leaders share: the [`messages`] of transactions, sets of keys, and locks.
//!
//! The coordinator is in `dstore-dispatch`, and the leader in `dstore-range`. `docs/internals/transactions.md` explains the protocol.

mod balance;
mod deferred;
mod key_set;
mod locks;
mod member;
pub mod messages;
mod staged;
mod status;

pub use balance::balance_of;
pub use deferred::{DeferredPortion, Progress};
pub use key_set::{KeyBag, KeySet, name_of};
pub use locks::{LockBag, Locks};
pub use member::{Member, Waiter, Waiters, awaited_keys};
pub use staged::{PortionLoad, PortionQueue, StagedPortion};
pub use status::{Overdue, PreparedPart};
