//! PUBLISH to many subscribers: how many messages these get in a second.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_bench::load::Figures;
use dstore_load::{Histogram, ReplyCounter};
use dstore_testkit::client::{Client, pack};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

const SUBSCRIBERS: usize = 1_000;
/// Messages in all, and at once.
const MESSAGES: usize = 2_000;
const AT_ONCE: usize = 20;
const PAYLOAD: &[u8] = &[b'm'; 100];
const PATIENCE: Duration = Duration::from_secs(30);

struct Subscriber {
    stream: TcpStream,
    replies: ReplyCounter,
    got: usize,
}

/// Subscribers are spread over the servers, and one client of the first publishes. A latency is the time until all have got a batch.
///
/// # Errors
///
/// A connection breaks, or messages stay away.
pub(super) fn run(servers: &[SocketAddr]) -> anyhow::Result<Figures> {
    let mut poll = Poll::new()?;
    let mut subscribers = Vec::new();
    let mut subscribe = Vec::new();
    pack(&mut subscribe, &[b"SUBSCRIBE", b"news"]);
    for at in 0..SUBSCRIBERS {
        let mut stream = std::net::TcpStream::connect(servers[at % servers.len()])?;
        io::Write::write_all(&mut stream, &subscribe)?;
        stream.set_nonblocking(true)?;
        let mut stream = TcpStream::from_std(stream);
        poll.registry().register(&mut stream, Token(at), Interest::READABLE)?;
        subscribers.push(Subscriber { stream, replies: ReplyCounter::default(), got: 0 });
    }
    // Each is told that it listens.
    take(&mut poll, &mut subscribers, 1)?;
    let mut publisher = Client::connect(servers[0], PATIENCE)?;
    let mut batch = Vec::new();
    (0..AT_ONCE).for_each(|_| pack(&mut batch, &[b"PUBLISH", b"news", PAYLOAD]));
    let (mut latencies, begun) = (Histogram::default(), Instant::now());
    for sent in (AT_ONCE..=MESSAGES).step_by(AT_ONCE) {
        let sent_at = Instant::now();
        publisher.send(&batch)?;
        for _ in 0..AT_ONCE {
            publisher.receive()?;
        }
        take(&mut poll, &mut subscribers, 1 + sent)?;
        latencies.add(sent_at.elapsed(), (SUBSCRIBERS * AT_ONCE) as u64);
    }
    Ok(Figures::of(&latencies, begun.elapsed()))
}

/// Reads until each subscriber has got so many messages.
fn take(poll: &mut Poll, subscribers: &mut [Subscriber], wanted: usize) -> anyhow::Result<()> {
    let (mut events, mut input) = (Events::with_capacity(1024), vec![0; 64 << 10]);
    let mut left = subscribers.iter().filter(|subscriber| subscriber.got < wanted).count();
    while left > 0 {
        poll.poll(&mut events, Some(PATIENCE))?;
        ensure!(!events.is_empty(), "{left} subscribers wait for messages");
        for event in &events {
            let subscriber = &mut subscribers[event.token().0];
            loop {
                match subscriber.stream.read(&mut input) {
                    Ok(0) => anyhow::bail!("the server closed the connection"),
                    Ok(length) => {
                        let before = subscriber.got;
                        let mut refused = |reply: &str| bail!("the server answered: {reply}");
                        subscriber.got += subscriber.replies.feed(&input[..length], &mut refused)?;
                        left -= usize::from(before < wanted && subscriber.got >= wanted);
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
    Ok(())
}
