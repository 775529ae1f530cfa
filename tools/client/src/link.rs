//! [`Link`]: a tool's connection to a cluster, as one of its users.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dstore_import::{Client, Target};
use dstore_resp::Reply;

use crate::access::unless_unconfirmed;
use crate::info::NodeInfo;

/// Time for a node to accept a connection, and for each answer. No request waits for a change.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How long nodes may be silent or without a leader, once one has answered. An election takes a second.
pub const SILENCE_MAX: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A connection to one node of a cluster. If that fails, the next node is used.
pub struct Link {
    target: Target,
    client: Option<Client>,
}

impl Link {
    /// Connects to the first node that answers.
    ///
    /// # Errors
    ///
    /// No node answers, or the user is refused.
    pub fn connect(target: Target) -> anyhow::Result<Link> {
        let mut link = Link { target, client: None };
        link.client()?;
        Ok(link)
    }

    /// The connection, which is opened again if it was lost.
    ///
    /// # Errors
    ///
    /// No node answers, or the user is refused.
    pub fn client(&mut self) -> anyhow::Result<&mut Client> {
        let mut failures = Vec::new();
        while self.client.is_none() && failures.len() < self.target.addresses.len() {
            let address = self.target.addresses[0].clone();
            // The next attempt begins with another node, also after this connection is lost.
            self.target.addresses.rotate_left(1);
            let connected = (self.target.dial)(&address, ANSWER_WITHIN);
            match connected
                .and_then(|mut client| client.log_in(&self.target.login).or_else(unless_unconfirmed).map(|()| client))
            {
                Ok(client) => self.client = Some(client),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
        }
        self.client.as_mut().with_context(|| format!("cannot connect to a node: {}", failures.join("; ")))
    }

    /// Gives up the connection, whose state is unknown.
    pub fn disconnect(&mut self) {
        self.client = None;
    }

    /// Sends a command, and again while nodes are silent or have no leader. `changes` is whether it changes the cluster.
    ///
    /// # Errors
    ///
    /// No node answers, or the command is refused.
    pub fn ask(&mut self, request: &[&[u8]], changes: bool) -> anyhow::Result<Reply> {
        let until = Instant::now() + SILENCE_MAX;
        loop {
            let reply = self.client().and_then(|client| {
                client.put(request);
                client.reply()
            });
            let silence = match reply {
                Ok(Reply::Error(text)) if text.starts_with(b"NOQUORUM") || text.starts_with(b"LOADING") => {
                    anyhow!("{}", String::from_utf8_lossy(&text))
                }
                Ok(Reply::Error(text)) => bail!("{}", refusal(&String::from_utf8_lossy(&text))),
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.disconnect();
            if Instant::now() >= until {
                return Err(silence.context(if changes {
                    "no answer; if the change has begun, it continues by itself"
                } else {
                    "no answer"
                }));
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// The nodes' addresses for clients, by their ids. Empty if INFO fails: the user may lack the right to it.
    pub fn addresses(&mut self) -> BTreeMap<String, String> {
        let info = self.client().and_then(|client| {
            let sections = [client.call_text(&["INFO", "server"])?, client.call_text(&["INFO", "raft"])?];
            NodeInfo::parse(&sections.join("\r\n"))
        });
        let Ok(info) = info else {
            self.disconnect();
            return BTreeMap::new();
        };
        info.members.iter().filter_map(|member| Some((member.node.clone(), member.address()?))).collect()
    }

    /// From now on, also tries the nodes that were not named.
    pub fn learn_members(&mut self) {
        for address in self.addresses().into_values() {
            if !self.target.addresses.contains(&address) {
                self.target.addresses.push(address);
            }
        }
    }

    /// Whether the last request was answered.
    pub fn is_open(&self) -> bool {
        self.client.is_some()
    }

    /// Whether a node answers. An error such as NOPERM is an answer too.
    pub fn is_up(&self, address: &str) -> bool {
        (self.target.dial)(address, ANSWER_WITHIN).is_ok_and(|mut client| {
            client.put(&["PING"]);
            client.reply().is_ok()
        })
    }
}

/// A node's error in the words of this program.
fn refusal(error: &str) -> &str {
    match error.split_once(' ') {
        Some(("NOAUTH", _)) => "the node wants a password: give --password-file FILE",
        Some(("ERR", why)) if why.starts_with("unknown command 'KV.CLUSTER'") => {
            "the node runs an older version: give --cluster-secret-file FILE"
        }
        Some(("ERR", why)) if why.starts_with("unknown command") => {
            "the node runs a version without ranges: upgrade it"
        }
        Some(("ERR", "syntax error")) => "the node runs an older version, which does not know this request: upgrade it",
        Some(("ERR", why)) => why,
        _ => error,
    }
}
