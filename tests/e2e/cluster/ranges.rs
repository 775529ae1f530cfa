//! `dstore cluster split`, `merge`, `ranges` and `churn`, as an operator meets them; and clients while ranges change.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; counts are printed

use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::{Cluster, Plan, write_secret};
use dstore_testkit::powerloss::Fault;
use dstore_testkit::process::{Dstore, SMALL, STEADY, dstore_program, run, run_to_end, until};
use dstore_testkit::ranges::{Churn, command};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;
use redis::{Connection, FromRedisValue};
use serde_json::{Value, json};

fn attempt(node: SocketAddr, words: &[&str]) -> Output {
    run_to_end(&mut command(&[node], words), b"")
}

fn done(node: SocketAddr, words: &[&str]) -> String {
    run(&mut command(&[node], words), b"")
}

/// One field of each range.
pub(crate) fn listed(node: SocketAddr, field: &str) -> Vec<Value> {
    let ranges: Vec<Value> = serde_json::from_str(&done(node, &["ranges", "--json"])).unwrap();
    ranges.iter().map(|range| range[field].clone()).collect()
}

pub(crate) fn query<T: FromRedisValue>(node: SocketAddr, line: &str) -> T {
    let words: Vec<&str> = line.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(&mut connect(node)).unwrap()
}

fn status(cluster: &Cluster) -> String {
    run(
        Command::new(dstore_program()).args([
            "cluster",
            "status",
            "--wait=30",
            "--node",
            &cluster.address(0).to_string(),
        ]),
        b"",
    )
}

#[test]
fn ranges_are_split_listed_and_merged_through_any_node() {
    let cluster = Plan::new("ranges").flags(&STEADY).start();
    let leader = cluster.leader();
    let [first, second] = cluster.addresses(cluster.others(leader))[..] else { panic!("there are three nodes") };
    query::<()>(first, "MSET a 1 b 2 n 3 z 4");
    until("the follower has the keys", || (listed(first, "keys") == [4]).then_some(()));
    let mut ids: Vec<String> = cluster.nodes().map(|node| cluster.id(node)).collect();
    ids.sort();
    let [Value::Number(bytes)] = &listed(first, "bytes")[..] else { panic!("there is one range") };
    let all: Value = serde_json::from_str(&done(first, &["ranges", "--json"])).unwrap();
    let [reads, writes] = ["reads_per_second", "writes_per_second"].map(|rate| all[0][rate].as_u64().unwrap());
    let one = json!([{
        "id": 1, "start": "", "start_db": 0, "end": null, "end_db": null, "bytes": bytes, "keys": 4,
        "leader": cluster.id(leader), "replicas": ids, "state": "active",
        "learners": [], "assigned": ids, "reason": null, "reads_per_second": reads, "writes_per_second": writes,
    }]);
    assert_eq!(all, one);

    done(first, &["split", "m"]);
    done(second, &["split", "m"]);
    done(second, &["split", "x\\x00\\xff\n"]);
    done(first, &["split", "", "--db", "2"]);
    assert_eq!(listed(second, "start"), ["", "m", "x\\x00\\xff\\x0a", ""]);
    assert_eq!(listed(first, "end_db"), [json!(0), json!(0), json!(2), Value::Null]);
    assert_eq!(listed(first, "keys"), [2, 1, 1, 0]);
    assert_eq!(
        listed(first, "bytes").iter().map(|bytes| bytes.as_u64().unwrap()).sum::<u64>(),
        bytes.as_u64().unwrap()
    );
    assert_eq!(done(first, &["ranges", "--db", "1"]).lines().count(), 2);
    assert!(done(first, &["ranges"]).contains("\"\" (db 2)"));
    assert_eq!(query::<Vec<u64>>(second, "MGET a b n z"), [1, 2, 3, 4]);
    assert!(status(&cluster).contains("healthy: 3 of 3"));
    until("the status names the leaders of all ranges", || {
        let printed = status(&cluster);
        let leaders = printed.split_once("ranges led: ").unwrap().1.lines().next().unwrap().split(", ");
        (leaders.map(|led| led.split(' ').next().unwrap().parse::<u32>().unwrap()).sum::<u32>() == 4).then_some(())
    });

    done(first, &["merge", "x\\x00\\xff\\x0a"]);
    refused(&attempt(first, &["merge", "x\\x00\\xff\\x0a"]), "no range begins at that key");
    refused(&attempt(first, &["merge", "m", "--db", "2"]), "no range begins at that key");
    done(second, &["merge", "m"]);
    done(second, &["merge", "", "--db", "2"]);
    assert_eq!((listed(first, "keys"), listed(first, "bytes")), (vec![json!(4)], vec![json!(bytes)]));
    let counted = |field| cluster.info(leader, "raft", field).unwrap();
    until("all changes are counted", || (["raft_splits", "raft_merges"].map(counted) == ["3"; 2]).then_some(()));
    cluster.check();
}

#[test]
fn a_merge_outlasts_a_disk_that_stalls() {
    let cluster = Plan::new("ranges-stall").flags(&SMALL).flags(&["--ballast-bytes", "0"]).watched().cuts("m").start();
    let leaders = listed(cluster.address(0), "leader");
    let follower = cluster.nodes().find(|node| !leaders.contains(&json!(cluster.id(*node)))).unwrap();
    let (power, node) = (cluster.power(follower), cluster.address(cluster.others(follower)[0]));
    power.inject(Fault::SyncsStallMs(1500)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| done(node, &["merge", "m"]));
        until("the first attempt fails", || {
            cluster.nodes().find(|node| cluster.stderr(*node).contains("a merge is declined"))
        });
        power.clear_faults().unwrap();
    });
    assert_eq!(listed(node, "start"), [""]);
}

#[test]
fn a_check_compares_each_range_once_and_says_if_replicas_are_left_out() {
    let mut cluster = Plan::new("ranges-check").cuts("m,d,1/a").start();
    let (printed, keys) = (cluster.check(), listed(cluster.address(0), "id"));
    let compared = Vec::from_iter(printed.lines().filter(|line| line.matches(" has ").count() == 3));
    let ids =
        Vec::from_iter(compared.iter().map(|line| json!(line.split(' ').nth(1).unwrap().parse::<u64>().unwrap())));
    // The system range, the keys in their order, and the library.
    assert_eq!(ids[1..ids.len() - 1], keys, "{printed}");
    assert!(printed.ends_with("\nall replicas agree\n"), "{printed}");
    cluster.kill(2);
    let printed = cluster.check();
    assert!(printed.ends_with("; others were left out\n"), "{printed}");
    dstore_e2e::refused(&run_to_end(&mut cluster.check_command(), b""), "were not compared");
}

#[test]
fn a_check_prints_checksums_once_and_gives_up_without_a_majority() {
    let mut cluster = Plan::new("ranges-check-minority").start();
    cluster.kill(2);
    let output = run_to_end(cluster.check_command().arg("--allow-missing-replicas"), b"");
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && printed.matches("range 0 at entry").count() == 1, "{printed}");
    cluster.kill(1);
    let output = run_to_end(&mut cluster.check_command(), b"");
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("needs a majority of the range's replicas"), "{output:?}");
}

#[test]
fn a_key_with_a_mistyped_escape_is_wrong_usage() {
    let scratch = Scratch::new("ranges-escape");
    let node = Dstore::on(&scratch.directory("node")).start(&scratch).unwrap();
    for words in [["split", r"x\xZZ"], ["split", r"\x41\x4"], ["merge", r"x\x"]] {
        let output = attempt(node.address(), &words);
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains("two hexadecimal digits"), "{output:?}");
    }
    done(node.address(), &["split", r"a\b\x5cxZZ"]);
}

#[test]
fn a_multi_that_is_larger_than_any_message_between_nodes_is_forwarded() {
    let flags = ["--value-bytes-max", "1MiB", "--request-bytes-max", "32MiB", "--memory-bytes-max", "1GiB"];
    let (cluster, value) = (Plan::new("ranges-large-multi").flags(&flags).start(), "v".repeat(1_000_000));
    let send = |node| {
        let mut connection = connect(node);
        redis::cmd("MULTI").exec(&mut connection).unwrap();
        (0..20).for_each(|_| redis::cmd("SISMEMBER").arg("key").arg(&value).exec(&mut connection).unwrap());
        redis::cmd("EXEC").exec(&mut connection).err().map(|error| error.to_string())
    };
    let errors = Vec::from_iter(cluster.addresses(cluster.nodes()).into_iter().filter_map(send));
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn a_node_obeys_a_setting_as_soon_as_it_has_confirmed_it() {
    let cluster = Plan::new("ranges-settings").cuts("h,p").start();
    for node in cluster.addresses(cluster.nodes()).repeat(10) {
        let mut connection = connect(node);
        for limit in ["1", "0"] {
            redis::cmd("CONFIG").arg(&["SET", "maxmemory", limit]).exec(&mut connection).unwrap();
            redis::cmd("MULTI").exec(&mut connection).unwrap();
            let queued = redis::cmd("SET").arg(&["k", "v"]).exec(&mut connection);
            assert_eq!(queued.as_ref().err().and_then(|error| error.code()), (limit == "1").then_some("OOM"));
            redis::cmd("DISCARD").exec(&mut connection).unwrap();
            assert_eq!(query::<Vec<String>>(node, "CONFIG GET maxmemory"), ["maxmemory", limit]);
        }
    }
}

#[test]
fn changes_need_rights_consent_and_a_key_that_can_be_a_cut() {
    let scratch = Scratch::new("ranges-rights");
    let audit = scratch.path().join("audit");
    let flags = ["--sharding", "false", "--audit-log", audit.to_str().unwrap()];
    let server = Dstore::on(&scratch.directory("data")).flags(&flags).start(&scratch).unwrap();
    let node = server.address();
    refused(&attempt(node, &["split", "m"]), "enable-sharding");
    refused(&attempt(node, &["churn"]), "enable-sharding");
    assert!(done(node, &["enable-sharding"]).contains("unique only within a range"));
    refused(&attempt(node, &["split", ""]), "cannot be a cut");
    refused(&attempt(node, &["split", &"k".repeat(1025)]), "at most 1024 bytes");
    refused(&attempt(node, &["merge", "m"]), "no range begins at that key");
    assert_eq!(attempt(node, &["split", "m", "--db", "256"]).status.code(), Some(2));
    for words in [&["SPLIT", "16", "m"][..], &["SPLIT", "0"], &["MERGE", "0", "m", "-1"], &["RANGES", "0"], &["CUT"]] {
        redis::cmd("KV.SHARDING").arg(words).exec(&mut connect(node)).unwrap_err();
    }

    query::<()>(node, "ACL SETUSER operator on >secret ~* +set +kv.sharding");
    query::<()>(node, "ACL SETUSER tenant on >secret ~app:* +@all");
    query::<()>(node, "ACL SETUSER application on >secret ~* +@all -@admin");
    query::<()>(node, "ACL SETUSER default resetpass >other");
    let password = write_secret(&scratch, "password", "secret");
    let by = |user: &str, words: &[&str]| {
        attempt(node, &[words, &["--user", user, "--password-file", password.to_str().unwrap()]].concat())
    };
    for words in [&["split", "m"][..], &["ranges"], &["merge", "m"], &["enable-sharding"]] {
        refused(&attempt(node, words), "--password-file");
        refused(&by("nobody", words), "WRONGPASS");
        refused(&by("tenant", words), "NOPERM");
        refused(&by("application", words), "NOPERM");
        assert!(by("operator", words).status.success(), "{words:?}");
    }
    let is_split = |line: &str| line.contains("operator") && line.contains("KV.SHARDING SPLIT 0 m");
    until("the split is audited", || std::fs::read_to_string(&audit).unwrap().lines().any(is_split).then_some(()));
    drop(server);
    refused(&attempt(node, &["ranges"]), "cannot connect");
}

#[test]
fn a_split_needs_a_majority_a_merge_all_nodes_and_a_list_only_one() {
    let mut cluster = Plan::new("ranges-down").start();
    let (leader, all) = (cluster.leader(), cluster.addresses(cluster.nodes()));
    let [first, second] = cluster.others(leader)[..] else { panic!("there are three nodes") };
    let (id, address) = (cluster.id(leader), all[leader].to_string());
    until("the table has the leader's address", || done(all[first], &["ranges"]).contains(&address).then_some(()));
    cluster.kill(leader);
    run(&mut command(&all, &["split", "m"]), b"");
    let merge = attempt(all[first], &["merge", "m"]);
    assert_eq!(merge.status.code(), Some(1));
    refused(&merge, &format!("no answer from node {id} at {address}"));
    query::<()>(all[first], "MSET a 1 z 2");
    cluster.restart(leader);
    until("the node has caught up", || attempt(all[leader], &["merge", "m"]).status.success().then_some(()));
    assert_eq!(query::<Vec<u64>>(all[leader], "MGET a z"), [1, 2]);
    [first, second].into_iter().for_each(|node| cluster.kill(node));
    until("the last node knows", || (listed(all[leader], "state") == ["no-leader"]).then_some(()));
}

#[test]
fn leaders_spread_again_when_a_node_is_back_but_not_against_an_operator() {
    let mut cluster = Plan::new("ranges-balance").flags(&STEADY).cuts("d,h,m,r,w").start();
    let led = |cluster: &Cluster, node: usize| {
        let id = cluster.id(node);
        listed(cluster.address(1), "leader").iter().filter(|leader| **leader == id).count()
    };
    assert_eq!(cluster.stop(0), Some(0));
    cluster.restart(0);
    cluster.wait_balanced();
    let mut transfer = Command::new(dstore_program());
    transfer.args(["cluster", "transfer-leader", "--peer", &cluster.peer(0).to_string(), "--cluster-secret-file"]);
    run(transfer.arg(cluster.scratch().path().join("secret")), b"");
    until("the node leads nothing", || (led(&cluster, 0) == 0).then_some(()));
    // Another node's ranges must not move instead.
    run(&mut transfer, b"");
    // Without the pause, a leader would be back within two seconds.
    let uptime = || cluster.info(0, "server", "uptime_in_seconds").unwrap().parse::<u64>().unwrap();
    let since = uptime();
    until("some seconds have passed", || (uptime() > since + 3).then_some(()));
    assert_eq!(led(&cluster, 0), 0);
}

pub(crate) const ACCOUNTS: [&str; 10] = ["a", "c", "e", "g", "i", "k", "m", "o", "q", "s"];
const TRANSFER: &str = "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', ARGV[2], ARGV[1])";

/// Moves money by MULTI, by WATCH or by a script, or checks the sum. True if money was moved.
pub(crate) fn act(connection: &mut Connection, random: &mut Random) -> bool {
    let (from, step, amount) = (random.below(10) as usize, 1 + random.below(9) as usize, random.below(50) as i64);
    let (from, to) = (ACCOUNTS[from], ACCOUNTS[(from + step) % 10]);
    let mut block = redis::pipe();
    match random.below(4) {
        0 => block.atomic().decr(from, amount).incr(to, amount).exec(connection).unwrap(),
        1 => redis::cmd("EVAL").arg(TRANSFER).arg(1).arg(from).arg(amount).arg(to).exec(connection).unwrap(),
        2 => {
            redis::cmd("WATCH").arg(from).arg(to).exec(connection).unwrap();
            let (has, gets): (i64, i64) = redis::cmd("MGET").arg(from).arg(to).query(connection).unwrap();
            block.atomic().set(from, has - amount).set(to, gets + amount);
            return block.query::<Option<Vec<String>>>(connection).unwrap().is_some();
        }
        _ => {
            let balances: Vec<i64> = redis::cmd("MGET").arg(&ACCOUNTS).query(connection).unwrap();
            assert_eq!(balances.iter().sum::<i64>(), 1000, "{balances:?}");
            return false;
        }
    }
    true
}

/// Ends the clients, also if the test fails.
pub(crate) struct Closing<'a>(pub(crate) &'a AtomicBool);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn money_adds_up_and_the_cluster_is_healthy_while_ranges_split_and_merge() {
    let cluster = Plan::new("ranges-money").flags(&STEADY).start();
    let nodes = cluster.addresses(cluster.nodes());
    ACCOUNTS.iter().for_each(|account| query(nodes[0], &format!("SET {account} 100")));
    let (transfers, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let churn = Churn::start(&nodes, cluster.scratch());
    std::thread::scope(|scope| {
        let _closing = Closing(is_over);
        for client in 0..9 {
            let (mut connection, mut random) = (connect(nodes[client % 3]), Random(seed() + client as u64));
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    transfers.fetch_add(act(&mut connection, &mut random).into(), Ordering::Relaxed);
                }
            });
        }
        for _ in 0..4 {
            churn.wait_for_changes(10);
            status(&cluster);
            cluster.check();
        }
    });
    println!("{transfers:?} transfers");
    assert!(transfers.load(Ordering::Relaxed) > 0);
    assert_eq!(query::<Vec<i64>>(nodes[1], &format!("MGET {}", ACCOUNTS.join(" "))).iter().sum::<i64>(), 1000);
    assert_eq!(query::<usize>(nodes[2], "DBSIZE"), ACCOUNTS.len());
}
