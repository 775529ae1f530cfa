//! [`SpareConnections`] keeps an authenticated spare connection to each node, so that the archiver can fail over during an
//! outage.
//!
//! A node admits no new clients while the range that stores the ACL users has no quorum and fewer than half of the nodes are in contact. It
//! still serves existing connections, so the archiver logs in to every node in advance.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use dstore_resp_client::{Client, Target};

use crate::connection::dial;
use crate::files::lock;

/// How often each spare connection is tested, and reopened if it was lost.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Holds the spare connection to one node, or `None` while disconnected. A thread keeps the mutex locked while it uses the connection.
pub(crate) type ConnectionSlot = Mutex<Option<Client>>;

/// One authenticated spare connection to each node. A separate thread maintains each connection, so that an unresponsive node does not
/// delay the others. The thread ends when its entry in `slots` is dropped.
#[derive(Default)]
pub(crate) struct SpareConnections {
    slots: BTreeMap<String, Arc<ConnectionSlot>>,
}

impl SpareConnections {
    /// Keeps spare connections to `nodes` and to the seed addresses in `target`, and closes all others.
    pub(crate) fn set_nodes(&mut self, target: &Target, mut nodes: Vec<String>) {
        nodes.extend_from_slice(&target.addresses);
        self.slots.retain(|node, _| nodes.contains(node));
        for node in nodes {
            self.slots.entry(node.clone()).or_insert_with(|| {
                let slot = Arc::default();
                let (weak, target) = (Arc::downgrade(&slot), target.clone());
                thread::spawn(move || keep_connection_alive(&weak, &target, &node));
                slot
            });
        }
    }

    /// The connected node with the fewest failures.
    pub(crate) fn node_with_fewest_failures(
        &self,
        failures: &BTreeMap<String, usize>,
    ) -> Option<(String, Arc<ConnectionSlot>)> {
        let ready = self.slots.iter().filter(|(_, slot)| slot.try_lock().is_ok_and(|client| client.is_some()));
        ready.min_by_key(|(node, _)| failures.get(*node)).map(|(node, slot)| (node.clone(), slot.clone()))
    }
}

fn keep_connection_alive(slot: &Weak<ConnectionSlot>, target: &Target, node: &str) {
    while let Some(slot) = slot.upgrade() {
        let mut client = lock(&slot);
        if client.as_mut().is_none_or(|client| client.call(&["PING"]).is_err()) {
            *client = dial(target, node).ok();
        }
        drop(client);
        drop(slot);
        thread::sleep(CONNECTION_CHECK_INTERVAL);
    }
}
