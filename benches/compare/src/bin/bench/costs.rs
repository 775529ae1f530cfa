//! What single commands cost on collections of more and more members, and how long another client waits while they run.
//!
//! One client sends a command again and again, a hundred at once where one does not take long by itself, so that what is told is the work
//! and not the way there; a write's share of a sync is in it. Another reads a key all the time, one GET after the other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dstore_bench::collections::{Fill, answered, fill, member};
use dstore_bench::servers::start_dstore;
use dstore_bench::{middle, options};
use dstore_testkit::client::{Client, pack};
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::scratch::Scratch;

const MEMBERS_MAX: usize = 10_000_000;

const PATIENCE: Duration = Duration::from_secs(120);

/// How often a command is measured. What is told is the median.
const ROUNDS: usize = 9;

/// How long the other client pauses between two reads.
const PAUSE: Duration = Duration::from_micros(200);

/// One line of the table. In the requests MEMBER is a random member, RANK a random position, NEXT one ten further, MIDDLE the position in the
/// middle, and HALF a member near there.
struct Row {
    requests: &'static [&'static str],
    /// How often it is sent at once.
    at_once: usize,
}

const fn row(requests: &'static [&'static str], at_once: usize) -> Row {
    Row { requests, at_once }
}

const ROWS: [Row; 19] = [
    row(&["HGET hash MEMBER"], 100),
    row(&["HSET hash MEMBER value"], 100),
    row(&["SISMEMBER set MEMBER"], 100),
    row(&["SPOP set"], 100),
    row(&["ZSCORE zset MEMBER"], 100),
    row(&["ZADD zset RANK MEMBER"], 100),
    row(&["ZRANK zset MEMBER"], 100),
    row(&["ZCOUNT zset RANK +inf"], 100),
    row(&["ZRANGE zset RANK NEXT"], 100),
    row(&["LPUSH list element", "RPOP list"], 100),
    row(&["LINDEX list MIDDLE"], 100),
    row(&["LSET list MIDDLE element"], 100),
    row(&["LINSERT list BEFORE member:000000100 element"], 10),
    row(&["LINSERT list BEFORE HALF element"], 1),
    row(&["LREM list 1 HALF"], 1),
    row(&["DEL hash"], 1),
    row(&["DEL set"], 1),
    row(&["DEL zset"], 1),
    row(&["DEL list"], 1),
];

/// What one line came to: the time of a command, and the longest that the other client waited.
struct Cost {
    took: Duration,
    longest: Duration,
}

pub(crate) fn run() -> anyhow::Result<()> {
    let members_max = options::number("MEMBERS", MEMBERS_MAX)?;
    anyhow::ensure!(members_max >= 1_000, "MEMBERS must be at least 1000");
    let sizes: Vec<usize> =
        (3..).map(|power| 10usize.pow(power)).take_while(|members| *members <= members_max).collect();
    let mut columns = Vec::new();
    for members in &sizes {
        columns.push(measure_all(*members)?);
    }
    println!(
        "\nmicroseconds a command; in brackets the longest that a GET of another client took meanwhile, in milliseconds\n"
    );
    println!("{:<48}{}", "members", sizes.iter().map(|members| format!("{members:>20}")).collect::<String>());
    for (at, row) in ROWS.iter().enumerate() {
        let cell = |column: &Vec<Cost>| {
            let Cost { took, longest } = &column[at];
            format!("{:>11.1} ({:>5.1})", took.as_secs_f64() * 1e6, longest.as_secs_f64() * 1e3)
        };
        println!(
            "{:<48}{}",
            row.requests.join(", "),
            columns.iter().map(|column| format!("{:>20}", cell(column))).collect::<String>()
        );
    }
    Ok(())
}

/// All lines for collections of so many members.
fn measure_all(members: usize) -> anyhow::Result<Vec<Cost>> {
    let mut costs = BTreeMap::new();
    for (of, key) in [(Fill::Hash, "hash"), (Fill::Set, "set"), (Fill::SortedSet, "zset"), (Fill::List, "list")] {
        costs.extend(measure_collection(of, key, members)?);
    }
    assert_eq!(costs.len(), ROWS.len(), "each line is about one of these keys");
    Ok(costs.into_values().collect())
}

/// The lines about one collection, by their numbers. It has a node of its own, so that even the largest fits into memory.
fn measure_collection(of: Fill, key: &str, members: usize) -> anyhow::Result<Vec<(usize, Cost)>> {
    let scratch = Scratch::new("bench-costs");
    let server = start_dstore(&scratch, None, &[])?;
    let begun = Instant::now();
    fill(server.address(), of, key, members)?;
    println!("filled a {key} with {members} members in {:.1?}", begun.elapsed());
    let mut client = Client::connect(server.address(), PATIENCE)?;
    client.call(&[b"SET", b"other", b"1"])?;
    let mut random = Seeded::new(1);
    let rows = ROWS.iter().enumerate().filter(|(_, row)| row.requests[0].split(' ').nth(1) == Some(key));
    rows.map(|(at, row)| Ok((at, measure(&mut client, server.address(), row, members, &mut random)?))).collect()
}

fn measure(
    client: &mut Client,
    server: SocketAddr,
    row: &Row,
    members: usize,
    random: &mut Seeded,
) -> anyhow::Result<Cost> {
    let ended = AtomicBool::new(false);
    let rounds = if row.requests[0].starts_with("DEL") { 1 } else { ROUNDS };
    std::thread::scope(|scope| {
        let other = scope.spawn(|| longest_get(server, &ended));
        let mut times = Vec::new();
        for _ in 0..rounds {
            let mut requests = Vec::new();
            for _ in 0..row.at_once {
                row.requests.iter().for_each(|line| request(&mut requests, line, members, random));
            }
            let begun = Instant::now();
            let sent = answered(client, &requests, row.at_once * row.requests.len());
            times.push(begun.elapsed().as_secs_f64() / (row.at_once * row.requests.len()) as f64);
            if sent.is_err() {
                ended.store(true, Ordering::Relaxed);
            }
            sent?;
        }
        ended.store(true, Ordering::Relaxed);
        let longest = other.join().map_err(|_| anyhow::anyhow!("the other client panicked"))??;
        Ok(Cost { took: Duration::from_secs_f64(middle(&times)), longest })
    })
}

fn request(requests: &mut Vec<u8>, line: &str, members: usize, random: &mut Seeded) {
    let number = random.choose(members);
    let word = |word: &str| match word {
        "MEMBER" => member(number),
        "RANK" => number.to_string(),
        "NEXT" => (number + 9).to_string(),
        "MIDDLE" => (members / 2).to_string(),
        "HALF" => member(members / 2 + number % (members / 10)),
        word => word.to_owned(),
    };
    let words: Vec<String> = line.split(' ').map(word).collect();
    pack(requests, &words.iter().map(String::as_bytes).collect::<Vec<_>>());
}

fn longest_get(server: SocketAddr, ended: &AtomicBool) -> anyhow::Result<Duration> {
    let mut client = Client::connect(server, PATIENCE)?;
    let mut longest = Duration::ZERO;
    while !ended.load(Ordering::Relaxed) {
        let begun = Instant::now();
        client.call(&[b"GET", b"other"])?;
        longest = longest.max(begun.elapsed());
        std::thread::sleep(PAUSE); // so that it is no load
    }
    Ok(longest)
}
