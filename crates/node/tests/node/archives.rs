//! The lease on the backups, BGSAVE, and the logs that nodes keep for an archive.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_node::{
    Administer, BackupStatus, Move, NodeLimits, Policy, RAFT_METHOD, Remove, SYSTEM_RANGE, Space, USER_RANGE,
};
use dstore_storage::{Log, RangeId};
use dstore_wire::RaftBody;
use prost::Message as _;

use crate::driver::cluster::Cluster;
use crate::driver::limits;
use crate::driver::log_host::LOG_BYTES_PER_ENTRY;

const NODES: [(u64, &str); 3] = [(1, "one:1"), (2, "two:1"), (3, "three:1")];

/// Three founders whose `backup_to` is `/b`. The planner is paused.
fn start(limits: NodeLimits, cuts: &[&str]) -> Cluster {
    let policy = Policy { is_paused: true, ..Policy::default() };
    let mut cluster = Cluster::with_limits(NodeLimits { backup_to: Some("/b".into()), policy, ..limits }, cuts, &NODES);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    cluster
}

/// The same with the ranges 1 and 3, and a node 4 that has neither of them, and no `backup_to`.
fn four_nodes() -> Cluster {
    let mut cluster = start(limits(), &["h"]);
    cluster.limits.backup_to = None;
    cluster.join(4, "four:1");
    cluster.back(4);
    cluster.pass(400);
    cluster
}

/// Sends a request until its reply is not pending.
fn ask(cluster: &mut Cluster, node: u64, line: &str) -> String {
    let client = cluster.connect(node);
    for _ in 0..500 {
        let reply = cluster.request(node, client, line);
        if !reply.starts_with("*1 ") && !reply.starts_with("-NOQUORUM") {
            return reply;
        }
        cluster.pass(1);
    }
    panic!("{line} stays pending");
}

/// Hands the system range to a node, and lets so many steps pass.
fn lead_for(cluster: &mut Cluster, to: u64, steps: u64) {
    cluster.hand_over(cluster.leader(SYSTEM_RANGE).unwrap(), to);
    cluster.pass(steps);
    assert_eq!(cluster.leader(SYSTEM_RANGE), Some(to));
}

fn write(cluster: &mut Cluster, key: &str, count: usize) {
    (0..count).for_each(|_| assert!(ask(cluster, 2, &format!("INCR {key}")).starts_with(':')));
}

/// Reports the present state of all ranges as archived. Returns their indexes.
fn keep(cluster: &mut Cluster, target: &str) -> BTreeMap<RangeId, u64> {
    let replicas = cluster.machines.values().flat_map(|machine| machine.node.status().unwrap().ranges);
    let led = Vec::from_iter(replicas.filter(|replica| replica.is_serving && replica.range != SYSTEM_RANGE));
    let position = String::from_iter(led.iter().map(|it| format!(" {} {} {}", it.range.0, it.applied, it.term)));
    assert!(ask(cluster, 2, &format!("KV.BACKUP KEEP {target}{position}")).starts_with('$'));
    led.iter().map(|replica| (replica.range, replica.applied)).collect()
}

/// Lets all nodes cut their logs as far as they may.
fn cut_logs(cluster: &mut Cluster) {
    for _ in 0..4 {
        Vec::from_iter(cluster.machines.keys().copied()).into_iter().for_each(|node| cluster.flush_all(node));
        cluster.pass(110);
    }
}

fn begins(cluster: &Cluster, range: RangeId) -> [u64; 3] {
    [1, 2, 3].map(|node| cluster.log_begin(node, range))
}

fn has_log(cluster: &Cluster, node: u64, range: RangeId) -> bool {
    cluster.machines[&node].log.status(range).is_some()
}

fn backups(cluster: &Cluster, node: u64) -> BackupStatus {
    cluster.machines[&node].node.status().unwrap().backups
}

fn given_up(cluster: &Cluster, node: u64) -> Vec<&'static str> {
    backups(cluster, node).archives.iter().map(|archive| archive.given_up.map_or("", |it| it.why)).collect()
}

#[test]
fn one_node_holds_the_lease_until_it_releases_it_or_falls_silent() {
    let cluster = &mut four_nodes();
    let lease = |cluster: &mut Cluster, node| ask(cluster, node, "KV.BACKUP LEASE /b");
    assert_eq!(lease(cluster, 4), "*3 $1 0 $1 0 $1 0", "it has no backup_to");
    assert_eq!(ask(cluster, 1, "KV.BACKUP LEASE /elsewhere"), "*3 $1 0 $1 0 $1 0");
    for _ in 0..3 {
        assert_eq!([lease(cluster, 2), lease(cluster, 3)], ["*3 $1 1 $1 2 $1 0", "*3 $1 0 $1 2 $1 0"]);
        cluster.pass(600);
    }
    ask(cluster, 3, "KV.BACKUP RELEASE /b");
    assert_eq!(lease(cluster, 3), "*3 $1 0 $1 2 $1 0", "only the holder releases it");
    ask(cluster, 2, "KV.BACKUP RELEASE /b");
    assert_eq!(lease(cluster, 3), "*3 $1 1 $1 3 $1 0");
    assert!(ask(cluster, 4, "INFO persistence").contains("dstore_backup_to:/b"));

    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    let other = if leader == 1 { 2 } else { 1 };
    cluster.machine(leader).away = true;
    cluster.pass(500);
    assert_eq!(lease(cluster, other), "*3 $1 0 $1 3 $1 0", "a new leader honours the lease");
    cluster.pass(1000);
    assert_eq!(lease(cluster, other), format!("*3 $1 1 $1 {other} $1 0"));
}

#[test]
fn the_lease_of_a_silent_node_ends_although_leaders_change_more_often_than_it_lasts() {
    let cluster = &mut start(limits(), &[]);
    assert_eq!(ask(cluster, 3, "KV.BACKUP LEASE /b"), "*3 $1 1 $1 3 $1 0");
    [1, 2].repeat(4).into_iter().for_each(|node| lead_for(cluster, node, 600));
    assert_eq!(ask(cluster, 2, "KV.BACKUP LEASE /b"), "*3 $1 1 $1 2 $1 0");
}

#[test]
fn a_silence_of_long_ago_ends_no_lease() {
    let cluster = &mut start(limits(), &[]);
    let renew = |cluster: &mut Cluster| assert_eq!(ask(cluster, 3, "KV.BACKUP LEASE /b"), "*3 $1 1 $1 3 $1 0");
    lead_for(cluster, 1, 100);
    renew(cluster);
    cluster.pass(800);
    lead_for(cluster, 2, 100);
    for _ in 0..13 {
        renew(cluster);
        cluster.pass(500);
    }
    renew(cluster);
    lead_for(cluster, 1, 500);
    assert_eq!(ask(cluster, 2, "KV.BACKUP LEASE /b"), "*3 $1 0 $1 3 $1 0");
}

#[test]
fn bgsave_asks_the_holder_for_a_backup_and_lastsave_follows_it() {
    let cluster = &mut four_nodes();
    assert!(ask(cluster, 4, "BGSAVE").contains("set backup_to"));
    ask(cluster, 1, "KV.BACKUP LEASE /b");
    assert_eq!([ask(cluster, 4, "LASTSAVE"), ask(cluster, 4, "BGSAVE NOW")], [":0", "-ERR syntax error"]);
    for node in 1..=4 {
        let at_ms = cluster.now.wall_ms();
        assert_eq!(ask(cluster, node, "BGSAVE SCHEDULE"), "+Background saving started");
        assert!(ask(cluster, 1, "KV.BACKUP LEASE /b").ends_with(&format!(" {at_ms}")));
        cluster.pass(10);
    }
    ask(cluster, 1, "KV.BACKUP STATE /b 0 no\r\nroom");
    let info = ask(cluster, 3, "INFO persistence");
    for line in ["rdb_bgsave_in_progress:1", "rdb_last_bgsave_status:err", "dstore_archive0_failure:no  room"] {
        assert!(info.contains(line), "{line}: {info}");
    }
    let at_ms = cluster.now.wall_ms();
    ask(cluster, 1, &format!("KV.BACKUP STORED {at_ms} 0"));
    ask(cluster, 1, &format!("KV.BACKUP STATE /b {at_ms}"));
    cluster.pass(300);
    assert_eq!(ask(cluster, 4, "LASTSAVE"), format!(":{}", at_ms / 1000));
    let info = ask(cluster, 3, "INFO persistence");
    let (saved, earliest) = (format!("rdb_last_save_time:{}", at_ms / 1000), format!("0_earliest_ms:{at_ms}"));
    for line in ["rdb_bgsave_in_progress:0", "rdb_last_bgsave_status:ok", &saved, &earliest] {
        assert!(info.contains(line), "{line}: {info}");
    }

    ask(cluster, 1, "KV.BACKUP RELEASE /b");
    assert!(ask(cluster, 4, "BGSAVE").starts_with("-ERR no node runs the backups into /b"));
    // Without a quorum, a new connection would be refused before its command is tried.
    let client = cluster.connect(3);
    cluster.request(3, client, "LASTSAVE");
    (1..=2).for_each(|node| cluster.machine(node).away = true);
    assert!(cluster.request(3, client, "BGSAVE").starts_with("-UNCERTAIN"));
}

#[test]
fn malformed_requests_and_too_many_archives_are_refused() {
    let cluster = &mut start(limits(), &[]);
    for (line, error) in [
        ("KEEP /a 1 5", "syntax error"),
        ("KEEP /a 1 5 x", "not an integer"),
        ("KEEP /a 1 5 1 1 6 1", "each range once"),
        ("KEEP a\nb 1 5 1", "one line"),
        (&format!("LEASE {}", "a".repeat(1025)), "one line"),
        ("LEASE", "syntax error"),
        (&format!("KEEP /a{}", String::from_iter((1..2000).map(|range| format!(" {range} 1 1")))), "far more ranges"),
        ("STATE /a", "syntax error"),
    ] {
        let reply = ask(cluster, 1, &format!("KV.BACKUP {line}"));
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{line}: {reply}");
    }
    (0..4).for_each(|number| drop(keep(cluster, &format!("/other{number}"))));
    assert!(ask(cluster, 1, "KV.BACKUP KEEP /fifth 1 5 1").contains("4 archives already"));
    assert!(ask(cluster, 1, "KV.BACKUP LEASE /b").starts_with("*3 $1 1"), "the nodes' own archive finds room");
}

#[test]
fn logs_are_cut_only_up_to_the_oldest_position() {
    let cluster = &mut start(limits(), &[]);
    let first = keep(cluster, "/a")[&USER_RANGE];
    write(cluster, "a", 10);
    let second = keep(cluster, "/b")[&USER_RANGE];
    write(cluster, "a", 10);
    cut_logs(cluster);
    assert_eq!(begins(cluster, USER_RANGE), [first; 3]);
    assert!(backups(cluster, 1).log.is_some_and(|log| log.entries >= 20));
    assert!(ask(cluster, 3, &format!("KV.BACKUP ENTRIES 1 {first}")).starts_with('$'));

    let third = keep(cluster, "/a")[&USER_RANGE];
    cluster.pass(20);
    assert_eq!(begins(cluster, USER_RANGE), [second; 3]);
    ask(cluster, 1, "KV.BACKUP KEEP /b");
    cluster.pass(20);
    assert_eq!(begins(cluster, USER_RANGE), [third; 3]);
}

#[test]
fn a_position_holds_after_all_nodes_lose_power_even_while_the_system_range_is_down() {
    let cluster = &mut start(limits(), &[]);
    cut_logs(cluster);
    write(cluster, "a", 3);
    let kept = keep(cluster, "/b")[&USER_RANGE];
    cluster.withholds =
        |_, _, method, body| method == RAFT_METHOD && RaftBody::decode(body).unwrap().range == SYSTEM_RANGE.0;
    NODES.into_iter().for_each(|(node, address)| cluster.restart(node, address, true));
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(500);
    assert!((1..=3).any(|node| backups(cluster, node).archives.is_empty()), "some node's data has lost the position");
    write(cluster, "a", 10);
    cut_logs(cluster);
    assert_eq!((cluster.leader(SYSTEM_RANGE), begins(cluster, USER_RANGE)), (None, [kept; 3]));
}

#[test]
fn a_position_is_given_up_at_the_quota_and_holds_again_when_it_advances() {
    let by_bytes = NodeLimits { archive_log_bytes_max: 40 * LOG_BYTES_PER_ENTRY, ..limits() };
    let by_memory = NodeLimits { cache_bytes_max: 40 * 3 * 64, ..limits() };
    for (limits, why) in [(by_bytes, "archive_log_bytes_max"), (by_memory, "memory_bytes_max")] {
        let cluster = &mut start(limits, &[]);
        let kept = keep(cluster, "/b")[&USER_RANGE];
        write(cluster, "a", 10);
        cut_logs(cluster);
        assert_eq!((begins(cluster, USER_RANGE), given_up(cluster, 1)), ([kept; 3], vec![""]));

        write(cluster, "a", 50);
        let other = keep(cluster, "/other")[&USER_RANGE];
        write(cluster, "a", 5);
        cut_logs(cluster);
        assert_eq!(begins(cluster, USER_RANGE), [other; 3], "the archive that keeps up stays");
        assert!(matches!(given_up(cluster, 1)[..], [first, ""] if first.contains(why)));
        assert!(ask(cluster, 1, "INFO persistence").contains("dstore_archive0_log:given-up"));

        ask(cluster, 1, "KV.BACKUP KEEP /other");
        let kept = keep(cluster, "/b")[&USER_RANGE];
        cluster.pass(110);
        write(cluster, "a", 5);
        cut_logs(cluster);
        assert_eq!((begins(cluster, USER_RANGE), backups(cluster, 1).given_up_total), ([kept; 3], 1));
    }
}

#[test]
fn a_node_whose_disk_fills_gives_up_before_it_refuses_a_write() {
    let cluster = &mut start(NodeLimits { free_bytes_floor: 256 << 20, ..limits() }, &[]);
    let (kept, now) = (keep(cluster, "/b")[&USER_RANGE], cluster.now);
    cluster.machine(1).node.set_space(now, Space::Ample, 260 << 20);
    cluster.machine(2).node.set_space(now, Space::Ample, 1 << 30);
    write(cluster, "a", 10);
    cut_logs(cluster);
    assert_eq!(given_up(cluster, 1), ["the disk has too little free space"]);
    assert_eq!(begins(cluster, USER_RANGE).map(|begin| begin == kept), [false, true, true]);
    keep(cluster, "/b");
    cluster.pass(110);
    assert_eq!(given_up(cluster, 1), [""], "the archive has caught up, so it lacks nothing");
}

#[test]
fn the_position_of_a_former_backup_to_ends_after_an_hour() {
    let cluster = &mut Cluster::with_limits(NodeLimits { backup_to: Some("/a".into()), ..limits() }, &[], &NODES[..1]);
    cluster.pass(400);
    for line in ["LEASE /a", "KEEP /a 1 1 1", "KEEP /other 1 1 1"] {
        ask(cluster, 1, &format!("KV.BACKUP {line}"));
    }
    cluster.limits.backup_to = Some("/b".into());
    cluster.restart(1, "one:1", true);
    cluster.machine(1).ahead = Duration::from_secs(3700);
    for _ in 0..125 {
        cluster.pass(500);
        ask(cluster, 1, "KV.BACKUP LEASE /b");
    }
    assert_eq!(
        Vec::from_iter(backups(cluster, 1).archives.into_iter().map(|archive| archive.target)),
        ["/other", "/b"]
    );
}

#[test]
fn a_position_that_nobody_renews_ends_after_a_day() {
    let cluster = &mut Cluster::of_one();
    cluster.pass(400);
    ["/a", "/b"].iter().for_each(|target| drop(ask(cluster, 1, &format!("KV.BACKUP KEEP {target} 1 1 1"))));
    cluster.machine(1).ahead = Duration::from_secs(25 * 3600);
    cluster.pass(200);
    assert_eq!(backups(cluster, 1).archives.len(), 2, "the cluster may just have been down");
    assert!(ask(cluster, 1, "INFO persistence").contains("dstore_archive0_silent_since_ms:"));
    ask(cluster, 1, "KV.BACKUP KEEP /b 1 1 1");
    cluster.pass(60_000);
    assert_eq!(Vec::from_iter(backups(cluster, 1).archives.into_iter().map(|archive| archive.target)), ["/b"]);
}

#[test]
fn the_log_of_a_range_that_no_position_names_stays_until_a_later_position() {
    let cluster = &mut start(limits(), &["h"]);
    let before = keep(cluster, "/b");
    assert_eq!(cluster.split("p").error, "");
    let child = *cluster.machines[&1].log.ranges().last().unwrap();
    assert!(!before.contains_key(&child));
    write(cluster, "z", 10);
    cut_logs(cluster);
    assert_eq!(begins(cluster, child), [1; 3]);

    assert_eq!(cluster.merge("p").error, "");
    cut_logs(cluster);
    cluster.restart(1, "one:1", true);
    cluster.back(1);
    cut_logs(cluster);
    assert!((1..=3).all(|node| has_log(cluster, node, child)));
    assert!(ask(cluster, 1, &format!("KV.BACKUP ENTRIES {child} 1")).starts_with('$'));

    keep(cluster, "/b");
    cluster.pass(300);
    assert!((1..=3).all(|node| !has_log(cluster, node, child)));
}

#[test]
fn the_log_of_a_dropped_replica_stays_until_it_is_archived_and_a_move_back_waits_for_that() {
    let (cluster, second) = (&mut four_nodes(), RangeId(3));
    keep(cluster, "/b");
    for (key, range) in [("a", USER_RANGE), ("z", second)] {
        write(cluster, key, 5);
        assert_eq!(cluster.relocate(range, 3, 4).error, "");
    }
    cut_logs(cluster);
    assert!([USER_RANGE, second].iter().all(|range| cluster.machines[&3].node.applied(*range).is_none()));
    assert!(has_log(cluster, 3, USER_RANGE) && has_log(cluster, 3, second));

    let [from, to] = [4, 3].map(|node: u64| vec![format!("{node:016x}")]);
    let move_back = Administer { relocate: Some(Move { range: USER_RANGE.0, from, to }), ..Administer::default() };
    let first_kept = cluster.log_begin(3, USER_RANGE);
    assert!(cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), &move_back).pending);
    cluster.pass(3100);
    cluster.restart(3, "three:1", true);
    cluster.back(3);
    cut_logs(cluster);
    assert!(cluster.machines[&3].node.applied(USER_RANGE).is_none() && has_log(cluster, 3, USER_RANGE));
    assert_eq!(cluster.log_begin(3, USER_RANGE), first_kept);
    let waiting = cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), &move_back);
    assert!(waiting.pending && waiting.done.ends_with("when the archive has caught up"), "{waiting:?}");

    keep(cluster, "/b");
    assert_eq!(cluster.have(&move_back).error, "");
    cluster.pass(300);
    assert!(cluster.machines[&3].node.applied(USER_RANGE).is_some());
    assert!(!has_log(cluster, 3, second));
}

#[test]
fn a_dead_node_is_repaired_onto_a_node_that_keeps_an_old_log() {
    let cluster = &mut four_nodes();
    keep(cluster, "/b");
    write(cluster, "a", 5);
    assert_eq!(cluster.relocate(USER_RANGE, 3, 4).error, "");
    cut_logs(cluster);
    assert!(has_log(cluster, 3, USER_RANGE) && cluster.machines[&3].node.applied(USER_RANGE).is_none());
    cluster.machine(4).away = true;
    cluster.pass(350);
    let repair =
        dstore_node::PolicyChange { is_paused: Some(false), repair_after_ms: Some(5_000), ..Default::default() };
    assert_eq!(cluster.have(&Administer { policy: Some(repair), ..Administer::default() }).error, "");
    let has_data =
        |cluster: &Cluster| cluster.machines[&3].node.applied(USER_RANGE).is_some_and(|it| it.position.index.0 > 0);
    cluster.until("the range is repaired", has_data);
    assert_eq!(backups(cluster, 3).urgent_returns_total, 1);
}

#[test]
fn a_full_node_is_relieved_by_a_node_that_keeps_an_old_log() {
    let cluster = &mut four_nodes();
    keep(cluster, "/b");
    write(cluster, "a", 5);
    assert_eq!(cluster.relocate(USER_RANGE, 3, 4).error, "");
    cut_logs(cluster);
    let now = cluster.now;
    cluster.machine(4).node.set_space(now, Space::Low, 100 << 20);
    cluster.pass(110);
    assert_eq!(cluster.relocate(USER_RANGE, 4, 3).error, "");
    assert_eq!(backups(cluster, 3).urgent_returns_total, 1);
}

#[test]
fn a_node_is_drained_onto_a_node_that_keeps_an_old_log() {
    let cluster = &mut four_nodes();
    keep(cluster, "/b");
    write(cluster, "a", 5);
    assert_eq!(cluster.relocate(USER_RANGE, 3, 4).error, "");
    cut_logs(cluster);
    let remove = Some(Remove { node: 4, id: 1, ..Remove::default() });
    cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), &Administer { remove, ..Administer::default() });
    cluster.until("it is drained", |cluster| cluster.machines[&4].node.applied(USER_RANGE).is_none());
    assert!(cluster.machines[&3].node.applied(USER_RANGE).is_some());
}

#[test]
fn a_drain_waits_for_the_archive_for_a_bounded_time() {
    for catches_up in [true, false] {
        let cluster = &mut four_nodes();
        keep(cluster, "/b");
        write(cluster, "a", 5);
        let remove = Some(Remove { node: 3, id: 1, ..Remove::default() });
        cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), &Administer { remove, ..Administer::default() });
        let holds = |cluster: &Cluster, range| cluster.machines[&3].node.applied(range).is_some();
        cluster.until("it is drained", |cluster| !holds(cluster, USER_RANGE) && !holds(cluster, RangeId(3)));
        cluster.pass(1500);
        assert_eq!((cluster.machines[&3].removed, has_log(cluster, 3, USER_RANGE)), (false, true));
        if catches_up {
            keep(cluster, "/b");
            cluster.pass(1000);
            assert!(cluster.machines[&3].removed);
        }
        cluster.until("it stops", |cluster| cluster.machines[&3].removed);
    }
}
