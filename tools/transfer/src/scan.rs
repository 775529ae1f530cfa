//! [`KeyspaceScan`]: lists the keys of a server, page by page.

use bytes::Bytes;
use dstore_resp_client::Connection;
use dstore_resp_client::reply::parse_scan_page;

/// A SCAN over all keys of several databases.
pub struct KeyspaceScan {
    /// The databases that are not fully scanned yet. The scan works on the last one in the list.
    /// None until the first page of a scan of all databases.
    databases: Option<Vec<u64>>,
    cursor: Bytes,
}

impl KeyspaceScan {
    /// A scan of these databases.
    pub fn new(databases: impl IntoIterator<Item = u64>) -> KeyspaceScan {
        KeyspaceScan { databases: Some(databases.into_iter().collect()), cursor: Bytes::from_static(b"0") }
    }

    /// A scan of all databases of the target cluster. INFO is not used to skip empty ones, because a follower's key counts may lag.
    pub fn of_all_target_databases() -> KeyspaceScan {
        KeyspaceScan { databases: None, cursor: Bytes::from_static(b"0") }
    }

    /// Fetches the next page of the scan, and returns its database and keys. Returns `None` once all databases are scanned.
    pub fn next_key_page(&mut self, connection: &mut Connection) -> anyhow::Result<Option<(u64, Vec<Bytes>)>> {
        let databases = match &mut self.databases {
            Some(databases) => databases,
            unknown => unknown.insert(Vec::from_iter(0..connection.count_cluster_databases()?)),
        };
        let Some(&database) = databases.last() else { return Ok(None) };
        let command = [&b"SCAN"[..], &self.cursor, b"COUNT", b"500"];
        let (cursor, keys) =
            connection.run_with_retries(database, |client| parse_scan_page(&client.call(&command)?))?;
        if cursor == "0" {
            databases.pop();
        }
        self.cursor = cursor;
        Ok(Some((database, keys)))
    }
}
