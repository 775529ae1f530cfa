//! Batches that reserve their keys, and batches under overload. Node 3 has no replica, and node 1 leads all ranges.

use dstore_storage::layout::key;
use dstore_transaction::Locks;

use super::spread::cut_cluster;
use super::*;

/// Each request comes from a new client of node 3, and all in one turn.
fn begin_all(cluster: &mut Cluster, requests: impl IntoIterator<Item = impl AsRef<str>>) {
    for lines in requests {
        let client = cluster.connect(3);
        lines.as_ref().split("; ").for_each(|line| cluster.send(3, client, line));
    }
    cluster.settle();
}

fn withhold_envelopes(cluster: &mut Cluster) {
    cluster.withholds = |from, _, method, _| (from, method) == (3, TRANSACT);
}

fn take_envelopes(cluster: &mut Cluster) -> Vec<Envelope> {
    cluster.withheld.drain(..).map(|body| Envelope::decode(body).unwrap()).collect()
}

fn deliver_envelope(cluster: &mut Cluster, envelope: &Envelope) {
    cluster.say(3, 1, (TRANSACT, envelope.encode_to_vec().into()));
    cluster.settle();
}

fn conflicts(cluster: &Cluster) -> u64 {
    cluster.machines[&3].node.status().unwrap().transactions.unwrap().counts.conflicts
}

/// One conflict has failed a large batch of node 3, so its next batches reserve. They arrive only by [`deliver_envelope`].
fn reserving_cluster() -> Cluster {
    let mut cluster = cut_cluster();
    withhold_steps(&mut cluster);
    begin_all(&mut cluster, (0..100).map(|number| format!("MSETEX 2 b{number} 1 y{number} 1 KEEPTTL")));
    let prepares = take_steps(&mut cluster);
    assert_eq!(run(&mut cluster, 1, "SET b0 0"), "+OK");
    heal(&mut cluster);
    deliver(&mut cluster, 1, &prepares);
    assert_eq!(replies(&mut cluster, 3, 100), [":1"; 100]);
    assert_nothing_is_left(&mut cluster);
    cluster.pass(ELECTION_TIMEOUT);
    withhold_envelopes(&mut cluster);
    cluster
}

/// Those of the keys `a1` to `a4` that these messages reserve.
fn reserved(envelopes: &[Envelope]) -> Vec<&'static str> {
    let is_reserved = |name: &&str| {
        envelopes.iter().flat_map(|envelope| &envelope.steps).any(|step| {
            matches!(&step.action, Some(Action::Lock(lock)) if lock.is_reservation && Locks::from(&**lock).writes.has(&key::encode(0, name.as_bytes())))
        })
    };
    ["a1", "a2", "a3", "a4"].into_iter().filter(is_reserved).collect()
}

#[test]
fn a_batch_reserves_and_fetches_in_one_round_trip() {
    let cluster = &mut reserving_cluster();
    begin_all(cluster, ["MSETNX a1 1 z1 1"]);
    let first = take_envelopes(cluster);
    assert_eq!((first.len(), reserved(&first), first[0].fetches.len()), (1, vec!["a1"], 2));
    deliver_envelope(cluster, &first[0]);
    let second = take_envelopes(cluster).remove(0);
    assert!(second.fetches.is_empty() && second.steps.iter().all(|it| matches!(it.action, Some(Action::Prepare(_)))));
    deliver_envelope(cluster, &second);
    assert_eq!(cluster.take_replies(3), [":1"]);
}

#[test]
fn what_was_fetched_before_a_change_is_fetched_again_without_a_conflict() {
    let cluster = &mut reserving_cluster();
    let before = conflicts(cluster);
    begin_all(cluster, ["MULTI; INCR a1; INCR z1; EXEC"]);
    let both = take_envelopes(cluster).remove(0);
    deliver_envelope(cluster, &Envelope { steps: Vec::new(), ..both.clone() });
    assert_eq!(run(cluster, 1, "SET a1 5"), "+OK");
    heal(cluster);
    deliver_envelope(cluster, &Envelope { fetches: Vec::new(), ..both });
    assert_eq!(replies(cluster, 3, 4)[3], "*2 :6 :1");
    assert_eq!(conflicts(cluster), before);
}

#[test]
fn requests_that_arrive_during_a_batch_share_the_next_and_keep_their_order() {
    let cluster = &mut reserving_cluster();
    let (before, mut sent) = (conflicts(cluster), Vec::new());
    let turns: [(&[&str], &[&str]); 4] = [
        (&["MSET a1 first z1 1"], &["a1"]),
        (&["MSET a2 1 z2 1"], &[]),
        (&["MSET a1 second z3 second"], &[]),
        (&["MSET a3 1 z3 third", "MSET a4 1 z4 1", "MSET b 1 y 1"], &[]),
    ];
    for (requests, expected) in turns {
        begin_all(cluster, requests);
        let envelopes = take_envelopes(cluster);
        assert_eq!(reserved(&envelopes), expected, "{requests:?}");
        sent.extend(envelopes);
    }
    // The reservations of the first batch, and then its Prepares.
    for _ in 0..2 {
        sent.iter().for_each(|envelope| deliver_envelope(cluster, envelope));
        sent = take_envelopes(cluster);
    }
    assert_eq!(reserved(&sent), ["a1", "a2", "a3", "a4"]);
    heal(cluster);
    sent.iter().for_each(|envelope| deliver_envelope(cluster, envelope));
    assert_eq!(replies(cluster, 3, 6), ["+OK"; 6]);
    assert_eq!((run(cluster, 1, "MGET a1 z3").as_str(), conflicts(cluster)), ("*2 $6 second $5 third", before));
}

#[test]
fn a_batch_stays_together_when_all_ranges_are_slow() {
    let cluster = &mut cut_cluster();
    withhold_envelopes(cluster);
    let mut prepares_of_wave = |wave: usize| {
        begin_all(cluster, (0..20).map(|number| format!("MSETNX a{wave}-{number} 1 z{wave}-{number} 1")));
        let (mut prepares, mut answered) = (0, Vec::new());
        for _ in 0..10 {
            // This is longer than a batch may take in an idle cluster.
            cluster.pass(30);
            for envelope in take_envelopes(cluster) {
                let steps = envelope.steps.iter();
                prepares += steps.filter(|step| matches!(step.action, Some(Action::Prepare(_)))).count();
                deliver(cluster, 1, &envelope.steps);
                deliver_envelope(cluster, &Envelope { steps: Vec::new(), ..envelope });
            }
            answered.extend(cluster.take_replies(3));
        }
        assert_eq!(answered, [":1"; 20]);
        prepares
    };
    // The first wave cannot know that no range has failed. It halves the size of batches.
    assert_eq!([prepares_of_wave(1), prepares_of_wave(2)], [40, 4]);
}
