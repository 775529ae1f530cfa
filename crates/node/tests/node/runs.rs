//! Runs: the commands of a pipeline pass the gateway together, and have the same effects as one by one.

use bytes::Bytes;
use dstore_node::{PlainCommand, SessionId};

use crate::driver::Driver;

fn plain(lines: &str) -> Vec<PlainCommand> {
    let args = |line: &str| line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    lines.split("; ").map(|line| PlainCommand::resolve(args(line)).unwrap()).collect()
}

/// The replies to a run.
fn run(driver: &mut Driver, session: SessionId, commands: Vec<PlainCommand>) -> String {
    driver.node.handle_run(driver.now, session, commands).unwrap();
    driver.end_turn();
    driver.sync_all();
    driver.replies(session)
}

#[test]
fn each_command_of_a_run_is_counted_and_logged() {
    let mut driver = Driver::new();
    let client = driver.connect();
    assert_eq!(driver.settle(client, "CONFIG SET slowlog-log-slower-than 0"), "+OK");
    driver.settle(client, "SLOWLOG RESET");
    let replies = run(&mut driver, client, plain("SET a x; SET b 1; INCR a; INCR b; INCR b; GET a; GET c"));
    assert_eq!(replies, "+OK | +OK | -ERR value is not an integer or out of range | :2 | :3 | $1 x | $-1");
    assert_eq!(driver.settle(client, "SLOWLOG LEN"), ":8");
    let info = driver.settle(client, "INFO everything");
    let incr = info.split(' ').find(|line| line.starts_with("cmdstat_incr:")).unwrap();
    assert!(incr.contains(":calls=3,") && incr.ends_with("failed_calls=1"), "{incr}");
    for line in ["cmdstat_set:calls=2,", "errorstat_ERR:count=1 ", "keyspace_hits:1 ", "keyspace_misses:1 "] {
        assert!(info.contains(line), "{line} is not in {info}");
    }
}

#[test]
fn a_run_needs_the_rights_of_the_moment_at_which_it_starts() {
    let mut driver = Driver::new();
    let (chief, ann) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(chief, "ACL SETUSER ann on >pw ~* +@all"), "+OK");
    assert_eq!(driver.settle(ann, "AUTH ann pw"), "+OK");
    assert_eq!(run(&mut driver, ann, plain("SET b 1")), "+OK");
    let waiting = plain("SET b 2; SET a 2; SET b 3; GET a");
    assert_eq!(driver.settle(chief, "ACL SETUSER ann resetkeys ~a"), "+OK");
    let replies = run(&mut driver, ann, waiting);
    let codes = Vec::from_iter(replies.split(" | ").map(|reply| reply.split(' ').next().unwrap()));
    assert_eq!(codes, ["-NOPERM", "+OK", "-NOPERM", "$1"]);
    assert_eq!(driver.settle(chief, "GET b"), "$1 1");
}

#[test]
fn a_run_follows_the_state_of_its_session() {
    let mut driver = Driver::new();
    let (client, monitor) = (driver.connect(), driver.connect());
    driver.settle(client, "MULTI");
    assert_eq!(run(&mut driver, client, plain("INCR a; INCR a")), "+QUEUED | +QUEUED");
    assert_eq!(driver.settle(client, "EXEC"), "*2 :1 :2");
    driver.request(client, "CLIENT REPLY SKIP");
    assert_eq!(run(&mut driver, client, plain("INCR a; INCR a")), ":4");
    // The protocol and the database change between two commands of one sub-batch.
    ["GET b", "HELLO 3", "SELECT 1"].into_iter().for_each(|line| driver.request(client, line));
    let replies = run(&mut driver, client, plain("GET a"));
    assert!(replies.starts_with("$-1 | %") && replies.ends_with(" | +OK | _"), "{replies}");
    driver.settle(monitor, "MONITOR");
    assert_eq!(run(&mut driver, client, plain("INCR a; INCR a")), ":1 | :2");
    assert_eq!(driver.replies(monitor).matches("\"INCR\" \"a\"").count(), 2);
}

#[test]
fn a_run_waits_during_a_pause() {
    let mut driver = Driver::new();
    let (client, operator) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(operator, "CLIENT PAUSE 100 WRITE"), "+OK");
    assert_eq!(run(&mut driver, client, plain("GET a; INCR a; GET a")), "$-1");
    driver.pass(101);
    driver.sync_all();
    assert_eq!(driver.replies(client), ":1 | $1 1");
}
