//! Lets nodes join, removes them, and compares their replicas, as an operator does.

use std::net::SocketAddr;
use std::process::Command;

use super::Cluster;
use crate::ports::free_ports;
use crate::process::{dstore_program, run};

impl Cluster {
    /// Adds a node that will join through the node `via`, without starting it. Returns its number. Works only on loopback.
    pub fn prepare_to_join(&mut self, via: usize) -> usize {
        let [address, peer] = free_ports(2)[..] else { panic!("two ports were asked for") };
        let via = self.members[via].peer.to_string();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        self.add_member(at(address), at(peer), ["--join", &via]);
        self.members.len() - 1
    }

    /// Adds a node that joins through the node `via`, and waits until it serves clients. Returns its number.
    ///
    /// # Panics
    ///
    /// If it does not.
    pub fn join(&mut self, via: usize) -> usize {
        let node = self.prepare_to_join(via);
        self.restart(node);
        node
    }

    /// Removes `node` from the cluster with a command to the node `via`. If `node` is running, it then exits with code 4.
    ///
    /// # Panics
    ///
    /// If it is not removed, or does not exit with that code.
    pub fn remove(&mut self, via: usize, node: usize, id: &str) {
        let peer = self.members[via].peer.to_string();
        let mut command = Command::new(dstore_program());
        command.args(["cluster", "remove", id, "--peer", &peer, "--cluster-secret-file"]).arg(&self.secret);
        // Only the removal of a running node can cost a copy.
        command.args(self.members[node].server.is_some().then_some("--yes"));
        run(&mut command, b"");
        if let Some(server) = self.members[node].server.take() {
            assert_eq!(server.wait().code(), Some(4), "node {node}:\n{}", self.stderr(node));
        }
        self.members[node].is_gone = true;
    }

    /// Lets the living nodes compare their replicas while they run, and returns the result.
    ///
    /// # Panics
    ///
    /// If those that answer differ.
    pub fn check(&self) -> String {
        run(self.check_command().arg("--allow-missing-replicas"), b"")
    }

    /// `dstore cluster check`, at the living nodes.
    pub fn check_command(&self) -> Command {
        let peers =
            self.living().into_iter().map(|node| self.members[node].peer.to_string()).collect::<Vec<_>>().join(",");
        let mut command = Command::new(dstore_program());
        command.args(["cluster", "check", "--peer", &peers, "--cluster-secret-file"]).arg(&self.secret);
        command
    }
}
