//! Clients: stock Redis clients (the `redis` crate), each in its own thread, that record everything they did and saw.
//!
//! A client connects to one node after the other and sends one request at a time, drawn from three kinds:
//!
//! | kind | commands | key |
//! |---|---|---|
//! | [`lists`] | APPEND, GET, MULTI blocks and scripts over several lists, WATCH and a block | `list:N:GENERATION` |
//! | [`counters`] | INCR, GET | `count:N` |
//! | [`registers`] | GET, `SET NX GET`, compare-and-set by WATCH, GET, MULTI, SET | `register:N` |
//!
//! The outcome of a request is classified carefully: an answer (it took effect), a refusal (the store guarantees that
//! it did not and never will), or unknown, after which the connection is closed. Keys come in *generations*: after a
//! number of requests all clients switch to new keys, so values stay short, and a generation that no client uses any
//! more can be judged while the next one is in use.

mod client;
pub mod conversation;
pub mod counters;
pub mod lists;
mod record;
pub mod registers;
mod shared;

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::thread::JoinHandle;
use std::time::Duration;

use dstore_testkit::powerloss::{Choose, Seeded};

pub use client::Client;
use client::GoesOn;
use conversation::Conversation;
pub use counters::COUNTERS;
pub use lists::LISTS;
pub use record::{Record, Told, What};
pub use registers::REGISTERS;
pub use shared::{Generation, Shared};
pub(crate) use shared::{beside_clients, lock};

/// Number of requests over one connection, before a client connects to another node.
const CONNECTION_REQUESTS: usize = 300;

/// Delay between two attempts to connect.
const CONNECT_AGAIN: Duration = Duration::from_millis(20);

/// Starts the clients. They report to the judge until they are stopped.
pub fn start(shared: &Arc<Shared>, judge: &Sender<Told>, seed: u64) -> Vec<JoinHandle<()>> {
    let mut random = Seeded::new(seed);
    let start = |number: usize| {
        let shared = shared.clone();
        let client = Client { shared, number, judge: judge.clone(), random: Seeded::new(random.next_u64()) };
        std::thread::spawn(move || {
            let network = client.shared.network.clone();
            beside_clients(network.as_deref(), || client.run());
        })
    };
    (0..shared.succeeded.len()).map(start).collect()
}

impl Client {
    fn run(mut self) {
        while !self.shared.is_over() {
            let addresses = self.shared.addresses();
            let target = (!addresses.is_empty()).then(|| addresses[self.random.choose(addresses.len())]);
            let Some(mut conversation) = target.and_then(|(node, at)| Conversation::open(&self.shared, node, at))
            else {
                std::thread::sleep(CONNECT_AGAIN); // there is no event to wait for
                continue;
            };
            for _ in 0..CONNECTION_REQUESTS {
                if self.shared.is_over() || !self.request(&mut conversation) {
                    break;
                }
                std::thread::sleep(self.shared.pace); // without a pause, the test would only measure the processor
            }
        }
    }

    fn request(&mut self, conversation: &mut Conversation) -> GoesOn {
        let generation = self.shared.generation();
        match self.random.choose(20) {
            0..11 => lists::request(self, conversation, &generation),
            11..15 => counters::request(self, conversation, &generation),
            _ => registers::request(self, conversation, &generation),
        }
    }
}
