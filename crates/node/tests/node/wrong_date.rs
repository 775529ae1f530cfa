//! A cluster whose date was far ahead: what it refuses, and how its time is reset.

use dstore_node::{Administer, Administered, ResetTime, SYSTEM_RANGE, USER_RANGE};
use dstore_storage::layout::key;
use dstore_storage::{Direction, Reader};

use crate::driver::cluster::Cluster;
use crate::driver::limits;

const YEAR_US: u64 = 365 * 24 * 3600 * 1_000_000;
const FOUNDERS: [(u64, &str); 3] = [(1, "one:1"), (2, "two:1"), (3, "three:1")];

fn ask(cluster: &mut Cluster, line: &str) -> String {
    let session = cluster.connect(1);
    cluster.request(1, session, line)
}

fn time_ahead_ms(cluster: &mut Cluster) -> u64 {
    cluster.machine(1).node.status().unwrap().time_ahead_ms
}

/// Writes once while all dates are a year ahead.
fn write_a_year_ahead(cluster: &mut Cluster) {
    cluster.now.wall_us += YEAR_US;
    cluster.pass(300);
    assert_eq!(ask(cluster, "MSET a 1 z 1"), "+OK");
    cluster.now.wall_us -= YEAR_US;
    cluster.pass(300);
}

/// Asks each node in turn until one has taken the step.
fn take_step(cluster: &mut Cluster, step: ResetTime) -> Administered {
    for node in (1..=cluster.machines.len() as u64).cycle().take(3000) {
        let answer = cluster.administer(node, &Administer { reset_time: Some(step.clone()), ..Administer::default() });
        if !answer.pending && answer.peer_address.is_empty() {
            return answer;
        }
        cluster.pass(1);
    }
    panic!("no node takes {step:?}");
}

fn visit_ranges(cluster: &mut Cluster, era: u64) {
    let mut steps =
        [USER_RANGE, SYSTEM_RANGE].map(|range| ResetTime { range: range.0, era, ..ResetTime::default() }).to_vec();
    while let Some(step) = steps.pop() {
        let answer = take_step(cluster, step.clone());
        assert_eq!(answer.error, "");
        steps.extend((!answer.next_key.is_empty()).then_some(ResetTime { key: answer.next_key, ..step }));
    }
}

#[test]
fn every_wrong_deadline_is_refused_before_the_upgrade_is_final_but_the_reset_waits() {
    let cluster = &mut Cluster::with_limits(dstore_node::NodeLimits { level_max: 20, ..limits() }, &[], &FOUNDERS);
    cluster.pass(300);
    assert_eq!(ask(cluster, "HSET h f 1"), ":1");
    write_a_year_ahead(cluster);
    let now_s = cluster.now.wall_us / 1_000_000;
    let (past, soon, late) = (now_s - 1, now_s + 3600, now_s + 2 * YEAR_US / 1_000_000);
    let refused = format!(
        "SET a 2 EX 1,SET a 2 EXAT {soon},SETEX a 1 2,PSETEX a 1 2,GETEX a PX 5,EXPIRE a 1,EXPIREAT a {soon},MSETEX 1 a 2 EX 1,\
         HEXPIRE h 1 FIELDS 1 f,HEXPIREAT h {soon} FIELDS 1 f,HSETEX h EX 1 FIELDS 1 f 2,HGETEX h EX 1 FIELDS 1 f,TS.ADD t * 1"
    );
    for line in refused.split(',') {
        assert!(ask(cluster, line).contains("dstore cluster reset-time"), "{line}");
    }
    assert_eq!([ask(cluster, "TTL a"), ask(cluster, "HLEN h")], [":-1", ":1"]);
    for line in [format!("EXPIREAT a {late}"), format!("EXPIREAT a {past}"), "EXPIRE z 0".to_owned()] {
        assert_eq!(ask(cluster, &line), ":1", "{line} is right by either time");
    }
    assert!(ask(cluster, "XADD s * f v").contains(&now_s.to_string()));
    assert!(time_ahead_ms(cluster) > 0);
    assert!(take_step(cluster, ResetTime::default()).error.contains("dstore cluster upgrade"));
}

#[test]
fn a_reset_brings_no_expired_key_back_however_many_are_left_to_sweep() {
    let cluster = &mut Cluster::cut_at(&["m"], &FOUNDERS[..1]);
    cluster
        .until("the first level", |it| it.machines[&1].node.status().unwrap().upgrade.level == dstore_node::LEVEL_MAX);
    for era in 1..=2 {
        let pairs = String::from_iter((0..1500).map(|number| format!(" z{number} 1")));
        assert_eq!(ask(cluster, &format!("MSETEX 1500{pairs} EX 3600")), ":1");
        // No time passes, so no sweep runs before the reset begins.
        cluster.now.wall_us += YEAR_US;
        let skewed = ask(cluster, "EXISTS z0 z999");
        cluster.now.wall_us -= YEAR_US;
        assert_eq!(skewed, ":0");
        visit_ranges(cluster, 0);
        visit_ranges(cluster, era);
        assert_eq!(ask(cluster, "DBSIZE"), ":0");
        assert_eq!(ask(cluster, "MSETEX 2 a 1 z 1 EX 1"), ":1");
        assert_eq!(ask(cluster, "EXISTS a z"), ":2");
        cluster.pass(300);
        assert_eq!([ask(cluster, "DBSIZE"), ask(cluster, "EXISTS a z")], [":0", ":0"]);
        assert_eq!(time_ahead_ms(cluster), 0);
    }
}

#[test]
fn a_transaction_carries_the_new_era_to_ranges_that_an_interrupted_reset_has_left() {
    let cluster = &mut Cluster::cut_at(&["m"], &FOUNDERS);
    cluster.pass(300);
    write_a_year_ahead(cluster);
    visit_ranges(cluster, 0);
    take_step(cluster, ResetTime { range: USER_RANGE.0, era: 1, ..ResetTime::default() });
    assert_eq!(ask(cluster, "MSETEX 2 a 1 z 1 EX 1"), ":1");
    cluster.pass(300);
    assert_eq!(ask(cluster, "DBSIZE"), ":0");
    visit_ranges(cluster, 1);
    cluster.pass(10);
    assert_eq!(time_ahead_ms(cluster), 0);
}

#[test]
fn a_value_that_is_deleted_during_a_reset_leaves_no_records() {
    let cluster = &mut Cluster::of_one();
    let members = String::from_iter((0..2000).map(|number| format!(" member-{number}")));
    assert_eq!(ask(cluster, &format!("SADD large{members}")), ":2000");
    write_a_year_ahead(cluster);
    visit_ranges(cluster, 0);
    assert_eq!(ask(cluster, "DEL a z large"), ":3");
    visit_ranges(cluster, 1);
    cluster.pass(300);
    let (machine, keys) = (cluster.machine(1), key::user_span());
    machine.node.write_back_all().unwrap();
    assert_eq!(machine.engine.scan(&keys.start..&keys.end, Direction::Forward).unwrap().entry(), None);
}
