//! One long outage: two of nine nodes die under load, and some of thirty ranges lose their quorum.
//!
//! The other ranges must go on serving, a password is revoked, and the lost ranges are recovered while the survivors run.

mod load;
mod loss;

use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dstore_sim::random::Random;
use dstore_sim::time::{Moment, SECOND};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, Server, dstore_program};
use dstore_testkit::{ranges, spread};

use crate::run::{Options, stop_if, tell};
use load::{Load, RANGES, TIMEOUT, prefix};
use loss::{Figures, Loss};

const NODES: usize = 9;

/// The load runs for so long before the usual figures are taken.
const WARM_UP: Moment = 2 * SECOND;
/// The length of each of the two measurements.
const MEASURED: Moment = 15 * SECOND;
/// The second one begins so long after the nodes have died.
const GRACE: Moment = 10 * SECOND;

/// The targets: the share of requests that succeed, and their p99 as a multiple of the usual one.
const SUCCEEDED_PERCENT_MIN: f64 = 99.9;
const P99_RATIO_MAX: f64 = 3.0;

const POLL: Duration = Duration::from_millis(100);
const VIOLATIONS_SHOWN_MAX: usize = 5;

/// The ranges that lose their quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Target {
    /// Some ranges of keys.
    Keys,
    /// The library and the system range, and the ranges of keys that need the same two nodes.
    Library,
}

/// Runs the scenario on loopback and prints its figures. Returns whether it has met all targets.
///
/// # Errors
///
/// If it is interrupted, or the cluster cannot be set up.
///
/// # Panics
///
/// If a node does not start, or the cluster refuses an operator's command.
pub fn run(target: Target, options: &Options, interrupted: &AtomicBool) -> Result<bool> {
    let mut cluster = start();
    call(&cluster, 0, "ACL SETUSER leaked on >secret +@all ~*")?;
    let mut backup = follow(&cluster)?;
    tell(&format!("seed {}: {NODES} nodes serve {RANGES} ranges, and a backup follows", options.seed));
    let load = Load::start(&cluster.addresses(0..NODES), options.clients, options.pace, &mut Random::new(options.seed));
    let wait_until = |end: Moment| wait(interrupted, || load.now() >= end);
    wait_until(WARM_UP + MEASURED + SECOND)?;

    let loss = choose_loss(&cluster, target)?;
    // A stopped process closes no connection, like a machine without power.
    let (died, is_silent) = (load.now(), options.seed % 2 == 1);
    for node in loss.dead {
        if is_silent { cluster.pause(node) } else { cluster.kill(node) }
    }
    let how = if is_silent { "fall silent" } else { "are killed" };
    let others = if target == Target::Library { ", the library and the system range" } else { "" };
    tell(&format!("nodes {:?} {how}: {} ranges of keys{others} have no quorum", loss.dead, loss.down().len()));
    wait_until(died + GRACE + SECOND)?;
    let is_revoked = target == Target::Library || report("revocation", revoke(&cluster, &loss));
    wait_until(died + GRACE + MEASURED)?;

    let ended = load.now();
    let is_recovered = report("recovery", recover(&mut cluster, &loss, is_silent, interrupted));
    stop_if(interrupted)?;
    let follows = backup.is_running().then(|| "still follows".to_owned());
    let follows = report("backup", follows.with_context(|| backup.stderr()));
    let pipelines = load.finish();
    let usual = loss.figures(&pipelines, WARM_UP..WARM_UP + MEASURED);
    let is_served = compare(&usual, &loss.figures(&pipelines, died + GRACE..ended));
    let (judged, violations) = loss.judge(pipelines, died..ended);
    for violation in violations.iter().take(VIOLATIONS_SHOWN_MAX) {
        tell(violation);
    }
    tell(&format!("availability: {judged} requests judged, violations {}", violations.len()));
    Ok(is_revoked && is_recovered && follows && is_served && judged > 0 && violations.is_empty())
}

/// Only the three founders vote in the library and the system range.
fn start() -> Cluster {
    let mut cluster = Plan::new("outage").flags(&["--replicas", "3", "--memory-bytes-max", "256MiB"]).start();
    while cluster.len() < NODES {
        cluster.join(0);
    }
    ranges::split(cluster.address(0), &Vec::from_iter((1..RANGES).map(prefix)).join(","));
    spread::wait_for_leaders(&cluster);
    cluster
}

fn wait(interrupted: &AtomicBool, is_done: impl Fn() -> bool) -> Result<()> {
    let begun = Instant::now();
    while !is_done() {
        stop_if(interrupted)?;
        ensure!(begun.elapsed() < PATIENCE, "not done after {PATIENCE:?}");
        std::thread::sleep(POLL);
    }
    Ok(())
}

/// Prints the result of a step, and returns whether it has succeeded.
fn report(step: &str, result: Result<String>) -> bool {
    let has_succeeded = result.is_ok();
    tell(&format!("{step}: {}", result.unwrap_or_else(|error| format!("FAILED: {error:#}"))));
    has_succeeded
}

/// Runs a command on a new connection.
fn call(cluster: &Cluster, node: usize, command: &str) -> Result<()> {
    let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
    let reply = Client::connect(cluster.address(node), TIMEOUT)?.call(&words)?;
    if let Reply::Error(text) = reply { Err(anyhow::Error::msg(text)) } else { Ok(()) }
}

/// Starts `dstore backup --follow`, and waits until it archives the log.
fn follow(cluster: &Cluster) -> Result<Server> {
    let nodes = Vec::from_iter(cluster.nodes().map(|node| cluster.address(node).to_string())).join(",");
    let mut command = Command::new(dstore_program());
    command.arg("backup").arg(cluster.scratch().path().join("backup")).args(["--follow", "--connect", &nodes]);
    let archives = |line: &str| line.contains("archiving").then(|| cluster.address(0));
    Server::start(command, cluster.scratch(), "backup.stderr", archives).map_err(|it| anyhow::Error::msg(it.stderr))
}

/// Of the pairs of nodes that fit the target, the one that takes the most ranges down.
fn choose_loss(cluster: &Cluster, target: Target) -> Result<Loss> {
    let (ids, ranges) = (spread::ids(cluster), spread::list(cluster, 0));
    ensure!(ranges.len() as u64 == RANGES, "the planner has made {} ranges", ranges.len());
    let parts = cluster.raft(0).context("the first node does not answer")?.parts;
    let voters = Vec::from_iter(parts.into_iter().filter(|(_, part)| part == "voter").map(|(id, _)| id));
    let pairs = (0..NODES).flat_map(|second| (0..second).map(move |first| [first, second]));
    let losses = pairs.map(|dead| Loss { ids: ids.clone(), ranges: ranges.clone(), dead });
    let fitting = losses.filter(|loss| loss.breaks(&voters) == (target == Target::Library));
    fitting.max_by_key(|loss| loss.down().len()).with_context(|| format!("the library has {} voters", voters.len()))
}

fn revoke(cluster: &Cluster, loss: &Loss) -> Result<String> {
    let survivors = loss.survivors();
    call(cluster, survivors[0], "AUTH leaked secret").context("the login before it")?;
    let begun = Instant::now();
    // While a range is down, the change is stored and answered with an error.
    if let Err(error) = call(cluster, survivors[0], "ACL SETUSER leaked resetpass >another") {
        ensure!(format!("{error:#}").contains("the change is stored"), "{error:#}");
    }
    let took = begun.elapsed();
    for node in survivors {
        call(cluster, node, "AUTH leaked another").with_context(|| format!("the new password at node {node}"))?;
        ensure!(call(cluster, node, "AUTH leaked secret").is_err(), "node {node} accepts the old password");
    }
    Ok(format!("stored after {} ms; every surviving node refuses the old password", took.as_millis()))
}

/// Runs `dstore cluster recover`, and waits until every survivor can write to all ranges, the library included.
fn recover(cluster: &mut Cluster, loss: &Loss, is_silent: bool, interrupted: &AtomicBool) -> Result<String> {
    for node in loss.dead.into_iter().filter(|_| is_silent) {
        cluster.kill(node);
    }
    let (begun, survivors, [first, second]) = (Instant::now(), loss.survivors(), loss.dead);
    spread::administer(cluster, survivors[0], &["recover", &loss.ids[first], &loss.ids[second], "--yes"]);
    let write = format!("MSET {} 1", Vec::from_iter((0..RANGES).map(prefix)).join(" 1 "));
    for node in survivors {
        for command in [&write, &format!("ACL SETUSER recovered{node}")] {
            wait(interrupted, || call(cluster, node, command).is_ok())
                .with_context(|| format!("{command} at node {node}"))?;
        }
    }
    Ok(format!("all ranges serve after {:.1} s, without a restart", begun.elapsed().as_secs_f64()))
}

/// Prints the figures, and returns whether they meet the targets.
fn compare(usual: &Figures, outage: &Figures) -> bool {
    let percent = |it: &Figures| 100.0 * it.succeeded as f64 / it.requests as f64;
    for (when, it) in [("before", usual), ("from ten seconds after", outage)] {
        let (Figures { requests, in_doubt, p99_ms, .. }, percent) = (it, percent(it));
        tell(&format!(
            "healthy ranges {when}: {percent:.3} % of {requests} requests succeed, {in_doubt} meet a key in doubt, p99 {p99_ms:.1} ms"
        ));
    }
    let ratio = outage.p99_ms / usual.p99_ms;
    tell(&format!("p99: {ratio:.2} times the usual one"));
    percent(outage) >= SUCCEEDED_PERCENT_MIN && ratio <= P99_RATIO_MAX
}
