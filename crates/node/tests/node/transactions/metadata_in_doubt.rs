//! A change of users, settings, functions or indexes has lost its coordinator and one of its ranges. It locks only what it uses or removes.

use super::*;

const LOAD: &str = "#!lua\tname=l\nredis.register_function('f',function()return(1)end)";
const SCRIPT: &str = "EVAL return(redis.call('mset',KEYS[1],1,KEYS[2],1)) 2";

/// Node 3 has all votes for a change, and is lost before any Finish. So is the quorum of one range.
fn with_change_in_doubt(change: &str, silence: fn(&mut Cluster)) -> Cluster {
    let mut cluster = cut_cluster();
    for index in ["kept", "old"] {
        assert_eq!(run(&mut cluster, 1, &format!("FT.CREATE {index} PREFIX 2 d: l: SCHEMA t TAG")), "+OK");
    }
    run(&mut cluster, 1, &format!("FUNCTION LOAD {LOAD}; {SCRIPT} a b; ACL SETUSER app on >secret +@all ~*"));
    assert_nothing_is_left(&mut cluster);
    cluster.withholds = |_, _, method, body| {
        let finishes = |step: &Step| matches!(step.action, Some(Action::Finish(true)));
        method == TRANSACT && Envelope::decode(body).is_ok_and(|envelope| envelope.steps.iter().any(finishes))
    };
    begin(&mut cluster, 3, change);
    cluster.until("it is committed", |cluster| !cluster.withheld.is_empty());
    cluster.machine(3).away = true;
    silence(&mut cluster);
    cluster.pass(1000);
    assert_eq!(records(&cluster, 1), (4, 0), "{change}");
    cluster
}

#[track_caller]
fn assert_is_locked(cluster: &mut Cluster, request: &str) {
    let reply = run(cluster, 2, request);
    assert!(reply.contains("has locked a key"), "{request}: {reply}");
}

#[test]
fn plain_keys_scripts_and_other_indexes_are_served() {
    let changes = [
        "ACL SETUSER other on",
        "CONFIG SET maxmemory 1gb",
        "FT.CREATE new SCHEMA t TAG",
        "FT.CREATE new SKIPINITIALSCAN SCHEMA t TAG",
        "FT.ALTER old SCHEMA ADD u TAG",
        "FT.DROPINDEX old",
    ];
    for change in changes {
        for silence in [silence_range_4, silence_metadata] {
            let cluster = &mut with_change_in_doubt(change, silence);
            for (request, reply) in [
                ("AUTH app secret; SET a 2; GET a", "$1 2"),
                ("MSET a 3 k 3; MGET a k", "*2 $1 3 $1 3"),
                ("WATCH a k; MULTI; INCR a; INCR k; EXEC", "*2 :4 :4"),
                ("RPUSH list x; BLPOP b: list 0", "*2 $4 list $1 x"),
                (&format!("{SCRIPT} a b"), "+OK"),
                (&format!("AUTH app secret; {SCRIPT} a k"), "+OK"),
                ("FCALL f 2 a k", ":1"),
                ("HSET d:1 t x; HSET l:1 t x; FT.SEARCH kept @t:{x} LIMIT 0 0", "*1 :2"),
            ] {
                for node in [1, 2] {
                    assert_eq!(run(cluster, node, request), reply, "{request} beside {change}");
                    run(cluster, node, "MSET a 3 k 3");
                }
            }
        }
    }
}

#[test]
fn a_new_script_runs_and_the_next_change_waits_for_the_outcome() {
    let cluster = &mut with_change_in_doubt("ACL DELUSER app", silence_range_4);
    assert_eq!(run(cluster, 2, "EVAL return(redis.call('incr','c')) 1 c"), ":1");
    assert_eq!(run(cluster, 2, "EVAL return(7) 0; EVAL return(7) 0"), ":7");
    assert!(run(cluster, 2, &format!("EVALSHA {:040} 1 c", 0)).starts_with("-NOSCRIPT"));
    assert_is_locked(cluster, "ACL SETUSER app resetpass");
    heal(cluster);
    cluster.until("it is finished", |cluster| records(cluster, 2).0 == 0);
    assert!(run(cluster, 2, "AUTH app secret").starts_with("-WRONGPASS"));
}

#[test]
fn an_index_in_doubt_gets_the_documents_that_were_written_meanwhile() {
    let cluster = &mut with_change_in_doubt("FT.CREATE new SCHEMA t TAG", silence_range_4);
    assert_eq!(run(cluster, 2, "HSET c t x"), ":1");
    assert_is_locked(cluster, "FT.SEARCH new *");
    heal(cluster);
    cluster.until("it is finished", |cluster| records(cluster, 2).0 == 0);
    assert_eq!(run(cluster, 2, "FT.SEARCH new @t:{x} NOCONTENT"), "*2 :1 $1 c");
}

#[test]
fn removed_code_and_the_own_keys_of_the_change_stay_locked() {
    for (change, requests) in [
        ("FUNCTION DELETE l", ["FCALL f 1 a", "FCALL f 2 a k"]),
        ("SCRIPT FLUSH", [&format!("{SCRIPT} a b"), &format!("{SCRIPT} a k")]),
        ("FT.DROPINDEX old", ["FT.SEARCH old *", "FT.INFO old"]),
        ("MULTI; CONFIG SET maxmemory 1gb; GET k; SET a 2; EXEC", ["GET a", "SET k 1"]),
    ] {
        let cluster = &mut with_change_in_doubt(change, silence_range_4);
        requests.into_iter().for_each(|request| assert_is_locked(cluster, request));
        assert_eq!(run(cluster, 2, "MSET c 1 m 1"), "+OK", "{change}");
    }
}
