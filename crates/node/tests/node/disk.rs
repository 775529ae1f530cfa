//! What a cluster makes of disks that are full or stand still: three cores, driven by hand over a network without loss.

use std::time::Duration;

use dstore_node::{DiskStatus, NodeLimits, Now, Output, RangeStatus, SYSTEM_RANGE, Space, USER_RANGE};

use crate::driver::cluster::Cluster;
use crate::driver::{Driver, limits};

/// Three founders, and the leader of the user range.
fn start() -> (Cluster, u64) {
    start_with(limits())
}

fn start_with(limits: NodeLimits) -> (Cluster, u64) {
    let mut cluster = Cluster::with_limits(limits, &[], &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
    cluster.pass(300);
    assert!(cluster.leader(SYSTEM_RANGE).is_some());
    let leader = cluster.user_leader();
    (cluster, leader)
}

fn others(id: u64) -> [u64; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

impl Cluster {
    /// A request of a new client, and what it is answered without time passing.
    fn ask(&mut self, id: u64, line: &str) -> String {
        let client = self.connect(id);
        self.send(id, client, line);
        self.settle();
        self.take_replies(id).join(" | ")
    }

    fn set_space(&mut self, id: u64, space: Space) {
        let (now, bytes) = (self.now, [1 << 30, 100 << 20, 10 << 20][space as usize]);
        self.machine(id).node.set_space(now, space, bytes);
        self.settle();
    }

    fn disk(&self, id: u64) -> DiskStatus {
        self.machines[&id].node.status().unwrap().disk
    }

    fn range(&self, id: u64) -> RangeStatus {
        self.machines[&id].node.status().unwrap().user_range().unwrap().clone()
    }

    fn user_leader(&self) -> u64 {
        self.leader(USER_RANGE).unwrap()
    }
}

#[test]
fn a_leader_whose_disk_stands_still_goes_on_and_hands_over_once() {
    let (mut cluster, first) = start();
    let term = cluster.range(first).term;
    cluster.machine(first).disk_stands_still = true;
    assert_eq!(cluster.ask(first, "SET k 1"), "+OK", "the disks of the followers are a majority");
    cluster.pass(60);
    let second = cluster.user_leader();
    assert_ne!(second, first);
    assert!(cluster.disk(first).stalled && !cluster.disk(second).stalled);
    assert_eq!(cluster.ask(second, "GET k"), "$1 1");
    assert_eq!(cluster.ask(second, "SET k 2"), "+OK");
    cluster.pass(500);
    assert_eq!(
        (cluster.user_leader(), cluster.range(second).term),
        (second, term + 1),
        "leadership moves once, and nobody else stands"
    );

    cluster.machine(first).disk_stands_still = false;
    cluster.pass(200);
    assert!(!cluster.disk(first).stalled);
    assert_eq!(
        (cluster.user_leader(), cluster.range(first).term, cluster.range(first).applied),
        (second, term + 1, cluster.range(second).applied)
    );
}

#[test]
fn a_follower_whose_disk_stands_still_changes_nothing_and_is_not_chosen() {
    let (mut cluster, first) = start();
    let [slow, well] = others(first);
    let term = cluster.range(first).term;
    cluster.machine(slow).disk_stands_still = true;
    for _ in 0..10 {
        assert_eq!(cluster.ask(first, "INCR n")[..1], *":");
        cluster.pass(10);
    }
    assert_eq!((cluster.user_leader(), cluster.range(first).term), (first, term));
    // Nor does it stand when it hears of no leader, which by itself would be its right.
    cluster.set_space(first, Space::Low);
    cluster.pass(50);
    assert_eq!(cluster.user_leader(), well, "the one whose disk moves");
    [first, well].into_iter().for_each(|id| cluster.machine(id).away = true);
    cluster.pass(500);
    assert_eq!(cluster.range(slow).role, "follower");
}

#[test]
fn disks_that_all_stand_still_move_no_leadership() {
    let (mut cluster, first) = start();
    let term = cluster.range(first).term;
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = true);
    assert_eq!(cluster.ask(first, "SET k 1"), "");
    cluster.pass(200);
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = false);
    cluster.pass(10);
    assert_eq!(cluster.take_replies(first), ["+OK"]);
    assert_eq!((cluster.user_leader(), cluster.range(first).term), (first, term));
}

#[test]
fn a_leader_with_little_room_hands_over_and_growth_goes_on() {
    let (mut cluster, first) = start();
    cluster.set_space(first, Space::Low);
    assert_eq!(cluster.ask(first, "SET k 1"), "+OK", "nobody is refused while a successor is looked for");
    cluster.pass(50);
    let second = cluster.user_leader();
    assert_ne!(second, first);
    assert_eq!(cluster.ask(second, "SET k 2"), "+OK");
    assert_eq!(cluster.disk(second).refuses, None);
    cluster.pass(2000);
    assert_eq!(cluster.user_leader(), second);
    assert_eq!(
        cluster.range(first).applied,
        cluster.range(second).applied,
        "a follower takes entries as long as it has some room"
    );
}

#[test]
fn a_majority_with_little_room_refuses_growth_by_name_until_one_has_room_again() {
    let (mut cluster, first) = start();
    let others = others(first);
    cluster.ask(first, "SET k 1");
    others.iter().for_each(|id| cluster.set_space(*id, Space::Low));
    cluster.pass(10);
    assert_eq!(cluster.user_leader(), first, "its own disk is well");
    let refused = cluster.ask(first, "SET k 2");
    assert!(refused.starts_with("-OOM command not allowed when the disks of nodes 000000000000000"), "{refused}");
    for id in others {
        assert!(refused.contains(&format!("{id:016x}")), "{refused}");
    }
    assert!(!refused.contains(&format!("{first:016x}")), "{refused}");
    assert_eq!(cluster.ask(first, "GET k"), "$1 1");
    assert_eq!(cluster.ask(first, "DEL k"), ":1");
    cluster.set_space(others[0], Space::Ample);
    cluster.pass(10);
    assert_eq!(cluster.ask(first, "SET k 3"), "+OK");
}

#[test]
fn with_all_disks_full_there_is_still_a_way_to_empty_them() {
    let (mut cluster, first) = start();
    for n in 0..5 {
        cluster.ask(first, &format!("SET k{n} v"));
    }
    (1..=3).for_each(|id| cluster.set_space(id, Space::Critical));
    cluster.pass(300);
    let leader = cluster.user_leader();
    assert_eq!(leader, first, "nobody is better");
    assert!(cluster.ask(first, "SET k0 w").starts_with("-OOM "));
    assert!(cluster.ask(first, "EXPIRE k0 100").starts_with("-OOM "), "it would write the record anew");
    assert_eq!(cluster.ask(first, "DEL k0"), ":1");
    assert_eq!(cluster.ask(first, "GETDEL k1"), "$1 v");
    assert_eq!(cluster.ask(first, "FLUSHALL"), "+OK");
    (1..=3).for_each(|id| cluster.set_space(id, Space::Ample));
    cluster.pass(50);
    assert_eq!(cluster.ask(first, "SET k0 w"), "+OK");
}

#[test]
fn a_follower_without_room_takes_nothing_that_grows_and_catches_up_when_it_has_room() {
    let (mut cluster, first) = start();
    let [full, well] = others(first);
    cluster.set_space(full, Space::Critical);
    cluster.pass(10);
    let before = cluster.range(full).applied;
    for n in 0..20 {
        assert_eq!(cluster.ask(first, &format!("SET k{n} v")), "+OK", "two disks are a majority");
        cluster.pass(5);
    }
    assert_eq!((cluster.user_leader(), cluster.range(well).applied), (first, cluster.range(first).applied));
    assert_eq!(cluster.range(full).applied, before);
    cluster.set_space(full, Space::Ample);
    cluster.pass(100);
    assert_eq!(cluster.range(full).applied, cluster.range(first).applied);
}

#[test]
fn one_node_without_room_and_one_away_refuse_growth_before_the_last_disk_is_full() {
    let (mut cluster, first) = start();
    let [short, away] = others(first);
    cluster.machine(away).away = true;
    cluster.pass(100);
    cluster.set_space(short, Space::Low);
    cluster.pass(500);
    assert_eq!(cluster.ask(first, "SET k v"), "+OK", "one that restarts is no reason");
    cluster.pass(1000);
    assert!(cluster.ask(first, "SET k v").starts_with("-OOM "));
    cluster.back(away);
    cluster.pass(300);
    let leader = cluster.user_leader();
    assert_eq!(cluster.ask(leader, "SET k v"), "+OK");
}

#[test]
fn a_node_alone_refuses_growth_and_transactions_that_grow_as_redis_does() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "SET k v");
    driver.settle(client, "SET gone v PX 50");
    driver.request(client, "MULTI");
    driver.request(client, "SET k w");
    driver.node.set_space(driver.now, Space::Low, 1 << 20);
    driver.pass(100);
    driver.sync_all();
    driver.replies(client);
    let oom = "OOM command not allowed when the disk of node 0000000000000007 is nearly full; make room there, or delete keys";
    let aborted = format!("-EXECABORT Transaction discarded because of: {oom}");
    assert_eq!(driver.settle(client, "EXEC"), aborted, "it was queued before");
    driver.settle(client, "MULTI");
    assert_eq!(driver.settle(client, "SET k w"), format!("-{oom}"));
    assert_eq!(driver.settle(client, "DEL k"), "+QUEUED");
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    assert_eq!(driver.settle(client, "EXEC"), aborted);
    assert_eq!(driver.settle(client, "SET k w"), format!("-{oom}"));
    assert_eq!(driver.settle(client, "GET k"), "$1 v");
    for line in ["MULTI", "DEL k", "GET k"] {
        driver.settle(client, line);
    }
    assert_eq!(driver.settle(client, "EXEC"), "*2 :1 $-1");
    driver.pass(300);
    driver.sync_all();
    assert_eq!(driver.settle(client, "DBSIZE"), ":0", "what has expired is swept");
    let info = driver.settle(client, "INFO persistence");
    assert!(info.contains("dstore_disk_space:low") && info.contains("dstore_growth_refused:1"), "{info}");
    driver.node.set_space(driver.now, Space::Ample, 1 << 30);
    driver.pass(100);
    assert_eq!(driver.settle(client, "SET k w"), "+OK");
}

#[test]
fn a_node_alone_waits_for_its_disk_and_says_so() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "SET k v");
    driver.pass(100);
    assert!(!driver.node.status().unwrap().disk.stalled);
    driver.call(client, "SET k w");
    driver.pass(400);
    driver.pass(50);
    assert!(driver.node.status().unwrap().disk.stalled, "the write was never durable");
    driver.sync_all();
    assert_eq!(driver.replies(client), "+OK");
    driver.pass(1100);
    driver.pass(50);
    assert!(!driver.node.status().unwrap().disk.stalled);
}

#[test]
fn writes_may_take_longer_while_a_large_one_is_among_them() {
    // The limit is 300 ms, and 75 more for 3 MiB.
    for (ms, is_stalled) in [(310, false), (380, true)] {
        let mut driver = Driver::new();
        let (small, large) = (driver.connect(), driver.connect());
        driver.settle(small, "SET k v");
        driver.call(small, "SET k w");
        driver.request_args(large, vec!["SET".into(), "large".into(), vec![b'x'; 3 << 20].into()]);
        driver.end_turn();
        driver.pass(ms);
        // A write must be overdue at two checks in a row.
        driver.pass(50);
        assert_eq!(driver.node.status().unwrap().disk.stalled, is_stalled, "after {ms} ms");
    }
}

/// Cuts the leader off, lets `sign` happen while its monotonic clock stands still, and returns its answer to a read.
fn read_after(sign: impl FnOnce(&mut Cluster, u64)) -> String {
    let (mut cluster, leader) = start_with(NodeLimits { lease_reads: true, ..limits() });
    assert_eq!(cluster.ask(leader, "SET k v"), "+OK");
    others(leader).into_iter().for_each(|id| cluster.machine(id).away = true);
    sign(&mut cluster, leader);
    cluster.ask(leader, "GET k")
}

#[test]
fn a_leader_drops_its_lease_when_its_date_or_a_peer_shows_a_pause() {
    assert_eq!(read_after(|_, _| {}), "$1 v");
    assert_eq!(read_after(|cluster, _| cluster.now.wall_us += 1_000_000), "");
    let report_from_later = |cluster: &mut Cluster, leader| {
        let (paused_at, peer) = (cluster.now, others(leader)[0]);
        let later = Now { wall_us: paused_at.wall_us + 500_000, mono: paused_at.mono + Duration::from_millis(500) };
        let mut node = cluster.machines.remove(&peer).unwrap().node;
        node.set_space(later, Space::Low, 100 << 20);
        let report = std::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
            Output::Send { to, method, body } if to.0 == leader => Some((method, body)),
            _ => None,
        });
        cluster.say(peer, leader, report.unwrap());
    };
    assert_eq!(read_after(report_from_later), "");
}

#[test]
fn writes_slow_down_to_the_rate_of_an_engine_that_is_behind_and_none_waits_long() {
    let mut driver = Driver::with_limits(NodeLimits { write_buffer_records_max: 1_000, ..limits() });
    let (client, value) = (driver.connect(), "v".repeat(10_000));
    // The milliseconds that each write of 10 MB in all has waited.
    let mut waits_at = |rate| {
        driver.engine.set_write_rate_max(rate);
        let wait_of = |number| {
            let (mut reply, mut ms) = (driver.settle(client, &format!("SET {number} {value}")), 0);
            while reply.is_empty() {
                driver.pass(10);
                driver.sync_all();
                (reply, ms) = (driver.replies(client), ms + 10);
            }
            assert_eq!(reply, "+OK");
            ms
        };
        Vec::<u64>::from_iter((0..1_000).map(wait_of))
    };
    let waits = waits_at(Some(1_000_000));
    let (all, longest) = (waits[500..].iter().sum::<u64>(), waits[500..].iter().max().copied());
    assert!((4_500..6_000).contains(&all) && longest <= Some(100), "{all} ms in all, {longest:?} at once");
    assert!(waits.iter().all(|ms| *ms <= 600));
    assert_eq!(waits_at(None)[100..], [0; 900]);
}
