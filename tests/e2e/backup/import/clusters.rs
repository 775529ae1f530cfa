//! A Redis Cluster is imported by one command, while its slots move and its primaries change.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, SMALL, Signal, until};
use dstore_testkit::python::{redis8_server, valkey_server};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

use super::redis_cluster::{ClusterClient, RedisCluster};
use super::{Import, assert_has, call, compare_exactly, requirements};

/// Hash tags, their slots, and the primaries that have those at first.
const TAGS: [(&str, &str, usize); 6] =
    [("b", "3300", 0), ("c", "7365", 1), ("a", "15495", 2), ("f", "3168", 0), ("g", "7233", 1), ("d", "11298", 2)];
/// `#` becomes a hash tag, and `?` a small number.
const WRITES: &[&str] = &[
    "SET #string? ? EX 3600",
    "SET #brief? ? PX 300",
    "APPEND #string? ?",
    "RENAME #string? #string?",
    "DEL #string?",
    "RPUSH #list? ? ?",
    "LPOP #list? 3",
    "LMOVE #list? #list? LEFT RIGHT",
    "LSET #list? 0 ?",
    "SADD #set? ? ?",
    "SPOP #set?",
    "SUNIONSTORE #set? #set? #set?",
    "ZINCRBY #zset? ? ?",
    "HINCRBY #hash? ? 1",
    "HSETEX #hash? EX 3600 FIELDS 1 f? ?",
    "XADD #stream? MAXLEN 5 * ? ?",
    "INCR spread???",
];
const LIBRARY: &str = "#!lua name=one\nredis.register_function('one',function()return(1)end)";

/// A Redis Cluster of three primaries, and a cluster of one node.
struct Sides {
    source: RedisCluster,
    cluster: Cluster,
    scratch: Scratch,
}

impl Sides {
    fn new(name: &str, program: PathBuf) -> Sides {
        let cluster = Plan::new(&format!("import-{name}-nodes")).nodes(1).flags(&SMALL).in_memory().start();
        Sides { source: RedisCluster::start(name, program), cluster, scratch: Scratch::new(&format!("import-{name}")) }
    }

    /// Redis 8.8, with a counter in each tag's slot.
    fn filled(name: &str) -> Sides {
        let sides = Sides::new(name, redis8_server(&requirements()));
        for (tag, _, node) in TAGS {
            sides.source.call(node, &format!("SET {{{tag}}}count 1 EX 3600"));
        }
        sides
    }

    fn import(&self, node: usize, flags: &[&str]) -> Import {
        let url = self.source.url(node);
        Import::start_with(&[&[&url[..]], flags].concat(), Stdio::null(), &self.cluster, &self.scratch)
    }

    fn follow(&self, flags: &[&str]) -> Import {
        let mut import = self.import(1, flags);
        import.wait_for("following");
        import
    }

    fn node(&self, commands: &str) -> String {
        call(self.cluster.address(0), commands)
    }

    fn wait_for(&self, commands: &str, replies: &str) {
        until(commands, || (self.node(commands) == replies).then_some(()));
    }

    fn compare(&self) -> String {
        compare_exactly(self.source.nodes[1].address(), self.cluster.address(0))
    }
}

/// Sends a random write, and counts up a key of the same slot.
fn write(client: &mut ClusterClient, random: &mut Random, counts: &mut [i64]) -> io::Result<()> {
    let (at, pattern) = (random.below(TAGS.len() as u64) as usize, random.pick(WRITES));
    let tag = format!("{{{}}}", TAGS[at].0);
    let fill = |letter| if letter == '?' { random.below(5).to_string() } else { String::from(letter) };
    let reply = client.call(&pattern.chars().map(fill).collect::<String>().replace('#', &tag))?;
    let is_expected = |error: &str| error.starts_with("TRYAGAIN") || error.contains("no such key");
    assert!(!matches!(&reply, Reply::Error(error) if !is_expected(error)), "{pattern}: {reply:?}");
    if let Reply::Integer(count) = client.call(&format!("INCR {tag}count"))? {
        counts[at] = count;
    }
    Ok(())
}

/// Moves the tags' slots round and round, in both ways, until the source disconnects its clients.
fn move_slots(mut client: ClusterClient, moves: &AtomicUsize) -> io::Result<()> {
    for turn in 0.. {
        let ((_, slot, first), round) = (TAGS[turn % TAGS.len()], turn / TAGS.len());
        let (from, to) = ((first + round) % 3, (first + round + 1) % 3);
        if (turn + round) % 2 == 0 {
            client.move_slot(slot, from, to)?
        } else {
            client.move_slot_atomically(slot, from, to)?
        }
        moves.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

fn import_under_load(sides: &Sides, flags: &[&str]) {
    let (mut client, mut random, mut counts) = (sides.source.client(), Random(seed()), [0; TAGS.len()]);
    (0..1000).for_each(|_| write(&mut client, &mut random, &mut counts).unwrap());
    let writer = thread::spawn(move || {
        while write(&mut client, &mut random, &mut counts).is_ok() {
            sleep(Duration::from_millis(5));
        }
        counts
    });
    let (client, moves) = (sides.source.client(), Arc::new(AtomicUsize::new(0)));
    let mover = thread::spawn({
        let moves = moves.clone();
        move || move_slots(client, &moves)
    });
    let mut import = sides.follow(flags);
    let wanted = moves.load(Ordering::Relaxed) + TAGS.len();
    until("each slot has moved", || (moves.load(Ordering::Relaxed) >= wanted || mover.is_finished()).then_some(()));
    import.go_on();
    import.wait_for("ready");
    println!("{} moves; {}", moves.load(Ordering::Relaxed), sides.compare());
    import.go_on();
    let output = import.ends_with(Some(0));
    assert_has(&output, "both sides are equal");
    assert!(!output.contains("refused"), "{output}");
    assert!(mover.join().unwrap().is_err(), "the source should have disconnected its clients");
    for ((tag, ..), count) in TAGS.iter().zip(writer.join().unwrap()) {
        assert_eq!(sides.node(&format!("GET {{{tag}}}count")), count.to_string(), "the last acknowledged count");
    }
}

#[test]
fn a_redis_cluster_under_load_is_imported_while_its_slots_move() {
    import_under_load(&Sides::new("moving", redis8_server(&requirements())), &[]);
}

#[test]
fn a_valkey_cluster_under_load_is_imported_while_its_slots_move() {
    import_under_load(&Sides::new("moving-valkey", valkey_server(&requirements())), &["--no-compare"]);
}

#[test]
fn moves_flushes_and_libraries_are_followed_in_any_order_and_across_an_interruption() {
    let sides = Sides::filled("orders");
    let (source, mut client) = (&sides.source, sides.source.client());
    let import = sides.follow(&[]);
    // The import then finds all changes at once, and takes them primary by primary. One of the first two moves arrives backwards.
    import.signal(Signal::STOP);
    client.move_slot("3300", 0, 2).unwrap();
    client.move_slot("15495", 2, 0).unwrap();
    client.move_slot_atomically("7365", 1, 0).unwrap();
    for node in &source.nodes {
        let mut node = Client::connect(node.address(), PATIENCE).unwrap();
        for command in [["FUNCTION", "LOAD", LIBRARY], ["FUNCTION", "DELETE", "one"], ["FUNCTION", "LOAD", LIBRARY]] {
            node.call(&command.map(str::as_bytes)).unwrap();
        }
    }
    source.call(2, "FUNCTION FLUSH");
    source.call(1, "FLUSHALL; INCR {g}new");
    for tag in ["a", "b", "c"] {
        client.call(&format!("INCR {{{tag}}}count")).unwrap();
    }
    import.signal(Signal::CONT);
    sides.wait_for("MGET {a}count {b}count {c}count {g}count {g}new {f}count", "2 2 2 nil 1 1");
    drop(import);

    source.call(2, "FLUSHDB; SET {d}one 1; SET {d}two 2");
    client.open_slot("11298", 2, 1).unwrap();
    client.migrate("{d}one", 2, 1).unwrap();
    let mut import = sides.import(0, &[]);
    import.wait_for("continuing");
    let output = import.switch();
    assert_has(&output, "both sides are equal");
    assert!(!output.contains("refused"), "{output}");
    assert_eq!(sides.node("MGET {b}count {d}count {d}one {d}two; FCALL one 0"), "nil nil 1 2 1");
    sides.compare();
}

#[test]
fn new_primaries_and_failovers_are_followed() {
    let mut sides = Sides::filled("primaries");
    let [new, replica] = [sides.source.add_node(), sides.source.add_replica(0)];
    let mut import = sides.import(replica, &[]);
    import.wait_for("following");
    let mut client = sides.source.client();
    client.move_slot("7365", 1, new).unwrap();
    client.call("INCR {c}count").unwrap();
    import.wait_for("the primaries of the source have changed");
    sides.wait_for("GET {c}count", "2");

    // With no PING on its way, the replica has all that the import has.
    sides.source.call(0, "CONFIG SET repl-ping-replica-period 3600; INCR {b}count; WAIT 2 0");
    // The new primary loses its only slot.
    client.move_slot("7365", new, 2).unwrap();
    client.call("INCR {c}count").unwrap();
    import.wait_for("the primaries of the source have changed");
    sides.source.nodes[0].kill();
    import.wait_for("waiting for the source's primaries");
    sides.source.promote(replica, "TAKEOVER", &[1, 2, new]);
    sides.source.call(replica, "INCR {b}count");
    assert_has(&import.switch(), "both sides are equal");
    assert_eq!(sides.node("MGET {b}count {c}count {f}count"), "3 3 1");
    sides.compare();
}

#[test]
fn a_failover_that_loses_writes_ends_the_import() {
    let mut sides = Sides::filled("lossy");
    let replica = sides.source.add_replica(0);
    let import = sides.follow(&[]);
    // The replica is cut off, and cannot log in again.
    sides.source.call(replica, "CONFIG SET masteruser nobody masterauth wrong; CLIENT KILL TYPE master");
    sides.source.call(0, "INCR {b}count");
    sides.wait_for("GET {b}count", "2");
    sides.source.nodes[0].kill();
    sides.source.promote(replica, "TAKEOVER", &[1, 2]);
    assert_has(&import.ends_with(Some(1)), "cannot continue its changes");
    assert_eq!(sides.node("GET {b}count"), "2");
}

#[test]
fn all_primaries_are_held_and_a_failover_after_ready_fails_the_import() {
    let mut sides = Sides::filled("held");
    let replica = sides.source.add_replica(0);
    let mut import = sides.follow(&[]);
    import.go_on();
    import.wait_for("ready");
    for (tag, _, node) in TAGS {
        let mut client = Client::connect(sides.source.nodes[node].address(), Duration::from_millis(200)).unwrap();
        assert!(client.call(&[b"SET", tag.as_bytes(), b"late"]).is_err(), "primary {node} is not held");
    }
    sides.source.promote(replica, "TAKEOVER", &[1, 2]);
    let output = import.ends_with(Some(1));
    assert!(output.contains("not ready") && !output.contains("equal"), "{output}");
}
