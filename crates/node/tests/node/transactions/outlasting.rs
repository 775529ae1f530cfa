//! Waits, watches and records that outlast splits and merges.

use super::*;

#[test]
fn blocked_clients_keep_their_order() {
    let mut cluster = cut_cluster();
    begin(&mut cluster, 3, "BLPOP m 0");
    begin(&mut cluster, 2, "BLPOP m 0");
    split(&mut cluster, "l");
    merge(&mut cluster, "h");
    merge(&mut cluster, "l");
    cluster.pass(50);
    run(&mut cluster, 1, "RPUSH m first second");
    assert!(replies(&mut cluster, 3, 1)[0].contains("first"));
    assert!(replies(&mut cluster, 2, 1)[0].contains("second"));
}

#[test]
fn exec_fails_only_if_a_watched_absent_key_has_existed_meanwhile() {
    for (between, fails) in [("SET other 1", false), ("SET m 1; DEL m", true), ("SET m 1; FLUSHALL", true)] {
        let mut cluster = cut_cluster();
        let client = cluster.connect(3);
        assert_eq!(cluster.request(3, client, "WATCH m"), "+OK");
        split(&mut cluster, "l");
        run(&mut cluster, 2, between);
        merge(&mut cluster, "h");
        merge(&mut cluster, "l");
        cluster.hand_over(1, 2);
        cluster.pass(10);
        cluster.request(3, client, "MULTI");
        cluster.request(3, client, "INCR n");
        assert_eq!(cluster.request(3, client, "EXEC").contains(":1"), !fails, "{between}");
    }
}

#[test]
fn the_transactions_of_a_removed_node_neither_prevent_a_merge_nor_count_as_refused() {
    let mut cluster = cut_cluster();
    withhold_steps(&mut cluster);
    begin(&mut cluster, 3, "MSET a 1 z 2");
    let prepares = take_steps(&mut cluster);
    deliver(&mut cluster, 1, &prepares);
    cluster.machine(3).away = true;
    assert_eq!(cluster.remove(3, false).error, "");
    cluster.until("the records are forgotten", |cluster| records(cluster, 1) == (0, 0));

    cluster.withheld.clear();
    cluster.withholds = |_, to, method, _| (to, method) == (3, TRANSACT);
    let probes = prepares.iter().map(|step| Step { action: Some(Action::Probe(())), ..step.clone() });
    deliver(&mut cluster, 1, &Vec::from_iter(probes.chain(prepares.clone())));
    assert!(cluster.withheld.is_empty(), "any answer would be a No");
    merge(&mut cluster, "p");
    assert_eq!(run(&mut cluster, 2, "MGET a z"), "*2 $1 1 $1 2");
}
