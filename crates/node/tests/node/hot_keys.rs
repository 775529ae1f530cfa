//! HOTKEYS. The errors and the shapes of replies are those of Redis 8.8.

use crate::discovery::{ask, assert_has, start};
use crate::driver::Driver;
use crate::driver::cluster::Cluster;

fn restart(cluster: &mut Cluster, node: u64) {
    cluster.restart(node, ["one:1", "two:1", "three:1"][node as usize - 1], node == 1);
    cluster.back(node);
    cluster.pass(200);
}

#[test]
fn wrong_options_get_the_errors_of_redis() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for (options, error) in [
        ("METRICS", "METRICS parameter is required"),
        ("COUNT 1 CPU", "METRICS parameter is required"),
        ("METRICS 3 CPU NET CPU", "METRICS count must be > 0 and <= 2"),
        ("METRICS 2 CPU", "METRICS count does not match number of metric types provided"),
        ("METRICS 2 net net", "METRICS NET defined more than once!"),
        ("METRICS 1 DISK", "METRICS no valid metrics passed. Supported: CPU|NET"),
        ("METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
        ("METRICS 1 CPU COUNT", "syntax error"),
        ("METRICS 1 CPU DURATION 0", "DURATION must be between 1 and 1000000"),
        ("METRICS 1 CPU SAMPLE 2147483648", "SAMPLE ratio must be positive"),
        ("METRICS 1 CPU SLOTS 1 1", "SLOTS parameter cannot be used in non-cluster mode"),
    ] {
        assert_eq!(driver.settle(client, &format!("HOTKEYS START {options}")), format!("-ERR {error}"));
    }
    for (line, reply) in [("HOTKEYS GET", "$-1"), ("HOTKEYS STOP", "$-1"), ("HOTKEYS RESET", "+OK")] {
        assert_eq!(driver.settle(client, line), reply);
    }
}

#[test]
fn the_bytes_of_a_command_are_divided_among_its_keys() {
    let mut driver = Driver::new();
    let client = driver.connect();
    let script = "EVAL return(redis.call('get','inner')) 1 f";
    for line in ["HOTKEYS START METRICS 2 CPU NET", "SET a 12345", "MGET x x y", "PING", "DBSIZE", "WATCH w", script] {
        driver.settle(client, line);
    }
    for line in ["MULTI", "GET d", "EXEC", "HOTKEYS STOP", "GET after", "HELLO 3"] {
        driver.settle(client, line);
    }
    let reply = driver.settle(client, "HOTKEYS GET");
    let head = "*1 %12 $15 tracking-active :0 $12 sample-ratio :1 $14 selected-slots *1 *2 :0 :16383 $25 all-commands-all-slots-us";
    assert!(reply.starts_with(head) && reply.contains("total-net-bytes :215 $14 by-cpu-time-us *12 "), "{reply}");
    assert!(reply.ends_with("by-net-bytes *12 $1 f :73 $1 a :36 $1 x :36 $1 w :27 $1 d :25 $1 y :18"), "{reply}");
}

#[test]
fn a_sample_counts_some_commands_until_the_duration_ends() {
    let mut driver = Driver::new();
    let client = driver.connect();
    assert_eq!(driver.settle(client, "HOTKEYS START METRICS 1 NET SAMPLE 4 DURATION 60"), "+OK");
    for _ in 0..400 {
        driver.run(client, "GET a");
    }
    assert!(driver.settle(client, "INFO hotkeys").contains("hotkeys-tracking-active:1"));
    driver.pass(60_000);
    driver.settle(client, "GET a");
    assert!(driver.settle(client, "INFO hotkeys").contains("hotkeys-tracking-active:0"));
    let reply = driver.settle(client, "HOTKEYS GET");
    assert!(reply.contains("net-bytes-all-commands-all-slots :10000 ") && !reply.contains("cpu"), "{reply}");
    let sampled: u64 = reply.rsplit(':').next().unwrap().parse().unwrap();
    assert!((1500..3500).contains(&sampled), "{reply}");
}

#[test]
fn every_node_describes_the_whole_cluster() {
    let (mut cluster, nodes @ [one, two, three]) = start();
    assert_eq!(ask(&mut cluster, two, "HOTKEYS START METRICS 1 NET COUNT 2"), "+OK");
    assert_has(&mut cluster, one, "HOTKEYS START METRICS 1 NET", "already in progress");
    assert_has(&mut cluster, three, "HOTKEYS RESET", "stop tracking first");
    // The key `a` is the heaviest at no single node.
    for (node, requests) in [(one, "GET a|GET b|GET b"), (two, "GET a|GET cc"), (three, "MULTI|GET a|GET dd|EXEC")] {
        ask(&mut cluster, node, requests);
    }
    assert_eq!(ask(&mut cluster, three, "HOTKEYS STOP"), "+OK");
    for node in nodes {
        assert_has(
            &mut cluster,
            node,
            "GET a|HOTKEYS GET",
            "total-net-bytes :177 $12 by-net-bytes *4 $1 a :75 $1 b :50",
        );
        assert_eq!(ask(&mut cluster, node, "HOTKEYS STOP"), "$-1");
    }
    assert_eq!(ask(&mut cluster, one, "HOTKEYS RESET"), "+OK");
    assert_eq!(ask(&mut cluster, two, "HOTKEYS GET"), "$-1");
}

#[test]
fn a_node_that_has_restarted_answers_for_the_others() {
    let (mut cluster, [leader, node, _]) = start();
    ask(&mut cluster, leader, "HOTKEYS START METRICS 1 NET|GET a");
    restart(&mut cluster, node);
    assert_has(&mut cluster, node, "HOTKEYS GET", "by-net-bytes *2 $1 a :25");
    assert_has(&mut cluster, node, "HOTKEYS RESET", "stop tracking first");
    assert_eq!(ask(&mut cluster, node, "HOTKEYS STOP"), "+OK");
    assert_has(&mut cluster, leader, "HOTKEYS GET", "tracking-active :0");
}
