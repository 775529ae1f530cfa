//! Hashes, lists, sets and sorted sets at a real cluster, beside a real Redis: the same random requests get the same answers, whichever node
//! takes them, and though leaders die in between.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use bytes::Bytes;
use dstore_testkit::answer::Answer;
use dstore_testkit::client::pack;
use dstore_testkit::cluster::Plan;
use dstore_testkit::collections::{Collections, KEYS, without_chance};
use dstore_testkit::process::{PATIENCE, start_redis_like};
use dstore_testkit::python::oracle;
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

const LEADERS: u64 = 4;
/// Requests that are sent at once.
const AT_ONCE: usize = 50;
const TURNS_EACH: u64 = 25;

struct Wire(BufReader<TcpStream>);

impl Wire {
    fn open(address: SocketAddr) -> Wire {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Wire(BufReader::new(stream))
    }

    fn ask(&mut self, requests: &[Vec<Bytes>]) -> Vec<Answer> {
        let mut bytes = Vec::new();
        for request in requests {
            pack(&mut bytes, &request.iter().map(|arg| &arg[..]).collect::<Vec<_>>());
        }
        self.0.get_mut().write_all(&bytes).unwrap();
        requests.iter().map(|_| Answer::read(&mut self.0).unwrap()).collect()
    }
}

/// What shows all of a key, whatever it is.
fn looks() -> Vec<Vec<Bytes>> {
    let looks = ["lrange KEY 0 -1", "zrange KEY 0 -1 withscores", "hgetall KEY", "smembers KEY", "get KEY"];
    let line = |line: &str, key: &str| line.replace("KEY", key).split(' ').map(|word| word.to_owned().into()).collect();
    KEYS.iter().flat_map(|key| looks.iter().map(move |look| line(look, key))).collect()
}

#[test]
fn a_cluster_answers_about_collections_as_redis_does_though_its_leaders_die() {
    let scratch = Scratch::new("collections");
    let redis = start_redis_like(&oracle(), &scratch, scratch.path(), &["--save", ""]);
    let mut cluster = Plan::new("collections-nodes").start();
    let mut theirs = Wire::open(redis.address());
    for round in 0..LEADERS {
        let leader = cluster.leader();
        let members = if round % 2 == 0 { 30 } else { 2_000 };
        let mut generator = Collections { random: Random(seed() + round), members };
        let mut wires: Vec<Wire> = cluster.nodes().map(|node| Wire::open(cluster.address(node))).collect();
        let nodes = wires.len();
        for turn in 0..TURNS_EACH {
            let mut requests: Vec<Vec<Bytes>> = (0..AT_ONCE).map(|_| generator.request()).collect();
            if turn + 1 == TURNS_EACH {
                requests = looks();
            }
            let ours = wires[turn as usize % nodes].ask(&requests);
            for ((request, theirs), ours) in requests.iter().zip(theirs.ask(&requests)).zip(ours) {
                let command = String::from_utf8_lossy(&request[0]);
                let [theirs, ours] = [theirs, ours].map(|answer| without_chance(&command, &answer));
                assert_eq!(theirs, ours, "round {round}, turn {turn}: {request:?}");
            }
        }
        cluster.kill(leader);
        let heir = cluster.leader_besides(leader);
        let ours = Wire::open(cluster.address(heir)).ask(&looks());
        for ((request, theirs), ours) in looks().iter().zip(theirs.ask(&looks())).zip(ours) {
            let command = String::from_utf8_lossy(&request[0]);
            let [theirs, ours] = [theirs, ours].map(|answer| without_chance(&command, &answer));
            assert_eq!(theirs, ours, "after the leader of round {round} had died: {request:?}");
        }
        cluster.restart(leader);
    }
    cluster.wait_all_equal();
    println!("{}", cluster.check());
}
