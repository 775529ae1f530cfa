//! Starts, probes and stops the child process of one demo node. The child exits when its stdin closes, so it cannot
//! outlive the demo.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::layout::NodeLayout;

/// The timeout for connecting to a node's `/readyz` endpoint, and for reading its reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The process of a node.
pub(super) struct NodeProcess {
    number: usize,
    admin: SocketAddr,
    log: PathBuf,
    child: Child,
    /// The pipe to the child's stdin. The node stops when the pipe closes.
    stdin: Option<ChildStdin>,
    /// The child's exit status, once the child is reaped.
    status: Option<ExitStatus>,
}

impl NodeProcess {
    /// Starts the node. `ended` is called on another thread when the process has ended.
    ///
    /// # Errors
    ///
    /// The process cannot be started.
    pub(super) fn start(place: &NodeLayout, ended: impl FnOnce() + Send + 'static) -> anyhow::Result<NodeProcess> {
        let log_file = File::create(&place.log).with_context(|| format!("cannot write {}", place.log.display()))?;
        let mut child = Command::new(std::env::current_exe()?)
            .args(["start", "--stop-with-stdin", "--migrate", "--config"])
            .arg(&place.config)
            .stdin(Stdio::piped())
            .stdout(log_file.try_clone()?)
            .stderr(log_file)
            // Keep Ctrl-C from reaching the node, so that the demo can stop it gracefully.
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start node {}", place.number))?;
        let pid = Pid::from_child(&child);
        let wait = move || {
            // `NOWAIT` leaves the child unreaped, so the OS cannot reuse its pid yet.
            let noticed = || waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
            while noticed().is_err_and(|error| error == rustix::io::Errno::INTR) {}
            ended();
        };
        std::thread::Builder::new().name(format!("node {}", place.number)).spawn(wait)?;
        let stdin = child.stdin.take();
        Ok(NodeProcess { number: place.number, admin: place.admin, log: place.log.clone(), child, stdin, status: None })
    }

    /// The node's process id.
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether the child process has not been reaped yet.
    pub(super) fn is_running(&self) -> bool {
        self.status.is_none()
    }

    /// Checks through `/readyz` that the node is ready for clients.
    ///
    /// # Errors
    ///
    /// The node is not ready or does not reply; the text gives the reason.
    pub(super) fn check_ready(&self) -> Result<(), String> {
        let ask = || -> std::io::Result<String> {
            let mut stream = TcpStream::connect_timeout(&self.admin, REPLY_TIMEOUT)?;
            stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
            stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            Ok(answer)
        };
        let answer = ask().map_err(|error| match self.last_log_line() {
            Some(words) => format!("{error}; its last words: {words}"),
            None => error.to_string(),
        })?;
        if answer.starts_with("HTTP/1.1 200 ") {
            return Ok(());
        }
        Err(answer.lines().last().unwrap_or("it says nothing").to_owned())
    }

    /// Starts a graceful shutdown by closing the node's stdin. Does not wait.
    pub(super) fn ask_to_stop(&mut self) {
        self.stdin = None;
    }

    /// Reaps the process. Waits if it is still running.
    pub(super) fn reap(&mut self) {
        if self.status.is_none() {
            // Fails only if the process was already reaped elsewhere.
            self.status = Some(self.child.wait().unwrap_or_default());
        }
    }

    /// Kills the child process if it still runs, and reaps it.
    pub(super) fn kill(&mut self) {
        // The error is ignored: the process may have exited already.
        let _ = self.child.kill();
        self.reap();
    }

    /// Reaps the process, and describes how it exited. After a failure, the text includes its last log line.
    pub(super) fn reap_and_describe_exit(&mut self) -> String {
        self.reap();
        let status = self.status.unwrap_or_default();
        let how = match (status.signal(), status.code()) {
            (Some(signal), _) => format!("was ended by signal {signal}"),
            (None, Some(0)) => "has stopped".to_owned(),
            (None, code) => {
                let words = self.last_log_line().unwrap_or_else(|| format!("see {}", self.log.display()));
                format!("ended with exit code {}: {words}", code.unwrap_or_default())
            }
        };
        format!("node {} (pid {}) {how}", self.number, self.pid())
    }

    fn last_log_line(&self) -> Option<String> {
        let text = std::fs::read(&self.log).ok()?;
        let text = String::from_utf8_lossy(&text);
        text.lines().rev().find(|line| !line.trim().is_empty()).map(str::to_owned)
    }
}
