//! The semantics of commands: a pure function from a command and a view of the data to a reply and changes.
//!
//! # The contract
//!
//! [`evaluate`] takes a command, a [`View`] (get and scan) and a [`Context`] (database, time, limits) and returns an
//! [`Outcome`]: the reply and the [`Changes`] to keys. [`settle`] turns changes into *effects*: writes to the records
//! of the range that owns the keys. Neither modifies any data. The leader of a range evaluates commands, logs their
//! effects, and applies them once they are committed. Followers apply the same effects and never evaluate.
//!
//! Invariants:
//!
//! 1. The outcome depends only on the arguments: no clock, no randomness, no global state. (Each thread caches compiled scripts, and the
//!    clock may send a slow script to another thread.)
//! 2. An error reply changes nothing.
//! 3. If the view fails, the result is an `Err` and never an invented reply: the node stops.
//! 4. Every written key gets its own version, above all earlier versions (see [`Mode::Write`]).
//! 5. After the effects are applied, the key count of a database equals the number of its head records, and each head
//!    with an expiry has a record in the expiry index.
//! 6. A key whose deadline has passed is invisible and never reappears: see [`Outcome::needs_time`].
//! 7. Reads are metered: when the [`Meter`] runs out, evaluation ends and nothing is changed.
//!
//! Replies and errors match Redis 8.8, verified by randomized comparison; `docs/reference/redis-compatibility.md` lists the
//! differences. Connection-level commands (MULTI, SELECT, CLIENT, ...) are not here: they change a connection, not data.
//!
//! # Caveats
//!
//! RENAME, COPY and MOVE rewrite the whole value. Key counts and the expiry index belong to one range; splitting a
//! range must divide them.
//!
//! Read [`Outcome`] and [`View`] first, then follow GET and SET through `evaluate.rs`, `strings.rs`, `evaluation.rs` and `change.rs`.

mod administer;
mod bits;
mod block;
mod caller;
mod calls;
mod change;
mod collection;
mod comparison;
mod context;
mod copies;
mod counters;
mod covered;
mod cursors;
mod draft;
mod dump;
mod error;
mod errors;
mod evaluate;
mod evaluation;
mod events;
mod evict;
mod expiry;
mod extended;
mod feed;
mod geo;
mod glob;
mod growth;
mod handlers;
mod happenings;
mod hash;
mod hyperloglog;
mod increx;
mod keymiss;
mod keys;
mod layer;
mod lcs;
mod limits;
mod list;
mod meter;
mod number;
mod object;
mod options;
mod policy;
mod position;
mod random;
mod rename;
mod run;
mod scan;
mod script;
mod set;
mod shared;
mod size;
mod sort;
mod stop;
mod stream;
mod strings;
mod subscribers;
mod sweep;
mod sweep_room;
mod tuning;
mod users;
mod value;
mod versions;
mod view;
mod waiting;
mod walk;
mod zset;

pub use block::Block;
pub use caller::{Caller, ScriptOptions};
pub use calls::{CallCount, ScriptCalls};
pub use change::{Change, Changes, Owner, key_count, settle};
pub use collection::members::NamedMember;
pub use context::{Context, Features, Limits, Mode, Outcome, RangeState};
pub use cursors::{CursorTable, Cursors};
pub use dstore_script::{Dialect as LuaDialect, load_elsewhere};
pub use error::{CorruptReason, ViewError};
pub use errors::NO_REDIS_8;
pub use evaluate::{evaluate, evaluates};
pub use events::{Events, Happening, Message};
pub use evict::{Evicted, evict};
pub use feed::{FEED_RENEWAL_MS, Feeds, feed_cursor, sweep_feeds};
pub use growth::Growth;
pub use layer::{Bounds, Layer, scan_through};
pub use meter::{Meter, RECORD_BYTES};
pub use policy::Policy;
pub use script::library::declares_no_writes;
pub use shared::Shared;
pub use size::{has_size, size_of_record};
pub use strings::get_plain;
pub use subscribers::{Subscribed, Subscribers};
pub use sweep::{Sweep, SweepPosition, next_deadline, sweep};
pub use tuning::{NumberForm, Tuning, parse_bytes};
pub use value::version_of;
pub use view::{View, Visitor};
pub use waiting::{Wait, claim_interval, last_ids_wanted, releasing_stream, with_last_ids};

pub use dstore_storage::Direction;
