//! Decodes a node's log and data for offline tools, while no node runs on them; and [`Recovery`], which starts a new
//! cluster after the permanent loss of a majority; and [`begin_restored`], for one that starts with a backup.
//!
//! This module does no I/O of its own and needs no [`Node`](crate::Node): it reads through
//! [`Reader`](dstore_storage::Reader) and [`Log`](dstore_storage::Log). Only a recovery writes, through the functions it is given.

mod inventory;
mod level_20;
mod migration;
mod records;
mod recovery;
mod state;
mod survey;
mod transactions;

pub use inventory::Inventory;
pub use migration::{last_level, last_member_count};
pub use records::{NewRange, begin_system};
pub use recovery::{Chosen, Recovery, RecoveryError, WriteBatch};
pub use state::{Content, NodeInfo, RangeState, begin_restored, check_log, dropped_ranges, is_known_by_another_key};
pub use survey::{RangeRecovery, Survey};
