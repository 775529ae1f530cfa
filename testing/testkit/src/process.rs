//! Real processes: servers, which are ready when the call returns, and tools, which run to their end.
//!
//! Nothing here sleeps. A server is ready when it prints the line that says so; a process has ended when it was waited
//! for. [`PATIENCE`] is only the time after which a hanging process fails the test.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::powerloss::PowerLoss;
use crate::scratch::{Scratch, profile_directory};

/// Time limit for operations that normally take seconds at most, generous enough for the slowest hosts.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Looks again and again until there is something.
///
/// # Panics
///
/// If there is nothing within [`PATIENCE`].
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until the node with this data directory has prepared its next log segment. Until then a fault may strike that file instead of the log.
///
/// # Panics
///
/// If it does not.
pub fn wait_for_spare_segment(data: &Path) {
    let is_spare = |name: &str| name.starts_with("spare-") && !name.ends_with(".making");
    until("the log has a spare segment", || {
        std::fs::read_dir(data.join("log")).ok()?.flatten().find(|file| is_spare(&file.file_name().to_string_lossy()))
    });
}

/// For [`Dstore::start_through`]: the process sees a date that is a year ahead.
pub const YEAR_AHEAD: [&str; 2] = ["env", concat!("LD_PRELOAD=", env!("YEAR_AHEAD_LIBRARY"))];

/// Flags for a node with files so small that a test's writes fill several of them.
pub const SMALL: [&str; 8] = [
    "--value-bytes-max",
    "1MiB",
    "--log-segment-bytes",
    "10MiB",
    "--log-bytes-max",
    "4MiB",
    "--memory-bytes-max",
    "64MiB",
];

/// Flags with which a busy machine or a slow disk neither changes a leader nor fails a request.
pub const STEADY: [&str; 6] =
    ["--election-timeout-ms", "3000", "--disk-stall-ms", "60000", "--request-timeout-ms", "60000"];

/// Lock for a test that must run alone: the other tests of the same program that take it wait.
pub fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A running server. Dropping it kills it.
#[derive(Debug)]
pub struct Server {
    child: Child,
    address: SocketAddr,
    stderr: PathBuf,
    /// Closed when the process has closed its standard output.
    output: Receiver<String>,
}

/// A server that exited instead of becoming ready.
#[derive(Debug)]
pub struct Refused {
    /// Its exit status.
    pub status: ExitStatus,
    /// Its complete standard error.
    pub stderr: String,
}

/// A server that was started and is not ready yet. Dropping it kills it.
#[derive(Debug)]
pub struct Starting {
    process: Server,
}

impl Starting {
    /// Starts `command`. Its standard error goes to a file called `name` in `scratch`.
    ///
    /// # Panics
    ///
    /// If the process cannot be started.
    pub fn spawn(mut command: Command, scratch: &Scratch, name: &str) -> Starting {
        let stderr = scratch.path().join(name);
        let log =
            File::options().create(true).append(true).open(&stderr).expect("the scratch directory can be written");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        let lines = child.stdout.take().expect("standard output is piped");
        let (sender, output) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(lines).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break; // the test is over
                }
            }
        });
        let address = SocketAddr::from(([0, 0, 0, 0], 0)); // unknown until the server reports it
        Starting { process: Server { child, address, stderr, output } }
    }

    /// Waits until `ready` finds the server's address in a line of its standard output.
    ///
    /// # Errors
    ///
    /// If the process exited before it was ready.
    ///
    /// # Panics
    ///
    /// If it is neither ready nor gone within [`PATIENCE`].
    pub fn wait(self, ready: impl Fn(&str) -> Option<SocketAddr>) -> Result<Server, Refused> {
        let mut server = self.process;
        loop {
            match server.output.recv_timeout(PATIENCE) {
                Ok(line) => {
                    if let Some(address) = ready(&line) {
                        server.address = address;
                        return Ok(server);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => {
                    let status = server.child.wait().expect("the child is ours to wait for");
                    return Err(Refused { status, stderr: server.stderr() });
                }
                Err(RecvTimeoutError::Timeout) => {
                    panic!("process {} is not ready, see {}", server.pid(), server.stderr.display())
                }
            }
        }
    }

    /// Its standard error so far.
    pub fn stderr(&self) -> String {
        self.process.stderr()
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Whether it is running.
    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }
}

impl Server {
    /// Starts `command` and waits until `ready` finds the server's address in a line of its standard output. Its
    /// standard error goes to a file called `name` in `scratch`.
    ///
    /// # Errors
    ///
    /// If the process exited before it was ready.
    ///
    /// # Panics
    ///
    /// If the process cannot be started, or is neither ready nor gone within [`PATIENCE`].
    pub fn start(
        command: Command,
        scratch: &Scratch,
        name: &str,
        ready: impl Fn(&str) -> Option<SocketAddr>,
    ) -> Result<Server, Refused> {
        Starting::spawn(command, scratch, name).wait(ready)
    }

    /// Its address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its port, as text for command lines.
    pub fn port(&self) -> String {
        self.address.port().to_string()
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its standard error, including that of earlier processes with the same file.
    pub fn stderr(&self) -> String {
        std::fs::read_to_string(&self.stderr).unwrap_or_default()
    }

    /// The lines of its standard output since it was ready, or since the last call.
    pub fn printed(&self) -> impl Iterator<Item = String> {
        self.output.try_iter()
    }

    /// Whether it is running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Kills it with SIGKILL.
    ///
    /// # Panics
    ///
    /// If it cannot be waited for.
    pub fn kill(&mut self) {
        let _ = self.child.kill(); // fails if it has already ended
        self.child.wait().expect("the child is ours to wait for");
    }

    /// Asks it to stop, as a service manager does, without waiting.
    ///
    /// # Panics
    ///
    /// If it has already ended.
    pub fn terminate(&self) {
        send(Signal::TERM, self.pid());
    }

    /// Pauses it with SIGSTOP until [`Server::resume`]. Its connections stay open.
    ///
    /// # Panics
    ///
    /// If it has already ended.
    pub fn pause(&self) {
        send(Signal::STOP, self.pid());
    }

    /// Continues it with SIGCONT.
    ///
    /// # Panics
    ///
    /// If it has already ended.
    pub fn resume(&self) {
        send(Signal::CONT, self.pid());
    }

    /// Asks it to stop, as a service manager does, and waits until it has exited.
    ///
    /// # Panics
    ///
    /// If it does not exit within [`PATIENCE`].
    pub fn stop(self) -> ExitStatus {
        self.terminate();
        self.wait()
    }

    /// Waits until it has exited by itself.
    ///
    /// # Panics
    ///
    /// If it does not exit within [`PATIENCE`].
    pub fn wait(mut self) -> ExitStatus {
        loop {
            match self.output.recv_timeout(PATIENCE) {
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("process {} does not end", self.pid()),
            }
        }
        self.child.wait().expect("the child is ours to wait for")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// How to start `dstore` on one data directory.
#[derive(Clone, Debug)]
pub struct Dstore {
    /// `None` for [`dstore_program`].
    program: Option<PathBuf>,
    data: PathBuf,
    arguments: Vec<String>,
}

impl Dstore {
    /// A node with its data in `data`, on a port that it chooses.
    pub fn on(data: &Path) -> Dstore {
        Dstore { program: None, data: data.to_path_buf(), arguments: Vec::new() }
    }

    /// Uses another build of the program than the one under test.
    pub fn program(mut self, program: &Path) -> Dstore {
        self.program = Some(program.to_path_buf());
        self
    }

    /// Adds flags of `dstore start`.
    pub fn flags(mut self, flags: &[&str]) -> Dstore {
        self.arguments.extend(flags.iter().map(|flag| flag.to_string()));
        self
    }

    /// The command line, for a test that runs it itself.
    pub fn command(&self) -> Command {
        let mut command = Command::new(self.program.clone().unwrap_or_else(dstore_program));
        command.arg("start").arg("--data-dir").arg(&self.data);
        if !self.arguments.iter().any(|flag| matches!(flag.as_str(), "--listen" | "--tls-listen")) {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        command.args(&self.arguments);
        command
    }

    /// Starts it.
    ///
    /// # Errors
    ///
    /// If it refuses to start.
    pub fn start(&self, scratch: &Scratch) -> Result<Server, Refused> {
        Server::start(self.command(), scratch, "dstore.stderr", listens_on)
    }

    /// Starts it through a command that sets something up and then becomes its last arguments, as `env` does.
    ///
    /// # Errors
    ///
    /// If it refuses to start.
    ///
    /// # Panics
    ///
    /// If `through` is empty.
    pub fn start_through(&self, through: &[&str], scratch: &Scratch) -> Result<Server, Refused> {
        let (node, mut command) = (self.command(), Command::new(through[0]));
        command.args(&through[1..]).arg(node.get_program()).args(node.get_args());
        Server::start(command, scratch, "dstore.stderr", listens_on)
    }

    /// Starts it with its data directory watched.
    ///
    /// # Errors
    ///
    /// If it refuses to start.
    pub fn start_watched(&self, scratch: &Scratch, power: &PowerLoss) -> Result<Server, Refused> {
        let mut command = self.command();
        power.attach(&mut command);
        Server::start(command, scratch, "dstore.stderr", listens_on)
    }
}

/// Parses the line `dstore 0.1.0 listens on 127.0.0.1:6379`.
pub(crate) fn listens_on(line: &str) -> Option<SocketAddr> {
    line.split_once(" listens on ")?.1.split_whitespace().next()?.parse().ok()
}

/// The path of the server program: the value of `DSTORE_BIN`, or the program that cargo built beside the running test.
///
/// # Panics
///
/// If it does not exist: `cargo test` alone does not build another package's program.
pub fn dstore_program() -> PathBuf {
    let program = std::env::var_os("DSTORE_BIN").map_or_else(|| profile_directory().join("dstore"), PathBuf::from);
    assert!(
        program.is_file(),
        "{} is missing: build it with `cargo build -p dstore-server`, or name another in DSTORE_BIN",
        program.display()
    );
    program
}

/// Starts a server that accepts the flags of `redis-server` on a free port, with its files in `directory`.
///
/// # Panics
///
/// If it does not start.
pub fn start_redis_like(program: &Path, scratch: &Scratch, directory: &Path, arguments: &[&str]) -> Server {
    // Redis cannot choose a free port itself. A port that is free now may be taken a moment later; then try another.
    for _ in 0..10 {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
        let mut command = Command::new(program);
        command.args(["--bind", "127.0.0.1", "--port", &free.port().to_string(), "--dir"]).arg(directory);
        command.args(arguments);
        let ready = |line: &str| line.contains("eady to accept connections").then_some(free);
        if let Ok(server) = Server::start(command, scratch, "redis.stderr", ready) {
            return server;
        }
    }
    panic!("{} does not start, see {}", program.display(), scratch.path().display());
}

/// Runs a tool to its end, with `input` as its standard input, and returns its standard output.
///
/// # Panics
///
/// If it cannot be run, or its exit code is not 0. The message contains all its output.
pub fn run(command: &mut Command, input: &[u8]) -> String {
    let output = run_to_end(command, input);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?} ended with {}:\n{stdout}\n{stderr}", output.status);
    stdout.into_owned()
}

/// Runs a program to its end, with any exit status. `input` is its standard input. It is killed after [`PATIENCE`].
///
/// # Panics
///
/// If it cannot be run.
pub fn run_to_end(command: &mut Command, input: &[u8]) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let mut stdin = child.stdin.take().expect("standard input is piped");
    let pid = child.id();
    let (ended, end) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if end.recv_timeout(PATIENCE) == Err(RecvTimeoutError::Timeout) {
                signal(Signal::KILL, pid);
            }
        });
        scope.spawn(move || {
            let _ = stdin.write_all(input); // a tool may end without reading everything
        });
        let output = child.wait_with_output().expect("the child is ours to wait for");
        drop(ended);
        output
    })
}

/// Sends a signal to a process that a test has started.
///
/// # Panics
///
/// If it has already ended, and was waited for.
pub fn send(name: Signal, pid: u32) {
    assert!(signal(name, pid), "process {pid} has ended already");
}

/// Sends a signal. Returns false if there is no such process.
fn signal(signal: Signal, pid: u32) -> bool {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("process ids are small and positive");
    kill_process(pid, signal).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_that_a_server_prints_tells_where_it_listens() {
        assert_eq!(listens_on("dstore 0.1.0 listens on 127.0.0.1:7001"), Some(([127, 0, 0, 1], 7001).into()));
        assert_eq!(listens_on("dstore 0.1.0 listens on [::1]:7001 and more"), "[::1]:7001".parse().ok());
        assert_eq!(listens_on("  data  x listens on nothing"), None);
    }

    #[test]
    fn a_server_is_ready_when_this_returns_and_gone_when_it_was_told() {
        let scratch = Scratch::new("process");
        let mut server = start_redis_like(Path::new("redis-server"), &scratch, scratch.path(), &["--save", ""]);
        let ping = |server: &Server| run_to_end(Command::new("redis-cli").args(["-p", &server.port(), "ping"]), b"");
        assert_eq!(ping(&server).stdout, b"PONG\n");
        assert!(server.is_running());
        assert_eq!(server.stop().code(), Some(0));
    }

    #[test]
    fn a_server_that_does_not_start_says_why() {
        let scratch = Scratch::new("process");
        let mut command = Command::new("sh");
        command.args(["-c", "echo no use >&2; exit 7"]);
        let refused = Server::start(command, &scratch, "stderr", listens_on).unwrap_err();
        assert_eq!((refused.status.code(), refused.stderr.as_str()), (Some(7), "no use\n"));
    }

    #[test]
    fn a_tool_is_given_its_input_and_its_output_is_returned() {
        let long = vec![b'x'; 1 << 20];
        assert_eq!(run(&mut Command::new("cat"), &long).len(), long.len());
    }
}
