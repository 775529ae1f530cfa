//! [`Gateway`]: the clients of a node, their requests, and what is known of the ranges that execute them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::Kind;
use dstore_rpc::{Entropy, Identity};
use dstore_storage::{PowerHistogram, RangeId};
use dstore_wire::{NodeLimits, Now, Origin, ReplyBudget, SessionId};

use crate::accounts::Accounts;
use crate::acl_log::AclLog;
use crate::calls::Calls;
use crate::counts::{ClientCounts, Pace};
use crate::facts::Facts;
use crate::fetches::Fetches;
use crate::guesses::Guesses;
use crate::history::History;
use crate::latency::Latency;
use crate::output::Output;
use crate::rest::Pause;
use crate::routes::Routes;
use crate::sentinel::Sentinel;
use crate::session::Sessions;
use crate::settings::Settings;
use crate::slowlog::SlowLog;
use crate::topics::Channels;
use crate::tracked::Tracked;

/// Interval between checks of request deadlines.
pub(super) const DEADLINE_INTERVAL: Duration = Duration::from_millis(50);

/// The parts of a gateway.
pub struct GatewayParts {
    /// The ids of the cluster, the node and this start.
    pub identity: Identity,
    /// Facts about the node.
    pub facts: Facts,
    /// Limits.
    pub limits: NodeLimits,
    /// The node's memory for replies.
    pub replies: ReplyBudget,
    /// The ranges by their first data keys, until `Gateway::set_ranges` is called.
    pub spans: BTreeMap<Bytes, RangeId>,
}

/// The clients of a node, and the routes to the ranges.
pub struct Gateway {
    pub(super) identity: Identity,
    pub(super) facts: Facts,
    pub(super) limits: NodeLimits,
    pub(super) sessions: Sessions,
    pub(super) counts: ClientCounts,
    pub(super) outputs: VecDeque<Output>,
    /// Whether the node is being removed from its cluster: clients are disconnected.
    pub(super) is_closing: bool,

    // Routing to the ranges.
    pub(super) routes: Routes,
    /// Sessions with work to send.
    pub(super) ready: VecDeque<SessionId>,
    /// Sessions with work that have used up their share of this turn.
    pub(super) later: Vec<SessionId>,
    /// Sessions whose batch is retried.
    pub(super) retried: VecDeque<SessionId>,
    /// Sessions whose batch found no leader.
    pub(super) held: Vec<SessionId>,
    /// Sessions whose batch has an outcome that can no longer be known.
    pub(super) doomed: Vec<SessionId>,
    pub(super) next_retry: Time,
    pub(super) next_expiry: Time,
    /// The sessions of batches at other nodes, by the token of the call.
    pub(super) sent: BTreeMap<u64, SessionId>,
    pub(super) fetches: Fetches,
    pub(super) last_token: u64,
    /// Calls that ask other nodes about their clients.
    pub(super) asked: BTreeMap<u64, SessionId>,
    /// Number of peer connections established so far.
    pub(super) epoch: u64,
    /// Closed sessions that a leader may still have request records of.
    pub(super) closed: Vec<u64>,
    /// Whether one of them was blocked: leaders must learn quickly that it takes no more data.
    pub(super) is_urgent: bool,
    /// Bytes of unanswered requests.
    pub(super) waiting_bytes: usize,
    /// The number of the current turn, and the bytes of replies sent in it.
    pub(super) turn: u64,
    pub(super) turn_reply_bytes: usize,

    // State for commands about clients.
    pub(super) settings: Settings,
    pub(super) calls: Calls,
    /// Microseconds from arrival to reply, by the number of the command's kind.
    pub(super) command_us: [PowerHistogram; Kind::ALL.len()],
    pub(super) history: History,
    pub(super) slow_log: SlowLog,
    pub(super) latency: Latency,
    /// Sessions in MONITOR mode.
    pub(super) monitors: Vec<SessionId>,
    /// Subscriptions.
    pub(super) channels: Channels,
    pub(super) sentinel: Sentinel,
    /// Keys tracked for client-side caches.
    pub(super) tracked: Tracked,
    pub(super) guesses: Guesses,
    pub(super) accounts: Accounts,
    /// Until then, requests wait if the users are not known yet. Afterwards they are refused.
    pub(super) users_until: Time,
    /// Clients that have changed users, and wait until all nodes obey.
    pub(super) changing: BTreeSet<SessionId>,
    pub(super) acl_log: AclLog,
    /// Random numbers for ACL GENPASS.
    pub(super) secrets: Entropy,
    pub(super) pause: Option<Pause>,
    /// Number of sessions held by CLIENT PAUSE.
    pub(super) postponed: usize,
    /// When to look at resting sessions.
    pub(super) wakes: BTreeSet<(Time, SessionId)>,
    pub(super) pace: Pace,
    pub(super) next_pace: Time,
    #[cfg(feature = "planted")]
    pub(super) planted: Option<dstore_wire::Planted>,
}

impl Gateway {
    /// Creates a gateway without clients.
    pub fn new(parts: GatewayParts, now: Now) -> Gateway {
        let GatewayParts { identity, facts, limits, replies, spans } = parts;
        Gateway {
            identity,
            accounts: Accounts::new(facts.password.as_ref()),
            users_until: now.mono + limits.request_timeout,
            changing: BTreeSet::new(),
            acl_log: AclLog::default(),
            secrets: Entropy::new(facts.secret),
            facts,
            limits,
            sessions: Sessions::of_node(identity.node.0),
            counts: ClientCounts::default(),
            outputs: VecDeque::new(),
            is_closing: false,
            routes: Routes::new(spans),
            ready: VecDeque::new(),
            later: Vec::new(),
            retried: VecDeque::new(),
            held: Vec::new(),
            doomed: Vec::new(),
            next_retry: now.mono,
            next_expiry: now.mono + DEADLINE_INTERVAL,
            sent: BTreeMap::new(),
            fetches: Fetches::new(replies),
            last_token: 0,
            asked: BTreeMap::new(),
            epoch: 0,
            closed: Vec::new(),
            is_urgent: false,
            waiting_bytes: 0,
            turn: 0,
            turn_reply_bytes: 0,
            settings: Settings::default(),
            calls: Calls::default(),
            command_us: Default::default(),
            history: History::default(),
            slow_log: SlowLog::default(),
            latency: Latency::default(),
            monitors: Vec::new(),
            channels: Channels::default(),
            sentinel: Sentinel::default(),
            tracked: Tracked::default(),
            guesses: Guesses::default(),
            pause: None,
            postponed: 0,
            wakes: BTreeSet::new(),
            pace: Pace::default(),
            next_pace: now.mono,
            #[cfg(feature = "planted")]
            planted: None,
        }
    }

    /// The id of a session towards ranges.
    pub(super) fn origin(&self, id: SessionId) -> Origin {
        Origin { node: self.identity.node.0, incarnation: self.identity.incarnation.0, connection: id.client() }
    }

    /// Bytes of unanswered requests.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Requests that wait for a leader.
    pub fn requests_held(&self) -> usize {
        self.held.len()
    }

    /// Number of connected clients.
    pub fn clients(&self) -> usize {
        self.sessions.len()
    }

    /// Counters.
    pub fn counts(&self) -> ClientCounts {
        self.counts
    }

    /// Microseconds from arrival to reply, by the number of the command's [`Kind`]. Never reset.
    pub fn command_times(&self) -> &[PowerHistogram; Kind::ALL.len()] {
        &self.command_us
    }

    /// Sets the address that clients connect to, once it is known.
    pub fn set_client_address(&mut self, address: std::net::SocketAddr) {
        self.facts.client_address = address.to_string();
        self.facts.port = address.port();
        for (name, value) in &mut self.facts.settings {
            if *name == "port" {
                *value = address.port().to_string();
            }
        }
    }

    /// Sets the address of the listener with TLS beside a plain one, once it is known.
    pub fn set_tls_listener(&mut self, address: Option<std::net::SocketAddr>) {
        self.facts.tls_beside_plain = address;
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.planted = Some(bug);
    }
}
