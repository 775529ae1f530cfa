//! Backups of a cluster with several ranges, which split and merge while clients move money between them. Whatever is restored or exported is one moment.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; what was restored is printed

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{Dstore, STEADY, Server, Signal, run, run_to_end, send, start_redis_like, until};
use dstore_testkit::python::valkey_server;
use dstore_testkit::ranges::{Churn, command, split};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;
use redis::FromRedisValue;

use crate::backup::{FILES, dstore, follow, next_millisecond};
use crate::cluster::ranges::{self, Closing, act};

const CUTS: &str = "h,p,1/h";
pub(crate) const ACCOUNTS: [&str; 9] = ["a", "b", "c", "i", "j", "k", "q", "r", "s"];
const EXPIRING: [&str; 3] = ["a-ttl", "i-ttl", "q-ttl"];
/// The clients of a bank accept no error, and wait behind each other, splits and moves.
pub(crate) const PATIENT: [&str; 2] = ["--request-timeout-ms", "60000"];
pub(crate) const CLIENTS: u64 = 6;
const LIBRARY: &str = "#!lua name=bank\nredis.register_function('seven', function() return 7 end)";

pub(crate) fn query<T: FromRedisValue>(address: SocketAddr, words: &[&str]) -> T {
    redis::cmd(words[0]).arg(&words[1..]).query(&mut connect(address)).unwrap()
}

/// Clients that move money. Each counts its transfers in a key of its own.
pub(crate) struct Bank {
    done: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Bank {
    pub(crate) fn open(cluster: &Cluster) -> Bank {
        let address = cluster.address(0);
        ACCOUNTS.iter().for_each(|account| query(address, &["SET", account, "100"]));
        EXPIRING.iter().for_each(|key| query(address, &["SET", key, "", "EX", "5000"]));
        redis::cmd("FUNCTION").arg("LOAD").arg(LIBRARY).exec(&mut connect(address)).unwrap();
        query::<()>(address, &["ACL", "SETUSER", "teller", "on", ">secret", "~*", "+@all"]);
        let (done, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let start = |client: u64| {
            let (done, is_over, counter) = (done.clone(), is_over.clone(), format!("transfers:{client}"));
            query::<()>(address, &["SET", &counter, "0"]);
            let (mut connection, mut random) = (connect(cluster.address(client as usize % 3)), Random(seed() + client));
            thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let [from, to] = [(); 2].map(|()| ACCOUNTS[random.below(ACCOUNTS.len() as u64) as usize]);
                    let (amount, mut block) = (random.below(1000), redis::pipe());
                    block.atomic().decr(from, amount).incr(to, amount).incr(&counter, 1).exec(&mut connection).unwrap();
                    done.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        Bank { clients: (0..CLIENTS).map(start).collect(), done, is_over }
    }

    /// The acknowledged transfers.
    pub(crate) fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Waits until the clients of a killed cluster have failed.
    pub(crate) fn fail(self) -> u64 {
        self.clients.into_iter().for_each(|client| assert!(client.join().is_err()));
        self.done.load(Ordering::Relaxed)
    }

    pub(crate) fn close(self) -> u64 {
        self.is_over.store(true, Ordering::Relaxed);
        self.clients.into_iter().for_each(|client| client.join().unwrap());
        self.done.load(Ordering::Relaxed)
    }
}

/// Checks a copy of the bank. Returns its number of transfers.
pub(crate) fn audit(address: SocketAddr) -> u64 {
    assert_eq!(ACCOUNTS.iter().map(|account| query::<i64>(address, &["GET", account])).sum::<i64>(), 900);
    assert_eq!(query::<usize>(address, &["DBSIZE"]), ACCOUNTS.len() + EXPIRING.len() + CLIENTS as usize);
    assert!(EXPIRING.iter().all(|key| (4000..=5000).contains(&query::<i64>(address, &["TTL", key]))));
    assert_eq!(query::<u64>(address, &["FCALL", "seven", "0"]), 7);
    (0..CLIENTS).map(|client| query::<u64>(address, &["GET", &format!("transfers:{client}")])).sum()
}

/// `dstore backup --follow`. It would wait for its cluster forever if a test failed.
pub(crate) struct Following(pub(crate) Child);

impl Following {
    /// Returns what it has printed behind its first backup.
    pub(crate) fn stop(mut self) -> String {
        send(Signal::TERM, self.0.id());
        let said = std::io::read_to_string(self.0.stdout.take().unwrap()).unwrap();
        println!("{said}");
        assert!(self.0.wait().unwrap().success(), "{:?}", self.0.stderr.take().map(std::io::read_to_string));
        said
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(crate) fn path(cluster: &Cluster, name: &str) -> String {
    cluster.scratch().path().join(name).to_str().unwrap().to_owned()
}

pub(crate) fn restore(cluster: &Cluster, flags: &[&str]) -> Server {
    let data = path(cluster, &format!("restored{}", flags.concat()));
    println!("{}", run(dstore(&["restore", &path(cluster, "backups"), "--data-dir", &data]).args(flags), b""));
    Dstore::on(Path::new(&data)).flags(&FILES).start(cluster.scratch()).unwrap()
}

/// Waits for a point that is later than now, and returns its time.
pub(crate) fn next_point(cluster: &Cluster) -> String {
    let now = next_millisecond(&mut connect(cluster.address(0)));
    until("another point", || {
        // An idle cluster gets few points.
        query::<()>(cluster.address(0), &["EXPIRE", EXPIRING[0], "5000"]);
        let listed = run(&mut dstore(&["backup", "list", &path(cluster, "backups")]), b"");
        let last = listed.lines().next()?.split_once(" to ")?.1.strip_suffix(" UTC")?;
        (*last > *now).then(|| last.to_owned())
    })
}

/// Takes a backup, and returns its name.
pub(crate) fn back_up(cluster: &Cluster) -> String {
    let said =
        run(&mut dstore(&["backup", &path(cluster, "backups"), "--connect", &cluster.address(0).to_string()]), b"");
    said.lines().last().unwrap().split_once(": ").unwrap().0.to_owned()
}

#[test]
fn a_request_of_kv_once_is_not_run_again_after_a_restore() {
    for (name, cuts) in [("backup-receipts", None), ("backup-receipts-ranges", Some(CUTS))] {
        let plan = Plan::new(name).flags(&FILES).flags(&PATIENT);
        let mut cluster = cuts.into_iter().fold(plan, Plan::cuts).start();
        let send = |address, id: &str| {
            let script = "return redis.call('incr', KEYS[1]) + redis.call('incr', KEYS[2])";
            let across: u64 = query(address, &["KV.ONCE", id, "EVAL", script, "2", "i", "r"]);
            [across, query(address, &["KV.ONCE", id, "INCR", "q"]), query(address, &["KV.ONCE", id, "INCR", "a"])]
        };
        let address = cluster.address(0);
        query::<()>(address, &["SET", EXPIRING[0], "", "EX", "5000"]);
        let first = redis::cmd("KV.ONCE").arg(&["first", "EX", "1", "DEL", "i", "r"]).clone();
        until("the new cluster has its feature level", || first.exec(&mut connect(address)).ok());
        assert_eq!(send(address, "in the backup"), [2, 1, 1]);
        let following = Following(follow(&path(&cluster, "backups"), &address.to_string()));
        assert_eq!(send(address, "in the archive"), [4, 2, 2]);
        cuts.into_iter().for_each(|_| split(address, "q"));
        let point = next_point(&cluster);
        assert_eq!(send(address, "later"), [6, 3, 3]);
        following.stop();
        cluster.kill_all();

        let node = restore(&cluster, &["--to", &point]);
        let receipts = || query::<String>(node.address(), &["INFO", "stats"]).contains("dstore_receipts:6\r");
        until("the receipts are counted", || receipts().then_some(()));
        let replies = ["new", "in the archive", "in the backup", "later"].map(|id| send(node.address(), id));
        assert_eq!(replies, [[6, 3, 3], [4, 2, 2], [2, 1, 1], [8, 4, 4]]);
    }
}

#[test]
fn money_adds_up_in_every_backup_and_at_every_restored_time() {
    let mut cluster = Plan::new("backup-ranges").flags(&FILES).flags(&PATIENT).cuts(CUTS).start();
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    let script: String = query(address, &["SCRIPT", "LOAD", "return 8"]);
    let bank = Bank::open(&cluster);
    let following = Following(follow(&backups, &address.to_string()));
    let (churn, mut states) = (Churn::start(&cluster.addresses(cluster.nodes()), cluster.scratch()), Vec::new());
    for flag in ["--to", "--to", "--at", "--to", "--at", "--to"] {
        let before = bank.done();
        churn.wait_for_changes(4);
        let state = if flag == "--to" { next_point(&cluster) } else { back_up(&cluster) };
        states.push((flag, state, before..=bank.done() + CLIENTS));
    }
    let all = bank.close();
    // A time between two points has nothing that was written after it.
    next_point(&cluster);
    states.push(("--to", next_millisecond(&mut connect(address)), all..=all));
    query::<()>(address, &["FLUSHALL"]);
    assert!(!following.stop().contains("a new backup follows"));
    drop(churn);
    cluster.kill_all();

    run(&mut dstore(&["backup", "verify", &backups]), b"");
    for (flag, state, expected) in &states {
        let node = restore(&cluster, &[flag, state]);
        let transfers = audit(node.address());
        assert!(expected.contains(&transfers), "{flag} {state}: {transfers} transfers, not {expected:?}");
        assert_eq!(query::<u64>(node.address(), &["EVALSHA", &script, "0"]), 8);
        query::<()>(node.address(), &["AUTH", "teller", "secret"]);
    }
    assert_eq!(query::<u64>(restore(&cluster, &[]).address(), &["DBSIZE"]), 0);
    let export = |time| dstore(&["export", &backups, &path(&cluster, "dump.rdb"), "--to", time]);
    refused(&run_to_end(&mut export("2100-01-01 00:00:00"), b""), "is not archived: the log ends at");
    run(&mut export(&states[1].1), b"");
    let program = valkey_server(&Path::new(env!("CARGO_MANIFEST_DIR")).join("requirements.txt"));
    let valkey = start_redis_like(&program, cluster.scratch(), cluster.scratch().path(), &[]);
    assert!(states[1].2.contains(&audit(valkey.address())));
}

#[test]
fn fifty_clients_keep_the_sum_of_ten_ranges_in_every_read_backup_and_restored_time() {
    let plan = Plan::new("backup-fifty").flags(&FILES).flags(&STEADY);
    // Each account has a range of its own.
    let mut cluster = plan.cuts("c,e,g,i,k,m,o,q,s").start();
    let address = cluster.address(0);
    ranges::ACCOUNTS.iter().for_each(|account| query(address, &["SET", account, "100"]));
    let following = Following(follow(&path(&cluster, "backups"), &address.to_string()));
    let (transfers, is_over, mut states) = (&AtomicU64::new(0), &AtomicBool::new(false), Vec::new());
    thread::scope(|scope| {
        let _closing = Closing(is_over);
        for client in 0..50_usize {
            let (mut connection, mut random) = (connect(cluster.address(client % 3)), Random(seed() + client as u64));
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    transfers.fetch_add(act(&mut connection, &mut random).into(), Ordering::Relaxed);
                }
            });
        }
        for _ in 0..3 {
            let goal = transfers.load(Ordering::Relaxed) + 100;
            until("more transfers", || (transfers.load(Ordering::Relaxed) >= goal).then_some(()));
            states.extend([("--to", next_point(&cluster)), ("--at", back_up(&cluster))]);
        }
    });
    following.stop();
    cluster.kill_all();
    for (flag, state) in &states {
        let node = restore(&cluster, &[flag, state]);
        let balances = ranges::ACCOUNTS.map(|account| query::<i64>(node.address(), &["GET", account]));
        assert_eq!(balances.iter().sum::<i64>(), 1000, "{flag} {state}: {balances:?}");
        assert_ne!(balances, [100; 10], "{flag} {state} has no transfer");
    }
}

#[test]
fn points_wait_for_a_quorum_and_restored_keys_still_expire() {
    let mut cluster = Plan::new("backup-quorum").flags(&FILES).cuts(CUTS).start();
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    query::<()>(address, &["MSET", "b", "old", "r", "old"]);
    // The dialogue of a program that knows only one range.
    for words in [&["RANGES"][..], &["BEGIN", "1", "0"], &["LOG", "1", "1"]] {
        let error = redis::cmd("KV.BACKUP").arg(words).exec(&mut connect(address)).unwrap_err();
        assert!(error.to_string().contains("use a newer `dstore backup`"), "{error}");
    }
    let mut following = Following(follow(&backups, &address.to_string()));
    (1..3).for_each(|node| cluster.kill(node));
    let mut lines = BufReader::new(following.0.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("NOQUORUM")));
    cluster.restart(1);
    until("a quorum", || redis::cmd("FLUSHDB").exec(&mut connect(address)).ok());
    query::<()>(address, &["MSET", "a", "1", "q", "2"]);
    query::<()>(address, &["ACL", "SETUSER", "late", "on", ">secret"]);
    EXPIRING.iter().for_each(|key| query(address, &["SET", key, "", "PX", "3000"]));
    following.stop();

    let node = restore(&cluster, &[]);
    assert_eq!(
        query::<Vec<Option<u64>>>(node.address(), &["MGET", "a", "b", "q", "r"]),
        [Some(1), None, Some(2), None]
    );
    query::<()>(node.address(), &["AUTH", "late", "secret"]);
    until("the sweep", || (query::<u64>(node.address(), &["DBSIZE"]) == 2).then_some(()));
}

#[test]
fn a_restored_node_has_a_metadata_range_and_the_sharding_of_its_own_settings() {
    let cluster = Plan::new("restore-shape").nodes(1).flags(&FILES).cuts("m").start();
    query::<()>(cluster.address(0), &["MSET", "a", "1", "z", "2"]);
    query::<String>(cluster.address(0), &["FUNCTION", "LOAD", LIBRARY]);
    back_up(&cluster);
    let data = path(&cluster, "restored");
    run(&mut dstore(&["restore", &path(&cluster, "backups"), "--data-dir", &data]), b"");
    let node = Dstore::on(Path::new(&data)).flags(&FILES).flags(&["--sharding", "false"]);
    let node = node.start(cluster.scratch()).unwrap();
    let address = node.address();
    assert_eq!(query::<u64>(address, &["FCALL", "seven", "0"]), 7);
    // The time of the point, the range of keys and the metadata range.
    assert_eq!(query::<Vec<redis::Value>>(address, &["KV.BACKUP", "POINT"]).len(), 3);
    refused(&run_to_end(&mut command(&[address], &["split", "m"]), b""), "enable-sharding");
    run(&mut command(&[address], &["enable-sharding"]), b"");
    split(address, "m");
    assert_eq!(query::<u64>(address, &["DBSIZE"]), 2);
    assert_eq!(query::<(u64, u64)>(address, &["MGET", "a", "z"]), (1, 2));
}

/// Evicts all keys that the expiry index of a node has. So many others must be left.
pub(crate) fn evict_by_index(address: SocketAddr, left: u64) {
    query::<()>(address, &["CONFIG", "SET", "maxmemory-policy", "volatile-ttl", "maxmemory", "1"]);
    until("the eviction of all keys with a deadline", || (query::<u64>(address, &["DBSIZE"]) == left).then_some(()));
}

#[test]
fn no_deadline_is_lost_while_the_index_moves_and_the_restored_cluster_splits_again() {
    let mut cluster = Plan::new("backup-index").flags(&FILES).cuts(CUTS).start();
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    let fill = "for n = 1, 1500 do redis.call('set', ARGV[1] .. n, '', 'ex', 5000 + n) end";
    ["a", "i", "q"].iter().for_each(|letter| query(address, &["EVAL", fill, "0", letter]));
    query::<()>(address, &["MSET", "a", "1", "q", "2"]);
    let following = Following(follow(&backups, &address.to_string()));
    let churn = Churn::start(&cluster.addresses(cluster.nodes()), cluster.scratch());
    let mut states = Vec::new();
    for _ in 0..3 {
        churn.wait_for_changes(2);
        states.extend([("--to", next_point(&cluster)), ("--at", back_up(&cluster))]);
    }
    assert!(!following.stop().contains("a new backup follows"));
    drop(churn);
    cluster.kill_all();
    for (flag, state) in &states {
        let node = restore(&cluster, &[flag, state]);
        assert_eq!(query::<u64>(node.address(), &["DBSIZE"]), 4502);
        split(node.address(), "k");
        assert_eq!(query::<(u64, u64)>(node.address(), &["MGET", "a", "q"]), (1, 2));
        evict_by_index(node.address(), 2);
    }
}

#[test]
fn the_first_split_needs_no_new_backup_and_leaves_no_gap() {
    let mut cluster = Plan::new("backup-first-split").flags(&FILES).flags(&PATIENT).start();
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    let bank = Bank::open(&cluster);
    let following = Following(follow(&backups, &address.to_string()));
    let (before, uncut) = (bank.done(), next_point(&cluster));
    let expected = before..=bank.done() + CLIENTS;
    split(address, CUTS);
    let all = bank.close();
    assert!(!following.stop().contains("a new backup follows"));
    cluster.kill_all();

    assert!(run(&mut dstore(&["backup", "verify", &backups]), b"").starts_with("complete and undamaged"));
    assert!(!run(&mut dstore(&["backup", "events", &backups, "--allow-unarchived"]), b"").contains("GAP"));
    assert!(expected.contains(&audit(restore(&cluster, &["--to", &uncut]).address())));
    assert_eq!(audit(restore(&cluster, &[]).address()), all);
    let directory = std::fs::read_dir(Path::new(&backups).join("points")).unwrap().next().unwrap().unwrap().path();
    let file = std::fs::read_dir(directory).unwrap().next().unwrap().unwrap().path();
    let mut content = std::fs::read(&file).unwrap();
    content[10] ^= 1;
    std::fs::write(&file, content).unwrap();
    let data = path(&cluster, "damaged");
    for words in [&["backup", "verify", &backups][..], &["restore", &backups, "--data-dir", &data]] {
        refused(&run_to_end(&mut dstore(words), b""), &format!("{} is damaged", file.display()));
    }
}

#[test]
fn a_node_that_is_killed_during_splits_and_merges_is_inspected_and_recovered() {
    let mut cluster = Plan::new("recover-ranges").flags(&FILES).flags(&PATIENT).cuts(CUTS).start();
    let bank = Bank::open(&cluster);
    let churn = Churn::start(&cluster.addresses(cluster.nodes()), cluster.scratch());
    churn.wait_for_changes(6);
    let all = bank.close();
    // Every node has all transfers once it has answered a read of the accounts, and some changes have followed.
    cluster.nodes().for_each(|node| assert_eq!(audit(cluster.address(node)), all));
    churn.forget_changes();
    churn.wait_for_changes(8);
    cluster.kill_all();
    drop(churn);
    for node in cluster.nodes() {
        let data = cluster.data(node).to_str().unwrap();
        assert!(run(&mut dstore(&["debug", "log", data]), b"").contains(", has split off range "));
        run(&mut dstore(&["debug", "data", data, "--checksum"]), b"");
        run(&mut dstore(&["debug", "recover", data, "--i-know-that-writes-may-be-lost"]), b"");
        assert!(run(&mut dstore(&["debug", "data", data]), b"").contains(", generation "));
        let secret = path(&cluster, "secret");
        let flags = ["--cluster-secret-file", &secret];
        let survivor = Dstore::on(cluster.data(node)).flags(&FILES).flags(&flags).start(cluster.scratch()).unwrap();
        split(survivor.address(), "j-new");
        assert_eq!(audit(survivor.address()), all);
    }
}
