//! Three nodes of the last release are upgraded one by one, under load. `make test-upgrade` runs this, with the release's program in
//! `DSTORE_OLD_BIN`.
//!
//! In every mix of versions, each node leads once. So old nodes apply what new ones log and forward to them, and the other way round.
//! The release has cut the keys into several ranges, so they also share transactions. Then the cluster grows to six nodes.
//! Until the upgrade is finalized, all nodes can go back.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking, as tests do

mod conversion;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use dstore_e2e::dataset::Dataset;
use dstore_e2e::recorder::Recorder;
use dstore_e2e::retrier::Retriers;
use dstore_e2e::{call, connect, refused};
use dstore_testkit::client::Client;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, Server, dstore_program, run, run_to_end, until};
use dstore_testkit::seed::seed;
use dstore_testkit::spread;
use redis::{Connection, cmd};

use crate::backup::dstore;
use crate::backup::indexes;

/// Members that one round adds to each collection. They start in their head records, and outgrow them.
const ROUND: usize = 10;

/// Adds a member to a collection of each type, and a key.
const ADD: &str = "local n, name = ARGV[1], 'member number ' .. ARGV[1]
    redis.call('hset', 'hash', name, n) redis.call('rpush', 'list', n) redis.call('sadd', 'set', name)
    redis.call('zadd', 'zset', n, n) redis.call('xadd', 'stream', n .. '-1', 'name', name)
    redis.call('set', 'key:' .. redis.sha1hex(n), n, 'ex', 86400)
    redis.call('json.set', 'json', '$', '[]', 'nx') redis.call('json.arrappend', 'json', '$', n)
    redis.call('vadd', 'vectors', 'values', 2, n, 1, name)";

fn old_program() -> PathBuf {
    std::env::var_os("DSTORE_OLD_BIN").expect("DSTORE_OLD_BIN names the release's program").into()
}

/// A connection to a database that the loads do not use.
fn connect_apart(address: SocketAddr) -> Connection {
    let mut connection = connect(address);
    cmd("SELECT").arg(1).exec(&mut connection).unwrap();
    connection
}

/// A connection to the database of the keys that only the release writes.
fn connect_to_old_keys(address: SocketAddr) -> Client {
    let mut client = Client::connect(address, PATIENCE).unwrap();
    call(&mut client, &["SELECT", "2"]);
    client
}

/// Data of every type, which grows during the upgrade.
#[derive(Default)]
struct Collections {
    members: usize,
    /// The number of hashes that are written whole. Each is changed three rounds later, perhaps by the other version.
    documents: usize,
}

impl Collections {
    fn grow(&mut self, address: SocketAddr) {
        let mut connection = connect_apart(address);
        for _ in 0..ROUND {
            cmd("EVAL").arg(ADD).arg(0).arg(self.members).exec(&mut connection).unwrap();
            self.members += 1;
        }
        let (key, text) = (format!("document:{}", self.documents), "x".repeat(3_000));
        cmd("HSET").arg(key).arg(&["text", &text, "views", "0"]).exec(&mut connection).unwrap();
        if let Some(earlier) = self.documents.checked_sub(3) {
            cmd("HINCRBY").arg(format!("document:{earlier}")).arg("views").arg(1).exec(&mut connection).unwrap();
        }
        self.documents += 1;
    }

    fn assert_whole(&self, addresses: &[SocketAddr]) {
        let mut connections: Vec<Connection> = addresses.iter().copied().map(connect_apart).collect();
        let numbers: Vec<usize> = (0..self.members).collect();
        for connection in &mut connections {
            for (command, key) in [("LRANGE", "list"), ("ZRANGE", "zset")] {
                assert_eq!(cmd(command).arg(key).arg(0).arg(-1).query::<Vec<usize>>(connection).unwrap(), numbers);
            }
            for (command, key) in [("JSON.ARRLEN", "json"), ("VCARD", "vectors")] {
                assert_eq!(cmd(command).arg(key).query::<usize>(connection).unwrap(), self.members, "{key}");
            }
            for words in [&["HVALS", "hash"][..], &["SMEMBERS", "set"], &["XRANGE", "stream", "-", "+"]] {
                let members: Vec<redis::Value> = cmd(words[0]).arg(&words[1..]).query(connection).unwrap();
                assert_eq!(members.len(), self.members, "{words:?}");
            }
            for number in 0..self.documents {
                let read = cmd("HMGET").arg(format!("document:{number}")).arg(&["text", "views"]).query(connection);
                let (text, views): (String, usize) = read.unwrap();
                assert_eq!((text, views), ("x".repeat(3_000), usize::from(number + 3 < self.documents)));
            }
        }
        // Each step of the scan goes to another node, as behind a load balancer.
        let (mut cursor, mut keys) = (0_u64, BTreeSet::new());
        for step in 0.. {
            assert!(step < 10 * self.members, "the scan does not end");
            let connection = &mut connections[step % addresses.len()];
            let found: Vec<String>;
            (cursor, found) = cmd("SCAN").arg(cursor).arg("MATCH").arg("key:*").query(connection).unwrap();
            keys.extend(found);
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(keys.len(), self.members, "the scan missed keys");
    }
}

/// Makes `node` the leader of all ranges, with the command of `program`.
fn lead(cluster: &Cluster, node: usize, program: &Path) {
    let id = cluster.id(node);
    until("leadership is transferred", || {
        // Each node hands over only what it leads. One that leads nothing may refuse.
        for other in cluster.nodes().filter(|other| *other != node) {
            let mut transfer = Command::new(program);
            transfer.args(["cluster", "transfer-leader", "--to", &id, "--peer", &cluster.peer(other).to_string()]);
            run_to_end(transfer.arg("--cluster-secret-file").arg(cluster.scratch().path().join("secret")), b"");
        }
        spread::list(cluster, node).iter().all(|range| range.leader == id).then_some(())
    });
}

/// Starts `backup --follow`, and waits until it archives the log.
fn follow(cluster: &Cluster, program: &Path, backup: &Path) -> Server {
    let nodes: Vec<String> = cluster.nodes().map(|node| cluster.address(node).to_string()).collect();
    let mut command = Command::new(program);
    command.arg("backup").arg(backup).args(["--follow", "--connect", &nodes.join(",")]);
    let archives = |line: &str| line.contains("archiving").then(|| cluster.address(0));
    Server::start(command, cluster.scratch(), "backup.stderr", archives).unwrap()
}

/// Cuts the database of the collections with the command of `program`. Each [`ADD`] is then a transaction over both ranges.
fn split_collections(address: SocketAddr, program: &Path, key: &str) {
    run(Command::new(program).args(["cluster", "split", key, "--db", "1", "--connect", &address.to_string()]), b"");
}

/// Creates the index of [`indexes`], without the hashes of the loads.
fn create_index(address: SocketAddr) {
    let [create, name, schema @ ..] = indexes::CREATE;
    cmd(create).arg(name).arg(&["PREFIX", "2", "a:", "q:"]).arg(&schema).exec(&mut connect(address)).unwrap();
}

/// Adds three nodes, under load. Waits until each node has its share.
fn grow(cluster: &mut Cluster, collections: &mut Collections) {
    // The loads expect an empty database.
    cmd("FLUSHDB").exec(&mut connect(cluster.address(0))).unwrap();
    let (retriers, recorder) = (Retriers::start(cluster, 3, 100, seed()), Recorder::start(cluster, 1, seed()));
    spread::administer(cluster, 0, &["placement", "--range-bytes-min", "256KiB"]);
    for via in 0..3 {
        let node = cluster.prepare_to_join(via);
        cluster.use_program(node, &dstore_program());
        cluster.restart(node);
        retriers.use_nodes(cluster, &cluster.living());
        collections.grow(cluster.address(node));
    }
    let ids = spread::ids(cluster);
    let ranges = spread::wait(cluster, 0, "each node has its share", |ranges| {
        ranges.iter().all(|range| range.has_three_of(&ids))
            && spread::shares(ranges, &ids).iter().all(|share| (0.8..=1.2).contains(share))
    });
    println!("{} ranges on six nodes, with shares of {:.2?}", ranges.len(), spread::shares(&ranges, &ids));
    finish_loads(cluster, recorder, retriers);
}

fn finalize(cluster: &Cluster) {
    let address = cluster.address(0).to_string();
    run(&mut dstore(&["cluster", "status", "--wait", "--connect", &address]), b"");
    run(&mut dstore(&["cluster", "upgrade", "--finalize", "--connect", &address]), b"");
}

fn wait_for_level(cluster: &Cluster, level: &str) {
    for node in cluster.nodes() {
        cluster.wait("the feature level", |cluster| {
            cluster.info(node, "raft", "raft_feature_level").filter(|it| it == level)
        });
    }
}

fn finish_loads(cluster: &Cluster, recorder: Recorder, retriers: Retriers) {
    let verdict = recorder.finish(cluster);
    let outcome = retriers.finish(cluster);
    println!("history: {verdict}\nclients that retry once: {outcome}");
    verdict.assert_clean();
    outcome.assert_no_errors();
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn three_nodes_of_the_last_release_are_upgraded_one_by_one_under_load() {
    let (old, new) = (old_program(), dstore_program());
    let mut cluster = Plan::new("upgrade").flags(&SMALL).program(&old).start();
    let (nodes, addresses) = (cluster.living(), cluster.addresses(cluster.nodes()));
    let mut old_keys = Dataset::new(seed());
    (0..80).for_each(|_| old_keys.add(&mut connect_to_old_keys(addresses[0]), 100, 1000).unwrap());
    split_collections(addresses[0], &old, "list");
    let backup = cluster.scratch().path().join("backup");
    let archiver = follow(&cluster, &old, &backup);
    let mut collections = Collections::default();
    collections.grow(addresses[0]);
    let retriers = Retriers::start(&cluster, 3, 100, seed());
    let recorder = Recorder::start(&cluster, 1, seed());

    // The first node goes back once: that works until the upgrade is finalized.
    for (node, program) in [(0, &new), (0, &old), (0, &new), (1, &new), (2, &new)] {
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.stderr(node));
        retriers.wait_for(50);
        cluster.use_program(node, program);
        cluster.restart(node);
        cluster.wait_caught_up(node);
        print!("node {node} runs {}", run(Command::new(program).arg("--version"), b""));
        for (leader, tool) in cluster.nodes().zip([&old, &new, &old]) {
            run(Command::new(tool).args(["cluster", "status", "--node", &addresses[node].to_string(), "--wait"]), b"");
            lead(&cluster, leader, tool);
            recorder.wait_for_writes(&nodes, 20);
            addresses.iter().for_each(|address| collections.grow(*address));
            collections.assert_whole(&addresses);
        }
        cluster.check();
        // This mix of versions also splits and merges.
        split_collections(addresses[node], program, "stream");
        collections.grow(addresses[node]);
        let mut merge = Command::new(program);
        run(merge.args(["cluster", "merge", "stream", "--db", "1", "--connect", &addresses[node].to_string()]), b"");
    }

    finish_loads(&cluster, recorder, retriers);

    // The release's backup program has archived the whole upgrade.
    assert_eq!(archiver.stop().code(), Some(0), "see backup.stderr");
    let restored = cluster.scratch().path().join("restored");
    run(Command::new(&new).arg("restore").arg(&backup).arg("--data-dir").arg(&restored), b"");
    let restored = Dstore::on(&restored).start(cluster.scratch()).unwrap();
    collections.assert_whole(&[restored.address()]);

    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_equal();
    collections.assert_whole(&addresses);
    cluster.check();

    finalize(&cluster);
    // A range that returns to a node waits for the archive.
    let archiver = follow(&cluster, &new, &backup);
    grow(&mut cluster, &mut collections);
    assert_eq!(archiver.stop().code(), Some(0), "see backup.stderr");
    cluster.kill_all();
    cluster.start_all();
    let addresses = cluster.addresses(cluster.nodes());
    collections.assert_whole(&addresses);
    addresses.iter().for_each(|address| old_keys.verify(&mut connect_to_old_keys(*address)));
    print!("{}", cluster.check());
}

/// Clients that move money between two hot keys, and list each payment in a third range.
#[derive(Default)]
struct Payments {
    begun: AtomicU64,
    acknowledged: Mutex<BTreeSet<u64>>,
    has_ended: AtomicBool,
}

impl Payments {
    /// Pays through one node until the end, and connects again after each error.
    fn pay(&self, address: SocketAddr) {
        let client = redis::Client::open(format!("redis://{address}/1")).unwrap();
        while !self.has_ended.load(Relaxed) {
            if client.get_connection().and_then(|connection| self.pay_on(connection)).is_err() {
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        }
    }

    fn pay_on(&self, mut connection: Connection) -> redis::RedisResult<()> {
        while !self.has_ended.load(Relaxed) {
            let (number, mut payment) = (self.begun.fetch_add(1, Relaxed), redis::pipe());
            payment.atomic().decr("account", 1).rpush("payments", number).incr("wallet", 1);
            let (account, payments, wallet): (i64, i64, i64) = payment.query(&mut connection)?;
            assert_eq!([-account, wallet], [payments; 2]);
            self.acknowledged.lock().unwrap().insert(number);
        }
        Ok(())
    }

    fn wait_for_more(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let before = count();
        until("the payments go on", || (count() >= before + 500).then_some(()));
    }
}

/// Kills a node at a moment at which the others have prepared transactions that it leaves unfinished.
fn kill_amid_transactions(cluster: &mut Cluster, node: usize, payments: &Payments) {
    until("a transaction stays prepared", || {
        payments.wait_for_more();
        cluster.pause(node);
        let has_prepared =
            |other| cluster.info(other, "transactions", "transactions_prepared").is_some_and(|it| it != "0");
        let stays = (0..20).all(|_| cluster.others(node).into_iter().any(has_prepared));
        if stays {
            cluster.kill(node)
        } else {
            cluster.resume(node)
        }
        stays.then_some(())
    });
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn nodes_of_the_last_release_are_killed_amid_transactions_on_hot_keys_and_upgraded() {
    let mut cluster = Plan::new("upgrade-prepared").flags(&SMALL).program(&old_program()).start();
    let (addresses, payments) = (cluster.addresses(cluster.nodes()), std::sync::Arc::new(Payments::default()));
    ["p", "w"].into_iter().for_each(|key| split_collections(addresses[0], &old_program(), key));
    let clients = Vec::from_iter(addresses.repeat(4).into_iter().map(|address| {
        let payments = payments.clone();
        std::thread::spawn(move || payments.pay(address))
    }));
    for node in cluster.nodes() {
        spread::wait_for_leaders(&cluster);
        kill_amid_transactions(&mut cluster, node, &payments);
        cluster.use_program(node, &dstore_program());
        cluster.restart(node);
        cluster.wait_caught_up(node);
    }
    finalize(&cluster);
    payments.wait_for_more();
    payments.has_ended.store(true, Relaxed);
    clients.into_iter().for_each(|client| client.join().unwrap());

    let mut read = redis::pipe();
    read.atomic().get("account").lrange("payments", 0, -1).get("wallet");
    let (account, listed, wallet): (i64, Vec<u64>, i64) = read.query(&mut connect_apart(addresses[0])).unwrap();
    let distinct = BTreeSet::from_iter(listed.iter().copied());
    assert_eq!([-account, wallet, distinct.len() as i64], [listed.len() as i64; 3]);
    assert!(distinct.is_superset(&payments.acknowledged.lock().unwrap()), "a payment is lost");
    print!("{} payments, each once\n{}", listed.len(), cluster.check());
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn snapshots_pass_between_the_versions_and_an_index_is_built_during_the_upgrade() {
    let (old, new) = (old_program(), dstore_program());
    let mut cluster = Plan::new("upgrade-snapshots").flags(&SMALL).program(&old).start();
    let upgrade = |cluster: &mut Cluster, node| {
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.stderr(node));
        cluster.use_program(node, &new);
        cluster.restart(node);
        cluster.wait_caught_up(node);
    };
    indexes::create_documents(cluster.address(0));
    upgrade(&mut cluster, 0);
    // Each newcomer gets its snapshot from a leader of the other version.
    for (leader, program) in [(0, &old), (1, &new)] {
        lead(&cluster, leader, &new);
        let node = cluster.prepare_to_join(leader);
        cluster.use_program(node, program);
        cluster.restart(node);
        until("it has a snapshot", || {
            cluster.stderr(node).contains("range 1: the snapshot is installed").then_some(())
        });
    }
    let address = cluster.address(0);
    create_index(address);
    for node in 1..=3 {
        upgrade(&mut cluster, node);
    }
    indexes::assert_is_built(address);
}

/// Restores a backup with `program`, as one range and as a part that keeps the ranges. Returns both directories.
fn restore_both_ways(cluster: &Cluster, program: &Path, backup: &Path, name: &str) -> [PathBuf; 2] {
    let [whole, part] = ["whole", "part"].map(|way| cluster.scratch().path().join(format!("{name}-{way}")));
    run(Command::new(program).arg("restore").arg(backup).arg("--data-dir").arg(&whole), b"");
    let printed = run(Command::new(program).arg("restore").arg(backup).args(["--nodes", "1"]), b"");
    let line = printed.lines().nth(1).unwrap().replace("DIR", part.to_str().unwrap());
    run(Command::new(program).args(line.split_whitespace().skip(1)), b"");
    [whole, part]
}

/// Checks that the release refuses a directory before it listens.
fn assert_is_fenced(cluster: &Cluster, data: &Path) {
    let started = Dstore::on(data).program(&old_program()).start(cluster.scratch());
    let Err(refusal) = started else { panic!("the release runs on {}", data.display()) };
    assert!(refusal.stderr.contains(&format!("{} needs feature level 21", data.display())), "{refusal:?}");
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn all_nodes_go_forward_back_and_forward_again_under_load_and_with_kills() {
    let (old, new) = (old_program(), dstore_program());
    let mut cluster = Plan::new("upgrade-back").flags(&SMALL).program(&old).start();
    let (nodes, addresses) = (cluster.living(), cluster.addresses(cluster.nodes()));
    split_collections(addresses[0], &old, "list");
    create_index(addresses[0]);
    let (mut collections, recorder) = (Collections::default(), Recorder::start(&cluster, 1, seed()));
    for (round, program) in [&new, &old, &new].into_iter().enumerate() {
        for node in cluster.nodes() {
            recorder.wait_for_writes(&nodes, 20);
            if node == round {
                assert_eq!(cluster.stop(node), Some(0), "{}", cluster.stderr(node));
            } else {
                cluster.kill(node);
            }
            cluster.use_program(node, program);
            cluster.restart(node);
            cluster.wait_caught_up(node);
            collections.grow(addresses[node]);
        }
        if *program == new {
            // The release must cope with this record too.
            spread::administer(&cluster, 0, &["upgrade", "--finalize-after", "7d"]);
        }
        indexes::create_documents(addresses[round]);
        cluster.kill_all();
        cluster.start_all();
        recorder.wait_for_writes(&nodes, 20);
        collections.assert_whole(&addresses);
        indexes::assert_is_built(addresses[round]);
    }

    finalize(&cluster);
    cluster.kill_all();
    for node in cluster.nodes() {
        assert_is_fenced(&cluster, cluster.data(node));
    }
    cluster.start_all();
    recorder.wait_for_writes(&nodes, 20);
    let verdict = recorder.finish(&cluster);
    println!("history: {verdict}");
    verdict.assert_clean();
    collections.assert_whole(&addresses);
    cluster.check();
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn the_release_restores_backups_and_opens_restored_data_until_the_upgrade_is_final() {
    let (old, new) = (old_program(), dstore_program());
    let mut cluster = Plan::new("upgrade-backups").nodes(1).flags(&SMALL).program(&old).start();
    let (address, mut collections) = (cluster.address(0), Collections::default());
    split_collections(address, &old, "list");
    cluster.kill(0);
    cluster.use_program(0, &new);
    cluster.restart(0);
    collections.grow(address);
    let backup = cluster.scratch().path().join("backup");
    let archiver = follow(&cluster, &new, &backup);
    collections.grow(address);
    assert_eq!(archiver.stop().code(), Some(0), "see backup.stderr");
    for (name, restorer) in [("old", &old), ("new", &new)] {
        for data in restore_both_ways(&cluster, restorer, &backup, name) {
            for program in [&new, &old] {
                let node = Dstore::on(&data).flags(&SMALL).program(program).start(cluster.scratch()).unwrap();
                collections.assert_whole(&[node.address()]);
                assert_eq!(node.stop().code(), Some(0));
            }
        }
    }

    finalize(&cluster);
    // A range follows the cluster's level at the latest when it gets a leader.
    assert_eq!(cluster.stop(0), Some(0));
    cluster.restart(0);
    collections.grow(address);
    run(dstore(&["backup", "--connect", &address.to_string()]).arg(&backup), b"");
    let mut restore = Command::new(&old);
    restore.arg("restore").arg(&backup).arg("--data-dir").arg(cluster.scratch().path().join("refused"));
    refused(&run_to_end(&mut restore, b""), "needs a newer version");
    for data in restore_both_ways(&cluster, &new, &backup, "final") {
        assert_is_fenced(&cluster, &data);
    }
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn a_node_of_the_release_founds_no_cluster_with_new_ones() {
    // The first founder makes the plan.
    for old in [0, 2] {
        let mut cluster = Plan::new("upgrade-founding").flags(&SMALL).prepare();
        cluster.use_program(old, &old_program());
        let founders = Vec::from_iter(cluster.nodes().map(|node| cluster.spawn(node)));
        for new in cluster.others(old) {
            until("the old founder is refused", || cluster.stderr(new).contains("runs another version").then_some(()));
        }
        if old == 0 {
            until("the old founder has a plan", || cluster.stderr(old).contains("not taken the plan").then_some(()));
        }
        drop(founders);

        cluster.use_program(old, &dstore_program());
        if old == 0 {
            let mut refused = cluster.spawn(old);
            until("the old plan is refused", || (!refused.is_running()).then_some(()));
            assert!(cluster.stderr(old).contains("an older version has begun to found"), "{}", cluster.stderr(old));
            std::fs::remove_dir_all(cluster.data(old)).unwrap();
        }
        cluster.start_all();
        let (addresses, mut collections) = (cluster.addresses(cluster.nodes()), Collections::default());
        addresses.iter().for_each(|address| collections.grow(*address));
        collections.assert_whole(&addresses);
        wait_for_level(&cluster, "21");
    }
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn a_node_of_the_release_keeps_the_upgrade_open_and_cannot_join_after_it() {
    // The first founder leads first.
    for old in [0, 2] {
        let mut cluster = Plan::new("upgrade-mixed").flags(&SMALL).program(&old_program()).start();
        cluster.wait_members(3);
        // The release founds a cluster at a lower level, and raises it a moment later.
        wait_for_level(&cluster, "20");
        for node in cluster.others(old) {
            cluster.kill(node);
            cluster.use_program(node, &dstore_program());
            cluster.restart(node);
            cluster.wait_caught_up(node);
        }
        let (addresses, mut collections) = (cluster.addresses(cluster.nodes()), Collections::default());
        for address in &addresses {
            collections.grow(*address);
            let mut finalize = dstore(&["cluster", "upgrade", "--finalize", "--connect", &address.to_string()]);
            // A node that has just started may not have answered the leader yet, and is refused for that.
            let output = until("all nodes answer", || {
                let output = run_to_end(&mut finalize, b"");
                (output.status.success() || !String::from_utf8_lossy(&output.stderr).contains("does not answer"))
                    .then_some(output)
            });
            refused(&output, "runs an older version");
        }
        collections.assert_whole(&addresses);
        let advice = format!("Upgrade these nodes: {}.", addresses[old]);
        let mut show = dstore(&["cluster", "upgrade", "--connect", &addresses[old].to_string()]);
        until("the old node is named", || run(&mut show, b"").contains(&advice).then_some(()));

        cluster.kill(old);
        cluster.use_program(old, &dstore_program());
        cluster.restart(old);
        finalize(&cluster);
        let joiner = cluster.prepare_to_join(0);
        cluster.use_program(joiner, &old_program());
        assert!(cluster.try_restart(joiner).unwrap_err().stderr.contains("does not know all"));
        cluster.use_program(joiner, &dstore_program());
        cluster.restart(joiner);
        cluster.kill(joiner);
        assert_is_fenced(&cluster, cluster.data(joiner));
    }
}
