//! The loads, and how one is run against either system.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::load::Figures;
use dstore_bench::{Run, usage};
use dstore_testkit::delays::Delays;
use dstore_testkit::powerloss::{Choose, Seeded};
use tokio::task::LocalSet;

/// Keys that are written and read.
pub(crate) const KEYS: usize = 10_000;

const VALUE_BYTES: usize = 100;

/// Connections at once where many are meant, spread over the nodes; and where very many are.
const MANY: usize = 50;
const VERY_MANY: usize = 800;

/// How long a run takes: before what is measured, and that.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    warm_up: Duration,
    measured: Duration,
}

/// For a few rounds.
pub(crate) const LONG: Times = Times { warm_up: Duration::from_millis(300), measured: Duration::from_millis(1_700) };
/// For many.
pub(crate) const SHORT: Times = Times { warm_up: Duration::from_millis(100), measured: Duration::from_millis(800) };

/// A running cluster.
pub(crate) trait System: Sized {
    /// A connection to one node.
    type Client: Client + 'static;

    /// Its name in the table.
    fn title() -> String;

    /// Starts three nodes on fresh directories; ready when it returns.
    fn start(delays: Delays) -> anyhow::Result<Self>;

    /// Their processes.
    fn pids(&self) -> Vec<u32>;

    /// The number of the node that leads.
    fn leader(&self) -> usize;

    /// Connects to a node.
    async fn connect(&self, node: usize) -> anyhow::Result<Self::Client>;
}

/// One connection, one request at a time.
pub(crate) trait Client {
    /// Writes a value.
    async fn set(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()>;

    /// Reads one: how many bytes it has.
    async fn get(&mut self, key: &[u8]) -> anyhow::Result<usize>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Set,
    Get,
}

#[derive(Clone, Copy, Debug)]
enum Place {
    /// Connections go to the nodes in turn.
    Spread,
    Leader,
    Follower,
}

/// One kind of load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// In the names of ratios.
    pub(crate) name: &'static str,
    /// In the table.
    pub(crate) title: &'static str,
    /// The requests that count.
    verb: Verb,
    writers: usize,
    readers: usize,
    place: Place,
}

const fn load(name: &'static str, title: &'static str, verb: Verb, connections: usize, place: Place) -> Load {
    let (writers, readers) = if matches!(verb, Verb::Set) { (connections, 0) } else { (0, connections) };
    Load { name, title, verb, writers, readers, place }
}

/// Readers beside writers. The processor time is that of both.
const fn mixed(name: &'static str, title: &'static str, verb: Verb) -> Load {
    Load { name, title, verb, writers: MANY / 5, readers: MANY - MANY / 5, place: Place::Spread }
}

/// All loads, in the order in which they are run.
pub(crate) const LOADS: &[Load] = &[
    load("set-c50", "SET, 50 connections", Verb::Set, MANY, Place::Spread),
    load("set-c800", "SET, 800 connections", Verb::Set, VERY_MANY, Place::Spread),
    load("get-c50", "GET, 50 connections", Verb::Get, MANY, Place::Spread),
    mixed("mixed-10-writers", "10 writers beside 40 readers", Verb::Set),
    mixed("mixed-40-readers", "40 readers beside 10 writers", Verb::Get),
    load("set-c1", "SET, one to the leader", Verb::Set, 1, Place::Leader),
    load("get-c1", "GET, one to the leader", Verb::Get, 1, Place::Leader),
    load("set-c1-follower", "SET, one to a follower", Verb::Set, 1, Place::Follower),
    load("get-c1-follower", "GET, one to a follower", Verb::Get, 1, Place::Follower),
];

fn key(number: usize) -> Vec<u8> {
    format!("key:{number:012}").into_bytes()
}

fn value() -> Vec<u8> {
    vec![b'x'; VALUE_BYTES]
}

/// Writes every key once.
pub(crate) async fn fill<S: System>(system: &S) -> anyhow::Result<()> {
    write(system, KEYS, MANY).await
}

/// The same load for both: so many writes and no more, key after key, in circles.
pub(crate) async fn write_many<S: System>(system: &S, writes: usize) -> anyhow::Result<()> {
    write(system, writes, VERY_MANY).await
}

async fn write<S: System>(system: &S, writes: usize, connections: usize) -> anyhow::Result<()> {
    let next = Rc::new(RefCell::new(0..writes));
    let local = LocalSet::new();
    let mut tasks = Vec::new();
    for connection in 0..connections {
        let (mut client, next) = (system.connect(connection % 3).await?, next.clone());
        tasks.push(local.spawn_local(async move {
            loop {
                let Some(number) = next.borrow_mut().next() else { return anyhow::Ok(()) };
                client.set(&key(number % KEYS), &value()).await?;
            }
        }));
    }
    finish(local, tasks).await.map(drop)
}

async fn finish<T: 'static>(
    local: LocalSet,
    tasks: Vec<tokio::task::JoinHandle<anyhow::Result<T>>>,
) -> anyhow::Result<Vec<T>> {
    local
        .run_until(async {
            let mut results = Vec::new();
            for task in tasks {
                results.push(task.await??);
            }
            Ok(results)
        })
        .await
}

impl Load {
    /// Runs it: a warm-up, then the measurement. What is spent is that of all nodes together.
    pub(crate) async fn run<S: System>(&self, system: &S, times: Times) -> anyhow::Result<Run> {
        let mut clients = Vec::new();
        let leader = system.leader();
        for connection in 0..self.writers + self.readers {
            let node = match self.place {
                Place::Spread => connection % 3,
                Place::Leader => leader,
                Place::Follower => (leader + 1) % 3,
            };
            clients.push(system.connect(node).await?);
        }
        let (clients, _) = self.drive(clients, times.warm_up).await?;
        let pids = system.pids();
        let (cpu, begun) = (usage::cpu(&pids), Instant::now());
        let (_, mut latencies) = self.drive(clients, times.measured).await?;
        let (wall, cpu) = (begun.elapsed(), usage::cpu(&pids) - cpu);
        ensure!(!latencies.is_empty(), "nothing was answered");
        latencies.sort_unstable();
        let at = |part: f64| latencies[((latencies.len() - 1) as f64 * part) as usize].as_secs_f64() * 1e3;
        let requests = latencies.len();
        let rate = requests as f64 / wall.as_secs_f64();
        let figures =
            Figures { requests: requests as u64, rate, p50_ms: at(0.5), p99_ms: at(0.99), p999_ms: at(0.999) };
        Ok(Run::of(figures, cpu))
    }

    /// All clients at once, each with one request after the other, for a while. Gives them back with the latencies that count.
    async fn drive<C: Client + 'static>(
        &self,
        clients: Vec<C>,
        during: Duration,
    ) -> anyhow::Result<(Vec<C>, Vec<Duration>)> {
        let (counted, until) = (self.verb, Instant::now() + during);
        let local = LocalSet::new();
        let drive = |(number, mut client): (usize, C)| {
            let verb = if number < self.writers { Verb::Set } else { Verb::Get };
            local.spawn_local(async move {
                let (mut random, value) = (Seeded::new(number as u64), value());
                let mut latencies = Vec::new();
                loop {
                    let begun = Instant::now();
                    if begun >= until {
                        return anyhow::Ok((client, latencies));
                    }
                    let key = key(random.choose(KEYS));
                    match verb {
                        Verb::Set => client.set(&key, &value).await?,
                        Verb::Get => ensure!(client.get(&key).await? == VALUE_BYTES, "another value was read"),
                    }
                    latencies.extend((verb == counted).then(|| begun.elapsed()));
                }
            })
        };
        let tasks = clients.into_iter().enumerate().map(drive).collect();
        let (clients, latencies): (Vec<C>, Vec<Vec<Duration>>) = finish(local, tasks).await?.into_iter().unzip();
        Ok((clients, latencies.into_iter().flatten().collect()))
    }
}
