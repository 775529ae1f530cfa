//! Clients that wait at a real cluster whose leaders die: each job is handed to one worker, none is lost, none comes twice; and a reader of a stream misses
//! no entry. `WAITING_CLIENTS=20 WAITING_KILLS=20` makes it longer.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dstore_e2e::{ask, exchange};
use dstore_testkit::client::{Reply, pack};
use dstore_testkit::cluster::{Dialer, Plan};
use dstore_testkit::process::PATIENCE;
use dstore_testkit::seed::number;

const JOBS_EACH: u64 = 400;

/// What a worker said of a job.
#[derive(Default)]
struct Book {
    /// When each was handed out.
    given: BTreeMap<u64, Vec<Instant>>,
    /// Waits whose end nobody knows: each may have taken one job with it.
    uncertain: usize,
}

/// Takes jobs until there are no more.
fn take_jobs(dialer: &Dialer, address: SocketAddr, book: &Mutex<Book>, done: &AtomicBool) {
    while !done.load(Ordering::Relaxed) {
        let Ok(mut client) = dialer.connect(address, PATIENCE) else { continue };
        loop {
            match client.call(&[b"BLPOP", b"jobs", b"0.7"]) {
                Ok(Reply::Array(found)) => {
                    let Reply::Bulk(job) = &found[1] else { panic!("{found:?}") };
                    let job = std::str::from_utf8(job).unwrap().parse().unwrap();
                    book.lock().unwrap().given.entry(job).or_default().push(Instant::now());
                }
                Ok(Reply::Null) if !done.load(Ordering::Relaxed) => {}
                Ok(Reply::Null) => return,
                Ok(Reply::Error(text)) if text.starts_with("NOQUORUM") => {}
                // It was killed with its node, or may have been answered by one that was.
                Ok(_) | Err(_) => {
                    book.lock().unwrap().uncertain += 1;
                    break;
                }
            }
        }
    }
}

#[test]
fn jobs_are_handed_out_once_though_leaders_die() {
    let mut cluster = Plan::new("waiting").start();
    let dialer = cluster.dialer();
    let (book, done) = (Arc::new(Mutex::new(Book::default())), Arc::new(AtomicBool::new(false)));
    let work = |worker: usize| {
        let (dialer, address) = (dialer.clone(), cluster.address(worker % cluster.len()));
        let (book, done) = (book.clone(), done.clone());
        thread::spawn(move || take_jobs(&dialer, address, &book, &done))
    };
    let kills = number("WAITING_KILLS", 2);
    let workers: Vec<_> = (0..number("WAITING_CLIENTS", 12)).map(work).collect();
    // Those whose push was answered, and those of which nobody knows.
    let (mut pushed, mut doubtful) = (BTreeMap::new(), Vec::new());
    let mut job = 0;
    for round in 0..=kills {
        let leader = cluster.leader();
        let at = cluster.others(leader)[0];
        let mut client = dialer.connect(cluster.address(at), PATIENCE).unwrap();
        for number in 0..JOBS_EACH {
            if number == JOBS_EACH / 2 && round < kills {
                cluster.kill(leader);
            }
            job += 1;
            match client.call(&[b"RPUSH", b"jobs", job.to_string().as_bytes()]) {
                Ok(Reply::Integer(_)) => drop(pushed.insert(job, Instant::now())),
                Ok(Reply::Error(text)) if text.starts_with("NOQUORUM") => {}
                _ => {
                    doubtful.push(job);
                    client = dialer.connect(cluster.address(at), PATIENCE).unwrap();
                }
            }
        }
        if round < kills {
            cluster.restart(leader);
        }
    }
    let start = Instant::now();
    let missing = |book: &Book| pushed.keys().filter(|job| !book.given.contains_key(job)).count();
    let is_settled = |book: &Book| missing(book) <= book.uncertain;
    while !is_settled(&book.lock().unwrap()) && start.elapsed() < PATIENCE {
        thread::sleep(Duration::from_millis(20));
    }
    done.store(true, Ordering::Relaxed);
    workers.into_iter().for_each(|worker| worker.join().unwrap());
    let book = book.lock().unwrap();
    let wait = |(job, at): (&u64, &Instant)| book.given.get(job)?.first()?.checked_duration_since(*at);
    let longest = pushed.iter().filter_map(wait).max().unwrap_or_default();
    println!(
        "{} jobs, {} in doubt, {} waits in doubt, {longest:?} from an answered push to its worker at most",
        pushed.len(),
        doubtful.len(),
        book.uncertain
    );
    let twice: Vec<_> = book.given.iter().filter(|(_, times)| times.len() > 1).collect();
    assert!(twice.is_empty(), "handed out twice: {twice:?}");
    let unknown: Vec<_> =
        book.given.keys().filter(|job| !pushed.contains_key(job) && !doubtful.contains(job)).collect();
    assert!(unknown.is_empty(), "never pushed: {unknown:?}");
    assert!(missing(&book) <= book.uncertain, "{} are lost, {} waits are in doubt", missing(&book), book.uncertain);
    assert!(pushed.len() as u64 > JOBS_EACH * kills as u64, "only {} jobs were pushed", pushed.len());
}

#[test]
fn nothing_is_popped_for_the_clients_of_a_node_that_died() {
    let mut cluster = Plan::new("dead-waiters").start();
    let leader = cluster.leader();
    let follower = cluster.others(leader)[0];
    let mut worker = cluster.dialer().connect(cluster.address(follower), PATIENCE).unwrap();
    worker.send(b"BLPOP jobs 0\r\n").unwrap();
    cluster.wait("the worker to wait", |cluster| {
        cluster.info(follower, "clients", "blocked_clients").filter(|count| count == "1")
    });
    // This follows the BLPOP to the leader.
    ask(&cluster, follower, &["SET", "k", "v"]);
    cluster.kill(follower);
    cluster.restart(follower);
    cluster.wait_all_equal();
    assert_eq!(ask(&cluster, leader, &["RPUSH", "jobs", "one"]), Reply::Integer(1));
    assert_eq!(ask(&cluster, leader, &["LLEN", "jobs"]), Reply::Integer(1));
}

#[test]
fn nothing_is_popped_for_a_client_that_left_behind_a_long_pipeline() {
    let mut cluster = Plan::new("gone-waiters").prepare();
    cluster.nodes().for_each(|node| cluster.add_flags(node, &["--io-threads", &node.to_string()]));
    cluster.start_all();
    cluster.leader();
    // The node takes no requests before the end of these. The longer pipelines also exceed what the sockets hold.
    let pipelines = [7000, 350_000, 4_000_000].map(|pings| ["BLPOP jobs 0\r\n", &"PING\r\n".repeat(pings)].concat());
    for (node, pipeline) in cluster.nodes().flat_map(|node| pipelines.iter().map(move |pipeline| (node, pipeline))) {
        let mut worker = cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
        worker.send(pipeline.as_bytes()).unwrap();
        let wait_for_blocked = |count: &str| {
            cluster.wait(&format!("{count} blocked clients"), |cluster| {
                cluster.info(node, "clients", "blocked_clients").filter(|blocked| blocked == count)
            })
        };
        wait_for_blocked("1");
        drop(worker);
        wait_for_blocked("0");
        assert_eq!(ask(&cluster, node, &["RPUSH", "jobs", "one"]), Reply::Integer(1));
        assert_eq!(ask(&cluster, node, &["LPOP", "jobs"]), Reply::Bulk("one".into()));
    }
}

#[test]
fn a_reader_gets_what_came_while_its_node_was_away() {
    let mut cluster = Plan::new("readers").nodes(5).start();
    let dialer = cluster.dialer();
    let leader = cluster.leader();
    let (at, other) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    let address = cluster.address(other);
    let add = |id: &[u8]| {
        let start = Instant::now();
        while start.elapsed() < PATIENCE {
            let Ok(mut client) = dialer.connect(address, PATIENCE) else { continue };
            match client.call(&[b"XADD", b"log", id, b"field", b"value"]) {
                Ok(Reply::Bulk(_)) => return,
                // It was added, and its answer lost.
                Ok(Reply::Error(text)) if text.contains("equal or smaller") => return,
                _ => {}
            }
        }
        panic!("nobody takes an entry");
    };
    add(b"1-1");
    let mut reader = dialer.connect(cluster.address(at), PATIENCE).unwrap();
    let mut request = Vec::new();
    pack(&mut request, &[b"XREAD", b"BLOCK", b"0", b"STREAMS", b"log", b"$"]);
    reader.send(&request).unwrap();
    cluster.wait("the reader to wait", |cluster| {
        cluster.info(at, "clients", "blocked_clients").filter(|count| count == "1")
    });
    // The next leader hears of the reader only when there is an entry already.
    cluster.pause(at);
    cluster.kill(leader);
    add(b"2-1");
    cluster.resume(at);
    let text = |text: &str| Reply::Bulk(text.into());
    let entry = Reply::Array(vec![text("2-1"), Reply::Array(vec![text("field"), text("value")])]);
    let stream = Reply::Array(vec![text("log"), Reply::Array(vec![entry])]);
    assert_eq!(reader.receive().unwrap(), Reply::Array(vec![stream]));
}

#[test]
fn a_blocked_client_that_has_lost_its_rights_gets_nothing() {
    let cluster = Plan::new("rights").start();
    let cases = [
        ("BLPOP key 0", "RPUSH key secret", "LLEN"),
        ("BLMOVE key other LEFT LEFT 0", "RPUSH key secret", "LLEN"),
        ("BZPOPMIN key 0", "ZADD key 1 secret", "ZCARD"),
        ("XREAD BLOCK 0 STREAMS key 0", "XADD key * f secret", "XLEN"),
    ];
    let ways = cluster.nodes().flat_map(|node| [(node, false), (node, true)]);
    for ((node, in_one_entry), (waits, writes, counts)) in ways.flat_map(|way| cases.map(|case| (way, case))) {
        ask(&cluster, node, &["DEL", "key"]);
        ask(&cluster, node, &["ACL", "SETUSER", "ann", "on", "nopass", "~*", "&*", "+@all"]);
        let mut client = cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
        client.call(&[b"AUTH", b"ann", b"any"]).unwrap();
        client.send(format!("{waits}\nDUMP key\n").as_bytes()).unwrap();
        cluster
            .wait("it blocks", |cluster| cluster.info(node, "clients", "blocked_clients").filter(|count| count == "1"));
        let change = format!("ACL SETUSER ann resetkeys\n{writes}\n");
        let change = if in_one_entry { format!("MULTI\n{change}EXEC\n") } else { change };
        exchange(cluster.address(node), format!("{change}QUIT\n").as_bytes());
        // For the next request, a change counts once it is confirmed. In one entry, that is after the wait has ended.
        for request in std::iter::once(waits).chain((!in_one_entry).then_some("DUMP")) {
            let reply = client.receive().unwrap();
            assert!(matches!(&reply, Reply::Error(text) if text.starts_with("NOPERM")), "{request}: {reply:?}");
        }
        assert_eq!(ask(&cluster, node, &[counts, "key"]), Reply::Integer(1));
    }
}
