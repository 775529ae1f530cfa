//! [`RunningImportMarker`]: keeps a second import from beginning while one runs.
//!
//! The stored checkpoint looks the same whether its import is running or was killed, but a connection ends with its process. So each import
//! subscribes to a Pub/Sub channel, and refuses to start if the channel has another subscriber.
//!
//! This check is best effort. If it misses an import, the two conflict on the checkpoint key later, and one of them fails.

use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_resp_client::reply::{find_named_field, parse_integer};
use dstore_resp_client::{Client, RETRY_INTERVAL, Target};

const IMPORT_PRESENCE_CHANNEL: &str = "dstore:import";
/// How long a new import waits for another import's Pub/Sub subscription to disappear, since the nodes need time to notice that an import
/// has ended.
const OTHER_IMPORT_EXIT_WAIT: Duration = Duration::from_secs(3);

/// A Pub/Sub subscription by which other imports detect that this import is running. Dropping this value ends the subscription.
pub(crate) struct RunningImportMarker {
    subscriber: Option<Client>,
}

impl RunningImportMarker {
    pub(crate) fn announce(target: &Target) -> RunningImportMarker {
        let subscriber = target.connect_within(Duration::ZERO).ok().and_then(|mut client| {
            // The name only helps an operator to find the connection.
            let _ = client.call(&["CLIENT", "SETNAME", IMPORT_PRESENCE_CHANNEL]);
            client.call(&["SUBSCRIBE", IMPORT_PRESENCE_CHANNEL]).ok().map(|_| client)
        });
        RunningImportMarker { subscriber }
    }

    /// Fails if another import runs.
    pub(crate) fn check_no_other_import(&self, client: &mut Client) -> anyhow::Result<()> {
        let until = Instant::now() + OTHER_IMPORT_EXIT_WAIT;
        loop {
            let count = client
                .call(&["PUBSUB", "NUMSUB", IMPORT_PRESENCE_CHANNEL])
                .and_then(|reply| parse_integer(find_named_field(&reply, IMPORT_PRESENCE_CHANNEL)?));
            if count.unwrap_or(0) <= i64::from(self.subscriber.is_some()) {
                return Ok(());
            }
            ensure!(
                Instant::now() < until,
                "another import into this cluster is running: end it first. One import copies all primaries of a Redis Cluster. If the \
                 other's machine is gone, close its connection with CLIENT KILL: it has the name {IMPORT_PRESENCE_CHANNEL}"
            );
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
