//! Nodes with `backup_to` archive into SeaweedFS. In the long runs of `make test-archive`, they are killed and the bucket is away.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dstore_e2e::connect;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{SMALL, dstore_program, run, run_to_end, until};
use dstore_testkit::ranges::{self, Churn};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;
use dstore_testkit::spread;

use super::http::{error, serve};
use super::program::{dstore, restore};
use super::service::Service;
use crate::backup::by_nodes::archive_field;
use crate::backup::next_millisecond;
use crate::backup::ranges::query;
use crate::cluster::ranges::Closing;

const CUTS: &str = "c,f,i,l,o,r,u";
const ACCOUNTS: [&str; 10] = ["a", "d", "e", "g", "j", "m", "p", "s", "v", "z"];
const CLIENTS: u64 = 6;
/// The run has this many steps of equal length. Each has one restored moment, and every other one begins with a kill.
const STEPS: u32 = 20;
const RESTART_STEP: u32 = 6;
const OUTAGE_STEPS: std::ops::Range<u32> = 12..14;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);

/// SeaweedFS behind a proxy that can refuse every request.
struct Bucket {
    service: Arc<Service>,
    proxy: String,
    is_away: Arc<AtomicBool>,
    place: String,
}

impl Bucket {
    fn start(prefix: &str) -> Bucket {
        let (service, is_away) = (Service::shared(), Arc::new(AtomicBool::new(false)));
        let (port, refuses) = (service.port(), is_away.clone());
        let proxy = serve(move |request| match refuses.load(Ordering::Relaxed) {
            true => error(503, "SlowDown"),
            false => request.forward(port),
        });
        Bucket { service, proxy, is_away, place: format!("s3://backups/{prefix}") }
    }

    /// Restarts all nodes with `backup_to`, and waits for the first backup. A script gives them the test's variables, and no others.
    fn turn_on(&self, cluster: &mut Cluster, flags: &[&str]) {
        let (script, template) = (cluster.scratch().path().join("node.sh"), dstore(&self.proxy, &[]));
        let variables =
            template.get_envs().map(|(name, value)| format!("'{}={}' ", name.display(), value.unwrap().display()));
        let (variables, program) = (String::from_iter(variables), dstore_program());
        let text =
            format!("#!/bin/sh\nexec env -i DSTORE_LOG_ZERO_FILL=false {variables}'{}' \"$@\"\n", program.display());
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
        cluster.kill_all();
        for node in cluster.nodes() {
            cluster.use_program(node, &script);
            cluster.add_flags(node, &["--backup-to", &self.place]);
            cluster.add_flags(node, flags);
        }
        cluster.start_all();
        cluster.wait("the first backup", |cluster| archive_field(cluster, 0, "earliest_ms").filter(|ms| ms != "0"));
    }

    fn backup_tool(&self, subcommand: &str) -> String {
        run(&mut self.service.dstore(&["backup", subcommand, &self.place, "--allow-gap"]), b"")
    }

    /// Waits until the archive has every write until now.
    fn wait_until_archived(&self, cluster: &Cluster, via: usize) {
        let now = next_millisecond(&mut connect(cluster.address(via)));
        cluster.wait("the archive catches up", |_| {
            let listed = self.backup_tool("list");
            let (_, until) = listed.lines().last()?.split_once(" to ")?;
            (*until > *now).then_some(())
        });
    }
}

/// Waits until a node other than `except` holds the lease, and returns it.
fn lease_holder(cluster: &Cluster, except: Option<usize>) -> usize {
    let up = Vec::from_iter(cluster.nodes().filter(|node| Some(*node) != except));
    cluster.wait("a node holds the lease", |cluster| {
        let holder = archive_field(cluster, up[0], "node")?;
        up.iter().copied().find(|node| cluster.id(*node) == holder)
    })
}

/// Counts the transfers. A restored state has at least those that were acknowledged before its time, and at most those begun by then.
#[derive(Default)]
struct Transfers {
    begun: AtomicU64,
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

impl Transfers {
    /// Moves money and writes other keys until the run is over. After any error, it connects to another node.
    fn run_client(&self, client: u64, nodes: &[SocketAddr]) {
        let mut random = Random(seed() + client);
        while !self.is_over.load(Ordering::Relaxed) {
            let node = nodes[random.below(nodes.len() as u64) as usize];
            if self.transfer_until_over(node, client, &mut random).is_err() {
                thread::sleep(Duration::from_millis(50));
            }
        }
    }

    fn transfer_until_over(&self, node: SocketAddr, client: u64, random: &mut Random) -> redis::RedisResult<()> {
        let mut connection =
            redis::Client::open(format!("redis://{node}"))?.get_connection_with_timeout(CLIENT_TIMEOUT)?;
        connection.set_read_timeout(Some(CLIENT_TIMEOUT))?;
        while !self.is_over.load(Ordering::Relaxed) {
            let [from, to] = [(); 2].map(|()| ACCOUNTS[random.below(ACCOUNTS.len() as u64) as usize]);
            let (amount, mut block) = (random.below(1000), redis::pipe());
            self.begun.fetch_add(1, Ordering::Relaxed);
            block
                .atomic()
                .decr(from, amount)
                .incr(to, amount)
                .incr(format!("transfers:{client}"), 1)
                .exec(&mut connection)?;
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            let (key, value) =
                (format!("{from}:{}", random.below(2000)), random.below(u64::MAX).to_string().repeat(25));
            redis::cmd("SET").arg(key).arg(value).exec(&mut connection)?;
        }
        Ok(())
    }
}

fn sum(node: SocketAddr, keys: &[impl redis::ToRedisArgs]) -> i64 {
    let values: Vec<Option<i64>> = redis::cmd("MGET").arg(keys).query(&mut connect(node)).unwrap();
    values.into_iter().flatten().sum()
}

/// Kills the node with the lease. Every other time, it stays down until another node has taken over.
fn kill_lease_holder(cluster: &mut Cluster, awaits_successor: bool) {
    let holder = lease_holder(cluster, None);
    cluster.kill(holder);
    let successor = awaits_successor.then(|| lease_holder(cluster, Some(holder)));
    println!("killed node {holder}; successor: {successor:?}");
    cluster.restart(holder);
}

#[test]
fn the_status_shows_that_the_bucket_refuses_to_remove_old_backups() {
    let (mut bucket, may_delete) = (Bucket::start("undeletable"), Arc::new(AtomicBool::new(false)));
    let (port, is_allowed) = (bucket.service.port(), may_delete.clone());
    bucket.proxy = serve(move |request| {
        let is_refused = request.is("DELETE", "") && !is_allowed.load(Ordering::Relaxed);
        if is_refused { error(403, "AccessDenied") } else { request.forward(port) }
    });
    let mut cluster = Plan::new("archive-undeletable").nodes(1).flags(&SMALL).start();
    bucket.turn_on(&mut cluster, &["--backup-every", "1s", "--backup-keep-for", "1s"]);
    let is_shown =
        |cluster: &Cluster| archive_field(cluster, 0, "failure").is_some_and(|why| why.contains("stay until"));
    cluster.wait("the refusal is shown", |cluster| is_shown(cluster).then_some(()));
    may_delete.store(true, Ordering::Relaxed);
    cluster.wait("the refusal is no longer shown", |cluster| (!is_shown(cluster)).then_some(()));
}

#[test]
#[ignore = "takes minutes: make test-archive"]
fn no_time_is_lost_to_kills_a_restart_and_an_outage() {
    let minutes: u32 = std::env::var("ARCHIVE_MINUTES").map_or(20, |text| text.parse().unwrap());
    let step_length = Duration::from_secs(60) * minutes / STEPS;
    let plan = Plan::new("archive-long").nodes(6).flags(&SMALL[..6]).flags(&["--memory-bytes-max", "256MiB"]);
    let (bucket, mut cluster) = (Bucket::start("long"), spread::start(plan, CUTS));
    bucket.turn_on(&mut cluster, &["--backup-every", &format!("{}s", minutes * 60 / 4)]);
    let (nodes, transfers) = (cluster.addresses(cluster.nodes()), Transfers::default());
    let (mut random, mut moments) = (Random(seed()), Vec::new());
    thread::scope(|scope| {
        let _closing = Closing(&transfers.is_over);
        for client in 0..CLIENTS {
            let (transfers, nodes) = (&transfers, &nodes);
            scope.spawn(move || transfers.run_client(client, nodes));
        }
        for step in 0..STEPS {
            let began = Instant::now();
            bucket.is_away.store(OUTAGE_STEPS.contains(&step), Ordering::Relaxed);
            let churn = Churn::with_moves(&nodes, cluster.scratch());
            if step == RESTART_STEP {
                cluster.kill_all();
                cluster.start_all();
            } else if step % 2 == 1 {
                kill_lease_holder(&mut cluster, step % 4 == 1);
            }
            thread::sleep(step_length.mul_f64(random.below(1000) as f64 / 1000.0).saturating_sub(began.elapsed()));
            let (mut connection, least) = (connect(nodes[0]), transfers.acknowledged.load(Ordering::Relaxed));
            let time = next_millisecond(&mut connection);
            moments.push((time, least..=transfers.begun.load(Ordering::Relaxed)));
            thread::sleep(step_length.saturating_sub(began.elapsed()));
            drop(churn);
        }
    });
    bucket.wait_until_archived(&cluster, 0);
    cluster.kill_all();

    let verified = bucket.backup_tool("verify");
    println!("{}{verified}", bucket.backup_tool("list"));
    assert!(verified.starts_with("complete and undamaged"), "{verified}");
    let counters = Vec::from_iter((0..CLIENTS).map(|client| format!("transfers:{client}")));
    for (step, (time, expected)) in (0..).zip(&moments) {
        let (node, said) = restore(cluster.scratch(), &bucket.service.url(), &[&bucket.place, "--to", time]);
        let (money, count) = (sum(node.address(), &ACCOUNTS), sum(node.address(), &counters) as u64);
        println!(
            "{time}: sum {money}, {count} transfers{}",
            if OUTAGE_STEPS.contains(&step) { ", in the outage" } else { "" }
        );
        assert!(money == 0 && expected.contains(&count), "not {expected:?} transfers: {said}");
    }
}

#[test]
#[ignore = "takes a minute: make test-archive"]
fn an_outage_beyond_the_quota_refuses_no_write_and_hinders_no_repair() {
    let plan = Plan::new("archive-quota").nodes(4).flags(&SMALL).flags(&["--request-timeout-ms", "60000"]);
    let plan = plan.flags(&["--repair-after", "5s", "--archive-log-bytes-max", "48MiB"]);
    let (bucket, mut cluster) = (Bucket::start("quota"), spread::start(plan, CUTS));
    bucket.turn_on(&mut cluster, &[]);
    let holder = lease_holder(&cluster, None);
    let (dead, mut ids) = (cluster.others(holder)[0], spread::ids(&cluster));
    let (mut connection, mut random) = (connect(cluster.address(holder)), Random(seed()));
    let mut write_mib = |count: u64| {
        for _ in 0..count * 16 {
            let value = Vec::from_iter((0..8192).flat_map(|_| random.below(u64::MAX).to_le_bytes()));
            let key = format!("{}:{}", ACCOUNTS[random.below(ACCOUNTS.len() as u64) as usize], random.below(10));
            redis::cmd("SET").arg(key).arg(value).exec(&mut connection).unwrap();
        }
    };
    bucket.is_away.store(true, Ordering::Relaxed);
    write_mib(10);
    cluster.kill(dead);
    ids.remove(dead);
    spread::wait(&cluster, holder, "the dead node is repaired", |ranges| ranges.iter().all(|it| it.has_three_of(&ids)));
    until("the quota is used up", || {
        write_mib(5);
        archive_field(&cluster, holder, "log").filter(|log| log == "given-up")
    });
    write_mib(60);
    let address = cluster.address(holder);
    let status = || String::from_utf8(run_to_end(&mut ranges::command(&[address], &["status"]), b"").stdout).unwrap();
    let during = status();
    println!("{during}");
    assert!(during.contains("archive_log_bytes_max"), "the status warns of the coming gap");

    bucket.is_away.store(false, Ordering::Relaxed);
    println!(
        "{}",
        cluster.wait("the gap is named", |_| Some(status()).filter(|said| said.contains("gap in the archive")))
    );
    query::<()>(address, &["SET", "after", "the gap"]);
    bucket.wait_until_archived(&cluster, holder);
    assert!(bucket.backup_tool("verify").contains("has 1 gap"));
    let (node, _) = restore(cluster.scratch(), &bucket.service.url(), &[&bucket.place]);
    assert_eq!(query::<String>(node.address(), &["GET", "after"]), "the gap");
}
