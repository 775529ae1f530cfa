//! [`Connection`]: the little of the Redis protocol that the loads need.

use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use dstore_testkit::client::pack;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::load::Client;

/// A connection to dstore or Redis.
pub(crate) struct Connection {
    stream: TcpStream,
    request: Vec<u8>,
    reply: Vec<u8>,
    /// Whether each SET is followed by a WAITAOF for the primary and one replica.
    waits_for_aof: bool,
}

impl Connection {
    pub(super) async fn to(address: SocketAddr, waits_for_aof: bool) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(address).await.with_context(|| format!("the server at {address}"))?;
        stream.set_nodelay(true)?;
        Ok(Connection { stream, request: Vec::new(), reply: Vec::new(), waits_for_aof })
    }

    /// Sends commands together, and reads until their replies are whole.
    async fn ask(&mut self, commands: &[&[&[u8]]], is_whole: fn(&[u8]) -> bool) -> anyhow::Result<()> {
        self.request.clear();
        self.reply.clear();
        commands.iter().for_each(|arguments| pack(&mut self.request, arguments));
        self.stream.write_all(&self.request).await?;
        while !is_whole(&self.reply) {
            if self.stream.read_buf(&mut self.reply).await? == 0 {
                bail!("the server closed the connection");
            }
            // Only an error or a missing value has this sign.
            ensure!(!self.reply.contains(&b'-'), "the server answered: {}", self.reply.escape_ascii());
        }
        Ok(())
    }
}

impl Client for Connection {
    async fn set(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        let set: &[&[u8]] = &[b"SET", key, value];
        if !self.waits_for_aof {
            return self.ask(&[set], is_whole).await;
        }
        // Without a timeout, the two counts come only when they are reached.
        let has_counts = |reply: &[u8]| reply.len() == b"+OK\r\n*2\r\n:1\r\n:1\r\n".len();
        self.ask(&[set, &[b"WAITAOF", b"1", b"1", b"0"]], has_counts).await
    }

    async fn get(&mut self, key: &[u8]) -> anyhow::Result<usize> {
        self.ask(&[&[b"GET", key]], is_whole).await?;
        Ok(bulk_bytes(&self.reply).unwrap_or(0))
    }
}

/// The length that a string says it has, with what follows up to its bytes.
fn bulk_head(reply: &[u8]) -> Option<(usize, usize)> {
    let end = reply.windows(2).position(|pair| pair == b"\r\n")?;
    let length = std::str::from_utf8(reply.get(1..end)?).ok()?.parse().ok()?;
    Some((end + 2, length))
}

fn bulk_bytes(reply: &[u8]) -> Option<usize> {
    bulk_head(reply).filter(|_| reply.starts_with(b"$")).map(|(_, length)| length)
}

/// Whether this is a whole reply: a line, or a string.
fn is_whole(reply: &[u8]) -> bool {
    if !reply.ends_with(b"\r\n") {
        return false;
    }
    match bulk_bytes(reply) {
        Some(length) => bulk_head(reply).is_some_and(|(head, _)| reply.len() == head + length + 2),
        None => true, // `$-1` too: no length is negative
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_whole_when_its_last_byte_has_come() {
        for whole in ["+OK\r\n", "$5\r\nhello\r\n", "$-1\r\n", "-ERR no\r\n", "$4\r\n\r\n\r\n\r\n"] {
            for length in 0..whole.len() {
                assert!(!is_whole(&whole.as_bytes()[..length]), "{length} bytes of {whole:?}");
            }
            assert!(is_whole(whole.as_bytes()), "{whole:?}");
        }
    }
}
