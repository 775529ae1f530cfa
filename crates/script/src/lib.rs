//! Runs the Lua scripts of Redis clients, with limits on time and memory.
//!
//! An [`Interpreter`] has no access to data, sockets, clocks or files. Everything a script needs from outside goes through a [`Host`], which is
//! also told how much time the script uses. So a script can run anywhere and any number of times, and can be aborted without side effects.
//!
//! Invariants:
//!
//! 1. A script cannot change anything that another script sees: all state that outlives it is read-only (`prelude.lua`).
//! 2. It cannot reach the machine: no files, environment, native code or debugger.
//! 3. Its memory is limited ([`Limits::memory_bytes_max`]), and so is its time: the host is told of the time used and can
//!    end the script, whatever errors it catches.
//! 4. Numbers, strings and errors are those of Redis 7.0, which has Lua 5.1.
//!
//! The interpreter is LuaJIT with the JIT compiler disabled: its language is Lua 5.1, it is maintained, and it has none of
//! the known vulnerabilities of the original 5.1.5. See `docs/manual/scripts.md` for more.
//!
//! Read [`Host`] and [`Interpreter`] first, then `prelude.lua`.

mod header;
mod host;
mod interpreter;
mod json;
mod json_config;
mod matcher;
mod math;
mod msgpack;
mod natives;
mod packing;
mod patterns;
mod prelude;
mod random;
mod redis;
mod refusal;
mod reply;
mod source;
mod state;
mod watch;

pub use header::{Flags, Header, LibraryHeader};
pub use host::{Halt, Host, LogLevel};
pub use interpreter::{Function, Interpreter, Library, Limits, Script};
pub use source::{compile_ns, sha1_hex};
