//! [`Contender`]: a server that syncs each write before it answers, in one setting.

use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, bail};
use dstore_bench::usage;
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::process::{Dstore, PATIENCE, Server, start_redis_like};
use dstore_testkit::python::{kvrocks, redis8_server, valkey_server};
use dstore_testkit::scratch::Scratch;

use crate::plan::requirements;

/// What a process without privileges gets, whoever runs the benchmark.
pub(crate) const UNPRIVILEGED: [&str; 2] = ["--realtime-writer", "false"];

/// A server rests if it uses at most a tenth of this time. Nobody waits for more than so many looks.
const LOOK: Duration = Duration::from_millis(100);
const LOOKS_MAX: usize = 300;

/// Keys or members in each command of a fill.
const FILLED_AT_ONCE: usize = 200;

/// See the [module](self).
pub(crate) struct Contender {
    name: &'static str,
    setting: String,
    server: Server,
    /// Its I/O threads spin long after the last request. So it is paused outside its turn.
    spins: bool,
    /// After `server`, which must end before its files go.
    _scratch: Scratch,
}

impl Contender {
    /// A single node of another `program`, or of the one under test.
    pub(crate) fn dstore(name: &'static str, program: Option<&Path>, flags: &[&str]) -> anyhow::Result<Contender> {
        let scratch = Scratch::new("bench-stock");
        let mut node = Dstore::on(&scratch.directory("data")).flags(flags);
        if let Some(program) = program {
            node = node.program(program);
        }
        let server = node.start(&scratch).map_err(|refused| anyhow!("{name}: {}", refused.stderr))?;
        Ok(Contender { name, setting: String::new(), server, spins: false, _scratch: scratch })
    }

    pub(crate) fn redis(io_threads: usize) -> Contender {
        Contender::with_aof("redis", &redis8_server(&requirements()), io_threads)
    }

    pub(crate) fn valkey(io_threads: usize) -> Contender {
        Contender::with_aof("valkey", &valkey_server(&requirements()), io_threads)
    }

    pub(crate) fn kvrocks(workers: usize) -> Contender {
        let flags = ["--log-dir", "stdout", "--rocksdb.write_options.sync", "yes"];
        Contender::peer("kvrocks", &kvrocks(&requirements()), &flags, format!("--workers {workers}"))
    }

    fn with_aof(name: &'static str, program: &Path, io_threads: usize) -> Contender {
        let flags = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];
        Contender {
            spins: io_threads > 1,
            ..Contender::peer(name, program, &flags, format!("--io-threads {io_threads}"))
        }
    }

    fn peer(name: &'static str, program: &Path, flags: &[&str], setting: String) -> Contender {
        let scratch = Scratch::new("bench-stock");
        let flags: Vec<&str> = flags.iter().copied().chain(setting.split(' ')).collect();
        let server = start_redis_like(program, &scratch, &scratch.directory("data"), &flags);
        Contender { name, setting, server, spins: false, _scratch: scratch }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn setting(&self) -> &str {
        &self.setting
    }

    pub(crate) fn port(&self) -> u16 {
        self.server.address().port()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.server.pid()
    }

    pub(crate) fn cpu(&self) -> Duration {
        usage::cpu(&[self.pid()])
    }

    pub(crate) fn connect(&self) -> anyhow::Result<Client> {
        Ok(Client::connect(self.server.address(), PATIENCE)?)
    }

    /// Does something with it, and waits for the compactions and rewrites of the log that follow.
    pub(crate) fn turn<T>(&self, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        self.server.resume();
        let (result, mut client) = (work()?, self.connect()?);
        for _ in 0..LOOKS_MAX {
            let info = call(&mut client, "info persistence")?;
            let rewrites = matches!(info, Reply::Bulk(text) if String::from_utf8_lossy(&text).contains("aof_rewrite_in_progress:1"));
            if self.spins && !rewrites {
                break;
            }
            let before = self.cpu();
            std::thread::sleep(LOOK);
            if !rewrites && self.cpu() - before <= LOOK / 10 {
                break;
            }
        }
        if self.spins {
            self.server.pause();
        }
        Ok(result)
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

/// Sends a command whose words have no spaces. An error reply makes it fail.
pub(crate) fn call(client: &mut Client, line: &str) -> anyhow::Result<Reply> {
    match client.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())? {
        Reply::Error(error) => bail!("{line:.40}: {error}"),
        reply => Ok(reply),
    }
}
