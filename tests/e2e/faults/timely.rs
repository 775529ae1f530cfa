//! What a cluster answers in time while something is missing: a quorum, the right secret, or fast disks.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking, as tests do

use std::time::{Duration, Instant};

use dstore_e2e::recorder::Recorder;
use dstore_e2e::{ask, call};
use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::cluster::{Plan, write_secret};
use dstore_testkit::powerloss::{Fault, Style};
use dstore_testkit::process::{PATIENCE, SMALL, alone};
use dstore_testkit::seed::seed;

fn plan(name: &str) -> Plan {
    Plan::new(name).in_memory().flags(&SMALL).flags(&["--ballast-bytes", "0"])
}

#[test]
fn a_node_without_a_quorum_says_so_in_time_for_reads_too() {
    let _alone = alone();
    let timeout = Duration::from_millis(1_500);
    let mut cluster = plan("quorum").flags(&["--request-timeout-ms", "1500"]).start();
    let recorder = Recorder::start(&cluster, 1, seed());
    recorder.wait_for_writes(&[0, 1, 2], 50);
    let last = cluster.leader();
    for other in cluster.others(last) {
        cluster.kill(other);
    }
    for command in [&["GET", "k"][..], &["SET", "k", "v"], &["MGET", "a", "b"], &["INCR", "n"]] {
        // Writes that the leader has begun are uncertain. Then it knows that it has no quorum, and refuses.
        let begun = Instant::now();
        let refused = cluster.wait("a refusal", |cluster| {
            let asked = Instant::now();
            let reply = ask(cluster, last, command);
            let took = asked.elapsed();
            // Timers and a busy machine take their share; twice the timeout is no share.
            assert!(took < timeout * 2, "{command:?} was answered after {took:?}: {reply:?}");
            match reply {
                Reply::Error(text) if text.starts_with("NOQUORUM") => Some(text),
                Reply::Error(text) if text.starts_with("UNCERTAIN") && command[0] != "GET" => None,
                reply => panic!("{command:?} without a quorum: {reply:?}"),
            }
        });
        println!("{command:?} refused after {:.3?}: {refused}", begun.elapsed());
        assert!(refused.contains("not executed"), "{refused}");
    }
    cluster.start_all();
    recorder.wait_for_writes(&[0, 1, 2], 50);
    let verdict = recorder.finish(&cluster);
    println!("{verdict}");
    verdict.assert_clean();
    assert!(matches!(ask(&cluster, last, &["GET", "n"]), Reply::Null), "refused commands had an effect");
    cluster.wait_all_equal();
}

#[test]
fn a_node_with_another_secret_gets_nowhere() {
    let _alone = alone();
    let mut cluster = plan("stranger").flags(&["--request-timeout-ms", "1000", "--disk-stall-ms", "60000"]).start();
    cluster.wait("a write", |it| (ask(it, 0, &["SET", "k", "v"]) == Reply::Simple("OK".into())).then_some(()));
    let leader = cluster.leader();
    let [stranger, other] = cluster.others(leader)[..] else { panic!("three nodes") };
    cluster.kill(stranger);
    write_secret(cluster.scratch(), "secret", "a secret that nobody else has");
    cluster.restart(stranger);
    let reply = ask(&cluster, stranger, &["GET", "k"]);
    assert!(matches!(&reply, Reply::Error(text) if text.starts_with("NOQUORUM")), "{reply:?}");
    assert!(cluster.stderr(stranger).contains("secret"), "it does not say why:\n{}", cluster.stderr(stranger));
    // It disturbs nobody who knows the secret, and reaches none of them for itself.
    for node in [leader, other] {
        assert_eq!(ask(&cluster, node, &["GET", "k"]), Reply::Bulk(b"v".to_vec()));
    }
    assert_eq!(cluster.leader_besides(stranger), leader, "{}", cluster.describe());
}

/// Long values that cannot be made short, so that each look-up of one reads a block of its own.
const COLD_KEYS: usize = 3_000;
const COLD_VALUE_WORDS: u64 = 1 << 10;

fn cold_value(key: usize) -> String {
    let word = |at: u64| (key as u64 * COLD_VALUE_WORDS + at + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (0..COLD_VALUE_WORDS).map(|at| format!("{:016x}", word(at) ^ word(at) >> 29)).collect()
}

/// Clients that read what is not in memory, and how long each of the reads from files that this takes lasts.
const COLD_CLIENTS: usize = 24;
const READ_STALL: Duration = Duration::from_millis(100);

#[test]
fn a_leader_whose_reads_take_long_goes_on_leading_and_serves_what_it_has_in_memory() {
    let _alone = alone();
    let mut cluster = plan("slow-reads").watched().prepare();
    for node in cluster.nodes() {
        cluster.power(node).only_in("/data/").unwrap();
    }
    cluster.start_all();
    let mut client = cluster.dialer().connect(cluster.address(cluster.leader()), PATIENCE).unwrap();
    for key in 0..COLD_KEYS {
        assert_eq!(
            call(&mut client, &["SET", &format!("cold:{key}"), &cold_value(key)]),
            Reply::Simple("OK".to_owned())
        );
    }
    // Most of it was flushed, and is not in memory when they start again.
    for node in cluster.nodes() {
        cluster.cut_power(node, Style::Best, 0);
    }
    cluster.start_all();
    let leader = cluster.leader();
    assert_eq!(ask(&cluster, leader, &["SET", "hot", "1"]), Reply::Simple("OK".to_owned()));
    let term = cluster.raft(leader).unwrap().term;
    cluster.power(leader).inject(Fault::ReadsStallMs(u64::try_from(READ_STALL.as_millis()).unwrap())).unwrap();

    let dialer = cluster.dialer();
    let mut cold: Vec<Client> =
        (0..COLD_CLIENTS).map(|_| dialer.connect(cluster.address(leader), PATIENCE).unwrap()).collect();
    let mut hot = dialer.connect(cluster.address(leader), PATIENCE).unwrap();
    let began = Instant::now();
    let key_of = |client: usize| client * (COLD_KEYS / COLD_CLIENTS);
    for (at, client) in cold.iter_mut().enumerate() {
        let mut request = Vec::new();
        pack(&mut request, &[b"GET", format!("cold:{}", key_of(at)).as_bytes()]);
        client.send(&request).unwrap();
    }
    let (mut longest, mut calls) = (Duration::ZERO, 0);
    while began.elapsed() < READ_STALL * 10 {
        let asked = Instant::now();
        assert_eq!(call(&mut hot, &["INCR", "hot"]), Reply::Integer(calls + 2));
        (longest, calls) = (longest.max(asked.elapsed()), calls + 1);
    }
    for (at, client) in cold.iter_mut().enumerate() {
        assert_eq!(client.receive().unwrap(), Reply::Bulk(cold_value(key_of(at)).into_bytes()));
    }
    let took = began.elapsed();
    cluster.power(leader).clear_faults().unwrap();
    let elsewhere = cluster.info(leader, "stats", "dstore_rehearsals").unwrap();
    let term_after = cluster.raft(cluster.leader()).unwrap().term;
    println!(
        "{COLD_CLIENTS} reads of {READ_STALL:?} or more each: {took:.3?}, {elsewhere} rehearsals; meanwhile {calls} \
         INCRs, the longest {longest:.3?}; term {term} -> {term_after}"
    );
    assert_ne!(elsewhere, "0", "the loop did it all by itself");
    let by_itself = READ_STALL * u32::try_from(COLD_CLIENTS).unwrap();
    assert!(longest < by_itself / 2, "{longest:?}: if the loop read by itself it would be {by_itself:?} at least");
    if std::env::var_os("DISK_TIMES").is_some() {
        assert_eq!(term_after, term);
    }
}
