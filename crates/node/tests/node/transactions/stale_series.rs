//! The index of labels forgets the time series that have expired or were evicted.

use dstore_storage::layout::key;

use super::*;

/// The records below the empty key of database 0: two for each listed series with one label.
fn index_records(cluster: &Cluster) -> usize {
    let (machine, start, mut count) = (&cluster.machines[&1], key::encode(0, b""), 0);
    machine.node.write_back_all().unwrap();
    let end = key::prefix_successor(&start).unwrap();
    let mut cursor = machine.engine.scan(&start[..]..&end[..], Direction::Forward).unwrap();
    while cursor.entry().is_some() {
        count += 1;
        cursor.advance().unwrap();
    }
    count
}

/// Creates one lasting series, and 30 in three ranges that expire after so many seconds.
fn create_series(cluster: &mut Cluster, seconds: u64) {
    run(cluster, 1, "TS.CREATE lasting LABELS kind cpu");
    for name in ["a", "k", "z"].into_iter().flat_map(|start| (0..10).map(move |at| format!("{start}{at}"))) {
        run(cluster, 1, &format!("TS.CREATE {name} LABELS kind cpu; EXPIRE {name} {seconds}"));
    }
    cluster.pass(10);
    assert_eq!(index_records(cluster), 62);
}

#[test]
fn expired_series_leave_the_index_without_a_read() {
    let cluster = &mut cut_cluster();
    create_series(cluster, 20);
    cluster.pass(2500);
    assert_eq!(index_records(cluster), 2);
    assert_eq!(run(cluster, 2, "KV.TSUNLIST lasting; TS.QUERYINDEX kind=cpu"), "*1 $7 lasting");
}

#[test]
fn evicted_series_leave_the_index() {
    let cluster = &mut cut_cluster();
    create_series(cluster, 10_000);
    run(cluster, 1, "CONFIG SET maxmemory-policy volatile-ttl maxmemory 1");
    cluster.pass(1000);
    assert_eq!((run(cluster, 1, "DBSIZE").as_str(), index_records(cluster)), (":1", 2));
}
