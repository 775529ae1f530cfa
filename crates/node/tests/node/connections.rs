//! Commands about connections and the server, as Redis 8.8 and Valkey 9.1 answer them, through a follower.

use crate::discovery::{ask, start};

#[test]
fn tools_get_their_answer_or_the_name_of_a_command() {
    let (mut cluster, [_, node, _]) = start();
    for (requests, part) in [
        ("MODULE LIST", "*0"),
        ("LASTSAVE", &format!(":{}", cluster.now.wall_us / 1_000_000)),
        ("REPLICAOF no one", "+OK"),
        ("REPLICAOF redis.invalid 6379", "dstore import"),
        ("REPLCONF rdb-only 1", "+OK"),
        ("SYNC", "dstore export"),
        ("REPLCONF rdb-only 1 rdb-only 0|SYNC", "feeds no replicas"),
        ("REPLCONF rdb-only 1 rdb-filter-only keys|SYNC", "supports only 'functions'"),
        ("REPLCONF rdb-only 1|MULTI|SYNC", "not allowed inside a transaction"),
        ("PSYNC ? -1", "dstore export"),
        ("BGSAVE", "dstore export"),
        ("INFO memory", "total_system_memory:"),
        ("CLIENT NO-TOUCH ON|CLIENT INFO", "flags=T "),
        ("CLIENT NO-TOUCH ON|RESET|CLIENT INFO", "flags=N "),
        ("CLIENT PAUSE 9223372036854775807", "-ERR timeout is out of range"),
        ("SETRANGE big 1100000 x|GET big|COMMANDLOG GET -1 large-reply", "*2 $3 GET $3 big"),
        ("COMMANDLOG LEN large-request", ":0"),
        ("COMMANDLOG RESET x", "-ERR type should be one of"),
    ] {
        let reply = ask(&mut cluster, node, requests);
        assert!(reply.contains(part), "{requests}: {reply}");
    }
}

#[test]
fn filters_select_the_clients_of_all_nodes() {
    let (mut cluster, [leader, node, other]) = start();
    ask(&mut cluster, leader, "CLIENT SETNAME old|SELECT 2|CLIENT CAPA redirect");
    cluster.pass(310);
    ask(&mut cluster, other, "CLIENT SETNAME new|CLIENT SETINFO lib-name a|CLIENT SETINFO lib-ver 1|SUBSCRIBE c");
    let client = cluster.connect(node);
    for (filters, name) in [
        ("MAXAGE 3|IDLE 3|DB 2|NOT-DB 0|CAPA r|NAME new NAME old|SKIPME yes NOT-FLAGS P", "old"),
        ("LIB-NAME a|LIB-VER 1|FLAGS P|NOT-TYPE normal|IP 10.0.0.9 NOT-NAME old|NOT-ID 98 99 TYPE pubsub", "new"),
    ] {
        for filter in filters.split('|') {
            let list = cluster.request(node, client, &format!("CLIENT LIST {filter}"));
            assert!(
                list.matches(" name=").count() == 1 && list.contains(&format!(" name={name} ")),
                "{filter}: {list}"
            );
        }
    }
    for (filter, reply) in [
        ("MAXAGE 0", "-ERR maxage should be greater than 0"),
        ("IDLE x", "-ERR idle is not an integer or out of range"),
        ("NOT-DB 99", "-ERR NOT-DB number should be between 0 and 15"),
        ("FLAGS Q", "-ERR Unknown flags found in the provided filter: Q"),
        ("NOT-MAXAGE 1", "-ERR syntax error"),
        ("MAXAGE 3", ":1"),
    ] {
        assert_eq!(cluster.request(node, client, &format!("CLIENT KILL {filter}")), reply);
    }
}

#[test]
fn subscriptions_change_inside_multi_and_own_messages_follow_the_reply() {
    let (mut cluster, [_, node, _]) = start();
    for (requests, reply) in [
        ("MULTI|UNSUBSCRIBE a b|PING|EXEC", "*2 *3 $11 unsubscribe $1 a :0 *3 $11 unsubscribe $1 b :0 +PONG"),
        ("MULTI|SUBSCRIBE a|GET x|PUBLISH a 1|EXEC", "*3 *3 $9 subscribe $1 a :1 $-1 :1 | *3 $7 message $1 a $1 1"),
        ("HELLO 3|SUBSCRIBE b|PUBLISH b 1", ":1 | >3 $7 message $1 b $1 1"),
        ("HELLO 3|SUBSCRIBE c|MULTI|UNSUBSCRIBE|PUBLISH c 1|EXEC", "*2 >3 $11 unsubscribe $1 c :0 :0"),
    ] {
        assert_eq!(ask(&mut cluster, node, requests), reply);
    }
}

#[test]
fn a_pause_of_writes_holds_at_all_nodes_what_redis_holds() {
    let (mut cluster, [leader, node, other]) = start();
    let function =
        "#!lua\tname=l\nredis.register_function{function_name='f',callback=function()return(7)end,flags={'no-writes'}}";
    assert_eq!(ask(&mut cluster, node, &format!("FUNCTION LOAD {function}")), "$1 l");
    assert_eq!(ask(&mut cluster, other, "CLIENT PAUSE 100000 WRITE"), "+OK");
    for request in ["SET k v", "PUBLISH c m", "PFCOUNT h", "EVAL return(1) 0"] {
        let client = cluster.connect(leader);
        cluster.send(leader, client, request);
    }
    let script = "#!lua\tflags=no-writes\nreturn(7)";
    let sha = ask(&mut cluster, node, &format!("SCRIPT LOAD {script}")).replace("$40 ", "");
    cluster.pass(20);
    for request in [format!("EVAL {script} 0"), format!("EVALSHA {sha} 0"), "FCALL f 0".to_owned()] {
        assert_eq!(ask(&mut cluster, node, &request), ":7");
    }
    assert_eq!(cluster.take_replies(leader), [""; 0]);
    assert_eq!(ask(&mut cluster, node, "MULTI|CLIENT UNPAUSE|EXEC"), "*1 +OK");
    cluster.pass(20);
    assert_eq!(cluster.take_replies(leader).len(), 4);
}

#[test]
fn expired_keys_are_hidden_during_a_pause_and_removed_after_it() {
    let (mut cluster, [leader, node, _]) = start();
    assert_eq!(ask(&mut cluster, node, "SET k v PX 2000|CLIENT PAUSE 100000 WRITE"), "+OK");
    cluster.pass(3000);
    assert_eq!(ask(&mut cluster, node, "GET k"), "$-1");
    assert!(ask(&mut cluster, leader, "INFO stats").contains("expired_keys:0"));
    assert_eq!(ask(&mut cluster, node, "CLIENT UNPAUSE"), "+OK");
    cluster.pass(300);
    assert!(ask(&mut cluster, leader, "INFO stats").contains("expired_keys:1"));
}

#[test]
fn a_follower_knows_the_replicas_and_the_size_that_the_leader_knows() {
    let (mut cluster, [leader, node, other]) = start();
    assert_eq!(ask(&mut cluster, node, "CONFIG SET maxmemory 1gb|SET k 1|WAIT 2 0"), ":2");
    cluster.pass(50);
    let sizes = [leader, node].map(|node| {
        let info = ask(&mut cluster, node, "INFO memory");
        info.split(' ').find_map(|line| line.strip_prefix("used_memory_dataset:")).unwrap().to_owned()
    });
    assert!(sizes[0] == sizes[1] && sizes[0] != "0", "{sizes:?}");
    cluster.machine(other).away = true;
    assert_eq!(ask(&mut cluster, node, "SET k 2|WAIT 2 200"), ":1");
}
