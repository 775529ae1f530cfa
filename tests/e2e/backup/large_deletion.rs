//! One DEL of many keys in six ranges, while a leader or its coordinator is killed. A reader, a restore and an undo each see all of it or none.
//!
//! `DELETION_KEYS` and `DELETION_KILLS` set the size of the test.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; each round is printed

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, STEADY, run, run_to_end, until};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;

use crate::backup::ranges::{Following, back_up, next_point, path, query, restore};
use crate::backup::{FILES, dstore, follow, next_millisecond};
use crate::cluster::ranges::Closing;

fn setting(name: &str, otherwise: usize) -> usize {
    std::env::var(name).map_or(otherwise, |text| text.parse().unwrap())
}

/// How many of the keys exist; none if the node cannot tell.
fn count(address: SocketAddr, keys: &[String]) -> Option<usize> {
    redis::cmd("EXISTS").arg(keys).query(&mut connect(address)).ok()
}

/// Whether the keys exist. Fails if only some do.
fn are_there(address: SocketAddr, keys: &[String]) -> bool {
    let found = until("the keys are counted", || count(address, keys));
    assert!([0, keys.len()].contains(&found), "{found} of {} keys", keys.len());
    found > 0
}

/// Sends the DEL to `coordinator`, and kills a node after some time. Returns whether the DEL was acknowledged, and a time just after the kill.
fn delete(
    cluster: &mut Cluster,
    keys: &[String],
    coordinator: usize,
    kill: Option<(usize, Duration)>,
) -> (bool, String) {
    let witness = cluster.address(kill.map_or(0, |(node, _)| (node + 1) % 3));
    let (mut connection, is_over) = (connect(cluster.address(coordinator)), AtomicBool::new(false));
    // A DEL that its client has given up on could commit later, while the keys are being counted.
    connection.set_read_timeout(Some(10 * PATIENCE)).unwrap();
    let sample = Vec::from_iter(keys.iter().step_by(101).cloned());
    thread::scope(|scope| {
        let _closing = Closing(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let found = count(witness, &sample).unwrap_or(0);
                assert!([0, sample.len()].contains(&found), "a reader sees {found} of {} keys", sample.len());
                thread::sleep(Duration::from_millis(20));
            }
        });
        let deletion = scope.spawn(move || redis::cmd("DEL").arg(keys).query::<usize>(&mut connection));
        if let Some((node, delay)) = kill {
            thread::sleep(delay);
            cluster.kill(node);
            cluster.restart(node);
        }
        let (time, reply) = (next_millisecond(&mut connect(witness)), deletion.join().unwrap());
        println!("through node {coordinator}, with a kill of {kill:?}: {reply:?}");
        match &reply {
            Ok(deleted) => assert_eq!(*deleted, keys.len()),
            Err(error) => assert!(error.code() != Some("ERR") && !error.is_timeout(), "{error}"),
        }
        // The outcome is certain once the keys can be locked again.
        until("the keys are free", || redis::cmd("PERSIST").arg(&keys[0]).exec(&mut connect(witness)).ok());
        (reply.is_ok(), time)
    })
}

#[test]
fn a_large_deletion_is_all_or_nothing_whichever_node_is_killed() {
    let (size, kills) = (setting("DELETION_KEYS", 30_000), setting("DELETION_KILLS", 2));
    let keys = Vec::from_iter((0..size).map(|number| format!("{}:{number}", number % 6)));
    let plan = Plan::new("large-deletion").flags(&FILES).flags(&STEADY);
    let mut cluster = plan.cuts("1,2,3,4,5").start();
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    let nodes = Vec::from_iter(cluster.addresses(cluster.nodes()).iter().map(ToString::to_string)).join(",");
    for some in keys.chunks(500) {
        let pairs = Vec::from_iter(some.iter().map(|key| (key, 1)));
        until("the keys are set", || redis::cmd("MSET").arg(&pairs).exec(&mut connect(address)).ok());
    }
    query::<()>(address, &["SET", "a-ttl", ""]);
    let _following = Following(follow(&backups, &nodes));
    let (mut random, mut undisturbed) = (Random(seed()), None::<Duration>);
    for _ in 0..=kills {
        let (before, began) = (next_point(&cluster), Instant::now());
        let kill = undisturbed.map(|time| (random.below(3) as usize, time * random.below(100) as u32 / 100));
        let (is_acknowledged, meanwhile) = delete(&mut cluster, &keys, random.below(3) as usize, kill);
        assert!(is_acknowledged || kill.is_some());
        undisturbed.get_or_insert(began.elapsed());
        let after = next_point(&cluster);
        let remain = are_there(address, &keys);
        assert!(!(is_acknowledged && remain), "an acknowledged DEL is lost");

        let restored = |time: &str| are_there(restore(&cluster, &["--to", time]).address(), &keys);
        assert!(restored(&meanwhile) || !remain);
        assert_eq!(restored(&after), remain);
        let undo = |time: &str| dstore(&["undo", &backups, "--to", time, "--connect", &nodes, "--match", "[0-5]:*"]);
        let undone = run_to_end(&mut undo(&meanwhile), b"");
        if !undone.status.success() {
            refused(&undone, "No such key existed");
        }
        assert_eq!(are_there(address, &keys), undone.status.success() || remain);
        run(&mut undo(&before), b"");
        assert!(are_there(address, &keys));
        // The next replay need not go through this round.
        back_up(&cluster);
    }
    println!("{}", cluster.check());
}
