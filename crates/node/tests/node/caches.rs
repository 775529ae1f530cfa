//! A cluster as a cache: the keys that are used stay, whatever they are called and wherever they are, and other databases lose nothing.

use dstore_node::{NodeLimits, Policy, SessionId, USER_RANGE};
use dstore_storage::RangeId;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

const FOUNDERS: [(u64, &str); 3] = [(1, "one:1"), (2, "two:1"), (3, "three:1")];

/// With one cut, this range has the keys behind it.
const SECOND_RANGE: RangeId = RangeId(3);

/// A connection to one node of a cluster.
struct Client {
    cluster: Cluster,
    node: u64,
    session: SessionId,
    /// The number of keys that it has written and never read.
    cold: u64,
}

/// A name as applications make it: a prefix and a hash.
fn name(prefix: &str, number: u64) -> String {
    format!("{prefix}:{:032x}", u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

impl Client {
    fn of(limits: NodeLimits, cuts: &[&str], nodes: usize) -> Client {
        let policy = Policy { is_paused: true, ..Policy::default() };
        let mut cluster = Cluster::with_limits(NodeLimits { policy, ..limits }, cuts, &FOUNDERS[..nodes]);
        (1..=nodes as u64).for_each(|node| cluster.back(node));
        cluster.pass(400);
        let session = cluster.connect(1);
        Client { cluster, node: 1, session, cold: 0 }
    }

    fn go_to(&mut self, node: u64) {
        (self.node, self.session) = (node, self.cluster.connect(node));
    }

    fn ask(&mut self, line: &str) -> String {
        self.cluster.request(self.node, self.session, line)
    }

    fn number(&mut self, line: &str) -> u64 {
        let reply = self.ask(line);
        reply.strip_prefix(':').unwrap_or_else(|| panic!("{line:.40}: {reply}")).parse().unwrap()
    }

    fn configure(&mut self, pairs: &[&str]) -> String {
        let args = ["CONFIG", "SET"].iter().chain(pairs).map(|arg| bytes::Bytes::from(arg.to_string()));
        let now = self.cluster.now;
        self.cluster.machine(self.node).node.handle_request(now, self.session, args.collect()).unwrap();
        self.cluster.pass(20);
        self.cluster.take_replies(self.node).concat()
    }

    /// Writes keys of about a kilobyte that expire in a day.
    fn write(&mut self, prefix: &str, numbers: std::ops::Range<u64>) {
        let pairs = Vec::from_iter(numbers.map(|number| format!("{} {:.<900}", name(prefix, number), "")));
        for pairs in pairs.chunks(50) {
            assert_eq!(self.ask(&format!("MSETEX {} {} EX 86400", pairs.len(), pairs.join(" "))), ":1");
        }
    }

    /// Runs a command on the first so many sessions, and adds up its replies.
    fn on_sessions(&mut self, command: &str, count: u64) -> u64 {
        let names = Vec::from_iter((0..count).map(|number| name("session", number)));
        names.chunks(100).map(|names| self.number(&format!("{command} {}", names.join(" ")))).sum()
    }

    /// Writes so many further keys, and uses so many sessions after each hundred.
    fn flood(&mut self, keys: u64, sessions: u64) {
        for _ in 0..keys / 100 {
            self.write("cache", self.cold..self.cold + 100);
            self.cold += 100;
            self.cluster.pass(3);
            self.on_sessions("TOUCH", sessions);
            self.cluster.pass(3);
        }
    }

    /// Checks that the database is about as large as its limit.
    fn check_size(&mut self, limit_bytes: u64) {
        self.cluster.pass(100);
        let (keys, keys_max) = (self.number("DBSIZE"), limit_bytes / 1_023);
        assert!((keys_max * 9 / 10..=keys_max).contains(&keys), "{keys} keys, where {keys_max} fit");
    }
}

#[test]
fn sessions_and_a_queue_that_are_used_stay_among_keys_that_nobody_reads() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let mut client = Client::of(limits(), &[], 1);
        assert_eq!(client.configure(&["maxmemory", "4500000", "maxmemory-policy", policy]), "+OK");
        client.write("session", 0..300);
        client.ask("RPUSH queue job");
        for _ in 0..80 {
            client.flood(100, 300);
            assert_eq!(client.ask("LLEN queue"), ":1", "{policy}");
        }
        assert_eq!(client.on_sessions("EXISTS", 300), 300, "{policy}");
        client.check_size(4_500_000);
    }
}

#[test]
fn a_range_of_sessions_in_use_loses_none_while_another_turns_over() {
    for policy in ["volatile-lru", "volatile-lfu"] {
        let mut client = Client::of(limits(), &["session:"], 3);
        assert_eq!(client.configure(&["maxmemory", "2400000", "maxmemory-policy", policy]), "+OK");
        client.write("session", 0..600);
        client.flood(4_000, 600);
        assert_eq!(client.on_sessions("EXISTS", 600), 600, "{policy}");
        client.check_size(2_400_000);
    }
}

#[test]
fn the_nearest_deadlines_go_first_although_another_range_grows() {
    let mut client = Client::of(limits(), &["session:"], 3);
    assert_eq!(client.configure(&["maxmemory", "1000000", "maxmemory-policy", "volatile-ttl"]), "+OK");
    client.write("session", 0..400);
    client.cluster.pass(10);
    client.flood(900, 400);
    client.cluster.pass(100);
    assert_eq!(client.number("DBSIZE") - client.on_sessions("EXISTS", 400), 900, "only sessions have gone");
    client.flood(200, 400);
    client.cluster.pass(100);
    assert_eq!(client.on_sessions("EXISTS", 400), 0);
    client.check_size(1_000_000);
}

#[test]
fn a_random_policy_takes_from_each_range_by_its_size() {
    let mut client = Client::of(limits(), &["session:"], 3);
    assert_eq!(client.configure(&["maxmemory", "2052000", "maxmemory-policy", "allkeys-random"]), "+OK");
    client.write("session", 0..1_000);
    client.flood(1_000 + 1_400, 0);
    // Each of 1,400 evictions among 2,000 keys spares a key with the same probability: half are left.
    let left = client.on_sessions("EXISTS", 1_000);
    assert!((400..600).contains(&left), "{left}");
}

#[test]
fn a_range_with_more_candidates_than_fit_into_memory_chooses_as_well() {
    let mut client = Client::of(NodeLimits { cache_bytes_max: 40_000, ..limits() }, &[], 1);
    assert_eq!(client.configure(&["maxmemory", "2000000", "maxmemory-policy", "allkeys-lru"]), "+OK");
    client.write("session", 0..300);
    client.flood(6_000, 300);
    assert_eq!(client.on_sessions("EXISTS", 300), 300);
    client.check_size(2_000_000);
}

/// Sessions that were written first and used often, and a cache that is nearly full of newer keys. Nobody uses the sessions from here on.
fn with_used_sessions(limits: NodeLimits, cuts: &[&str], reader: impl Fn(&Cluster) -> u64) -> Client {
    let mut client = Client::of(limits, cuts, 3);
    assert_eq!(client.configure(&["maxmemory", "1026000", "maxmemory-policy", "allkeys-lru"]), "+OK");
    client.write("session", 0..200);
    client.flood(700, 0);
    client.go_to(reader(&client.cluster));
    client.on_sessions("TOUCH", 200);
    client.cluster.pass(150);
    client
}

fn check_sessions_stay(mut client: Client) {
    client.flood(500, 0);
    assert_eq!(client.on_sessions("EXISTS", 200), 200);
    client.check_size(1_026_000);
}

#[test]
fn a_new_leader_knows_which_keys_were_used() {
    let mut client = with_used_sessions(limits(), &[], |_| 1);
    let leader = client.cluster.leader(USER_RANGE).unwrap();
    client.cluster.machine(leader).away = true;
    client.cluster.pass(300);
    client.go_to(leader % 3 + 1);
    check_sessions_stay(client);
}

#[test]
fn reads_at_a_follower_count_as_uses() {
    let follower = |cluster: &Cluster| cluster.leader(USER_RANGE).unwrap() % 3 + 1;
    check_sessions_stay(with_used_sessions(NodeLimits { follower_reads: true, ..limits() }, &[], follower));
}

#[test]
fn what_is_known_of_uses_survives_a_split() {
    let mut client = with_used_sessions(limits(), &[], |_| 1);
    assert_eq!(client.cluster.split("session:8").error, "");
    check_sessions_stay(client);
}

#[test]
fn what_is_known_of_uses_survives_a_move_of_all_replicas() {
    let mut client = with_used_sessions(limits(), &["session:"], |_| 1);
    for (old, new, address) in [(1, 4, "four:1"), (2, 5, "five:1"), (3, 6, "six:1")] {
        client.cluster.join(new, address);
        client.cluster.pass(400);
        assert_eq!(client.cluster.relocate(SECOND_RANGE, old, new).error, "");
        client.cluster.pass(100);
    }
    check_sessions_stay(client);
}

#[test]
fn a_full_database_evicts_or_refuses_only_its_own() {
    for cuts in [&[][..], &["m"]] {
        let mut client = Client::of(limits(), cuts, 3);
        let quotas = "1 513000 allkeys-lru 2 20kb noeviction";
        assert_eq!(client.configure(&["maxmemory", "50kb", "maxmemory-db", quotas]), "+OK");
        assert!(client.ask("CONFIG GET maxmemory-db").ends_with("1 513000 allkeys-lru 2 20480 noeviction"));
        client.write("kept", 0..40);
        client.ask("SELECT 2");
        client.write("job", 0..21);
        client.cluster.pass(100);
        assert!(client.ask("SET more 1").starts_with("-OOM "));
        client.ask("SELECT 1");
        client.flood(1_500, 0);
        client.check_size(513_000);
        let newest = name("cache", 1_499);
        let script = "EVAL redis.call('set','a',1);redis.call('select',2);redis.call('set','a',1) 0".to_owned();
        for line in [format!("MOVE {newest} 2"), format!("COPY {newest} copy DB 2"), script] {
            assert!(client.ask(&line).contains("OOM "), "{line}");
        }
        let replies =
            ["SELECT 2", "DBSIZE", "MULTI", "SELECT 0", "SET more 1", "DBSIZE", "EXEC"].map(|line| client.ask(line));
        assert_eq!([&replies[1], &replies[6]], [":21", "*3 +OK +OK :41"]);
    }
}

#[test]
fn no_key_is_evicted_behind_the_change_that_protects_it() {
    let mut client = Client::of(limits(), &[], 3);
    client.go_to(client.cluster.leader(USER_RANGE).unwrap());
    assert_eq!(client.configure(&["maxmemory", "102300", "maxmemory-policy", "allkeys-lru"]), "+OK");
    client.flood(200, 0);
    client.cluster.pass(100);
    let keys = client.number("DBSIZE");
    // All are logged before the first is applied.
    let (node, writer, now) = (client.node, client.cluster.connect(client.node), client.cluster.now);
    let large = "v".repeat(20_000);
    for (session, words) in
        [(client.session, &["CONFIG", "SET", "maxmemory", "0"][..]), (writer, &["SET", "large", &large])]
    {
        let args = words.iter().map(|word| bytes::Bytes::from(word.to_string()));
        client.cluster.machine(node).node.handle_request(now, session, args.collect()).unwrap();
    }
    client.cluster.pass(100);
    assert_eq!(client.cluster.take_replies(node).concat(), "+OK+OK");
    assert_eq!(client.number("DBSIZE"), keys + 1);
}

#[test]
fn a_flush_of_one_database_leaves_the_limit_of_another_in_force() {
    let mut client = Client::of(limits(), &[], 1);
    assert_eq!(client.configure(&["maxmemory-db", "0 20kb noeviction"]), "+OK");
    client.write("job", 0..21);
    client.cluster.machine(1).reads_stand_still = true;
    let replies = ["SELECT 1", "SET a 1", "FLUSHDB", "SELECT 0", "SET more 1"].map(|line| client.ask(line));
    assert!(replies[4].starts_with("-OOM "), "{replies:?}");
}

#[test]
fn every_key_is_as_likely_for_randomkey() {
    for cuts in [&[][..], &["session:"]] {
        let mut client = Client::of(limits(), cuts, 1);
        client.write("session", 0..300);
        client.write("cache", 0..5_200);
        let sessions =
            |client: &mut Client| (0..2_000).filter(|_| client.ask("RANDOMKEY").contains("session:")).count();
        // 109 are expected, give or take 10.
        let drawn = sessions(&mut client);
        assert!((70..150).contains(&drawn), "{drawn}");
        client.write("session", 300..5_200);
        let drawn = sessions(&mut client);
        assert!((900..1_100).contains(&drawn), "{drawn}");
        client.on_sessions("DEL", 5_200);
        assert_eq!(sessions(&mut client), 0);
    }
}

#[test]
fn the_keys_with_an_expiry_are_counted_exactly() {
    let mut client = Client::of(limits(), &[], 3);
    let check = |client: &mut Client, expected: &str| {
        client.cluster.pass(150);
        for node in 1..=3 {
            client.go_to(node);
            let info = client.ask("INFO keyspace");
            assert!(info.contains(expected), "{expected}: {info}");
        }
    };
    for thousand in 0..12 {
        let pairs = Vec::from_iter((0..1_000).map(|number| format!("{} 1", name("key", 1_000 * thousand + number))));
        assert_eq!(client.ask(&format!("MSETEX 1000 {} EX 86400", pairs.join(" "))), ":1");
    }
    let persist = format!("PERSIST {}", name("key", 0));
    for line in ["HSET hash field 1", "HEXPIRE hash 1000 FIELDS 1 field", "SET brief 1 PX 500", &persist] {
        client.ask(line);
    }
    check(&mut client, "db0:keys=12001,expires=11999,");
    assert_eq!(client.cluster.split("key:8").error, "");
    check(&mut client, "db0:keys=12001,expires=11999,");
    assert_eq!(client.cluster.merge("key:8").error, "");
    check(&mut client, "db0:keys=12001,expires=11999,");
    ["FLUSHDB", "MSET a 1 b 2", "EXPIRE a 1000"].into_iter().for_each(|line| drop(client.ask(line)));
    check(&mut client, "db0:keys=2,expires=1,");
}

#[test]
fn object_tells_the_uses_of_a_key_at_any_node() {
    let mut client = Client::of(limits(), &["m"], 3);
    client.ask("MSET hot 1 warm 1 zero 1");
    assert!(client.ask("OBJECT FREQ hot").starts_with("-ERR An LFU maxmemory policy is not selected"));
    assert_eq!(client.configure(&["maxmemory-policy", "allkeys-lfu", "lfu-decay-time", "0"]), "+OK");
    client.cluster.pass(500);
    (0..100).for_each(|_| drop(client.ask("GET hot")));
    for line in ["GET warm", "EVAL return(redis.call('get','warm')) 1 warm", "EXISTS zero", "TTL zero", "TYPE zero"] {
        client.ask(line);
    }
    client.cluster.pass(210);
    for node in 1..=3 {
        client.go_to(node);
        assert_eq!(["hot", "warm", "zero"].map(|key| client.number(&format!("OBJECT FREQ {key}"))), [9, 6, 5]);
        assert_eq!(["hot", "zero"].map(|key| client.number(&format!("OBJECT IDLETIME {key}"))), [2, 7]);
    }
}

#[test]
fn a_script_that_has_written_elsewhere_cannot_grow_a_full_database() {
    let mut client = Client::of(limits(), &[], 3);
    client.ask("SELECT 2");
    client.ask("MSET a 1 b 2");
    assert_eq!(client.configure(&["maxmemory-db", "2 1 noeviction"]), "+OK");
    assert!(client.ask("SET c 3").starts_with("-OOM"));
    let mut run = |lines: &[&str]| {
        let calls = lines.iter().map(|words| format!("redis.call('{}')", words.replace(' ', "','")));
        client.ask(&format!("EVAL {} 0", String::from_iter(calls)))
    };
    assert!(run(&["select 0", "set t 1", "select 2", "set c 3"]).starts_with("-OOM"));
    // As in Redis, a script goes on where it has begun to write.
    assert!(!run(&["del a", "set c 3"]).starts_with('-'));
}

#[test]
fn keys_that_only_a_transaction_has_written_are_not_in_use() {
    let mut client = Client::of(limits(), &["session:"], 3);
    assert_eq!(client.configure(&["maxmemory", "50kb", "maxmemory-policy", "allkeys-lru"]), "+OK");
    let leader = client.cluster.leader(USER_RANGE).unwrap();
    client.go_to(leader % 3 + 1);
    for number in 0..100 {
        // A part reaches its leader some time after the evaluation.
        client.cluster.delay(client.node, leader);
        let line = format!("MSET {} {:.<400} {} {:.<400}", name("cache", number), "", name("session", number), "");
        client.cluster.send(client.node, client.session, &line);
        client.cluster.pass(4);
        client.cluster.end_delay();
        client.cluster.pass(4);
    }
    client.cluster.pass(400);
    client.cluster.take_replies(client.node);
    let info = client.ask("INFO databases");
    assert!(!info.contains("evicted=0,") && info.matches("evicted_in_use=0,").count() == 2, "{info}");
}

#[test]
fn a_random_policy_does_not_drain_the_range_of_a_new_leader() {
    let mut client = Client::of(limits(), &["session:"], 3);
    assert_eq!(client.configure(&["maxmemory", "1026000", "maxmemory-policy", "allkeys-random"]), "+OK");
    // The scores rise with each turnover of the cache.
    client.flood(4_000, 0);
    client.write("session", 0..500);
    client.cluster.pass(100);
    let before = client.on_sessions("EXISTS", 500);
    let [first, leader] = [USER_RANGE, SECOND_RANGE].map(|range| client.cluster.leader(range).unwrap());
    assert_ne!(first, leader);
    client.cluster.machine(leader).away = true;
    client.cluster.pass(300);
    client.go_to(first);
    client.flood(300, 0);
    // Each of 300 evictions among 1,000 keys spares a key with the same probability: three quarters are left.
    let left = client.on_sessions("EXISTS", 500);
    assert!((before * 65 / 100..before * 85 / 100).contains(&left), "{left} of {before}");
}
