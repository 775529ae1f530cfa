//! What one client must not do to the others: memory and time that its requests take are bounded.

use bytes::Bytes;

use crate::driver::Driver;

fn long(len: usize) -> Bytes {
    Bytes::from(vec![b'x'; len])
}

#[test]
fn a_subscriber_with_many_patterns_does_not_get_a_large_message_for_each() {
    let mut driver = Driver::new();
    let [listener, modest, sender] = [(); 3].map(|()| driver.connect());
    let patterns: Vec<String> = (0..100).map(|stars| format!("c{}", "*".repeat(stars + 1))).collect();
    driver.settle(listener, &format!("PSUBSCRIBE {}", patterns.join(" ")));
    driver.settle(modest, "SUBSCRIBE ch");
    driver.request_args(sender, vec![Bytes::from("PUBLISH"), Bytes::from("ch"), long(500_000)]);
    driver.end_turn();
    assert_eq!(driver.closed, [listener]);
    assert!(driver.replies(modest).len() > 500_000);
}

#[test]
fn a_transaction_does_not_gather_what_the_node_tells_without_end() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "MULTI");
    (0..100).for_each(|_| _ = driver.settle(client, "COMMAND DOCS"));
    let replies = driver.settle(client, "EXEC");
    let why = "ERR the replies of the transaction about this node are too large together";
    assert_eq!(replies, format!("-EXECABORT Transaction discarded because of: {why}"));
}

#[test]
fn long_patterns_are_refused_wherever_names_are_compared() {
    let mut driver = Driver::new();
    let client = driver.connect();
    let pattern = long(1 << 20);
    for command in [
        "COMMAND LIST FILTERBY PATTERN",
        "PUBSUB CHANNELS",
        "PUBSUB SHARDCHANNELS",
        "CONFIG GET",
        "FUNCTION LIST LIBRARYNAME",
    ] {
        let args = command.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
        driver.request_args(client, args.chain([pattern.clone()]).collect());
        driver.end_turn();
        assert_eq!(driver.replies(client), "-ERR the pattern is too long", "{command}");
    }
}

#[test]
fn error_codes_of_scripts_neither_fill_memory_nor_forge_lines() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "EVAL return{err='A:count=5,errorstat_X'..('x'):rep(1000000)} 0");
    let stats = driver.settle(client, "INFO errorstats");
    assert!(stats.contains("errorstat_A?count?5?errorstat_Xxxx") && stats.len() < 300, "{stats}");
}

#[test]
fn invalidations_for_a_blocked_client_become_one_when_they_are_too_many() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(client, "HELLO 3");
    driver.settle(client, "CLIENT TRACKING ON BCAST");
    driver.request(client, "XREAD BLOCK 5000 STREAMS s $");
    driver.end_turn();
    let name = "k".repeat(1_000);
    for number in 0..1_500 {
        assert_eq!(driver.settle(other, &format!("SET {name}{number} 1")), "+OK");
    }
    assert!(!driver.replies(client).is_empty(), "it is told at once, and again behind the reply");
    driver.pass(6_000);
    let told = driver.replies(client);
    assert!(told.contains(">2 $10 invalidate _") && told.len() < 2 << 20, "{} bytes", told.len());
}

#[test]
fn prefixes_within_prefixes_are_watched_up_to_a_depth() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for len in 1..=16 {
        assert!(driver.settle(client, &format!("KV.WATCH {}", "a".repeat(len))).starts_with("*2 "));
    }
    assert!(driver.settle(client, &format!("KV.WATCH {}", "a".repeat(17))).starts_with("-ERR 16 watched prefixes"));
    assert!(driver.settle(client, "KV.WATCH ab").starts_with("*2 "), "it is beside them");
}
