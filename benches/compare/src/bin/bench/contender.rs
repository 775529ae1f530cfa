//! [`Contender`]: a server that syncs each write before it answers, in one setting. `SYNC_MS` slows its disk down.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dstore_bench::servers::{call, connect, info, start_dstore};
use dstore_bench::{options, usage};
use dstore_testkit::client::Client;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Server, dstore_program, run, start_redis_like};
use dstore_testkit::python::{kvrocks, redis8_server, requirements, valkey_server};
use dstore_testkit::scratch::Scratch;

/// What a process without privileges gets, whoever runs the benchmark.
pub(crate) const UNPRIVILEGED: [&str; 2] = ["--realtime-writer", "false"];

/// With these flags, Redis and Valkey sync each write before they answer.
pub(crate) const DURABLE_AOF: [&str; 6] = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];

/// A server rests if it uses at most a tenth of this time. Nobody waits for more than so many looks.
const LOOK: Duration = Duration::from_millis(100);
const LOOKS_MAX: usize = 300;

/// Keys or members in each command of a fill.
const FILLED_AT_ONCE: usize = 200;

/// What a load needs of its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// The defaults.
    Plain,
    /// The load's clients use TLS.
    Tls,
    /// dstore may use 4 GiB of memory.
    Roomy,
    /// dstore has three nodes. Its peers still have one.
    ThreeNodes,
}

enum Processes {
    /// The server comes first, since it must end before its files go.
    One {
        server: Server,
        _scratch: Scratch,
    },
    Three(Box<Cluster>),
}

/// See the [module](self).
pub(crate) struct Contender {
    name: &'static str,
    setting: String,
    processes: Processes,
    /// The node that `redis-benchmark` talks to.
    entry_node: usize,
    tls_port: Option<u16>,
    /// Its I/O threads spin long after the last request. So it is paused outside its turn.
    spins: bool,
}

impl Contender {
    /// Starts another `program`, or the one under test.
    pub(crate) fn dstore(
        name: &'static str,
        program: Option<&Path>,
        setup: Setup,
        flags: &[&str],
    ) -> anyhow::Result<Contender> {
        let tls_port = (setup == Setup::Tls).then(|| free_ports(1)[0]);
        let (program, delays) = (program.map_or_else(dstore_program, Path::to_path_buf), options::delays()?);
        let processes = if setup == Setup::ThreeNodes {
            let mut cluster = Plan::new("bench-single").program(&program).flags(flags).prepare();
            delays.impose(&mut cluster, &program)?;
            cluster.start_all();
            cluster.leader();
            Processes::Three(Box::new(cluster))
        } else {
            let (scratch, mut more) = (Scratch::new("bench-single"), Vec::new());
            if let Some(port) = tls_port {
                more = tls_flags(&scratch);
                more.extend(
                    ["--listen", "127.0.0.1:0", "--tls-listen", &format!("127.0.0.1:{port}")].map(String::from),
                );
            }
            if setup == Setup::Roomy {
                more.extend(["--memory-bytes-max", "4GiB"].map(String::from));
            }
            let flags = Vec::from_iter(flags.iter().copied().chain(more.iter().map(String::as_str)));
            let program = delays.on_slow_disk(&scratch, &program)?;
            Processes::One { server: start_dstore(&scratch, Some(&program), &flags)?, _scratch: scratch }
        };
        Ok(Contender { name, setting: String::new(), processes, entry_node: 0, tls_port, spins: false })
    }

    /// Makes `redis-benchmark` talk to the leader of a cluster.
    pub(crate) fn entered_at_leader(self) -> Contender {
        let Processes::Three(cluster) = &self.processes else { return self };
        Contender { entry_node: cluster.leader(), ..self }
    }

    /// Shuts a single server down in order. Dropping it would kill it.
    pub(crate) fn stop(self) -> anyhow::Result<()> {
        let Processes::One { server, _scratch } = self.processes else { anyhow::bail!("{} is a cluster", self.name) };
        let status = server.stop();
        anyhow::ensure!(status.success(), "{} ended with {status}", self.name);
        Ok(())
    }

    pub(crate) fn redis(setup: Setup, io_threads: usize) -> anyhow::Result<Contender> {
        Contender::with_aof("redis", &redis8_server(&requirements()), setup, io_threads)
    }

    pub(crate) fn valkey(setup: Setup, io_threads: usize) -> anyhow::Result<Contender> {
        Contender::with_aof("valkey", &valkey_server(&requirements()), setup, io_threads)
    }

    pub(crate) fn kvrocks(setup: Setup, workers: usize) -> anyhow::Result<Contender> {
        let flags = ["--log-dir", "stdout", "--rocksdb.write_options.sync", "yes"];
        Contender::peer("kvrocks", &kvrocks(&requirements()), setup, &flags, format!("--workers {workers}"))
    }

    fn with_aof(name: &'static str, program: &Path, setup: Setup, io_threads: usize) -> anyhow::Result<Contender> {
        let peer = Contender::peer(name, program, setup, &DURABLE_AOF, format!("--io-threads {io_threads}"))?;
        Ok(Contender { spins: io_threads > 1, ..peer })
    }

    fn peer(
        name: &'static str,
        program: &Path,
        setup: Setup,
        flags: &[&str],
        setting: String,
    ) -> anyhow::Result<Contender> {
        let (scratch, tls_port) = (Scratch::new("bench-single"), (setup == Setup::Tls).then(|| free_ports(1)[0]));
        let mut more = Vec::from_iter(setting.split(' ').map(String::from));
        if let Some(port) = tls_port {
            more.extend(tls_flags(&scratch).into_iter().chain(["--tls-port".to_owned(), port.to_string()]));
        }
        let flags = Vec::from_iter(flags.iter().copied().chain(more.iter().map(String::as_str)));
        let program = options::delays()?.on_slow_disk(&scratch, program)?;
        let server = start_redis_like(&program, &scratch, &scratch.directory("data"), &flags);
        let processes = Processes::One { server, _scratch: scratch };
        Ok(Contender { name, setting, processes, entry_node: 0, tls_port, spins: false })
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn setting(&self) -> &str {
        &self.setting
    }

    /// Where its nodes take clients without TLS.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        match &self.processes {
            Processes::One { server, .. } => vec![server.address()],
            Processes::Three(cluster) => cluster.addresses(cluster.nodes()),
        }
    }

    /// The arguments with which `redis-benchmark` reaches it.
    pub(crate) fn target(&self) -> String {
        match self.tls_port {
            Some(port) => format!("-p {port} --tls --insecure"),
            None => format!("-p {}", self.addresses()[self.entry_node].port()),
        }
    }

    /// The process that `redis-benchmark` talks to.
    pub(crate) fn entry_pid(&self) -> u32 {
        self.pids()[self.entry_node]
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        match &self.processes {
            Processes::One { server, .. } => vec![server.pid()],
            Processes::Three(cluster) => cluster.nodes().map(|node| cluster.pid(node)).collect(),
        }
    }

    pub(crate) fn cpu(&self) -> Duration {
        usage::cpu(&self.pids())
    }

    pub(crate) fn memory_mib(&self) -> f64 {
        self.pids().into_iter().map(usage::memory_mib).sum()
    }

    /// The priority of dstore's log writer, as it was logged. It depends on the rights of the process.
    pub(crate) fn writer_priority(&self) -> Option<String> {
        let Processes::One { server, .. } = &self.processes else { return None };
        server.stderr().lines().find_map(|line| Some(line.split_once("the log's writer has ")?.1.to_owned()))
    }

    pub(crate) fn connect(&self) -> anyhow::Result<Client> {
        connect(self.addresses()[0])
    }

    /// Does something with it, and lets it [rest](Contender::rest).
    pub(crate) fn turn<T>(&self, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let spinner = match &self.processes {
            Processes::One { server, .. } if self.spins => Some(server),
            Processes::One { .. } | Processes::Three(_) => None,
        };
        spinner.inspect(|server| server.resume());
        let result = work()?;
        self.rest()?;
        spinner.inspect(|server| server.pause());
        Ok(result)
    }

    /// Waits for the compactions and the rewrites of the log that follow a load.
    pub(crate) fn rest(&self) -> anyhow::Result<()> {
        let mut client = self.connect()?;
        for _ in 0..LOOKS_MAX {
            let rewrites = info(&mut client, "persistence", "aof_rewrite_in_progress")?.is_some_and(|flag| flag == "1");
            if self.spins && !rewrites {
                break;
            }
            let before = self.cpu();
            std::thread::sleep(LOOK);
            if !rewrites && self.cpu() - before <= LOOK / 10 {
                break;
            }
        }
        Ok(())
    }

    /// Sends `command` with the arguments of all numbers below `count`, many at a time.
    pub(crate) fn fill(&self, command: &str, count: usize, arguments: impl Fn(usize) -> String) -> anyhow::Result<()> {
        let mut client = self.connect()?;
        for first in (0..count).step_by(FILLED_AT_ONCE) {
            let arguments: Vec<String> = (first..count.min(first + FILLED_AT_ONCE)).map(&arguments).collect();
            call(&mut client, &format!("{command} {}", arguments.join(" ")))?;
        }
        Ok(())
    }

    /// Writes all keys that `redis-benchmark -r COUNT` reads.
    pub(crate) fn fill_keys(&self, count: usize, value_bytes: usize) -> anyhow::Result<()> {
        let value = "x".repeat(value_bytes);
        self.fill("mset", count, |number| format!("key:{number:012} {value}"))
    }
}

/// Makes a certificate. Returns the flags for it, which dstore and Redis have in common.
fn tls_flags(scratch: &Scratch) -> Vec<String> {
    let directory = scratch.path().join("certificates");
    run(Command::new(dstore_program()).arg("cert").arg(&directory), b"");
    let [cert, key, authority] =
        ["node.crt", "node.key", "ca.crt"].map(|name| directory.join(name).display().to_string());
    let files = ["--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &authority];
    files.into_iter().chain(["--tls-auth-clients", "no"]).map(String::from).collect()
}
