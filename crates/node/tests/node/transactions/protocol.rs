//! The rules of atomic commit, each with an order of messages that needs it. Node 3 coordinates.

use std::time::Duration;

use dstore_node::AppliedState;

use super::*;

/// Begins to increment `a` and `z`. Returns the two Prepares, which have not arrived.
fn increment(cluster: &mut Cluster) -> Vec<Step> {
    withhold_steps(cluster);
    begin(cluster, 3, "MULTI; INCR a; INCR z; EXEC");
    assert_eq!(cluster.take_replies(3), ["+OK", "+QUEUED", "+QUEUED"]);
    take_steps(cluster)
}

#[track_caller]
fn assert_ends_with(cluster: &mut Cluster, a: u8, z: u8) {
    heal(cluster);
    assert_eq!(replies(cluster, 3, 1), [format!("*2 :{a} :{z}")]);
    assert_eq!(run(cluster, 2, "MGET a z"), format!("*2 $1 {a} $1 {z}"));
    assert_nothing_is_left(cluster);
}

#[test]
fn a_prepare_is_refused_after_a_probe_has_said_no() {
    let cluster = &mut cut_cluster();
    let prepares = increment(cluster);
    deliver(cluster, 1, &prepares[..1]);
    cluster.until("recovery aborts the first part", |cluster| records(cluster, 1) == (0, 0));
    deliver(cluster, 1, &prepares[1..]);
    assert_ends_with(cluster, 1, 1);
}

#[test]
fn a_transaction_that_recovery_commits_cannot_be_revoked() {
    let cluster = &mut cut_cluster();
    cluster.flush();
    let prepares = increment(cluster);
    let revoke = Step { action: Some(Action::Revoke(())), ..prepares[0].clone() };
    cluster.machine(3).away = true;
    deliver(cluster, 1, &prepares);
    // Only a leader of range 4 will know the outcome.

    cluster.restart(3, "three:1", false);
    cluster.back(3);
    cluster.withholds = |from, to, method, body| {
        let envelope = || Envelope::decode(body).unwrap();
        let finishes = || envelope().steps.iter().any(|step| matches!(step.action, Some(Action::Finish(_))));
        match method {
            TRANSACT => (from == 1 && !envelope().steps.is_empty()) || (to == 1 && finishes()),
            _ => from == 1 && method == RAFT_METHOD && body.starts_with(&[8, 4]),
        }
    };
    cluster.until("range 4 has committed", |cluster| records(cluster, 2).1 == 1);
    deliver(cluster, 1, &[revoke]);
    heal(cluster);
    assert_eq!(run(cluster, 2, "MGET a z"), "*2 $1 1 $1 1");
}

#[test]
fn a_range_votes_only_when_its_part_is_durable() {
    let cluster = &mut cut_cluster();
    let prepares = increment(cluster);
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = true);
    deliver(cluster, 1, &prepares);
    assert!(cluster.take_replies(3).is_empty());
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = false);
    assert_ends_with(cluster, 1, 1);
}

#[test]
fn a_coordinator_that_missed_the_votes_does_not_commit_twice() {
    let cluster = &mut cut_cluster();
    let prepares = increment(cluster);
    cluster.withholds = |from, _, method, _| from != 2 && method == TRANSACT;
    deliver(cluster, 1, &prepares);
    cluster.pass(3 * ELECTION_TIMEOUT);
    // The only answers so far come from a node that does not lead.
    deliver(cluster, 2, &prepares);
    assert_ends_with(cluster, 1, 1);
}

#[test]
fn an_acknowledged_write_is_read_although_its_finish_is_lost() {
    let cluster = &mut cut_cluster();
    let prepares = increment(cluster);
    // Node 2 evaluates without seeing the locks.
    cluster.delay(1, 2);
    deliver(cluster, 1, &prepares);
    assert_eq!(replies(cluster, 3, 1), ["*2 :1 :1"]);
    begin(cluster, 2, "MGET a z");
    cluster.end_delay();
    assert_eq!(run(cluster, 1, "GET a"), "$1 1");
    assert_eq!(replies(cluster, 2, 1), ["*2 $1 1 $1 1"]);
}

#[test]
fn a_key_that_a_prepared_part_has_read_stays_locked_under_a_new_leader() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET a 1");
    cluster.pass(10);
    withhold_steps(cluster);
    begin(cluster, 3, "COPY a z");
    let prepares = take_steps(cluster);
    deliver(cluster, 1, &prepares[..1]);
    begin(cluster, 1, "INCR a");
    lead_at(cluster, 2);
    assert_eq!(run(cluster, 2, "GET a"), "$1 1");
    cluster.pass(ELECTION_TIMEOUT / 2);
    assert!(cluster.take_replies(1).is_empty());
    assert_eq!(replies(cluster, 1, 1), [":2"]);
}

#[test]
fn a_new_leader_refuses_an_evaluation_from_before_its_history() {
    let cluster = &mut cut_cluster();
    let mut prepares = increment(cluster);
    run(cluster, 1, "SET a 5");
    lead_at(cluster, 2);
    // As from a coordinator that knows the new terms, but has not applied the SET.
    let term = |range| status(cluster, 2, RangeId(range)).term;
    for step in &mut prepares {
        step.term = term(step.subject.range.0);
        if let Some(Action::Prepare(part)) = &mut step.action {
            part.participants
                .iter_mut()
                .for_each(|participant| participant.term = dstore_storage::Term(term(participant.range.0)));
        }
    }
    deliver(cluster, 2, &prepares);
    assert_ends_with(cluster, 6, 1);
}

#[test]
fn an_evaluation_is_not_trusted_after_its_lock_has_ended() {
    let cluster = &mut cut_cluster();
    // With a watched key it runs alone, and takes its holds from its own node.
    let client = begin(cluster, 3, "WATCH k");
    assert_eq!(replies(cluster, 3, 1), ["+OK"]);
    withhold_steps(cluster);
    ["MULTI", "INCR a", "INCR z", "EXEC"].into_iter().for_each(|line| cluster.send(3, client, line));
    assert_eq!(replies(cluster, 3, 3), ["+OK", "+QUEUED", "+QUEUED"]);
    cluster.pass(2);
    let mut steps = take_steps(cluster);
    run(cluster, 1, "SET a 3");
    let is_under_locks = |step: &Step| matches!(&step.action, Some(Action::Prepare(part)) if part.lock_number != 0);
    let has_evaluated_again = (0..50).any(|_| {
        deliver(cluster, 1, &steps);
        steps = take_steps(cluster);
        steps.iter().any(is_under_locks)
    });
    assert!(has_evaluated_again);
    assert_eq!(run(cluster, 1, "SET a 5"), "+OK", "once the hold has expired");
    deliver(cluster, 1, &steps);
    assert_ends_with(cluster, 6, 1);
}

#[test]
fn a_repeated_prepare_changes_nothing_before_or_after_its_record_is_forgotten() {
    let cluster = &mut cut_cluster();
    let prepares = increment(cluster);
    deliver(cluster, 1, &[&prepares[..], &prepares].concat());
    assert_ends_with(cluster, 1, 1);
    deliver(cluster, 1, &prepares);
    assert_eq!(records(cluster, 1), (0, 0));
}

#[test]
fn the_time_of_a_key_does_not_go_back_in_a_merge() {
    let cluster = &mut cut_cluster();
    let stamp = |cluster: &Cluster, range| {
        let machine = &cluster.machines[&1];
        machine.node.write_back_all().unwrap();
        AppliedState::decode(machine.engine.get(&AppliedState::key(RangeId(range))).unwrap().as_deref()).unwrap().stamp
    };
    // A leader believes its clock once it has heard the others.
    let set_clocks = |cluster: &mut Cluster, ahead_s| {
        cluster.machines.values_mut().for_each(|machine| machine.ahead = Duration::from_secs(ahead_s));
        cluster.pass(300);
    };
    set_clocks(cluster, 60);
    assert_eq!(run(cluster, 1, "SET z 1"), "+OK");
    set_clocks(cluster, 0);
    let before = stamp(cluster, 4);
    assert!(stamp(cluster, 3) < before);
    assert_eq!(cluster.merge("p").error, "");
    assert!(stamp(cluster, 3) > before);
}
