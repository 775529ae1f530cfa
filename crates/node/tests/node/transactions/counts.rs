//! What the requests of the benchmark `spread` cost, counted without real clocks. So the counts repeat exactly; `--nocapture` prints them.

use dstore_testkit::requests::Random;

use super::*;

const CLIENTS: u64 = 96;
const ROUNDS: u64 = 20;
const CUTS: &str = "cache:000000 cache:010000 cache:020000 cache:030000 cache:040000 cache:050000 \
    deadlines job:030000 queue: session:030000 user:030000";

const PAY: &str = "EVAL redis.call('decrby',KEYS[1],7)return(redis.call('incrby',KEYS[2],7)) 2";
const TAKE_JOB: &str = "EVAL local\tid=redis.call('rpoplpush',KEYS[1],KEYS[2])\
    redis.call('hset','job:'..id,'state','active')redis.call('lrem',KEYS[2],-1,id) 2 queue:wait queue:work";

/// Twelve ranges that the planner has spread over so many nodes.
fn spread_over(nodes: u64) -> Cluster {
    let mut cluster = Cluster::cut_at(&Vec::from_iter(CUTS.split(' ')), &NODES);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    (4..=nodes).for_each(|node| cluster.join(node, &format!("node{node}:1")));
    cluster.pass(6000);
    let leaders = Vec::from_iter((3..=13).map(|range| cluster.leader(RangeId(range))));
    assert!((1..=nodes).all(|node| leaders.contains(&Some(node))), "{leaders:?}");
    cluster
}

/// The log entries, conflicts and messages of all nodes so far.
fn totals(cluster: &mut Cluster) -> [u64; 3] {
    let mut totals = [0, 0, cluster.messages];
    for node in 1..=cluster.machines.len() as u64 {
        let client = cluster.connect(node);
        let info = cluster.request(node, client, "INFO stats transactions");
        for (total, field) in totals.iter_mut().zip(["dstore_log_entries:", "transaction_conflicts:"]) {
            *total += info.split(' ').find_map(|word| word.strip_prefix(field)).unwrap().parse::<u64>().unwrap();
        }
    }
    totals
}

/// Replaces `%k` by one of 60,000 numbers, and `%h` by one of four.
fn fill(line: &str, random: &mut Random) -> String {
    let words = line.split(' ').map(|word| {
        word.replace("%k", &format!("{:06}", random.below(60_000))).replace("%h", &random.below(4).to_string())
    });
    Vec::from_iter(words).join(" ")
}

/// In each round, all clients send the commands of a shape at once. Returns the [`totals`] for each such request.
#[expect(clippy::print_stdout, reason = "the counts of two commits can be compared")]
fn count(cluster: &mut Cluster, name: &str, shape: &str) -> [f64; 3] {
    let (nodes, random) = (cluster.machines.len() as u64, &mut Random(1));
    let clients = Vec::from_iter((0..CLIENTS).map(|at| 1 + at % nodes).map(|node| (node, cluster.connect(node))));
    // The nodes forget the homes of the shape before.
    cluster.pass(1200);
    let before = totals(cluster);
    for _ in 0..ROUNDS {
        for (node, client) in &clients {
            shape.split("; ").for_each(|line| cluster.send(*node, *client, &fill(line, random)));
        }
        cluster.settle();
        for node in 1..=nodes {
            let all = replies(cluster, node, (CLIENTS / nodes) as usize * shape.split("; ").count());
            assert_eq!(all.iter().find(|reply| reply.starts_with('-')), None, "{name}");
        }
    }
    let after = totals(cluster);
    let counts @ [entries, conflicts, messages] = std::array::from_fn(|at| after[at] - before[at]);
    println!("{name:<9} {nodes} nodes: {entries} entries, {conflicts} conflicts, {messages} messages");
    counts.map(|count| count as f64 / (CLIENTS * ROUNDS) as f64)
}

fn check_shapes(cluster: &mut Cluster) {
    let pay_hot = format!("{PAY} account:%h wallet:%h");
    let writes = [
        ("set", "SET cache:%k value"),
        ("pipe-set", &["SET cache:%k value"; 16].join("; ")),
        ("pay-cold", &format!("{PAY} account:%k wallet:%k")),
    ];
    for (name, shape) in writes {
        let [entries, ..] = count(cluster, name, shape);
        assert!(entries < 1.0, "{name} takes {entries} entries");
    }
    let reads = [
        ("get", "GET cache:%k"),
        ("mget", &format!("MGET{}", " cache:%k".repeat(20))),
        ("pipe-get", &["GET cache:%k"; 16].join("; ")),
    ];
    for (name, shape) in reads {
        assert_eq!(count(cluster, name, shape)[..2], [0.0, 0.0], "{name}");
    }
    let hot = [
        ("session", "MULTI; HSET session:%k data value; SADD user:%k x; ZADD deadlines %k %k; EXEC"),
        ("pipe-hot", "SET cache:%k value; HSET job:%k state done; INCR stat:processed; DEL user:%k"),
        ("queue", &format!("LPUSH queue:wait %k; {TAKE_JOB}")),
        ("pay-hot", &pay_hot),
        ("pay-read", &format!("{pay_hot}; MGET account:%h wallet:%h; GET wallet:%h")),
    ];
    for (name, shape) in hot {
        let [entries, conflicts, _] = count(cluster, name, shape);
        assert!(entries <= 0.3 && conflicts <= 0.02, "{name} takes {entries} entries and {conflicts} conflicts");
    }
}

#[test]
fn requests_share_their_entries_on_three_nodes() {
    check_shapes(&mut spread_over(3));
}

#[test]
fn requests_share_their_entries_on_six_nodes() {
    check_shapes(&mut spread_over(6));
}
