//! redis-py and ioredis write with the wrappers in `examples/`, while nodes are killed and ranges split and merge.
//!
//! `ONCE_KILLS=100` runs longer, and then also checks that the same clients double writes without the wrappers.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; counts are printed

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use dstore_testkit::cluster::Plan;
use dstore_testkit::process::SMALL;
use dstore_testkit::ranges::Churn;
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;

use super::stock::script;

/// A kill doubles a write only now and then.
const KILLS_FOR_DOUBLES: u64 = 100;

/// A client process. It would retry for minutes if a test failed.
struct Writer(Child);

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn no_write_is_doubled_or_lost_with_the_wrappers() {
    let kills = std::env::var("ONCE_KILLS").map_or(6, |kills| kills.parse().unwrap());
    let modes = if kills >= KILLS_FOR_DOUBLES { &["once", "plain"][..] } else { &["once"] };
    let mut cluster = Plan::new("retries").flags(&SMALL).cuts("h,p").start();
    let nodes = cluster.addresses(cluster.nodes());
    let start = |(name, mode)| {
        let mut command = script(name);
        command.arg(mode).args(nodes.iter().map(|node| node.port().to_string()));
        let mut child = Writer(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "ready");
        (name, mode, child, lines)
    };
    let clients =
        Vec::from_iter(modes.iter().flat_map(|mode| [("retries.py", *mode), ("retries.js", *mode)]).map(start));

    let (churn, mut random) = (Churn::start(&nodes, cluster.scratch()), Random(seed()));
    for _ in 0..kills {
        let node = random.below(3) as usize;
        cluster.kill(node);
        cluster.restart(node);
        churn.forget_changes();
        churn.wait_for_changes(3);
    }

    for (name, mode, mut child, mut lines) in clients {
        drop(child.0.stdin.take());
        let counts = Vec::from_iter(lines.next().unwrap().split(' ').map(|count| count.parse::<u64>().unwrap()));
        let [rounds, doubled, lost, errors] = counts[..] else { panic!("{name}: {counts:?}") };
        println!("{name} {mode}, {kills} kills: {rounds} rounds, {doubled} doubled, {lost} lost, {errors} errors");
        assert!(child.0.wait().unwrap().success() && rounds > 0);
        if mode == "once" {
            assert_eq!([doubled, lost, errors], [0; 3], "{name}");
        } else {
            assert!(doubled > 0, "{name}");
        }
    }
}
