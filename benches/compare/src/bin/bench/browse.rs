//! How long another client waits while the web console browses a million keys and hashes of 100 MB.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::load::{Load, UNTIL_FILLED, Verb, key};
use dstore_bench::options;
use dstore_bench::servers::{call, connect, start_dstore};
use dstore_testkit::console::Console;
use dstore_testkit::ports::free_ports;
use dstore_testkit::scratch::Scratch;
use serde_json::{Value, json};

const KEYS: usize = 1_000_000;
const MB: usize = 100;
const WAIT_MAX: Duration = Duration::from_millis(20);
/// The pause of the other client between two requests.
const PAUSE: Duration = Duration::from_micros(200);
/// The length of a row without browsing, and of the rest after the fill.
const REST: Duration = Duration::from_secs(5);

pub(crate) fn run() -> anyhow::Result<()> {
    let (keys, mb) = (options::number("KEYS", KEYS)?, options::number("MB", MB)?);
    let (scratch, admin) = (Scratch::new("bench-browse"), SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0])));
    let server = start_dstore(&scratch, None, &["--admin-listen", &admin.to_string()])?;
    let (node, console) = (server.address(), &mut Console::at(admin));
    fill(node, keys, mb)?;
    std::thread::sleep(REST);
    println!("one node with {keys} keys and two hashes of {mb} MB; another client sends GET after GET\n");
    println!("{:<32}{:>9}{:>9}{:>9}{:>12}", "", "seconds", "GETs", "p99 ms", "longest ms");
    let rest = || {
        std::thread::sleep(REST);
        Ok(())
    };
    beside(node, "nobody browses", rest)?;
    let mut waits = vec![
        beside(node, "count all keys", || count(console, &json!({ "db": 0 }), keys + 2))?,
        beside(node, "open their prefix", || count(console, &json!({ "db": 0, "prefix": "key:" }), keys))?,
        beside(node, "search for a pattern", || count(console, &json!({ "db": 0, "pattern": "*fields" }), 2))?,
        beside(node, "all pages, fields of 1 KB", || page_through(console, "small-fields", 1000 * mb))?,
        beside(node, "all pages, fields of 10 MB", || page_through(console, "large-fields", mb.div_ceil(10)))?,
    ];
    // Each step of a count makes the next write copy the write buffer.
    let writers = Load { verb: Verb::Set(100), connections: 50, pipeline: 1, keys };
    let writing = std::thread::spawn(move || writers.run(node, 3 * REST, 1));
    beside(node, "50 writers, nobody browses", rest)?;
    console.post("data/forget", "{\"db\":0}");
    waits.push(beside(node, "50 writers, count all keys", || count(console, &json!({ "db": 0 }), keys + 2))?);
    writing.join().expect("the writers do not panic")?;
    ensure!(waits.iter().all(|wait| *wait <= WAIT_MAX), "a client has waited for more than {WAIT_MAX:?}");
    Ok(())
}

fn fill(node: SocketAddr, keys: usize, mb: usize) -> anyhow::Result<()> {
    Load { verb: Verb::Fill(100), connections: 50, pipeline: 16, keys }.run(node, UNTIL_FILLED, 0)?;
    let (mut client, value) = (connect(node)?, "v".repeat(1000));
    for part in 0..mb {
        let fields = Vec::from_iter((0..1000).map(|field| format!("{part}.{field} {value}")));
        call(&mut client, &format!("HSET small-fields {}", fields.join(" ")))?;
    }
    for part in 0..mb.div_ceil(10) {
        call(&mut client, &format!("HSET large-fields {part} {}", value.repeat(10_000)))?;
    }
    Ok(())
}

/// Prints how long a client waits during some work, and returns its longest wait.
fn beside(node: SocketAddr, name: &str, work: impl FnOnce() -> anyhow::Result<()> + Send) -> anyhow::Result<Duration> {
    let (mut client, get) = (connect(node)?, format!("GET {}", key(0)));
    let (begun, mut waits) = (Instant::now(), Vec::new());
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while waits.is_empty() || !working.is_finished() {
            let sent = Instant::now();
            call(&mut client, &get)?;
            waits.push(sent.elapsed());
            std::thread::sleep(PAUSE);
        }
        working.join().expect("the console answers")
    })?;
    waits.sort_unstable();
    let (seconds, gets) = (begun.elapsed().as_secs_f64(), waits.len());
    let [p99_ms, longest_ms] = [gets * 99 / 100, gets - 1].map(|at| 1e3 * waits[at].as_secs_f64());
    println!("{name:<32}{seconds:>9.1}{gets:>9}{p99_ms:>9.2}{longest_ms:>12.1}");
    Ok(waits[gets - 1])
}

fn ask(console: &mut Console, path: &str, body: &Value) -> anyhow::Result<Value> {
    let (status, answer) = console.post(path, &body.to_string());
    ensure!(status == 200, "{path}: {answer}");
    Ok(serde_json::from_str(&answer)?)
}

fn count(console: &mut Console, scope: &Value, keys: usize) -> anyhow::Result<()> {
    loop {
        let listed = ask(console, "data/keys", scope)?;
        if listed["is_counted"] == true {
            ensure!(listed["keys"] == keys, "{} keys are counted, not {keys}", listed["keys"]);
            return Ok(());
        }
    }
}

fn page_through(console: &mut Console, key: &str, fields: usize) -> anyhow::Result<()> {
    let (mut from, mut seen) = (json!(""), 0);
    while !from.is_null() {
        let mut page = ask(console, "data/value", &json!({ "db": 0, "key": key, "from": from }))?;
        seen += page["rows"].as_array().map_or(0, Vec::len);
        from = page["next"].take();
    }
    ensure!(seen == fields, "the pages have {seen} fields, not {fields}");
    Ok(())
}
