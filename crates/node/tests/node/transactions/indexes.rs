//! Stored indexes through elections, restarts, snapshots, splits and moves; and what operators see of them.

use bytes::Bytes;
use dstore_node::{IndexOverview, NodeStatus, Policy, Space, USER_RANGE};
use dstore_storage::layout::{key, tag};
use dstore_storage::{Engine, WriteOp};
use dstore_wire::indexes::INDEXES_SHOWN_MAX;

use super::*;
use crate::driver::limits;

const CREATE: &str = "FT.CREATE i PREFIX 1 k SCHEMA color TAG n NUMERIC";

fn alone(limits: NodeLimits) -> Cluster {
    let mut cluster = Cluster::with_limits(limits, &[], &NODES[..1]);
    cluster.pass(100);
    cluster
}

/// Creates the index over the red documents `k1` to `k40`, and waits until it is built.
fn indexed(mut cluster: Cluster) -> Cluster {
    write(&mut cluster, 40, "'hset','k'..n,'color','red','n',n");
    assert_eq!(run(&mut cluster, 1, CREATE), "+OK");
    cluster.pass(150);
    cluster
}

/// Runs a command for each `n` up to `count`, in one script.
#[track_caller]
fn write(cluster: &mut Cluster, count: u64, call: &str) {
    assert_eq!(run(cluster, 1, &format!("EVAL for\tn=1,{count}\tdo\tredis.call({call})end 0")), "$-1");
}

/// The number of red documents, and how many documents the search has had to read.
#[track_caller]
fn search(cluster: &mut Cluster, node: u64) -> [u64; 2] {
    let reply = run(cluster, node, "FT.PROFILE i SEARCH QUERY @color:{red} LIMIT 0 0");
    let after = |text| reply.split_once(text)?.1.split(' ').next()?.parse().ok();
    [":", "Counter :"].map(|text| after(text).unwrap_or_else(|| panic!("{reply}")))
}

fn node_status(cluster: &Cluster, node: u64) -> NodeStatus {
    cluster.machines[&node].node.status().unwrap()
}

fn figures(cluster: &Cluster, node: u64) -> IndexOverview {
    node_status(cluster, node).indexes.remove(0)
}

/// The keys of all records of indexes at a node.
fn stored(cluster: &Cluster, node: u64) -> Vec<Bytes> {
    let (machine, mut keys) = (&cluster.machines[&node], Vec::new());
    machine.node.write_back_all().unwrap();
    let mut cursor = machine.engine.scan(&[tag::INDEX]..&[tag::INDEX + 1], Direction::Forward).unwrap();
    while let Some((key, _)) = cursor.entry() {
        keys.push(Bytes::copy_from_slice(key));
        cursor.advance().unwrap();
    }
    keys
}

fn hand_over(cluster: &mut Cluster, from: u64, to: u64) {
    cluster.hand_over(from, to);
    cluster.until("it leads", |cluster| cluster.leader(USER_RANGE) == Some(to));
}

/// Node 3 misses what `work` does, and gets a snapshot for it.
fn by_snapshot(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) {
    let before = cluster.machines[&3].snapshots_received;
    cluster.machine(3).away = true;
    work(cluster);
    for _ in 0..=dstore_node::LOG_RETENTION_FLUSHES_MAX + 1 {
        run(cluster, 1, "INCR a");
        cluster.flush();
    }
    cluster.back(3);
    cluster.until("it has a snapshot", |cluster| cluster.machines[&3].snapshots_received > before);
    cluster.pass(300);
}

/// Changes the data of node 1 behind its back.
fn tamper(cluster: &mut Cluster, op: WriteOp) {
    cluster.flush_all(1);
    cluster.machines[&1].engine.write(&[op]).unwrap();
    cluster.machines[&1].engine.flush().unwrap();
    cluster.restart(1, "one:1", true);
    cluster.pass(100);
}

fn set_space(cluster: &mut Cluster, node: u64, space: Space) {
    let now = cluster.now;
    cluster.machine(node).node.set_space(now, space, 10 << 20);
    cluster.pass(100);
}

#[test]
fn a_restart_builds_nothing_again_and_keeps_the_journal() {
    let cluster = &mut indexed(alone(limits()));
    cluster.machine(1).reads_stand_still = true;
    run(cluster, 1, "HSET k1 color blue");
    assert_eq!(search(cluster, 1), [39, 1]);
    assert!(run(cluster, 1, "FT.INFO i").contains("pending_keys :1"));
    cluster.restart(1, "one:1", true);
    cluster.pass(50);
    assert_eq!(
        (search(cluster, 1), figures(cluster, 1).segments),
        ([39, 0], 2),
        "a new section would have one segment"
    );
}

#[test]
fn a_snapshot_brings_the_index_to_the_next_leader_and_one_without_it_removes_it() {
    let cluster = &mut indexed(Cluster::of_three());
    by_snapshot(cluster, |cluster| _ = run(cluster, 1, "HSET k1 color blue"));
    cluster.machine(3).reads_stand_still = true;
    hand_over(cluster, 1, 3);
    assert_eq!(search(cluster, 3), [39, 0]);
    run(cluster, 3, "HSET k2 color blue");
    assert_eq!(search(cluster, 3), [38, 1]);
    cluster.read(3);
    hand_over(cluster, 3, 1);
    by_snapshot(cluster, |cluster| _ = run(cluster, 1, "FT.DROPINDEX i"));
    assert_eq!(stored(cluster, 3), [""; 0]);
}

#[test]
fn no_search_reads_a_document_during_a_split_or_after_merges() {
    let (cluster, mut plan) = (&mut indexed(alone(limits())), 0);
    // The threads take one step for each search.
    while let Some(answer) = cluster.ask_to_reshape(dstore_node::ReshapeKind::Split, "k2", plan).filter(|it| it.pending)
    {
        plan = answer.plan;
        let (now, machine) = (cluster.now, cluster.machine(1));
        machine.reads_stand_still = true;
        for reading in std::mem::take(&mut machine.readings) {
            machine.node.handle_read(now, reading.run()).unwrap();
        }
        assert_eq!(search(cluster, 1), [40, 0]);
    }
    cluster.read(1);
    ["k3", "k4", "k5"].into_iter().for_each(|name| split(cluster, name));
    run(cluster, 1, "DEL k1 k25 k9");
    ["k2", "k3", "k4", "k5"].into_iter().for_each(|name| merge(cluster, name));
    cluster.pass(300);
    assert_eq!((search(cluster, 1), figures(cluster, 1).documents), ([37, 0], 37));
    assert!(cluster.check(USER_RANGE).done.ends_with("the indexes agree with their documents"));
}

#[test]
fn an_index_moves_with_its_range_and_counts_in_its_size() {
    let policy = Policy { is_paused: true, ..Policy::default() };
    let mut cluster = cut_cluster_with(NodeLimits { policy, ..limits() });
    cluster.join(4, "four:1");
    let cluster = &mut indexed(cluster);
    assert_eq!(cluster.relocate(RangeId(3), 1, 4).error, "");
    cluster.pass(400);
    assert_eq!((stored(cluster, 1), stored(cluster, 4)), (Vec::new(), stored(cluster, 2)));
    assert_eq!((search(cluster, 4), figures(cluster, 1).documents), ([40, 0], 40));
    assert_eq!(search(cluster, 1), [40, 0], "a node without a replica uses the index too");
    let bytes = status(cluster, 4, RangeId(3)).share.unwrap().bytes.unwrap() + figures(cluster, 1).bytes;
    let placement = run(cluster, 1, "INFO placement");
    assert!(placement.contains(&format!(",bytes={bytes},")), "{bytes}: {placement}");

    // A snapshot of a smaller range leaves such a record behind.
    let key = stored(cluster, 4).remove(0);
    tamper(cluster, WriteOp::Put { key, value: Bytes::new() });
    cluster.back(1);
    cluster.until("the stray section is deleted", |cluster| stored(cluster, 1).is_empty());
}

#[test]
fn a_drop_or_a_flush_leaves_no_section_in_any_range() {
    for line in ["FT.DROPINDEX i", "FLUSHALL"] {
        let cluster = &mut indexed(cut_cluster());
        split(cluster, "k3");
        assert_eq!(run(cluster, 3, line), "+OK");
        cluster.pass(50);
        assert_eq!(stored(cluster, 2), [""; 0], "{line}");
    }
}

#[test]
fn only_the_writers_of_an_outrun_section_wait() {
    let cluster = &mut indexed(alone(NodeLimits { read_bytes_max: 128 << 20, ..limits() }));
    cluster.machine(1).reads_stand_still = true;
    for round in 1..10 {
        write(cluster, 1_000, &format!("'hset','k0'..n,'n',{round}"));
    }
    for line in ["DEL k1", "SET a 1", "HGET k2 n"] {
        begin(cluster, 1, line);
    }
    assert_eq!(cluster.take_replies(1), ["+OK", "$1 2"]);
    cluster.read(1);
    cluster.pass(2);
    assert_eq!(cluster.take_replies(1), [":1"]);
}

#[test]
fn evicted_documents_leave_the_index() {
    let cluster = &mut indexed(alone(limits()));
    assert_eq!(run(cluster, 1, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1000"), "+OK");
    cluster.pass(300);
    let keys = node_status(cluster, 1).keys[0];
    assert!((1..40).contains(&keys), "{keys}");
    assert_eq!((search(cluster, 1), figures(cluster, 1).documents), ([keys, 0], keys));
}

#[test]
fn on_a_full_disk_no_page_is_written_and_an_index_can_be_dropped() {
    let cluster = &mut indexed(alone(limits()));
    for (space, name, left, backlog) in [(Space::Low, "k1", 39, 0), (Space::Critical, "k2", 38, 1)] {
        set_space(cluster, 1, space);
        assert_eq!(run(cluster, 1, &format!("DEL {name}")), ":1");
        cluster.pass(50);
        assert_eq!((search(cluster, 1), figures(cluster, 1).backlog), ([left, 0], backlog));
    }
    assert!(cluster.check(USER_RANGE).done.ends_with("not checked, because a disk is nearly full"));
    assert_eq!(run(cluster, 1, "FT.DROPINDEX i"), "+OK");
    cluster.pass(50);
    assert_eq!(stored(cluster, 1), [""; 0]);
}

#[test]
fn a_follower_with_a_full_disk_takes_no_large_segment() {
    let cluster = &mut Cluster::of_three();
    write(cluster, 200, "'hset','k'..n,'color',n..string.rep('x',900)");
    set_space(cluster, 3, Space::Critical);
    run(cluster, 1, CREATE);
    cluster.pass(100);
    assert_eq!((figures(cluster, 1).documents, stored(cluster, 3).len()), (200, 1));
    set_space(cluster, 3, Space::Ample);
    cluster.until("it catches up", |cluster| cluster.differing(USER_RANGE).is_empty());
}

#[test]
fn a_check_names_an_index_with_a_wrong_row_or_a_lost_page_and_has_it_built_again() {
    let cluster = &mut indexed(alone(limits()));
    for loses_page in [false, true] {
        let key = if loses_page { stored(cluster, 1).pop().unwrap() } else { key::encode(0, b"k7") };
        tamper(cluster, WriteOp::Delete { key });
        let answer = cluster.check(USER_RANGE);
        assert!(answer.rebuilds_indexes && answer.error.ends_with("are built again: \"i\""), "{answer:?}");
        cluster.pass(50);
        assert_eq!((search(cluster, 1), node_status(cluster, 1).stats.sections_rebuilt), ([39, 0], 1));
        assert_eq!(cluster.check(USER_RANGE).error, "");
    }
}

#[test]
fn a_leader_whose_replica_differs_repairs_no_index() {
    let cluster = &mut indexed(Cluster::of_three());
    cluster.damage(1);
    assert!(cluster.check(USER_RANGE).error.ends_with("not checked, because the replicas differ"));
}

#[test]
fn records_get_the_cache_that_segments_do_not_use() {
    const BUDGET: u64 = 4 << 20;
    let cluster = &mut indexed(alone(NodeLimits { cache_bytes_max: BUDGET as usize, ..limits() }));
    assert_eq!(node_status(cluster, 1).cache.bytes_max, BUDGET);
    write(cluster, 600, "'hset','k'..n,'color',n..string.rep('x',900)");
    for budget in [BUDGET, BUDGET / 4] {
        cluster.machine(1).node.set_cache_bytes(budget as usize);
        for _ in 0..3 {
            run(cluster, 1, "FT.TAGVALS i color");
            cluster.pass(110);
        }
        let NodeStatus { cache, segment_cache_bytes, .. } = node_status(cluster, 1);
        assert!((300_000..=budget * 3 / 4).contains(&segment_cache_bytes), "{segment_cache_bytes}");
        assert!((cache.bytes_max + segment_cache_bytes).abs_diff(budget) <= budget / 64, "{cache:?}");
    }
    run(cluster, 1, "FT.DROPINDEX i");
    cluster.pass(400);
    assert_eq!(node_status(cluster, 1).cache.bytes_max, BUDGET / 4);
}

#[test]
fn info_shows_the_first_indexes_and_escapes_their_names() {
    let cluster = &mut indexed(alone(limits()));
    run(cluster, 1, "FT.CREATE a\r\n\",=% PREFIX 1 k4 SCHEMA n NUMERIC");
    write(cluster, INDEXES_SHOWN_MAX as u64, "'ft.create','x'..n,'prefix',1,'x','schema','n','tag'");
    cluster.pass(50);
    let info = run(cluster, 1, "INFO search");
    assert!(info.contains("dstore_index0:name=a%0D%0A%22%2C%3D%25,documents=2,bytes="), "{info}");
    assert!(info.contains("segments=1,backlog=0,filling=0 dstore_index1:name=i,documents=40,"), "{info}");
    assert_eq!(info.matches(":name=").count(), INDEXES_SHOWN_MAX);
    let info = run(cluster, 1, "ACL SETUSER ann on nopass +@all ~x*; AUTH ann any; INFO search");
    assert!(info.contains("search_number_of_indexes") && !info.contains(":name="), "{info}");
}

#[test]
fn at_level_20_a_large_drop_deletes_in_chunks() {
    let limits = NodeLimits { read_bytes_max: 128 << 20, level_max: dstore_node::LEVEL_MIN, ..limits() };
    for mut cluster in [alone(limits.clone()), spread::cut_cluster_with(limits)] {
        let (node, cluster) = (cluster.machines.len().min(3) as u64, &mut cluster);
        for round in 0..3 {
            write(cluster, 700, &format!("'hset','k{round}'..n,'n',n"));
        }
        run(cluster, 1, &format!("{CREATE}; SET k string; HSET kk n wrong"));
        cluster.pass(20);
        assert_eq!(run(cluster, node, "FT.DROPINDEX i DD"), "+OK");
        assert_eq!([run(cluster, 1, "KEYS k?*"), run(cluster, 1, "FT._LIST")], ["*1 $2 kk", "*0"]);
        let stats = run(cluster, node, "INFO commandstats");
        assert!(stats.contains("ft.dropindex:calls=5,"), "a listing, three chunks and the drop: {stats}");
    }
}

#[test]
fn a_write_that_an_index_would_leave_out_is_refused_at_any_node() {
    let limits = crate::driver::limits();
    let commands = dstore_kv::Limits { reply_bytes_max: 3 << 19, ..limits.commands.clone() };
    let cluster = &mut cut_cluster_with(NodeLimits { commands, ..limits });
    assert_eq!(run(cluster, 1, "FT.CREATE i SCHEMA t TEXT u TEXT"), "+OK");
    let long = "x".repeat(1 << 20);
    for (node, key) in [(1, "a"), (2, "z")] {
        assert_eq!(run(cluster, node, &format!("HSET {key} t {long}")), ":1");
        let reply = run(cluster, node, &format!("HSET {key} u {long}"));
        assert!(reply.starts_with("-ERR the fields that the index 'i' covers"), "{reply}");
    }
    assert_eq!(run(cluster, 3, "FT.SEARCH i * LIMIT 0 0"), "*1 :2");
}
