//! Keyspace notifications, invalidations of client caches, and the list of clients.

use crate::driver::cluster::Cluster;
use crate::driver::{Driver, limits};
use dstore_node::NodeLimits;

/// Three nodes that vote, of which the first leads.
fn three() -> Cluster {
    let mut cluster = Cluster::of_three();
    [2, 3].into_iter().for_each(|id| cluster.back(id));
    cluster.pass(50);
    cluster
}

/// A coordinator waits a moment for further requests before it evaluates one.
fn let_batches_run(driver: &mut Driver) {
    for _ in 0..20 {
        driver.pass(1);
        driver.read_all();
    }
}

#[test]
fn keyspace_notifications_leave_with_the_changes_and_include_expiry() {
    let mut driver = Driver::new();
    let [listener, writer] = [(); 2].map(|()| driver.connect());
    driver.settle(listener, "PSUBSCRIBE __key*__:*");
    assert_eq!(driver.settle(writer, "SET k v"), "+OK");
    assert_eq!(driver.replies(listener), "", "nobody has asked for them");
    assert_eq!(driver.settle(writer, "CONFIG SET notify-keyspace-events Ex$"), "+OK");
    assert_eq!(driver.settle(writer, "SET k v PX 20"), "+OK");
    let told = |event: &str| format!("*4 $8 pmessage $10 __key*__:* ${} __keyevent@0__:{event} $1 k", 15 + event.len());
    assert_eq!(driver.replies(listener), told("set"));
    // No client waits for the sweep's entry, so that waits a little for others.
    [300, 10].into_iter().for_each(|ms| driver.pass(ms));
    driver.sync_all();
    assert_eq!(driver.replies(listener), told("expired"));
}

#[test]
fn a_missed_key_is_told_once_on_every_way_that_a_read_takes() {
    let mut driver = Driver::with_limits(NodeLimits { portion_bytes_max: 1000, ..limits() });
    let [listener, reader] = [(); 2].map(|()| driver.connect());
    driver.settle(listener, "SUBSCRIBE __keyevent@0__:keymiss");
    driver.settle(reader, &format!("SET long {}", "v".repeat(5000)));
    driver.settle(reader, "CONFIG SET notify-keyspace-events Em");
    for lines in [
        "GET k",
        "MGET k long",
        "GETDEL k",
        "MULTI;GET k;EXEC",
        "MULTI;GET k;GET long;EXEC",
        "WATCH k;MULTI;GET k;EXEC",
        "MULTI;GET k;SET other v;EXEC",
        "EVAL_RO redis.call('get','k') 0",
        // The first run stores the script, so a coordinator evaluates it.
        "EVAL redis.call('get','k')redis.call('get','long') 0",
        "EVAL redis.call('get','k')redis.call('get','long') 0",
        "XINFO STREAM k",
    ] {
        lines.split(';').for_each(|line| _ = driver.run(reader, line));
        let_batches_run(&mut driver);
        assert_eq!(driver.replies(listener), "*3 $7 message $22 __keyevent@0__:keymiss $1 k", "{lines}");
    }
}

#[test]
fn a_transaction_with_too_many_events_changes_nothing() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "CONFIG SET notify-keyspace-events KE$");
    let key = "k".repeat(8000);
    // Each script has 160 MB of events, which is allowed.
    let script = format!("EVAL for\t_=1,10000\tdo\tredis.call('incr',KEYS[1])end 1 {key}");
    // A coordinator evaluates a script that is not stored yet, and the range any other.
    for _ in 0..2 {
        ["MULTI", &script, &script].into_iter().for_each(|line| _ = driver.run(client, line));
        driver.request(client, "EXEC");
        let_batches_run(&mut driver);
        let reply = driver.replies(client);
        assert!(reply.starts_with("-ERR the transaction has too many keyspace events"), "{reply}");
        assert_eq!(driver.run(client, &format!("GET {key}")), "$-1");
        let source = script.split(' ').nth(1).unwrap();
        assert!(driver.run(client, &format!("SCRIPT LOAD {source}")).starts_with("$40 "));
    }
}

#[test]
fn watched_prefixes_have_their_changes_for_an_hour_and_are_not_without_number() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(client, "KV.WATCH a");
    for number in 0..999 {
        assert!(driver.settle(client, &format!("KV.WATCH a{number}")).starts_with("*2 "));
    }
    let refusal = driver.settle(client, "KV.WATCH b");
    assert!(refusal.starts_with("-ERR 1000 prefixes are watched, which is the maximum"), "{refusal}");
    let known = driver.settle(client, "KV.WATCH a7");
    let version = known.split(' ').nth(2).unwrap();

    driver.settle(other, "MSET a1 x b y");
    driver.settle(other, "FLUSHALL");
    let changes = |prefix: &str| format!("KV.WATCH {prefix} FROM {version}");
    for prefix in ["a", "a1"] {
        let told = driver.settle(client, &changes(prefix));
        assert!(told.contains("$3 set $2 a1 $1 x") && told.ends_with("$5 flush $0  $-1"), "{prefix}: {told}");
    }
    assert!(!driver.settle(client, &changes("a2")).contains("$3 set"));
    driver.pass(3_601_000);
    driver.sync_all();
    assert!(driver.settle(client, &changes("a")).starts_with("-GONE"));
}

#[test]
fn a_client_is_notified_when_a_key_changes_that_it_has_read() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(client, "HELLO 3");
    assert_eq!(driver.settle(client, "CLIENT TRACKING ON"), "+OK");
    driver.settle(other, "SET k 1");
    assert_eq!(driver.replies(client), "", "it has not read it");
    assert_eq!(driver.settle(client, "GET k"), "$1 1");
    driver.settle(other, "SET k 2");
    assert_eq!(driver.replies(client), ">2 $10 invalidate *1 $1 k");
    driver.settle(other, "SET k 3");
    assert_eq!(driver.replies(client), "", "it has no copy any more");
    driver.settle(client, "GET k");
    driver.settle(other, "FLUSHALL");
    assert_eq!(driver.replies(client), ">2 $10 invalidate _");

    assert_eq!(driver.settle(client, "CLIENT TRACKING OFF"), "+OK");
    assert_eq!(driver.settle(client, "CLIENT TRACKING ON BCAST PREFIX user:"), "+OK");
    driver.settle(other, "MSET user:1 a other:1 b");
    assert_eq!(driver.replies(client), ">2 $10 invalidate *1 $6 user:1");
    assert_eq!(driver.settle(client, "CLIENT TRACKING OFF"), "+OK");
    driver.settle(other, "SET user:1 b");
    assert_eq!(driver.replies(client), "");
}

#[test]
fn a_client_without_loop_is_not_notified_of_its_own_changes() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(client, "HELLO 3");
    assert_eq!(driver.settle(client, "CLIENT TRACKING ON NOLOOP"), "+OK");
    driver.settle(client, "MGET mine theirs both");
    assert_eq!(driver.settle(client, "SET mine 1"), "+OK");
    driver.settle(other, "SET theirs 1");
    assert_eq!(driver.replies(client), ">2 $10 invalidate *1 $6 theirs");
    // In one entry: the client's own change does not hide the other's.
    driver.request(client, "SET both 1");
    driver.request(other, "SET both 2");
    driver.end_turn();
    driver.sync_all();
    assert!(driver.replies(client).contains("invalidate *1 $4 both"));

    driver.settle(client, "CLIENT TRACKING OFF");
    driver.settle(client, "CLIENT TRACKING ON BCAST NOLOOP");
    assert_eq!(driver.settle(client, "MSET a 1 b 2"), "+OK");
    driver.settle(other, "MSET a 1 b 2");
    assert_eq!(driver.replies(client), ">2 $10 invalidate *2 $1 a $1 b");
}

#[test]
fn the_keys_that_a_script_reads_are_cached() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(client, "HELLO 3");
    assert_eq!(driver.settle(client, "CLIENT TRACKING ON"), "+OK");
    driver.settle(client, "GET read");
    assert_eq!(driver.settle(client, "EVAL redis.call('set','x','1') 2 read given"), "_");
    driver.settle(other, "MSET given 1 read 1");
    assert_eq!(driver.replies(client), ">2 $10 invalidate *1 $4 read", "it was read before the script");
    driver.settle(client, "EVAL return(redis.call('mget','b','a')) 1 x");
    driver.settle(other, "MSET x 1 b 1 a 1");
    assert_eq!(driver.replies(client), ">2 $10 invalidate *1 $1 b | >2 $10 invalidate *1 $1 a");
    assert_eq!(driver.settle(other, "FLUSHDB"), "+OK");
    assert_eq!(driver.replies(client), ">2 $10 invalidate _");
    assert!(driver.settle(other, "FLUSHDB nonsense").starts_with("-ERR"));
    assert_eq!(driver.replies(client), "");
    assert_eq!(driver.settle(other, "FLUSHDB"), "+OK");
    assert_eq!(driver.replies(client), ">2 $10 invalidate _", "although there was nothing to delete");
}

#[test]
fn a_script_that_does_not_read_leaves_what_another_has_read() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(client, "HELLO 3");
    assert_eq!(driver.settle(client, "CLIENT TRACKING ON OPTIN"), "+OK");
    assert_eq!(driver.settle(client, "CLIENT CACHING YES"), "+OK");
    driver.settle(client, "EVAL return(redis.call('get','k')) 1 k");
    driver.settle(client, "EVAL return(1) 0");
    driver.settle(other, "SET k 1");
    assert_eq!(driver.replies(client), ">2 $10 invalidate *1 $1 k");
}

#[test]
fn a_copy_is_void_behind_the_reply_that_may_have_brought_it() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(client, "HELLO 3");
    driver.settle(client, "CLIENT TRACKING ON");
    // The write waits for the disk, and the read of the same connection behind it.
    for line in ["SET mine 1", "GET k"] {
        driver.request(client, line);
    }
    driver.request(other, "SET k 2");
    driver.end_turn();
    driver.sync_all();
    let replies = driver.replies(client);
    let (read, void) = (replies.rfind("$1 2").or(replies.rfind('_')), replies.find("invalidate *1 $1 k"));
    assert!(void.is_some() && void > read, "{replies}");
}

#[test]
fn a_blocked_client_is_notified_at_once_and_what_it_reads_next_is_tracked() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET k"] {
        driver.settle(client, line);
    }
    let void = ">2 $10 invalidate *1 $1 k";
    assert_eq!(driver.settle(client, "BLPOP q 0"), "");
    driver.settle(other, "SET k 1");
    assert_eq!(driver.replies(client), void);
    driver.settle(client, "GET k");
    driver.settle(other, "SET k 2");
    assert_eq!(driver.replies(client), "", "it was told already, and has not read again yet");
    driver.settle(other, "RPUSH q 1");
    assert_eq!(driver.replies(client), "*2 $1 q $1 1 | $1 2");
    driver.settle(other, "SET k 3");
    assert_eq!(driver.replies(client), void);
}

#[test]
fn copies_beyond_the_memory_for_them_are_void_behind_their_replies() {
    // Enough for three keys.
    let mut driver = Driver::with_limits(NodeLimits { tracked_bytes_max: 1_000, ..limits() });
    let client = driver.connect();
    driver.settle(client, "HELLO 3");
    driver.settle(client, "CLIENT TRACKING ON");
    for name in ["b", "c", "d"] {
        assert_eq!(driver.settle(client, &format!("GET {name}")), "_");
    }
    assert_eq!(driver.settle(client, "GET a"), "_ | >2 $10 invalidate *1 $1 a");
    assert_eq!(driver.settle(client, "GET e"), "_ | >2 $10 invalidate *1 $1 b");
    let too_long = "x".repeat(limits().commands.key_bytes_max + 1);
    assert_eq!(driver.settle(client, &format!("GET {too_long}")), "_", "no key has this name");

    let many: Vec<String> = (1000..2001).map(|number| format!("PREFIX {number}")).collect();
    driver.settle(client, "CLIENT TRACKING OFF");
    let refusal = driver.settle(client, &format!("CLIENT TRACKING ON BCAST {}", many.join(" ")));
    assert_eq!(refusal, "-ERR too many prefixes: a client may have 1000");
    let refusal = driver.settle(client, &format!("CLIENT TRACKING ON BCAST PREFIX {too_long}"));
    assert_eq!(refusal, "-ERR a prefix is longer than 1024 bytes");
}

#[test]
fn clients_are_listed_and_closed_at_all_nodes() {
    let mut cluster = three();
    let (mine, other) = (cluster.connect(2), cluster.connect(3));
    cluster.request(3, other, "CLIENT SETNAME there");
    cluster.send(2, mine, "CLIENT LIST");
    cluster.pass(50);
    let listed = cluster.take_replies(2).join("\n");
    assert!(listed.contains("name=there") && listed.matches("addr=").count() >= 2, "{listed}");
    cluster.send(2, mine, &format!("CLIENT KILL ID {}", other.client()));
    cluster.pass(50);
    assert_eq!(cluster.take_replies(2), [":1"]);
}
