//! Clients that wait until a key holds something.

use crate::driver::cluster::Cluster;
use crate::driver::{Driver, limits};
use dstore_node::{NodeLimits, SessionId, USER_RANGE};

fn waiting(driver: &mut Driver, line: &str) -> SessionId {
    let client = driver.connect();
    assert_eq!(driver.settle(client, line), "", "{line}");
    client
}

#[test]
fn clients_get_what_comes_in_the_order_in_which_they_came() {
    let mut driver = Driver::new();
    let clients: Vec<SessionId> =
        ["BLPOP a q 0", "BRPOP q 0", "BLMPOP 0 1 q LEFT COUNT 2", "BLMOVE q other LEFT RIGHT 0"]
            .map(|line| waiting(&mut driver, line))
            .into();
    let of_other = waiting(&mut driver, "BLPOP other 0");
    let pusher = driver.connect();
    assert_eq!(driver.settle(pusher, "RPUSH q 1 2 3 4 5"), ":5", "the list was as long before anybody took from it");
    let replies = clients.into_iter().map(|client| driver.replies(client));
    let expected = ["*2 $1 q $1 1", "*2 $1 q $1 5", "*2 $1 q *2 $1 2 $1 3", "$1 4"];
    assert_eq!(replies.collect::<Vec<_>>(), expected);
    assert_eq!(driver.replies(of_other), "*2 $5 other $1 4", "what one was given fills what another waits for");
    assert_eq!(driver.settle(pusher, "EXISTS q other"), ":0");
    let scored = waiting(&mut driver, "BZPOPMAX z 0");
    driver.settle(pusher, "ZADD z 1 low 2 high");
    assert_eq!(driver.replies(scored), "*3 $1 z $4 high $1 2");
}

#[test]
fn what_is_there_is_taken_at_once_and_in_a_transaction_nobody_waits() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "RPUSH q 1 2");
    assert_eq!(driver.settle(client, "BLPOP none q 1"), "*2 $1 q $1 1");
    for line in ["MULTI", "BLPOP none 0", "BRPOPLPUSH none q 0", "BLPOP q 0"] {
        driver.settle(client, line);
    }
    assert_eq!(driver.settle(client, "EXEC"), "*3 *-1 $-1 *2 $1 q $1 2");
    assert_eq!(driver.settle(client, "BLPOP q -1"), "-ERR timeout is negative");
    assert_eq!(driver.settle(client, "BLPOP q x"), "-ERR timeout is not a float or out of range");
    driver.settle(client, "SET string 1");
    assert!(driver.settle(client, "BLPOP string 0").starts_with("-WRONGTYPE"));
}

#[test]
fn a_client_waits_as_long_as_it_has_said_and_its_other_requests_behind_it() {
    let mut driver = Driver::new();
    let client = waiting(&mut driver, "BLPOP q 0.5");
    driver.request(client, "PING");
    driver.request(client, "SET k v");
    driver.pass(300);
    assert_eq!(driver.replies(client), "");
    driver.pass(300);
    driver.sync_all();
    assert_eq!(driver.replies(client), "*-1 | +PONG | +OK");
}

#[test]
fn a_pipeline_of_blocking_pops_takes_one_log_entry_while_there_are_elements() {
    let mut driver = Driver::new();
    let (client, other) = (driver.connect(), driver.connect());
    driver.settle(other, "RPUSH q 1");
    for line in ["BLPOP q 0", "RPUSH q 2 3", "BLMOVE q to LEFT LEFT 0", "BRPOP q 0", "BLPOP q 0", "SET after 1"] {
        driver.request(client, line);
    }
    driver.end_turn();
    assert_eq!(driver.submitted.len(), 1);
    driver.sync_one();
    assert_eq!(driver.replies(client), "*2 $1 q $1 1 | :2 | $1 2 | *2 $1 q $1 3");
    assert_eq!(driver.settle(other, "EXISTS after"), ":0", "the fourth pop waits, and the SET behind it");
    assert_eq!(driver.settle(other, "RPUSH q 4"), ":1");
    assert_eq!(driver.replies(client), "*2 $1 q $1 4 | +OK");
}

#[test]
fn commands_behind_a_waiting_pop_get_the_rights_and_the_pause_of_their_own_time() {
    let mut driver = Driver::new();
    let (client, admin) = (driver.connect(), driver.connect());
    assert_eq!(driver.run(admin, "ACL SETUSER worker on nopass ~* +@all"), "+OK");
    assert_eq!(driver.run(client, "AUTH worker any"), "+OK");
    for line in ["BLPOP q 0.5", "SET a 1", "DEL a", "BLPOP q 0.5", "SET b 1"] {
        driver.request(client, line);
    }
    driver.end_turn();
    assert_eq!(driver.run(admin, "ACL SETUSER worker -del"), "+OK");
    driver.pass(600);
    driver.sync_all();
    let replies = driver.replies(client);
    assert!(replies.starts_with("*-1 | +OK | -NOPERM"), "{replies}");

    assert_eq!(driver.run(admin, "CLIENT PAUSE 2000 WRITE"), "+OK");
    driver.pass(600);
    driver.sync_all();
    assert_eq!([driver.replies(client), driver.run(admin, "EXISTS a b")], ["*-1", ":1"]);
    assert_eq!(driver.run(admin, "CLIENT UNPAUSE"), "+OK");
    driver.pass(100);
    driver.sync_all();
    assert_eq!(driver.replies(client), "+OK");
}

#[test]
fn the_timeout_of_a_pipelined_pop_begins_when_it_is_the_next_command() {
    let mut driver = Driver::new();
    let client = driver.connect();
    (0..2).for_each(|_| driver.request(client, "BLPOP q 0.5"));
    driver.end_turn();
    for (ms, expected) in [(400, ""), (200, "*-1"), (400, ""), (200, "*-1")] {
        driver.pass(ms);
        driver.sync_all();
        assert_eq!(driver.replies(client), expected);
    }
}

#[test]
fn whoever_waits_is_listed_as_blocked_and_its_command_is_not_slow() {
    let mut driver = Driver::new();
    let (client, other) = (waiting(&mut driver, "BLPOP q 0"), driver.connect());
    let listed = driver.settle(other, &format!("CLIENT LIST ID {}", client.client()));
    assert!(listed.contains(" flags=b "), "{listed}");
    driver.pass(1000);
    driver.settle(other, "RPUSH q 1");
    assert_eq!(driver.replies(client), "*2 $1 q $1 1");
    assert_eq!(driver.settle(other, "SLOWLOG GET"), "*0");
    assert_eq!(driver.settle(other, "LATENCY HISTOGRAM blpop"), "*0");
}

#[test]
fn each_of_several_waits_has_its_whole_time() {
    let mut driver = Driver::new();
    let client = waiting(&mut driver, "BLPOP a 1");
    driver.request(client, "BLPOP b 1");
    for (ms, expected) in [(1000, "*-1"), (999, ""), (1, "*-1")] {
        driver.pass(ms);
        driver.sync_all();
        assert_eq!(driver.replies(client), expected);
    }
}

#[test]
fn nothing_is_taken_for_one_who_is_gone_or_was_woken() {
    let mut driver = Driver::new();
    let [gone, told, woken] = [(); 3].map(|()| waiting(&mut driver, "BLPOP q 0"));
    let other = driver.connect();
    driver.node.disconnect(gone);
    assert_eq!(driver.settle(other, &format!("CLIENT UNBLOCK {}", told.client())), ":1");
    assert_eq!(driver.settle(other, &format!("CLIENT UNBLOCK {} ERROR", woken.client())), ":1");
    assert_eq!(driver.replies(told), "*-1");
    assert!(driver.replies(woken).starts_with("-UNBLOCKED"));
    assert_eq!(driver.settle(other, &format!("CLIENT UNBLOCK {}", told.client())), ":0");
    assert_eq!(driver.settle(other, "RPUSH q 1"), ":1");
    assert_eq!(driver.settle(other, "LRANGE q 0 -1"), "*1 $1 1");
}

#[test]
fn nothing_is_taken_for_one_who_hung_up_before_it_began_to_wait() {
    let mut driver = Driver::new();
    let [at_once, behind, patient, other] = [(); 4].map(|()| driver.connect());
    driver.request(at_once, "BLPOP q 0");
    driver.node.end_of_input(at_once);
    driver.request(behind, "SET k v");
    driver.request(behind, "BLPOP q 0");
    driver.end_turn();
    driver.node.end_of_input(behind);
    // This one can still read.
    driver.request(patient, "BLPOP q 0");
    driver.request(patient, "QUIT");
    driver.end_turn();
    driver.sync_all();
    assert_eq!(driver.closed, [at_once, behind]);
    assert_eq!(driver.replies(behind), "+OK");
    driver.closed.drain(..).for_each(|session| driver.node.disconnect(session));
    assert_eq!(driver.settle(other, "RPUSH q 1 2"), ":2");
    assert_eq!(driver.replies(patient), "*2 $1 q $1 1 | +OK");
    assert_eq!(driver.settle(other, "LRANGE q 0 -1"), "*1 $1 2");
}

#[test]
fn nothing_is_taken_for_one_who_hangs_up_just_before_a_push() {
    let mut driver = Driver::new();
    let clients = [(); 3].map(|()| waiting(&mut driver, "BLPOP q 0"));
    let other = driver.connect();
    // All in one turn of the loop.
    clients.iter().for_each(|client| driver.node.end_of_input(*client));
    assert_eq!(driver.settle(other, "RPUSH q 1 2 3"), ":3");
    assert_eq!(driver.closed, clients);
    assert_eq!(driver.settle(other, "LLEN q"), ":3");
}

#[test]
fn clients_that_look_in_vain_look_once_and_not_all_in_one_turn() {
    // A turn has time for about twenty looks at fifty streams.
    let mut driver = Driver::with_limits(NodeLimits { portion_bytes_max: 160_000, ..limits() });
    let streams: Vec<String> = (0..50).map(|number| format!("s{number}")).collect();
    let read = format!("XREAD BLOCK 0 STREAMS {}{}", streams.join(" "), " 9999999999999-0".repeat(50));
    for _ in 0..50 {
        waiting(&mut driver, &read);
    }
    let writer = driver.connect();
    driver.request(writer, "MULTI");
    streams.iter().for_each(|stream| driver.request(writer, &format!("XADD {stream} * f v")));
    driver.request(writer, "EXEC");
    let turns = (1..1000).find(|_| {
        driver.end_turn();
        !driver.node.poll_timeout(driver.now).is_zero()
    });
    assert!(turns.is_some_and(|turns| (2..10).contains(&turns)), "{turns:?} turns");
}

#[test]
fn when_everything_is_deleted_those_who_wait_for_a_group_are_told() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "XGROUP CREATE s g $ MKSTREAM");
    let [of_group, of_list] =
        ["XREADGROUP GROUP g me BLOCK 0 STREAMS s >", "BLPOP p q 0"].map(|line| waiting(&mut driver, line));
    assert_eq!(driver.settle(client, "FLUSHALL"), "+OK");
    assert!(driver.replies(of_group).starts_with("-NOGROUP"));
    assert_eq!(driver.replies(of_list), "");
    driver.settle(client, "RPUSH q 1");
    assert_eq!(driver.replies(of_list), "*2 $1 q $1 1");
}

#[test]
fn whoever_waits_keeps_his_place_when_another_node_leads() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|id| *id != leader).collect();
    for node in [others[0], others[1], others[0]] {
        let client = cluster.connect(node);
        cluster.send(node, client, "BLPOP q 0");
        cluster.pass(20);
    }
    cluster.machine(leader).away = true;
    cluster.until("another leads", |cluster| cluster.leader(USER_RANGE).is_some_and(|now| now != leader));
    cluster.pass(100);
    let mut found = Vec::new();
    for element in 1..=3 {
        let client = cluster.connect(others[1]);
        let replies = cluster.request(others[1], client, &format!("RPUSH q {element}"));
        assert!(replies.ends_with(":1"), "{replies}");
        found.extend(replies.split(" | ").filter(|reply| *reply != ":1").map(|reply| (others[1], reply.to_owned())));
        cluster.pass(20);
        found.extend(
            others.iter().flat_map(|node| cluster.take_replies(*node).into_iter().map(move |reply| (*node, reply))),
        );
    }
    let expected = [(others[0], 1), (others[1], 2), (others[0], 3)];
    assert_eq!(found, expected.map(|(node, element)| (node, format!("*2 $1 q $1 {element}"))));
}

#[test]
fn a_consumer_whose_stream_expires_gets_an_error() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "XGROUP CREATE x g $ MKSTREAM");
    driver.settle(client, "PEXPIRE x 50");
    let consumer = waiting(&mut driver, "XREADGROUP GROUP g c BLOCK 0 STREAMS x >");
    let reader = waiting(&mut driver, "XREAD BLOCK 0 STREAMS x +");
    driver.pass(200);
    driver.sync_all();
    assert!(driver.replies(consumer).starts_with("-NOGROUP"));
    driver.settle(client, "XADD x 1 f v");
    assert_eq!(driver.replies(reader), "*1 *2 $1 x *1 *2 $3 1-0 *2 $1 f $1 v");
}

#[test]
fn a_blocked_claim_gets_what_becomes_idle_or_is_released() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for line in ["XADD x 1 f v", "XGROUP CREATE x g 0", "XREADGROUP GROUP g c STREAMS x >"] {
        driver.settle(client, line);
    }
    let [first, second] = [(); 2].map(|()| waiting(&mut driver, "XREADGROUP GROUP g d BLOCK 0 CLAIM 300 STREAMS x >"));
    for expected in ["", "", "*1 *2 $1 x *1 *4 $3 1-0 *2 $1 f $1 v :300 :1"] {
        driver.pass(100);
        driver.sync_all();
        assert_eq!([driver.replies(first), driver.replies(second)], [expected, ""]);
    }
    driver.settle(client, "XNACK x g FAIL IDS 1 1");
    assert!(driver.replies(second).ends_with(" :2"));
}

#[test]
fn a_pause_holds_the_command_behind_a_pop_that_is_sent_again_after_a_long_wait() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let node = [1, 2, 3].into_iter().find(|id| *id != leader).unwrap();
    let (client, admin, pusher) = (cluster.connect(node), cluster.connect(node), cluster.connect(leader));
    ["BLPOP q 0", "SET after 1"].into_iter().for_each(|line| cluster.send(node, client, line));
    cluster.pass(1_000);
    cluster.machine(node).away = true;
    cluster.break_calls(node);
    assert_eq!(cluster.request(leader, pusher, "RPUSH q 1"), ":1");
    cluster.send(node, admin, "CLIENT PAUSE 100000 WRITE");
    cluster.back(node);
    cluster.pass(200);
    let replies = cluster.take_replies(node);
    assert!(replies.len() == 2 && replies.contains(&"*2 $1 q $1 1".to_owned()), "{replies:?}");
    assert_eq!(cluster.request(leader, pusher, "EXISTS after"), ":0");
}
