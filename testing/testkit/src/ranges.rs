//! Cuts the keys of a running cluster into ranges, as an operator does: once, or all the time.

use std::net::SocketAddr;
use std::process::Command;

use crate::process::{Server, dstore_program, run};
use crate::scratch::Scratch;

/// `dstore cluster` with these words, for the cluster that has nodes at these addresses.
pub fn command(nodes: &[SocketAddr], words: &[&str]) -> Command {
    let mut command = Command::new(dstore_program());
    let nodes = nodes.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
    command.arg("cluster").args(words).args(["--connect", &nodes]);
    command
}

/// Splits at each of `cuts`: first keys of ranges, such as `h,p,1/a`. The last of these is in database 1.
///
/// # Panics
///
/// If the cluster refuses.
pub fn split(node: SocketAddr, cuts: &str) {
    for cut in cuts.split_terminator(',') {
        let (db, key) = cut.split_once('/').unwrap_or(("0", cut));
        run(&mut command(&[node], &["split", key, "--db", db]), b"");
    }
}

/// `dstore cluster churn`: ranges split and merge until this is dropped.
#[derive(Debug)]
pub struct Churn(Server);

impl Churn {
    /// Starts it, and waits for the first split.
    ///
    /// # Panics
    ///
    /// If the cluster refuses.
    pub fn start(nodes: &[SocketAddr], scratch: &Scratch) -> Churn {
        Churn::run(nodes, scratch, &["churn"])
    }

    /// The same, and it moves replicas too. `scratch` is the cluster's.
    pub fn with_moves(nodes: &[SocketAddr], scratch: &Scratch) -> Churn {
        Churn::run(
            nodes,
            scratch,
            &["churn", "--cluster-secret-file", &scratch.path().join("secret").to_string_lossy()],
        )
    }

    fn run(nodes: &[SocketAddr], scratch: &Scratch, words: &[&str]) -> Churn {
        let started = Server::start(command(nodes, words), scratch, "churn.stderr", |_| Some(nodes[0]));
        Churn(started.unwrap_or_else(|refused| panic!("{refused:?}")))
    }

    /// Lets the changes so far not count.
    pub fn forget_changes(&self) {
        self.0.printed().for_each(drop);
    }

    /// Waits for so many further splits and merges, of which those since the last call count. Returns the number of all these.
    ///
    /// # Panics
    ///
    /// If it has ended, or changes nothing for a long time.
    pub fn wait_for_changes(&self, least: usize) -> usize {
        let is_change = |line: &String| !line.starts_with("failed");
        let mut changes = 0;
        crate::process::until("ranges split and merge", || {
            changes += self.0.printed().filter(is_change).count();
            (changes >= least).then_some(changes)
        })
    }
}
