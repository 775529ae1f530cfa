//! [`ClusterConnection`]: a tool's authenticated RESP connection to a cluster, with failover between nodes.
//!
//! A command is sent again after a lost connection, so it must be safe to repeat.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dstore_resp::Reply;
use dstore_resp_client::{Client, RETRY_INTERVAL, Target};

use crate::access::ignore_loading_error;
use crate::info::NodeInfo;

/// Timeout for connecting and for each reply. It can be short, because tools poll the progress of a long operation instead of waiting for
/// one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a tool keeps retrying a command if the nodes are unreachable or have no leader. An election takes about a second.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The context of the last failure, when a command has been retried for too long.
#[derive(Debug)]
pub struct NoAnswer {
    is_mutation: bool,
}

impl std::fmt::Display for NoAnswer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_mutation {
            "no answer; if the change has begun, it continues by itself"
        } else {
            "no answer"
        })
    }
}

/// A connection to one node of a cluster, which fails over to the next node.
pub struct ClusterConnection {
    target: Target,
    client: Option<Client>,
}

impl ClusterConnection {
    /// Connects to the first node that answers.
    ///
    /// # Errors
    ///
    /// No node is reachable, or authentication fails.
    pub fn connect(target: Target) -> anyhow::Result<ClusterConnection> {
        let mut link = ClusterConnection { target, client: None };
        link.ensure_connected()?;
        Ok(link)
    }

    /// Returns the connection, and reconnects first if it was lost.
    ///
    /// # Errors
    ///
    /// No node is reachable, or authentication fails.
    pub fn ensure_connected(&mut self) -> anyhow::Result<&mut Client> {
        let mut failures = Vec::new();
        while self.client.is_none() && failures.len() < self.target.addresses.len() {
            let address = self.target.addresses[0].clone();
            // Rotate even on success, so that a later reconnect starts with another node.
            self.target.addresses.rotate_left(1);
            let connected = (self.target.dial)(&address, REPLY_TIMEOUT);
            match connected
                .and_then(|mut client| client.log_in(&self.target.login).or_else(ignore_loading_error).map(|()| client))
            {
                Ok(client) => self.client = Some(client),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
        }
        self.client.as_mut().with_context(|| format!("cannot connect to a node: {}", failures.join("; ")))
    }

    /// Drops the connection, for example after an error has left it in an unknown state. The next request reconnects.
    pub fn disconnect(&mut self) {
        self.client = None;
    }

    /// Sends a command, and retries for up to `RETRY_TIMEOUT` if the nodes are unreachable or have no leader. Set `is_mutation` if the
    /// command changes the cluster. A timeout error then warns that the change, if it has begun, will continue.
    ///
    /// # Errors
    ///
    /// No node answers, or the command is refused.
    pub fn call_with_retries(&mut self, request: &[&[u8]], is_mutation: bool) -> anyhow::Result<Reply> {
        let until = Instant::now() + RETRY_TIMEOUT;
        loop {
            let reply = self.ensure_connected().and_then(|client| {
                client.queue_command(request);
                client.read_reply()
            });
            let failure = match reply {
                Ok(Reply::Error(text)) if text.starts_with(b"NOQUORUM") || text.starts_with(b"LOADING") => {
                    anyhow!("{}; see `dstore cluster status`", String::from_utf8_lossy(&text))
                }
                Ok(Reply::Error(text)) => bail!("{}", explain_error_reply(&String::from_utf8_lossy(&text))),
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.disconnect();
            if Instant::now() >= until {
                return Err(failure.context(NoAnswer { is_mutation }));
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// The client address of each node, by node id. Empty if INFO fails, as when the user's ACL forbids it.
    pub fn fetch_client_addresses(&mut self) -> BTreeMap<String, String> {
        let info = self.ensure_connected().and_then(|client| {
            let sections = [client.call_text(&["INFO", "server"])?, client.call_text(&["INFO", "raft"])?];
            NodeInfo::parse(&sections.join("\r\n"))
        });
        let Ok(info) = info else {
            self.disconnect();
            return BTreeMap::new();
        };
        info.members.iter().filter_map(|member| Some((member.node.clone(), member.client_address()?))).collect()
    }

    /// Adds all members of the cluster to the addresses that are tried on failover.
    pub fn discover_members(&mut self) {
        for address in self.fetch_client_addresses().into_values() {
            if !self.target.addresses.contains(&address) {
                self.target.addresses.push(address);
            }
        }
    }

    /// Whether a connection is open. False after a request has got no reply.
    pub fn is_open(&self) -> bool {
        self.client.is_some()
    }

    /// Whether the node at `address` replies to PING. An error reply, such as NOPERM, counts too.
    pub fn responds_to_ping(&self, address: &str) -> bool {
        (self.target.dial)(address, REPLY_TIMEOUT).is_ok_and(|mut client| {
            client.queue_command(&["PING"]);
            client.read_reply().is_ok()
        })
    }
}

/// Translates a node's error reply into a message for the operator.
fn explain_error_reply(error: &str) -> &str {
    match error.split_once(' ') {
        Some(("NOAUTH", _)) => "the node wants a password: give --password-file FILE",
        Some(("ERR", "syntax error")) => "the node runs an older version, which does not know this request: upgrade it",
        Some(("ERR", why)) => why,
        _ => error,
    }
}
