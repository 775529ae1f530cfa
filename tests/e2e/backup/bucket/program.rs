//! Runs `dstore` so that it reaches nothing but the servers of the test.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::LazyLock;

use dstore_testkit::process::{Dstore, SMALL, Server, Signal, dstore_program, run, send, until};
use dstore_testkit::scratch::Scratch;

use super::http::{answer, serve};

pub(super) const SECRET: &str = "a/secret+";

/// The program without credentials. It inherits no variable, and a mock stands for STS and for the machine's metadata service.
pub(super) fn anonymous(endpoint: &str, arguments: &[&str]) -> Command {
    static NOTHING: LazyLock<String> = LazyLock::new(|| serve(|_| answer(404, "")));
    let mut command = Command::new(dstore_program());
    command.args(arguments).env_clear().env("AWS_ENDPOINT_URL", endpoint);
    command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*NOTHING).env("AWS_ENDPOINT_URL_STS", &*NOTHING);
    command
}

pub(super) fn dstore(endpoint: &str, arguments: &[&str]) -> Command {
    let mut command = anonymous(endpoint, arguments);
    command.env("AWS_ACCESS_KEY_ID", "backup").env("AWS_SECRET_ACCESS_KEY", SECRET);
    command
}

pub(super) fn node(scratch: &Scratch, name: &str) -> Server {
    Dstore::on(&scratch.path().join(name)).flags(&SMALL).start(scratch).unwrap()
}

/// Restores and starts a node. Returns what the program has said too. The last restored node must have ended.
pub(super) fn restore(scratch: &Scratch, endpoint: &str, arguments: &[&str]) -> (Server, String) {
    let data = scratch.path().join("restored");
    let _ = fs::remove_dir_all(&data); // there is none at first
    let said = run(dstore(endpoint, &["restore", "--data-dir", data.to_str().unwrap()]).args(arguments), b"");
    (node(scratch, "restored"), said)
}

/// A running `dstore backup --follow`. Dropping it ends it.
pub(super) struct Following {
    process: Child,
    output: PathBuf,
}

impl Following {
    /// Waits until it has taken its backup.
    pub(super) fn start(scratch: &Scratch, command: &mut Command, node: SocketAddr) -> Following {
        let output = scratch.path().join("follow.out");
        let file = File::create(&output).unwrap();
        command.args(["--follow", "--connect", &node.to_string()]).stdout(file.try_clone().unwrap()).stderr(file);
        let mut following = Following { process: command.spawn().unwrap(), output };
        following.wait("it archives", |said| said.contains("archiving"));
        following
    }

    pub(super) fn said(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// Waits for a condition, which gets the output so far. The program must not end meanwhile.
    pub(super) fn wait(&mut self, what: &str, mut holds: impl FnMut(&str) -> bool) {
        until(what, || {
            assert!(self.process.try_wait().unwrap().is_none(), "it has ended before {what}: {}", self.said());
            holds(&self.said()).then_some(())
        });
    }

    pub(super) fn signal(&self, signal: Signal) {
        send(signal, self.process.id());
    }

    /// Stops it. Returns its output, as an error if it has failed.
    pub(super) fn stop(mut self) -> Result<String, String> {
        self.signal(Signal::TERM);
        if until("it ends", || self.process.try_wait().unwrap()).success() { Ok(self.said()) } else { Err(self.said()) }
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let _ = self.process.kill(); // it may have ended
        let _ = self.process.wait();
    }
}
