//! The web console in a real browser: a login, its layout, and nodes that are killed while somebody looks.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::time::{Duration, Instant};

use dstore_e2e::browser::Browser;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{PATIENCE, SMALL, alone, until};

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

/// The event may be within a row that is closed.
fn wait_for_event(browser: &mut Browser, text: &str) {
    browser.wait_for(&format!("document.getElementById('events').textContent.includes('{text}')"));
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
    wait_for_event(&mut browser, &format!("was split off, at the key \"{HARMFUL_CUT}\""));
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
    cluster.kill(1);
    wait_for_event(&mut browser, &format!("({}) became unreachable from", cluster.address(1)));

    cluster.kill(0);
    browser.wait_for("document.getElementById('lost').innerText.includes('has not answered since')");
}

/// Changes each `state` that the page gets from now on.
fn change_state(browser: &mut Browser, change: &str) {
    browser.evaluate(&format!(
        "Response.prototype.json = async function () {{
            const state = JSON.parse(await this.text());
            {change};
            return state;
        }}"
    ));
}

fn wait_for_text(browser: &mut Browser, selector: &str, text: &str) {
    browser.wait_for(&format!("document.querySelector('{selector}')?.innerText.includes('{text}')"));
}

#[test]
fn the_parts_of_the_page_agree_about_disks_and_fit_any_width() {
    let _alone = alone();
    let (cluster, address) = cluster();
    let browser = &mut Browser::open(cluster.scratch());
    browser.go_to(&address.replace("console.localhost", "127.0.0.1"));
    wait_for_text(browser, "#verdict", "3 of 3 nodes");
    wait_for_text(browser, "#ages", "no backup, so a mistake cannot be undone");
    browser.wait_for("document.getElementById('nodes').innerText.match(/\\d+ % of \\d/g)?.length == 3");
    change_state(
        browser,
        "Object.assign(state.nodes[0], { sync_us: 80000, sync_run_delay_us: 0, is_disk_slow: true, is_disk_awaited: true });
         Object.assign(state.nodes[1], { sync_us: 0, is_disk_slow: false, is_starved: false, address: 'dstore1.dstore.production.example:6379' });
         Object.assign(state.nodes[2], { sync_us: 62000, sync_run_delay_us: 60000, is_disk_slow: false, is_starved: true });
         state.nodes[1].used_millicores = null;
         state.placement.nodes[1].place = ['site=<b>', 'rack=7'];
         Object.assign(state.slow_summary, { count: 1, waits: [{ cause: 'sync', node: state.nodes[1].node, us: 20000 }] });
         state.warnings = [{ is_urgent: true, what: 'Writes wait.', advice: '' }]",
    );
    wait_for_text(browser, "#verdict.urgent", "Needs attention");
    wait_for_text(browser, "#nodes .urgent", "slow disk");
    wait_for_text(browser, "#nodes .urgent strong", "80 ms");
    wait_for_text(browser, "#nodes", "< 1 µs");
    wait_for_text(browser, "#nodes tr:nth-child(2) small", "site=<b>, rack=7");
    wait_for_text(browser, "#nodes tr:nth-child(2) [data-label=\"CPU\"]", "–");
    wait_for_text(browser, "#nodes tr:nth-child(3)", "lacks CPU");
    wait_for_text(browser, "#nodes tr:nth-child(3) [data-label=\"Disk sync\"]", "2 ms");
    wait_for_text(browser, "#slow-doubt", "lacked processor time");
    // The narrowest window of each layout, and some common ones.
    for width in [390, 705, 900, 961, 1024, 1217, 1345] {
        browser.set_width(width);
        let overflow = "Math.max(...[...document.querySelectorAll('table')].map((it) => it.offsetWidth - it.parentNode.offsetWidth))";
        assert_eq!(browser.evaluate(overflow), 0, "at {width} px");
    }

    change_state(
        browser,
        "Object.assign(state, { is_settled: true, verdict: 'no-quorum', summary: 'no quorum: 0 of 3 voters answer' })",
    );
    wait_for_text(browser, "#verdict", "0 of 3 voters answer");

    let mut client = cluster.dialer().connect(cluster.address(0), PATIENCE).unwrap();
    client.call(&[b"CONFIG", b"SET", b"slowlog-log-slower-than", b"0"]).unwrap();
    // The current ten seconds may have their four requests already.
    until("a command without data is listed", || {
        client.call(&[b"CLIENT", b"ID"]).unwrap();
        (browser.evaluate("document.getElementById('slow').innerText.includes('CLIENT ID')") == true).then_some(())
    });
}
