//! A child process: signals, and its exit status. Dropping the value ends the process.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Delay between two checks whether a process has ended.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// A process that runs, or has ended and was not waited for yet.
#[derive(Debug)]
pub struct Process {
    child: Child,
    begun: Instant,
    times_told_to_end: u32,
}

/// Wraps a command so that the kernel kills its process when this one dies, for whatever reason. Its environment variables
/// are set only for it, and not for the tools that start it. It must be started from a thread that lives as long as the run.
pub fn bound_to_us(command: &Command) -> Command {
    let mut bound = Command::new("setpriv");
    bound.args(["--pdeathsig", "KILL", "env"]);
    for (name, value) in command.get_envs() {
        if let Some(value) = value {
            let mut assignment = name.to_owned();
            assignment.push("=");
            assignment.push(value);
            bound.arg(assignment);
        }
    }
    bound.arg(command.get_program()).args(command.get_args());
    bound
}

impl Process {
    /// Starts a process. Its output is appended to a file.
    ///
    /// # Errors
    ///
    /// If it cannot be started.
    pub fn spawn(mut command: Command, log: &Path) -> io::Result<Process> {
        let log = File::options().create(true).append(true).open(log)?;
        // It gets its own process group: ctrl-C is handled by this process, which ends the others in order.
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.spawn()?;
        Ok(Process { child, begun: Instant::now(), times_told_to_end: 0 })
    }

    fn signal(&self, signal: Signal) {
        let pid =
            i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("process ids are small and positive");
        let _ = kill_process(pid, signal); // it may have ended, but its id stays valid until it is waited for
    }

    /// Sends SIGKILL, and waits.
    pub fn kill(&mut self) {
        let _ = self.child.kill(); // fails if it has already ended
        let _ = self.child.wait();
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self) {
        self.times_told_to_end += 1;
        self.signal(Signal::CONT); // a paused process would not receive it
        self.signal(Signal::TERM);
    }

    /// Sends SIGSTOP.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Its exit status, if it has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// How often it was told to stop. The second time it must not wait for anything.
    pub fn times_told_to_end(&self) -> u32 {
        self.times_told_to_end
    }

    /// Time since it was started.
    pub fn age(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Waits for its exit status, at most for `time`.
    pub fn wait_within(&mut self, time: Duration) -> Option<ExitStatus> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.ended() {
                return Some(status);
            }
            if begun.elapsed() > time {
                return None;
            }
            std::thread::sleep(LOOK_AGAIN); // there is no other way to wait for a child with a time limit
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
