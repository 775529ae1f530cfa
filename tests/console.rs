//! The web console in a real browser: a login, and nodes that are killed while somebody looks.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::time::{Duration, Instant};

use dstore_e2e::browser::Browser;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{PATIENCE, SMALL, alone};

/// A key that would do harm if it became a part of the page instead of its text.
const HARMFUL: &str = "<img/src=x/onerror=document.title='harm'>";
const HARMFUL_CUT: &str = "<img>";

/// How soon the page must say that a node is dead.
const SAID_WITHIN: Duration = Duration::from_secs(2);

fn cluster() -> (Cluster, String) {
    let mut cluster = Plan::new("console").in_memory().flags(&SMALL).prepare();
    let port = free_ports(1)[0];
    cluster.add_flags(0, &["--admin-listen", &format!("127.0.0.1:{port}")]);
    cluster.start_all();
    let mut client = cluster.dialer().connect(cluster.address(0), PATIENCE).unwrap();
    let mut call = |line: &str| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        client.call(&words).unwrap()
    };
    call("ACL SETUSER viewer on >look %R~* +@read +info");
    call("CONFIG SET slowlog-log-slower-than 0");
    call(&format!("SET {HARMFUL} 1"));
    call("CONFIG SET slowlog-log-slower-than 10000000");
    // Clients of this cluster need no password, so neither does a browser on this machine, but only under a numeric address.
    (cluster, format!("http://console.localhost:{port}/"))
}

fn log_in(browser: &mut Browser, password: &str) {
    browser.evaluate(&format!(
        "{{
            const form = document.getElementById('login');
            form.elements.name.value = 'viewer';
            form.elements.password.value = '{password}';
            form.requestSubmit();
        }}"
    ));
}

/// Kills a node, and returns how long the page takes to say so.
fn kill_and_look(cluster: &mut Cluster, browser: &mut Browser, node: usize) -> Duration {
    let killed = Instant::now();
    cluster.kill(node);
    let name = cluster.address(node);
    browser.wait_for(&format!("document.getElementById('warnings').innerText.includes('({name}) does not answer')"));
    killed.elapsed()
}

#[test]
#[allow(clippy::print_stdout)] // belongs to the output of a test
fn the_page_says_within_two_seconds_that_a_node_is_dead() {
    let _alone = alone();
    let (mut cluster, address) = cluster();
    let mut browser = Browser::open(cluster.scratch());
    browser.go_to(&address);
    browser.wait_for("document.getElementById('refusal').innerText.includes('own machine')");
    log_in(&mut browser, "guess");
    browser.wait_for("document.getElementById('refusal').innerText.includes('password is wrong')");
    log_in(&mut browser, "look");
    browser.wait_for("document.getElementById('verdict').innerText.includes('3 of 3 nodes')");
    browser.wait_for(&format!("document.getElementById('slow').innerText.includes(\"{HARMFUL}\")"));
    browser.evaluate("document.querySelector('#slow-minutes button:enabled').click()");
    browser.wait_for("/ at \\d\\d:\\d\\d. The time went to:/.test(document.getElementById('slow-summary').innerText)");
    dstore_testkit::ranges::split(cluster.address(0), HARMFUL_CUT);
    browser.wait_for(&format!("document.getElementById('keyspace').innerText.includes('{HARMFUL_CUT}')"));
    browser.wait_for("document.querySelectorAll('#keyspace .leader, #keyspace .copy').length == 6");
    assert_eq!(browser.evaluate("document.images.length"), 0);

    // A machine that is busy with something else may delay one look, but not each.
    let mut said = Vec::new();
    while said.iter().all(|after| *after > SAID_WITHIN) {
        assert!(said.len() < 3, "the page said it after {said:?}");
        said.push(kill_and_look(&mut cluster, &mut browser, 2));
        cluster.restart(2);
        browser.wait_for("document.getElementById('verdict').innerText.includes('3 of 3 nodes')");
    }
    println!("the page said that a node was dead after {said:?}");

    cluster.kill(0);
    browser.wait_for("document.getElementById('lost').innerText.includes('has not answered since')");
}
