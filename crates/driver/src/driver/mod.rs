//! [`Driver`]: the application of a node's event loop, and its parts. Each file of this module has what it does about one thing; [`turn`] calls
//! them all.

mod budget;
pub(crate) mod clients;
pub(crate) mod listen;
mod peers;
#[cfg(feature = "planted")]
mod planted;
mod snapshots;
mod standing;
mod stopping;
mod survey;
mod turn;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dstore_net::{ConnectionConfig, ConnectionId, ListenerId, Mailbox, Net, TimerId};
use dstore_node::{Announced, Node, Now, SessionId};
use dstore_rpc::NodeId;
use dstore_rpc::driver::Rpc;
use dstore_storage::Log;

use crate::admission::PeerAdmission;
use crate::budget::Budget;
use crate::door::{Door, limits_of_strangers};
use crate::doubts::Doubts;
use crate::fatal::Fatal;
use crate::handshakes::Handshakes;
use crate::job::Job;
use crate::mail::Mail;
use crate::platform::Platform;
use crate::ports;
use crate::presence::Presence;
use crate::replay::Replay;
use crate::snapshots::{Carriage, Snapshots};
use crate::survey::Surveying;

/// The application of a node's event loop: the core with its inputs and outputs.
pub struct Driver<P: Platform> {
    pub(crate) platform: P,
    pub(crate) node: Node<P::Engine>,
    pub(crate) log: Arc<dyn Log>,
    pub(crate) rpc: Rpc<Driver<P>>,
    pub(crate) admission: PeerAdmission,
    pub(crate) snapshots: Snapshots,
    pub(crate) identity: dstore_rpc::Identity,
    pub(crate) started: Instant,
    pub(crate) decoder_limits: dstore_resp::Limits,
    pub(crate) mailbox: Option<Mailbox<Mail>>,
    /// Bytes logged since the last flush began, and the limit that starts the next.
    pub(crate) unflushed_bytes: usize,
    pub(crate) unflushed_bytes_max: usize,
    /// When the running flush began.
    pub(crate) flushing: Option<Instant>,
    /// Set until the log entries found at the start are applied.
    pub(crate) replay: Option<Replay>,
    /// The connection of each session, by session slot.
    pub(crate) connections: Vec<Option<ConnectionId>>,
    /// The limits of connections before authentication.
    pub(crate) strangers: Rc<ConnectionConfig>,
    /// The memory budget of all clients.
    pub(crate) budget: Budget,
    /// Client requests in this turn.
    pub(crate) requests: usize,
    /// The time of the last read, by the loop's clock and by the core's.
    pub(crate) read_time: Option<(Instant, Now)>,
    /// A session is stalled while it has more unsent output than this.
    pub(crate) output_high_bytes: usize,
    /// Connections paused because too many writes are in flight.
    pub(crate) stalled: Vec<(ConnectionId, SessionId)>,
    /// The first listener for clients.
    pub(crate) clients_listener: Option<ListenerId>,
    pub(crate) handshakes: Handshakes,
    /// The port for other nodes.
    pub(crate) peer_port: Option<u16>,
    pub(crate) timer: Option<TimerId>,
    /// Which peers are connected.
    pub(crate) presence: Presence,
    /// Peers that belong to another cluster.
    pub(crate) foreign: BTreeSet<NodeId>,
    /// Reports from peers that this node runs on a copied directory.
    pub(crate) doubts: Doubts,
    /// The survey in progress, and the number of surveys so far.
    pub(crate) surveying: Option<Surveying>,
    pub(crate) surveys: u64,
    /// Whether the core has input that [`Node::end_turn`] has not processed.
    pub(crate) pending: bool,
    /// The phase of the shutdown, if the node is stopping.
    pub(crate) stopping: Option<Stopping>,
    /// Whether the node was removed from its cluster.
    pub(crate) was_removed: bool,
    /// The first fatal error. After it, nothing is answered any more.
    pub(crate) fatal: Option<Fatal>,
    #[cfg(feature = "planted")]
    pub(crate) spoiled: crate::planted::Spoiled,
}

/// The parts that [`Driver::new`] needs.
pub struct Parts<P: Platform> {
    /// The platform.
    pub platform: P,
    /// The core.
    pub node: Node<P::Engine>,
    /// The log to write to.
    pub log: Arc<dyn Log>,
    /// The connections to peers.
    pub rpc: Rpc<Driver<P>>,
    /// The limits for requests from peers.
    pub admission: PeerAdmission,
    /// The port for peers, if any.
    pub peer_port: Option<u16>,
    /// Settings for snapshots.
    pub carriage: Carriage,
    /// The node's identity.
    pub identity: dstore_rpc::Identity,
    /// Limits for clients.
    pub door: Door,
    /// The log entries missing in the data at the start, if they are worth logging.
    pub replay: Option<Replay>,
    /// Log bytes after which the engine is flushed.
    pub unflushed_bytes_max: usize,
    /// The time of the start.
    pub now: Instant,
}

impl<P: Platform> Driver<P> {
    /// Creates the application; its loop is not running yet.
    pub fn new(parts: Parts<P>) -> Driver<P> {
        let door = parts.door;
        // Entries found at a restart count too. Otherwise a node that is killed repeatedly would find more each time.
        let unflushed_bytes = parts.replay.as_ref().map_or(0, Replay::bytes);
        let budget = Budget::new(door.clients_bytes_max, door.cache_bytes, parts.node.replies().clone());
        Driver {
            platform: parts.platform,
            node: parts.node,
            log: parts.log,
            rpc: parts.rpc,
            admission: parts.admission,
            snapshots: Snapshots::new(parts.carriage),
            identity: parts.identity,
            started: parts.now,
            decoder_limits: dstore_resp::Limits {
                bulk_bytes_max: door.value_bytes_max,
                request_bytes_max: door.request_bytes_max,
            },
            mailbox: None,
            unflushed_bytes: usize::try_from(unflushed_bytes).unwrap_or(usize::MAX),
            unflushed_bytes_max: parts.unflushed_bytes_max,
            flushing: None,
            replay: parts.replay,
            connections: Vec::new(),
            strangers: Rc::new(limits_of_strangers()),
            budget,
            requests: 0,
            read_time: None,
            output_high_bytes: door.output_high_bytes,
            stalled: Vec::new(),
            clients_listener: None,
            handshakes: Handshakes::default(),
            peer_port: parts.peer_port,
            timer: None,
            presence: Presence::default(),
            foreign: BTreeSet::new(),
            doubts: Doubts::default(),
            surveying: None,
            surveys: 0,
            stopping: None,
            was_removed: false,
            pending: true,
            fatal: None,
            #[cfg(feature = "planted")]
            spoiled: crate::planted::Spoiled::default(),
        }
    }

    /// Sets the address that other nodes tell clients, once it is known.
    pub fn set_local_address(&mut self, address: SocketAddr) {
        self.rpc.set_answer_to_others(ports::clients_belong_to(address.port()));
        self.node.set_client_address(address);
    }

    /// Sets the names and ports that clients are told for this node.
    pub fn announce(&mut self, announced: Announced) {
        self.node.announce(announced);
    }

    /// The core, read-only.
    pub fn node(&self) -> &Node<P::Engine> {
        &self.node
    }

    /// The platform, read-only.
    pub fn platform(&self) -> &P {
        &self.platform
    }

    /// The platform.
    pub fn platform_mut(&mut self) -> &mut P {
        &mut self.platform
    }

    /// Takes the fatal error, if any: for callers that do not wait for the loop to end.
    pub fn take_fatal(&mut self) -> Option<Fatal> {
        self.fatal.take()
    }

    /// Consumes the driver after its loop has ended. Returns the reason if it stopped by itself, and the platform.
    pub fn into_end(self) -> (Option<Fatal>, P) {
        let removed = self.was_removed.then_some(Fatal::Removed { cluster: self.identity.cluster });
        let fatal = self.fatal.or(removed);
        // After a failure, do not wait for the engine; the log has everything.
        let unwritten = if fatal.is_none() { self.node.write_back_all().err() } else { None };
        (fatal.or(unwritten.map(Fatal::Node)), self.platform)
    }

    /// Starts a job off the loop.
    pub(crate) fn start(&mut self, net: &mut Net<Self>, job: Job<P::Engine>) {
        let mailbox = self.mailbox.get_or_insert_with(|| net.mailbox());
        if let Err(error) = self.platform.start(job, mailbox) {
            self.fail(net, Fatal::Thread(error));
        }
    }

    /// Records a failure after which nothing may be acknowledged, and ends the loop.
    pub(crate) fn fail(&mut self, net: &mut Net<Self>, fatal: impl Into<Fatal>) {
        let fatal = fatal.into();
        tracing::error!("stopping: {fatal}");
        self.fatal.get_or_insert(fatal);
        net.stop(Duration::ZERO);
    }

    /// The connection of a client.
    pub(crate) fn connection(&self, session: SessionId) -> Option<ConnectionId> {
        self.connections.get(session.slot()).copied().flatten()
    }
}

/// The phase of a shutdown.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stopping {
    /// Transferring leadership, until this time at the latest.
    HandingOver(Instant),
    /// Finishing client requests, which still needs the peers; until this time at the latest.
    Draining(Instant),
}
