//! KV.WATCH over a prefix that spans ranges.

use std::time::Duration;

use super::{Client, Cluster, KEYS, apart, cluster, words};

/// A client that follows `k:`.
struct Reader {
    client: Client,
    cursor: String,
}

impl Reader {
    fn at(node: u64, cluster: &mut Cluster) -> Reader {
        let client = Client::at(node, cluster);
        Reader { client, cursor: words(&client.call(cluster, "KV.WATCH k:"))[0].to_owned() }
    }

    fn line(&self, options: &str) -> String {
        format!("KV.WATCH k: FROM {} {options}", self.cursor)
    }

    /// The changes in a reply, without their versions.
    fn take(&mut self, reply: &str) -> Vec<String> {
        assert!(reply.starts_with("*2 "), "{reply}");
        let words = words(reply);
        self.cursor = words[0].to_owned();
        words[1..].chunks(4).map(|change| change[1..].join(" ").replace("$-1", "").trim().to_owned()).collect()
    }

    fn next(&mut self, cluster: &mut Cluster, count: usize) -> Vec<String> {
        self.take(&self.client.call(cluster, &self.line(&format!("COUNT {count}"))))
    }
}

#[test]
fn each_change_comes_once_and_in_the_order_of_its_connection() {
    let cluster = &mut cluster();
    let ([(_, fast), _], third) = apart(cluster);
    cluster.machine(fast).ahead = Duration::from_millis(900);
    let (mut reader, writer) = (Reader::at(1, cluster), Client::at(third, cluster));
    // One pipeline, which writes each key many times.
    let written: Vec<_> = (0..400).map(|number| format!("set {} {number}", KEYS[number * 3 % 5].0)).collect();
    written.iter().for_each(|line| writer.send(cluster, line));
    writer.send(cluster, "SET other 1");
    cluster.pass(50);
    assert_eq!(cluster.take_replies(third).len(), 401);
    let mut seen = reader.next(cluster, 7);
    reader.client = Client::at(2, cluster);
    seen.extend(reader.next(cluster, 1000));
    assert_eq!(seen, written);
    assert!(reader.next(cluster, 9).is_empty());
}

#[test]
fn a_reply_is_not_cut_between_equal_versions() {
    let cluster = &mut cluster();
    let mut reader = Reader::at(1, cluster);
    cluster.pass(1);
    reader.client.call(cluster, "MSET k:a 1 k:m 2 k:z 3");
    assert_eq!(reader.next(cluster, 1), ["set k:a 1", "set k:m 2", "set k:z 3"]);
}

#[test]
fn a_flush_comes_once_between_the_changes_of_all_ranges() {
    let cluster = &mut cluster();
    let (mut reader, writer) = (Reader::at(1, cluster), Client::at(2, cluster));
    for flush in ["FLUSHDB", "FLUSHALL"] {
        for line in ["SET k:z 1", "SET k:a 2", flush, "SET k:m 3"] {
            writer.call(cluster, line);
        }
        assert_eq!(reader.next(cluster, 9), ["set k:z 1", "set k:a 2", "flush", "set k:m 3"]);
    }
    writer.queue(cluster, &["FLUSHDB", "SET k:a 4"]);
    for line in ["EXEC", "SELECT 1", "SET k:a 5", "FLUSHDB"] {
        writer.call(cluster, line);
    }
    assert_eq!(reader.next(cluster, 9), ["flush", "set k:a 4"]);
}

#[test]
fn a_blocked_reader_is_woken_by_any_range_or_times_out() {
    let cluster = &mut cluster();
    let (mut reader, writer) = (Reader::at(1, cluster), Client::at(2, cluster));
    assert_eq!(reader.client.call(cluster, &reader.line("BLOCK 50")), "*-1");
    for (line, change) in [
        ("SET k:z 1", "set k:z 1"),
        ("FLUSHALL", "flush"),
        ("MSET k:m 2 a 2", "set k:m 2"),
        ("SET k:g 3 PX 99", "set k:g 3"),
    ] {
        reader.client.send(cluster, &reader.line("BLOCK 0"));
        cluster.pass(200);
        assert!(cluster.take_replies(1).is_empty());
        writer.call(cluster, line);
        cluster.pass(2);
        assert_eq!(reader.take(&cluster.take_replies(1).concat()), [change]);
    }
    assert_eq!(reader.take(&reader.client.call(cluster, &reader.line("BLOCK 0"))), ["del k:g"]);
}

#[test]
fn a_reader_waits_for_a_slow_range_and_holds_no_writer_up() {
    let cluster = &mut cluster();
    let ([(slow_key, slow), (key, leader)], third) = apart(cluster);
    let (mut reader, writer) = (Reader::at(third, cluster), Client::at(leader, cluster));
    cluster.delay(slow, third);
    writer.call(cluster, &format!("SET {slow_key} 1"));
    reader.client.send(cluster, &reader.line("COUNT 1"));
    cluster.settle();
    let before = cluster.now.mono;
    writer.call(cluster, &format!("SET {key} 2"));
    assert!(cluster.now.mono.since(before) <= Duration::from_millis(10) && cluster.take_replies(third).is_empty());
    cluster.end_delay();
    cluster.pass(2);
    assert_eq!(reader.take(&cluster.take_replies(third).concat()), [format!("set {slow_key} 1")]);
    cluster.machine(slow).away = true;
    assert_eq!(reader.next(cluster, 9), [format!("set {key} 2")]);
}

#[test]
fn a_cursor_does_not_pass_the_later_changes_of_a_range_whose_clock_is_behind() {
    let cluster = &mut cluster();
    let ([(fast_key, fast), (slow_key, slow)], third) = apart(cluster);
    let mut reader = Reader::at(third, cluster);
    cluster.machine(fast).ahead = Duration::from_millis(900);
    let mut seen = Vec::new();
    for (key, leader) in [(fast_key, fast), (slow_key, slow)] {
        Client::at(leader, cluster).call(cluster, &format!("SET {key} 1"));
        seen.extend(reader.next(cluster, 9));
    }
    cluster.pass(100);
    Client::at(third, cluster).call(cluster, &format!("SET {slow_key} 2"));
    seen.extend(reader.next(cluster, 9));
    seen.sort();
    let mut expected = [format!("set {fast_key} 1"), format!("set {slow_key} 1"), format!("set {slow_key} 2")];
    expected.sort();
    assert_eq!(seen, expected);
}

#[test]
fn a_multi_sees_feed_and_keys_at_one_moment() {
    let cluster = &mut cluster();
    let client = Client::at(1, cluster);
    assert!(client.call(cluster, "KV.WATCH k: FROM 1").starts_with("-GONE"));
    client.call(cluster, "SET k:z 1");
    client.queue(cluster, &["KV.WATCH k:", "KV.RANGE k: k;"]);
    let begun = client.call(cluster, "EXEC");
    assert_eq!(words(&begun)[1..], ["k:z", "1"]);
    client.call(cluster, "SET k:a 2");
    client.queue(cluster, &[&format!("KV.WATCH k: FROM {}", words(&begun)[0]), "GET k:a"]);
    assert_eq!(words(&client.call(cluster, "EXEC"))[2..], ["set", "k:a", "2", "2"]);
}

#[test]
fn old_changes_are_gone_and_a_reader_keeps_its_feed() {
    let cluster = &mut cluster();
    let mut reader = Reader::at(1, cluster);
    let outdated = reader.line("COUNT 1");
    for _ in 0..3 {
        reader.client.call(cluster, "SET k:m 1");
        assert_eq!(reader.next(cluster, 9), ["set k:m 1"]);
        cluster.now.wall_us += 2_400_000_000;
        cluster.pass(1100);
    }
    assert!(reader.client.call(cluster, &outdated).starts_with("-GONE"));
}

#[test]
fn a_transaction_that_its_feeds_make_too_large_for_an_entry_is_in_all_of_them() {
    let cluster = &mut cluster();
    let (client, prefix) = (Client::at(1, cluster), "z".repeat(17));
    let begun = Vec::from_iter((1..=16).map(|length| client.call(cluster, &format!("KV.WATCH {}", &prefix[..length]))));
    assert!(client.call(cluster, &format!("KV.WATCH {prefix}")).starts_with("-ERR 16 watched"));
    let (value, keys) = ("v".repeat(16_000), crate::driver::limits().entry_bytes_max / 16_000 / 16 + 1);
    let pairs: Vec<_> = (0..keys).map(|number| format!("{prefix}{number} {value}")).collect();
    assert_eq!(client.call(cluster, &format!("MSET a 1 {}", pairs.join(" "))), "+OK");
    assert_eq!(client.call(cluster, "DBSIZE"), format!(":{}", keys + 1));
    for (length, begun) in (1..).zip(begun) {
        let from = begun.split(' ').nth(2).unwrap();
        let changes = client.call(cluster, &format!("KV.WATCH {} FROM {from}", &prefix[..length]));
        assert_eq!(changes.matches(" $3 set ").count(), keys, "prefix of {length}");
    }
}
