//! Reads and writes of several connections at once.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use dstore_net::sys::os::OsPoller;
use dstore_net::sys::sim::Call;
use dstore_net::sys::{Poller, SOCKETS_AT_ONCE_MAX, SocketKey};
use dstore_net::*;
use dstore_testkit::skipped::skipped;

use crate::harness::*;

#[test]
fn what_was_read_ahead_waits_for_its_turn_and_comes_before_later_bytes() {
    let mut bench = Bench::new();
    let ((first, _), (second, id)) = (bench.dial(), bench.dial());
    bench.event_loop.app().enough = Some(1);
    bench.world.send(first, b"e");
    bench.world.send(second, b"L\x02a");
    bench.turn();
    assert_eq!((bench.world.unread(second), bench.heard(id)), (0, vec![]));
    bench.net().pause(id);
    bench.world.send(second, b"be");
    bench.settle();
    assert_eq!(bench.heard(id), []);
    bench.net().resume(id);
    bench.settle();
    assert_eq!(bench.world.received(second), b"L\x02abe");
}

#[test]
fn a_loop_rests_once_and_not_while_connections_are_ready() {
    let mut bench = Bench::new();
    let peers = [bench.dial().0, bench.dial().0];
    bench.settle();
    let time = Duration::from_micros(500);
    bench.net().rest(time);
    bench.turn();
    bench.turn();
    assert_eq!(bench.world.rested(), time);
    bench.event_loop.app().enough = Some(1);
    peers.iter().for_each(|peer| bench.world.send(*peer, b"e"));
    bench.turn();
    bench.net().rest(time);
    bench.settle();
    bench.turn();
    assert_eq!(bench.world.rested(), time, "the second connection was waiting");
}

#[test]
fn what_was_read_ahead_for_a_closed_connection_goes_to_nobody() {
    let mut bench = Bench::new();
    let ((killer, killer_id), (victim, victim_id), (last, _)) = (bench.dial(), bench.dial(), bench.dial());
    bench.event_loop.app().others.insert(killer_id, victim_id);
    bench.world.send(killer, b"k");
    bench.world.send(victim, b"w");
    bench.world.send(last, b"e");
    bench.settle();
    assert!(matches!(bench.heard(victim_id)[..], [Heard::Close(_)]));
    assert_eq!(bench.world.received(last), b"e");
}

#[test]
fn each_of_many_connections_gets_its_own_reply_for_one_read_and_one_write() {
    let mut bench = Bench::new();
    let peers: Vec<_> = (0..2 * SOCKETS_AT_ONCE_MAX + 1).map(|_| bench.dial().0).collect();
    let calls = |bench: &Bench| [Call::Read, Call::Write].map(|call| bench.world.calls(call));
    let before = calls(&bench);
    (0..).zip(&peers).for_each(|(number, peer)| bench.world.send(*peer, &[b'L', 1, number]));
    bench.settle();
    (0..).zip(&peers).for_each(|(number, peer)| assert_eq!(bench.world.received(*peer), [b'L', 1, number]));
    assert_eq!(calls(&bench), before.map(|calls| calls + peers.len()));
}

#[test]
fn output_is_sent_once_although_its_connection_was_flushed_earlier_in_the_turn() {
    let mut bench = Bench::new();
    let (peer, id) = bench.dial();
    bench.net().write(id, b"early ");
    // The event says that the socket is writable, so the output is sent before the input is read.
    bench.world.send(peer, b"e");
    bench.settle();
    assert_eq!(bench.world.received(peer), b"early e");
}

#[test]
fn a_failed_write_closes_only_its_own_connection() {
    let mut bench = Bench::new();
    let ((_, broken), (peer, whole)) = (bench.dial(), bench.dial());
    bench.net().write(broken, b"lost");
    bench.net().write(whole, b"kept");
    bench.world.fail_next(Call::Write, libc::EPIPE);
    bench.settle();
    assert_eq!(
        [broken, whole].map(|id| bench.net().state(id)),
        [ConnectionState::Closed, ConnectionState::Established]
    );
    assert_eq!(bench.world.received(peer), b"kept");
}

/// A socket of the poller, and its other end.
fn pair(poller: &mut OsPoller, token: u64) -> (SocketKey, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (socket, _) = poller.adopt(listener.accept().unwrap().0.into()).unwrap();
    poller.register(socket, token).unwrap();
    (socket, peer)
}

fn wait_until_readable(poller: &mut OsPoller, token: u64) {
    let mut events = Vec::new();
    while !events.iter().any(|event: &sys::Readiness| event.token == token && event.readable) {
        poller.poll(&mut events, None).unwrap();
    }
}

#[test]
fn real_sockets_behave_alike_with_io_uring_and_without() {
    for wants_ring in [false, true] {
        let mut poller = OsPoller::new().unwrap();
        if wants_ring && let Err(error) = poller.use_io_uring() {
            return skipped(&format!("io_uring cannot be used: {error}"));
        }
        let [(talks, mut talker), (silent, _stays), (ended, ender), (reset, resetter)] =
            [0, 1, 2, 3].map(|token| pair(&mut poller, token));
        talker.write_all(b"hello").unwrap();
        wait_until_readable(&mut poller, 0);
        drop(ender);
        wait_until_readable(&mut poller, 2);
        socket2::SockRef::from(&resetter).set_linger(Some(Duration::ZERO)).unwrap();
        drop(resetter);
        wait_until_readable(&mut poller, 3);
        let kinds = |results: Vec<std::io::Result<usize>>| -> Vec<_> {
            results.into_iter().map(|result| result.map_err(|error| error.kind())).collect()
        };

        let (mut buffers, mut results) = ([[0; 3]; 4], Vec::new());
        let sockets = [silent, talks, reset, ended].into_iter();
        poller.read_each(&mut sockets.zip(buffers.iter_mut().map(|it| &mut it[..])).collect::<Vec<_>>(), &mut results);
        assert_eq!(kinds(results), [Err(ErrorKind::WouldBlock), Ok(3), Err(ErrorKind::ConnectionReset), Ok(0)]);
        assert_eq!(&buffers[1], b"hel");

        // Far more than a socket holds: the write is short, and the next one does not wait.
        let (flood, mut results) = (vec![7; 64 << 20], Vec::new());
        poller.write_each(&[(silent, &flood), (reset, b"lost"), (talks, b"reply")], &mut results);
        let results = kinds(results);
        assert!(results[0].is_ok_and(|sent| sent < flood.len()), "{results:?}");
        assert_eq!(results[1..], [Err(ErrorKind::BrokenPipe), Ok(5)]);
        let mut reply = [0; 5];
        talker.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"reply");
        let is_full = |_| {
            let mut results = Vec::new();
            poller.write_each(&[(silent, &flood), (talks, b"x")], &mut results);
            kinds(results) == [Err(ErrorKind::WouldBlock), Ok(1)]
        };
        assert!((0..100).any(is_full));
    }
}
