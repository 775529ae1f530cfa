//! Lua 5.1.5, the interpreter of Redis, patched so that a script can be bounded and gives the same result everywhere.
//!
//! The source comes from the crate `lua-src`. Each file of `patches/` begins with its purpose; the code that they call is in `c/`. `mlua` binds the
//! interpreter. This crate binds what the patches add: the *sandbox*, which holds the accounts of the script that runs on this thread.
//!
//! Invariants:
//!
//! 1. Nothing that a script observes depends on an address, on the garbage collector, or on earlier scripts. Neither does its count of work.
//! 2. The interpreter, its compiler and its libraries count their work, in units of about a nanosecond, and report it every few microseconds.
//! 3. After a script has [ended](End), it executes no instruction, whatever errors it catches.
//! 4. Limits never jump out of a Rust function. Its allocations succeed, and its next [`spend`] fails.

#![allow(unsafe_code, reason = "bindings of C")]

mod shortcut;

use std::ffi::c_int;

use mlua::{Lua, LuaOptions, StdLib, Table, lua_State};

pub use self::shortcut::{Argument, Entry, Returned, Shortcut, Slot, shortcut};

/// Receives the work since the last report. Returns whether the script may go on. It must not use the interpreter.
pub type Report = extern "C" fn(u64) -> bool;

unsafe extern "C" {
    safe fn sandbox_begin(bytes_max: usize, report: Report);
    safe fn sandbox_enter(stage: c_int);
    safe fn sandbox_spend(work: u64) -> bool;
    safe fn sandbox_report() -> bool;
    safe fn sandbox_end(why: c_int);
    safe fn sandbox_ended() -> c_int;
    safe fn sandbox_has_changed_library() -> bool;
    safe fn sandbox_set_dialect(dialect: c_int);
    safe fn sandbox_dialect() -> c_int;
    safe fn sandbox_has_dropped_escape() -> bool;
}

unsafe extern "C-unwind" {
    fn sandbox_open(state: *mut lua_State) -> c_int;
}

/// Who creates objects. Each stage numbers its tables, functions and coroutines from a start of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The code of a library, while it loads. Later changes to its objects are noticed: [`has_changed_library`].
    Library = 1,
    /// A script or function.
    Run = 2,
}

/// Why a script cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Its host said so.
    Halted = 1,
    /// It has reached the limit of memory.
    OutOfMemory = 2,
}

/// Another server whose Lua is imitated: the extensions of `patches/5-extensions.patch` that a loading library can reach are off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Redis.
    Redis = 1,
    /// Valkey.
    Valkey = 2,
}

/// Runs `run` in a dialect. Also returns whether the compiler has dropped the backslash of an escape that it otherwise knows.
///
/// An interpreter that `run` uses must not be used outside of it: it keeps the code that it has compiled.
pub fn in_dialect<R>(dialect: Dialect, run: impl FnOnce() -> R) -> (R, bool) {
    struct Restore;
    impl Drop for Restore {
        fn drop(&mut self) {
            sandbox_set_dialect(0);
        }
    }
    let _restore = Restore;
    sandbox_set_dialect(dialect as c_int);
    (run(), sandbox_has_dropped_escape())
}

/// The dialect of this thread, within [`in_dialect`].
pub fn dialect() -> Option<Dialect> {
    [Dialect::Redis, Dialect::Valkey].into_iter().find(|dialect| *dialect as c_int == sandbox_dialect())
}

/// Creates an interpreter with the libraries `string`, `table`, `math`, `coroutine` and `bit`, and `os.clock`. Nothing is limited until [`begin`].
///
/// The table has the tools to build an environment for scripts, which must not get them: see `c/library.c`.
///
/// # Errors
/// If the bindings fail.
pub fn open() -> mlua::Result<(Lua, Table)> {
    extern "C" fn unlimited(_: u64) -> bool {
        true
    }
    sandbox_begin(usize::MAX, unlimited);
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::default())?;
    // SAFETY: the function follows Lua's protocol for C functions.
    let tools = unsafe { lua.create_c_function(sandbox_open) }?.call(())?;
    Ok((lua, tools))
}

/// Opens new accounts for this thread. The interpreter may hold `bytes_max` bytes.
pub fn begin(bytes_max: usize, report: Report) {
    sandbox_begin(bytes_max, report);
    enter(Stage::Run);
}

/// Begins a stage.
pub fn enter(stage: Stage) {
    sandbox_enter(stage as c_int);
}

/// Counts work that is done outside the interpreter. Returns whether the script may go on.
#[must_use]
pub fn spend(work: u64) -> bool {
    sandbox_spend(work)
}

/// Reports the work that has not been reported yet.
pub fn report() {
    sandbox_report();
}

/// Ends the script, unless it has ended already.
pub fn end(why: End) {
    sandbox_end(why as c_int);
}

/// Why the script has ended early, if it has.
pub fn ended() -> Option<End> {
    [End::Halted, End::OutOfMemory].into_iter().find(|why| *why as c_int == sandbox_ended())
}

/// Whether this stage has changed a variable, table or iterator that a library created while it loaded.
pub fn has_changed_library() -> bool {
    sandbox_has_changed_library()
}
