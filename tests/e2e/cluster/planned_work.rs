//! Planned work doubles no write of a Sentinel client. `make test-libraries` shows the same with real libraries.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU16};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dstore_testkit::client::{Client, Reply, read_reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, STEADY};
use dstore_testkit::spread::administer;

/// A client that acts like go-redis: it closes its connection at `+switch-master`, and sends the unanswered INCR again.
#[derive(Default)]
struct Counter {
    connection: Mutex<Option<TcpStream>>,
    /// The port of that connection.
    port: AtomicU16,
    replies: AtomicI64,
    /// By how much the last reply was above the number of replies.
    doubled: AtomicI64,
}

impl Counter {
    /// Starts threads that count until the result is dropped.
    fn start(nodes: Vec<SocketAddr>) -> Arc<Counter> {
        let counter = Arc::new(Counter::default());
        for node in nodes.clone() {
            repeat(&counter, move |counter| listen(counter, node));
        }
        repeat(&counter, move |counter| count(counter, nodes.iter().copied().find_map(primary_named_by)?));
        counter
    }

    /// Waits for more replies, and checks them. Returns the node that has sent them.
    fn check(&self, cluster: &Cluster) -> usize {
        let wanted = self.replies.load(SeqCst) + 100;
        cluster.wait("the client counts", |_| (self.replies.load(SeqCst) >= wanted).then_some(()));
        assert_eq!(self.doubled.load(SeqCst), 0, "doubled writes");
        cluster.nodes().find(|node| cluster.address(*node).port() == self.port.load(SeqCst)).unwrap()
    }
}

/// Runs `connection` on a thread, and again whenever it ends.
fn repeat(counter: &Arc<Counter>, connection: impl Fn(&Weak<Counter>) -> Option<()> + Send + 'static) {
    let counter = Arc::downgrade(counter);
    std::thread::spawn(move || {
        while counter.strong_count() > 0 {
            connection(&counter);
            std::thread::sleep(Duration::from_millis(10));
        }
    });
}

/// The port with which a Sentinel's address or event ends.
fn last_port(reply: Reply) -> Option<u16> {
    let Reply::Array(mut parts) = reply else { return None };
    let Reply::Bulk(text) = parts.pop()? else { return None };
    String::from_utf8(text).ok()?.rsplit(' ').next()?.parse().ok()
}

fn primary_named_by(node: SocketAddr) -> Option<SocketAddr> {
    let reply = Client::connect(node, PATIENCE).ok()?.call(&[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"mymaster"]);
    Some(SocketAddr::new(node.ip(), last_port(reply.ok()?)?))
}

fn listen(counter: &Weak<Counter>, node: SocketAddr) -> Option<()> {
    let mut sentinel = Client::connect(node, PATIENCE).ok()?;
    sentinel.call(&[b"SUBSCRIBE", b"+switch-master"]).ok()?;
    loop {
        let port = last_port(sentinel.receive().ok()?)?;
        let counter = counter.upgrade()?;
        if let Some(old) = counter.connection.lock().unwrap().take_if(|_| counter.port.load(SeqCst) != port) {
            let _ = old.shutdown(Shutdown::Both);
        }
    }
}

fn count(counter: &Weak<Counter>, primary: SocketAddr) -> Option<()> {
    let mut stream = BufReader::new(TcpStream::connect(primary).ok()?);
    counter.upgrade()?.port.store(primary.port(), SeqCst);
    *counter.upgrade()?.connection.lock().unwrap() = stream.get_ref().try_clone().ok();
    loop {
        stream.get_mut().write_all(b"INCR n\r\n").ok()?;
        let Reply::Integer(value) = read_reply(&mut stream).ok()? else { return None };
        let counter = counter.upgrade()?;
        counter.doubled.store(value - counter.replies.fetch_add(1, SeqCst) - 1, SeqCst);
    }
}

#[test]
fn changes_of_leader_restarts_and_a_removal_double_no_write() {
    let mut cluster = Plan::new("planned").in_memory().flags(&STEADY).start();
    let counter = Counter::start(cluster.addresses(cluster.nodes()));
    for _ in 0..4 {
        counter.check(&cluster);
        let leader = cluster.leader();
        administer(&cluster, leader, &["transfer-leader"]);
        cluster.leader_besides(leader);
    }
    for node in cluster.nodes() {
        counter.check(&cluster);
        assert_eq!(cluster.stop(node), Some(0));
        cluster.restart(node);
        cluster.wait_caught_up(node);
    }
    let primary = counter.check(&cluster);
    cluster.remove(cluster.others(primary)[0], primary, &cluster.id(primary));
    counter.check(&cluster);
}
