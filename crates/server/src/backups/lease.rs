//! [`LeaseClient`]: asks this node for the lease on running the backups, and for the cluster's members.

use std::time::Duration;

use anyhow::{Context, bail};
use dstore_client::info::{Member, NodeInfo};
use dstore_resp::Reply;
use dstore_resp_client::{Client, Target};

/// A reply that takes longer is of little use, since the lease lasts ten seconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a request is repeated that the system range has not committed yet, and how often it is repeated.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
const COMMIT_POLLS_MAX: usize = 50;

/// Who holds the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lease {
    /// This node holds it.
    Held {
        /// The time of the latest BGSAVE in Unix milliseconds, or 0.
        request_ms: u64,
    },
    /// Another node holds it.
    Taken,
    /// The cluster has refused it to this node, but names no other holder.
    Vacant,
}

/// See the [module](self).
pub(super) struct LeaseClient {
    node: Target,
    place: String,
    /// `None` after a failure, since a late reply would be taken for that of the next request.
    client: Option<Client>,
}

impl LeaseClient {
    pub(super) fn new(node: Target, place: String) -> LeaseClient {
        LeaseClient { node, place, client: None }
    }

    /// Asks for the lease, or renews it.
    pub(super) fn acquire(&mut self) -> anyhow::Result<Lease> {
        let reply = self.call_until_committed("LEASE")?;
        let Reply::Array(parts) = &reply else { bail!("the lease is described by {reply:?}") };
        let numbers = parts.iter().map(|part| match part {
            Reply::Bulk(text) => std::str::from_utf8(text).ok()?.parse::<u64>().ok(),
            _ => None,
        });
        match numbers.collect::<Option<Vec<_>>>().as_deref() {
            Some(&[1, _, request_ms]) => Ok(Lease::Held { request_ms }),
            Some([0, 0, _]) => Ok(Lease::Vacant),
            Some([0, _, _]) => Ok(Lease::Taken),
            _ => bail!("the lease is described by {reply:?}"),
        }
    }

    /// Gives the lease up, so that another node need not wait for its end.
    pub(super) fn release(&mut self) {
        // After a failure, the lease expires.
        let _ = self.call_until_committed("RELEASE");
    }

    pub(super) fn members(&mut self) -> anyhow::Result<Vec<Member>> {
        let info = self.with_client(|client| client.call_text(&["INFO", "server", "raft"]))?;
        Ok(NodeInfo::parse(&info).context("this node")?.members)
    }

    fn call_until_committed(&mut self, subcommand: &str) -> anyhow::Result<Reply> {
        let place = self.place.clone();
        for _ in 0..COMMIT_POLLS_MAX {
            match self.with_client(|client| client.call(&["KV.BACKUP", subcommand, &place]))? {
                Reply::Array(parts) if parts.len() != 3 => std::thread::sleep(COMMIT_POLL_INTERVAL),
                reply => return Ok(reply),
            }
        }
        bail!("the system range has not committed the lease")
    }

    fn with_client<T>(&mut self, call: impl FnOnce(&mut Client) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => (self.node.dial)(&self.node.addresses[0], REPLY_TIMEOUT)?,
        };
        let result = call(&mut client)?;
        self.client = Some(client);
        Ok(result)
    }
}
