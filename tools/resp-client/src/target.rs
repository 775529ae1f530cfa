//! [`Target`]: the addresses of a cluster, with failover between them.

use std::time::{Duration, Instant};

use anyhow::bail;

use crate::client::{Client, Dial, Login};
use crate::error::is_auth_error;

/// Maximum time for connecting and for a reply: longer than any node takes to give up on a command.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a cluster may refuse commands, for example without a quorum, before a tool gives up.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a tool keeps retrying its first connection. The time is short, so that a wrong address fails quickly.
pub const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before retrying a failed connection or command.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The addresses and credentials of a DSTORE cluster.
#[derive(Clone)]
pub struct Target {
    /// The nodes' addresses, `host:port`. The first one that answers is used.
    pub addresses: Vec<String>,
    /// The credentials for the cluster.
    pub login: Login,
    /// The function that opens a connection to a node, with or without TLS.
    pub dial: Dial,
}

impl Target {
    /// Connects to the first node that answers. If none answers, retries for up to `RETRY_TIMEOUT`.
    ///
    /// # Errors
    ///
    /// No node answers, or the password is wrong.
    pub fn connect(&self) -> anyhow::Result<Client> {
        self.connect_within(RETRY_TIMEOUT)
    }

    /// Connects to the node at `address`, logs in, and checks that it answers.
    pub fn connect_to(&self, address: &str, timeout: Duration) -> anyhow::Result<Client> {
        let mut client = (self.dial)(address, timeout)?;
        client.log_in(&self.login)?;
        client.call(&["PING"])?;
        Ok(client)
    }

    /// Connects to the first node that answers. If none answers, retries for the time `patience`.
    pub fn connect_within(&self, patience: Duration) -> anyhow::Result<Client> {
        let until = Instant::now() + patience;
        loop {
            let mut last = None;
            for address in &self.addresses {
                match self.connect_to(address, REPLY_TIMEOUT) {
                    Ok(client) => return Ok(client),
                    Err(error) => last = Some(error.context(format!("the node {address}"))),
                }
            }
            let Some(error) = last else { bail!("no address of a node is given") };
            if Instant::now() >= until || is_auth_error(&error) {
                return Err(error);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
