//! Each way in which data enters or leaves a node, on some keys and on ten times as many, beside Redis's load and its `--rdb`.
//!
//! It uses only what the manual shows, so it measures older builds too.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dstore_bench::options;
use dstore_bench::report::print_ratios;
use dstore_bench::servers::{DATA, call, connect, start_dstore};
use dstore_bench::usage::{self, Spent};
use dstore_testkit::client::Reply;
use dstore_testkit::process::{Server, dstore_program, send, start_redis_like};
use dstore_testkit::python::oracle;
use dstore_testkit::scratch::Scratch;
use rustix::process::Signal;

use crate::contender::UNPRIVILEGED;

/// The keys of the larger run. The smaller one has a tenth of them.
const KEYS: usize = 10_000_000;
const ROWS: [&str; 7] = ["import", "rdb", "export", "backup", "restore", "undo", "live"];

/// A server is idle if it uses no more than so much processor time in one look. Nobody waits for more than so many looks.
const IDLE_CPU_MAX: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_secs(1);
const LOOKS_MAX: usize = 300;

const KEYS_PER_SCRIPT: usize = 50_000;
/// Writes the keys from the first argument up to the second.
const FILL: &str = "
    for i = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
        local key, kind = 'key:' .. i, i % 10
        local text = redis.sha1hex(key)
        local a, b, c, d = text:sub(1, 8), text:sub(9, 16), text:sub(17, 24), text:sub(25, 32)
        if kind < 4 then redis.call('SET', key, text .. redis.sha1hex(text) .. redis.sha1hex(a):sub(1, 20))
        elseif kind < 6 then redis.call('SET', key, text, 'EX', 864000)
        elseif kind == 6 then redis.call('HSET', key, 'name', a, 'mail', text, 'age', i % 90, 'plan', 'free', 'seen', i)
        elseif kind == 7 then redis.call('RPUSH', key, a, b, c, d, i)
        elseif kind == 8 then redis.call('SADD', key, a, b, c, d, i)
        else redis.call('ZADD', key, 1, a, 2.5, b, 3, c, 4, d, i, 'last') end
    end";

/// What one row has cost.
struct Cost {
    row: &'static str,
    wall: Duration,
    tool: Spent,
    server: Spent,
}

impl Cost {
    fn cpu_s(&self) -> f64 {
        (self.tool.cpu + self.server.cpu).as_secs_f64()
    }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, keys) = (options::rows(&ROWS, |row| row)?, options::number("KEYS", KEYS)?);
    let heads = ["seconds", "CPU s", "tool's", "tool MiB", "server MiB"].map(|head| format!("{head:>12}")).concat();
    println!("{:>10} {:<12}{heads}", "keys", "");
    let (small, large) = (Run::measure(keys.div_ceil(10), &rows)?, Run::measure(keys, &rows)?);
    println!("\n{:<23}{heads}", "ten times the keys");
    let mut ratios = Vec::new();
    for (few, many) in small.costs.iter().zip(&large.costs) {
        let times = figures(many).into_iter().zip(figures(few)).map(|(many, few)| many / few);
        let times =
            times.map(|times| if times.is_finite() { format!("{times:>12.2}") } else { format!("{:>12}", "-") });
        println!("{:>10} {:<12}{}", "", few.row, String::from_iter(times));
        if ROWS.contains(&few.row) {
            ratios.push((format!("moving-{}-growth", few.row), 10.0 * few.cpu_s() / many.cpu_s()));
        }
    }
    for run in [&small, &large] {
        let wall = |row| run.costs.iter().find(|cost| cost.row == row).map(|cost| cost.wall);
        for (ours, theirs) in [("import", "redis-load"), ("rdb", "redis-rdb")] {
            let ratio = wall(theirs).zip(wall(ours)).map(|(theirs, ours)| theirs.div_duration_f64(ours));
            ratios.extend(ratio.map(|ratio| (format!("moving-{ours}-{}", run.keys), ratio)));
        }
    }
    println!();
    print_ratios(&ratios);
    Ok(())
}

/// The columns of the tables.
fn figures(cost: &Cost) -> [f64; 5] {
    [cost.wall.as_secs_f64(), cost.cpu_s(), cost.tool.cpu.as_secs_f64(), cost.tool.peak_mib, cost.server.peak_mib]
}

/// All rows with one number of keys.
struct Run {
    keys: usize,
    costs: Vec<Cost>,
}

impl Run {
    fn measure(keys: usize, rows: &[&str]) -> anyhow::Result<Run> {
        let (mut run, files) = (Run { keys, costs: Vec::new() }, Scratch::new("bench-moving"));
        let redis = run.load_redis(&files)?;
        if rows.contains(&"rdb") {
            run.fetch_rdb("redis-rdb", &redis)?;
        }
        let node = start_node(&files)?;
        let address = node.address().to_string();
        run.time("import", Some(&node), dstore(&["import", "--connect", &address]).arg(files.path().join("dump.rdb")))?;
        run.check_keys(&node)?;
        if rows.contains(&"rdb") {
            run.fetch_rdb("rdb", &node)?;
        }
        if rows.contains(&"export") {
            let scratch = Scratch::new("bench-moving");
            let target = start_redis(&scratch);
            run.time("export", Some(&node), &mut dstore(&["export", &url(&target), "--connect", &address]))?;
            run.check_keys(&target)?;
        }
        if ["backup", "restore", "undo"].iter().any(|row| rows.contains(row)) {
            run.back_up_and_return(&node, &files.directory("backups"), rows)?;
        }
        drop(node);
        if rows.contains(&"live") {
            let scratch = Scratch::new("bench-moving");
            let node = start_node(&scratch)?;
            let address = node.address().to_string();
            run.time("live", Some(&node), &mut dstore(&["import", &url(&redis), "--connect", &address]))?;
            run.check_keys(&node)?;
        }
        Ok(run)
    }

    /// Has one Redis write the dump, and times the start of another on it.
    fn load_redis(&mut self, scratch: &Scratch) -> anyhow::Result<Server> {
        let writer = start_redis(scratch);
        let mut client = connect(writer.address())?;
        for first in (0..self.keys).step_by(KEYS_PER_SCRIPT) {
            let [first, end] = [first, self.keys.min(first + KEYS_PER_SCRIPT)].map(|number| number.to_string());
            let reply = client.call(&["EVAL", FILL, "0", &first, &end].map(str::as_bytes))?;
            ensure!(reply == Reply::Null, "Redis is not filled: {reply:?}");
        }
        call(&mut client, "SAVE")?;
        drop(writer);
        let began = Instant::now();
        let redis = start_redis(scratch);
        let server = Spent { cpu: usage::cpu(&[redis.pid()]), peak_mib: usage::peak_memory_mib(redis.pid()) };
        self.add(Cost { row: "redis-load", wall: began.elapsed(), tool: Spent::default(), server });
        self.check_keys(&redis)?;
        Ok(redis)
    }

    fn fetch_rdb(&mut self, row: &'static str, server: &Server) -> anyhow::Result<()> {
        let (scratch, mut cli) = (Scratch::new("bench-moving"), Command::new(oracle().with_file_name("redis-cli")));
        cli.args(["-p", &server.port(), "--rdb"]).arg(scratch.path().join("dump.rdb"));
        self.time(row, Some(server), &mut cli)?;
        self.check_keys(&start_redis(&scratch))
    }

    fn back_up_and_return(&mut self, node: &Server, place: &Path, rows: &[&str]) -> anyhow::Result<()> {
        let address = node.address().to_string();
        let printed = self.time("backup", Some(node), dstore(&["backup", "--connect", &address]).arg(place))?;
        let (printed, summary) = (printed.replace(',', ""), format!(": {} keys ", self.keys));
        let (name, _) = printed.lines().find_map(|line| line.split_once(&summary)).context("the backup lacks keys")?;
        if rows.contains(&"restore") {
            let scratch = Scratch::new("bench-moving");
            self.time("restore", None, dstore(&["restore", "--data-dir"]).arg(scratch.path().join(DATA)).arg(place))?;
            self.check_keys(&start_node(&scratch)?)?;
        }
        if rows.contains(&"undo") {
            call(&mut connect(node.address())?, "FLUSHALL")?;
            cpu_when_idle(node);
            self.time("undo", Some(node), dstore(&["undo", "--at", name, "--connect", &address]).arg(place))?;
            self.check_keys(node)?;
        }
        Ok(())
    }

    /// Runs a tool to its end, takes each step that it offers, and returns its output.
    fn time(&mut self, row: &'static str, server: Option<&Server>, tool: &mut Command) -> anyhow::Result<String> {
        // This resets the peak of the resident memory.
        server.map_or(Ok(()), |server| std::fs::write(format!("/proc/{}/clear_refs", server.pid()), "5"))?;
        let (before, began) = (server.map(|server| usage::cpu(&[server.pid()])), Instant::now());
        let (output, writer) = std::io::pipe()?;
        let child = tool.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // The output ends only when this process has closed its ends of the pipe too.
        tool.stdout(Stdio::null()).stderr(Stdio::null());
        let (mut printed, mut steps) = (String::new(), ["following", "ready"].into_iter().peekable());
        for line in BufReader::new(output).lines() {
            let line = line?;
            if steps.next_if(|step| line.starts_with(step)).is_some() || line.starts_with("not ready") {
                send(Signal::USR1, child.id());
            }
            printed += &format!("{line}\n");
        }
        let ((status, tool), wall) = (usage::wait_for_end(child)?, began.elapsed());
        ensure!(status.success(), "{row} has ended with {status}:\n{printed}");
        let server = server.zip(before).map(|(server, before)| Spent {
            cpu: cpu_when_idle(server) - before,
            peak_mib: usage::peak_memory_mib(server.pid()),
        });
        self.add(Cost { row, wall, tool, server: server.unwrap_or_default() });
        Ok(printed)
    }

    fn add(&mut self, cost: Cost) {
        let figures = figures(&cost).map(|figure| format!("{figure:>12.2}")).concat();
        println!("{:>10} {:<12}{figures}", self.keys, cost.row);
        self.costs.push(cost);
    }

    fn check_keys(&self, server: &Server) -> anyhow::Result<()> {
        let count = call(&mut connect(server.address())?, "DBSIZE")?;
        ensure!(count == Reply::Integer(self.keys.try_into()?), "the last row has moved {count:?} keys");
        Ok(())
    }
}

/// The processor time of a server, once it has finished its work in the background.
fn cpu_when_idle(server: &Server) -> Duration {
    let mut spent = usage::cpu(&[server.pid()]);
    for _ in 0..LOOKS_MAX {
        std::thread::sleep(LOOK);
        let before = std::mem::replace(&mut spent, usage::cpu(&[server.pid()]));
        if spent - before <= IDLE_CPU_MAX {
            break;
        }
    }
    spent
}

fn dstore(arguments: &[&str]) -> Command {
    let mut command = Command::new(dstore_program());
    command.args(arguments);
    command
}

fn url(redis: &Server) -> String {
    format!("redis://{}", redis.address())
}

/// Starts a Redis on the `dump.rdb` in `scratch`, if there is one.
fn start_redis(scratch: &Scratch) -> Server {
    start_redis_like(&oracle(), scratch, scratch.path(), &["--save", "", "--repl-diskless-sync-delay", "0"])
}

fn start_node(scratch: &Scratch) -> anyhow::Result<Server> {
    let memory = options::text("MEMORY_MIB").map(|mib| format!("--memory-bytes-max={mib}MiB"));
    start_dstore(scratch, None, &Vec::from_iter(UNPRIVILEGED.into_iter().chain(memory.as_deref())))
}
