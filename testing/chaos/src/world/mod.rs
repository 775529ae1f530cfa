//! The world: nodes as processes in a private network, with disks that can be filled, delayed and cut off from power,
//! and the operations on them.
//!
//! ```text
//!   namespace 0        namespace 1          ...        namespace 4         hub: bridge, clients, judge
//!   dstore, nftables   dstore, nftables                dstore, nftables
//!   proxies of some links; a small disk (tmpfs) or a directory of the real one; the library of power cuts preloaded
//! ```
//!
//! Operations on a node return `Err` if they make no sense at the moment (a node that is down cannot be paused); the
//! fault is then skipped. Unexplained events are *blamed*, which means reported as violations: for example a process
//! that exits by itself with an unexpected code.
//!
//! Everything is cleaned up when its value is dropped. What a killed run left behind is removed by the next one: see [`sweep`].

pub mod certificates;
mod churn;
pub mod place;
pub mod process;
pub mod proxy;
mod rollback;
pub mod sweep;
pub mod watch;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use dstore_testkit::namespaces::{Drops, Network};
use dstore_testkit::ports::free_ports;
use dstore_testkit::powerloss::{Fault, Style};
use dstore_testkit::process::SMALL;
use redis::TlsCertificates;

use certificates::Certificates;
use churn::Churner;
use place::Place;
use process::Process;
use proxy::Link;
use watch::Watch;

/// Ports of every node in its own namespace: for clients, and for peers.
const CLIENT_PORT: u16 = 7_000;
const PEER_PORT: u16 = 7_100;

/// Flags of every node in addition to [`SMALL`]: disk limits for a small disk, and a request timeout shorter than that of the clients.
const FLAGS: [&str; 8] = [
    "--free-bytes-floor",
    "112MiB",
    "--ballast-bytes",
    "8MiB",
    "--request-timeout-ms",
    "2000",
    "--protected-mode",
    "false",
];

/// Delay before restarting a node that exited while joining, and before retrying a refused removal.
const AGAIN: Duration = Duration::from_secs(1);

/// Time limit for a command of the operator.
const COMMAND_MAX: Duration = Duration::from_secs(15);

/// Time in which a node must exit after one of its syncs has failed. A pause restarts it.
const ENDS_WITHIN: Duration = Duration::from_secs(20);

/// Exit codes of a node: its disk failed; it was removed.
const EXIT_DISK: i32 = 3;
const EXIT_REMOVED: i32 = 4;

const SIGTERM: i32 = 15;
/// Exit code of a node that was told twice to stop.
const EXIT_AT_ONCE: i32 = 128 + SIGTERM;

/// Setup of a world.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Number of nodes.
    pub nodes: usize,
    /// Number of voters.
    pub voters: usize,
    /// Whether ranges split, merge and move. Each has three copies then.
    pub has_churn: bool,
    /// The nodes with a small disk.
    pub small_disks: Vec<usize>,
    /// Links on which bytes can be delayed: from, to.
    pub links: Vec<(usize, usize)>,
}

/// A node that is to be removed and replaced by a new one.
#[derive(Debug)]
struct Removal {
    node: usize,
    id: String,
    /// The running command of the operator.
    command: Option<Process>,
    tried: Instant,
}

#[derive(Debug)]
struct Node {
    // Declared before `place`, so that it is dropped first.
    process: Option<Process>,
    place: Place,
    address: SocketAddr,
    peer: SocketAddr,
    /// Whether one of its calls is set to fail, in whichever process makes it.
    is_armed: bool,
    /// Whether its process may exit because of that: a call was set to fail when it started, or since.
    may_fail: bool,
    /// When one of its syncs has failed, and of which file. It must exit then.
    must_end: Option<(Instant, PathBuf)>,
    is_paused: bool,
    /// Whether it was started with an empty directory and has not answered yet.
    is_joining: bool,
    ended: Instant,
    /// Number of times it was started.
    starts: usize,
}

/// All nodes, numbered from 0.
#[derive(Debug)]
pub struct World {
    nodes: Vec<Node>,
    // Declared before the network, so that it is dropped first.
    watch: Watch,
    links: Vec<Link>,
    network: Option<Arc<Network>>,
    directory: PathBuf,
    /// One or two builds of the program.
    programs: Vec<PathBuf>,
    secret: PathBuf,
    /// None if clients do not use TLS.
    certificates: Option<Certificates>,
    voters: usize,
    has_churn: bool,
    /// For each fault: the nodes whose packets are dropped, and which packets.
    drops: BTreeMap<u64, Vec<(usize, Drops)>>,
    removal: Option<Removal>,
    restored: Option<rollback::Restored>,
    rollbacks: u64,
    commands: Vec<Process>,
    churner: Churner,
    blamed: Vec<String>,
    failed_syncs: FailedSyncs,
}

/// Counts of syncs that were made to fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailedSyncs {
    /// Number of such syncs.
    pub asked_for: u64,
    /// How many of them made the node exit, before something else ended it.
    pub ended: u64,
}

/// The result of an operation; the error says why it makes no sense at the moment.
pub type Act = Result<(), String>;

impl World {
    /// Prepares all nodes without starting them. The files of the run are in `directory`. With several `programs`, the
    /// starts of a node use them in turn, so that they run side by side and take over each other's data. With `tls`, clients need TLS.
    ///
    /// # Errors
    ///
    /// If something that the host offered a moment ago is missing.
    pub fn new(
        setting: &Setting,
        tls: bool,
        programs: Vec<PathBuf>,
        network: Option<Arc<Network>>,
        directory: &Path,
    ) -> Result<World> {
        let secret = place::write_secret(directory)?;
        let at = |port: u16| -> Vec<SocketAddr> {
            match &network {
                Some(network) => (0..setting.nodes).map(|node| SocketAddr::new(network.address(node), port)).collect(),
                None => free_ports(setting.nodes).into_iter().map(|port| ([127, 0, 0, 1], port).into()).collect(),
            }
        };
        let (addresses, peers) = (at(CLIENT_PORT), at(PEER_PORT));
        let certificates = || Certificates::make(&programs[0], directory, &addresses);
        let certificates = tls.then(certificates).transpose()?;
        let clients = certificates.as_ref().map(|certificates| certificates.clients.clone());
        let mut nodes = Vec::new();
        for (number, (address, peer)) in addresses.iter().zip(&peers).enumerate() {
            let place = Place::make(directory, number, setting.small_disks.contains(&number))?;
            let (address, peer, ended) = (*address, *peer, Instant::now());
            nodes.push(Node {
                place,
                address,
                peer,
                process: None,
                is_armed: false,
                may_fail: false,
                must_end: None,
                is_paused: false,
                is_joining: true,
                ended,
                starts: 0,
            });
        }
        let mut links = Vec::new();
        if let Some(network) = &network {
            for (from, to) in &setting.links {
                links.push(Link::make(network, *from, *to, peers[*to]).map_err(anyhow::Error::msg)?);
            }
        }
        Ok(World {
            nodes,
            watch: Watch::start(network.clone(), addresses, clients),
            links,
            network,
            directory: directory.to_owned(),
            programs,
            secret,
            certificates,
            voters: setting.voters,
            has_churn: setting.has_churn,
            drops: BTreeMap::new(),
            removal: None,
            restored: None,
            rollbacks: 0,
            commands: Vec::new(),
            churner: Churner::new(directory),
            blamed: Vec::new(),
            failed_syncs: FailedSyncs::default(),
        })
    }

    /// The addresses of the nodes for clients.
    pub fn addresses(&self) -> Vec<(usize, SocketAddr)> {
        self.nodes.iter().map(|node| node.address).enumerate().collect()
    }

    /// The certificates for clients; none if they do not use TLS.
    pub fn tls(&self) -> Option<TlsCertificates> {
        self.certificates.as_ref().map(|certificates| certificates.clients.clone())
    }

    /// Number of nodes.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The latest information that the nodes gave about themselves.
    pub fn watch(&self) -> &Watch {
        &self.watch
    }

    /// Whether a node's process runs, paused or not.
    pub fn is_up(&self, node: usize) -> bool {
        self.nodes[node].process.is_some()
    }

    /// Takes the unexplained events since the last call.
    pub fn take_blamed(&mut self) -> Vec<String> {
        std::mem::take(&mut self.blamed)
    }

    /// Starts a node that is down.
    pub fn start(&mut self, node: usize) -> Act {
        if self.is_up(node) {
            return Err(format!("node {node} is up"));
        }
        let entry = self.entry(node);
        let peer_listen = self.nodes[node].peer.to_string();
        if let Err(error) = self.nodes[node].place.settle(Style::Best, 0) {
            self.blamed.push(format!("node {node}: {error}"));
        }
        let mut dstore = Command::new(self.program(node, self.nodes[node].starts));
        dstore.arg("start").arg("--data-dir").arg(self.nodes[node].place.data()).args(SMALL).args(FLAGS);
        let listen = if self.certificates.is_some() { "--tls-listen" } else { "--listen" };
        dstore.args([listen, &self.nodes[node].address.to_string(), "--peer-listen", &peer_listen]);
        self.certificates.iter().for_each(|certificates| certificates.flags(&mut dstore));
        dstore.args(&entry).arg("--cluster-secret-file").arg(&self.secret);
        dstore.args(["--voters-max", &self.voters.to_string()]);
        dstore.args(churn::placement_flags(node, self.has_churn).split(' '));
        let place = &mut self.nodes[node].place;
        let bound = process::bound_to_us(&place.watched(&dstore));
        let command = match &self.network {
            Some(network) => network.inside(node, &bound),
            None => bound,
        };
        let process = Process::spawn(command, &place.log()).map_err(|error| error.to_string())?;
        let node = &mut self.nodes[node];
        (node.process, node.may_fail, node.is_paused) = (Some(process), node.is_armed, false);
        node.starts += 1;
        Ok(())
    }

    /// The program for a node's start with this number.
    fn program(&self, node: usize, start: usize) -> &Path {
        &self.programs[self.program_number(node, start)]
    }

    /// The last program founds the cluster: it is the older one, and all founders need the same.
    fn program_number(&self, node: usize, start: usize) -> usize {
        if start == 0 { self.programs.len() - 1 } else { (node + start) % self.programs.len() }
    }

    /// How often each of the two programs was started.
    pub fn starts(&self) -> [usize; 2] {
        let all = self.nodes.iter().enumerate().flat_map(|(node, of)| (0..of.starts).map(move |start| (node, start)));
        let others = all.clone().filter(|(node, start)| self.program_number(*node, *start) == 1).count();
        [all.count() - others, others]
    }

    /// The flags with which a node finds its cluster: the founding nodes, or for a node that joins later, all current ones.
    fn entry(&self, node: usize) -> [String; 2] {
        let is_founder = self.nodes[node].place.lives() == 0;
        let peers = self.nodes.iter().enumerate().filter(|(other, _)| is_founder || *other != node);
        let peers = peers.map(|(_, node)| node.peer.to_string()).collect::<Vec<_>>().join(",");
        [if is_founder { "--peers" } else { "--join" }.to_owned(), peers]
    }

    fn process(&mut self, node: usize) -> Result<&mut Process, String> {
        self.nodes[node].process.as_mut().ok_or_else(|| format!("node {node} is down"))
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: usize) -> Act {
        if self.process(node)?.ended().is_some() {
            return Err(format!("node {node} has ended")); // the next tick handles its exit
        }
        self.process(node)?.kill();
        self.note_failed_sync(node);
        (self.nodes[node].process, self.nodes[node].must_end) = (None, None);
        Ok(())
    }

    /// Kills several nodes with SIGKILL at one moment; data that they never synced is lost or torn.
    pub fn cut_power(&mut self, nodes: &[usize], style: Style, seed: u64) -> Act {
        let up: Vec<usize> = nodes.iter().copied().filter(|node| self.is_up(*node)).collect();
        if up.is_empty() {
            return Err("all of them are down".to_owned());
        }
        for node in &up {
            self.kill(*node)?;
        }
        for node in up {
            if let Err(error) = self.nodes[node].place.settle(style, seed.wrapping_add(node as u64)) {
                self.blamed.push(format!("node {node}: {error}"));
            }
        }
        Ok(())
    }

    /// Sends SIGTERM; the node hands over its leadership and exits.
    pub fn terminate(&mut self, node: usize) -> Act {
        let process = self.process(node)?;
        process.terminate();
        Ok(())
    }

    /// Pauses a node with SIGSTOP.
    pub fn pause(&mut self, node: usize) -> Act {
        self.process(node)?.pause();
        self.nodes[node].is_paused = true;
        Ok(())
    }

    /// Continues a node with SIGCONT.
    pub fn resume(&mut self, node: usize) -> Act {
        self.process(node)?.resume();
        let node = &mut self.nodes[node];
        if std::mem::take(&mut node.is_paused) {
            node.must_end = node.must_end.take().map(|(_, file)| (Instant::now(), file)); // it could not exit while it was paused
        }
        Ok(())
    }

    /// Injects a fault into a node's syncs, writes or reads.
    pub fn spoil_disk(&mut self, node: usize, fault: Fault) -> Act {
        self.process(node)?;
        self.note_failed_sync(node);
        let node = &mut self.nodes[node];
        node.is_armed |= matches!(fault, Fault::SyncFails { .. } | Fault::WriteFails { .. });
        node.may_fail |= node.is_armed;
        node.place.power().inject(fault).map_err(|error| error.to_string())
    }

    /// Ends these faults.
    pub fn mend_disk(&mut self, node: usize) -> Act {
        self.note_failed_sync(node);
        self.nodes[node].is_armed = false;
        self.nodes[node].place.power().clear_faults().map_err(|error| error.to_string())
    }

    /// Counts of the syncs that were made to fail.
    pub fn failed_syncs(&self) -> FailedSyncs {
        self.failed_syncs
    }

    /// Checks whether the sync that was set to fail has failed. The node must exit then.
    fn note_failed_sync(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        // A journal that cannot be read is noticed elsewhere.
        if node.process.is_some()
            && let Ok(Some(file)) = node.place.power().take_failed_sync()
        {
            self.failed_syncs.asked_for += 1;
            node.must_end.get_or_insert((Instant::now(), file));
        }
    }

    /// Blames nodes that continue to run after a failed sync: they may have lost data that they acknowledge.
    fn see_that_failed_nodes_end(&mut self) {
        for node in 0..self.len() {
            self.note_failed_sync(node);
            let is_late = |since: &Instant| since.elapsed() > ENDS_WITHIN;
            if !self.nodes[node].is_paused
                && let Some((_, file)) = self.nodes[node].must_end.take_if(|(since, _)| is_late(since))
            {
                self.blamed.push(format!(
                    "node {node} goes on {ENDS_WITHIN:?} after its sync of {} has failed",
                    file.display()
                ));
            }
        }
    }

    /// Makes all syncs of all nodes do nothing from now on, including nodes started later.
    pub fn let_syncs_lie(&mut self) -> Act {
        let inject = |node: &Node| node.place.power().inject(Fault::SyncsLie).map_err(|error| error.to_string());
        self.nodes.iter().try_for_each(inject)
    }

    /// Fills a node's small disk.
    pub fn fill_disk(&mut self, node: usize) -> Act {
        self.process(node)?;
        if self.nodes[node].is_joining {
            // A node that has no space for its log at its first start may refuse to start.
            return Err(format!("node {node} has not joined yet"));
        }
        self.nodes[node].place.fill()
    }

    /// Empties a node's small disk.
    pub fn empty_disk(&mut self, node: usize) -> Act {
        self.nodes[node].place.empty()
    }

    /// Drops packets for one fault, in addition to those dropped for others.
    pub fn drop_packets(&mut self, fault: u64, drops: Vec<(usize, Drops)>) -> Act {
        let before = self.drops.remove(&fault).unwrap_or_default();
        let mut touched: Vec<usize> = before.iter().chain(&drops).map(|(node, _)| *node).collect();
        if !drops.is_empty() {
            self.drops.insert(fault, drops);
        }
        touched.sort_unstable();
        touched.dedup();
        let Some(network) = &self.network else { return Err("there is no network to drop packets in".to_owned()) };
        for node in touched {
            let all = self.drops.values().flatten().filter(|(of, _)| *of == node).map(|(_, drops)| *drops);
            network.set_drops(node, &all.collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// The IP address of a node.
    pub fn ip(&self, node: usize) -> std::net::IpAddr {
        self.nodes[node].address.ip()
    }

    /// Delays bytes on the links from and to a node that have a proxy.
    pub fn delay(&mut self, node: usize, delay: Duration) -> Act {
        let of_node = self.links.iter().filter(|link| link.from == node || link.to == node);
        let delayed = of_node.map(|link| link.delay(delay)).count();
        if delayed == 0 { Err(format!("no link of node {node} leads through a proxy")) } else { Ok(()) }
    }

    /// Makes the leader transfer its leadership to another node.
    pub fn transfer_leader(&mut self, to: Option<usize>) -> Act {
        let id = match to {
            Some(node) => Some(self.watch.id(node).ok_or("nobody knows that node's id")?),
            None => None,
        };
        let mut words = vec!["transfer-leader".to_owned()];
        words.extend(id.into_iter().flat_map(|id| ["--to".to_owned(), id]));
        let command = self.command(&words, None).map_err(|error| error.to_string())?;
        self.commands.push(command);
        Ok(())
    }

    /// Removes a node for good. When it has exited because of that, a new one with an empty disk joins in its place.
    pub fn replace(&mut self, node: usize) -> Act {
        if self.removal.is_some() || self.restored.is_some() {
            return Err("another one is being removed".to_owned());
        }
        if self.nodes[node].is_joining {
            return Err(format!("node {node} has not joined yet"));
        }
        let id = self.watch.id(node).ok_or("nobody knows its id")?;
        self.removal = Some(Removal { node, id, command: None, tried: Instant::now() - AGAIN });
        Ok(())
    }

    /// Whether a node is being removed or a new one is joining.
    pub fn is_changing(&self) -> bool {
        self.removal.is_some() || self.restored.is_some() || self.nodes.iter().any(|node| node.is_joining)
    }

    /// Runs a command of the operator in the clients' network. It gets the addresses of all nodes except `besides`.
    fn command(&self, words: &[String], besides: Option<usize>) -> std::io::Result<Process> {
        let peers = self.nodes.iter().enumerate().filter(|(node, _)| Some(*node) != besides);
        let peers = peers.map(|(_, node)| node.peer.to_string()).collect::<Vec<_>>().join(",");
        let mut dstore = Command::new(&self.programs[0]);
        dstore.arg("cluster").args(words).args(["--peer", &peers]).arg("--cluster-secret-file").arg(&self.secret);
        Process::spawn(self.beside_clients(&dstore), &self.directory.join("commands.log"))
    }

    fn beside_clients(&self, command: &Command) -> Command {
        let bound = process::bound_to_us(command);
        match &self.network {
            Some(network) => network.beside_clients(&bound),
            None => bound,
        }
    }

    /// A command of the operator that connects as a client.
    fn as_client(&self, words: &[&str]) -> Command {
        let nodes = self.nodes.iter().map(|node| node.address.to_string()).collect::<Vec<_>>().join(",");
        let mut dstore = Command::new(&self.programs[0]);
        dstore.arg("cluster").args(words).args(["--connect", &nodes]);
        self.certificates.iter().for_each(|certificates| certificates.client_flags(&mut dstore));
        self.beside_clients(&dstore)
    }

    /// Whether all moves have ended, and each range has its copies. The older of two programs founds a cluster that places no range.
    pub fn ranges_are_at_rest(&self) -> bool {
        self.programs.len() > 1
            || self.as_client(&["status", "--json"]).output().is_ok_and(|it| churn::is_at_rest(&it.stdout))
    }

    /// Lets ranges split, merge and move among the clients' keys, until [`World::end_churn`].
    pub fn begin_churn(&mut self, fault: u64) -> Act {
        let command = self.as_client(&["churn", "--cluster-secret-file", &self.secret.to_string_lossy()]);
        self.churner.begin(fault, command).map_err(|error| error.to_string())
    }

    /// Only the planner changes ranges, once the running change is done.
    pub fn end_churn(&mut self, fault: u64) {
        self.churner.end(fault);
    }

    /// The numbers of splits, merges and moves.
    pub fn changes_of_ranges(&self) -> [(&'static str, u64); 3] {
        self.churner.changes()
    }

    /// Lets all nodes compare their replicas.
    ///
    /// # Errors
    ///
    /// If they differ, or a node does not answer.
    pub fn check(&self) -> Result<()> {
        let mut command = self.command(&["check".to_owned()], None)?;
        let status = command.wait_within(Duration::from_secs(60)).context("dstore cluster check does not end")?;
        let log = self.directory.join("commands.log");
        anyhow::ensure!(status.success(), "dstore cluster check says no, see {}", log.display());
        Ok(())
    }

    /// Handles exited processes, removals, and nodes that join. Must be called often.
    pub fn tick(&mut self) {
        self.commands.retain_mut(|command| command.ended().is_none() && command.age() < COMMAND_MAX);
        for node in 0..self.len() {
            let Some(status) = self.nodes[node].process.as_mut().and_then(Process::ended) else { continue };
            self.note_failed_sync(node);
            let must_have_ended = self.nodes[node].must_end.take().is_some();
            self.failed_syncs.ended += u64::from(must_have_ended && status.code() == Some(EXIT_DISK));
            let times_told = self.nodes[node].process.take().map_or(0, |process| process.times_told_to_end());
            self.nodes[node].ended = Instant::now();
            self.explain(node, status, times_told);
        }
        for node in 0..self.len() {
            if self.nodes[node].is_joining {
                let is_known = self.is_up(node) && self.watch.id(node).is_some();
                self.nodes[node].is_joining = !is_known;
            }
        }
        self.see_that_failed_nodes_end();
        self.see_restored_node_rejoin();
        self.remove_again();
    }

    fn explain(&mut self, node: usize, status: std::process::ExitStatus, times_told: u32) {
        let is_leaving = self.removal.as_ref().is_some_and(|removal| removal.node == node);
        let begun = &self.nodes[node];
        match status.code() {
            Some(EXIT_REMOVED) if is_leaving => self.renew(node),
            Some(0) if times_told > 0 => {}
            Some(EXIT_AT_ONCE) if times_told > 1 => {}
            // It was so early in its start that it did not handle signals yet.
            None if times_told > 0 && status.signal() == Some(SIGTERM) => {}
            // It exited because of an injected disk fault, so it is unknown what it has persisted.
            Some(EXIT_DISK) if begun.may_fail => {
                if let Err(error) = self.nodes[node].place.settle(Style::Scattered, 0) {
                    self.blamed.push(format!("node {node}: {error}"));
                }
            }
            // No node answers the joining one, or the address of the removed member is still in use.
            Some(1) if begun.is_joining && begun.place.lives() > 0 => {}
            _ => {
                let last = begun.place.last_words();
                self.blamed.push(format!("node {node} ended by itself, {status}: {last}"));
            }
        }
    }

    /// Handles the removal of a node: deletes its directory, and prepares a new node there.
    fn renew(&mut self, node: usize) {
        self.removal = None;
        if let Err(error) = self.nodes[node].place.renew() {
            self.blamed.push(format!("node {node}: {error}"));
        }
        self.watch.forget(node);
        self.nodes[node].is_joining = true;
        if let Err(why) = self.start(node) {
            self.blamed.push(format!("node {node}: {why}"));
        }
    }

    fn remove_again(&mut self) {
        let Some(removal) = &mut self.removal else { return };
        if removal.command.as_mut().is_some_and(|command| command.ended().is_none() && command.age() < COMMAND_MAX) {
            return;
        }
        removal.command = None; // dropping it ends the process
        if removal.tried.elapsed() < AGAIN {
            return;
        }
        removal.tried = Instant::now();
        let (node, words) = (removal.node, ["remove".to_owned(), removal.id.clone(), "--yes".to_owned()]);
        match (self.command(&words, Some(node)), &mut self.removal) {
            (Ok(command), Some(removal)) => removal.command = Some(command),
            (Err(error), _) => self.blamed.push(format!("dstore cluster remove: {error}")),
            (Ok(_), None) => {}
        }
    }

    /// Restarts nodes that failed to join, and, with `everybody`, all others that are down.
    pub fn start_down(&mut self, everybody: bool) {
        for node in 0..self.len() {
            let has_rested = self.nodes[node].ended.elapsed() >= AGAIN;
            let is_wanted = everybody || (self.nodes[node].is_joining && self.nodes[node].place.lives() > 0);
            if is_wanted
                && has_rested
                && !self.is_up(node)
                && let Err(why) = self.start(node)
            {
                self.blamed.push(format!("node {node} cannot be started: {why}"));
            }
        }
    }

    /// Ends all faults. Nodes that are down are started by [`World::start_down`].
    pub fn heal(&mut self) -> Act {
        for fault in self.drops.keys().copied().collect::<Vec<_>>() {
            self.drop_packets(fault, Vec::new())?;
        }
        self.links.iter().for_each(|link| link.delay(Duration::ZERO));
        for node in 0..self.len() {
            let _ = self.resume(node); // fails if it is down
            self.mend_disk(node)?;
            let _ = self.empty_disk(node); // fails if it was not full
        }
        Ok(())
    }

    /// Ends all processes at once.
    pub fn end(&mut self) {
        for node in &mut self.nodes {
            node.process = None;
        }
    }
}
