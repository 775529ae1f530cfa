//! Clusters with more nodes than copies: they spread, repair and drain by themselves, and a node without a replica serves everything.
//!
//! `commands/differential.rs` compares such a node with Redis.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Stdio;

use dstore_e2e::dataset::Dataset;
use dstore_e2e::recorder::Recorder;
use dstore_e2e::{ask, call, refused};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, SMALL, STEADY, run, run_to_end, until};
use dstore_testkit::ranges::{self, split};
use dstore_testkit::seed::seed;
use dstore_testkit::spread::{self, Range, administer, is_even};

/// Four equal parts of a [`Dataset`].
const CUTS: &str = "k4,k8,kc";

/// With the default sizes, preparing the nodes' logs would take most of a test's time.
fn plan(name: &str) -> Plan {
    Plan::new(name).flags(&SMALL)
}

fn client(cluster: &Cluster, node: usize) -> Client {
    Client::connect(cluster.address(node), PATIENCE).unwrap()
}

/// The answer to these words, which must be no error.
#[track_caller]
fn say(client: &mut Client, line: &str) -> Reply {
    let reply = call(client, &Vec::from_iter(line.split(' ')));
    assert!(!matches!(reply, Reply::Error(_)), "{line:.60}: {reply:?}");
    reply
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.into())
}

/// Writes so many hundreds of keys of 1 KB.
fn fill(cluster: &Cluster, hundreds: usize) -> Dataset {
    let (mut data, mut client) = (Dataset::new(seed()), client(cluster, 0));
    (0..hundreds).for_each(|_| data.add(&mut client, 100, 1000).unwrap());
    data
}

/// Waits until each range passes a test.
fn wait_all(cluster: &Cluster, via: usize, what: &str, is_done: impl Fn(&Range) -> bool) -> Vec<Range> {
    spread::wait(cluster, via, what, |ranges| ranges.iter().all(|range| range.is_at_rest && is_done(range)))
}

/// Whether a node itself reports a replica of any of these ranges.
fn holds_any(cluster: &Cluster, node: usize, ranges: &[Range]) -> bool {
    let Reply::Bulk(text) = ask(cluster, node, &["INFO", "raft"]) else { panic!("INFO has failed") };
    let text = String::from_utf8(text).unwrap();
    ranges.iter().any(|range| text.contains(&format!(":id={},", range.id)))
}

/// A cut cluster with a node in each of these zones.
fn start_in_zones(name: &str, zones: &[&str]) -> Cluster {
    let mut cluster = plan(name).nodes(zones.len()).flags(&["--replicas", "3"]).prepare();
    for (node, zone) in zones.iter().enumerate() {
        cluster.add_flags(node, &["--place", &format!("zone={zone},host=m{node}")]);
    }
    cluster.start_all();
    split(cluster.address(0), CUTS);
    cluster
}

/// Three nodes with ranges that part at `m`, and the number of a fourth without a replica.
fn start_with_empty_node(name: &str, flags: &[&str]) -> (Cluster, usize) {
    // An election may lose events, and invalidates all tracked keys.
    let mut cluster = spread::start(plan(name).flags(flags).flags(&STEADY), "m");
    spread::wait_for_leaders(&cluster);
    let empty = spread::join_empty(&mut cluster);
    let ranges = spread::list(&cluster, 0);
    until("the node has no replica", || (!holds_any(&cluster, empty, &ranges)).then_some(()));
    (cluster, empty)
}

/// The body of the next message of a subscription.
fn message(listener: &mut Client) -> Reply {
    let Reply::Array(mut parts) = listener.receive().unwrap() else { panic!("a message is an array") };
    parts.pop().unwrap()
}

#[test]
fn a_cluster_spreads_by_itself_and_a_new_node_gets_its_share() {
    let mut cluster = plan("placement-spread").nodes(4).flags(&["--range-bytes-min", "64KiB"]).start();
    let data = fill(&cluster, 20);
    let wait_for_shares = |cluster: &Cluster| {
        let ids = spread::ids(cluster);
        spread::wait(cluster, 0, "each node has its share", |ranges| {
            ranges.iter().all(|range| range.has_three_of(&ids))
                && spread::shares(ranges, &ids).iter().all(|share| (0.8..=1.2).contains(share))
        });
    };
    wait_for_shares(&cluster);
    cluster.join(0);
    wait_for_shares(&cluster);
    cluster.nodes().for_each(|node| data.verify(&mut client(&cluster, node)));
    cluster.check();
}

#[test]
fn a_dead_nodes_copies_are_repaired_and_it_drops_them_when_it_returns() {
    let mut cluster = spread::start(plan("placement-repair").nodes(4), CUTS);
    let (mut data, ids) = (fill(&cluster, 2), spread::ids(&cluster));
    assert!(holds_any(&cluster, 3, &spread::list(&cluster, 0)));
    administer(&cluster, 0, &["placement", "--repair-after", "3s"]);
    cluster.kill(3);
    let ranges = wait_all(&cluster, 0, "the others have all copies", |range| range.has_three_of(&ids[..3]));
    // The dead node still has these keys. They must not come back with it.
    let deleted = Vec::from_iter(data.remove(|key| key % 2 == 0).into_iter().map(dstore_e2e::dataset::name));
    say(&mut client(&cluster, 0), &format!("DEL {}", deleted.join(" ")));

    administer(&cluster, 0, &["placement", "--pause", "--repair-after", "5m"]);
    cluster.restart(3);
    data.verify(&mut client(&cluster, 3));
    until("the node has dropped its copies", || (!holds_any(&cluster, 3, &ranges)).then_some(()));
    administer(&cluster, 0, &["placement", "--resume"]);
    spread::wait(&cluster, 3, "the node has its share again", |ranges| is_even(ranges, &ids));
    data.verify(&mut client(&cluster, 3));
    cluster.check();
}

#[test]
fn a_node_is_drained_before_it_is_removed() {
    let mut cluster = spread::start(plan("placement-drain").nodes(4), CUTS);
    let (data, ids) = (fill(&cluster, 2), spread::ids(&cluster));
    cluster.remove(0, 3, &ids[3]);
    // No repair may make up for an incomplete drain.
    administer(&cluster, 0, &["placement", "--pause"]);
    wait_all(&cluster, 0, "the others have all copies", |range| range.has_three_of(&ids[..3]));
    cluster.check();
    data.verify(&mut client(&cluster, 0));
}

#[test]
fn a_removal_is_cancelled_while_its_node_drains() {
    let mut cluster = spread::start(plan("placement-cancel").nodes(4), CUTS);
    let (data, ids, via) = (fill(&cluster, 40), spread::ids(&cluster), cluster.address(0));
    let tool = |words: &[&str]| ranges::command(&[via], words);
    let cancel = || tool(&["cancel", "--removal", &ids[3][..8]]);
    refused(&run_to_end(&mut cancel(), b""), "is not being removed");
    administer(&cluster, 0, &["placement", "--move-bytes-per-second", "64KiB"]);
    let removal = tool(&["remove", &ids[3]]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until("the node drains", || {
        let listed = run_to_end(&mut tool(&["operations", "--json"]), b"").stdout;
        String::from_utf8_lossy(&listed).contains("removal").then_some(())
    });
    assert!(run(&mut cancel(), b"").contains("is cancelled"));
    refused(&removal.wait_with_output().unwrap(), "was cancelled");

    administer(&cluster, 0, &["placement", "--move-bytes-per-second", "0"]);
    data.verify(&mut client(&cluster, 3));
    cluster.remove(0, 3, &ids[3]);
    refused(&run_to_end(&mut cancel(), b""), "too late");
    data.verify(&mut client(&cluster, 0));
}

#[test]
fn five_founders_keep_five_copies_after_the_first_split() {
    let cluster = plan("placement-five").nodes(5).start();
    split(cluster.address(0), "m");
    let policy = administer(&cluster, 0, &["placement", "--json"]);
    assert!(policy.contains("\"replicas\": 5"), "{policy}");
    wait_all(&cluster, 0, "each range has five voters", |range| range.is_at_rest && range.voters.len() == 5);
}

#[test]
fn the_loss_of_a_zone_loses_nothing() {
    let mut cluster = start_in_zones("placement-zones", &["a", "a", "a", "b", "b", "c"]);
    let (mut data, ids) = (fill(&cluster, 2), spread::ids(&cluster));
    let zones = [&ids[..3], &ids[3..5], &ids[5..]];
    let is_apart =
        |voters: &[String]| zones.iter().all(|zone| voters.iter().filter(|id| zone.contains(id)).count() == 1);
    wait_all(&cluster, 4, "each zone has one copy", |range| is_apart(&range.voters));
    // All founders voted in the system range, and half of them are in one zone.
    cluster.wait("a majority of voters outside the first zone", |cluster| {
        let voters = cluster.raft(4)?.parts.into_iter().filter(|(_, part)| part == "voter");
        let (inside, outside): (Vec<_>, Vec<_>) = voters.partition(|(id, _)| zones[0].contains(id));
        (inside.len() < outside.len()).then_some(())
    });
    administer(&cluster, 4, &["placement", "--repair-after", "3s"]);
    (0..3).for_each(|node| cluster.kill(node));
    data.add(&mut client(&cluster, 5), 100, 1000).unwrap();
    data.verify(&mut client(&cluster, 3));
    wait_all(&cluster, 4, "the other zones have all copies", |range| range.has_three_of(&ids[3..]));
    data.verify(&mut client(&cluster, 4));
}

#[test]
fn leaders_stay_in_their_zone_and_far_copies_do_not_vote() {
    let mut cluster = start_in_zones("placement-far", &["far", "a", "b", "c"]);
    let (mut data, ids) = (fill(&cluster, 2), spread::ids(&cluster));
    administer(&cluster, 1, &["placement", "--leader-place", "zone=c", "--far-place", "zone=far"]);
    let is_placed = |range: &Range| range.leader == ids[3] && range.voters.len() == 3 && range.learners == ids[..1];
    wait_all(&cluster, 1, "leaders and far copies are in their places", is_placed);
    let far = (ids[0].clone(), "learner".to_owned());
    cluster.wait("a far node without any vote", |cluster| cluster.raft(1)?.parts.contains(&far).then_some(()));

    // Two of four nodes are a majority only if the far one does not count.
    [0, 3].into_iter().for_each(|node| cluster.kill(node));
    data.add(&mut client(&cluster, 1), 100, 1000).unwrap();
    cluster.start_all();
    wait_all(&cluster, 1, "the leaders are back", is_placed);
    data.verify(&mut client(&cluster, 0));
    cluster.check();
}

#[test]
fn a_node_without_a_replica_tells_its_clients_of_changes() {
    let (cluster, empty) = start_with_empty_node("placement-changes", &[]);
    let [mut cache, mut invalidations, mut events, mut news] = [(); 4].map(|()| client(&cluster, empty));
    let Reply::Integer(id) = say(&mut invalidations, "CLIENT ID") else { panic!("an id is a number") };
    say(&mut invalidations, "SUBSCRIBE __redis__:invalidate");
    say(&mut cache, "CONFIG SET notify-keyspace-events E$x");
    say(&mut events, "PSUBSCRIBE __keyevent@0__:*");
    say(&mut news, "SUBSCRIBE news");
    say(&mut cache, &format!("CLIENT TRACKING ON REDIRECT {id}"));
    // While the node subscribes at the leaders, it may invalidate all keys at once.
    let mut flushes = 0;
    for node in cluster.nodes() {
        let mut writer = client(&cluster, node);
        for key in [format!("a{node}"), format!("z{node}")] {
            loop {
                say(&mut cache, &format!("GET {key}"));
                say(&mut writer, &format!("SET {key} 1"));
                assert_eq!(message(&mut events), bulk(&key));
                match message(&mut invalidations) {
                    Reply::Null => flushes += 1,
                    keys if keys == Reply::Array(vec![bulk(&key)]) => break,
                    keys => assert!(flushes > 0, "{keys:?} instead of {key}"),
                }
                assert!(flushes <= cluster.len(), "single keys are not invalidated");
            }
        }
        // One range, and a transaction over both.
        for keys in ["z z", "a z"] {
            let script =
                "redis.call('LPUSH',KEYS[1],1)redis.call('LPUSH',KEYS[2],1)redis.call('PUBLISH','news',ARGV[1])";
            let text = format!("{node}{}", &keys[..1]);
            say(&mut writer, &format!("EVAL {script} 2 {keys} {text}"));
            assert_eq!(message(&mut news), bulk(&text));
        }
    }
    say(&mut cache, "PEXPIRE z0 1");
    assert_eq!(message(&mut events), bulk("z0"));
}

#[test]
fn a_node_without_a_replica_obeys_maxmemory_and_counts_copies() {
    let (mut cluster, empty) = start_with_empty_node("placement-limits", &[]);
    let mut client = client(&cluster, empty);
    let value = "v".repeat(10_000);
    (0..20).for_each(|number| _ = say(&mut client, &format!("MSET a{number} {value} z{number} {value}")));
    assert_eq!(say(&mut client, "WAIT 2 0"), Reply::Integer(2));
    assert_eq!(say(&mut client, "WAIT 3 3000"), Reply::Integer(2), "the node itself has no copy");

    // Each range alone is below the limit.
    say(&mut client, "CONFIG SET maxmemory 300000");
    until("writes are refused", || {
        matches!(call(&mut client, &["SET", "a0", &value]), Reply::Error(text) if text.starts_with("OOM")).then_some(())
    });
    say(&mut client, "CONFIG SET maxmemory-policy allkeys-random");
    until("keys are evicted", || matches!(say(&mut client, "DBSIZE"), Reply::Integer(1..30)).then_some(()));
    say(&mut client, "CONFIG SET maxmemory 0");

    cluster.kill(0);
    say(&mut client, "MSET a 1 z 1");
    assert_eq!(say(&mut client, "WAIT 2 3000"), Reply::Integer(1));
}

#[test]
fn follower_reads_are_current_while_a_node_gains_and_loses_replicas() {
    let (cluster, empty) = start_with_empty_node("placement-reads", &["--follower-reads", "true"]);
    let (ids, recorder) = (spread::ids(&cluster), Recorder::start(&cluster, 1, seed()));
    recorder.wait_for_writes(&cluster.living(), 10);
    for range in spread::list(&cluster, 0) {
        spread::move_replica(&cluster, 0, range.id, &ids[0], &ids[empty]);
        recorder.wait_for_writes(&cluster.living(), 10);
    }
    recorder.finish(&cluster).assert_clean();
}
