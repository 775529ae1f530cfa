//! [`Load`]: requests over many connections from one thread, as fast as they are answered; and what came of it.
//!
//! `dstore-load` drives both sides of a comparison, over the same protocol. A request's latency is that of its group, from the
//! first byte sent to the last one received.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_load::{Histogram, LoadGenerator, Target, Zipf, run_load};
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::process::Server;

use crate::usage;

/// As the duration of a fill, which ends when it is done.
pub const UNTIL_FILLED: Duration = Duration::from_secs(3600);

/// How long no reply at all may come.
const PATIENCE: Duration = Duration::from_secs(60);

/// Each distinct value is a part of these bytes.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| noise(16 << 20, 1));

/// Each value of text is a part of these bytes.
static TEXT: LazyLock<Vec<u8>> = LazyLock::new(|| text(16 << 20));

/// The size of a string of text, and of all values of a hash together.
pub const TEXT_BYTES: usize = 1000;
const HASH_FIELDS: usize = 20;

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// SET of a value of so many bytes under a random key.
    Set(usize),
    /// The same with KV.ONCE and a random id of 32 bytes.
    SetOnce {
        /// The size of the value.
        bytes: usize,
        /// For how long the receipt is kept.
        keep_s: usize,
    },
    /// GET of a random key.
    Get,
    /// GET of a key by Zipf's law, as most data is read: few keys often, most seldom.
    GetZipf,
    /// SET of every key, in order, with a value of so many bytes. Ends when all are written.
    Fill(usize),
    /// A fill whose values all differ, so that compression saves little.
    FillDistinct(usize),
    /// As many reads as writes of such values.
    MixedDistinct(usize),
    /// MGET of so many random keys.
    MultiGet(usize),
    /// A fill with text that compresses to about a half.
    FillText,
    /// A fill with such text, of the keys from this number on. Their names are scattered, as with UUIDs.
    FillScattered(usize),
    /// GET of a random one of the scattered keys.
    GetScattered,
    /// SET of such text under a random key.
    SetText,
    /// A fill with hashes of such text.
    FillHashes,
    /// HGETALL of a random hash.
    GetHash,
    /// HSET of one field of a random hash.
    SetField,
}

impl Verb {
    /// Whether a run ends when as many requests are answered as there are keys.
    fn is_counted(self) -> bool {
        matches!(
            self,
            Verb::Fill(_) | Verb::FillDistinct(_) | Verb::FillText | Verb::FillScattered(_) | Verb::FillHashes
        )
    }
}

/// One kind of load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// What is asked for.
    pub verb: Verb,
    /// Connections at once.
    pub connections: usize,
    /// Requests that each has under way.
    pub pipeline: usize,
    /// Keys that there are.
    pub keys: usize,
}

/// What one run of a load came to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Figures {
    /// Requests that were answered.
    pub requests: u64,
    /// Requests per second.
    pub rate: f64,
    /// Half of the requests were answered within this many milliseconds.
    pub p50_ms: f64,
    /// 99 of 100 were.
    pub p99_ms: f64,
    /// 999 of 1,000 were.
    pub p999_ms: f64,
}

impl Figures {
    /// The figures of a run with these latencies, which took so long.
    pub fn of(latencies: &Histogram, took: Duration) -> Figures {
        let (requests, [p50_ms, p99_ms, p999_ms]) =
            (latencies.sample_count(), [0.5, 0.99, 0.999].map(|part| latencies.quantile_ms(part)));
        Figures { requests, rate: requests as f64 / took.as_secs_f64(), p50_ms, p99_ms, p999_ms }
    }
}

/// The name of a key. All are equally long.
pub fn key(number: usize) -> String {
    format!("key:{number:012}")
}

/// A name whose place in the order of keys says nothing about its number. The factor is odd, so no two are equal.
fn scattered_key(number: usize) -> String {
    format!("key:{:016x}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

impl Load {
    /// Runs it against a server for about so long.
    ///
    /// # Errors
    ///
    /// A connection breaks, or a reply is an error, or missing where there should be a value.
    pub fn run(&self, server: SocketAddr, during: Duration, seed: u64) -> anyhow::Result<Figures> {
        Ok(self.record(server, during, seed)?.0)
    }

    /// As [`Load::run`], with the processor time that the server has spent.
    ///
    /// # Errors
    ///
    /// As [`Load::run`].
    pub fn measure(&self, server: &Server, during: Duration, seed: u64) -> anyhow::Result<crate::Run> {
        let before = usage::cpu(&[server.pid()]);
        let figures = self.run(server.address(), during, seed)?;
        Ok(crate::Run::of(figures, usage::cpu(&[server.pid()]) - before))
    }

    /// As [`Load::run`], and also returns all latencies.
    ///
    /// # Errors
    ///
    /// As [`Load::run`].
    pub fn record(&self, server: SocketAddr, during: Duration, seed: u64) -> anyhow::Result<(Figures, Histogram)> {
        let target = Target { addresses: vec![server.to_string()], tls: None, greeting: Vec::new() };
        let mut run = Run::new(*self, during, seed);
        run_load(&target, self.connections, self.pipeline, &mut run)?;
        let Run { latencies, begun, .. } = run;
        Ok((Figures::of(&latencies, begun.map_or(Duration::ZERO, |begun| begun.elapsed())), latencies))
    }
}

struct Run {
    load: Load,
    during: Duration,
    /// When the first request was sent.
    begun: Option<Instant>,
    /// When the last reply came.
    heard: Instant,
    random: Seeded,
    zipf: Zipf,
    /// Requests made so far. Of a fill, the next key.
    made: usize,
    value: Vec<u8>,
    latencies: Histogram,
}

impl Run {
    fn new(load: Load, during: Duration, seed: u64) -> Run {
        let value = match load.verb {
            Verb::Set(bytes) | Verb::SetOnce { bytes, .. } | Verb::Fill(bytes) => noise(bytes, seed),
            _ => Vec::new(),
        };
        Run {
            load,
            during,
            begun: None,
            heard: Instant::now(),
            random: Seeded::new(seed),
            zipf: Zipf::new(load.keys),
            made: 0,
            value,
            latencies: Histogram::default(),
        }
    }

    fn set_distinct(&mut self, output: &mut Vec<u8>, key: &str, bytes: usize) {
        pack(output, &[b"SET", key.as_bytes(), &NOISE[self.random.choose(NOISE.len() - bytes)..][..bytes]]);
    }

    fn text(&mut self, bytes: usize) -> &'static [u8] {
        &TEXT[self.random.choose(TEXT.len() - bytes)..][..bytes]
    }

    fn set_fields(&mut self, output: &mut Vec<u8>, key: &str, fields: Range<usize>) {
        let names = Vec::from_iter(fields.map(|number| format!("field{number}")));
        let mut request = vec![b"HSET", key.as_bytes()];
        request.extend(names.iter().flat_map(|name| [name.as_bytes(), self.text(TEXT_BYTES / HASH_FIELDS)]));
        pack(output, &request);
    }

    fn request(&mut self, output: &mut Vec<u8>) {
        let (keys, number) = (self.load.keys, self.made);
        self.made += 1;
        let mut random_key = || key(self.random.choose(keys));
        match self.load.verb {
            Verb::Set(_) => pack(output, &[b"SET", random_key().as_bytes(), &self.value]),
            Verb::SetOnce { keep_s, .. } => {
                let (key, keep_s) = (random_key(), keep_s.to_string());
                let id = format!("{:016x}{:016x}", self.random.next_u64(), self.random.next_u64());
                pack(
                    output,
                    &[b"KV.ONCE", id.as_bytes(), b"EX", keep_s.as_bytes(), b"SET", key.as_bytes(), &self.value],
                );
            }
            Verb::Get => pack(output, &[b"GET", random_key().as_bytes()]),
            Verb::GetZipf => {
                let number = self.zipf.sample_key_index(self.random.next_u64());
                pack(output, &[b"GET", key(number).as_bytes()]);
            }
            Verb::Fill(_) => pack(output, &[b"SET", key(number).as_bytes(), &self.value]),
            Verb::FillDistinct(bytes) => self.set_distinct(output, &key(number), bytes),
            Verb::MixedDistinct(bytes) => match (random_key(), self.random.choose(2)) {
                (key, 0) => self.set_distinct(output, &key, bytes),
                (key, _) => pack(output, &[b"GET", key.as_bytes()]),
            },
            Verb::MultiGet(many) => {
                let words = Vec::from_iter(["MGET".to_owned()].into_iter().chain((0..many).map(|_| random_key())));
                pack(output, &Vec::from_iter(words.iter().map(String::as_bytes)));
            }
            Verb::FillText => pack(output, &[b"SET", key(number).as_bytes(), self.text(TEXT_BYTES)]),
            Verb::FillScattered(first) => {
                pack(output, &[b"SET", scattered_key(first + number).as_bytes(), self.text(TEXT_BYTES)]);
            }
            Verb::GetScattered => pack(output, &[b"GET", scattered_key(self.random.choose(keys)).as_bytes()]),
            Verb::SetText => pack(output, &[b"SET", random_key().as_bytes(), self.text(TEXT_BYTES)]),
            Verb::FillHashes => self.set_fields(output, &format!("hash-{}", key(number)), 0..HASH_FIELDS),
            Verb::GetHash => pack(output, &[b"HGETALL", format!("hash-{}", random_key()).as_bytes()]),
            Verb::SetField => {
                let (key, field) = (format!("hash-{}", random_key()), number % HASH_FIELDS);
                self.set_fields(output, &key, field..field + 1);
            }
        }
    }
}

impl LoadGenerator for Run {
    fn next_requests(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        let left = if self.load.verb.is_counted() { self.load.keys - self.made } else { usize::MAX };
        if left == 0 || self.begun.get_or_insert_with(Instant::now).elapsed() >= self.during {
            return 0;
        }
        let group = most.min(left);
        (0..group).for_each(|_| self.request(output));
        group
    }

    fn on_replies(&mut self, took: Duration, requests: usize) {
        self.heard = Instant::now();
        self.latencies.add(took, requests as u64);
    }

    fn on_error_reply(&mut self, reply: &str) -> anyhow::Result<()> {
        bail!("the server answered: {reply}")
    }

    fn on_requests_lost(&mut self, why: anyhow::Error, _: usize) -> anyhow::Result<()> {
        Err(why)
    }

    fn should_continue(&mut self) -> bool {
        self.heard.elapsed() < PATIENCE
    }
}

/// Bytes that do not compress to nothing.
pub fn noise(bytes: usize, seed: u64) -> Vec<u8> {
    let mut random = Seeded::new(seed);
    (0..bytes).map(|_| b' ' + random.choose(90) as u8).collect()
}

/// Made-up words, with letters as frequent as in English, that occur by Zipf's law.
fn text(bytes: usize) -> Vec<u8> {
    const LETTERS: &[u8] = b"eeeeetttaaaooiinnsshhrrdlcumwfgypbvk";
    const WORDS: usize = 20_000;
    let (mut random, zipf, mut text) = (Seeded::new(1), Zipf::new(WORDS), Vec::new());
    let mut word = || Vec::from_iter((0..2 + random.choose(8)).map(|_| LETTERS[random.choose(LETTERS.len())]));
    let words = Vec::from_iter((0..WORDS).map(|_| word()));
    while text.len() < bytes {
        text.extend_from_slice(&words[zipf.sample_key_index(random.next_u64())]);
        text.push(b' ');
    }
    text
}
