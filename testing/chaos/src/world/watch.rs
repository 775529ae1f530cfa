//! Status of the nodes, polled by a separate thread so that nothing else has to wait for a node that does not answer.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use dstore_testkit::cluster::RaftInfo;
use dstore_testkit::namespaces::Network;
use redis::TlsCertificates;

use crate::clients::conversation::connect;
use crate::clients::{beside_clients, lock};

/// Delay between two rounds, and time limit for one node.
const LOOK_AGAIN: Duration = Duration::from_millis(300);
const TELL_WITHIN: Duration = Duration::from_millis(300);

#[derive(Clone, Debug, Default)]
struct Seen {
    /// The latest answer.
    info: Option<RaftInfo>,
    /// Whether the node answered in the last round.
    is_fresh: bool,
    /// Number of nodes that used this address before, so that an answer of the previous node is not taken for one of the next.
    life: u64,
    guests: Guests,
}

/// The requests that the processes at one address have taken as a home.
#[derive(Clone, Copy, Debug, Default)]
struct Guests {
    /// The counter in the latest answer.
    counter: u64,
    /// Its rise since the answer before.
    recent: u64,
    total: u64,
    /// The processes whose counter was still rising in their last answer.
    deaths: u64,
}

impl Guests {
    fn note(&mut self, counter: u64) {
        let has_restarted = counter < self.counter;
        self.deaths += u64::from(has_restarted && self.recent > 0);
        self.recent = if has_restarted { counter } else { counter - self.counter };
        self.total += self.recent;
        self.counter = counter;
    }
}

/// The thread, and the answers.
#[derive(Debug)]
pub struct Watch {
    seen: Arc<Mutex<Vec<Seen>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    /// Starts polling.
    pub fn start(network: Option<Arc<Network>>, addresses: Vec<SocketAddr>, tls: Option<TlsCertificates>) -> Watch {
        let (seen, stop) =
            (Arc::new(Mutex::new(vec![Seen::default(); addresses.len()])), Arc::new(AtomicBool::new(false)));
        let (for_thread, is_over) = (seen.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            beside_clients(network.as_deref(), || {
                while !is_over.load(Ordering::Relaxed) {
                    for (node, address) in addresses.iter().enumerate() {
                        let life = lock(&for_thread)[node].life;
                        let info = ask(*address, tls.as_ref());
                        let seen = &mut lock(&for_thread)[node];
                        seen.is_fresh = info.is_some() && seen.life == life;
                        if let Some((info, guests)) = info.filter(|_| seen.is_fresh) {
                            seen.info = Some(info);
                            seen.guests.note(guests);
                        }
                    }
                    std::thread::sleep(LOOK_AGAIN); // a process offers no event to wait for
                }
            });
        });
        Watch { seen, stop, thread: Some(thread) }
    }

    /// The status of a node, if it answered in the last round.
    pub fn fresh(&self, node: usize) -> Option<RaftInfo> {
        let seen = &lock(&self.seen)[node];
        seen.info.clone().filter(|_| seen.is_fresh)
    }

    /// The id of a node, once it has answered.
    pub fn id(&self, node: usize) -> Option<String> {
        lock(&self.seen)[node].info.as_ref().map(|info| info.id.clone())
    }

    /// The leader according to the latest answers.
    pub fn leader(&self) -> Option<usize> {
        let seen = lock(&self.seen);
        let known = seen.iter().enumerate().filter_map(|(node, seen)| Some((node, seen.info.as_ref()?)));
        let leaders = known.filter(|(_, info)| info.role == "leader");
        leaders.max_by_key(|(_, info)| info.term).map(|(node, _)| node)
    }

    /// The node that has taken the most requests as a home in the last round, if any has.
    pub fn home(&self) -> Option<usize> {
        let seen = lock(&self.seen);
        let homes = seen.iter().enumerate().filter(|(_, seen)| seen.is_fresh && seen.guests.recent > 0);
        homes.max_by_key(|(_, seen)| seen.guests.recent).map(|(node, _)| node)
    }

    /// A line that says how much homes were used, and how often they died.
    pub fn describe_homes(&self) -> String {
        let seen = lock(&self.seen);
        let total: u64 = seen.iter().map(|seen| seen.guests.total).sum();
        let deaths: u64 = seen.iter().map(|seen| seen.guests.deaths).sum();
        format!("homes took {total} requests; {deaths} processes ended while they were a home")
    }

    /// Forgets the answers of a node that was replaced by another.
    pub fn forget(&self, node: usize) {
        let seen = &mut lock(&self.seen)[node];
        *seen = Seen { life: seen.life + 1, guests: seen.guests, ..Seen::default() };
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The status of a node, and its count of guests. An earlier release has none.
fn ask(address: SocketAddr, tls: Option<&TlsCertificates>) -> Option<(RaftInfo, u64)> {
    let mut connection = connect(address, tls, TELL_WITHIN)?;
    let text: String = redis::cmd("INFO").arg("raft").arg("transactions").query(&mut connection).ok()?;
    let guests = text.lines().find_map(|line| line.strip_prefix("transaction_guests:")?.parse().ok());
    Some((RaftInfo::parse(&text)?, guests.unwrap_or(0)))
}
