//! Reads on I/O threads: what they answer, and what must go to the loop.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_node::{NodeLimits, Now, Permit, SessionId, ThreadReader};
use dstore_storage::MemoryEngine;

use crate::driver::{Driver, limits, text_of};

type Reader = ThreadReader<Arc<MemoryEngine>>;

fn node() -> (Driver, Reader, SessionId) {
    let mut driver = Driver::with_limits(NodeLimits { write_buffer_records_max: 1000, ..limits() });
    let (reader, session) = (driver.node.add_thread(), driver.connect());
    assert_eq!(driver.run(session, "MSET a 1 b 1"), "+OK");
    (driver, reader, session)
}

fn permit_of(driver: &mut Driver, session: SessionId) -> Option<Permit> {
    driver.node.review_permits();
    driver.node.permit(session)
}

fn read(reader: &mut Reader, now: Now, permit: &mut Permit, line: &str) -> Option<String> {
    let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    reader.read(now, permit, args).ok().map(|(reply, _)| text_of(&reply, permit.version()))
}

#[test]
fn a_thread_answers_as_the_loop_does() {
    let (mut driver, mut reader, session) = node();
    for line in ["HELLO 3", "SELECT 2", "SET a text PX 9000", "HSET h f v", "SADD s m", "ZADD z 1.5 m", "RPUSH l x y"] {
        driver.run(session, line);
    }
    for line in ["GET a", "GET b", "MGET a b h", "PTTL a", "HGETALL h", "SMEMBERS s", "ZSCORE z m", "LRANGE l 0 -1"] {
        let expected = driver.run(session, line);
        let mut permit = permit_of(&mut driver, session).unwrap();
        assert_eq!(read(&mut reader, driver.now, &mut permit, line), Some(expected), "{line}");
    }
    let mut permit = permit_of(&mut driver, session).unwrap();
    for line in ["GET cold", "GET h", "HGET a f", "GET", "SET a 1", "SCAN 0", "SRANDMEMBER s", "PING"] {
        assert_eq!(read(&mut reader, driver.now, &mut permit, line), None, "{line}");
    }
    let other = driver.connect();
    let info = driver.run(other, "INFO everything");
    for line in
        ["io_threaded_commands_processed:8 ", "cmdstat_get:calls=4,", "keyspace_misses:6 ", ",hits=14,misses=6,"]
    {
        assert!(info.contains(line), "{line}: {info}");
    }
}

#[test]
fn a_read_with_an_event_goes_to_the_loop() {
    let (mut driver, mut reader, session) = node();
    for (events, expected) in [("KA", Some("$-1")), ("Km", None)] {
        driver.settle(session, &format!("CONFIG SET notify-keyspace-events {events}"));
        driver.run(session, "GET missing");
        let mut permit = permit_of(&mut driver, session).unwrap();
        assert_eq!(read(&mut reader, driver.now, &mut permit, "GET missing").as_deref(), expected);
        assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a").as_deref(), Some("$1 1"));
    }
}

#[test]
fn time_that_the_loop_has_not_seen_sends_a_read_to_it() {
    let (mut driver, mut reader, session) = node();
    driver.run(session, "SET short 1 PX 20");
    let (mut permit, now) = (permit_of(&mut driver, session).unwrap(), driver.now);
    let later = |ms: u64| Now { wall_us: now.wall_us + 1000 * ms, mono: now.mono + Duration::from_millis(ms) };
    assert!(read(&mut reader, later(10), &mut permit, "MGET short").is_some());
    assert!(read(&mut reader, later(30), &mut permit, "GET a").is_some());
    let paused = Now { mono: now.mono, ..later(30) };
    for (now, line) in [(later(30), "GET short"), (later(30), "MGET short"), (later(5000), "GET a"), (paused, "GET a")]
    {
        assert_eq!(read(&mut reader, now, &mut permit, line), None, "{line} at {now:?}");
    }
}

#[test]
fn only_an_ordinary_session_gets_a_permit() {
    for line in [
        "MULTI",
        "SUBSCRIBE c",
        "CLIENT TRACKING ON",
        "CLIENT REPLY OFF",
        "CLIENT REPLY SKIP",
        "SET a 2",
        "BLPOP l 0",
        "QUIT",
    ] {
        let (mut driver, _, session) = node();
        driver.call(session, line);
        assert!(permit_of(&mut driver, session).is_none(), "{line}");
    }
}

#[test]
fn what_another_client_changes_is_in_force_before_its_reply() {
    for line in [
        "ACL SETUSER default -get",
        "ACL SETUSER default resetkeys ~b",
        "CLIENT KILL USER default",
        "CLIENT PAUSE 1000",
        "MONITOR",
        "CONFIG SET slowlog-log-slower-than 0",
    ] {
        let (mut driver, mut reader, session) = node();
        let (mut old, other) = (permit_of(&mut driver, session).unwrap(), driver.connect());
        assert!(read(&mut reader, driver.now, &mut old, "GET a").is_some());
        driver.run(other, line);
        for mut permit in permit_of(&mut driver, session).into_iter().chain([old]) {
            assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a"), None, "{line}");
        }
    }
}

#[test]
fn a_client_that_only_reads_is_not_idle() {
    let (mut driver, mut reader, session) = node();
    driver.run(session, "CONFIG SET timeout 1");
    driver.run(session, "GET a");
    let (mut permit, other) = (permit_of(&mut driver, session).unwrap(), driver.connect());
    for _ in 0..40 {
        driver.pass(100);
        driver.read_all();
        assert!(read(&mut reader, driver.now, &mut permit, "STRLEN a").is_some());
        assert!(driver.run(other, "CLIENT LIST").contains("cmd=strlen"));
    }
    assert_eq!(driver.closed, []);
}

/// `loom` tries every order of a thread's reads and the loop's changes of what they share. It does not look into the lock and the
/// pointers themselves, which are those of `crossbeam-utils` and `arc-swap`.
#[cfg(feature = "marks")]
mod every_order {
    use std::collections::BTreeSet;
    use std::sync::Mutex;
    use std::sync::atomic::Ordering::SeqCst;

    use dstore_node::preemption;
    use loom::sync::atomic::AtomicUsize;

    use super::*;

    /// Each gives both keys the next number. After the last, nothing may be read.
    const CHANGES: [&[&str]; 3] =
        [&["MULTI", "INCR a", "INCR b", "EXEC"], &["MSET a 3 b 3"], &["ACL SETUSER default -mget"]];

    fn spawn(work: impl FnOnce() + Send + 'static) -> loom::thread::JoinHandle<()> {
        loom::thread::Builder::new().stack_size(1 << 18).spawn(work).unwrap()
    }

    /// All answers of the thread, each with the number of changes that were confirmed before it.
    fn answers() -> Vec<(usize, String)> {
        let all = Arc::new(Mutex::new(BTreeSet::new()));
        let found = all.clone();
        loom::model(move || {
            let found = found.clone();
            spawn(move || run(found)).join().unwrap();
        });
        all.lock().unwrap().iter().cloned().collect()
    }

    fn run(found: Arc<Mutex<BTreeSet<(usize, String)>>>) {
        let (mut driver, mut reader, session) = node();
        driver.run(session, "MGET a b");
        let (mut permit, now, writer) = (permit_of(&mut driver, session).unwrap(), driver.now, driver.connect());
        // Each access is a point at which `loom` may switch.
        let confirmed = Arc::new(AtomicUsize::new(0));
        let (seen, switch) = (confirmed.clone(), confirmed.clone());
        let thread = spawn(move || {
            let before = seen.fetch_add(0, SeqCst);
            let answer = read(&mut reader, now, &mut permit, "MGET a b");
            found.lock().unwrap().extend(answer.map(|text| (before, text.replace("*2", "").replace(" $1 ", ""))));
        });
        let change = |lines: &[&str]| {
            lines.iter().for_each(|line| drop(driver.run(writer, line)));
            driver.node.review_permits();
            confirmed.fetch_add(1, SeqCst);
        };
        preemption::interleave(move || _ = switch.fetch_add(0, SeqCst), || CHANGES.into_iter().for_each(change));
        thread.join().unwrap();
    }

    #[test]
    fn a_thread_reads_whole_and_current_states() {
        let allowed = [(0, "11"), (0, "22"), (1, "22"), (1, "33"), (2, "33")];
        assert_eq!(answers(), allowed.map(|(confirmed, values)| (confirmed, values.to_owned())));
    }
}

#[test]
fn a_thread_reads_nothing_in_a_forbidden_database() {
    let (mut driver, mut reader, session) = node();
    assert_eq!(driver.settle(session, "ACL SETUSER default db=1"), "+OK");
    let mut permit = permit_of(&mut driver, session).unwrap();
    assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a"), None);
    for line in ["SELECT 1", "SET a 2", "GET a"] {
        driver.run(session, line);
    }
    let mut permit = permit_of(&mut driver, session).unwrap();
    assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a").as_deref(), Some("$1 2"));
}

#[test]
fn reads_go_to_the_loop_while_hot_keys_are_tracked() {
    let (mut driver, mut reader, session) = node();
    let (mut permit, other) = (permit_of(&mut driver, session).unwrap(), driver.connect());
    assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a").as_deref(), Some("$1 1"));
    assert_eq!(driver.settle(other, "HOTKEYS START METRICS 1 NET"), "+OK");
    assert!(permit_of(&mut driver, session).is_none());
    assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a"), None);
    assert_eq!(driver.settle(other, "HOTKEYS STOP"), "+OK");
    assert!(permit_of(&mut driver, session).is_some());
}

#[test]
fn a_range_with_newer_users_serves_no_read_before_the_permits_are_reviewed() {
    let (mut driver, mut reader, session) = node();
    let (mut permit, chief) = (permit_of(&mut driver, session).unwrap(), driver.connect());
    assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a").as_deref(), Some("$1 1"));
    assert_eq!(driver.settle(chief, "ACL SETUSER default -get"), "+OK");
    assert_eq!(read(&mut reader, driver.now, &mut permit, "GET a"), None);
}
