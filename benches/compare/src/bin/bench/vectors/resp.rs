//! [`Store`]: dstore or Redis as a contender, with an HNSW field or a vector set.

use std::io::BufReader;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dstore_bench::clients::Clients;
use dstore_bench::servers::DATA;
use dstore_bench::{options, usage};
use dstore_testkit::client::{Reply, pack, read_reply};
use dstore_testkit::cluster::Cluster;
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;
use tempfile::TempDir;

use super::contender::{Client, Connection, Contender, Search};
use super::data::{Data, FILTERS, NEAREST, UNFILTERED, bucket};
use crate::search::corpus::{self, key};
use crate::search::script;
use crate::search::side::{CLIENTS, Side, shared_directory, text};

const SET: &str = "vectors";
/// dstore merges more segments after a quiet second.
const QUIET: Duration = Duration::from_millis(1300);
const RESTS_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Index,
    Set,
}

/// A [`Side`] that keeps its vectors in one way.
pub(super) struct Vectors {
    side: Side,
    kind: Kind,
    variants: &'static [&'static str],
}

/// A single server.
pub(super) struct Store {
    vectors: Vectors,
    server: Server,
    /// The flags of dstore.
    flags: Vec<String>,
    /// The directory of Redis; `None` for dstore.
    shared: Option<TempDir>,
    scratch: Scratch,
}

/// Appends a command that has a vector between words.
fn pack_around(output: &mut Vec<u8>, before: &str, vector: &[u8], after: &str) {
    let [before, after] = [before, after].map(|words| words.split_whitespace().map(str::as_bytes));
    pack(output, &Vec::from_iter(before.chain([vector]).chain(after)));
}

impl Vectors {
    fn new(mut side: Side, kind: Kind, data: &Data) -> anyhow::Result<Vectors> {
        if kind == Kind::Index {
            let field = format!("VECTOR HNSW 6 TYPE FLOAT32 DIM {} DISTANCE_METRIC COSINE", data.dimensions());
            side.create_index(&format!("filters TAG vector {field}"))?;
        }
        Ok(Vectors { side, kind, variants: &[""] })
    }

    pub(super) fn of_cluster(cluster: &Cluster, kind: Kind, data: &Data) -> anyhow::Result<Vectors> {
        Vectors::new(Side::of_cluster(cluster), kind, data)
    }

    /// Returns when the writes are acknowledged.
    pub(super) fn write(&self, data: &Data, numbers: &[usize]) -> anyhow::Result<()> {
        let (mut numbers, quantization) = (numbers.iter(), options::text("QUANTIZATION").unwrap_or_default());
        self.side.load(Clients { pipeline: 16, ..CLIENTS }, false, |output| {
            let Some(&number) = numbers.next() else { return false };
            let (name, bucket) = (key(number), bucket(number));
            let (before, after) = match self.kind {
                Kind::Index => {
                    let tags = FILTERS.iter().filter(|percent| bucket < **percent).map(|percent| format!("p{percent}"));
                    (format!("HSET {name} vector"), format!("filters {}", Vec::from_iter(tags).join(",")))
                }
                // With CAS, Redis inserts on several threads.
                Kind::Set => {
                    (format!("VADD {SET} FP32"), format!(r#"{name} CAS {quantization} SETATTR {{"bucket":{bucket}}}"#))
                }
            };
            pack_around(output, &before, data.vector(number), &after);
            true
        })?;
        Ok(())
    }
}

impl Client for Vectors {
    fn connect(&self, number: usize) -> anyhow::Result<Connection> {
        Ok(BufReader::new(self.side.connect(number)?))
    }

    fn variants(&self) -> &'static [&'static str] {
        self.variants
    }

    fn request(&self, Search { percent, ef }: Search, variant: &str, query: &[u8]) -> Vec<u8> {
        let (mut request, ef) = (Vec::new(), ef.expect("these servers choose the exact plan themselves"));
        match self.kind {
            Kind::Index => {
                let filter = if percent == UNFILTERED { "*".to_owned() } else { format!("(@filters:{{p{percent}}})") };
                let knn = format!("{filter}=>[KNN {NEAREST} @vector $near EF_RUNTIME {ef} AS distance]");
                corpus::search(&mut request, &knn, "NOCONTENT SORTBY distance PARAMS 2 near", Some(query));
            }
            Kind::Set => {
                let mut options = format!("COUNT {NEAREST} EF {ef} {variant}");
                if percent != UNFILTERED {
                    // The default is 100 times COUNT, with which a narrow filter would not gain from a higher EF.
                    options += &format!(" FILTER .bucket<{percent} FILTER-EF {}", 100 * ef);
                }
                pack_around(&mut request, &format!("VSIM {SET} FP32"), query, &options);
            }
        }
        request
    }

    fn receive(&self, connection: &mut Connection) -> anyhow::Result<Vec<usize>> {
        let reply = read_reply(connection)?;
        let Reply::Array(items) = &reply else { bail!("a search got {reply:?}") };
        // FT.SEARCH begins with a count.
        let names = items.iter().skip(usize::from(self.kind == Kind::Index));
        let numbers = names.map(|name| text(name).split_once(':')?.1.parse().ok());
        numbers.collect::<Option<_>>().with_context(|| format!("a search got {reply:?}"))
    }
}

impl Store {
    pub(super) fn dstore(kind: Kind, data: &Data, flags: &[&str]) -> anyhow::Result<Store> {
        let scratch = Scratch::new("bench-vectors");
        let (side, server) = Side::dstore(&scratch, flags)?;
        let flags = flags.iter().map(ToString::to_string).collect();
        Ok(Store { vectors: Vectors::new(side, kind, data)?, server, flags, shared: None, scratch })
    }

    pub(super) fn redis(kind: Kind, data: &Data) -> anyhow::Result<Store> {
        let scratch = Scratch::new("bench-vectors");
        let shared = shared_directory(&scratch)?;
        let (side, server) = Side::redis(&scratch, shared.path())?;
        // A rewrite of the log would slow down the load.
        side.call("CONFIG SET auto-aof-rewrite-percentage 0")?;
        let mut vectors = Vectors::new(side, kind, data)?;
        if kind == Kind::Set {
            // The thread of a VSIM can cost more than a short search.
            vectors.variants = &["", "NOTHREAD"];
        }
        Ok(Store { vectors, server, flags: Vec::new(), shared: Some(shared), scratch })
    }

    /// What INFO says about the index of dstore, such as its size and its segments.
    pub(super) fn describe_index(&self) -> anyhow::Result<String> {
        let info = text(&self.vectors.side.call("INFO search")?);
        Ok(info.lines().find_map(|line| line.strip_prefix("dstore_index0:")).unwrap_or("no index").to_owned())
    }

    pub(super) fn peak_memory_mib(&self) -> f64 {
        usage::peak_memory_mib(self.server.pid())
    }
}

impl Contender for Store {
    fn write(&mut self, data: &Data, numbers: &[usize]) -> anyhow::Result<()> {
        self.vectors.write(data, numbers)?;
        self.vectors.side.wait_for_index(0)
    }

    fn rest(&mut self) -> anyhow::Result<()> {
        for _ in 0..RESTS_MAX {
            self.vectors.side.rest()?;
            if self.shared.is_some() || self.vectors.kind == Kind::Set {
                break;
            }
            let before = usage::cpu(&[self.server.pid()]);
            std::thread::sleep(QUIET);
            if usage::cpu(&[self.server.pid()]) - before <= QUIET / 20 {
                break;
            }
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> anyhow::Result<()> {
        if self.shared.is_some() {
            self.vectors.side.call("BGREWRITEAOF")?;
        }
        self.vectors.side.rest()
    }

    fn restart(&mut self) -> anyhow::Result<Instant> {
        let killed_at = Instant::now();
        self.server.kill();
        let Some(shared) = &self.shared else {
            let flags = Vec::from_iter(self.flags.iter().map(String::as_str));
            (self.vectors.side, self.server) = Side::dstore(&self.scratch, &flags)?;
            return Ok(killed_at);
        };
        let (mut command, directory) = (script("oracle"), shared.path().join("restarted"));
        command.arg(&directory).args(["--appendonly", "yes", "--dir"]).arg(self.directories().0);
        // The script first unpacks the modules, so the time counts from Redis's first line.
        let started = Server::start(command, &self.scratch, "redis.stderr", |_| Some(SocketAddr::from(([0; 4], 0))));
        self.server = started.map_err(|refused| anyhow!("Redis does not start: {}", refused.stderr))?;
        self.vectors.side = Side::at(&directory.join("data/socket"), &self.server);
        Ok(Instant::now())
    }

    fn pids(&mut self) -> anyhow::Result<Vec<u32>> {
        Ok(vec![self.server.pid()])
    }

    fn directories(&self) -> (PathBuf, &'static str) {
        (self.shared.as_ref().map_or_else(|| self.scratch.path().join(DATA), |it| it.path().join("redis/data")), "log")
    }

    fn client(&self) -> &dyn Client {
        &self.vectors
    }
}
