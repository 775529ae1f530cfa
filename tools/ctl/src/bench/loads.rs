//! What the three kinds of load ask for, and the chores before and after them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::ValueEnum;
use dstore_config::random;
use dstore_load::{Player, Zipf};
use dstore_resp::encode_request;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::figures::{Figures, Live};

/// Keys that one command removes.
const REMOVED_TOGETHER: usize = 100;
/// Time after the end of a load for replies that are still missing.
const LAST_REPLIES: Duration = Duration::from_secs(5);
/// A chore gives up after so long without a reply.
const CHORE_TIMEOUT: Duration = Duration::from_secs(15);

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// As a cache is used: 19 reads to one write, small values, few keys often
    Cache,
    /// Writes only, each acknowledged before the next
    Write,
    /// Reads and writes of larger values, 16 sent together
    Mix,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Cache => "cache",
            Kind::Write => "write",
            Kind::Mix => "mix",
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Kind::Cache => "GET, and SET once in 20 requests; few keys often, most seldom",
            Kind::Write => "SET; each connection waits for its reply",
            Kind::Mix => "GET and SET by halves; each connection sends 16 requests at once",
        }
    }

    pub(super) fn pipeline(self) -> usize {
        match self {
            Kind::Cache | Kind::Write => 1,
            Kind::Mix => 16,
        }
    }

    pub(super) fn usual_value_bytes(self) -> usize {
        match self {
            Kind::Cache | Kind::Write => 100,
            Kind::Mix => 4096,
        }
    }

    /// One in so many requests is a write.
    fn write_in(self) -> u64 {
        match self {
            Kind::Cache => 20,
            Kind::Write => 1,
            Kind::Mix => 2,
        }
    }

    /// Keys of this load among those that are asked for. Those with larger values are fewer, and all loads share the first ones.
    fn keys(self, keys: &Keys) -> usize {
        match self {
            Kind::Cache | Kind::Write => keys.count,
            Kind::Mix => keys.count.div_ceil(10),
        }
    }
}

/// The keys of all loads.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    /// What their names begin with.
    pub(super) prefix: String,
    pub(super) count: usize,
}

impl Keys {
    fn name(&self, number: usize) -> String {
        format!("{}{number:08}", self.prefix)
    }
}

/// Bytes that do not compress to nothing.
fn noise(random: &mut ChaCha8Rng, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|_| b' ' + (random.next_u32() % 90) as u8).collect()
}

/// One load while it runs.
pub(crate) struct Run {
    kind: Kind,
    keys: Keys,
    zipf: Zipf,
    value: Vec<u8>,
    random: ChaCha8Rng,
    until: Instant,
    stops: Arc<AtomicBool>,
    live: Live,
}

impl Run {
    pub(super) fn new(
        kind: Kind,
        keys: &Keys,
        value_bytes: usize,
        during: Duration,
        stops: Arc<AtomicBool>,
    ) -> anyhow::Result<Run> {
        let mut random = ChaCha8Rng::from_seed(random::bytes()?);
        let value = noise(&mut random, value_bytes);
        let zipf = Zipf::new(kind.keys(keys));
        let now = Instant::now();
        Ok(Run { kind, keys: keys.clone(), zipf, value, random, until: now + during, stops, live: Live::new(now) })
    }

    /// What the whole run came to.
    pub(super) fn end(self) -> Figures {
        self.live.end(Instant::now())
    }

    fn request(&mut self, output: &mut Vec<u8>) {
        let draw = self.random.next_u64();
        let number = match self.kind {
            Kind::Cache => self.zipf.draw(draw),
            Kind::Write | Kind::Mix => (draw % self.kind.keys(&self.keys) as u64) as usize,
        };
        let name = self.keys.name(number);
        if self.random.next_u64().is_multiple_of(self.kind.write_in()) {
            encode_request::<&[u8]>(&[b"SET", name.as_bytes(), &self.value], output);
        } else {
            encode_request::<&[u8]>(&[b"GET", name.as_bytes()], output);
        }
    }
}

impl Player for Run {
    fn ask(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        if self.stops.load(Ordering::Relaxed) || Instant::now() >= self.until {
            return 0;
        }
        (0..most).for_each(|_| self.request(output));
        most
    }

    fn answered(&mut self, took: Duration, requests: usize) {
        self.live.answered(took, requests);
    }

    fn refused(&mut self, reply: &str) -> anyhow::Result<()> {
        self.live.failed(reply, 1);
        Ok(())
    }

    fn lost(&mut self, why: anyhow::Error, requests: usize) -> anyhow::Result<()> {
        self.live.failed(&why.to_string(), requests);
        Ok(())
    }

    fn goes_on(&mut self) -> bool {
        let now = Instant::now();
        self.live.look(now);
        // A stop waits for the replies too: a SET that is still under way would outlive the removal of the keys.
        if self.stops.load(Ordering::Relaxed) {
            self.until = self.until.min(now);
        }
        now < self.until + LAST_REPLIES
    }
}

/// Writes or removes all keys.
pub(crate) struct Chore {
    keys: Keys,
    /// The value to write; none to remove the keys.
    value: Option<Vec<u8>>,
    count: usize,
    /// The next key.
    next: usize,
    /// Ends it early; none if it must be completed.
    stops: Option<Arc<AtomicBool>>,
    /// When the last reply came.
    heard: Instant,
    /// Whether a connection broke, so that some keys may be missing, or left.
    is_torn: bool,
}

impl Chore {
    /// Writes the keys that a load reads.
    pub(super) fn fill(kind: Kind, keys: &Keys, value_bytes: usize, stops: Arc<AtomicBool>) -> anyhow::Result<Chore> {
        let mut random = ChaCha8Rng::from_seed(random::bytes()?);
        let value = Some(noise(&mut random, value_bytes));
        Ok(Chore { value, count: kind.keys(keys), stops: Some(stops), ..Chore::remove(keys) })
    }

    /// Removes all keys.
    pub(super) fn remove(keys: &Keys) -> Chore {
        let (keys, count) = (keys.clone(), keys.count);
        Chore { keys, value: None, count, next: 0, stops: None, heard: Instant::now(), is_torn: false }
    }

    fn is_stopped(&self) -> bool {
        self.stops.as_ref().is_some_and(|stops| stops.load(Ordering::Relaxed))
    }

    /// Whether nothing is left to do. If not, it can be done again from the beginning.
    pub(super) fn is_done(&self) -> bool {
        self.is_stopped() || self.next == self.count && !self.is_torn && !self.is_silent()
    }

    /// Whether it was stopped with writes whose replies never came.
    pub(super) fn is_abandoned(&self) -> bool {
        self.is_stopped() && self.is_torn
    }

    fn is_silent(&self) -> bool {
        self.heard.elapsed() > CHORE_TIMEOUT
    }

    /// Appends one command, and returns the number of the key behind its last one.
    fn request(&self, output: &mut Vec<u8>) -> usize {
        if let Some(value) = &self.value {
            encode_request::<&[u8]>(&[b"SET", self.keys.name(self.next).as_bytes(), value], output);
            return self.next + 1;
        }
        let end = (self.next + REMOVED_TOGETHER).min(self.count);
        let names: Vec<String> = (self.next..end).map(|number| self.keys.name(number)).collect();
        let mut arguments: Vec<&[u8]> = vec![b"UNLINK"];
        arguments.extend(names.iter().map(String::as_bytes));
        encode_request(&arguments, output);
        end
    }
}

impl Player for Chore {
    fn ask(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        let mut asked = 0;
        while asked < most && self.next < self.count && !self.is_stopped() {
            self.next = self.request(output);
            asked += 1;
        }
        asked
    }

    fn answered(&mut self, _: Duration, _: usize) {
        self.heard = Instant::now();
    }

    fn refused(&mut self, reply: &str) -> anyhow::Result<()> {
        bail!("the server answered: {reply}")
    }

    fn lost(&mut self, _: anyhow::Error, _: usize) -> anyhow::Result<()> {
        self.is_torn = true;
        Ok(())
    }

    fn goes_on(&mut self) -> bool {
        !self.is_silent()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_fill_waits_for_its_replies_and_notices_lost_ones() {
        let (keys, stops) = (Keys { prefix: "k".to_owned(), count: 9 }, Arc::<AtomicBool>::default());
        let mut fill = Chore::fill(Kind::Cache, &keys, 1, stops.clone()).unwrap();
        assert_eq!(fill.ask(&mut Vec::new(), 2), 2);
        stops.store(true, Ordering::Relaxed);
        assert_eq!(fill.ask(&mut Vec::new(), 2), 0);
        assert!(fill.goes_on() && !fill.is_abandoned());
        fill.lost(anyhow::anyhow!("no reply"), 2).unwrap();
        assert!(fill.is_abandoned());
    }

    #[test]
    fn every_key_is_written_and_removed_once() {
        // Too long to be in a random value.
        const PREFIX: &str = "keys-of-this-test:";
        let keys = Keys { prefix: PREFIX.to_owned(), count: 1234 };
        let count = |mut chore: Chore| {
            let mut output = Vec::new();
            while chore.ask(&mut output, 7) > 0 {}
            assert!(chore.is_done());
            let text = String::from_utf8(output).unwrap();
            let mut names: Vec<String> =
                text.lines().filter(|line| line.starts_with(PREFIX)).map(str::to_owned).collect();
            names.sort();
            names.dedup();
            (names.len(), text.matches(PREFIX).count())
        };
        assert_eq!(count(Chore::remove(&keys)), (1234, 1234));
        assert_eq!(count(Chore::fill(Kind::Cache, &keys, 100, Arc::default()).unwrap()), (1234, 1234));
        assert_eq!(count(Chore::fill(Kind::Mix, &keys, 4096, Arc::default()).unwrap()), (124, 124));
    }
}
