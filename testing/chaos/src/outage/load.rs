//! The clients of an outage. Each stays at one node and pipelines requests for any ranges, like a connection that many threads share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dstore_sim::availability::{Need, Pipeline, Request};
use dstore_sim::random::Random;
use dstore_sim::time::Moment;
use dstore_testkit::client::{Client, Reply, pack};

pub(super) const RANGES: u64 = 30;
const KEYS_PER_RANGE: u64 = 1000;

/// Longer than a node's request timeout.
pub(super) const TIMEOUT: Duration = Duration::from_secs(8);

/// The beginning of the keys in a range. Ranges are numbered in the order of their keys.
pub(super) fn prefix(range: u64) -> String {
    format!("r{range:02}")
}

/// The threads of the clients. Dropping it tells them to stop.
pub(super) struct Load {
    began: Instant,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<Pipeline>>>,
}

impl Load {
    /// Spreads `count` clients over the nodes. Each pauses for `pace` for every request that it has sent.
    pub(super) fn start(nodes: &[SocketAddr], count: usize, pace: Duration, random: &mut Random) -> Load {
        let (began, is_over) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        let spawn = |(machine, address): (usize, SocketAddr)| {
            let (is_over, mut random) = (is_over.clone(), random.fork());
            std::thread::spawn(move || {
                let (mut client, mut pipelines) = (None, Vec::new());
                while !is_over.load(Ordering::Relaxed) {
                    let length = *random.pick(&[1, 1, 2, 4, 8]);
                    let mut requests = Vec::from_iter((0..length).map(|_| draw(&mut random)));
                    let sent = since(began);
                    let connected = client.map_or_else(|| Client::connect(address, TIMEOUT), Ok);
                    client = connected.and_then(|client| exchange(client, &mut requests, began)).ok();
                    pipelines.push(Pipeline { machine, sent, requests });
                    std::thread::sleep(pace * length);
                }
                pipelines
            })
        };
        let threads = nodes.iter().copied().enumerate().cycle().take(count).map(spawn).collect();
        Load { began, is_over, threads }
    }

    /// The time on the clients' clock.
    pub(super) fn now(&self) -> Moment {
        since(self.began)
    }

    /// Stops the clients, and returns what they have recorded.
    pub(super) fn finish(mut self) -> Vec<Pipeline> {
        self.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).flat_map(|thread| thread.join().expect("a client does not panic")).collect()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn since(began: Instant) -> Moment {
    began.elapsed().as_nanos() as Moment
}

fn draw(random: &mut Random) -> Request {
    let ranges = [random.below(RANGES), random.below(RANGES)];
    let [a, b] = ranges.map(|range| format!("{}:{}", prefix(range), random.below(KEYS_PER_RANGE)));
    let (text, keys) = match random.below(10) {
        0..4 => (format!("GET {a}"), 1),
        4..6 => (format!("SET {a} 1"), 1),
        6 => (format!("INCR {a}"), 1),
        7 => (format!("MGET {a} {b}"), 2),
        _ => (format!("MULTI; INCR {a}; INCR {b}; EXEC"), 2),
    };
    Request { text, needs: ranges.map(Need::Key)[..keys].to_vec(), answered: None, error: None }
}

/// Sends requests together and records their answers. Returns the connection unless it has broken.
fn exchange(mut client: Client, requests: &mut [Request], began: Instant) -> std::io::Result<Client> {
    let mut bytes = Vec::new();
    for command in requests.iter().flat_map(|request| request.text.split("; ")) {
        pack(&mut bytes, &Vec::from_iter(command.split(' ').map(str::as_bytes)));
    }
    client.send(&bytes)?;
    for request in requests {
        for _ in request.text.split("; ") {
            if let Reply::Error(text) = client.receive()? {
                request.error.get_or_insert(text);
            }
        }
        request.answered = Some(since(began));
        if request.error.as_ref().is_some_and(|text| text.starts_with("UNCERTAIN")) {
            // The node closes the connection after that.
            return Err(std::io::ErrorKind::ConnectionAborted.into());
        }
    }
    Ok(client)
}
