//! [`drive`]: keeps requests under way on many connections, from one thread.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use mio::{Events, Interest, Poll, Token};

use crate::connector::{Connector, Opener, Target};
use crate::replies::Replies;
use crate::stream::Stream;

/// Bytes that are read at once.
const READ_BYTES: usize = 256 << 10;

/// The player is asked this often whether the run goes on.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Decides what is asked, and hears what came of it.
pub trait Player {
    /// Appends the next requests of a connection, `most` of them at most, and returns their number. After 0, the connection is
    /// not used any more.
    fn ask(&mut self, output: &mut Vec<u8>, most: usize) -> usize;

    /// So many requests were sent together, and all of them answered within `took`.
    fn answered(&mut self, took: Duration, requests: usize);

    /// A reply is an error, or [`NOTHING`](crate::NOTHING). It also counts as answered.
    ///
    /// # Errors
    ///
    /// The run is worth nothing with it, and ends.
    fn refused(&mut self, reply: &str) -> anyhow::Result<()>;

    /// So many requests get no reply: their connection broke and is opened again, or the run has ended.
    ///
    /// # Errors
    ///
    /// The run is worth nothing with it, and ends.
    fn lost(&mut self, why: anyhow::Error, requests: usize) -> anyhow::Result<()>;

    /// Asked many times a second, also if no server answers. After `false`, the run ends at once, and requests without a
    /// reply are [lost](Player::lost).
    fn goes_on(&mut self) -> bool;
}

/// Lets a player use so many connections, each with a pipeline of so many requests. Returns when it has nothing more to ask.
///
/// # Errors
///
/// The first connections cannot be opened, or the player gives up.
pub fn drive(target: &Target, connections: usize, pipeline: usize, player: &mut impl Player) -> anyhow::Result<()> {
    let mut run = Run::begin(target, connections, pipeline)?;
    for at in 0..connections {
        run.next_group(at, player)?;
    }
    let mut events = Events::with_capacity(1024);
    while run.busy > 0 && player.goes_on() {
        match run.poll.poll(&mut events, Some(LOOK_INTERVAL)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            polled => polled?,
        }
        for event in &events {
            run.serve(event.token().0, player)?;
        }
        while let Some((at, stream)) = run.connector.next() {
            run.busy -= 1;
            run.connections[at] = Some(run.register(at, stream)?);
            run.next_group(at, player)?;
        }
    }
    match run.connections.iter().flatten().map(|connection| connection.owed).sum() {
        0 => Ok(()),
        owed => player.lost(anyhow::anyhow!("no reply in time"), owed),
    }
}

struct Connection {
    stream: Stream,
    output: Vec<u8>,
    sent: usize,
    replies: Replies,
    /// Replies that are owed.
    owed: usize,
    group: usize,
    begun: Instant,
}

struct Run {
    pipeline: usize,
    poll: Poll,
    /// None while a connection is opened again.
    connections: Vec<Option<Connection>>,
    /// Connections with requests under way, and those that are opened again.
    busy: usize,
    connector: Connector,
    input: Vec<u8>,
}

impl Run {
    fn begin(target: &Target, connections: usize, pipeline: usize) -> anyhow::Result<Run> {
        let mut opener = Opener::new(target.clone());
        let opened = (0..connections).map(|at| opener.open(at)).collect::<Result<Vec<_>, _>>()?;
        let connector = Connector::start(opener)?;
        let input = vec![0; READ_BYTES];
        let mut run = Run { pipeline, poll: Poll::new()?, connections: Vec::new(), busy: 0, connector, input };
        for (at, stream) in opened.into_iter().enumerate() {
            let connection = run.register(at, stream)?;
            run.connections.push(Some(connection));
        }
        Ok(run)
    }

    fn register(&self, at: usize, mut stream: Stream) -> anyhow::Result<Connection> {
        self.poll.registry().register(&mut stream.socket, Token(at), Interest::READABLE | Interest::WRITABLE)?;
        let (output, replies) = (Vec::new(), Replies::default());
        Ok(Connection { stream, output, sent: 0, replies, owed: 0, group: 0, begun: Instant::now() })
    }

    /// Sends the next requests of a connection, if the player has any.
    fn next_group(&mut self, at: usize, player: &mut impl Player) -> anyhow::Result<()> {
        let Some(connection) = &mut self.connections[at] else { return Ok(()) };
        connection.output.clear();
        let group = player.ask(&mut connection.output, self.pipeline);
        if group == 0 {
            return Ok(());
        }
        (connection.sent, connection.begun) = (0, Instant::now());
        (connection.owed, connection.group) = (group, group);
        self.busy += 1;
        match connection.send() {
            Ok(()) => Ok(()),
            Err(error) => self.lose(at, error, player),
        }
    }

    fn serve(&mut self, at: usize, player: &mut impl Player) -> anyhow::Result<()> {
        let Some(connection) = &mut self.connections[at] else { return Ok(()) };
        let mut refusal = None;
        let mut odd = |text: &str| {
            player.refused(text).map_err(|error| {
                refusal = Some(error);
                anyhow::anyhow!("the player gives up")
            })
        };
        match connection.serve(&mut self.input, &mut odd) {
            Ok(false) => Ok(()),
            Ok(true) => {
                self.busy -= 1;
                player.answered(connection.begun.elapsed(), connection.group);
                self.next_group(at, player)
            }
            Err(error) => match refusal {
                Some(refusal) => Err(refusal),
                None => self.lose(at, error, player),
            },
        }
    }

    /// Drops a broken connection, and has it opened again.
    fn lose(&mut self, at: usize, why: anyhow::Error, player: &mut impl Player) -> anyhow::Result<()> {
        let owed = self.connections[at].take().map_or(0, |connection| connection.owed);
        if owed == 0 {
            // The player has nothing more to ask on it.
            return Ok(());
        }
        player.lost(anyhow::anyhow!("connection lost: {why:#}"), owed)?;
        self.connector.want(at);
        Ok(())
    }
}

impl Connection {
    /// Continues to send and to receive. Returns whether the last reply of the group has come.
    fn serve(&mut self, input: &mut [u8], odd: &mut dyn FnMut(&str) -> anyhow::Result<()>) -> anyhow::Result<bool> {
        self.send()?;
        loop {
            match self.stream.read(input) {
                Ok(0) => bail!("the server closed the connection"),
                Ok(length) => {
                    let whole = self.replies.take(&input[..length], odd)?;
                    ensure!(whole <= self.owed, "more replies than requests");
                    self.owed -= whole;
                    if whole > 0 && self.owed == 0 {
                        return Ok(true);
                    }
                    if length < input.len() && self.stream.tells_when_empty() {
                        return Ok(false);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn send(&mut self) -> anyhow::Result<()> {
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

    /// Waits for no reply.
    struct Impatient {
        lost: usize,
    }

    impl Player for Impatient {
        fn ask(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
            output.extend(b"PING\r\n".repeat(most));
            most
        }

        fn answered(&mut self, _: Duration, _: usize) {}

        fn refused(&mut self, reply: &str) -> anyhow::Result<()> {
            bail!("{reply}")
        }

        fn lost(&mut self, _: anyhow::Error, requests: usize) -> anyhow::Result<()> {
            self.lost += requests;
            Ok(())
        }

        fn goes_on(&mut self) -> bool {
            false
        }
    }

    #[test]
    fn requests_without_a_reply_at_the_end_are_lost() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let target =
            Target { addresses: vec![silent.local_addr().unwrap().to_string()], tls: None, greeting: Vec::new() };
        let mut player = Impatient { lost: 0 };
        drive(&target, 2, 3, &mut player).unwrap();
        assert_eq!(player.lost, 6);
    }
}
