//! Reconstructs what happened to keys from the archived log, for `dstore backup events` and `dstore backup history`.
//!
//! ```text
//!  walk ──entries──> effects ──┬──> events (with key_counts, bursts, swaps and definitions)
//!                              ├──> history
//!                              └──> tail (which reads the archive itself, for `dstore undo`)
//! ```
//!
//! Each change is reported with its hybrid logical clock timestamp (`Stamp`). Given that timestamp, `dstore undo` can restore the state
//! just before the change.

mod bursts;
mod definitions;
mod effects;
mod events;
mod history;
mod key_counts;
mod key_records;
mod swaps;
mod tail;
mod walk;

pub use self::bursts::DeletionBurst;
pub use self::definitions::{DefinitionRemoval, DeletedKeys};
pub use self::effects::RemovalCause;
pub use self::events::{Event, EventFilter, EventsInPeriod};
pub use self::history::{KeyChange, KeyHistoryExtent, KeyHistoryItem, KeyState};
pub use self::key_records::KeyRecords;
pub use self::tail::{ChangeReader, ClientChange, TailItem};
pub use self::walk::Period;
