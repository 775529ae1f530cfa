//! [`Pool`]: connections that share a batch of requests, and repeat those that fail.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_testkit::client::{Client, Reply, pack};

pub(super) const CONNECTIONS: usize = 6;

/// How long a batch may fail, and the pause before it is tried again.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// See the [module](self).
pub(super) struct Pool {
    servers: Vec<SocketAddr>,
    /// Whether pipelines keep their order only for each key. Redis has no such command.
    is_by_key: bool,
    /// `None` for a connection that is not open.
    clients: [Option<Client>; CONNECTIONS],
    /// The connections that were opened so far. Each goes to the next server.
    opened: usize,
    retries: usize,
}

impl Pool {
    pub(super) fn new(servers: Vec<SocketAddr>, is_by_key: bool) -> Pool {
        Pool { servers, is_by_key, clients: Default::default(), opened: 0, retries: 0 }
    }

    /// The number of times that a request was repeated.
    pub(super) fn retries(&self) -> usize {
        self.retries
    }

    /// Sends a command whose words have no spaces.
    pub(super) fn call(&mut self, line: &str) -> anyhow::Result<Reply> {
        let mut request = Vec::new();
        pack(&mut request, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        Ok(self.exchange(&[request])?.remove(0))
    }

    pub(super) fn key_count(&mut self) -> anyhow::Result<f64> {
        match self.call("DBSIZE")? {
            Reply::Integer(keys) => Ok(keys as f64),
            other => bail!("DBSIZE was answered with {other:?}"),
        }
    }

    /// Returns one reply for each of the encoded requests. None is an error.
    pub(super) fn exchange(&mut self, requests: &[Vec<u8>]) -> anyhow::Result<Vec<Reply>> {
        let (mut replies, begun) = (vec![Reply::Null; requests.len()], Instant::now());
        let mut open = Vec::from_iter(0..requests.len());
        while !open.is_empty() {
            let shares = open.chunks(open.len().div_ceil(CONNECTIONS));
            for (connection, share) in shares.clone().enumerate() {
                self.send(connection, &Vec::from_iter(share.iter().map(|at| &requests[*at][..])).concat());
            }
            for (connection, share) in shares.enumerate() {
                for at in share {
                    replies[*at] = self.receive(connection);
                }
            }
            open.retain(|at| matches!(replies[*at], Reply::Error(_)));
            if let Some(first) = open.first() {
                ensure!(begun.elapsed() < PATIENCE, "a request keeps failing: {:?}", replies[*first]);
                self.retries += open.len();
                std::thread::sleep(RETRY_AFTER);
            }
        }
        Ok(replies)
    }

    /// A failure closes the connection, which [`Pool::receive`] then reports.
    fn send(&mut self, connection: usize, requests: &[u8]) {
        let mut client = self.clients[connection].take().or_else(|| self.open());
        self.clients[connection] = client.take_if(|client| client.send(requests).is_ok());
    }

    fn receive(&mut self, connection: usize) -> Reply {
        let reply = self.clients[connection].as_mut().and_then(|client| client.receive().ok());
        reply.unwrap_or_else(|| {
            self.clients[connection] = None;
            Reply::Error("the connection is broken".to_owned())
        })
    }

    fn open(&mut self) -> Option<Client> {
        let server = self.servers[self.opened % self.servers.len()];
        self.opened += 1;
        let mut client = Client::connect(server, PATIENCE).ok()?;
        if self.is_by_key && !matches!(client.call(&[b"KV.ORDER", b"KEY"]), Ok(Reply::Simple(_))) {
            return None;
        }
        Some(client)
    }
}
