//! [`Searchers`] measure recall and speed at one EF, or a [`Curve`] over a rising EF.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::{options, usage};

use super::contender::{Client, Connection, Contender, Search};
use super::data::{Data, NEAREST, bucket};

/// pgvector accepts at most 1,000.
const EFS: [usize; 11] = [2, 5, 10, 16, 25, 40, 70, 120, 250, 500, 1000];
const CONNECTIONS_PER_CORE: usize = 4;
const POINT_MS: usize = 400;
/// A sweep begins no further point after the time of so many.
const SWEEP_POINTS_MAX: u32 = 20;
/// From this EF on, a sweep ends when recall gains less than this: quantization or an unconnected graph limits it.
const PLATEAU: (usize, f64) = (120, 0.001);

#[derive(Clone, Copy)]
pub(super) struct Point {
    pub(super) search: Search,
    pub(super) recall: f64,
    pub(super) speed: Speed,
}

#[derive(Clone, Copy)]
pub(super) struct Speed {
    /// Queries a second.
    pub(super) rate: f64,
    /// The server's processor time for each query.
    pub(super) cpu_us: f64,
}

impl Point {
    pub(super) fn effort(&self) -> String {
        self.search.ef.map_or_else(|| "exact".to_owned(), |ef| ef.to_string())
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (percent, Speed { rate, cpu_us }) = (self.search.percent, self.speed);
        write!(
            f,
            "{percent:>5} %  EF {:<6}recall {:.3}{rate:>8.0} req/s{cpu_us:>8.0} CPU us",
            self.effort(),
            self.recall
        )
    }
}

#[derive(Default)]
pub(super) struct Curve(pub(super) Vec<Point>);

impl Curve {
    /// The speed at a recall, if a plan reaches it. It is interpolated geometrically between two EFs, and never extrapolated.
    pub(super) fn at(&self, recall: f64) -> Option<Speed> {
        let (exact, swept): (Vec<&Point>, Vec<&Point>) = self.0.iter().partition(|point| point.search.ef.is_none());
        let of_plan = |points: Vec<&Point>| {
            let reached = points.iter().position(|point| point.recall >= recall)?;
            let (low, high) = (points[reached.saturating_sub(1)], points[reached]);
            let share = if reached == 0 { 0.0 } else { (recall - low.recall) / (high.recall - low.recall) };
            let between = |low: f64, high: f64| low.powf(1.0 - share) * high.powf(share);
            let (low, high) = (low.speed, high.speed);
            Some(Speed { rate: between(low.rate, high.rate), cpu_us: between(low.cpu_us, high.cpu_us) })
        };
        [exact, swept].into_iter().filter_map(of_plan).max_by(|one, other| one.rate.total_cmp(&other.rate))
    }
}

/// What connections have counted.
#[derive(Default)]
struct Tally {
    queries: usize,
    hits: usize,
    /// Replies with too few vectors.
    short: usize,
}

/// Connections that each have one query under way.
pub(super) struct Searchers<'a> {
    client: &'a dyn Client,
    connections: Vec<Connection>,
    pids: Vec<u32>,
    data: &'a Data,
    /// A point takes this time, or longer if the judged queries do.
    during: Duration,
}

fn connect(client: &dyn Client) -> anyhow::Result<Vec<Connection>> {
    let count = options::number("CONNECTIONS", CONNECTIONS_PER_CORE * usage::cores().min(16))?;
    (0..count).map(|number| client.connect(number)).collect()
}

impl<'a> Searchers<'a> {
    pub(super) fn of(contender: &'a mut dyn Contender, data: &'a Data) -> anyhow::Result<Self> {
        // PostgreSQL starts a process for each connection.
        let (connections, pids) = (connect(contender.client())?, contender.pids()?);
        let during = Duration::from_millis(options::number("POINT_MS", POINT_MS)? as u64);
        Ok(Searchers { client: contender.client(), connections, pids, data, during })
    }

    /// These send only the judged queries.
    pub(super) fn of_cluster(client: &'a dyn Client, pids: Vec<u32>, data: &'a Data) -> anyhow::Result<Self> {
        Ok(Searchers { client, connections: connect(client)?, pids, data, during: Duration::ZERO })
    }

    /// Gives points and sweeps five times the time, for a slow search.
    pub(super) fn with_patience(self) -> Self {
        Searchers { during: 5 * self.during, ..self }
    }

    /// Keeps at most so many connections.
    pub(super) fn at_most(mut self, connections: usize) -> Self {
        self.connections.truncate(connections);
        self
    }

    /// The memory of the server while these are connected.
    pub(super) fn server_memory_mib(&self) -> f64 {
        usage::proportional_memory_mib(&self.pids)
    }

    /// Runs a search without a measurement, to fill the server's caches.
    pub(super) fn warm_up(&mut self, percent: usize) -> anyhow::Result<()> {
        let requests = self.prepare(Search { percent, ef: Some(NEAREST) }, "")?;
        self.send(&requests, percent).map(drop)
    }

    /// Adds points to a curve until one has this recall, or more effort is useless.
    pub(super) fn sweep(&mut self, curve: &mut Curve, percent: usize, recall: f64) -> anyhow::Result<()> {
        let (begun, mut recall_before) = (Instant::now(), 0.0);
        for ef in EFS {
            let point = self.measure(Search { percent, ef: Some(ef) })?;
            curve.0.push(point);
            let is_beaten = curve.at(recall).is_some_and(|best| best.rate >= point.speed.rate);
            let is_flat = ef >= PLATEAU.0 && point.recall - recall_before < PLATEAU.1;
            if point.recall >= recall || is_beaten || is_flat {
                break;
            }
            if begun.elapsed() > self.during * SWEEP_POINTS_MAX * self.client.variants().len() as u32 {
                println!("  the sweep is out of time; a higher POINT_MS gives it more");
                break;
            }
            recall_before = point.recall;
        }
        Ok(())
    }

    /// Measures and prints a point for each variant, and returns the fastest.
    pub(super) fn measure(&mut self, search: Search) -> anyhow::Result<Point> {
        let mut points = Vec::new();
        for variant in self.client.variants() {
            points.push(self.measure_variant(search, variant)?);
        }
        Ok(points
            .into_iter()
            .max_by(|one, other| one.speed.rate.total_cmp(&other.speed.rate))
            .expect("there is a variant"))
    }

    fn measure_variant(&mut self, search: Search, variant: &str) -> anyhow::Result<Point> {
        let (requests, own) = (self.prepare(search, variant)?, [std::process::id()]);
        let (server_before, own_before, begun) = (usage::cpu(&self.pids), usage::cpu(&own), Instant::now());
        let Tally { queries, hits, short } = self.send(&requests, search.percent)?;
        let rate = queries as f64 / begun.elapsed().as_secs_f64();
        let us_each = |spent: Duration| spent.as_secs_f64() * 1e6 / queries as f64;
        let speed = Speed { rate, cpu_us: us_each(usage::cpu(&self.pids) - server_before) };
        let recall = hits as f64 / (NEAREST * self.data.answers(search.percent).len()) as f64;
        let point = Point { search, recall, speed };
        let remark = if short > 0 { format!("; {short} of {queries} replies are short") } else { String::new() };
        println!("{point}, and {:.0} in the client{remark} {variant}", us_each(usage::cpu(&own) - own_before));
        Ok(point)
    }

    fn prepare(&mut self, search: Search, variant: &str) -> anyhow::Result<Vec<Vec<u8>>> {
        for connection in &mut self.connections {
            self.client.prepare(connection, search)?;
        }
        Ok(self.data.queries().map(|query| self.client.request(search, variant, query)).collect())
    }

    fn send(&mut self, requests: &[Vec<u8>], percent: usize) -> anyhow::Result<Tally> {
        let (client, answers) = (self.client, self.data.answers(percent));
        let (next, end) = (AtomicUsize::new(0), Instant::now() + self.during);
        let run = |connection: &mut Connection| {
            let mut tally = Tally::default();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= answers.len() && Instant::now() >= end {
                    return Ok(tally);
                }
                let found = BTreeSet::from_iter(client.ask(connection, &requests[number % requests.len()])?);
                let is_valid = found.len() <= NEAREST && found.iter().all(|vector| bucket(*vector) < percent);
                ensure!(is_valid, "a search among {percent} % has found {found:?}");
                tally.queries += 1;
                tally.hits += answers.get(number).map_or(0, |right| right.intersection(&found).count());
                tally.short += usize::from(found.len() < NEAREST);
            }
        };
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(self.connections.iter_mut().map(|connection| scope.spawn(|| run(connection))));
            let mut sum = Tally::default();
            for thread in threads {
                let tally = thread.join().expect("it does not panic")?;
                sum.queries += tally.queries;
                sum.hits += tally.hits;
                sum.short += tally.short;
            }
            Ok(sum)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_interpolated_within_a_plan_and_the_faster_plan_counts() {
        let point =
            |ef, recall, rate| Point { search: Search { percent: 1, ef }, recall, speed: Speed { rate, cpu_us: 1.0 } };
        let rates = |curve: &Curve| [0.5, 0.94, 0.97, 0.99].map(|recall| curve.at(recall).map(|it| it.rate.round()));
        let mut curve = Curve(vec![point(Some(10), 0.9, 1600.0), point(Some(20), 0.98, 100.0)]);
        assert_eq!(rates(&curve), [Some(1600.0), Some(400.0), Some(141.0), None]);
        curve.0.push(point(None, 1.0, 200.0));
        assert_eq!(rates(&curve), [1600.0, 400.0, 200.0, 200.0].map(Some));
    }
}
