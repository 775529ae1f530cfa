//! The I/O threads of a leader with several voters answer reads, but only after a quorum has confirmed the leader.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, STEADY};

fn thread_reads(cluster: &Cluster, node: usize) -> u64 {
    cluster.info(node, "everything", "io_threaded_commands_processed").unwrap().parse().unwrap()
}

#[test]
fn io_threads_answer_reads_in_order_and_only_with_a_quorum() {
    let mut cluster = Plan::new("held").in_memory().flags(&STEADY[..4]).flags(&["--io-threads", "2"]).start();
    let leader = cluster.leader();
    let mut client = Client::connect(cluster.address(leader), PATIENCE).unwrap();
    // More reads than a thread holds for one client, and a write right behind held reads.
    for (count, reads) in (1..).zip([1, 10, 2_000, 10, 1]) {
        assert_eq!(client.call(&[b"INCRBY", b"n", b"0"]).unwrap(), Reply::Integer(count - 1));
        client.send("STRLEN n\r\nEXISTS n n\r\n".repeat(reads).as_bytes()).unwrap();
        for _ in 0..reads {
            assert_eq!([(); 2].map(|()| client.receive().unwrap()), [Reply::Integer(1), Reply::Integer(2)]);
        }
        client.send(b"GET n\r\nINCR n\r\nGET n\r\n").unwrap();
        let text = |number: i64| Reply::Bulk(number.to_string().into());
        assert_eq!([(); 3].map(|()| client.receive().unwrap()), [text(count - 1), Reply::Integer(count), text(count)]);
    }
    for attempt in 0.. {
        assert_eq!(client.call(&[b"STRLEN", b"n"]).unwrap(), Reply::Integer(1));
        if thread_reads(&cluster, leader) > 0 {
            break;
        }
        assert!(attempt < 1_000, "no thread has answered a read");
    }

    let (mut socket, mut replies) = (TcpStream::connect(cluster.address(leader)).unwrap(), String::new());
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(b"GET n\r\nSTRLEN n\r\n").unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    socket.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "$1\r\n5\r\n:1\r\n", "a client that has closed its sending side gets its replies");

    cluster.others(leader).into_iter().for_each(|node| cluster.kill(node));
    client.send(b"GET n\r\n").unwrap();
    let reply = client.receive().unwrap();
    assert!(matches!(&reply, Reply::Error(text) if text.starts_with("NOQUORUM")), "{reply:?}");
}
