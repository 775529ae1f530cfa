//! What has happened to the keys, according to the archive: for `dstore backup events` and `dstore backup history`.
//!
//! ```text
//!  walk ──entries──> effects ──┬──> events (with key_counts and bursts)
//!                              ├──> history
//!                              └──> tail (which reads the archive itself, for `dstore undo`)
//! ```
//!
//! Each result has a *stamp*. The state before that stamp lacks the change, and `dstore undo` can go back to it.

mod bursts;
mod effects;
mod events;
mod history;
mod key_counts;
mod tail;
mod walk;

pub use self::bursts::Burst;
pub use self::effects::Cause;
pub use self::events::{Event, EventFilter, Events};
pub use self::history::{KeyChange, KeyHistory, KeyState};
pub use self::tail::{LaterChange, Tail};
pub use self::walk::Period;
