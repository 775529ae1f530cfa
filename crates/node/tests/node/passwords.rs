//! Clients that guess the password are made to wait, and those with the right one from elsewhere are not.

use crate::driver::Driver;
use dstore_node::SessionId;

const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

/// A node whose clients have to say `secret`.
fn guarded() -> Driver {
    let mut driver = Driver::new();
    let client = driver.connect_from("10.0.0.9:1");
    assert_eq!(driver.settle(client, "CONFIG SET requirepass secret"), "+OK");
    driver
}

/// Lets time pass until the session is answered. How long that took.
fn wait_for_reply(driver: &mut Driver, session: SessionId) -> (u64, String) {
    for waited in 0..2_000 {
        let replies = driver.replies(session);
        if !replies.is_empty() {
            return (waited, replies);
        }
        driver.pass(1);
    }
    panic!("no reply within two seconds");
}

#[test]
fn wrong_passwords_are_answered_later_and_later_and_what_follows_waits_too() {
    let mut driver = guarded();
    let thief = driver.connect_from("10.0.0.1:1");
    assert_eq!(driver.settle(thief, "AUTH a"), WRONG);
    let mut waits = Vec::new();
    for command in ["AUTH b", "AUTH default c", "HELLO 3 AUTH default d", "AUTH e"] {
        assert_eq!(driver.settle(thief, command), "", "{command} is not answered yet");
        assert_eq!(driver.settle(thief, "PING"), "", "nor what follows");
        let (waited, replies) = wait_for_reply(&mut driver, thief);
        assert_eq!(replies, format!("{WRONG} | -NOAUTH Authentication required."));
        waits.push(waited);
    }
    assert_eq!(waits, [8, 16, 32, 64]);
}

#[test]
fn a_pipeline_of_guesses_is_taken_one_by_one() {
    let mut driver = guarded();
    let thief = driver.connect_from("10.0.0.1:1");
    (0..1000).for_each(|guess| driver.request(thief, &format!("AUTH {guess}")));
    driver.end_turn();
    assert_eq!(driver.events, ["pause"], "nothing more is read");
    driver.pass(60_000);
    let answered = |driver: &mut Driver| driver.replies(thief).matches("WRONGPASS").count();
    assert_eq!(answered(&mut driver), 2, "one at once, and one after its pause, however late the node looks");
    for _ in 0..60 {
        driver.pass(1000);
    }
    assert_eq!(answered(&mut driver), 60);
}

#[test]
fn the_right_password_waits_only_where_wrong_ones_came_from() {
    let mut driver = guarded();
    let thief = driver.connect_from("10.0.0.1:1");
    for _ in 0..5 {
        driver.request(thief, "AUTH wrong");
        wait_for_reply(&mut driver, thief);
    }
    let elsewhere = driver.connect_from("10.0.0.2:1");
    assert_eq!(driver.settle(elsewhere, "AUTH secret"), "+OK");
    let beside = driver.connect_from("10.0.0.1:2");
    assert_eq!(driver.settle(beside, "AUTH secret"), "", "else silence would tell which password is wrong");
    let (waited, reply) = wait_for_reply(&mut driver, beside);
    assert_eq!((waited, reply.as_str()), (128, "+OK"));
    assert_eq!(driver.settle(beside, "PING"), "+PONG");
}

#[test]
fn a_node_whose_password_is_removed_admits_only_local_clients() {
    let mut driver = Driver::new();
    let client = driver.connect();
    let empty = || ["CONFIG", "SET", "requirepass", ""].map(|word| bytes::Bytes::from_static(word.as_bytes())).to_vec();
    driver.request_args(client, empty());
    assert_eq!(driver.replies(client), "+OK", "there is none, and none is wanted");
    assert_eq!(driver.settle(client, "CONFIG SET requirepass secret"), "+OK");
    let early = driver.connect_from("10.0.0.1:1");
    assert_eq!(driver.settle(client, "CONFIG SET requirepass "), "+OK");
    assert_eq!(driver.closed, [early], "it has never given the password");
    assert_eq!(driver.settle(client, "GET k"), "$-1");
    let mut driver = driver.lose_power(1);
    let local = driver.connect_from("[::ffff:127.0.0.1]:1");
    assert_eq!(driver.settle(local, "GET k"), "$-1");
    let remote = driver.connect_from("10.0.0.1:2");
    assert!(driver.settle(remote, "GET k").starts_with("-DENIED") && driver.closed == [remote]);
    assert_eq!(driver.settle(local, "CONFIG SET protected-mode no"), "+OK");
    let remote = driver.connect_from("10.0.0.1:3");
    assert_eq!(driver.settle(remote, "GET k"), "$-1");
}
