//! [`Host`]: the interface through which a script reaches its environment, and how native functions inside the interpreter find it.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::ptr::NonNull;

use bytes::Bytes;
use dstore_lua::End;
use dstore_resp::{CommandSpec, ProtocolVersion, Reply};

/// Ends the script at once, whatever errors it tries to catch. The host knows the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Halt;

/// Level of a line that a script logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// `redis.LOG_DEBUG`
    Debug,
    /// `redis.LOG_VERBOSE`
    Verbose,
    /// `redis.LOG_NOTICE`
    Notice,
    /// `redis.LOG_WARNING`
    Warning,
}

/// The environment of a script.
pub trait Host {
    /// Executes a command. An error reply is returned to the script, which may continue.
    ///
    /// # Errors
    /// If the script must end.
    fn call(&mut self, args: Vec<Bytes>) -> Result<Reply, Halt>;

    /// The script has called `redis.setresp`.
    fn set_protocol(&mut self, _: ProtocolVersion) {}

    /// Whether the script's caller may run a command with these arguments. `None` if there is no such command.
    fn may_call(&self, args: &[Bytes]) -> Option<bool> {
        CommandSpec::find(args).map(|_| true)
    }

    /// Reports work of the script. It is counted, not measured; a unit takes about a nanosecond.
    ///
    /// # Errors
    /// If the script must end.
    fn spend(&mut self, ns: u64) -> Result<(), Halt>;

    /// Reports work of the compiler. There is none if this interpreter has compiled the script before.
    ///
    /// # Errors
    /// If the script must end.
    fn spend_compiling(&mut self, ns: u64) -> Result<(), Halt> {
        self.spend(ns)
    }

    /// The seed of `math.random`. Asked for at most once in a run, and only if the script needs it.
    fn random_seed(&mut self) -> u64 {
        0
    }

    /// The script has reached its limit of `bytes`. Returns the limit for its next run, which must not be lower.
    ///
    /// # Errors
    /// If the script must end.
    fn grow_memory(&mut self, bytes: usize) -> Result<usize, Halt> {
        Ok(bytes)
    }

    /// The script has reached its highest limit of memory in a new interpreter too. Unless the host ends it, it fails with an error.
    ///
    /// # Errors
    /// If the script must end.
    fn run_out_of_memory(&mut self) -> Result<(), Halt> {
        Ok(())
    }

    /// Undoes the script's commands: it is about to run again from its start.
    fn restart(&mut self) {}

    /// Logs a line for the script.
    fn log(&mut self, level: LogLevel, line: &[u8]);
}

thread_local! {
    /// The host of the script running on this thread; `None` while the host is in use.
    static LENT: Cell<Option<NonNull<dyn Host>>> = const { Cell::new(None) };
    /// A panic of the host. It waits here while the interpreter ends the script.
    static PANIC: Cell<Option<Box<dyn Any + Send>>> = const { Cell::new(None) };
}

/// Restores the previous host, even after a panic.
struct Restore(Option<NonNull<dyn Host>>);

impl Drop for Restore {
    fn drop(&mut self) {
        LENT.set(self.0);
    }
}

/// Makes `host` available to [`with_host`] while `run` runs.
pub(crate) fn lend<R>(host: &mut dyn Host, run: impl FnOnce() -> R) -> R {
    let host = NonNull::from(host);
    // SAFETY: only the lifetime changes. `Restore` removes the pointer before the borrow it was made from ends.
    #[allow(unsafe_code, reason = "functions inside of the interpreter cannot borrow")]
    let host = unsafe { std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host + 'static>>(host) };
    let _restore = Restore(LENT.replace(Some(host)));
    let done = run();
    PANIC.take().map_or(done, |panic| resume_unwind(panic))
}

/// Uses the host of the script running on this thread. `None` if there is no host, if it is already in use, or if it panics.
pub(crate) fn with_host<R>(using: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    let host = LENT.take()?;
    let _restore = Restore(Some(host));
    // SAFETY: `lend` holds the only borrow of the host and makes it available here. It was taken out of `LENT` above,
    // so nothing else uses it meanwhile.
    #[allow(unsafe_code, reason = "functions inside of the interpreter cannot borrow")]
    let host = unsafe { &mut *host.as_ptr() };
    catch_unwind(AssertUnwindSafe(|| using(host)))
        .map_err(|panic| {
            PANIC.set(Some(panic));
            dstore_lua::end(End::Halted);
        })
        .ok()
}

/// Passes the interpreter's work on to the host.
pub(crate) extern "C" fn report_running(ns: u64) -> bool {
    with_host(|host| host.spend(ns)) != Some(Err(Halt))
}

/// Passes the compiler's work on to the host.
pub(crate) extern "C" fn report_compiling(ns: u64) -> bool {
    with_host(|host| host.spend_compiling(ns)) != Some(Err(Halt))
}
