//! The network between machines: byte streams that behave like TCP, over links that delay, stall and break.
//!
//! A stream delivers its bytes in order or breaks; it never loses, duplicates or reorders them. Faults of packets
//! appear as with TCP: a lost packet causes a pause until it is resent, a partition causes a stall that ends soon after
//! it, and a broken connection loses what was in flight. Different streams are not ordered relative to each other.
//!
//! Pure: the owner calls it with the current time, and takes from [`Network::poll_schedule`] what will happen when. At
//! that time, [`Network::arrive`] returns the event and its receiver.
//!
//! A machine that loses power sends nothing; its peers notice only the silence, or a reset once it is back. If a
//! process is killed, its kernel closes its connections at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::random::Random;
use crate::time::{MICRO, MILLI, Moment, SECOND};

/// A machine's index.
pub type Machine = usize;

/// Maximum bytes in flight per direction of a stream; more waits at the sender. As much as a socket's buffer, or so
/// little that it affects senders.
const WINDOWS_BYTES: [usize; 3] = [256 << 10, 256 << 10, 2 << 10];

/// Identifies a stream. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// One end of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// The end that connected.
    Dialer,
    /// The end that accepted.
    Acceptor,
}

impl End {
    fn other(self) -> End {
        match self {
            End::Dialer => End::Acceptor,
            End::Acceptor => End::Dialer,
        }
    }
}

/// An event for a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// Another machine connected to it.
    Accepted,
    /// Its connection is established: it may send.
    Connected,
    /// Bytes.
    Bytes(Bytes),
    /// Data that it sent has arrived, so it may send more.
    Room,
    /// The stream has ended, with the reason.
    Closed(&'static str),
}

/// The quality of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quality {
    /// Minimum delay.
    pub delay_min: Moment,
    /// Mean additional delay.
    pub jitter_mean: Moment,
    /// Probability that a packet is lost and resent, in thousandths.
    pub loss_permille: u64,
    /// Bytes per second for a stream; 0 for no limit.
    pub bytes_per_second: u64,
}

impl Default for Quality {
    fn default() -> Quality {
        Quality { delay_min: 50 * MICRO, jitter_mean: 50 * MICRO, loss_permille: 0, bytes_per_second: 0 }
    }
}

/// The link from one machine to another.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    quality: Quality,
    /// Number of partitions that block it.
    blocked: u32,
}

#[derive(Clone, Debug)]
enum Segment {
    Connect,
    Connected,
    Bytes(Bytes),
    /// The sender has closed its direction.
    Finish,
    /// The stream has broken.
    Reset(&'static str),
}

/// The data in flight in one direction.
#[derive(Debug, Default)]
struct Pipe {
    segments: VecDeque<(Moment, Segment)>,
    bytes: usize,
    /// Later data must not arrive earlier than this.
    last_arrival: Moment,
    /// Whether the arrival of the first segment is scheduled.
    scheduled: bool,
    /// Whether the first segment is due but blocked.
    stalled: bool,
    /// Whether the sender waits for space.
    starved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndState {
    Open,
    Closed,
    /// Its machine lost power: it neither receives nor answers.
    Dead,
}

#[derive(Debug)]
struct Stream {
    machines: [Machine; 2],
    ends: [EndState; 2],
    /// Ends that have finished sending but may still receive.
    finished: [bool; 2],
    /// Indexed by the receiving end.
    pipes: [Pipe; 2],
}

/// All streams and links. See the [module](self).
#[derive(Debug)]
pub struct Network {
    random: Random,
    machines: usize,
    window_bytes: usize,
    links: Vec<Link>,
    streams: BTreeMap<StreamId, Stream>,
    next: u64,
    schedule: Vec<(Moment, StreamId, End)>,
    names: BTreeMap<String, Machine>,
    /// The streams on which a node has told a client `NOQUORUM`, whether that has arrived or not.
    pub(crate) refusing: BTreeSet<StreamId>,
    /// Until when the client of a stream reads nothing. Its replies stay in the node's socket meanwhile.
    pub(crate) paused_until: BTreeMap<StreamId, Moment>,
}

impl Network {
    /// Creates a network of this many machines with default links, and one more, which is [nowhere](Network::nowhere).
    pub fn new(mut random: Random, machines: usize) -> Network {
        let machines = machines + 1;
        Network {
            machines,
            names: BTreeMap::new(),
            refusing: BTreeSet::new(),
            paused_until: BTreeMap::new(),
            window_bytes: *random.pick(&WINDOWS_BYTES),
            random,
            links: vec![Link::default(); machines * machines],
            streams: BTreeMap::new(),
            next: 1,
            schedule: Vec::new(),
        }
    }

    /// The target of addresses without a machine. The network's owner refuses connections to it.
    pub fn nowhere(&self) -> Machine {
        self.machines - 1
    }

    /// Assigns an address exclusively to a machine, or removes it.
    pub fn set_name(&mut self, address: &str, machine: Option<Machine>) {
        match machine {
            Some(machine) => drop(self.names.insert(address.to_owned(), machine)),
            None => drop(self.names.remove(address)),
        }
    }

    /// Connects to an address.
    pub fn dial_address(&mut self, now: Moment, from: Machine, address: &str) -> StreamId {
        let to = self.names.get(address).copied().unwrap_or(self.nowhere());
        self.dial(now, from, to)
    }

    fn link(&mut self, from: Machine, to: Machine) -> &mut Link {
        &mut self.links[from * self.machines + to]
    }

    /// Sets the quality of the link from one machine to another.
    pub fn set_quality(&mut self, from: Machine, to: Machine, quality: Quality) {
        self.link(from, to).quality = quality;
    }

    /// The quality of a link.
    pub fn quality(&mut self, from: Machine, to: Machine) -> Quality {
        self.link(from, to).quality
    }

    /// Blocks a link. Calls are counted: it stays blocked until [`Network::unblock`] was called as often.
    pub fn block(&mut self, from: Machine, to: Machine) {
        self.link(from, to).blocked += 1;
    }

    /// Reverts one [`Network::block`]. When the link is free again, stalled data is resent and arrives.
    pub fn unblock(&mut self, now: Moment, from: Machine, to: Machine) {
        let link = self.link(from, to);
        link.blocked -= 1;
        if link.blocked > 0 {
            return;
        }
        // Lost data is resent at the sender's next retry, whose interval grew during the outage.
        let again_max = *self.random.pick(&[50 * MILLI, 400 * MILLI, 2 * SECOND]);
        for (id, stream) in &mut self.streams {
            for end in [End::Dialer, End::Acceptor] {
                let sender = stream.machines[end.other() as usize];
                let pipe = &mut stream.pipes[end as usize];
                if pipe.stalled && sender == from && stream.machines[end as usize] == to {
                    pipe.stalled = false;
                    let resent = now + self.random.below(again_max);
                    pipe.scheduled = true;
                    self.schedule.push((resent, *id, end));
                }
            }
        }
    }

    /// Connects. The result arrives as an event.
    pub fn dial(&mut self, now: Moment, from: Machine, to: Machine) -> StreamId {
        let id = StreamId(self.next);
        self.next += 1;
        let ends = [EndState::Open; 2];
        let stream = Stream { machines: [from, to], ends, finished: [false; 2], pipes: Default::default() };
        self.streams.insert(id, stream);
        self.push(now, id, End::Acceptor, Segment::Connect);
        id
    }

    /// Sends bytes; false if there is no space, or the stream has ended.
    pub fn send(&mut self, now: Moment, id: StreamId, from: End, bytes: Bytes) -> bool {
        if !self.has_room(id, from) {
            return false;
        }
        self.push(now, id, from.other(), Segment::Bytes(bytes));
        true
    }

    /// Whether this end may send. If only space is missing, [`Arrival::Room`] follows later.
    pub fn has_room(&mut self, id: StreamId, from: End) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return false };
        if stream.ends[from as usize] != EndState::Open || stream.finished[from as usize] {
            return false;
        }
        let pipe = &mut stream.pipes[from.other() as usize];
        pipe.starved = pipe.bytes >= self.window_bytes;
        !pipe.starved
    }

    /// Closes one end: everything it sent still arrives, then the other end is notified. This end gets no more events.
    pub fn close(&mut self, now: Moment, id: StreamId, end: End) {
        self.finish(now, id, end);
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.ends[end as usize] = EndState::Closed;
        }
        self.forget_if_over(id);
    }

    /// Finishes the sending direction of one end: the other end is notified after all data, and may continue to send.
    pub fn finish(&mut self, now: Moment, id: StreamId, end: End) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let is_open = stream.ends[end as usize] == EndState::Open;
        if is_open && !std::mem::replace(&mut stream.finished[end as usize], true) {
            self.push(now, id, end.other(), Segment::Finish);
        }
    }

    /// Closes one end immediately: sent data may be lost, and the other end sees a broken stream.
    pub fn abort(&mut self, now: Moment, id: StreamId, end: End) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.ends[end as usize] = EndState::Closed;
        self.reset(now, id, end.other(), "connection reset");
        self.forget_if_over(id);
    }

    /// Breaks a stream: a part of the data in flight arrives, then both ends are notified.
    pub fn cut(&mut self, now: Moment, id: StreamId) {
        for end in [End::Dialer, End::Acceptor] {
            self.reset(now, id, end, "connection reset");
        }
    }

    /// One end treats the stream as broken while data that it sent is still in flight.
    pub fn sever(&mut self, now: Moment, id: StreamId, end: End) {
        self.reset(now, id, end, "connection timed out");
    }

    /// The process on a machine has ended. If the machine has power, its kernel closes the streams. Otherwise the data
    /// sent last may be lost, and no peer is notified.
    pub fn crash(&mut self, now: Moment, machine: Machine, power: bool) {
        for (id, end) in self.ends_at(machine) {
            if !power {
                self.close(now, id, end);
                continue;
            }
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            if stream.ends[end as usize] == EndState::Open {
                stream.ends[end as usize] = EndState::Dead;
            }
            self.forget_if_over(id);
        }
    }

    /// A machine has power again: its kernel does not know the old streams and resets them when they are used.
    pub fn revive(&mut self, now: Moment, machine: Machine) {
        for (id, end) in self.ends_at(machine) {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            if stream.ends[end as usize] == EndState::Dead {
                stream.ends[end as usize] = EndState::Closed;
                let noticed = now + self.random.below(2 * SECOND);
                self.reset(noticed, id, end.other(), "connection reset");
            }
            self.forget_if_over(id);
        }
    }

    /// All existing streams.
    pub fn streams(&self) -> Vec<StreamId> {
        self.streams.keys().copied().collect()
    }

    /// The machines that a stream connects: the one that connected, and the one that accepted.
    pub fn machines_of(&self, id: StreamId) -> Option<[Machine; 2]> {
        self.streams.get(&id).map(|stream| stream.machines)
    }

    /// The next event to schedule: pass it to [`Network::arrive`] at its time.
    pub fn poll_schedule(&mut self) -> Option<(Moment, StreamId, End)> {
        self.schedule.pop()
    }

    /// Processes a scheduled event at one end of a stream. Returns the machine and what it receives, if anything.
    pub fn arrive(&mut self, now: Moment, id: StreamId, end: End) -> Option<(Machine, Arrival)> {
        let stream = self.streams.get_mut(&id)?;
        let (receiver, sender) = (stream.machines[end as usize], stream.machines[end.other() as usize]);
        let blocked = self.links[sender * self.machines + receiver].blocked > 0;
        let pipe = &mut stream.pipes[end as usize];
        pipe.scheduled = false;
        let (at, _) = pipe.segments.front()?;
        if *at > now {
            // It was delayed by a retransmission.
            self.schedule_next(now, id, end);
            return None;
        }
        if blocked {
            pipe.stalled = true;
            return None;
        }
        let (_, segment) = pipe.segments.pop_front()?;
        let arrival = self.deliver(now, id, end, segment);
        self.schedule_next(now, id, end);
        self.forget_if_over(id);
        arrival.map(|arrival| (receiver, arrival))
    }

    /// If there is space again, notifies the end that waits for it.
    pub fn poll_room(&mut self, id: StreamId, arrived_at: End) -> Option<(Machine, End)> {
        let stream = self.streams.get_mut(&id)?;
        let pipe = &mut stream.pipes[arrived_at as usize];
        let sender = arrived_at.other();
        let open = stream.ends[sender as usize] == EndState::Open;
        let room = open && pipe.starved && pipe.bytes < self.window_bytes;
        room.then(|| {
            pipe.starved = false;
            (stream.machines[sender as usize], sender)
        })
    }

    fn deliver(&mut self, now: Moment, id: StreamId, end: End, segment: Segment) -> Option<Arrival> {
        let stream = self.streams.get_mut(&id)?;
        if let Segment::Bytes(bytes) = &segment {
            stream.pipes[end as usize].bytes -= bytes.len();
        }
        match (stream.ends[end as usize], segment) {
            (EndState::Dead, _) | (EndState::Closed, Segment::Finish | Segment::Reset(_) | Segment::Connected) => None,
            (EndState::Closed, _) => {
                self.reset(now, id, end.other(), "connection reset");
                None
            }
            (EndState::Open, Segment::Connect) => {
                self.push(now, id, End::Dialer, Segment::Connected);
                Some(Arrival::Accepted)
            }
            (EndState::Open, Segment::Connected) => Some(Arrival::Connected),
            (EndState::Open, Segment::Bytes(bytes)) => Some(Arrival::Bytes(bytes)),
            (EndState::Open, Segment::Finish) => Some(Arrival::Closed("closed by the peer")),
            (EndState::Open, Segment::Reset(why)) => {
                stream.ends[end as usize] = EndState::Closed;
                Some(Arrival::Closed(why))
            }
        }
    }

    /// No process listens on the target machine: its kernel refuses the connection, or nothing answers without power.
    pub fn refuse(&mut self, now: Moment, id: StreamId, has_power: bool) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.pipes[End::Dialer as usize].segments.clear();
        if has_power {
            stream.ends[End::Acceptor as usize] = EndState::Closed;
            self.push(now, id, End::Dialer, Segment::Reset("connection refused"));
        } else {
            stream.ends[End::Acceptor as usize] = EndState::Dead;
        }
    }

    /// One end is notified that the stream broke; a random part of the data in flight to it still arrives.
    fn reset(&mut self, now: Moment, id: StreamId, end: End, why: &'static str) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if stream.ends[end as usize] != EndState::Open {
            return;
        }
        let pipe = &mut stream.pipes[end as usize];
        let kept = self.random.below(pipe.segments.len() as u64 + 1) as usize;
        pipe.segments.truncate(kept);
        pipe.bytes = pipe.segments.iter().map(|(_, segment)| bytes_of(segment)).sum();
        self.push(now, id, end, Segment::Reset(why));
    }

    fn push(&mut self, now: Moment, id: StreamId, to: End, segment: Segment) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let (sender, receiver) = (stream.machines[to.other() as usize], stream.machines[to as usize]);
        let quality = self.links[sender * self.machines + receiver].quality;
        let mut delay = quality.delay_min + self.random.exponential(quality.jitter_mean);
        let mut timeout = 200 * MILLI;
        while self.random.permille(quality.loss_permille) && timeout < 2 * SECOND {
            delay += timeout;
            timeout *= 2;
        }
        let pipe = &mut stream.pipes[to as usize];
        let bytes = bytes_of(&segment);
        let transit = (bytes as u64 * SECOND).checked_div(quality.bytes_per_second).unwrap_or(0);
        pipe.last_arrival = (now + delay).max(pipe.last_arrival + 1) + transit;
        pipe.bytes += bytes;
        pipe.segments.push_back((pipe.last_arrival, segment));
        self.schedule_next(now, id, to);
    }

    fn schedule_next(&mut self, now: Moment, id: StreamId, end: End) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let pipe = &mut stream.pipes[end as usize];
        if pipe.scheduled || pipe.stalled {
            return;
        }
        if let Some((at, _)) = pipe.segments.front() {
            pipe.scheduled = true;
            self.schedule.push(((*at).max(now), id, end));
        }
    }

    fn ends_at(&self, machine: Machine) -> Vec<(StreamId, End)> {
        let mut found = Vec::new();
        for (id, stream) in &self.streams {
            for end in [End::Dialer, End::Acceptor] {
                if stream.machines[end as usize] == machine {
                    found.push((*id, end));
                }
            }
        }
        found
    }

    /// Removes a stream once neither end can get events from it.
    fn forget_if_over(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else { return };
        if stream.ends.iter().all(|end| *end != EndState::Open) {
            self.streams.remove(&id);
        }
    }
}

fn bytes_of(segment: &Segment) -> usize {
    match segment {
        Segment::Bytes(bytes) => bytes.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the network until nothing is in flight, and returns all arrivals.
    fn run(network: &mut Network, until: Moment) -> Vec<(Moment, Machine, Arrival)> {
        let mut schedule: std::collections::BTreeSet<(Moment, StreamId, End)> = Default::default();
        let mut arrived = Vec::new();
        loop {
            while let Some(next) = network.poll_schedule() {
                schedule.insert(next);
            }
            let Some((now, id, end)) = schedule.pop_first().filter(|(now, ..)| *now <= until) else { return arrived };
            if let Some((machine, what)) = network.arrive(now, id, end) {
                arrived.push((now, machine, what));
            }
        }
    }

    fn bytes(arrived: &[(Moment, Machine, Arrival)]) -> Vec<u8> {
        let pieces = arrived.iter().filter_map(|(_, _, what)| match what {
            Arrival::Bytes(bytes) => Some(bytes.to_vec()),
            _ => None,
        });
        pieces.flatten().collect()
    }

    #[test]
    fn bytes_arrive_in_order_whatever_the_delays() {
        let mut network = Network::new(Random::new(1), 2);
        network.set_quality(
            0,
            1,
            Quality { delay_min: 1, jitter_mean: 50 * MILLI, loss_permille: 300, bytes_per_second: 0 },
        );
        let id = network.dial(0, 0, 1);
        let first = run(&mut network, SECOND);
        assert_eq!(
            first.iter().map(|(_, _, what)| what.clone()).collect::<Vec<_>>(),
            [Arrival::Accepted, Arrival::Connected]
        );
        for byte in 0..100_u8 {
            assert!(network.send(SECOND, id, End::Dialer, Bytes::copy_from_slice(&[byte])));
        }
        network.close(SECOND, id, End::Dialer);
        let arrived = run(&mut network, 100 * SECOND);
        assert_eq!(bytes(&arrived), (0..100).collect::<Vec<u8>>());
        assert_eq!(arrived.last().unwrap().2, Arrival::Closed("closed by the peer"));
    }

    #[test]
    fn a_partition_stalls_and_does_not_lose() {
        let mut network = Network::new(Random::new(2), 2);
        let id = network.dial(0, 0, 1);
        run(&mut network, SECOND);
        network.block(0, 1);
        assert!(network.send(SECOND, id, End::Dialer, Bytes::from_static(b"late")));
        assert!(network.send(SECOND, id, End::Acceptor, Bytes::from_static(b"the other way")));
        assert_eq!(bytes(&run(&mut network, 9 * SECOND)), b"the other way");
        network.unblock(10 * SECOND, 0, 1);
        let arrived = run(&mut network, 20 * SECOND);
        assert_eq!(bytes(&arrived), b"late");
        assert!(arrived[0].0 >= 10 * SECOND);
    }

    #[test]
    fn a_cut_stream_delivers_a_beginning_and_then_breaks_at_both_ends() {
        for seed in 0..50 {
            let mut network = Network::new(Random::new(seed), 2);
            let id = network.dial(0, 0, 1);
            run(&mut network, SECOND);
            for byte in 0..10_u8 {
                network.send(SECOND, id, End::Dialer, Bytes::copy_from_slice(&[byte]));
            }
            network.cut(SECOND, id);
            let arrived = run(&mut network, 2 * SECOND);
            let received = bytes(&arrived);
            assert_eq!(received, (0..received.len() as u8).collect::<Vec<u8>>());
            assert_eq!(arrived.iter().filter(|(_, _, what)| matches!(what, Arrival::Closed(_))).count(), 2);
            assert!(network.streams().is_empty());
            assert!(!network.send(3 * SECOND, id, End::Dialer, Bytes::from_static(b"x")));
        }
    }

    #[test]
    fn what_a_severed_end_had_sent_still_arrives() {
        let mut network = Network::new(Random::new(5), 2);
        let id = network.dial(0, 0, 1);
        run(&mut network, SECOND);
        network.block(0, 1);
        network.send(SECOND, id, End::Dialer, Bytes::from_static(b"astray"));
        network.sever(SECOND, id, End::Dialer);
        let arrived = run(&mut network, 2 * SECOND);
        assert!(matches!(arrived[..], [(_, 0, Arrival::Closed(_))]), "{arrived:?}");
        network.unblock(3 * SECOND, 0, 1);
        assert_eq!(bytes(&run(&mut network, 10 * SECOND)), b"astray");
    }

    #[test]
    fn a_machine_without_power_is_silent_until_it_is_back() {
        let mut network = Network::new(Random::new(3), 2);
        let id = network.dial(0, 0, 1);
        run(&mut network, SECOND);
        network.crash(SECOND, 1, true);
        network.send(SECOND, id, End::Dialer, Bytes::from_static(b"hello?"));
        assert_eq!(run(&mut network, 50 * SECOND), []);
        network.revive(50 * SECOND, 1);
        let arrived = run(&mut network, 60 * SECOND);
        assert!(matches!(arrived[..], [(_, 0, Arrival::Closed("connection reset"))]), "{arrived:?}");
    }

    #[test]
    fn a_full_stream_takes_no_more_until_something_arrived() {
        let mut network = Network::new(Random::new(4), 2);
        let id = network.dial(0, 0, 1);
        run(&mut network, SECOND);
        let piece = Bytes::from(vec![0; WINDOWS_BYTES[0]]);
        assert!(network.send(SECOND, id, End::Dialer, piece.clone()));
        assert!(!network.send(SECOND, id, End::Dialer, piece.clone()));
        assert_eq!(network.poll_room(id, End::Acceptor), None);
        run(&mut network, 2 * SECOND);
        assert_eq!(network.poll_room(id, End::Acceptor), Some((0, End::Dialer)));
        assert!(network.send(2 * SECOND, id, End::Dialer, piece));
    }
}
