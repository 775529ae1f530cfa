//! Runs the Lua scripts of Redis clients, with limits on work and memory.
//!
//! An [`Interpreter`] has no access to data, sockets, clocks or files. Everything a script needs from outside goes through a [`Host`], which is
//! also told how much work the script does. So a script can run anywhere and any number of times, and can be aborted without side effects.
//!
//! Invariants:
//!
//! 1. A script cannot change anything that another script sees: all state that outlives it is read-only (`prelude.lua`).
//! 2. It cannot reach the machine: no files, environment, native code or debugger.
//! 3. Its memory is limited ([`Limits::memory_bytes_max`]), and so is its work: the host is told of it and can
//!    end the script, whatever errors it catches.
//! 4. Its result depends only on its input and on the host's answers. Numbers, strings, errors and the order of keys are those of Redis.
//!
//! The interpreter is that of [`dstore_lua`].
//!
//! Read [`Host`] and [`Interpreter`] first, then `prelude.lua`.

mod elsewhere;
mod header;
mod host;
mod interpreter;
mod json;
mod json_config;
mod math;
mod msgpack;
mod natives;
mod packing;
mod prelude;
mod random;
mod redis;
mod refusal;
mod reply;
mod source;
mod state;

pub use dstore_lua::Dialect;
pub use elsewhere::{LoadedElsewhere, load_elsewhere};
pub use header::{Flags, Header, LibraryHeader};
pub use host::{Halt, Host, LogLevel};
pub use interpreter::{Function, Interpreter, Library, Limits, Script};
pub use source::sha1_hex;
