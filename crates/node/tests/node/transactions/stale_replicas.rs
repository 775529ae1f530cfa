//! Node 2 misses the deletion of all keys in range 4, and then leads the other ranges. The data is never above 72 % of the limit.

use super::*;

const KEYS: usize = 60;

fn names(prefix: &str) -> impl Iterator<Item = String> {
    (0..KEYS).map(move |number| format!("{prefix}{number}"))
}

fn fill(cluster: &mut Cluster, node: u64, prefix: &str) {
    for name in names(prefix) {
        assert_eq!(run(cluster, node, &format!("MULTI; SET {name} {:.<1100}; EXEC", "")), "*1 +OK", "{name}");
    }
}

fn on_all(cluster: &mut Cluster, command: &str, prefix: &str) -> String {
    run(cluster, 1, &format!("{command} {}", Vec::from_iter(names(prefix)).join(" ")))
}

fn is_of_stale_replica(from: u64, to: u64, method: u32, body: &[u8]) -> bool {
    (from == 2 || to == 2) && method == RAFT_METHOD && body.starts_with(&[8, 4])
}

fn with_stale_replica(policy: &str, withholds: fn(u64, u64, u32, &[u8]) -> bool, restarts: bool) -> Cluster {
    let mut cluster = cut_cluster();
    assert_eq!(run(&mut cluster, 1, &format!("CONFIG SET maxmemory 100000 maxmemory-policy {policy}")), "+OK");
    fill(&mut cluster, 1, "z");
    cluster.flush();
    cluster.withholds = withholds;
    assert_eq!(on_all(&mut cluster, "DEL", "z"), format!(":{KEYS}"));
    if restarts {
        cluster.restart(2, "two:1", false);
        cluster.back(2);
    }
    cluster.pass(5 * ELECTION_TIMEOUT);
    cluster.hand_over(1, 2);
    cluster.until("it leads", |cluster| cluster.leader(RangeId(1)) == Some(2));
    cluster
}

#[test]
fn nothing_is_evicted_or_refused() {
    let also_reports = |from, to, method, body: &[u8]| {
        is_of_stale_replica(from, to, method, body) || (to, method) == (2, dstore_wire::placement::NODE_REPORT.number)
    };
    for policy in ["allkeys-lru", "noeviction"] {
        for withholds in [is_of_stale_replica, also_reports] {
            for restarts in [false, true] {
                let cluster = &mut with_stale_replica(policy, withholds, restarts);
                fill(cluster, 2, "a");
                cluster.pass(10 * ELECTION_TIMEOUT);
                assert_eq!(on_all(cluster, "EXISTS", "a"), format!(":{KEYS}"), "{policy}");
            }
        }
    }
}

#[test]
fn keys_that_only_the_leader_has_reported_count_against_the_limit() {
    let cluster = &mut with_stale_replica("noeviction", is_of_stale_replica, false);
    assert_eq!(run(cluster, 1, &format!("SET z {}", ".".repeat(110_000))), "+OK");
    assert!(run(cluster, 2, "SET a 1").starts_with("-OOM"));
}

#[test]
fn info_shows_the_figures_of_the_leader() {
    let cluster = &mut with_stale_replica("noeviction", is_of_stale_replica, false);
    run(cluster, 2, "SET a 1");
    let info = run(cluster, 2, "INFO keyspace");
    assert!(info.contains("db0:keys=1,"), "{info}");
}

#[test]
fn a_limit_that_was_raised_refuses_nothing_at_a_node_that_has_missed_that() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, &format!("CONFIG SET maxmemory 1000; SET z {:.<2000}", ""));
    let client = cluster.connect(2);
    assert!(cluster.request(2, client, "MSET a 1 k 1").starts_with("-OOM"));
    cluster.withholds = |_, to, method, body| to == 2 && method == RAFT_METHOD && body.starts_with(&[8, 2]);
    assert_eq!(run(cluster, 1, "CONFIG SET maxmemory 1gb"), "+OK");
    cluster.send(2, client, "MSET a 1 k 1");
    cluster.pass(10);
    heal(cluster);
    assert_eq!(replies(cluster, 2, 1), ["+OK"]);
}
