//! [`Load`]: requests over many connections from one thread, as fast as they are answered; and what came of it.
//!
//! `dstore-load` drives both sides of a comparison, over the same protocol. A request's latency is that of its group, from the
//! first byte sent to the last one received.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_load::{Histogram, Player, Target, Zipf, drive};
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::collections::Ask;

/// As the duration of a fill, which ends when it is done.
pub const UNTIL_FILLED: Duration = Duration::from_secs(3600);

/// How long no reply at all may come.
const PATIENCE: Duration = Duration::from_secs(60);

/// Each distinct value is a part of these bytes.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| noise(16 << 20, 1));

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// SET of a value of so many bytes under a random key.
    Set(usize),
    /// GET of a random key.
    Get,
    /// GET of a key by Zipf's law, as most data is read: few keys often, most seldom.
    GetZipf,
    /// MGET of so many random keys.
    Mget(usize),
    /// So many keys in order from a random one on: `KV.RANGE`, which Redis does not have.
    Range(usize),
    /// SET of every key, in order, with a value of so many bytes. Ends when all are written.
    Fill(usize),
    /// Three reads to one write of a value of so many bytes.
    Mixed(usize),
    /// A fill whose values all differ, so that compression saves little.
    FillDistinct(usize),
    /// As many reads as writes of such values.
    MixedDistinct(usize),
    /// A command on a collection of as many members as there are keys. One that takes members away ends when so many are gone.
    Ask(Ask),
}

impl Verb {
    /// Whether a run ends when as many requests are answered as there are keys.
    fn is_counted(self) -> bool {
        matches!(self, Verb::Fill(_) | Verb::FillDistinct(_) | Verb::Ask(Ask::Lpop))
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

/// The name of a key. All are equally long.
pub fn key(number: usize) -> String {
    format!("key:{number:012}")
}

impl Load {
    /// Runs it against a server for about so long.
    ///
    /// # Errors
    ///
    /// A connection breaks, or a reply is an error, or missing where there should be a value.
    pub fn run(&self, server: SocketAddr, during: Duration, seed: u64) -> anyhow::Result<Figures> {
        Ok(self.record(server, None, during, seed)?.0)
    }

    /// As [`Load::run`], over connections with TLS if `tls` is given. Also returns all latencies.
    ///
    /// # Errors
    ///
    /// As [`Load::run`].
    pub fn record(
        &self,
        server: SocketAddr,
        tls: Option<&Arc<ClientConfig>>,
        during: Duration,
        seed: u64,
    ) -> anyhow::Result<(Figures, Histogram)> {
        let target = Target { addresses: vec![server.to_string()], tls: tls.cloned(), greeting: Vec::new() };
        let mut run = Run::new(*self, during, seed);
        drive(&target, self.connections, self.pipeline, &mut run)?;
        let Run { latencies, begun, .. } = run;
        let figures = Figures {
            requests: latencies.total(),
            rate: latencies.total() as f64 / begun.map_or(0.0, |begun| begun.elapsed().as_secs_f64()),
            p50_ms: latencies.at(0.5),
            p99_ms: latencies.at(0.99),
            p999_ms: latencies.at(0.999),
        };
        Ok((figures, latencies))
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
            Verb::Set(bytes) | Verb::Fill(bytes) | Verb::Mixed(bytes) => noise(bytes, seed),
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

    fn request(&mut self, output: &mut Vec<u8>) {
        let (keys, number) = (self.load.keys, self.made);
        self.made += 1;
        let mut random_key = || key(self.random.choose(keys));
        match self.load.verb {
            Verb::Set(_) => pack(output, &[b"SET", random_key().as_bytes(), &self.value]),
            Verb::Get => pack(output, &[b"GET", random_key().as_bytes()]),
            Verb::GetZipf => {
                let number = self.zipf.draw(self.random.next_u64());
                pack(output, &[b"GET", key(number).as_bytes()]);
            }
            Verb::Mget(many) => {
                let keys: Vec<String> = (0..many).map(|_| random_key()).collect();
                let mut arguments: Vec<&[u8]> = vec![b"MGET"];
                arguments.extend(keys.iter().map(String::as_bytes));
                pack(output, &arguments);
            }
            Verb::Range(many) => {
                let first = random_key();
                pack(output, &[b"KV.RANGE", first.as_bytes(), b"key;", b"LIMIT", many.to_string().as_bytes()]);
            }
            Verb::Fill(_) => pack(output, &[b"SET", key(number).as_bytes(), &self.value]),
            Verb::FillDistinct(bytes) => self.set_distinct(output, &key(number), bytes),
            Verb::MixedDistinct(bytes) => match (random_key(), self.random.choose(2)) {
                (key, 0) => self.set_distinct(output, &key, bytes),
                (key, _) => pack(output, &[b"GET", key.as_bytes()]),
            },
            Verb::Ask(ask) => ask.pack(output, keys, &mut self.random),
            Verb::Mixed(_) => {
                let key = random_key();
                if self.random.choose(4) == 0 {
                    pack(output, &[b"SET", key.as_bytes(), &self.value]);
                } else {
                    pack(output, &[b"GET", key.as_bytes()]);
                }
            }
        }
    }
}

impl Player for Run {
    fn ask(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        let left = if self.load.verb.is_counted() { self.load.keys - self.made } else { usize::MAX };
        if left == 0 || self.begun.get_or_insert_with(Instant::now).elapsed() >= self.during {
            return 0;
        }
        let group = most.min(left);
        (0..group).for_each(|_| self.request(output));
        group
    }

    fn answered(&mut self, took: Duration, requests: usize) {
        self.heard = Instant::now();
        self.latencies.add(took, requests as u64);
    }

    fn refused(&mut self, reply: &str) -> anyhow::Result<()> {
        bail!("the server answered: {reply}")
    }

    fn lost(&mut self, why: anyhow::Error, _: usize) -> anyhow::Result<()> {
        Err(why)
    }

    fn goes_on(&mut self) -> bool {
        self.heard.elapsed() < PATIENCE
    }
}

/// Settings of clients that trust the authority in the file `authority`.
///
/// # Errors
///
/// The file has no certificate.
pub fn trusting(authority: &Path) -> anyhow::Result<Arc<ClientConfig>> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, which a benchmark does not need")]
    let provider = rustls::crypto::ring::default_provider();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority)?)?;
    let builder = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth().into())
}

/// Bytes that do not compress to nothing.
fn noise(bytes: usize, seed: u64) -> Vec<u8> {
    let mut random = Seeded::new(seed);
    (0..bytes).map(|_| b' ' + random.choose(90) as u8).collect()
}
