//! Starts, stops, kills and pauses the processes of the nodes, and cuts their power.

use super::Cluster;
use crate::powerloss::{Cut, PowerLoss, Style};
use crate::process::{Refused, Server, Starting, listens_on};

impl Cluster {
    /// The process id of a node.
    ///
    /// # Panics
    ///
    /// If it is down.
    pub fn pid(&self, node: usize) -> u32 {
        self.server(node).pid()
    }

    /// Everything that a node has written to standard error, including earlier processes.
    pub fn stderr(&self, node: usize) -> String {
        std::fs::read_to_string(self.scratch.path().join(stderr_name(node))).unwrap_or_default()
    }

    fn server(&self, node: usize) -> &Server {
        self.members[node].server.as_ref().unwrap_or_else(|| panic!("node {node} is down"))
    }

    /// Starts a node without waiting for it.
    ///
    /// # Panics
    ///
    /// If it is already up or cannot be started.
    pub fn spawn(&self, node: usize) -> Starting {
        let member = &self.members[node];
        assert!(member.server.is_none(), "node {node} is up already");
        let mut command = member.dstore.command();
        if let Some(power) = &member.power {
            power.attach(&mut command);
        }
        let command = match &self.plan.network {
            Some(network) => network.inside(node, &command),
            None => command,
        };
        Starting::spawn(command, &self.scratch, &stderr_name(node))
    }

    /// Starts the nodes that are down, all at once, and waits until each serves clients. A node may need the others for
    /// that.
    ///
    /// # Panics
    ///
    /// If one does not.
    pub fn start_all(&mut self) {
        let down: Vec<usize> = self.living().into_iter().filter(|node| self.members[*node].server.is_none()).collect();
        let starting: Vec<(usize, Starting)> = down.into_iter().map(|node| (node, self.spawn(node))).collect();
        for (node, starting) in starting {
            let ready = starting.wait(listens_on);
            self.members[node].server = Some(ready.unwrap_or_else(|refused| panic!("node {node}: {refused:?}")));
        }
    }

    /// Starts a node that is down and waits until it serves clients.
    ///
    /// # Errors
    ///
    /// If it refuses to start.
    pub fn try_restart(&mut self, node: usize) -> Result<(), Refused> {
        self.members[node].server = Some(self.spawn(node).wait(listens_on)?);
        Ok(())
    }

    /// Starts a node that is down and waits until it serves clients.
    ///
    /// # Panics
    ///
    /// If it does not.
    pub fn restart(&mut self, node: usize) {
        self.try_restart(node).unwrap_or_else(|refused| panic!("node {node}: {refused:?}"));
    }

    /// Kills a node with SIGKILL. The kernel closes its connections, so its peers notice at once.
    ///
    /// # Panics
    ///
    /// If it is already down.
    pub fn kill(&mut self, node: usize) {
        let member = &mut self.members[node];
        let mut server = member.server.take().unwrap_or_else(|| panic!("node {node} is down"));
        server.kill();
        member.is_paused = false;
    }

    /// Asks a node to stop, as a service manager does, and waits until it has exited. Returns its exit code.
    ///
    /// # Panics
    ///
    /// If it is down, or does not exit.
    pub fn stop(&mut self, node: usize) -> Option<i32> {
        self.members[node].server.take().unwrap_or_else(|| panic!("node {node} is down")).stop().code()
    }

    /// Kills all running nodes with SIGKILL.
    pub fn kill_all(&mut self) {
        for node in self.nodes().filter(|node| self.members[*node].server.is_some()).collect::<Vec<_>>() {
            self.kill(node);
        }
    }

    /// The interface for injecting disk faults into a node.
    ///
    /// # Panics
    ///
    /// If the cluster was set up without `Plan::watched`.
    pub fn power(&self, node: usize) -> &PowerLoss {
        self.members[node].power.as_ref().expect("the cluster was planned with watched directories")
    }

    /// Waits until a node that stops by itself has exited, and returns its exit code.
    ///
    /// # Panics
    ///
    /// If it is already down, or does not exit.
    pub fn wait_ended(&mut self, node: usize) -> Option<i32> {
        self.members[node].server.take().unwrap_or_else(|| panic!("node {node} is down")).wait().code()
    }

    /// Kills a node with SIGKILL and cuts its power: unsynced data is lost or torn.
    ///
    /// # Panics
    ///
    /// If the directory is not watched, or something was written that was not recorded.
    pub fn cut_power(&mut self, node: usize, style: Style, seed: u64) -> Cut {
        self.kill(node);
        let power = self.members[node].power.as_mut().expect("the cluster was planned with watched directories");
        power.cut(style, seed).unwrap_or_else(|error| panic!("node {node}: {error}"))
    }

    /// Pauses a node with SIGSTOP. Its connections stay open, as when a machine swaps or a virtual machine is migrated.
    pub fn pause(&mut self, node: usize) {
        self.server(node).pause();
        self.members[node].is_paused = true;
    }

    /// Continues a node with SIGCONT.
    pub fn resume(&mut self, node: usize) {
        self.server(node).resume();
        self.members[node].is_paused = false;
    }
}

fn stderr_name(node: usize) -> String {
    format!("node{node}.stderr")
}
