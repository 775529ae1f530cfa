//! Large replies and long pipelines: clients are served or closed, and the nodes stay within their memory.
//!
//! `REPLIES_MEMORY_MIB=1024` sets `memory_bytes_max` (128 otherwise), and `REPLIES_CLIENTS=50` the number of clients for each kind
//! of reply (2 otherwise). `REPLIES_ELEMENT_BYTES` is the length of elements, `REPLIES_MEMBERS` the size of the set for long writes.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests panic and print, as tests do

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use dstore_e2e::connect;
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{self, Dstore, PATIENCE};
use dstore_testkit::python::interpreter;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::number;

const VALUE_BYTES_MAX: usize = 8 << 20;

/// A slow client reads at full speed after this time. The last one holds up nobody, so no node would close it.
const SLOW_FOR: Duration = Duration::from_secs(5);

/// What the limit for a reply counts for an element besides its bytes.
const ELEMENT_OVERHEAD_BYTES: usize = 64;

fn start(memory_mib: usize) -> Cluster {
    plan(memory_mib).start()
}

fn plan(memory_mib: usize) -> Plan {
    let (memory, value) = (format!("{memory_mib}MiB"), VALUE_BYTES_MAX.to_string());
    Plan::new("replies").flags(&["--memory-bytes-max", &memory, "--value-bytes-max", &value])
}

/// No node was ever above the documented bound.
fn assert_bounded(cluster: &Cluster, memory_mib: usize, after: &str) {
    let peak_mib = |node| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(node))).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() >> 10
    };
    let (peaks, bound): (Vec<usize>, _) = (cluster.nodes().map(peak_mib).collect(), memory_mib * 5 / 4 + 128);
    println!("{peaks:?} of {bound} MiB after {after:.60}");
    assert!(peaks.iter().all(|peak| *peak <= bound), "{peaks:?} MiB after {after}");
}

/// Runs `command` for `count` distinct elements, which replace `@`. The words behind the key repeat, except for a stream.
fn fill(address: SocketAddr, command: &str, count: usize, element_bytes: usize) {
    let (mut connection, words) = (connect(address), command.split(' ').collect::<Vec<_>>());
    let numbers: Vec<usize> = (0..count).collect();
    for some in numbers.chunks(500) {
        let mut pipeline = redis::pipe();
        for (at, number) in some.iter().enumerate() {
            if at == 0 || words[0] == "XADD" {
                pipeline.cmd(words[0]).arg(words[1]);
            }
            let element = format!("{number:08}{}", "x".repeat(element_bytes - 8));
            words[2..].iter().for_each(|word| _ = pipeline.arg(if *word == "@" { &element } else { *word }));
        }
        pipeline.exec(&mut connection).unwrap();
    }
}

/// The length and the start of the replies to inline requests; `None` if the node has closed the client for reading slowly.
fn read(address: SocketAddr, requests: &str, pause: Duration) -> Option<(usize, String)> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(20 * PATIENCE)).unwrap();
    stream.write_all(format!("{requests}\nQUIT\n").as_bytes()).unwrap();
    let (mut buffer, mut total, mut start) = (vec![0; 256 << 10], 0, Vec::new());
    let mut begun = None;
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return Some((total, String::from_utf8_lossy(&start).into_owned())),
            Ok(count) => {
                start.extend_from_slice(&buffer[..count.min(200_usize.saturating_sub(total))]);
                total += count;
            }
            Err(error) if error.kind() == ErrorKind::ConnectionReset && !pause.is_zero() => return None,
            Err(error) => panic!("{requests:.60}: {error}"),
        }
        if begun.get_or_insert_with(Instant::now).elapsed() < SLOW_FOR {
            std::thread::sleep(pause);
        }
    }
}

/// Clients send the same requests at once, each to its node and with its pause between reads. Others ask for little meanwhile.
fn read_together(
    cluster: &Cluster,
    requests: &str,
    clients: impl Iterator<Item = (usize, Duration)>,
) -> Vec<(usize, String)> {
    std::thread::scope(|scope| {
        let clients = clients.map(|(node, pause)| (cluster.address(node), pause));
        let readers: Vec<_> =
            clients.map(|(address, pause)| scope.spawn(move || read(address, requests, pause))).collect();
        let mut modest: Vec<_> = cluster.nodes().map(|node| connect(cluster.address(node))).collect();
        while !readers.iter().all(|reader| reader.is_finished()) {
            modest.iter_mut().for_each(|connection| redis::cmd("INCR").arg("small").exec(connection).unwrap());
            std::thread::sleep(Duration::from_millis(50));
        }
        readers.into_iter().filter_map(|reader| reader.join().unwrap()).collect()
    })
}

#[test]
fn twelve_clients_get_a_list_that_fills_the_budget_of_all() {
    let _alone = process::alone();
    let cluster = start(128);
    let leader = cluster.leader();
    fill(cluster.address(leader), "RPUSH list @", 5_000, 5_000);
    for node in [cluster.others(leader)[0], leader] {
        // A client that never reads holds the memory first.
        let mut deaf = TcpStream::connect(cluster.address(node)).unwrap();
        deaf.write_all(b"LRANGE list 0 -1\n").unwrap();
        deaf.peek(&mut [0]).unwrap();
        for (bytes, start) in read_together(&cluster, "LRANGE list 0 -1", [(node, Duration::ZERO); 12].into_iter()) {
            assert_eq!(bytes, "*5000\r\n+OK\r\n".len() + 5_000 * 5_009, "{start}");
        }
        assert_bounded(&cluster, 128, "LRANGE");
    }
}

#[test]
fn three_leaders_give_their_clients_the_largest_replies_of_each_other() {
    let _alone = process::alone();
    let memory_mib = number("REPLIES_MEMORY_MIB", 128);
    let (cluster, keys) = (&plan(memory_mib).cuts("h,p").start(), ["a", "k", "z"]);
    let count = (memory_mib << 18).min(2 << 30) / 5_200;
    keys.iter().for_each(|key| fill(cluster.address(0), &format!("RPUSH {key} @"), count, 5_000));
    cluster.wait_balanced();
    std::thread::scope(|scope| {
        for (node, key) in cluster.nodes().flat_map(|node| keys.map(|key| (node, key))) {
            let address = cluster.address(node);
            scope.spawn(move || {
                let (bytes, start) = read(address, &format!("LRANGE {key} 0 -1"), Duration::ZERO).unwrap();
                assert_eq!(bytes, format!("*{count}\r\n+OK\r\n").len() + count * 5_009, "{start}");
            });
        }
    });
    assert_bounded(cluster, memory_mib, "LRANGE");
}

#[test]
fn the_largest_replies_of_each_type_stay_within_the_bound() {
    let _alone = process::alone();
    let (memory_mib, clients) = (number("REPLIES_MEMORY_MIB", 128), number("REPLIES_CLIENTS", 2));
    let element_bytes = number("REPLIES_ELEMENT_BYTES", 2_000);
    let cluster = start(memory_mib);
    let leader = cluster.leader();
    let reply_bytes_max = (memory_mib << 18).min(2 << 30);
    let count = reply_bytes_max / 100 * 99 / (element_bytes + 2 * ELEMENT_OVERHEAD_BYTES + 1);
    for command in ["RPUSH list @", "SADD set @", "HSET hash @ v", "ZADD zset 1 @", "XADD stream * f @"] {
        fill(cluster.address(leader), command, count, element_bytes);
    }
    let string = vec![b'x'; VALUE_BYTES_MAX - 100];
    redis::cmd("SET").arg("string").arg(string).exec(&mut connect(cluster.address(leader))).unwrap();
    assert_bounded(&cluster, memory_mib, "the fill");
    let mget = format!("MGET{}", " string".repeat(reply_bytes_max / VALUE_BYTES_MAX));
    let served = [
        &mget,
        "GETEX string",
        "LRANGE list 0 -1",
        "SMEMBERS set",
        "HGETALL hash",
        "ZRANGE zset 0 -1 WITHSCORES",
        "XRANGE stream - +",
        "MULTI\nINCR n\nLRANGE list 0 -1\nEXEC",
    ];
    let refused = [&format!("{mget} string"), "MULTI\nLRANGE list 0 -1\nHGETALL hash\nEXEC"];
    for requests in served.iter().chain(&refused) {
        // Of every ten, one reads slowly and one hardly at all.
        let pause = |client| Duration::from_millis([0, 0, 0, 0, 0, 0, 0, 0, 2, 2_000][client % 10]);
        let clients = (0..clients).map(|client| ((leader + client) % 3, pause(client)));
        for (bytes, start) in read_together(&cluster, requests, clients) {
            let is_right = if refused.contains(requests) { start.contains("-ERR") } else { bytes > 1 << 20 };
            assert!(is_right, "{requests:.60}: {start}");
        }
        assert_bounded(&cluster, memory_mib, &requests.replace('\n', " "));
    }
}

#[test]
fn three_copies_of_a_list_that_exceeds_the_memory_stay_within_it() {
    let _alone = process::alone();
    let cluster = Plan::new("copies").flags(&["--memory-bytes-max", "64MiB"]).cuts("m").start();
    let address = cluster.address(0);
    fill(address, "RPUSH list @", 9_000, 10_000);
    assert_bounded(&cluster, 64, "the fill");
    let copy = |to: &str| {
        let (_, replies) =
            read(address, &format!("COPY list {to}\nLLEN {to}\nLINDEX {to} 7777"), Duration::ZERO).unwrap();
        assert!(replies.starts_with(":1\r\n:9000\r\n$10000\r\n00007777x"), "{replies}");
    };
    std::thread::scope(|scope| {
        for to in ["x", "y", "z"] {
            scope.spawn(move || copy(to));
        }
    });
    assert_bounded(&cluster, 64, "three copies to another range");
}

#[test]
fn redis_py_gets_all_replies_of_a_pipeline_that_it_writes_before_it_reads() {
    let _alone = process::alone();
    let cluster = start(128);
    let follower = cluster.address(cluster.others(cluster.leader())[0]);
    let script = "
import sys, redis
client = redis.Redis(host=sys.argv[1], port=int(sys.argv[2]), socket_timeout=60, retry=None)
key, value = 'k' * 50, b'v' * 100
client.set(key, value)
pipeline = client.pipeline(transaction=False)
for _ in range(200_000):
    pipeline.get(key)
print(pipeline.execute().count(value))";
    let mut python = Command::new(interpreter(concat!(env!("CARGO_MANIFEST_DIR"), "/requirements.txt").as_ref()));
    python.args(["-c", script, &follower.ip().to_string(), &follower.port().to_string()]);
    assert_eq!(process::run(&mut python, b"").trim(), "200000");
}

#[test]
fn a_pipeline_beyond_the_budget_ends_its_connection() {
    let _alone = process::alone();
    let scratch = Scratch::new("pipeline");
    let server = Dstore::on(&scratch.directory("data")).flags(&process::SMALL).start(&scratch).unwrap();
    let mut stream = TcpStream::connect(server.address()).unwrap();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    let request = format!("ECHO {}\n", "x".repeat(10_000));
    let error = (0..20_000).find_map(|_| stream.write_all(request.as_bytes()).err()).unwrap();
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
    process::until("the log says why", || server.stderr().contains("WARN closed ").then_some(()));
}

#[test]
fn a_follower_waits_for_long_writes_beyond_the_request_timeout() {
    let _alone = process::alone();
    let cluster = Plan::new("slow").in_memory().flags(&["--request-timeout-ms", "2000"]).start();
    let leader = cluster.leader();
    let members = number("REPLIES_MEMBERS", 100_000);
    fill(cluster.address(leader), "ZADD zset 1 @", members, 10);
    // Long writes run one after the other.
    let requests = "MULTI\nINCR n\nZINTERCARD 3 zset zset zset\nEXEC";
    let follower = cluster.others(leader)[0];
    for (_, reply) in read_together(&cluster, requests, [(follower, Duration::ZERO); 8].into_iter()) {
        assert!(reply.ends_with(&format!(":{members}\r\n+OK\r\n")), "{reply}");
    }
}

/// A cluster, its leader, and a follower with so many I/O threads.
fn with_follower(threads: &str) -> (Cluster, usize, usize) {
    let cluster = plan(128).flags(&["--io-threads", threads]).flags(&process::STEADY[..4]).start();
    let leader = cluster.leader();
    let follower = cluster.others(leader)[0];
    (cluster, leader, follower)
}

fn clients(address: SocketAddr, count: usize) -> Vec<Client> {
    (0..count).map(|_| Client::connect(address, PATIENCE).unwrap()).collect()
}

#[test]
fn a_subscriber_gets_all_messages_beside_many_that_do_not_read() {
    const MESSAGES: usize = 20_000;
    let _alone = process::alone();
    for threads in ["0", "2"] {
        let (cluster, leader, follower) = with_follower(threads);
        let mut subscribers = clients(cluster.address(follower), 150);
        subscribers.iter_mut().for_each(|client| _ = client.call(&[b"SUBSCRIBE", b"news"]).unwrap());
        let (mut reader, mut publisher) = (subscribers.pop().unwrap(), connect(cluster.address(leader)));
        let text = |number| format!("{number:01000}");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut pipeline = redis::pipe();
                (0..MESSAGES).for_each(|number| _ = pipeline.publish("news", text(number)));
                pipeline.exec(&mut publisher).unwrap();
            });
            for number in 0..MESSAGES {
                let Reply::Array(message) = reader.receive().unwrap() else { panic!("no message") };
                assert_eq!(message[2], Reply::Bulk(text(number).into_bytes()));
            }
        });
        assert_bounded(&cluster, 128, "PUBLISH");
    }
}

#[test]
fn a_follower_stays_within_the_bound_while_many_clients_do_not_read_their_values() {
    let _alone = process::alone();
    let (cluster, leader, follower) = with_follower("0");
    let value = vec![b'v'; 1 << 20];
    redis::cmd("SET").arg("large").arg(&value).exec(&mut connect(cluster.address(leader))).unwrap();
    let mut deaf = clients(cluster.address(follower), 300);
    let mut reader = deaf.pop().unwrap();
    deaf.iter_mut().for_each(|client| client.send("GET large\r\n".repeat(10).as_bytes()).unwrap());
    for _ in 0..3 {
        assert!(reader.call(&[b"GET", b"large"]).unwrap() == Reply::Bulk(value.clone()));
    }
    assert_bounded(&cluster, 128, "GET");
}

#[test]
fn all_pipelines_of_many_clients_are_answered_within_the_bound() {
    const WRITES: usize = 100;
    let _alone = process::alone();
    for threads in ["0", "2"] {
        let (cluster, leader, follower) = with_follower(threads);
        let mut writers = [clients(cluster.address(leader), 600), clients(cluster.address(follower), 300)];
        for (number, writer) in writers.iter_mut().flatten().enumerate() {
            let line =
                |write| format!("ZADD set {} {number}-{write}\r\n", (number * 7_919 + write * 104_729) % 1_000_003);
            writer.send(String::from_iter((0..WRITES).map(line)).as_bytes()).unwrap();
        }
        for writer in writers.iter_mut().flatten() {
            (0..WRITES).for_each(|_| assert_eq!(writer.receive().unwrap(), Reply::Integer(1)));
        }
        assert_bounded(&cluster, 128, "ZADD");
    }
}
