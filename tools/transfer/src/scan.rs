//! [`KeyspaceScan`]: lists the selected keys of a server, page by page.

use bytes::Bytes;
use dstore_resp_client::Connection;
use dstore_resp_client::reply::{parse_integer, parse_scan_page};

use crate::selection::Selection;

/// A SCAN over the selected keys of several databases.
pub struct KeyspaceScan {
    selection: Selection,
    /// The databases that are not fully scanned yet. The scan works on the last one in the list.
    /// None until the first page of a scan of a cluster.
    databases: Option<Vec<u64>>,
    cursor: Bytes,
}

impl KeyspaceScan {
    /// A scan of the selected ones among these databases.
    pub fn new(databases: impl IntoIterator<Item = u64>, selection: &Selection) -> KeyspaceScan {
        KeyspaceScan { databases: Some(databases.into_iter().collect()), ..KeyspaceScan::of_cluster(selection) }
    }

    /// A scan of all selected databases of a cluster. INFO is not used to skip empty ones, because a follower's key counts may lag.
    pub fn of_cluster(selection: &Selection) -> KeyspaceScan {
        KeyspaceScan { selection: selection.clone(), databases: None, cursor: Bytes::from_static(b"0") }
    }

    /// Fetches the next page of the scan, and returns its database and keys, sorted. Returns `None` once all databases are scanned.
    pub fn next_key_page(&mut self, connection: &mut Connection) -> anyhow::Result<Option<(u64, Vec<Bytes>)>> {
        let databases = match &mut self.databases {
            Some(databases) => databases,
            unknown => unknown.insert(Vec::from_iter(0..connection.count_cluster_databases()?)),
        };
        databases.retain(|database| self.selection.destination(*database).is_some());
        let Some(&database) = databases.last() else { return Ok(None) };
        let mut command = vec![&b"SCAN"[..], &self.cursor, b"COUNT", b"500"];
        if let Some(pattern) = self.selection.only_pattern() {
            command.extend([&b"MATCH"[..], pattern]);
        }
        let (cursor, mut keys) =
            connection.run_with_retries(database, |client| parse_scan_page(&client.call(&command)?))?;
        if cursor == "0" {
            databases.pop();
        }
        self.cursor = cursor;
        keys.retain(|name| self.selection.selects(database, name));
        // A cluster sends neighbouring commands of a pipeline together if their keys are in one range.
        keys.sort_unstable();
        Ok(Some((database, keys)))
    }
}

/// Deletes the selected keys in these databases of a server.
pub fn delete_selected_keys(
    server: &mut Connection,
    databases: impl IntoIterator<Item = u64>,
    selection: &Selection,
) -> anyhow::Result<()> {
    if !selection.has_patterns() {
        for database in databases.into_iter().filter(|database| selection.destination(*database).is_some()) {
            server.run_with_retries(database, |client| client.call(&["FLUSHDB", "ASYNC"]))?;
        }
        return Ok(());
    }
    let mut scan = KeyspaceScan::new(databases, selection);
    while let Some((database, names)) = scan.next_key_page(server)? {
        // One command for each key, because a server may allow only one hash slot in a command.
        server.run_with_retries(database, |client| {
            names.iter().for_each(|name| client.queue_command(&[&b"UNLINK"[..], name]));
            names.iter().try_for_each(|_| parse_integer(&client.read_reply()?).map(drop))
        })?;
    }
    Ok(())
}
