//! [`KnownTargetDatabases`]: adds the databases that an import needs to the cluster.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::bail;
use dstore_resp::{DatabaseCount, Reply};
use dstore_resp_client::{Client, RETRY_INTERVAL, RETRY_TIMEOUT, Target, is_permanent_error_reply};

/// Databases that the cluster is known to have.
#[derive(Default)]
pub(crate) struct KnownTargetDatabases(BTreeSet<u64>);

impl KnownTargetDatabases {
    /// Adds a database to the cluster if that lacks it, or fails. Without this check, SELECT would fail and a
    /// command would run in the previously selected database.
    pub(crate) fn check_database_exists(&mut self, target: &Target, database: u64) -> anyhow::Result<()> {
        let until = Instant::now() + RETRY_TIMEOUT;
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
