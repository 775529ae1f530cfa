//! Three nodes of the last release are upgraded one by one, under load. `make test-upgrade` runs this, with the release's program in
//! `DSTORE_OLD_BIN`.
//!
//! In every mix of versions, each node leads once. So old nodes apply what new ones log and forward to them, and the other way round.
//! The release has cut the keys into several ranges, so they also share transactions. Then the cluster grows to six nodes.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking, as tests do

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use dstore_e2e::dataset::Dataset;
use dstore_e2e::recorder::Recorder;
use dstore_e2e::retrier::Retriers;
use dstore_e2e::{call, connect};
use dstore_testkit::client::Client;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, Server, dstore_program, run, run_to_end, until};
use dstore_testkit::seed::seed;
use dstore_testkit::spread;
use redis::{Connection, cmd};

use crate::indexes;

/// Members that one round adds to each collection. They start in their head records, and outgrow them.
const ROUND: usize = 10;

/// Adds a member to a collection of each type, and a key.
const ADD: &str = "local n, name = ARGV[1], 'member number ' .. ARGV[1]
    redis.call('hset', 'hash', name, n) redis.call('rpush', 'list', n) redis.call('sadd', 'set', name)
    redis.call('zadd', 'zset', n, n) redis.call('xadd', 'stream', n .. '-1', 'name', name)
    redis.call('set', 'key:' .. redis.sha1hex(n), n, 'ex', 86400)";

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
}

impl Collections {
    fn grow(&mut self, address: SocketAddr) {
        let mut connection = connect_apart(address);
        for _ in 0..ROUND {
            cmd("EVAL").arg(ADD).arg(0).arg(self.members).exec(&mut connection).unwrap();
            self.members += 1;
        }
    }

    fn assert_whole(&self, addresses: &[SocketAddr]) {
        let mut connections: Vec<Connection> = addresses.iter().copied().map(connect_apart).collect();
        let numbers: Vec<usize> = (0..self.members).collect();
        for connection in &mut connections {
            for (command, key) in [("LRANGE", "list"), ("ZRANGE", "zset")] {
                assert_eq!(cmd(command).arg(key).arg(0).arg(-1).query::<Vec<usize>>(connection).unwrap(), numbers);
            }
            for words in [&["HVALS", "hash"][..], &["SMEMBERS", "set"], &["XRANGE", "stream", "-", "+"]] {
                let members: Vec<redis::Value> = cmd(words[0]).arg(&words[1..]).query(connection).unwrap();
                assert_eq!(members.len(), self.members, "{words:?}");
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

    // The first node goes back once: that works until the last one is upgraded.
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

    grow(&mut cluster, &mut collections);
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
    // This setting needs the feature level that brings homes.
    let mut set = cmd("CONFIG");
    set.arg(&["SET", "order-by-key", "nobody"]);
    until("the feature level has risen", || set.exec(&mut connect(addresses[0])).ok());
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
fn snapshots_pass_between_the_versions_and_an_index_is_built_after_the_upgrade() {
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
    // Below feature level 12, the index can be created only after the upgrade.
    let address = cluster.address(0);
    let create = || cmd(indexes::CREATE[0]).arg(&indexes::CREATE[1..]).exec(&mut connect(address)).ok();
    let created = create();
    for node in 1..=3 {
        upgrade(&mut cluster, node);
    }
    until("the index exists", || created.or_else(create));
    indexes::assert_is_built(address);
}
