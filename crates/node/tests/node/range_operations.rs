//! What operators need of a cluster with cuts: its size, `maxmemory`, INFO, and recovery from one survivor.

use dstore_node::SessionId;
use dstore_storage::layout::key;
use dstore_storage::{Direction, Engine, Log, RangeId, Reader};

use crate::driver::cluster::Cluster;
use crate::recovery::plan_alone;

/// A key in each range of user data.
const RANGES: [(&str, u64); 6] = [("a", 1), ("b", 3), ("c", 4), ("d", 5), ("e", 6), ("f", 7)];

/// Three nodes, and a client of the one that leads the key `a`.
struct Scene {
    cluster: Cluster,
    node: u64,
    client: SessionId,
    /// A key that another node leads, its range, and that node.
    far: (&'static str, u64, u64),
}

impl Scene {
    fn new() -> Scene {
        let mut cluster = Cluster::cut_at(&["b", "c", "d", "e", "f"], &[(1, "n1:1"), (2, "n2:1"), (3, "n3:1")]);
        cluster.until("leaders", |cluster| (0..8).all(|range| cluster.leader(RangeId(range)).is_some()));
        cluster.pass(200);
        let leaders = RANGES.map(|(name, range)| (name, range, cluster.leader(RangeId(range)).unwrap()));
        let node = leaders[0].2;
        let far = leaders.into_iter().find(|(.., leader)| *leader != node).expect("the leaders differ");
        Scene { client: cluster.connect(node), cluster, node, far }
    }

    fn ask(&mut self, line: &str) -> String {
        self.cluster.request(self.node, self.client, line)
    }

    fn info(&mut self, field: &str) -> String {
        self.ask("INFO").split(&format!(" {field}:")).nth(1).expect(field).split(' ').next().unwrap().to_owned()
    }

    /// The size of the data after some seconds, which must be that of the records.
    fn size(&mut self) -> u64 {
        self.cluster.pass(300);
        let told = self.info("used_memory_dataset").parse().unwrap();
        let (machine, span, mut bytes) = (self.cluster.machine(self.node), key::user_span(), 0);
        machine.node.write_back_all().unwrap();
        let mut cursor = machine.engine.scan(&span.start..&span.end, Direction::Forward).unwrap();
        while let Some((key, stored)) = cursor.entry() {
            bytes += dstore_kv::size_of_record(key, stored);
            cursor.advance().unwrap();
        }
        assert_eq!(bytes, told);
        told
    }

    /// Writes keys of about 190 bytes.
    fn fill(&mut self, prefix: &str, keys: usize, options: &str) {
        for number in 0..keys {
            assert_eq!(self.ask(&format!("SET {prefix}{number:03} {}{options}", "v".repeat(108))), "+OK");
        }
    }

    fn count(&mut self, prefix: &str) -> usize {
        self.ask(&format!("KEYS {prefix}*")).matches('$').count()
    }

    fn limit(&mut self, bytes: u64, policy: &str) {
        assert_eq!(self.ask(&format!("CONFIG SET maxmemory {bytes} maxmemory-policy {policy}")), "+OK");
        self.cluster.pass(20);
    }

    /// Another client begins a transaction whose messages between two nodes are held back.
    fn begin_stuck(&mut self, (from, to): (u64, u64), line: &str) -> SessionId {
        self.cluster.pass(50);
        self.cluster.delay(from, to);
        let client = self.cluster.connect(self.node);
        self.cluster.send(self.node, client, line);
        self.cluster.pass(2);
        client
    }

    /// One node goes on alone. Returns whether that tears a transaction.
    fn recover(&mut self, survivor: u64) -> bool {
        let machine = std::mem::take(&mut self.cluster.machines).remove(&survivor).unwrap();
        let (engine, log) = (machine.engine, machine.log);
        let plan = || plan_alone(&engine, &log, survivor, 9).unwrap();
        let (recovery, own) = plan();
        let ops = recovery.carry_out((&own, &[1, 2, 3]), &*engine, &*log, &mut |batch| engine.write(batch)).unwrap();
        log.submit(ops, Box::new(|result| result.unwrap())).unwrap();
        log.sync();
        assert!(!plan().0.tears_transactions(), "the new cluster begins balanced");
        self.cluster.boot(9, "n9:1", &[(9, "n9:1")], (engine, log), 1);
        self.cluster.pass(300);
        (self.node, self.client) = (9, self.cluster.connect(9));
        recovery.tears_transactions()
    }
}

#[test]
fn the_stored_size_is_that_of_the_records() {
    let mut scene = Scene::new();
    let (member, long) = ("m".repeat(2_100), "v".repeat(100_000));
    let many: Vec<_> = (0..12_000).map(|number| format!("member{number}")).collect();
    let requests = [
        "MSET a 1 a 22 b 3".to_owned(),
        format!("APPEND a {long}"),
        format!("RPUSH clist {member} {long} {member}"),
        format!("HSET dhash {member} 1 other {member}"),
        "SET brief 1 PX 200".to_owned(),
        "COPY dhash copy DB 1".to_owned(),
        "RENAME clist elist".to_owned(),
        "DEL dhash a".to_owned(),
        format!("SADD cset {}", many.join(" ")),
        "SUNIONSTORE cunion cset".to_owned(),
        "EVAL redis.call('set','c',1);redis.call('flushdb');redis.call('set','b',1) 0".to_owned(),
        "FLUSHDB".to_owned(),
    ];
    for request in requests {
        assert!(!scene.ask(&request).starts_with('-') && scene.size() > 0, "{request:.20}");
    }
    scene.cluster.restart(scene.node, &format!("n{}:1", scene.node), true);
    scene.client = scene.cluster.connect(scene.node);
    assert!(scene.size() > 0);
    scene.ask("FLUSHALL");
    assert_eq!(scene.size(), 0);
}

#[test]
fn a_full_cluster_refuses_growth_in_every_range_and_in_transactions() {
    for policy in ["noeviction", "volatile-lru"] {
        let mut scene = Scene::new();
        scene.fill("a", 20, "");
        scene.fill("b", 20, "");
        scene.limit(6_000, policy);
        scene.size();
        for request in ["SET a 1", "SET f 1", "MSET c 1 d 1", "EVAL return(redis.call('mset','a',1,'e',1)) 0"] {
            assert!(scene.ask(request).starts_with("-OOM"), "{policy}: {request}");
        }
        (0..10).for_each(|number| assert_eq!(scene.ask(&format!("DEL a00{number} b00{number}")), ":2"));
        scene.cluster.pass(20);
        assert_eq!(scene.ask("MSET c 1 d 1"), "+OK");
    }
}

#[test]
fn each_range_evicts_its_share() {
    let mut scene = Scene::new();
    let far = scene.far.0;
    scene.fill("a", 800, "");
    scene.fill(far, 80, "");
    let half = scene.size() / 2;
    scene.limit(half, "allkeys-random");
    let left = (scene.size(), scene.count("a"), scene.count(far));
    assert!(left.0 <= half && (380..420).contains(&left.1) && (30..50).contains(&left.2), "{left:?}");
}

#[test]
fn a_range_takes_over_from_those_without_candidates() {
    let mut scene = Scene::new();
    let far = scene.far.0;
    scene.fill("a", 200, "");
    scene.fill(far, 20, " EX 1000");
    let limit = scene.size() - 2_000;
    scene.limit(limit, "volatile-ttl");
    assert_eq!(scene.ask("SET a 1"), "+OK", "another range can still evict");
    assert!((limit - 600..limit).contains(&scene.size()));
    assert_eq!(scene.count("a"), 201);
}

#[test]
fn keys_that_transactions_read_count_as_used() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let mut scene = Scene::new();
        let far = scene.far.0;
        scene.limit(1 << 20, policy);
        scene.fill("a", 50, "");
        scene.fill(far, 50, "");
        let (size, read) = (scene.size(), format!("EXISTS a001 a002 a003 {far}001 {far}002 {far}003"));
        scene.ask(&read);
        scene.limit(size / 4, policy);
        assert!(scene.size() < size / 4);
        assert_eq!(scene.ask(&read), ":6", "{policy}");
    }
}

#[test]
fn a_locked_key_is_not_evicted() {
    for policy in ["allkeys-random", "volatile-ttl"] {
        let mut scene = Scene::new();
        scene.fill("a", 1, " EX 1000");
        scene.limit(2_000, policy);
        scene.begin_stuck((scene.node, scene.far.2), &format!("COPY a000 {}", scene.far.0));
        for _ in 0..5 {
            assert_eq!(scene.ask(&format!("SET along {} EX 2000", "v".repeat(3_000))), "+OK");
            scene.cluster.pass(30);
        }
        assert_eq!([scene.ask("EXISTS a000"), scene.ask("EXISTS along")], [":1", ":0"], "{policy}");
    }
}

#[test]
fn info_counts_over_all_ranges_and_shows_what_a_transaction_waits_for() {
    let mut scene = Scene::new();
    let (far, range, leader) = scene.far;
    for request in ["MSET a 1 b 1 c 1", "MGET a b", "EXPIRE a 100", "EXPIRE c 100"] {
        scene.ask(request);
    }
    assert_eq!(scene.ask("WAIT 1 0"), ":1");
    (0..8).for_each(|range| assert_eq!(scene.cluster.check(RangeId(range)).error, ""));
    assert!(scene.info("db0").starts_with("keys=3,expires=2,"));
    assert_eq!(
        ["raft_ranges", "transaction_commits", "transaction_reads"].map(|field| scene.info(field)),
        ["7", "1", "1"]
    );

    let client = scene.begin_stuck((scene.node, leader), &format!("MSET asecret 1 {far}secret 1")).client();
    assert_eq!(scene.info("open0"), format!("client={client},age_ms=20,phase=preparing,range={range},conflicts=0"));
    assert_eq!([scene.info("transactions_prepared"), scene.info("transactions_in_doubt")], ["1", "0"]);
    for _ in 0..40 {
        let reader = scene.cluster.connect(scene.node);
        scene.cluster.send(scene.node, reader, "MGET asecret b");
    }
    scene.cluster.pass(2);
    assert_eq!([scene.info("transactions_open"), scene.info("transactions_waiting")], ["41", "40"]);
    scene.cluster.pass(150);
    assert!(scene.info("in_doubt0").ends_with(&format!(",range=1,ranges=1+{range}")));
    let section = scene.ask("INFO transactions");
    assert!(section.matches("client=").count() == 32 && !section.contains("secret"), "{section}");
}

#[test]
fn a_survivor_commits_what_all_its_ranges_have_prepared_and_drops_the_rest() {
    for is_prepared_everywhere in [true, false] {
        let mut scene = Scene::new();
        let (node, (far, _, leader)) = (scene.node, scene.far);
        scene.ask(&format!("MSET a old {far} old"));
        let (link, value) = if is_prepared_everywhere { ((leader, node), "new") } else { ((node, leader), "old") };
        scene.begin_stuck(link, &format!("MSET a new {far} new"));
        assert!(!scene.recover(6 - node - leader));
        assert_eq!(scene.ask(&format!("MGET a {far}")), format!("*2 $3 {value} $3 {value}"));
    }
}

#[test]
fn ranges_merge_after_a_recovery_that_has_kept_a_transaction() {
    let mut scene = Scene::new();
    let (node, (far, _, leader)) = (scene.node, scene.far);
    scene.begin_stuck((leader, node), &format!("MSET a new {far} new"));
    scene.recover(6 - node - leader);
    scene.cluster.pass(500);
    assert_eq!(scene.ask(&format!("MGET a {far}")), "*2 $3 new $3 new");
    assert_eq!(scene.cluster.merge(far).error, "");
}

#[test]
fn a_survivor_knows_of_half_a_transaction_even_if_that_is_forgotten() {
    for steps in [1, 100] {
        let mut scene = Scene::new();
        let (far, _, leader) = scene.far;
        let survivor = 6 - scene.node - leader;
        scene.cluster.delay(leader, survivor);
        assert_eq!(scene.ask(&format!("MSET a 1 {far} 1")), "+OK");
        scene.cluster.pass(steps);
        assert!(scene.recover(survivor));
        assert_eq!(scene.ask(&format!("MGET a {far}")), "*2 $1 1 $-1");
    }
}
