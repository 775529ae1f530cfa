//! Redis's own test suite, on a real Redis and on a node: which tests pass there and not here.
//!
//! `redis-suite SOURCE [UNIT ...]` takes the source of Redis and runs the units (those about data, unless some are named) against
//! Redis 8.8 and against one node. Each unit has a new server, which the suite did not start itself. Tests that Redis does not pass
//! like this do not count: they are outdated, want to start servers, or ask for DEBUG, which Redis refuses unless it is told otherwise.
//!
//! With `FOLLOWER=1`, the suite talks to a follower of three nodes. With `CHURN=1`, their ranges also split and merge all the time.
//!
//! It prints every test that only Redis passes, with what the suite says of it, and closes with `redis-suite: N of M tests pass`. It fails
//! below 97 of a hundred.

#![allow(clippy::print_stdout)] // it is a program that prints

use std::any::Any;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use dstore_testkit::cluster::Plan;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, Server, run, start_redis_like};
use dstore_testkit::python::oracle;
use dstore_testkit::ranges::Churn;
use dstore_testkit::scratch::Scratch;

/// Units of the suite that are about data and how it is asked for.
const UNITS: &str = "type/string type/incr type/list type/list-2 type/list-3 type/set type/zset type/hash sort scan hyperloglog geo \
    keyspace expire bitops bitfield multi protocol dump";

/// Of a hundred tests that Redis passes.
const PASSED_MIN: usize = 97;

/// The suite gives up when nothing has happened for so many seconds.
const PATIENCE_S: u32 = 60;

/// The same on three nodes. Stress tests send up to 200,000 writes one by one, and each waits for a commit.
const PATIENCE_OF_CLUSTER_S: u32 = 900;

/// The suite empties the server and sets settings before each group of tests, and all tests of the group are lost if the server refuses one.
/// Not every setting means something here.
const HARNESS: [(&str, &str); 2] = [
    ("    r function flush\n", "    catch {r function flush}\n    catch {r config set maxmemory 0}\n"),
    ("        r config set $param $val\n", "        catch {r config set $param $val}\n"),
];

/// These fail on a node, and leave a transaction open, a pause on or a script running, so that later tests would fail too. They are not run there, and
/// count as failed.
const SPOILING: [&str; 7] = [
    "Test both active and passive expires are skipped during client pause",
    "Timedout read-only scripts can be killed by SCRIPT KILL",
    "Timedout read-only scripts can be killed by SCRIPT KILL even when use pcall",
    "Timedout script does not cause a false dead client",
    "Timedout script link is still usable after Lua returns",
    "exec with write commands and state change",
    "exec with read commands and stale replica state change",
];

/// This waits for invalidations that later versions do not send.
const OUTDATED: &str = "Tracking only occurs for scripts when a command calls a read-only command";

/// Units that the suite runs only on servers of its own, because they leave users and passwords behind. Here the servers are new.
const ABOUT_USERS: [&str; 3] = ["acl", "acl-v2", "auth"];

/// What came of the tests of a unit. Where several have one name they are numbered.
#[derive(Debug, Default)]
struct Outcome {
    passed: BTreeSet<String>,
    /// With what the suite said.
    failed: BTreeMap<String, String>,
}

impl Outcome {
    /// Reads what the suite has printed; and in which test nothing happened any more, if it gave up.
    fn parse(output: &str) -> (Outcome, Option<String>) {
        let (mut outcome, mut seen, mut hanging) = (Outcome::default(), BTreeMap::<String, usize>::new(), None);
        let mut numbered = |name: &str| {
            let count = seen.entry(name.to_owned()).or_default();
            *count += 1;
            if *count == 1 { name.to_owned() } else { format!("{name} ({count})") }
        };
        let mut lines = output.lines().peekable();
        while let Some(line) = lines.next() {
            if line.starts_with("*** ") || line.contains("The End") {
                break;
            }
            if let Some(rest) = line.strip_prefix("[ok]: ") {
                outcome.passed.insert(numbered(rest.rsplit_once(" (").map_or(rest, |(name, _)| name)));
            } else if let Some(rest) = line.strip_prefix("[err]: ") {
                let name = numbered(rest.rsplit_once(" in tests/").map_or(rest, |(name, _)| name));
                let mut said = Vec::new();
                while let Some(line) = lines.next_if(|line| !line.starts_with('[')) {
                    said.push(line);
                }
                outcome.failed.insert(name, said.join("\n      "));
            } else if let Some((_, name)) = line.split_once("(IN PROGRESS) ") {
                hanging = Some(name.to_owned());
            }
        }
        (outcome, hanging)
    }
}

/// The address of a server, and its processes.
type Running = (SocketAddr, Box<dyn Any>);

fn alone(server: Server) -> Running {
    (server.address(), Box::new(server))
}

fn follower(churns: bool) -> Running {
    let cluster = Plan::new("redis-suite-churn").start();
    let leader = cluster.leader();
    let churn = churns.then(|| Churn::start(&[cluster.address(leader)], cluster.scratch()));
    (cluster.address(cluster.others(leader)[0]), Box::new((churn, cluster)))
}

/// A copy of the suite that goes on where a server refuses something.
struct Suite {
    directory: PathBuf,
}

impl Suite {
    fn copy(source: &Path, directory: PathBuf) -> Suite {
        run(Command::new("cp").arg("-r").args([source.join("tests"), source.join("runtest")]).arg(&directory), b"");
        let path = directory.join("tests/support/server.tcl");
        let mut text = std::fs::read_to_string(&path).expect("the source has a test suite");
        for (theirs, ours) in HARNESS {
            assert!(text.contains(theirs), "the suite is not that of Redis 7.0: {theirs:?} is missing");
            text = text.replace(theirs, ours);
        }
        std::fs::write(&path, text).expect("the copy can be written");
        for unit in ABOUT_USERS {
            let path = directory.join(format!("tests/unit/{unit}.tcl"));
            let text = std::fs::read_to_string(&path).expect("the unit is there");
            std::fs::write(&path, text.replace("external:skip", "")).expect("the copy can be written");
        }
        Suite { directory }
    }

    /// Runs a unit on a new server. A test in which nothing happens any more has failed, and the others are run again without it, on
    /// another new server.
    fn run(&self, unit: &str, skipped: &[&str], patience_s: u32, start: impl Fn() -> Running) -> Outcome {
        let mut hung = BTreeMap::<String, String>::new();
        loop {
            let (server, _running) = start();
            let mut command = Command::new("./runtest");
            command.current_dir(&self.directory).env("TERM", "dumb").stdin(Stdio::null());
            command.args(["--host", &server.ip().to_string(), "--port", &server.port().to_string()]);
            // Later versions have other encodings for lists and sets. The tests beside Valkey compare them.
            command.args([
                "--ignore-encoding",
                "--durable",
                "--tags",
                "-needs:debug",
                "--timeout",
                &patience_s.to_string(),
            ]);
            // The suite listens 32 below its base port. One client is enough for one unit.
            command.args(["--clients", "1", "--baseport", &(free_ports(1)[0] + 32).to_string()]);
            command.args(["--single", &format!("unit/{unit}")]);
            for test in hung.keys().map(String::as_str).chain(skipped.iter().copied()).chain([OUTDATED]) {
                command.arg("--skiptest").arg(test);
            }
            let output = command.output().expect("the suite runs: it needs tclsh");
            let (mut outcome, hanging) = Outcome::parse(&String::from_utf8_lossy(&output.stdout));
            match hanging {
                Some(test) if !hung.contains_key(&test) => {
                    hung.insert(test, format!("nothing happened for {patience_s} s"));
                }
                _ => {
                    outcome.failed.append(&mut hung);
                    return outcome;
                }
            }
        }
    }
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let Some(source) = arguments.next() else {
        println!("redis-suite SOURCE [UNIT ...], where SOURCE is the directory of Redis's source");
        return ExitCode::from(2);
    };
    let named: Vec<String> = arguments.collect();
    let units = if named.is_empty() { UNITS.split_whitespace().map(str::to_owned).collect() } else { named };
    let scratch = Scratch::new("redis-suite");
    let suite = Suite::copy(Path::new(&source), scratch.directory("suite"));
    let started = Cell::new(0);
    let directory = || {
        started.set(started.get() + 1);
        scratch.directory(&format!("server-{}", started.get()))
    };
    let redis = || alone(start_redis_like(&oracle(), &scratch, &directory(), &["--save", ""]));
    let one = || Dstore::on(&directory()).start(&scratch).unwrap_or_else(|refused| panic!("{refused:?}"));
    let [churns, follows] = ["CHURN", "FOLLOWER"].map(|name| std::env::var(name).is_ok_and(|value| value == "1"));
    let node = || if churns || follows { follower(churns) } else { alone(one()) };
    let patience_s = if churns || follows { PATIENCE_OF_CLUSTER_S } else { PATIENCE_S };
    let (mut all, mut passed) = (0, 0);
    for unit in units {
        let (theirs, ours) = (suite.run(&unit, &[], PATIENCE_S, redis), suite.run(&unit, &SPOILING, patience_s, node));
        assert!(!theirs.passed.is_empty(), "Redis has passed no test of {unit}: is the name right?");
        let missed: Vec<&String> = theirs.passed.difference(&ours.passed).collect();
        println!("{unit}: {} of {} pass", theirs.passed.len() - missed.len(), theirs.passed.len());
        for test in &missed {
            let said = ours.failed.get(*test).map_or("it did not run", String::as_str);
            println!("  {test}\n      {said}");
        }
        (all, passed) = (all + theirs.passed.len(), passed + theirs.passed.len() - missed.len());
    }
    println!("redis-suite: {passed} of {all} tests pass");
    if passed * 100 >= all * PASSED_MIN && all > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_suite_prints_is_understood() {
        let output = "[ok]: SORT (a) (3 ms)\n[ok]: again (0 ms)\n[err]: again in tests/unit/sort.tcl\nExpected '1'\n    (more)\n\
            [ignore]: no\nsock1 => (IN PROGRESS) waits\n\n    The End\n\n*** [err]: again in tests/unit/sort.tcl\n";
        let (outcome, hanging) = Outcome::parse(output);
        assert_eq!(outcome.passed, ["SORT (a)", "again"].map(str::to_owned).into());
        let said = "Expected '1'\n          (more)".to_owned();
        assert_eq!(outcome.failed, [("again (2)".to_owned(), said)].into());
        assert_eq!(hanging.as_deref(), Some("waits"));
    }
}
