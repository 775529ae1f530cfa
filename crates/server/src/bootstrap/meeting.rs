//! The network side of a bootstrap: founders poll each other until the cluster is bootstrapped.
//!
//! One event loop answers the peers, owns the directory and decides. One thread per peer polls it and posts the answers
//! to the loop. Nothing else runs in the process yet, so the loop may block on the disk.

use std::net::SocketAddr;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Context;
use dstore_config::data_dir::DataDir;
use dstore_config::identity::{self, Membership, Plan};
use dstore_config::{PeerAddress, random};
use dstore_net::{Address, Application, EventLoop, LoopConfig, Net, TimerId};
use dstore_node::LEVEL_MAX;
use dstore_rpc::driver::{self, Host, Rpc, RpcTimer};
use dstore_rpc::service::{Incoming, Origin, Reply};
use dstore_rpc::{Admission, Answer, ClusterId, Config, Identity, NodeId, Secrets};

use super::agreement::{Agreement, Heard, Step};
use super::asker::Asker;
use super::place::listen_at_name;
use super::wire::{Tell, founders};

/// The cluster id of nodes without a cluster.
pub(super) const NO_CLUSTER: ClusterId = ClusterId(0);

/// Delay before the first log line about what is missing, so that a quick bootstrap logs nothing.
const FIRST_REPORT: Duration = Duration::from_secs(1);

/// Interval between further log lines.
const NEXT_REPORT: Duration = Duration::from_secs(5);

/// Time to send the last answers.
const DRAIN: Duration = Duration::from_secs(1);

/// Maximum number of incoming connections. Beyond it, unauthenticated ones are closed first.
pub(super) const ASKERS_MAX: usize = 64;

/// The parameters of a bootstrap.
#[derive(Debug)]
pub(super) struct Meeting {
    /// All founders.
    pub(super) peers: Vec<PeerAddress>,
    /// The index of this node in `peers`.
    pub(super) own: usize,
    /// The local address to listen on.
    pub(super) listen: SocketAddr,
    /// The cluster's secrets.
    pub(super) secrets: Secrets,
}

/// Polls the other founders until the cluster is bootstrapped. Stores each step in `dir`, which already has a node id.
///
/// # Errors
///
/// The address for peers cannot be listened on, a write fails, or the cluster cannot be bootstrapped: see
/// [`super::agreement::BootstrapError`].
pub(super) fn meet(dir: DataDir, meeting: Meeting) -> anyhow::Result<(DataDir, Plan)> {
    let own = dir.identity().context("a founder has an id")?.clone();
    let planned = match own.membership {
        Membership::Planned(plan) | Membership::Member(plan) => Some(plan),
        Membership::New
        | Membership::Joined(_)
        | Membership::Recovering(_)
        | Membership::Restoring
        | Membership::Expected(_)
        | Membership::Removed(_) => None,
    };
    let identity = Identity { cluster: NO_CLUSTER, node: own.node, incarnation: dir.incarnation() };
    let config = Config::new(identity, meeting.secrets, dir.key().clone());
    let mut table = Table {
        rpc: Rpc::new(config.clone(), Admission::default(), random::bytes()?, Instant::now()),
        agreement: Agreement::new(meeting.peers.clone(), meeting.own, own.node, planned),
        peers: meeting.peers.clone(),
        own: meeting.own,
        dir,
        node: own.node,
        askers: Vec::new(),
        fresh: ClusterId(random::nonzero_u128()?),
        outcome: None,
    };
    let begun = table.agreement.begin(table.fresh);
    if let Some(result) = table.take(begun) {
        return result.map(|plan| (table.dir, plan));
    }
    let mut event_loop = EventLoop::new(LoopConfig::default(), table).context("cannot make the event loop")?;
    listen_at_name(&meeting.peers[meeting.own].to_string(), meeting.listen, |address| {
        driver::listen(event_loop.net(), &Address::Tcp(address), ASKERS_MAX).map(drop)
    })?;
    for (place, peer) in meeting.peers.iter().enumerate().filter(|(place, _)| *place != meeting.own) {
        let (wake, woken) = channel();
        event_loop.app().askers.push(wake);
        let (config, tell) = (config.clone(), event_loop.app().tell());
        let asker = Asker { place, peer: peer.clone(), config, mailbox: event_loop.mailbox(), woken, tell };
        std::thread::Builder::new()
            .name(format!("ask {peer}"))
            .spawn(move || asker.run())
            .context("cannot start a thread")?;
    }
    let table = event_loop.run().context("the founding's loop broke")?;
    let plan = table.outcome.context("the cluster's creation ended without a result")??;
    Ok((table.dir, plan))
}

/// The application of the loop: answers peers and decides.
struct Table {
    rpc: Rpc<Table>,
    agreement: Agreement,
    peers: Vec<PeerAddress>,
    /// The index of this node in `peers`.
    own: usize,
    dir: DataDir,
    node: NodeId,
    /// One sender per polling thread: passes it a new message and wakes it.
    askers: Vec<Sender<Tell>>,
    /// A new random cluster id.
    fresh: ClusterId,
    outcome: Option<anyhow::Result<Plan>>,
}

impl Table {
    /// Carries out a step and those that follow. Returns the result when the bootstrap is over.
    fn take(&mut self, mut step: Step) -> Option<anyhow::Result<Plan>> {
        loop {
            step = match step {
                Step::Wait => return None,
                Step::Write(plan) => {
                    if let Err(error) = self.note(Membership::Planned(plan.clone())) {
                        return Some(Err(error));
                    }
                    let next = self.agreement.handle_written(plan);
                    // Otherwise the others would learn of it only with their next request.
                    let tell = self.tell();
                    for asker in &self.askers {
                        // A thread that has ended no longer polls; its peer will be reported as missing.
                        let _ = asker.send(tell.clone());
                    }
                    next
                }
                Step::Bootstrap(plan) => return Some(self.note(Membership::Member(plan.clone())).map(|()| plan)),
            };
        }
    }

    /// This node's current message.
    fn tell(&self) -> Tell {
        Tell::new(&self.peers, self.own, self.agreement.plan())
    }

    /// Handles an answer of a peer and carries out the next step.
    fn hear(&mut self, net: &mut Net<Table>, place: usize, heard: Heard) {
        if self.outcome.is_some() {
            return;
        }
        self.outcome = match self.agreement.handle(place, heard, self.fresh) {
            Ok(step) => self.take(step),
            Err(error) => Some(Err(error.into())),
        };
        if self.outcome.is_some() {
            self.askers.clear();
            net.stop(DRAIN);
        }
    }

    fn note(&mut self, membership: Membership) -> anyhow::Result<()> {
        // An older program would found other ranges by this plan.
        DataDir::fence(self.dir.path(), LEVEL_MAX)?;
        Ok(self.dir.set_identity(identity::Identity { node: self.node, membership })?)
    }

    fn report(&self, net: &mut Net<Table>, next: Duration) {
        net.insert_timer(net.now() + next, Timer::Report);
    }
}

enum Timer {
    Rpc(RpcTimer),
    Report,
}

impl From<RpcTimer> for Timer {
    fn from(timer: RpcTimer) -> Timer {
        Timer::Rpc(timer)
    }
}

impl Application for Table {
    type Mail = (usize, Heard);
    type Timer = Timer;

    fn on_start(&mut self, net: &mut Net<Self>) {
        self.report(net, FIRST_REPORT);
        driver::end_of_turn(self, net);
    }

    fn on_mail(&mut self, net: &mut Net<Self>, (place, heard): (usize, Heard)) {
        self.hear(net, place, heard);
    }

    fn on_timer(&mut self, net: &mut Net<Self>, _: TimerId, timer: Timer) {
        match timer {
            Timer::Rpc(RpcTimer) => driver::on_timer(self, net),
            Timer::Report => {
                if let Some(missing) = self.agreement.missing() {
                    tracing::info!("{missing}");
                }
                self.report(net, NEXT_REPORT);
            }
        }
    }

    fn end_of_turn(&mut self, net: &mut Net<Self>) {
        driver::end_of_turn(self, net);
    }
}

impl Host for Table {
    fn rpc(&mut self) -> &mut Rpc<Self> {
        &mut self.rpc
    }

    fn on_incoming(&mut self, net: &mut Net<Self>, origin: &Origin, incoming: Incoming) {
        let outcome = match founders::dispatch(self, net, origin, incoming) {
            Ok(outcome) => outcome,
            Err(unknown) => unknown.unknown(),
        };
        self.rpc.finish(net.now(), outcome);
    }
}

impl founders::Service<Net<Table>> for Table {
    fn ask(&mut self, net: &mut Net<Table>, origin: &Origin, ask: Tell, reply: Reply<Tell>) -> Option<Answer> {
        // A request contains as much information as an answer. A node with an unexpected index is handled when we poll it.
        let place = ask.place as usize;
        if place < self.peers.len() && place != self.own {
            self.hear(net, place, ask.heard(origin.node));
        }
        Some(reply.ok(&self.tell()))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::path::{Path, PathBuf};
    use std::sync::mpsc::Receiver;
    use std::thread::JoinHandle;

    use dstore_config::identity::Founder;
    use dstore_config::non_member::Silence;
    use dstore_net::Mailbox;
    use dstore_rpc::{KeyPair, Secret};
    use dstore_testkit::ports::free_ports;

    use super::*;

    const SECRET: &[u8] = b"a secret of all founders";

    fn free_peers(count: usize) -> Vec<PeerAddress> {
        free_ports(count).iter().map(|port| format!("127.0.0.1:{port}").parse().unwrap()).collect()
    }

    /// Opens the directory of the node with this id.
    fn open(path: &Path, node: u64) -> DataDir {
        let mut dir = DataDir::open(path).unwrap();
        if dir.identity().is_none() {
            dir.set_identity(identity::Identity { node: NodeId(node), membership: Membership::New }).unwrap();
        }
        dir
    }

    /// A plan with nodes 10 and up at `peers`.
    fn plan_of(cluster: u128, peers: &[PeerAddress]) -> Plan {
        let nodes = (10..).map(NodeId);
        let founders = nodes.zip(peers).map(|(node, peer)| Founder { node, address: peer.to_string() });
        Plan { cluster: ClusterId(cluster), founders: founders.collect() }
    }

    type Ended = (usize, anyhow::Result<Plan>);

    /// Runs a node on another thread, which sends its result to `ended`.
    fn start(ended: &Sender<Ended>, dir: DataDir, peers: &[PeerAddress], own: usize) {
        let (secrets, listen) = (Secret::new(SECRET).unwrap().into(), peers[own].look_up().unwrap()[0]);
        let meeting = Meeting { peers: peers.to_vec(), own, listen, secrets };
        let ended = ended.clone();
        std::thread::spawn(move || {
            let result = meet(dir, meeting).map(|(_, plan)| plan);
            ended.send((own, result)).unwrap();
        });
    }

    /// Waits for all nodes. Those that are done keep answering as members.
    fn all_plans(ended: &Receiver<Ended>, peers: &[PeerAddress], paths: &[PathBuf]) -> Vec<Plan> {
        let mut members = Vec::new();
        let mut plans = Vec::new();
        for _ in peers {
            let (own, plan) = ended.recv().unwrap();
            let plan = plan.unwrap();
            let membership = DataDir::open(&paths[own]).unwrap().identity().unwrap().membership.clone();
            assert_eq!(membership, Membership::Member(plan.clone()));
            members.push(Member::start(&peers[own], 10 + own as u64, plan.clone()));
            plans.push(plan);
        }
        members.into_iter().for_each(Member::stop);
        plans
    }

    fn rooms(count: usize) -> (tempfile::TempDir, Vec<PathBuf>) {
        let scratch = tempfile::tempdir().unwrap();
        let paths = (0..count).map(|place| scratch.path().join(place.to_string())).collect();
        (scratch, paths)
    }

    #[test]
    fn three_new_nodes_bootstrap_one_cluster() {
        let (_scratch, paths) = rooms(3);
        let peers = free_peers(3);
        let (tell, ended) = channel();
        (0..3).for_each(|own| start(&tell, open(&paths[own], 10 + own as u64), &peers, own));
        let plans = all_plans(&ended, &peers, &paths);
        assert!(plans.iter().all(|plan| *plan == plans[0]), "{plans:?}");
        let nodes: Vec<u64> = plans[0].founders.iter().map(|founder| founder.node.0).collect();
        assert_eq!(nodes, [10, 11, 12]);
    }

    /// A node of an existing cluster: it refuses the founders and reports its own cluster's founders.
    struct Member {
        mailbox: Mailbox<(usize, Heard)>,
        thread: JoinHandle<()>,
    }

    impl Member {
        fn start(address: &PeerAddress, node: u64, plan: Plan) -> Member {
            let (listen, cluster) = (address.look_up().unwrap()[0], plan.cluster);
            let (report, reported) = channel();
            let thread = std::thread::spawn(move || {
                let scratch = tempfile::tempdir().unwrap();
                let incarnation = dstore_rpc::Incarnation(1);
                let identity = Identity { cluster, node: NodeId(node), incarnation };
                let config = Config::new(identity, Secret::new(SECRET).unwrap(), KeyPair::new([7; 32]));
                let table = Table {
                    rpc: Rpc::new(config, Admission::default(), [7; 32], Instant::now()),
                    agreement: Agreement::new(Vec::new(), 0, NodeId(node), Some(plan)),
                    peers: Vec::new(),
                    own: 0,
                    dir: DataDir::open(scratch.path()).unwrap(),
                    node: NodeId(node),
                    askers: Vec::new(),
                    fresh: cluster,
                    outcome: None,
                };
                let mut event_loop = EventLoop::new(LoopConfig::default(), table).unwrap();
                driver::listen(event_loop.net(), &Address::Tcp(listen), ASKERS_MAX).unwrap();
                report.send(event_loop.mailbox()).unwrap();
                event_loop.run().unwrap();
            });
            Member { mailbox: reported.recv().unwrap(), thread }
        }

        fn stop(self) {
            self.mailbox.stop(Duration::ZERO);
            self.thread.join().unwrap();
        }
    }

    #[test]
    fn a_founder_that_crashed_with_the_plan_goes_on_with_it() {
        let (_scratch, paths) = rooms(2);
        let peers = free_peers(2);
        let plan = plan_of(5, &peers);
        let mut first = open(&paths[0], 10);
        first
            .set_identity(identity::Identity { node: NodeId(10), membership: Membership::Planned(plan.clone()) })
            .unwrap();
        let (tell, ended) = channel();
        start(&tell, first, &peers, 0);
        start(&tell, open(&paths[1], 11), &peers, 1);
        assert_eq!(all_plans(&ended, &peers, &paths), [plan.clone(), plan]);
    }

    #[test]
    fn a_new_node_in_the_place_of_a_member_is_sent_away() {
        let (_scratch, paths) = rooms(1);
        let peers = free_peers(2);
        let member = Member::start(&peers[0], 10, plan_of(0xabc, &peers));
        let (tell, ended) = channel();
        start(&tell, open(&paths[0], 99), &peers, 1);
        let error = ended.recv().unwrap().1.unwrap_err().to_string();
        let lost = format!("{} was node 000000000000000b of cluster 00000000000000000000000000000abc", peers[1]);
        assert!(error.contains(&lost), "{error}");
        member.stop();
    }

    #[test]
    fn who_does_not_answer_is_told_why() {
        let (_scratch, paths) = rooms(1);
        let peers = free_peers(2);
        let identity = |node| {
            let incarnation = dstore_rpc::Incarnation(1);
            Identity { cluster: NO_CLUSTER, node: NodeId(node), incarnation }
        };
        let ask = |peer: &PeerAddress, node: u64, secret: &[u8]| {
            let (_wake, woken) = channel();
            let config = Config::new(identity(node), Secret::new(secret).unwrap(), KeyPair::new([1; 32]));
            let mailbox = EventLoop::new(LoopConfig::default(), Nobody).unwrap().mailbox();
            let tell = Tell::new(&[], 0, None);
            match (Asker { place: 0, peer: peer.clone(), config, mailbox, woken, tell }).ask(&mut None) {
                Heard::Away(why) => why,
                heard => panic!("{heard:?}"),
            }
        };
        assert_eq!(ask(&peers[1], 1, SECRET), "does not answer (Connection refused)");
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let unrelated: PeerAddress = silent.local_addr().unwrap().to_string().parse().unwrap();
        let talks = std::thread::spawn(move || {
            let (mut stream, _) = silent.accept().unwrap();
            std::io::Write::write_all(&mut stream, &[b'!'; 64]).unwrap();
            let _ = std::io::Read::read_to_end(&mut stream, &mut Vec::new());
        });
        assert_eq!(ask(&unrelated, 1, SECRET), Silence::NoNode.to_string());
        talks.join().unwrap();
        let member = Member::start(&peers[0], 10, plan_of(NO_CLUSTER.0, &peers));
        assert_eq!(ask(&peers[0], 1, b"another secret of others"), "has another cluster secret");
        assert_eq!(ask(&peers[0], 10, SECRET), "is this node itself");
        member.stop();
        drop(paths);
    }

    /// An application that is only used for its mailbox.
    struct Nobody;

    impl Application for Nobody {
        type Mail = (usize, Heard);
        type Timer = ();
        fn on_mail(&mut self, _: &mut Net<Self>, _: (usize, Heard)) {}
    }
}
