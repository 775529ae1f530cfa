//! Scripts, tracking and MONITOR behave alike at every node, with one range and with several.

use dstore_node::SessionId;

use crate::driver::cluster::Cluster;

/// A client, and its node.
#[derive(Clone, Copy)]
struct Client(u64, SessionId);

impl Client {
    fn at(cluster: &mut Cluster, node: u64) -> Client {
        Client(node, cluster.connect(node))
    }

    /// Sends a pipeline, whose requests are separated by `; `. Returns all that its node sends to clients meanwhile.
    fn say(self, cluster: &mut Cluster, lines: &str) -> String {
        lines.split("; ").for_each(|line| cluster.send(self.0, self.1, line));
        self.hear(cluster)
    }

    fn hear(self, cluster: &mut Cluster) -> String {
        cluster.pass(20);
        cluster.take_replies(self.0).join(" | ")
    }
}

/// Runs a test with a client at each node, and with another client at the next node.
#[allow(clippy::print_stdout)] // names the case that fails
fn everywhere(test: impl Fn(&mut Cluster, Client, Client)) {
    for cuts in [&[][..], &["m"]] {
        for node in 1..=3 {
            let mut cluster = Cluster::cut_at(cuts, &[(1, "one:1"), (2, "two:2"), (3, "three:3")]);
            (1..=3).for_each(|id| cluster.back(id));
            let [client, other] = [node, node % 3 + 1].map(|node| Client::at(&mut cluster, node));
            cluster.pass(300);
            println!("node {node}, cuts {cuts:?}");
            test(&mut cluster, client, other);
        }
    }
}

fn invalid(key: &str) -> String {
    format!(">2 $10 invalidate *1 $1 {key}")
}

#[test]
fn a_script_asks_the_node_of_its_client_and_takes_effect_once() {
    everywhere(|cluster, client, _| {
        client.say(cluster, "CONFIG SET slowlog-log-slower-than 0; CONFIG SET slowlog-log-slower-than -1");
        let script =
            "EVAL return{redis.call('incr','n'),redis.call('slowlog','len'),redis.call('info','server'):sub(1,8)} 1 n";
        assert_eq!(client.say(cluster, &format!("INCR n; {script}; INCR n")), ":1 | *3 :2 :1 $8 # Server | :3");
        let replies = client.say(cluster, &format!("MULTI; INCR n; {script}; INCR a; EXEC"));
        assert!(replies.ends_with("*3 :4 *3 :5 :1 $8 # Server :1"), "{replies}");
        assert_eq!(client.say(cluster, "EVAL_RO return(redis.call('pubsub','numpat')) 1 n; GET n"), ":0 | $1 5");
        let long = "EVAL ('x'):rep(2e7)return(redis.call('incr','n')+redis.call('slowlog','len')) 1 n";
        assert_eq!(client.say(cluster, long), ":7");
        let many = |count| format!("EVAL for\ti=1,{count}\tdo\tredis.call('slowlog','get',i)end 1 n");
        assert_eq!(client.say(cluster, &many(16)), "$-1");
        assert!(client.say(cluster, &many(17)).ends_with("ERR the script asks too much about the server"));
    });
}

#[test]
fn a_script_does_not_block_and_reads_scores_as_clients_do() {
    everywhere(|cluster, client, _| {
        for (call, reply) in [
            ("'blpop','q',0", "$-1"),
            ("'xread','block',0,'streams','q','$'", "$-1"),
            ("'zincrby','q',0.005,'a'", "$5 0.005"),
            ("'command','getkeys','get','k'", "*1 $1 k"),
            ("'client','id'", "-ERR This Redis command is not allowed from script"),
        ] {
            assert_eq!(client.say(cluster, &format!("EVAL return(redis.pcall({call})) 1 q")), reply);
        }
    });
}

#[test]
fn a_script_counts_the_subscribers_at_all_nodes() {
    everywhere(|cluster, client, other| {
        let script = "EVAL return{redis.call('publish','c',1),redis.call('spublish','c',1),redis.call('pubsub','numsub','c')[2]} 1 k";
        other.say(cluster, "SUBSCRIBE c; PSUBSCRIBE c* d*");
        assert_eq!(client.say(cluster, script), "*3 :2 :0 :1");
        other.say(cluster, "RESET; SSUBSCRIBE c");
        assert_eq!(client.say(cluster, script), "*3 :0 :1 :0");
    });
}

#[test]
fn the_calls_of_a_script_are_shown_and_counted_at_the_node_of_its_client() {
    everywhere(|cluster, client, other| {
        Client::at(cluster, client.0).say(cluster, "MONITOR");
        let shown = client.say(cluster, "EVAL redis.call('set','k','v')redis.call('info') 1 k");
        assert_eq!(shown.matches(r#"[0 lua] "set" "k" "v""#).count(), 1, "{shown}");
        assert!(client.say(cluster, "INFO commandstats").contains("cmdstat_set:calls=1,"));
        assert!(!other.say(cluster, "INFO commandstats").contains("cmdstat_set:"));
    });
}

fn stop_readers(cluster: &mut Cluster) {
    (1..=3).for_each(|id| cluster.machine(id).reads_stand_still = true);
}

#[test]
fn a_killed_script_ends_without_changes() {
    everywhere(|cluster, client, other| {
        let endless = "repeat\tpcall(string.rep,'x',1e6)until(false)";
        client
            .say(cluster, &format!("FUNCTION LOAD #!lua\tname=a\nredis.register_function('f',function(){endless}end)"));
        for (request, kind, other_kind) in [
            (format!("EVAL redis.call('set','k',1){endless} 1 k"), "SCRIPT", "FUNCTION"),
            (format!("EVAL redis.call('set','k',1){endless} 2 k z"), "SCRIPT", "FUNCTION"),
            (format!("EVAL_RO {endless} 1 k"), "SCRIPT", "FUNCTION"),
            ("FCALL f 1 k".to_owned(), "FUNCTION", "SCRIPT"),
        ] {
            assert!(other.say(cluster, &format!("{kind} KILL")).starts_with("-NOTBUSY"));
            stop_readers(cluster);
            assert_eq!(client.say(cluster, &request), "");
            assert!(other.say(cluster, &format!("{other_kind} KILL")).starts_with("-NOTBUSY"));
            assert_eq!(other.say(cluster, &format!("{kind} KILL")), "+OK", "{request}");
            (1..=3).for_each(|id| cluster.read(id));
            assert!(client.hear(cluster).starts_with("-ERR Script killed by user"));
            assert_eq!(client.say(cluster, "EXISTS k"), ":0");
        }
    });
}

#[test]
fn tracking_follows_what_a_script_reads() {
    everywhere(|cluster, client, other| {
        client.say(cluster, "HELLO 3; CLIENT TRACKING ON");
        assert_eq!(client.say(cluster, "EVAL redis.call('get','a')redis.call('incr','b') 1 c"), "_");
        other.say(cluster, "MSET a 1 b 1 c 1");
        assert_eq!(client.hear(cluster), invalid("a"));

        // The key changes before the node knows that the script has read it.
        stop_readers(cluster);
        assert_eq!(client.say(cluster, "EVAL_RO ('x'):rep(8e6)return(redis.call('get','a')) 1 c"), "");
        assert_eq!(other.say(cluster, "SET a 2"), "+OK");
        (1..=3).for_each(|id| cluster.read(id));
        assert_eq!(client.hear(cluster), format!("$1 1 | {}", invalid("a")));

        let too_many = "EVAL_RO for\ti=1,40\tdo\tredis.call('get',('a'):rep(8e3)..i)end 1 c";
        assert_eq!(client.say(cluster, too_many), "_ | >2 $10 invalidate _");
    });
}

#[test]
fn noloop_hides_the_own_changes_and_no_others() {
    everywhere(|cluster, client, other| {
        client.say(cluster, "HELLO 3; CLIENT TRACKING ON NOLOOP; MGET a z");
        assert_eq!(client.say(cluster, "SET a 1; GET a; MSET a 2 z 2"), "+OK | $1 1 | +OK");
        assert_eq!(client.say(cluster, "EVAL redis.call('get','b')redis.call('incr','b') 0"), "_");
        other.say(cluster, "SET a 3");
        assert_eq!(client.hear(cluster), invalid("a"));
        client.say(cluster, "CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST NOLOOP");
        assert_eq!(client.say(cluster, "SET c 1"), "+OK");
        other.say(cluster, "SET c 2");
        assert_eq!(client.hear(cluster), invalid("c"));
    });
}

#[test]
fn flushing_an_empty_database_invalidates_all_caches() {
    everywhere(|cluster, client, other| {
        client.say(cluster, "HELLO 3; CLIENT TRACKING ON");
        other.say(cluster, "FLUSHALL");
        assert_eq!(client.hear(cluster), ">2 $10 invalidate _");
    });
}

#[test]
fn a_loaded_script_is_shown_at_every_node() {
    everywhere(|cluster, client, other| {
        let show = client.say(cluster, "SCRIPT LOAD return").replace("$40", "SCRIPT SHOW");
        assert_eq!(
            other.say(cluster, &format!("{show}; SCRIPT FLUSH; {show}")),
            "$6 return | +OK | -NOSCRIPT No matching script."
        );
    });
}
