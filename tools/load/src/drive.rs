//! [`run_load`]: keeps requests in flight on many connections, from one thread.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use mio::{Events, Interest, Poll, Token};

use crate::connector::{ConnectionOpener, Reconnector, Target};
use crate::replies::ReplyCounter;
use crate::stream::Stream;

/// The maximum number of bytes in one read from a socket.
const READ_CHUNK_BYTES: usize = 256 << 10;

/// The longest wait between two calls of [`LoadGenerator::should_continue`].
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Generates the requests of a benchmark, and receives their outcomes.
pub trait LoadGenerator {
    /// Appends up to `most` requests for one connection to `output`, and returns how many it appended. If it returns 0, that connection
    /// gets no further requests.
    fn next_requests(&mut self, output: &mut Vec<u8>, most: usize) -> usize;

    /// Called when a connection has received the replies to all of its pipelined requests. `requests` is their number, and `took` is the
    /// time until the last reply arrived.
    fn on_replies(&mut self, took: Duration, requests: usize);

    /// Called with the text of each error reply, and with [`NULL_REPLY_DESCRIPTION`](crate::NULL_REPLY_DESCRIPTION) for each null reply. The request still counts
    /// as answered.
    ///
    /// # Errors
    ///
    /// The failure invalidates the benchmark. The run ends with this error.
    fn on_error_reply(&mut self, reply: &str) -> anyhow::Result<()>;

    /// Called for requests that will never get a reply, because their connection broke or the run has ended. A broken connection is
    /// reopened afterwards.
    ///
    /// # Errors
    ///
    /// The failure invalidates the benchmark. The run ends with this error.
    fn on_requests_lost(&mut self, why: anyhow::Error, requests: usize) -> anyhow::Result<()>;

    /// Whether the run should continue. The event loop calls this many times a second, even if no server answers. On `false`, the run ends
    /// immediately, and unanswered requests are reported as [lost](LoadGenerator::on_requests_lost).
    fn should_continue(&mut self) -> bool;
}

/// Runs a benchmark: sends the generator's requests, with up to `pipeline` of them in flight on each connection. Returns when the generator
/// runs out of requests or asks to stop.
///
/// # Errors
///
/// The first connections cannot be opened, or the generator returns an error.
pub fn run_load(
    target: &Target,
    connections: usize,
    pipeline: usize,
    generator: &mut impl LoadGenerator,
) -> anyhow::Result<()> {
    let mut run = LoadTestRun::begin(target, connections, pipeline)?;
    for at in 0..connections {
        run.send_next_batch(at, generator)?;
    }
    let mut events = Events::with_capacity(1024);
    while run.busy > 0 && generator.should_continue() {
        match run.poll.poll(&mut events, Some(STOP_CHECK_INTERVAL)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            polled => polled?,
        }
        for event in &events {
            run.poll_connection(event.token().0, generator)?;
        }
        while let Some((at, stream)) = run.connector.next_reconnected() {
            run.busy -= 1;
            run.connections[at] = Some(run.register_connection(at, stream)?);
            run.send_next_batch(at, generator)?;
        }
    }
    match run.connections.iter().flatten().map(|connection| connection.pending).sum() {
        0 => Ok(()),
        pending => generator.on_requests_lost(anyhow::anyhow!("no reply in time"), pending),
    }
}

struct Connection {
    stream: Stream,
    output: Vec<u8>,
    sent: usize,
    replies: ReplyCounter,
    /// The number of replies still expected.
    pending: usize,
    group: usize,
    begun: Instant,
}

struct LoadTestRun {
    pipeline: usize,
    poll: Poll,
    /// The connections by number. An entry is `None` while it is reconnecting.
    connections: Vec<Option<Connection>>,
    /// The number of connections that have requests in flight or are reconnecting.
    busy: usize,
    connector: Reconnector,
    input: Vec<u8>,
}

impl LoadTestRun {
    fn begin(target: &Target, connections: usize, pipeline: usize) -> anyhow::Result<LoadTestRun> {
        let mut opener = ConnectionOpener::new(target.clone());
        let opened = (0..connections).map(|at| opener.open(at)).collect::<Result<Vec<_>, _>>()?;
        let connector = Reconnector::start(opener)?;
        let input = vec![0; READ_CHUNK_BYTES];
        let mut run = LoadTestRun { pipeline, poll: Poll::new()?, connections: Vec::new(), busy: 0, connector, input };
        for (at, stream) in opened.into_iter().enumerate() {
            let connection = run.register_connection(at, stream)?;
            run.connections.push(Some(connection));
        }
        Ok(run)
    }

    fn register_connection(&self, at: usize, mut stream: Stream) -> anyhow::Result<Connection> {
        self.poll.registry().register(&mut stream.socket, Token(at), Interest::READABLE | Interest::WRITABLE)?;
        let (output, replies) = (Vec::new(), ReplyCounter::default());
        Ok(Connection { stream, output, sent: 0, replies, pending: 0, group: 0, begun: Instant::now() })
    }

    /// Sends the next requests of a connection, if the generator has any.
    fn send_next_batch(&mut self, at: usize, generator: &mut impl LoadGenerator) -> anyhow::Result<()> {
        let Some(connection) = &mut self.connections[at] else { return Ok(()) };
        connection.output.clear();
        let group = generator.next_requests(&mut connection.output, self.pipeline);
        if group == 0 {
            return Ok(());
        }
        (connection.sent, connection.begun) = (0, Instant::now());
        (connection.pending, connection.group) = (group, group);
        self.busy += 1;
        match connection.send_buffered_requests() {
            Ok(()) => Ok(()),
            Err(error) => self.reconnect(at, error, generator),
        }
    }

    fn poll_connection(&mut self, at: usize, generator: &mut impl LoadGenerator) -> anyhow::Result<()> {
        let Some(connection) = &mut self.connections[at] else { return Ok(()) };
        let mut refusal = None;
        let mut on_error = |text: &str| {
            generator.on_error_reply(text).map_err(|error| {
                refusal = Some(error);
                anyhow::anyhow!("the player gives up")
            })
        };
        match connection.send_and_receive(&mut self.input, &mut on_error) {
            Ok(false) => Ok(()),
            Ok(true) => {
                self.busy -= 1;
                generator.on_replies(connection.begun.elapsed(), connection.group);
                self.send_next_batch(at, generator)
            }
            Err(error) => match refusal {
                Some(refusal) => Err(refusal),
                None => self.reconnect(at, error, generator),
            },
        }
    }

    /// Drops a broken connection. If it had requests in flight, reports them as lost and asks the background thread to reconnect.
    fn reconnect(&mut self, at: usize, why: anyhow::Error, generator: &mut impl LoadGenerator) -> anyhow::Result<()> {
        let pending = self.connections[at].take().map_or(0, |connection| connection.pending);
        if pending == 0 {
            // The generator has no more requests for this connection.
            return Ok(());
        }
        generator.on_requests_lost(anyhow::anyhow!("connection lost: {why:#}"), pending)?;
        self.connector.request_reconnect(at);
        Ok(())
    }
}

impl Connection {
    /// Sends pending requests and reads available replies, without blocking. Returns whether all of the connection's requests in flight
    /// have now been answered.
    fn send_and_receive(
        &mut self,
        input: &mut [u8],
        on_error: &mut dyn FnMut(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        self.send_buffered_requests()?;
        loop {
            match self.stream.read(input) {
                Ok(0) => bail!("the server closed the connection"),
                Ok(length) => {
                    let whole = self.replies.feed(&input[..length], on_error)?;
                    ensure!(whole <= self.pending, "more replies than requests");
                    self.pending -= whole;
                    if whole > 0 && self.pending == 0 {
                        return Ok(true);
                    }
                    if length < input.len() && self.stream.short_read_means_drained() {
                        return Ok(false);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn send_buffered_requests(&mut self) -> anyhow::Result<()> {
        while self.sent < self.output.len() {
            match self.stream.write(&self.output[self.sent..]) {
                Ok(length) => self.sent += length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        match self.stream.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error.into()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// A generator that ends the run without waiting for replies.
    struct Impatient {
        lost: usize,
    }

    impl LoadGenerator for Impatient {
        fn next_requests(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
            output.extend(b"PING\r\n".repeat(most));
            most
        }

        fn on_replies(&mut self, _: Duration, _: usize) {}

        fn on_error_reply(&mut self, reply: &str) -> anyhow::Result<()> {
            bail!("{reply}")
        }

        fn on_requests_lost(&mut self, _: anyhow::Error, requests: usize) -> anyhow::Result<()> {
            self.lost += requests;
            Ok(())
        }

        fn should_continue(&mut self) -> bool {
            false
        }
    }

    #[test]
    fn requests_without_a_reply_at_the_end_are_lost() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let target =
            Target { addresses: vec![silent.local_addr().unwrap().to_string()], tls: None, greeting: Vec::new() };
        let mut generator = Impatient { lost: 0 };
        run_load(&target, 2, 3, &mut generator).unwrap();
        assert_eq!(generator.lost, 6);
    }
}
