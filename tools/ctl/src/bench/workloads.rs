//! Generates the requests of the three benchmark workloads, and of the jobs that preload and delete their keys.
//!
//! Every key has the benchmark's own prefix, so no other data is touched.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::ValueEnum;
use dstore_config::random;
use dstore_load::{LoadGenerator, Zipf};
use dstore_resp::encode_request;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::stats::{LiveStats, Stats};

/// The number of keys in one UNLINK command.
const UNLINK_BATCH_KEYS: usize = 100;
/// How long to wait for outstanding replies after a workload ends.
const PENDING_REPLIES_TIMEOUT: Duration = Duration::from_secs(5);
/// Preloading or deleting keys is abandoned after this time without a reply.
const PRELOAD_OR_DELETE_TIMEOUT: Duration = Duration::from_secs(15);

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// As a cache is used: 19 reads to one write, small values, few keys often
    Cache,
    /// Writes only, each acknowledged before the next
    Write,
    /// Reads and writes of larger values, 16 sent together
    Mix,
}

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Workload::Cache => "cache",
            Workload::Write => "write",
            Workload::Mix => "mix",
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Workload::Cache => "GET, and SET once in 20 requests; few keys often, most seldom",
            Workload::Write => "SET; each connection waits for its reply",
            Workload::Mix => "GET and SET by halves; each connection sends 16 requests at once",
        }
    }

    pub(super) fn pipeline_depth(self) -> usize {
        match self {
            Workload::Cache | Workload::Write => 1,
            Workload::Mix => 16,
        }
    }

    pub(super) fn default_value_bytes(self) -> usize {
        match self {
            Workload::Cache | Workload::Write => 100,
            Workload::Mix => 4096,
        }
    }

    /// Returns N such that one request in N is a write.
    fn requests_per_write(self) -> u64 {
        match self {
            Workload::Cache => 20,
            Workload::Write => 1,
            Workload::Mix => 2,
        }
    }

    /// The number of keys that this workload uses, counted from key 0. The mixed workload has larger values, so it uses
    /// a tenth of the keys.
    fn key_count(self, keys: &BenchmarkKeys) -> usize {
        match self {
            Workload::Cache | Workload::Write => keys.count,
            Workload::Mix => keys.count.div_ceil(10),
        }
    }
}

/// The numbered keys that all workloads share.
#[derive(Clone, Debug)]
pub(crate) struct BenchmarkKeys {
    /// The common prefix of all key names.
    pub(super) prefix: String,
    pub(super) count: usize,
}

impl BenchmarkKeys {
    fn key_name(&self, number: usize) -> String {
        format!("{}{number:08}", self.prefix)
    }
}

/// Generates a value of random printable bytes, so that compression does not distort the results.
fn random_value(random: &mut ChaCha8Rng, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|_| b' ' + (random.next_u32() % 90) as u8).collect()
}

/// A running workload: generates its requests, and records their latencies.
pub(crate) struct WorkloadRun {
    kind: Workload,
    keys: BenchmarkKeys,
    zipf: Zipf,
    value: Vec<u8>,
    random: ChaCha8Rng,
    until: Instant,
    stop_flag: Arc<AtomicBool>,
    live: LiveStats,
}

impl WorkloadRun {
    pub(super) fn new(
        kind: Workload,
        keys: &BenchmarkKeys,
        value_bytes: usize,
        during: Duration,
        stop_flag: Arc<AtomicBool>,
    ) -> anyhow::Result<WorkloadRun> {
        let mut random = ChaCha8Rng::from_seed(random::bytes()?);
        let value = random_value(&mut random, value_bytes);
        let zipf = Zipf::new(kind.key_count(keys));
        let now = Instant::now();
        Ok(WorkloadRun {
            kind,
            keys: keys.clone(),
            zipf,
            value,
            random,
            until: now + during,
            stop_flag,
            live: LiveStats::new(now),
        })
    }

    /// Ends the run, and returns its total statistics.
    pub(super) fn into_total_stats(self) -> Stats {
        self.live.into_total_stats(Instant::now())
    }

    fn encode_next_request(&mut self, output: &mut Vec<u8>) {
        let draw = self.random.next_u64();
        let number = match self.kind {
            Workload::Cache => self.zipf.sample_key_index(draw),
            Workload::Write | Workload::Mix => (draw % self.kind.key_count(&self.keys) as u64) as usize,
        };
        let name = self.keys.key_name(number);
        if self.random.next_u64().is_multiple_of(self.kind.requests_per_write()) {
            encode_request::<&[u8]>(&[b"SET", name.as_bytes(), &self.value], output);
        } else {
            encode_request::<&[u8]>(&[b"GET", name.as_bytes()], output);
        }
    }
}

impl LoadGenerator for WorkloadRun {
    fn next_requests(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        if self.stop_flag.load(Ordering::Relaxed) || Instant::now() >= self.until {
            return 0;
        }
        (0..most).for_each(|_| self.encode_next_request(output));
        most
    }

    fn on_replies(&mut self, took: Duration, requests: usize) {
        self.live.record_reply_latency(took, requests);
    }

    fn on_error_reply(&mut self, reply: &str) -> anyhow::Result<()> {
        self.live.record_errors(reply, 1);
        Ok(())
    }

    fn on_requests_lost(&mut self, why: anyhow::Error, requests: usize) -> anyhow::Result<()> {
        self.live.record_errors(&why.to_string(), requests);
        Ok(())
    }

    fn should_continue(&mut self) -> bool {
        let now = Instant::now();
        self.live.print_if_due(now);
        // Wait for outstanding replies even after Ctrl-C: a SET in flight could recreate its key after the cleanup.
        if self.stop_flag.load(Ordering::Relaxed) {
            self.until = self.until.min(now);
        }
        now < self.until + PENDING_REPLIES_TIMEOUT
    }
}

/// A job that preloads or deletes all of the benchmark's keys.
pub(crate) struct PreloadOrDeleteJob {
    keys: BenchmarkKeys,
    /// The value to write; none to remove the keys.
    value: Option<Vec<u8>>,
    count: usize,
    /// The number of the next key to write or delete.
    next: usize,
    /// The flag that cancels the job; none if the job must run to completion.
    stop_flag: Option<Arc<AtomicBool>>,
    /// When the last reply came.
    last_reply_at: Instant,
    /// Whether a connection broke, so that some keys may not have been written or deleted.
    has_lost_connection: bool,
}

impl PreloadOrDeleteJob {
    /// Creates a job that preloads the keys of a workload.
    pub(super) fn new_preload(
        kind: Workload,
        keys: &BenchmarkKeys,
        value_bytes: usize,
        stop_flag: Arc<AtomicBool>,
    ) -> anyhow::Result<PreloadOrDeleteJob> {
        let mut random = ChaCha8Rng::from_seed(random::bytes()?);
        let value = Some(random_value(&mut random, value_bytes));
        Ok(PreloadOrDeleteJob {
            value,
            count: kind.key_count(keys),
            stop_flag: Some(stop_flag),
            ..PreloadOrDeleteJob::new_delete(keys)
        })
    }

    /// Creates a job that deletes all of the benchmark's keys.
    pub(super) fn new_delete(keys: &BenchmarkKeys) -> PreloadOrDeleteJob {
        let (keys, count) = (keys.clone(), keys.count);
        PreloadOrDeleteJob {
            keys,
            value: None,
            count,
            next: 0,
            stop_flag: None,
            last_reply_at: Instant::now(),
            has_lost_connection: false,
        }
    }

    fn is_stopped(&self) -> bool {
        self.stop_flag.as_ref().is_some_and(|stop_flag| stop_flag.load(Ordering::Relaxed))
    }

    /// Whether the job has completed or was cancelled. After a lost connection or a timeout, the job is not complete, and the caller may
    /// rerun it from the start.
    pub(super) fn is_done(&self) -> bool {
        self.is_stopped() || self.next == self.count && !self.has_lost_connection && !self.has_timed_out()
    }

    /// Whether the job was cancelled while some of its writes were never acknowledged.
    pub(super) fn stopped_with_unacked_writes(&self) -> bool {
        self.is_stopped() && self.has_lost_connection
    }

    fn has_timed_out(&self) -> bool {
        self.last_reply_at.elapsed() > PRELOAD_OR_DELETE_TIMEOUT
    }

    /// Appends one SET or UNLINK to `output`, and returns the number of the next key to process.
    fn encode_next_request(&self, output: &mut Vec<u8>) -> usize {
        if let Some(value) = &self.value {
            encode_request::<&[u8]>(&[b"SET", self.keys.key_name(self.next).as_bytes(), value], output);
            return self.next + 1;
        }
        let end = (self.next + UNLINK_BATCH_KEYS).min(self.count);
        let names: Vec<String> = (self.next..end).map(|number| self.keys.key_name(number)).collect();
        let mut arguments: Vec<&[u8]> = vec![b"UNLINK"];
        arguments.extend(names.iter().map(String::as_bytes));
        encode_request(&arguments, output);
        end
    }
}

impl LoadGenerator for PreloadOrDeleteJob {
    fn next_requests(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        let mut asked = 0;
        while asked < most && self.next < self.count && !self.is_stopped() {
            self.next = self.encode_next_request(output);
            asked += 1;
        }
        asked
    }

    fn on_replies(&mut self, _: Duration, _: usize) {
        self.last_reply_at = Instant::now();
    }

    fn on_error_reply(&mut self, reply: &str) -> anyhow::Result<()> {
        bail!("the server answered: {reply}")
    }

    fn on_requests_lost(&mut self, _: anyhow::Error, _: usize) -> anyhow::Result<()> {
        self.has_lost_connection = true;
        Ok(())
    }

    fn should_continue(&mut self) -> bool {
        !self.has_timed_out()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_fill_waits_for_its_replies_and_notices_lost_ones() {
        let (keys, stop_flag) = (BenchmarkKeys { prefix: "k".to_owned(), count: 9 }, Arc::<AtomicBool>::default());
        let mut fill = PreloadOrDeleteJob::new_preload(Workload::Cache, &keys, 1, stop_flag.clone()).unwrap();
        assert_eq!(fill.next_requests(&mut Vec::new(), 2), 2);
        stop_flag.store(true, Ordering::Relaxed);
        assert_eq!(fill.next_requests(&mut Vec::new(), 2), 0);
        assert!(fill.should_continue() && !fill.stopped_with_unacked_writes());
        fill.on_requests_lost(anyhow::anyhow!("no reply"), 2).unwrap();
        assert!(fill.stopped_with_unacked_writes());
    }

    #[test]
    fn every_key_is_written_and_removed_once() {
        // The prefix is long enough not to occur in a random value by chance.
        const PREFIX: &str = "keys-of-this-test:";
        let keys = BenchmarkKeys { prefix: PREFIX.to_owned(), count: 1234 };
        let count = |mut job: PreloadOrDeleteJob| {
            let mut output = Vec::new();
            while job.next_requests(&mut output, 7) > 0 {}
            assert!(job.is_done());
            let text = String::from_utf8(output).unwrap();
            let mut names: Vec<String> =
                text.lines().filter(|line| line.starts_with(PREFIX)).map(str::to_owned).collect();
            names.sort();
            names.dedup();
            (names.len(), text.matches(PREFIX).count())
        };
        assert_eq!(count(PreloadOrDeleteJob::new_delete(&keys)), (1234, 1234));
        assert_eq!(
            count(PreloadOrDeleteJob::new_preload(Workload::Cache, &keys, 100, Arc::default()).unwrap()),
            (1234, 1234)
        );
        assert_eq!(
            count(PreloadOrDeleteJob::new_preload(Workload::Mix, &keys, 4096, Arc::default()).unwrap()),
            (124, 124)
        );
    }
}
