//! redis-py and ioredis write with the wrappers in `examples/`: while nodes are killed and ranges split and merge, and through a
//! proxy that cuts their connections.
//!
//! `ONCE_KILLS=100` runs longer, and then also checks that the same clients double writes without the wrappers.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; counts are printed

use std::io::{BufRead, BufReader, Lines};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio};

use dstore_testkit::cluster::Plan;
use dstore_testkit::cutting_proxy::CuttingProxy;
use dstore_testkit::process::SMALL;
use dstore_testkit::python;
use dstore_testkit::ranges::Churn;
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;

use super::stock::script;

/// A kill doubles a write only now and then.
const KILLS_FOR_DOUBLES: u64 = 100;

/// A client process. It would retry for minutes if a test failed.
struct Writer {
    name: String,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Writer {
    /// Starts a script that has a client for each of `addresses`, and reads the results at `checked_at`.
    fn start(name: &str, mut script: Command, mode: &str, checked_at: SocketAddr, addresses: &[SocketAddr]) -> Writer {
        script.arg(mode).args([checked_at].iter().chain(addresses).map(|address| address.port().to_string()));
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut writer = Writer { name: format!("{name} {mode}"), child, lines };
        assert_eq!(writer.line(), "ready");
        writer
    }

    fn line(&mut self) -> String {
        self.lines.next().unwrap_or_else(|| panic!("{} has ended", self.name)).unwrap()
    }

    /// Stops the writes. Returns the numbers of doubled writes, of lost ones, and of errors.
    fn finish(&mut self) -> [u64; 3] {
        drop(self.child.stdin.take());
        let counts = Vec::from_iter(self.line().split(' ').map(|count| count.parse::<u64>().unwrap()));
        let [rounds, doubled, lost, errors] = counts[..] else { panic!("{}: {counts:?}", self.name) };
        println!("{}: {rounds} rounds, {doubled} doubled, {lost} lost, {errors} errors", self.name);
        assert!(self.child.wait().unwrap().success() && rounds > 0);
        [doubled, lost, errors]
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[test]
fn no_write_is_doubled_or_lost_with_the_wrappers() {
    let kills = std::env::var("ONCE_KILLS").map_or(6, |kills| kills.parse().unwrap());
    let modes = if kills >= KILLS_FOR_DOUBLES { &["once", "plain"][..] } else { &["once"] };
    let mut cluster = Plan::new("retries").flags(&SMALL).cuts("h,p").start();
    let nodes = cluster.addresses(cluster.nodes());
    let start = |(name, mode)| (mode, Writer::start(name, script(name), mode, nodes[0], &nodes));
    let writers =
        Vec::from_iter(modes.iter().flat_map(|mode| [("retries.py", *mode), ("retries.js", *mode)]).map(start));

    let (churn, mut random) = (Churn::start(&nodes, cluster.scratch()), Random(seed()));
    for _ in 0..kills {
        let node = random.below(3) as usize;
        cluster.kill(node);
        cluster.restart(node);
        churn.forget_changes();
        churn.wait_for_changes(3);
    }

    for (mode, mut writer) in writers {
        let counts = writer.finish();
        assert!(if mode == "once" { counts == [0; 3] } else { counts[0] > 0 }, "{}: {counts:?}", writer.name);
    }
}

/// Three clients write through the proxy. `ONCE_CUTS=1000` runs longer.
fn writes_once_through_cuts(name: &str, script: Command) {
    let cuts = std::env::var("ONCE_CUTS").map_or(50, |cuts| cuts.parse().unwrap());
    let cluster = Plan::new("cuts").nodes(1).flags(&SMALL).start();
    let proxy = CuttingProxy::start(cluster.address(0), seed()).unwrap();
    let mut writer = Writer::start(name, script, "once", cluster.address(0), &[proxy.address(); 3]);
    for cut in 1..=cuts {
        cluster.wait("a connection is cut", |_| (proxy.cuts() >= cut).then_some(()));
    }
    assert_eq!(writer.finish(), [0; 3], "{name}");
}

#[test]
fn each_version_of_redis_py_writes_once_through_cuts() {
    for package in ["redis==5.3.1", "redis==6.4.0", "redis==7.4.1", "redis==8.2.1"] {
        let mut script = script("retries.py");
        script.env("PYTHONPATH", python::other_version(package));
        writes_once_through_cuts(package, script);
    }
}

#[test]
fn each_version_of_ioredis_writes_once_through_cuts() {
    for package in ["ioredis5", "ioredis"] {
        let mut script = script("retries.js");
        script.env("IOREDIS", package);
        writes_once_through_cuts(package, script);
    }
}
