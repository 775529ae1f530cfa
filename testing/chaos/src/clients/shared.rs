//! [`Shared`]: the state that all clients share.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use dstore_sim::checker::Token;
use dstore_testkit::namespaces::Network;
use redis::TlsCertificates;

/// Number of requests in a generation. Hot lists then grow to some hundred tokens, and judging a generation takes a fraction of a second.
const GENERATION_REQUESTS: u32 = 4_000;

/// The keys in use at one time. A client holds a reference from making a request until the request is recorded, so when
/// no reference is left, every request is recorded.
#[derive(Debug)]
pub struct Generation {
    /// Its number, counted from 0.
    pub number: u32,
    requests: AtomicU32,
}

/// State shared by all clients.
#[derive(Debug)]
pub struct Shared {
    pub(super) network: Option<Arc<Network>>,
    /// The certificates for TLS, if clients use it.
    pub(super) tls: Option<TlsCertificates>,
    pub(super) began: Instant,
    stop: AtomicBool,
    /// The nodes that clients may connect to, by number.
    addresses: Mutex<Vec<(usize, SocketAddr)>>,
    generation: Mutex<Arc<Generation>>,
    /// Earlier generations that the judge has not taken yet, oldest first.
    retired: Mutex<VecDeque<Weak<Generation>>>,
    next_token: AtomicU64,
    next_connection: AtomicU64,
    /// Number of acknowledged writes of all clients.
    pub acknowledged: AtomicU64,
    /// For each client: when its latest acknowledged write was sent, plus one; 0 before the first.
    pub(super) succeeded: Vec<AtomicU64>,
    pub(super) pace: Duration,
}

impl Shared {
    /// Creates the state for `clients` clients that pause for `pace` between requests. With `tls` they use TLS.
    pub fn new(network: Option<Arc<Network>>, tls: Option<TlsCertificates>, clients: usize, pace: Duration) -> Shared {
        Shared {
            network,
            tls,
            began: Instant::now(),
            stop: AtomicBool::new(false),
            addresses: Mutex::default(),
            generation: Mutex::new(Arc::new(Generation { number: 0, requests: AtomicU32::new(0) })),
            retired: Mutex::default(),
            next_token: AtomicU64::new(1),
            next_connection: AtomicU64::new(1),
            acknowledged: AtomicU64::new(0),
            succeeded: (0..clients).map(|_| AtomicU64::new(0)).collect(),
            pace,
        }
    }

    /// The network that the clients are in, if it is not the host's.
    pub(crate) fn network(&self) -> Option<&Network> {
        self.network.as_deref()
    }

    /// Nanoseconds since the start.
    pub fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).expect("a run takes less than centuries")
    }

    /// Sets the nodes that clients connect to from now on.
    pub fn use_nodes(&self, addresses: Vec<(usize, SocketAddr)>) {
        *lock(&self.addresses) = addresses;
    }

    /// The nodes that clients connect to.
    pub fn addresses(&self) -> Vec<(usize, SocketAddr)> {
        lock(&self.addresses).clone()
    }

    /// The current generation of keys.
    pub fn generation(&self) -> Arc<Generation> {
        let mut current = lock(&self.generation);
        if current.requests.fetch_add(1, Ordering::Relaxed) >= GENERATION_REQUESTS {
            let next = Arc::new(Generation { number: current.number + 1, requests: AtomicU32::new(1) });
            lock(&self.retired).push_back(Arc::downgrade(&current));
            *current = next;
        }
        current.clone()
    }

    /// Takes the oldest generation that was not taken yet, if no client uses it any more. Returns whether it did. By
    /// then all its requests have been sent to the judge.
    pub fn take_left(&self) -> bool {
        let mut retired = lock(&self.retired);
        let is_left = retired.front().is_some_and(|generation| generation.strong_count() == 0);
        if is_left {
            retired.pop_front();
        }
        is_left
    }

    /// Tells all clients to stop after their current request.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Whether the clients were told to stop.
    pub fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// The clients without an acknowledged write that was sent after `moment`.
    pub fn waiting_since(&self, moment: u64) -> Vec<usize> {
        let is_waiting = |client: &usize| self.succeeded[*client].load(Ordering::Relaxed) <= moment;
        (0..self.succeeded.len()).filter(is_waiting).collect()
    }

    pub(crate) fn token(&self) -> Token {
        self.next_token.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn connection(&self) -> u64 {
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` in the clients' network.
///
/// # Panics
///
/// If the network namespace cannot be entered.
pub(crate) fn beside_clients<T: Send>(network: Option<&Network>, work: impl FnOnce() -> T + Send) -> T {
    match network {
        None => work(),
        Some(network) => network.within(work).expect("a namespace that was made can be entered"),
    }
}
