//! Documents move between two tags, in MULTIs across ranges that split and merge. Every search and every restored backup counts the same.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use dstore_e2e::connect;
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::{run, until};
use dstore_testkit::ranges::Churn;
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;
use redis::Connection;

use crate::backup::ranges::{Following, PATIENT, back_up, next_point, path, query, restore};
use crate::backup::{FILES, dstore, follow, next_millisecond};
use crate::cluster::ranges::Closing;

/// One document of each pair is red, and the other blue.
const PAIRS: u64 = 30;

pub(crate) const CREATE: [&str; 5] = ["FT.CREATE", "colors", "SCHEMA", "color", "TAG"];

fn paint(connection: &mut Connection, pair: u64, [red, blue]: [&str; 2]) {
    let mut block = redis::pipe();
    block.atomic().hset(format!("{red}:{pair}"), "color", "red").hset(format!("{blue}:{pair}"), "color", "blue");
    block.exec(connection).unwrap();
}

pub(crate) fn create_documents(address: SocketAddr) {
    let mut connection = connect(address);
    (0..PAIRS).for_each(|pair| paint(&mut connection, pair, ["a", "q"]));
}

fn assert_totals(connection: &mut Connection) {
    for tag in ["@color:{red}", "@color:{blue}"] {
        let found: Vec<u64> =
            redis::cmd("FT.SEARCH").arg(&["colors", tag, "LIMIT", "0", "0"]).query(connection).unwrap();
        assert_eq!(found, [PAIRS], "{tag}");
    }
}

/// Searches until all documents are in segments, and then has the index compared with them.
pub(crate) fn assert_is_built(address: SocketAddr) {
    let (mut connection, documents) = (connect(address), format!("name=colors,documents={},", 2 * PAIRS));
    until("the index is built", || {
        let info: String = query(address, &["INFO", "search"]);
        assert_totals(&mut connection);
        (info.contains(&documents) && info.contains("backlog=0,filling=0")).then_some(())
    });
    let said = run(&mut dstore(&["cluster", "check", "--connect", &address.to_string()]), b"");
    assert!(said.contains("the indexes agree with their documents"), "{said}");
}

/// With `has_cuts`, the ranges also split and merge.
fn move_documents_and_restore(plan: Plan, has_cuts: bool) {
    let mut cluster = plan.flags(&FILES).flags(&PATIENT).start();
    let (address, addresses) = (cluster.address(0), cluster.addresses(cluster.nodes()));
    create_documents(address);
    query::<()>(address, &CREATE);
    assert_is_built(address);
    let following = Following(follow(&path(&cluster, "backups"), &address.to_string()));
    let churn = has_cuts.then(|| Churn::start(&addresses, cluster.scratch()));
    let (moves, is_over, mut states) = (&AtomicU64::new(0), &AtomicBool::new(false), Vec::new());
    thread::scope(|scope| {
        let _closing = Closing(is_over);
        for (client, address) in (0..).zip(addresses) {
            let (mut connection, mut random) = (connect(address), Random(seed() + client));
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    let sides = if random.below(2) == 0 { ["a", "q"] } else { ["q", "a"] };
                    paint(&mut connection, random.below(PAIRS), sides);
                    assert_totals(&mut connection);
                    moves.fetch_add(1, Relaxed);
                }
            });
        }
        for _ in 0..2 {
            let goal = moves.load(Relaxed) + 100;
            until("more moves", || (moves.load(Relaxed) >= goal).then_some(()));
            if let Some(churn) = &churn {
                churn.wait_for_changes(4);
            }
            let time = if has_cuts { next_point(&cluster) } else { next_millisecond(&mut connect(address)) };
            states.extend([("--to", time), ("--at", back_up(&cluster))]);
        }
    });
    following.stop();
    drop(churn);
    assert_is_built(address);
    cluster.kill_all();
    for (flag, state) in &states {
        assert_is_built(restore(&cluster, &[flag, state]).address());
    }
}

#[test]
fn every_search_and_every_restored_state_of_several_ranges_has_the_same_totals() {
    move_documents_and_restore(Plan::new("indexes-ranges").cuts("h,p"), true);
}

#[test]
fn every_search_and_every_restored_state_of_one_range_has_the_same_totals() {
    move_documents_and_restore(Plan::new("indexes-one-range"), false);
}
