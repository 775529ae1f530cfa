//! A cluster of real `dstore` processes, on loopback or each in its own namespace of a [`Network`].
//!
//! Tests can kill, pause, disconnect and restart nodes, and cut their power. Everything is cleaned up when the value is
//! dropped. Addresses stay the same through restarts.
//!
//! To wait for a state, the status of a node (`INFO raft`) is polled, because a process offers no event to wait for.
//! Tests must not use the duration of such a wait as a measurement.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Client, Reply};
use crate::namespaces::{Network, dial};
use crate::ports::free_ports;
use crate::powerloss::{Cut, PowerLoss, Style};
use crate::process::{Dstore, PATIENCE, Refused, Server, Starting, dstore_program, listens_on, run};
use crate::ranges;
use crate::scratch::Scratch;

/// Delay between two polls of a node.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Time limit for a status request. If a busy node exceeds it, it is asked again.
const TELL_WITHIN: Duration = Duration::from_secs(5);

/// The setup of a cluster.
#[derive(Debug)]
pub struct Plan {
    name: String,
    nodes: usize,
    flags: Vec<String>,
    cuts: Option<String>,
    is_watched: bool,
    network: Option<Arc<Network>>,
    /// `None` for [`dstore_program`].
    program: Option<PathBuf>,
}

impl Plan {
    /// Three nodes on loopback. `name` is part of the scratch directory's name.
    pub fn new(name: &str) -> Plan {
        Plan {
            name: name.to_owned(),
            nodes: 3,
            flags: Vec::new(),
            cuts: None,
            is_watched: false,
            network: None,
            program: None,
        }
    }

    /// Sets the number of nodes.
    pub fn nodes(mut self, nodes: usize) -> Plan {
        self.nodes = nodes;
        self
    }

    /// Adds flags for `dstore start`, the same for all nodes.
    pub fn flags(mut self, flags: &[&str]) -> Plan {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Uses another build of the program than the one under test.
    pub fn program(mut self, program: &Path) -> Plan {
        self.program = Some(program.to_path_buf());
        self
    }

    /// Lets [`Plan::start`] [split](ranges::split) at these keys, and wait until the leaders have spread.
    pub fn cuts(mut self, cuts: &str) -> Plan {
        self.cuts = Some(cuts.to_owned());
        self
    }

    /// Records writes to the data directories, so that power can be cut.
    pub fn watched(mut self) -> Plan {
        self.is_watched = true;
        self
    }

    /// Runs each node in its own namespace of this network.
    pub fn in_network(mut self, network: Arc<Network>) -> Plan {
        self.network = Some(network);
        self
    }

    /// Starts all nodes and waits until each of them serves clients.
    ///
    /// # Panics
    ///
    /// If one does not.
    pub fn start(self) -> Cluster {
        let mut cluster = self.prepare();
        cluster.start_all();
        if let Some(cuts) = &cluster.plan.cuts {
            ranges::split(cluster.address(0), cuts);
            cluster.wait_balanced();
        }
        cluster
    }

    /// Chooses addresses and directories, without starting anything.
    ///
    /// # Panics
    ///
    /// If the scratch directory cannot be written.
    pub fn prepare(self) -> Cluster {
        let scratch = Scratch::new(&self.name);
        let secret = write_secret(&scratch, "secret", "a secret for the nodes of one test");
        let at = |base: u16| -> Vec<SocketAddr> {
            match &self.network {
                Some(network) => (0..self.nodes).map(|node| SocketAddr::new(network.address(node), base)).collect(),
                None => free_ports(self.nodes).into_iter().map(|port| ([127, 0, 0, 1], port).into()).collect(),
            }
        };
        let (addresses, peers) = (at(7_000), at(7_100));
        let all_peers = peers.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let mut cluster = Cluster { members: Vec::new(), plan: self, secret, scratch };
        for (address, peer) in addresses.into_iter().zip(peers) {
            cluster.add_member(address, peer, ["--peers", &all_peers]);
        }
        cluster
    }
}

/// Writes the cluster secret to a file that only its owner may read.
///
/// # Panics
///
/// If the scratch directory cannot be written.
pub fn write_secret(scratch: &Scratch, name: &str, secret: &str) -> PathBuf {
    let path = scratch.path().join(name);
    let file = File::options().create(true).truncate(true).write(true).mode(0o600).open(&path);
    let written = file.and_then(|mut file| file.write_all(secret.as_bytes()));
    written.expect("the scratch directory can be written");
    path
}

#[derive(Debug)]
struct Member {
    dstore: Dstore,
    data: PathBuf,
    address: SocketAddr,
    peer: SocketAddr,
    /// `None` while the node is down.
    server: Option<Server>,
    is_paused: bool,
    /// Whether it was removed from the cluster for good.
    is_gone: bool,
    power: Option<PowerLoss>,
}

/// The status that a node reports in `INFO raft`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftInfo {
    /// `leader`, `follower`, ...
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The highest index that it knows to be committed.
    pub commit: u64,
    /// The highest index that it has applied.
    pub applied: u64,
    /// The index of the entry after which its log begins.
    pub begin: u64,
    /// Its id.
    pub id: String,
    /// All nodes that it knows, with their roles: `voter`, `learner` or `none`.
    pub parts: Vec<(String, String)>,
}

impl RaftInfo {
    /// Parses the text of `INFO raft`.
    pub fn parse(text: &str) -> Option<RaftInfo> {
        let field = |name: &str| {
            text.lines().find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':')).map(str::to_owned)
        };
        let number = |name: &str| field(name)?.parse().ok();
        Some(RaftInfo {
            role: field("raft_role")?,
            term: number("raft_term")?,
            commit: number("raft_commit")?,
            applied: number("raft_applied")?,
            begin: number("raft_last")?.saturating_sub(number("raft_log_entries")?),
            id: field("raft_node")?,
            parts: text.lines().filter_map(Self::part).collect(),
        })
    }

    /// Parses a line `raft_memberN:id=...,part=...`.
    fn part(line: &str) -> Option<(String, String)> {
        let (_, fields) = line.trim_end().strip_prefix("raft_member")?.split_once(':')?;
        let field = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name)).map(str::to_owned);
        Some((field("id=")?, field("part=")?))
    }

    /// Number of voters that it knows.
    pub fn voters(&self) -> usize {
        self.parts.iter().filter(|(_, part)| part == "voter").count()
    }
}

/// Opens connections to the nodes, from any thread.
#[derive(Clone, Debug)]
pub struct Dialer {
    network: Option<Arc<Network>>,
}

impl Dialer {
    /// Connects to a node. `timeout` limits the connecting and every reply.
    ///
    /// # Errors
    ///
    /// If there is no listener, or no answer in time.
    pub fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<Client> {
        dial(self.network.as_deref(), address, |address| Client::connect(address, timeout))
    }
}

/// A running cluster. The nodes are numbered from 0. Dropping it kills them.
#[derive(Debug)]
pub struct Cluster {
    members: Vec<Member>,
    plan: Plan,
    secret: PathBuf,
    scratch: Scratch, // declared last, so that it is removed when nothing writes to it any more
}

impl Cluster {
    /// Adds a node that is not started yet. `entry` are the flags with which it finds its cluster.
    fn add_member(&mut self, address: SocketAddr, peer: SocketAddr, entry: [&str; 2]) {
        let node = self.members.len();
        let data = self.scratch.directory(&format!("node{node}"));
        let (listen, peer_listen) = (address.to_string(), peer.to_string());
        let mut flags = vec!["--listen", &listen, "--peer-listen", &peer_listen];
        flags.extend(entry);
        flags.extend(["--cluster-secret-file", self.secret.to_str().expect("scratch paths are UTF-8")]);
        if self.plan.network.is_some() {
            flags.extend(["--protected-mode", "false"]); // there are no other hosts in that network
        }
        flags.extend(self.plan.flags.iter().map(String::as_str));
        let power = self.plan.is_watched.then(|| {
            let journal = self.scratch.path().join(format!("node{node}.journal"));
            // RocksDB writes its text log through stdio, which the library does not see. That is fine, because the log is never read back.
            PowerLoss::watch(&data, &journal).expect("the scratch directory can be written").tolerate("LOG")
        });
        let dstore = Dstore::on(&data).flags(&flags);
        let dstore = match &self.plan.program {
            Some(program) => dstore.program(program),
            None => dstore,
        };
        let (server, is_paused, is_gone) = (None, false, false);
        self.members.push(Member { dstore, data, address, peer, server, is_paused, is_gone, power });
    }

    /// Adds flags to one node, from its next start on.
    pub fn add_flags(&mut self, node: usize, flags: &[&str]) {
        let member = &mut self.members[node];
        member.dstore = member.dstore.clone().flags(flags);
    }

    /// Lets one node run another build of the program, from its next start on.
    pub fn use_program(&mut self, node: usize, program: &Path) {
        let member = &mut self.members[node];
        member.dstore = member.dstore.clone().program(program);
    }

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
        run(&mut command, b"");
        if let Some(server) = self.members[node].server.take() {
            assert_eq!(server.wait().code(), Some(4), "node {node}:\n{}", self.stderr(node));
        }
        self.members[node].is_gone = true;
    }

    /// Lets all nodes compare their replicas while they run, and returns the result.
    ///
    /// # Panics
    ///
    /// If they differ, or a node does not answer.
    pub fn check(&self) -> String {
        run(&mut self.check_command(), b"")
    }

    /// `dstore cluster check`, at the living nodes.
    pub fn check_command(&self) -> Command {
        let peers =
            self.living().into_iter().map(|node| self.members[node].peer.to_string()).collect::<Vec<_>>().join(",");
        let mut command = Command::new(dstore_program());
        command.args(["cluster", "check", "--peer", &peers, "--cluster-secret-file"]).arg(&self.secret);
        command
    }

    /// The numbers of the nodes that were not removed.
    pub fn living(&self) -> Vec<usize> {
        self.nodes().filter(|node| !self.members[*node].is_gone).collect()
    }

    /// The id of a node. Waits until the node reports it.
    ///
    /// # Panics
    ///
    /// If it does not within [`PATIENCE`].
    pub fn id(&self, node: usize) -> String {
        self.wait("a node's id", |cluster| cluster.raft(node).map(|info| info.id))
    }

    /// Waits until every node that was not removed knows exactly these members, of which `voters` vote.
    ///
    /// # Panics
    ///
    /// If they do not within [`PATIENCE`].
    pub fn wait_members(&self, voters: usize) {
        let living = self.living();
        self.wait("members that are as they should be", |cluster| {
            let infos: Vec<RaftInfo> = living.iter().map(|node| cluster.raft(*node)).collect::<Option<_>>()?;
            let is_right = |info: &RaftInfo| info.voters() == voters && info.parts.len() == living.len();
            infos.iter().all(is_right).then_some(())
        });
    }

    /// Number of nodes, including those that joined later.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The numbers of all nodes.
    pub fn nodes(&self) -> std::ops::Range<usize> {
        0..self.members.len()
    }

    /// The numbers of the other nodes that were not removed, starting after `node`.
    pub fn others(&self, node: usize) -> Vec<usize> {
        let others = (1..self.len()).map(|step| (node + step) % self.len());
        others.filter(|other| !self.members[*other].is_gone).collect()
    }

    /// The address of a node for clients.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.members[node].address
    }

    /// The address of a node for other nodes.
    pub fn peer(&self, node: usize) -> SocketAddr {
        self.members[node].peer
    }

    /// The addresses of `nodes` for clients.
    pub fn addresses(&self, nodes: impl IntoIterator<Item = usize>) -> Vec<SocketAddr> {
        nodes.into_iter().map(|node| self.address(node)).collect()
    }

    /// A node's data directory.
    pub fn data(&self, node: usize) -> &Path {
        &self.members[node].data
    }

    /// How the node is started.
    pub fn dstore(&self, node: usize) -> &Dstore {
        &self.members[node].dstore
    }

    /// The directory that holds all files of this cluster.
    pub fn scratch(&self) -> &Scratch {
        &self.scratch
    }

    /// Opens connections to the nodes.
    pub fn dialer(&self) -> Dialer {
        Dialer { network: self.plan.network.clone() }
    }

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

    /// A field of a section of a node's INFO; `None` if the node does not answer.
    pub fn info(&self, node: usize, section: &str, field: &str) -> Option<String> {
        let mut client = self.dialer().connect(self.members[node].address, TELL_WITHIN).ok()?;
        let Reply::Bulk(text) = client.call(&[b"INFO", section.as_bytes()]).ok()? else { return None };
        let text = String::from_utf8_lossy(&text);
        text.lines().find_map(|line| line.trim_end().strip_prefix(field)?.strip_prefix(':')).map(str::to_owned)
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

    /// The Raft status of a node; `None` if it is down, paused, disconnected or not ready yet.
    pub fn raft(&self, node: usize) -> Option<RaftInfo> {
        let member = &self.members[node];
        if member.server.is_none() || member.is_paused {
            return None;
        }
        let mut client = self.dialer().connect(member.address, TELL_WITHIN).ok()?;
        match client.call(&[b"INFO", b"raft"]).ok()? {
            Reply::Bulk(text) => RaftInfo::parse(&String::from_utf8_lossy(&text)),
            _ => None,
        }
    }

    /// The current leader. Waits until there is one.
    ///
    /// # Panics
    ///
    /// If there is none within [`PATIENCE`].
    pub fn leader(&self) -> usize {
        self.wait("a leader", |cluster| cluster.newest_leader(|_| true))
    }

    /// The current leader. Waits until it is another node than `node`.
    ///
    /// # Panics
    ///
    /// If there is none within [`PATIENCE`].
    pub fn leader_besides(&self, node: usize) -> usize {
        self.wait("another leader", |cluster| cluster.newest_leader(|leader| leader != node))
    }

    /// The leader of the newest term that any node knows. An older leader may not know yet that it was replaced.
    fn newest_leader(&self, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let known: Vec<(usize, RaftInfo)> = self.nodes().filter_map(|node| Some((node, self.raft(node)?))).collect();
        let newest = known.iter().map(|(_, info)| info.term).max()?;
        let leader = known.iter().find(|(_, info)| info.term == newest && info.role == "leader")?.0;
        is_wanted(leader).then_some(leader)
    }

    /// Waits until a node has applied everything that was committed when this was called.
    ///
    /// # Panics
    ///
    /// If it has not within [`PATIENCE`].
    pub fn wait_caught_up(&self, node: usize) {
        let leader = self.leader();
        let target = self.wait("the leader's state", |cluster| Some(cluster.raft(leader)?.commit));
        self.wait("a node that catches up", |cluster| (cluster.raft(node)?.applied >= target).then_some(()));
    }

    /// Waits until the nodes lead the same number of ranges with keys, give or take one. All nodes must vote.
    ///
    /// # Panics
    ///
    /// If they do not within [`PATIENCE`].
    pub fn wait_balanced(&self) {
        let led = |node: usize| {
            let mut client = self.dialer().connect(self.address(node), TELL_WITHIN).ok()?;
            let Reply::Bulk(text) = client.call(&[b"INFO", b"raft"]).ok()? else { return None };
            let text = String::from_utf8_lossy(&text);
            // Range 2 is the library.
            let ranges = || text.lines().filter(|line| line.contains(",role=") && !line.contains(":id=2,"));
            Some((ranges().filter(|line| line.contains(",role=leader")).count(), ranges().count()))
        };
        self.wait("leaders that have spread", |cluster| {
            let all: Vec<(usize, usize)> = cluster.living().into_iter().map(led).collect::<Option<_>>()?;
            let (led, sum) = (all.iter().map(|(led, _)| *led), all.iter().map(|(led, _)| led).sum::<usize>());
            (led.clone().max()? <= led.min()? + 1 && all.iter().all(|(_, ranges)| *ranges == sum)).then_some(())
        });
    }

    /// Waits until all nodes have applied the same entries, and returns the last index. There must be no writes meanwhile.
    ///
    /// # Panics
    ///
    /// If they have not within [`PATIENCE`].
    pub fn wait_all_equal(&self) -> u64 {
        self.wait("nodes that have applied the same", |cluster| {
            let living = cluster.living().into_iter();
            let all: Vec<RaftInfo> = living.map(|node| cluster.raft(node)).collect::<Option<_>>()?;
            let first = all.first()?;
            all.iter().all(|info| info.applied == first.commit && info.commit == first.commit).then_some(first.commit)
        })
    }

    /// Polls `look` until it returns a value.
    ///
    /// # Panics
    ///
    /// If it has not within [`PATIENCE`].
    pub fn wait<T>(&self, what: &str, look: impl Fn(&Cluster) -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            if let Some(found) = look(self) {
                return found;
            }
            assert!(begun.elapsed() < PATIENCE, "waited in vain for {what}:\n{}", self.describe());
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// The status of every node, for the message of a failing test.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for (node, member) in self.members.iter().enumerate() {
            let state = match (&member.server, member.is_paused) {
                (None, _) => "down".to_owned(),
                (Some(_), true) => "paused".to_owned(),
                (Some(_), false) => format!("{:?}", self.raft(node)),
            };
            let _ = writeln!(text, "node {node} at {}: {state}", member.address); // writing to a string cannot fail
        }
        text
    }
}

fn stderr_name(node: usize) -> String {
    format!("node{node}.stderr")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_says_of_itself_is_read() {
        let text = "# Raft\r\nraft_node:ab\r\nraft_role:leader\r\nraft_term:7\r\nraft_leader:1\r\nraft_commit:12\r\n\
            raft_applied:11\r\nraft_last:13\r\nraft_log_entries:3\r\nraft_members:2\r\n\
            raft_member0:id=ab,peer=:1,client=:2,part=voter\r\nraft_member1:id=cd,peer=:3,client=:4,part=learner\r\n";
        let part = |id: &str, part: &str| (id.to_owned(), part.to_owned());
        let expected = RaftInfo {
            role: "leader".into(),
            term: 7,
            commit: 12,
            applied: 11,
            begin: 10,
            id: "ab".into(),
            parts: vec![part("ab", "voter"), part("cd", "learner")],
        };
        assert_eq!(expected.voters(), 1);
        assert_eq!(RaftInfo::parse(text), Some(expected));
        assert_eq!(RaftInfo::parse("raft_role:leader\r\n"), None);
    }
}
