//! The same conversation with a real Redis 8.8 and with a real node, over sockets: the answers must be
//! the same to the byte, in RESP2 and RESP3, but for what `dstore_e2e::exceptions` names.
//!
//! Several connections take turns. In its turn a connection sends a few hundred requests at once, the same to both
//! servers, and reads all answers before the next has its turn: so both servers execute everything in the same order,
//! and what one connection watches, others change. Now and then keys are made to expire and everything waits until they
//! have, and what is stored under each key is compared.
//!
//! The tests named `grammar` run `grammar/episodes.py` instead, which draws its requests from the oracle's COMMAND DOCS.
//!
//! `DIFFERENTIAL=1000000` compares that many requests, `DSTORE_SEED=n` repeats a run, and with
//! `DIFFERENTIAL_LOOKS=1` it finds the turn after which something else is stored.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::collections::VecDeque;
use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use dstore_e2e::conversation::{Conversation, Request};
use dstore_e2e::exceptions::excuses;
use dstore_testkit::answer::{Answer, read_raw};
use dstore_testkit::client::pack;
use dstore_testkit::cluster::Plan;
use dstore_testkit::collections::Collections;
use dstore_testkit::process::{Dstore, PATIENCE, STEADY, Server, start_redis_like};
use dstore_testkit::python::{interpreter, oracle, requirements, valkey_server};
use dstore_testkit::ranges::{Churn, split};
use dstore_testkit::requests::{KEYS, Random};
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;
use dstore_testkit::spread;

/// Requests compared in an ordinary test run.
const REQUESTS: u64 = 40_000;
/// And of those on values of some hundred KiB.
const LARGE_REQUESTS: u64 = 2_000;
const CONNECTIONS: usize = 4;
/// Requests of one turn, at most, and the turns between two looks at everything that is stored.
const TURN_REQUESTS_MAX: u64 = 300;
const TURNS_BETWEEN_LOOKS: u64 = 20;
/// The longest value on both sides, as small as Redis allows.
const VALUE_BYTES_MAX: [&str; 2] = ["1mb", "1MiB"];
/// Databases that hold anything.
const DATABASES: [&str; 5] = ["0", "1", "3", "4", "15"];
/// How many requests of a connection are shown when an answer differs.
const SHOWN: usize = 100;
const SHOWN_BYTES: usize = 300;

/// A connection to one of the servers.
struct Wire(BufReader<TcpStream>);

impl Wire {
    fn open(address: SocketAddr) -> Wire {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Wire(BufReader::new(stream))
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }
}

/// A connection to each.
struct Pair {
    redis: Wire,
    ours: Wire,
    /// What is in its MULTI.
    queued: Vec<Request>,
    /// Its last requests, and what Redis answered.
    last: VecDeque<String>,
}

impl Pair {
    fn open(servers: &Servers, connection: usize) -> Pair {
        let (redis, ours) =
            (Wire::open(servers.redis.address()), Wire::open(servers.ours[connection % servers.ours.len()]));
        Pair { redis, ours, queued: Vec::new(), last: VecDeque::new() }
    }

    /// Sends these requests to both and compares the answers.
    fn turn(&mut self, requests: &[Request]) -> Result<(), String> {
        let mut bytes = Vec::new();
        for request in requests {
            pack(&mut bytes, &request.args.iter().map(|arg| &arg[..]).collect::<Vec<_>>());
        }
        self.redis.send(&bytes);
        self.ours.send(&bytes);
        self.last.push_back("  a turn".to_owned());
        for request in requests {
            if request.answered {
                self.compare(request)?;
            } else {
                self.remember(request, "not answered");
            }
        }
        Ok(())
    }

    fn compare(&mut self, request: &Request) -> Result<(), String> {
        let theirs = read_raw(&mut self.redis.0).unwrap();
        let ours = read_raw(&mut self.ours.0);
        let ours = ours.unwrap_or_else(|error| panic!("{request:?}: {error}; before: {:#?}", self.last));
        let queued = match request {
            request if request.is("EXEC") || request.is("DISCARD") || request.is("RESET") => {
                std::mem::take(&mut self.queued)
            }
            _ => Vec::new(),
        };
        self.remember(request, &shown(&theirs));
        if theirs != ours && !excuses(request, &queued, &Answer::parse(&theirs), &Answer::parse(&ours)) {
            let last: Vec<&str> = self.last.iter().map(String::as_str).collect();
            let alike = theirs.iter().zip(&ours).take_while(|(their, our)| their == our).count();
            let from = alike.saturating_sub(SHOWN_BYTES / 2);
            let (theirs, ours) = (shown(&theirs[from..]), shown(&ours[from.min(ours.len())..]));
            let args = &request.args;
            let last = last.join("\n");
            return Err(format!("{last}\n{args:?}, from byte {from}\nRedis: {theirs}\nours:  {ours}"));
        }
        if theirs == b"+QUEUED\r\n" {
            self.queued.push(request.clone());
        }
        Ok(())
    }

    fn remember(&mut self, request: &Request, answer: &str) {
        if self.last.len() >= SHOWN {
            self.last.pop_front();
        }
        let args: Vec<Bytes> = request.args.iter().map(|arg| arg.slice(..arg.len().min(60))).collect();
        self.last.push_back(format!("  {args:?} -> {answer}"));
    }

    /// Both answers to a request, whatever they are.
    fn ask(&mut self, line: &str) -> [Answer; 2] {
        let mut bytes = Vec::new();
        pack(&mut bytes, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        [&mut self.redis, &mut self.ours].map(|wire| {
            wire.send(&bytes);
            Answer::read(&mut wire.0).unwrap()
        })
    }
}

fn shown(raw: &[u8]) -> String {
    String::from_utf8_lossy(&raw[..raw.len().min(SHOWN_BYTES)]).escape_debug().to_string()
}

struct Servers {
    redis: Server,
    ours: Vec<SocketAddr>,
    churn: Option<Churn>,
    _nodes: Box<dyn std::any::Any>,
}

/// How the keys are divided.
#[derive(Clone, Copy)]
enum Ranges {
    One,
    Cut(&'static str),
    /// They split and merge all the time.
    Churn,
    /// The same on three nodes. All connections use one that leads nothing at first.
    ChurnAtFollower,
    /// Cut on three nodes. All connections use a fourth, which has no replica.
    Elsewhere(&'static str),
}

impl Servers {
    fn start(scratch: &Scratch, about: About, ranges: Ranges) -> Servers {
        let [theirs, ours] = VALUE_BYTES_MAX;
        let redis = start_redis_like(
            &oracle(),
            scratch,
            &scratch.directory("redis"),
            &["--save", "", "--proto-max-bulk-len", theirs],
        );
        let flags = ["--value-bytes-max", ours];
        // An election would fail the next EXEC that watches an absent key.
        let plan = Plan::new("differential-nodes").flags(&flags).flags(&STEADY);
        if let Ranges::Elsewhere(cuts) = ranges {
            let mut cluster = plan.cuts(cuts).start();
            let empty = spread::join_empty(&mut cluster);
            return Servers { redis, ours: vec![cluster.address(empty)], churn: None, _nodes: Box::new(cluster) };
        }
        if let (Ranges::Cut(_) | Ranges::Churn, About::Collections(_)) | (Ranges::ChurnAtFollower, _) = (ranges, about)
        {
            let cluster = if let Ranges::Cut(cuts) = ranges { plan.cuts(cuts) } else { plan }.start();
            let leader = cluster.leader();
            let mut ours = cluster.addresses(cluster.others(leader).into_iter().chain([leader]));
            let churn = (!matches!(ranges, Ranges::Cut(_))).then(|| Churn::start(&ours[2..], scratch));
            if matches!(ranges, Ranges::ChurnAtFollower) {
                ours.truncate(1);
            }
            return Servers { redis, ours, churn, _nodes: Box::new(cluster) };
        }
        let node = Dstore::on(&scratch.directory("data")).flags(&flags).start(scratch);
        let node = node.unwrap_or_else(|refused| panic!("{refused:?}"));
        if let Ranges::Cut(cuts) = ranges {
            split(node.address(), cuts);
        }
        let churn = matches!(ranges, Ranges::Churn).then(|| Churn::start(&[node.address()], scratch));
        Servers { redis, ours: vec![node.address()], churn, _nodes: Box::new(node) }
    }
}

/// Makes some keys expire while everybody waits. Whoever watches one of them will see that.
fn let_some_expire(control: &mut Pair, conversation: &mut Conversation) {
    let random = &mut conversation.generator.random;
    control.ask(&format!("SELECT {}", random.below(2)));
    let keys: Vec<&str> = (0..3).map(|_| random.pick(&["a", "b", "ab", "key:1"])).collect();
    for key in &keys {
        control.ask(&format!("SET {key} soon PX {}", 1 + random.below(10)));
    }
    let gone = Answer::Integer(0);
    while control.ask(&format!("EXISTS {}", keys.join(" "))) != [gone.clone(), gone.clone()] {}
    // They count until they are swept, which a node does unasked, and Redis when it is asked for them.
    loop {
        control.ask(&format!("EXISTS {}", KEYS.join(" ")));
        let [theirs, ours] = control.ask("DBSIZE");
        if theirs == ours {
            break;
        }
    }
}

/// What is stored under every key, and until when.
fn compare_everything(control: &mut Pair, conversation: &Conversation) -> Result<(), String> {
    for db in DATABASES {
        control.turn(&[vec![Request::words(&format!("SELECT {db}"))], conversation.looks()].concat())?;
        loop {
            let [theirs, ours] = control.ask("DBSIZE");
            // What has expired counts until it is swept.
            if ours <= theirs {
                assert_eq!(theirs, ours, "keys in database {db}");
                break;
            }
        }
    }
    Ok(())
}

/// What Redis dumps of some strings, compressed ones among them; and a node must restore them, and the other way round.
fn payloads(control: &mut Pair) -> Vec<Bytes> {
    let long = "ab".repeat(30_000);
    let strings = ["hello", "7", "-300", "70000", "12345678901", "007", &long, &"abc".repeat(50)];
    strings
        .iter()
        .map(|string| {
            control.ask(&format!("SET dumped {string}"));
            let [theirs, ours] = control.ask("DUMP dumped");
            let swapped = [(&mut control.redis, &ours), (&mut control.ours, &theirs)];
            for (wire, payload) in swapped {
                let mut bytes = Vec::new();
                pack(&mut bytes, &[b"RESTORE", b"dumped", b"0", payload.bulk(), b"REPLACE"]);
                wire.send(&bytes);
                assert_eq!(Answer::read(&mut wire.0).unwrap(), Answer::Line("+OK".into()));
            }
            let wanted = Answer::Bulk(Some(Bytes::copy_from_slice(string.as_bytes())));
            assert_eq!(control.ask("GET dumped"), [wanted.clone(), wanted]);
            control.ask("DEL dumped");
            theirs.bulk().clone()
        })
        .collect()
}

/// What a conversation is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum About {
    /// Strings, keys, connection and server.
    Strings,
    /// Strings of some hundred KiB.
    LongStrings,
    /// All other types. Of so many members one is drawn.
    Collections(u64),
}

#[allow(clippy::print_stdout)] // belongs to the output of a test
fn run(name: &str, requests: u64, about: About, ranges: Ranges) {
    let (scratch, seed, large) = (Scratch::new(name), seed(), about == About::LongStrings);
    let servers = Servers::start(&scratch, about, ranges);
    let mut control = Pair::open(&servers, 0);
    let mut pairs: Vec<Pair> = (0..CONNECTIONS).map(|connection| Pair::open(&servers, connection)).collect();
    let mut conversation = Conversation::new(seed, CONNECTIONS);
    conversation.generator.large = large;
    match about {
        About::Collections(members) => {
            conversation.collections = Some(Collections { random: Random(seed), members });
        }
        _ => conversation.generator.payloads = payloads(&mut control),
    }
    let looks = if large { 1 } else { setting("DIFFERENTIAL_LOOKS", TURNS_BETWEEN_LOOKS) };
    let (mut compared, mut turns) = (0, 0);
    while compared < requests {
        let connection = conversation.generator.random.below(CONNECTIONS as u64) as usize;
        // Long turns for speed, short ones so that connections meet.
        let most = if large || conversation.generator.random.one_in(2) { 6 } else { TURN_REQUESTS_MAX };
        let most = 1 + conversation.generator.random.below(most) as usize;
        let mut turn = Vec::new();
        // The last is answered, or it might be executed within the next turn.
        while turn.len() < most || turn.last().is_some_and(|request: &Request| !request.answered) {
            conversation.request(connection, &mut turn);
        }
        if matches!(ranges, Ranges::ChurnAtFollower | Ranges::Elsewhere(_)) {
            // WAIT counts the replicas, and this Redis has none.
            let waits = turn.iter_mut().filter(|request| request.is("WAIT") && request.args.len() == 3);
            waits.for_each(|request| request.args = Request::words("PING").args);
        }
        let within = compared + turn.len() as u64;
        let told = |difference: String| {
            panic!("within {within} requests of DSTORE_SEED={seed}, connection {connection}:\n{difference}")
        };
        pairs[connection].turn(&turn).unwrap_or_else(told);
        compared = within;
        turns += 1;
        if turns % looks == 0 {
            let before = |difference| {
                let last: Vec<&str> = pairs[connection].last.iter().map(String::as_str).collect();
                told(format!("{}\nthen, by the one that looks:\n{difference}", last.join("\n")))
            };
            compare_everything(&mut control, &conversation).unwrap_or_else(before);
        }
        if turns % TURNS_BETWEEN_LOOKS == 0 {
            let_some_expire(&mut control, &mut conversation);
        }
    }
    println!("{compared} requests in {turns} turns of {CONNECTIONS} connections, no difference");
    if let Some(churn) = &servers.churn {
        println!("{} splits and merges", churn.wait_for_changes(1));
    }
}

fn setting(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).map_or(otherwise, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

fn requests() -> u64 {
    setting("DIFFERENTIAL", REQUESTS)
}

#[test]
fn a_node_answers_as_redis_does_to_the_byte() {
    run("differential", requests(), About::Strings, Ranges::One);
}

#[test]
fn a_node_answers_as_redis_does_about_long_values() {
    run("differential-large", requests() * LARGE_REQUESTS / REQUESTS, About::LongStrings, Ranges::One);
}

#[test]
fn a_node_answers_about_collections_as_redis_does() {
    run("differential-short-collections", requests(), About::Collections(12), Ranges::One);
    run("differential-long-collections", requests() / 4, About::Collections(3000), Ranges::One);
}

#[test]
fn a_node_with_many_ranges_answers_as_redis_does() {
    let cuts = Ranges::Cut("a,ab,b,c,key:2,1/b,1/key,3/");
    run("differential-ranges", requests() / 4, About::Strings, cuts);
    run("differential-ranges-large", requests() / 4 * LARGE_REQUESTS / REQUESTS, About::LongStrings, cuts);
}

#[test]
fn three_nodes_with_many_ranges_answer_about_collections_as_redis_does() {
    let cuts = Ranges::Cut("e2,g2,h2,l2,p2,s2,z2,1/l2,1/s2");
    run("differential-ranges-short", requests() / 4, About::Collections(12), cuts);
    run("differential-ranges-long", requests() / 16, About::Collections(3000), cuts);
}

#[test]
fn a_node_without_a_replica_answers_as_redis_does() {
    run("differential-elsewhere", requests() / 8, About::Strings, Ranges::Elsewhere("ab,c,key:2,1/b,3/"));
}

#[test]
fn a_node_without_a_replica_answers_about_collections_as_redis_does() {
    run("differential-elsewhere-short", requests() / 8, About::Collections(12), Ranges::Elsewhere("h2,l2,s2,z2,1/l2"));
}

#[test]
fn a_node_answers_as_redis_does_under_churn() {
    run("differential-churn", setting("DIFFERENTIAL", REQUESTS / 4), About::Strings, Ranges::Churn);
}

#[test]
fn a_follower_answers_as_redis_does_under_churn() {
    run("differential-follower", setting("DIFFERENTIAL", REQUESTS / 4), About::Strings, Ranges::ChurnAtFollower);
}

#[test]
fn three_nodes_answer_about_collections_as_redis_does_under_churn() {
    run("differential-churn-nodes", setting("DIFFERENTIAL", REQUESTS / 4), About::Collections(12), Ranges::Churn);
}

fn run_grammar(oracle: &Server, node: SocketAddr, requests: u64, flags: &[&str]) {
    let mut command = Command::new(interpreter(&requirements()));
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/commands/grammar/episodes.py")).args(flags);
    command.args([
        oracle.address().to_string(),
        node.to_string(),
        format!("--requests={requests}"),
        format!("--seed={}", seed()),
    ]);
    assert!(command.status().unwrap().success(), "{command:?} has printed what differs");
}

#[test]
#[allow(clippy::print_stdout)] // belongs to the output of a test
fn grammar_of_redis_and_valkey_gives_the_same_through_a_follower_under_churn() {
    let (scratch, requests) = (Scratch::new("differential-grammar"), setting("DIFFERENTIAL", REQUESTS / 16));
    let servers = Servers::start(&scratch, About::Strings, Ranges::ChurnAtFollower);
    run_grammar(&servers.redis, servers.ours[0], requests, &[]);
    let valkey =
        start_redis_like(&valkey_server(&requirements()), &scratch, &scratch.directory("valkey"), &["--save", ""]);
    run_grammar(&valkey, servers.ours[0], requests / 50, &["--valkey", "--commands=delifeq|hsetex|zscan|geosearch.*"]);
    println!("{} splits and merges", servers.churn.as_ref().unwrap().wait_for_changes(1));
}
