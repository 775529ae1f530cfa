//! [`Side`]: dstore or Redis, and loads on it that count the work of indexing.

use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use dstore_bench::clients::Clients;
use dstore_bench::load::Figures;
use dstore_bench::servers::start_dstore;
use dstore_bench::{Run, usage};
use dstore_testkit::client::{Reply, pack, read_reply};
use dstore_testkit::cluster::Cluster;
use dstore_testkit::process::{PATIENCE, Server};
use dstore_testkit::scratch::Scratch;
use tempfile::TempDir;

use super::corpus::INDEX;
use crate::contender::UNPRIVILEGED;

pub(crate) const CLIENTS: Clients = Clients { connections: 50, pipeline: 1, greeting: None };

/// Writes count as indexed when at most so many keys are pending.
const PENDING_KEYS_MAX: i64 = 99;
const INDEXING_LOOK: Duration = Duration::from_millis(10);
const INDEXING_PATIENCE: Duration = Duration::from_secs(300);
/// A server rests if it uses at most a tenth of this time. Nobody waits for more than so many looks.
const LOOK: Duration = Duration::from_millis(100);
const LOOKS_MAX: usize = 1200;

/// A Unix or TCP socket.
pub(crate) trait Socket: Read + Write + Send {}

impl<T: Read + Write + Send> Socket for T {}

pub(crate) struct Side {
    /// `host:port` or `unix:path`.
    addresses: Vec<String>,
    pids: Vec<u32>,
    has_index: bool,
}

/// Makes a directory for Redis, which runs as another user, on the filesystem that dstore uses.
pub(crate) fn shared_directory(beside: &Scratch) -> anyhow::Result<TempDir> {
    let directory = tempfile::Builder::new().prefix("oracle-bench").tempdir()?;
    std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o755))?;
    let is_same_disk = directory.path().metadata()?.dev() == beside.path().metadata()?.dev();
    ensure!(is_same_disk, "set TMPDIR to a directory on the filesystem of {}", beside.path().display());
    Ok(directory)
}

impl Side {
    /// Starts one node.
    pub(crate) fn dstore(scratch: &Scratch, flags: &[&str]) -> anyhow::Result<(Side, Server)> {
        Side::of_program(scratch, None, flags)
    }

    /// Starts one node of `program`, or else of the build that is measured.
    pub(super) fn of_program(
        scratch: &Scratch,
        program: Option<&Path>,
        flags: &[&str],
    ) -> anyhow::Result<(Side, Server)> {
        let socket = scratch.path().join("socket");
        let listen = ["--listen", "127.0.0.1:0", "--unixsocket", &socket.to_string_lossy()];
        let server = start_dstore(scratch, program, &[&listen[..], &UNPRIVILEGED, flags].concat())?;
        Ok((Side::at(&socket, &server), server))
    }

    /// Starts Redis with its modules, below a [`shared_directory`].
    pub(crate) fn redis(scratch: &Scratch, shared: &Path) -> anyhow::Result<(Side, Server)> {
        let mut command = super::script("oracle");
        command.arg(shared.join("redis")).args(["--appendonly", "yes", "--appendfsync", "always"]);
        let ready = |line: &str| line.contains("Ready to accept").then(|| SocketAddr::from(([0; 4], 0)));
        let server = Server::start(command, scratch, "redis.stderr", ready);
        let server = server.map_err(|refused| anyhow!("Redis does not start: {}", refused.stderr))?;
        Ok((Side::at(&shared.join("redis/data/socket"), &server), server))
    }

    pub(crate) fn at(socket: &Path, server: &Server) -> Side {
        Side { addresses: vec![format!("unix:{}", socket.display())], pids: vec![server.pid()], has_index: false }
    }

    pub(crate) fn of_cluster(cluster: &Cluster) -> Side {
        let addresses = cluster.nodes().map(|node| cluster.address(node).to_string()).collect();
        Side { addresses, pids: cluster.nodes().map(|node| cluster.pid(node)).collect(), has_index: false }
    }

    /// Connects to a node. Behind the last node, they repeat.
    pub(crate) fn connect(&self, node: usize) -> io::Result<Box<dyn Socket>> {
        let address = &self.addresses[node % self.addresses.len()];
        if let Some(path) = address.strip_prefix("unix:") {
            let socket = UnixStream::connect(path)?;
            socket.set_read_timeout(Some(PATIENCE))?;
            return Ok(Box::new(socket));
        }
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_nodelay(true)?;
        Ok(Box::new(socket))
    }

    /// The reply to a packed request, unless it is an error.
    pub(super) fn ask(&self, request: &[u8]) -> anyhow::Result<Reply> {
        let mut socket = self.connect(0)?;
        socket.write_all(request)?;
        let reply = read_reply(&mut BufReader::new(socket))?;
        if let Reply::Error(error) = reply { bail!("{} answered: {error}", self.addresses[0]) } else { Ok(reply) }
    }

    pub(crate) fn call(&self, line: &str) -> anyhow::Result<Reply> {
        let mut request = Vec::new();
        pack(&mut request, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        self.ask(&request)
    }

    pub(crate) fn create_index(&mut self, schema: &str) -> anyhow::Result<()> {
        self.call(&format!("FT.CREATE {INDEX} PREFIX 1 package: SCHEMA {schema}"))?;
        self.has_index = true;
        self.wait_for_index(0)
    }

    pub(crate) fn wait_for_index(&self, pending_keys_max: i64) -> anyhow::Result<()> {
        if !self.has_index {
            return Ok(());
        }
        let begun = Instant::now();
        loop {
            let Reply::Array(info) = self.call(&format!("FT.INFO {INDEX}"))? else { bail!("FT.INFO is no array") };
            // Redis indexes a document within its write, and has no pending keys.
            let number = |name: &str| match info.chunks(2).find(|pair| text(&pair[0]) == name) {
                Some([_, value]) => text(value).parse::<i64>(),
                _ => Ok(0),
            };
            let pending_keys = number("pending_keys")?;
            if number("indexing")? == 0 && pending_keys <= pending_keys_max {
                return Ok(());
            }
            ensure!(
                begun.elapsed() < INDEXING_PATIENCE,
                "the index stays incomplete, with {pending_keys} pending keys"
            );
            std::thread::sleep(INDEXING_LOOK);
        }
    }

    /// Waits for a complete index, and for the compactions and rewrites of the log that follow a load.
    pub(crate) fn rest(&self) -> anyhow::Result<()> {
        self.wait_for_index(0)?;
        for _ in 0..LOOKS_MAX {
            let rewrites = text(&self.call("INFO persistence")?).contains("aof_rewrite_in_progress:1");
            let before = usage::cpu(&self.pids);
            std::thread::sleep(LOOK);
            if !rewrites && usage::cpu(&self.pids) - before <= LOOK / 10 {
                break;
            }
        }
        Ok(())
    }

    /// Sends requests until `request` returns false. With `writes`, the time runs until these are indexed.
    pub(crate) fn load(
        &self,
        clients: Clients,
        writes: bool,
        request: impl FnMut(&mut Vec<u8>) -> bool,
    ) -> anyhow::Result<Figures> {
        let begun = Instant::now();
        let latencies = clients.run(&self.addresses, request)?;
        if writes {
            self.wait_for_index(PENDING_KEYS_MAX)?;
        }
        Ok(Figures::of(&latencies, begun.elapsed()))
    }

    /// Runs a load, and counts the processor time until the server rests.
    pub(super) fn measure(&self, load: impl FnOnce() -> anyhow::Result<Figures>) -> anyhow::Result<Run> {
        let before = usage::cpu(&self.pids);
        let figures = load()?;
        self.rest()?;
        Ok(Run::of(figures, usage::cpu(&self.pids) - before))
    }

    /// Sends a write for each number, in pipelines.
    pub(super) fn fill(
        &self,
        mut numbers: std::ops::Range<usize>,
        write: impl Fn(&mut Vec<u8>, usize),
    ) -> anyhow::Result<Run> {
        let request = |output: &mut Vec<u8>| numbers.next().inspect(|number| write(output, *number)).is_some();
        self.measure(|| self.load(Clients { pipeline: 16, ..CLIENTS }, true, request))
    }
}

/// Lets a load repeat a request for some time.
pub(super) fn lasting(during: Duration, mut request: impl FnMut(&mut Vec<u8>)) -> impl FnMut(&mut Vec<u8>) -> bool {
    let begun = Instant::now();
    move |output| (begun.elapsed() < during).then(|| request(output)).is_some()
}

/// A string or a number as text. Other replies are empty.
pub(crate) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.clone(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Error(_) | Reply::Null | Reply::Array(_) => String::new(),
    }
}

/// The number of matches in a reply to FT.SEARCH.
pub(super) fn count(reply: &Reply) -> Option<usize> {
    if let Reply::Array(items) = reply { text(items.first()?).parse().ok() } else { None }
}
