//! [`Target`]: connects to the cluster that is imported into, and tells permanent errors from transient ones.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_resp::{DatabaseCount, Reply};
use dstore_transfer::command::Command;

use crate::client::{Client, Dial, Login};

/// Maximum time for connecting and for a reply: longer than any node takes to give up on a command.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a cluster may refuse commands, for example without a quorum, before the import gives up.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the import keeps retrying its first connection to the cluster. The time is short, so that a wrong address fails quickly.
pub(crate) const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before retrying a failed connection or command.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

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

    pub(crate) fn connect_within(&self, patience: Duration) -> anyhow::Result<Client> {
        let until = Instant::now() + patience;
        loop {
            let mut last = None;
            for address in &self.addresses {
                let connected = (self.dial)(address, REPLY_TIMEOUT).and_then(|mut client| {
                    client.log_in(&self.login)?;
                    client.call(&["PING"])?;
                    Ok(client)
                });
                match connected {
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

/// Databases that the cluster is known to have.
#[derive(Default)]
pub(crate) struct KnownTargetDatabases(BTreeSet<u64>);

impl KnownTargetDatabases {
    /// Adds the database that `command` uses to the cluster if that lacks it, or fails. Without this check, SELECT would fail and the
    /// command would run in the previously selected database.
    pub(crate) fn check_database_exists(&mut self, target: &Target, command: &Command) -> anyhow::Result<()> {
        let (database, until) = (command.database, Instant::now() + RETRY_TIMEOUT);
        let mut refusal: Option<String> = None;
        // Database 0 always exists.
        while database != 0 && !self.0.contains(&database) {
            let mut client = target.connect()?;
            client.queue_command(&["SELECT", &database.to_string()]);
            match client.read_reply() {
                Ok(Reply::Error(text)) if is_permanent_error_reply(&text) => {
                    if let Some(why) = refusal {
                        bail!("the source uses database {database}, which the cluster does not have: {why}");
                    }
                    // Another connection may have added it meanwhile, so a refusal counts only if SELECT fails again.
                    refusal = match text.starts_with(b"ERR DB index") && Instant::now() < until {
                        true => add_databases(&mut client, database),
                        false => Some(String::from_utf8_lossy(&text).into_owned()),
                    };
                }
                Err(error) if Instant::now() >= until => return Err(error),
                Ok(Reply::Error(text)) if Instant::now() >= until => {
                    bail!(
                        "the cluster keeps refusing to select database {database}: {}",
                        String::from_utf8_lossy(&text)
                    )
                }
                // The node has failed, or cannot answer now.
                Err(_) | Ok(Reply::Error(_)) => std::thread::sleep(RETRY_INTERVAL),
                Ok(_) => _ = self.0.insert(database),
            }
        }
        Ok(())
    }
}

/// Raises the number of the cluster's databases to the next power of two that includes `database`. Returns the reason if that cannot work.
fn add_databases(client: &mut Client, database: u64) -> Option<String> {
    if DatabaseCount::MAX.database(database).is_none() {
        return Some(format!("a cluster has at most {}", DatabaseCount::MAX.get()));
    }
    let count = (database + 1).next_power_of_two().to_string();
    client.queue_command(&["CONFIG", "SET", "databases", &count]);
    match client.read_reply() {
        Ok(Reply::Error(text)) if is_permanent_error_reply(&text) => {
            Some(format!("it answers CONFIG SET databases {count} with {}", String::from_utf8_lossy(&text)))
        }
        _ => None,
    }
}

/// Whether trying again will not help: the password or the rights are wrong.
fn is_auth_error(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    ["WRONGPASS", "NOAUTH", "NOPERM", "ERR AUTH"].iter().any(|code| text.contains(code))
}

/// Whether an error reply is about the command itself, and not about the cluster's state at the moment: trying again will not help.
pub(crate) fn is_permanent_error_reply(error: &[u8]) -> bool {
    [&b"ERR "[..], b"WRONGTYPE ", b"NOPERM "].iter().any(|code| error.starts_with(code))
}
