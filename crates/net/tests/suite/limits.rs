//! Budgets, limits, timers, panics, stopping.

use std::time::Duration;

use dstore_net::sys::sim::{Call, Peer};
use dstore_net::*;

use crate::harness::*;

#[test]
fn a_flooding_peer_starves_nobody() {
    let config = LoopConfig { read_bytes_per_turn_max: 1000, ..LoopConfig::default() };
    let mut bench = Bench::with(config, ListenerConfig::default());
    let (flood, loud) = bench.dial();
    let (peer, quiet) = bench.dial();
    bench.world.send(flood, &[b'x'; 100_000]);
    bench.world.send(peer, b"e");
    bench.turn();
    let heard = std::mem::take(&mut bench.event_loop.app().heard);
    assert_eq!(heard.iter().filter(|(id, _)| *id == loud).count(), 1000);
    assert!(heard.contains(&(quiet, Heard::Message(b'e'))), "served in the very same turn");
    bench.settle();
    assert_eq!(bench.heard(loud).len(), 99_000, "and the flood in the turns that follow, with no event");
}

#[test]
fn a_peer_that_reads_as_fast_as_the_loop_writes_starves_nobody() {
    let mut bench = Bench::new();
    bench.world.set_room(64 << 20);
    let (greedy, much) = bench.dial();
    let (peer, _) = bench.dial();
    assert!(bench.net().write_bytes(much, vec![b'x'; 5 << 20].into()));
    bench.world.send(peer, b"e");
    bench.turn();
    assert_eq!(bench.world.received(peer), b"e");
    let first = bench.world.received(greedy).len();
    assert!((1..=2 << 20).contains(&first), "{first} bytes in one turn");
    bench.settle();
    let all = bench.world.received(greedy).len();
    assert_eq!(all, 5 << 20, "and the rest in the turns that follow, with no event");
}

#[test]
fn who_is_left_of_a_full_turn_comes_before_those_who_had_it() {
    let config = LoopConfig { read_bytes_per_turn_max: 10, ..LoopConfig::default() };
    let mut bench = Bench::with(config, ListenerConfig::default());
    let (flood, loud) = bench.dial();
    let quiet: Vec<_> = (0..5).map(|_| bench.dial()).collect();
    bench.world.send(flood, &[b'x'; 100]);
    quiet.iter().for_each(|(peer, _)| bench.world.send(*peer, b"e"));
    bench.event_loop.app().enough = Some(2);
    let mut served = Vec::new();
    while served.len() < 15 {
        assert!(bench.event_loop.has_work() || served.is_empty(), "it does not wait for an event");
        bench.turn();
        served.extend(std::mem::take(&mut bench.event_loop.app().heard).into_iter().map(|(id, _)| id));
    }
    assert_eq!(served[..10], [loud; 10], "what the first turn read fills it");
    let ids: Vec<_> = quiet.iter().map(|(_, id)| *id).collect();
    assert_eq!(served[10..15], ids, "then two at a time");
    assert_eq!(bench.world.received(quiet[0].0), b"e");
    bench.event_loop.net().stop(Duration::ZERO);
    while bench.turn() {}
}

#[test]
fn an_urgent_connection_does_not_wait_for_all_earlier_events() {
    let mut bench = Bench::new();
    let crowd: Vec<_> = (0..10).map(|_| bench.dial()).collect();
    let (peer, urgent) = bench.dial();
    bench.net().set_config(urgent, ConnectionConfig { is_urgent: true, ..ConnectionConfig::default() }.into());
    bench.event_loop.app().enough = Some(1);
    crowd.iter().for_each(|(peer, _)| bench.world.send(*peer, b"e"));
    bench.turn();
    bench.world.send(peer, b"e");
    bench.world.advance(Duration::from_millis(20));
    bench.turn();
    assert_eq!((bench.world.received(peer), bench.world.received(crowd[9].0)), (b"e".to_vec(), Vec::new()));
}

#[test]
fn the_storm_of_accepts_is_spread_over_turns() {
    let config = LoopConfig { accepts_per_turn_max: 10, ..LoopConfig::default() };
    let mut bench = Bench::with(config, ListenerConfig::default());
    for _ in 0..25 {
        bench.world.dial(&here());
    }
    bench.turn();
    let per_turn = bench.net().connection_count();
    assert!((10..=20).contains(&per_turn), "{per_turn}");
    bench.settle();
    assert_eq!(bench.net().connection_count(), 25);
}

#[test]
fn without_descriptors_the_listener_tries_again() {
    for errno in [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM] {
        let mut bench = Bench::new();
        let (first, _) = bench.dial();
        bench.world.fail_next(Call::Accept, errno);
        bench.world.dial(&here());
        bench.settle();
        assert_eq!(bench.net().connection_count(), 1);
        // When one closes, at once;
        bench.world.end(first);
        bench.settle();
        bench.turn();
        assert_eq!(bench.net().connection_count(), 1, "the first is gone, the second is in");
        // otherwise, by the clock.
        bench.world.fail_next(Call::Accept, errno);
        bench.world.dial(&here());
        bench.settle();
        assert_eq!(bench.net().connection_count(), 1);
        bench.advance(100);
        bench.settle();
        assert_eq!(bench.net().connection_count(), 2);
    }
    let mut bench = Bench::new();
    bench.world.fail_next(Call::Accept, libc::ECONNABORTED);
    bench.world.dial(&here());
    bench.settle();
    assert_eq!(bench.net().connection_count(), 1, "one that is gone already costs nothing");
}

#[test]
fn beyond_the_limit_connections_wait_or_are_told() {
    let config = LoopConfig { connections_max: 1, ..LoopConfig::default() };
    let mut bench = Bench::with(config.clone(), ListenerConfig::default());
    let (first, _) = bench.dial();
    let second = bench.world.dial(&here());
    bench.settle();
    assert_eq!((bench.net().connection_count(), bench.world.closed(second)), (1, None));
    bench.world.end(first);
    bench.settle();
    bench.settle();
    bench.world.send(second, b"e");
    bench.settle();
    assert_eq!(bench.world.received(second), b"e");
    let id = bench.connect(vec![there(1)], ConnectionConfig::default());
    bench.settle();
    assert_eq!(bench.heard(id), [close("connect failed: the limit of connections is reached")]);

    let refusal = ListenerConfig { refusal: Some("full\n".into()), ..ListenerConfig::default() };
    let mut bench = Bench::with(config, refusal);
    bench.dial();
    let second = bench.world.dial(&here());
    bench.settle();
    assert_eq!(bench.world.received(second), b"full\n");
    assert_eq!(bench.world.closed(second), Some(false));
}

#[test]
fn a_full_listener_tells_one_more_and_another_listener_goes_on() {
    let config = ListenerConfig { connections_max: 2, refusal: Some("full\n".into()), ..ListenerConfig::default() };
    let mut bench = Bench::with(LoopConfig::default(), config);
    let known = [bench.dial(), bench.dial()];
    known.iter().for_each(|(_, id)| bench.net().vouch_for(*id));
    let third = bench.world.dial(&here());
    bench.settle();
    assert_eq!(bench.world.received(third), b"full\n");
    // What it had under way does not destroy what it was told.
    bench.world.send(third, b"e");
    bench.settle();
    assert_eq!(bench.world.closed(third), None);
    bench.world.end(third);
    bench.settle();
    assert_eq!((bench.world.closed(third), bench.net().connection_count()), (Some(false), 2));

    bench.net().listen(&there(1), ListenerConfig::default(), |_, _| Some(Script)).unwrap();
    let other = bench.world.dial(&there(1));
    bench.world.send(other, b"e");
    bench.settle();
    assert_eq!(bench.world.received(other), b"e", "each listener has places of its own");
    bench.world.end(known[0].0);
    bench.settle();
    let next = bench.world.dial(&here());
    bench.world.send(next, b"e");
    bench.settle();
    assert_eq!(bench.world.received(next), b"e", "a place is free again");
}

#[test]
fn the_oldest_stranger_gives_way_and_whoever_was_vouched_for_does_not() {
    let config = ListenerConfig { connections_max: 3, ..ListenerConfig::default() };
    let mut bench = Bench::with(LoopConfig::default(), config);
    let ((first, known), (second, _), (third, _)) = (bench.dial(), bench.dial(), bench.dial());
    bench.net().vouch_for(known);
    let (fourth, _) = bench.dial();
    let closed = |bench: &Bench| [first, second, third, fourth].map(|peer| bench.world.closed(peer).is_some());
    assert_eq!(closed(&bench), [false, true, false, false]);
    let (_, fifth) = bench.dial();
    assert_eq!(closed(&bench), [false, true, true, false]);
    assert_eq!(bench.net().connection_count(), 3);
    bench.net().abort(fifth);
    bench.settle();
    bench.dial();
    assert_eq!(closed(&bench), [false, true, true, false], "there was a free place");
}

#[test]
fn a_turn_that_has_read_enough_ends_and_the_next_ones_go_on() {
    let config = LoopConfig { read_bytes_per_turn_max: 10, turn_bytes_max: 20, ..LoopConfig::default() };
    let mut bench = Bench::with(config, ListenerConfig::default());
    let peers: Vec<_> = (0..5).map(|_| bench.dial()).collect();
    let before = bench.net().gathered_bytes();
    peers.iter().for_each(|(peer, _)| bench.world.send(*peer, &[b'x'; 25]));
    let mut turns = Vec::new();
    while turns.iter().sum::<usize>() < 125 {
        bench.turn();
        turns.push(std::mem::take(&mut bench.event_loop.app().heard).len());
        assert!(turns.len() < 20, "{turns:?}");
    }
    assert!(turns[0] == 20 && turns.iter().all(|read| *read <= 40), "{turns:?}");
    assert_eq!(bench.net().gathered_bytes() - before, 125);
}

#[test]
fn a_silent_peer_is_reaped_and_a_paused_one_is_spared() {
    let idle = ConnectionConfig {
        idle_timeout: Some(Duration::from_secs(10)),
        heartbeat: Some(Duration::from_secs(3)),
        ..ConnectionConfig::default()
    };
    let mut bench = Bench::with_connections(idle);
    let (talker, _) = bench.dial();
    let (listener, reaped) = bench.dial();
    let (_, paused) = bench.dial();
    bench.net().pause(paused);
    for _ in 0..9 {
        bench.advance(1000);
        bench.world.send(talker, b"x");
    }
    assert_eq!(bench.world.received(listener), b"hhh", "heartbeats go out, and prove nothing");
    assert_eq!(bench.net().connection_count(), 3);
    bench.advance(1000);
    assert_eq!(bench.heard(reaped).last(), Some(&close("idle")));
    assert_eq!(bench.world.closed(listener), Some(true));
    bench.advance(15_000);
    assert_eq!(bench.net().connection_count(), 1, "the talker fell silent and is gone; the paused one stays");
    bench.net().resume(paused);
    bench.advance(9_999);
    assert_eq!(bench.net().connection_count(), 1);
    bench.advance(1);
    assert_eq!(bench.net().connection_count(), 0);
}

#[test]
fn a_peer_that_reads_slowly_is_alive_and_one_that_does_not_read_is_not() {
    let idle = ConnectionConfig { idle_timeout: Some(Duration::from_secs(10)), ..ConnectionConfig::default() };
    let mut bench = Bench::with_connections(idle);
    bench.world.set_room(1);
    let (peer, id) = bench.dial();
    bench.world.send(peer, b"w");
    bench.settle();
    for _ in 0..20 {
        bench.advance(5000);
        bench.world.give_room(peer, 1);
        bench.settle();
    }
    assert_eq!(bench.net().state(id), ConnectionState::Established);
    bench.advance(10_000);
    assert_eq!(bench.net().state(id), ConnectionState::Closed);
}

/// A connection that is closing, and whose socket has taken one byte of its output.
fn draining(bench: &mut Bench) -> (Peer, ConnectionId) {
    bench.world.set_room(1);
    let (peer, id) = bench.dial();
    bench.world.send(peer, b"wc");
    bench.settle();
    assert_eq!(bench.net().state(id), ConnectionState::Draining);
    (peer, id)
}

fn assert_close_times_out_in_30_seconds(bench: &mut Bench, (peer, id): (Peer, ConnectionId)) {
    bench.advance(29_999);
    assert_eq!(bench.net().state(id), ConnectionState::Draining);
    bench.advance(1);
    assert_eq!(bench.heard(id).last(), Some(&close("the peer did not take the last output in time")));
    assert_eq!(bench.world.closed(peer), Some(true));
}

#[test]
fn a_close_that_the_peer_does_not_take_times_out() {
    let mut bench = Bench::new();
    let connection = draining(&mut bench);
    assert_close_times_out_in_30_seconds(&mut bench, connection);
}

#[test]
fn a_close_waits_for_a_peer_as_long_as_it_reads() {
    let mut bench = Bench::new();
    let (peer, id) = draining(&mut bench);
    for _ in 0..5 {
        bench.advance(20_000);
        bench.world.give_room(peer, 1);
        bench.settle();
    }
    assert_close_times_out_in_30_seconds(&mut bench, (peer, id));
}

#[test]
fn a_close_waits_for_a_peer_that_reads_too_little_for_an_event() {
    let mut bench = Bench::new();
    let (peer, id) = draining(&mut bench);
    for _ in 0..5 {
        bench.world.give_room_silently(peer, 1);
        bench.advance(30_000);
    }
    assert_close_times_out_in_30_seconds(&mut bench, (peer, id));
}

#[test]
fn a_close_ends_if_its_timeout_finds_room_for_the_last_output() {
    let mut bench = Bench::new();
    let (peer, _) = draining(&mut bench);
    bench.world.send(peer, b"input that makes it linger");
    bench.settle();
    bench.world.give_room_silently(peer, 1 << 20);
    bench.advance(30_000);
    assert_eq!(bench.world.closed(peer), None);
    bench.advance(30_000);
    assert_eq!(bench.world.closed(peer), Some(false));
}

#[test]
fn the_deadline_of_a_connection_can_be_moved_and_taken_away() {
    let mut bench = Bench::new();
    let (_, id) = bench.dial();
    let start = bench.net().now();
    let at = |millis| Some(start + Duration::from_millis(millis));
    bench.net().set_deadline(id, at(100));
    bench.net().set_deadline(id, at(200));
    bench.advance(199);
    assert_eq!(bench.heard(id), []);
    bench.advance(1);
    assert_eq!(bench.heard(id), [Heard::Deadline]);
    bench.advance(1000);
    assert_eq!(bench.heard(id), [], "once");
    bench.net().set_deadline(id, at(2000));
    bench.net().set_deadline(id, None);
    bench.advance(5000);
    assert_eq!(bench.heard(id), []);
}

#[test]
fn a_panic_costs_its_connection_or_the_loop_as_configured() {
    let gentle = LoopConfig { panic_policy: PanicPolicy::CloseConnection, ..LoopConfig::default() };
    let mut bench = Bench::with(gentle, ListenerConfig::default());
    let (other, bystander) = bench.dial();
    let (peer, id) = bench.dial();
    bench.world.send(peer, b"e!e");
    bench.settle();
    assert_eq!(bench.heard(id), messages(b"e!"), "no callback after the panic, not even on_close");
    assert_eq!(bench.event_loop.app().panics, 1);
    assert_eq!(bench.world.closed(peer), Some(true));
    bench.world.send(other, b"e");
    bench.settle();
    assert_eq!(bench.heard(bystander), messages(b"e"));

    let mut bench = Bench::new();
    let (other, _) = bench.dial();
    let (peer, _) = bench.dial();
    bench.world.send(peer, b"!");
    let result = bench.event_loop.turn(Some(Duration::ZERO));
    assert!(matches!(result, Err(LoopError::Panicked(report)) if report.message.starts_with("asked to")));
    assert_eq!(bench.world.closed(other), Some(true));
    assert_eq!(bench.world.open_sockets(), 0);
}

#[test]
fn a_drain_waits_for_output_up_to_its_deadline() {
    let mut bench = Bench::new();
    bench.world.set_room(1);
    let (slow, _) = bench.dial();
    let (stuck, _) = bench.dial();
    bench.world.send(slow, b"w");
    bench.world.send(stuck, b"w");
    bench.settle();
    bench.net().stop(Duration::from_secs(5));
    assert!(bench.turn());
    let listener = bench.listener;
    assert!(bench.net().listener_address(listener).is_none());
    bench.world.give_room(slow, 1000);
    bench.world.advance(Duration::from_millis(4999));
    assert!(bench.turn() && bench.turn());
    assert_eq!(bench.world.closed(slow), Some(false));
    assert_eq!(bench.world.received(slow).len(), 100);
    assert_eq!(bench.world.closed(stuck), None);
    bench.world.advance(Duration::from_millis(1));
    assert!(!bench.turn());
    assert_eq!(bench.world.closed(stuck), Some(true));
    let heard = &bench.event_loop.app().heard;
    assert_eq!(heard.iter().filter(|(_, heard)| *heard == Heard::Drain).count(), 2);
    assert_eq!(heard.last().map(|(_, heard)| heard), Some(&close("the loop stopped")));
    assert_eq!(bench.world.open_sockets(), 0);
    assert!(bench.event_loop.mailbox().post(1).is_err());
}

#[test]
fn mail_comes_in_order_and_the_box_is_bounded() {
    let config = LoopConfig { mail_max: 3, ..LoopConfig::default() };
    let mut bench = Bench::with(config, ListenerConfig::default());
    let mailbox = bench.event_loop.mailbox();
    for number in 0..3 {
        mailbox.post(number).unwrap();
    }
    assert!(matches!(mailbox.post(9), Err(PostError::Full(9))));
    bench.turn();
    assert_eq!(bench.event_loop.app().fired, [0, 1, 2]);
    mailbox.post(3).unwrap();
    bench.turn();
    assert_eq!(bench.event_loop.app().fired, [0, 1, 2, 3]);
}
