//! [`KeyComparer`]: reads keys from the source and from the cluster, and says how they differ.
//!
//! It sends each read to the primary that has the key. [`dstore_transfer::compare`] decodes and compares the values.

use std::collections::BTreeSet;
use std::fs::File;

use bytes::Bytes;
use dstore_resp::{Reply, hash_slot};
use dstore_resp_client::reply::unexpected_reply_error;
use dstore_resp_client::{
    Connection, cluster_time_ms, is_permanent_error, is_permanent_error_reply, is_redirect, local_time_ms,
    source_time_ms,
};
use dstore_transfer::command::Key;
use dstore_transfer::compare::{
    FetchedValue, KeyDigest, download_dumps, mark_incomplete_dumps, read_cluster_digests, read_key_digests,
    read_next_integer_reply,
};
use dstore_transfer::pages::PageReader;
use dstore_transfer::scan::KeyspaceScan;
use dstore_transfer::selection::Selection;

use crate::applier::CHECKPOINT_KEY;
use crate::deadlines::{original_deadline_ms, to_storable_deadline};
use crate::options::Options;
use crate::primaries::Primaries;
use crate::source::SourceServer;

/// Two expiry times that are computed from PTTL count as equal if they differ by at most this much.
const TTL_TOLERANCE_MS: u64 = 2_000;

/// Connections to the source and to the target cluster. Its callers name databases as the cluster numbers them.
pub(crate) struct KeyComparer {
    pub(crate) source: Primaries,
    pub(crate) cluster: Connection,
    selection: Selection,
    /// Whether a value that the source refuses to DUMP is read with ordinary commands. Otherwise the refusal is an error.
    pub(crate) reads_pages: bool,
    /// Whether the source supports PEXPIRETIME, and permits the import's user to call it. Otherwise the comparison estimates expiry times
    /// from PTTL.
    has_exact_deadlines: bool,
    string_bytes_max: usize,
}

/// A scan of the source's selected keys.
pub(crate) struct SourceScan {
    /// One for each primary that is not fully scanned yet.
    scans: Vec<KeyspaceScan>,
    /// The number of selected keys. None with patterns, because a server counts only all keys of a database.
    pub(crate) keys_total: Option<u64>,
}

/// A key that differs between the source and the cluster.
pub(crate) struct KeyDifference {
    pub(crate) key: Key,
    pub(crate) what: &'static str,
    pub(crate) is_in_source: bool,
    /// Whether a new copy can make the key equal.
    pub(crate) is_repairable: bool,
}

/// The result of comparing some keys.
pub(crate) struct KeyComparisonResult {
    pub(crate) differences: Vec<KeyDifference>,
    /// The keys that the source may change without replicating the change.
    pub(crate) silently_changing: Vec<Key>,
}

impl std::fmt::Display for KeyDifference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.key, self.what)
    }
}

impl KeyComparer {
    pub(crate) fn new(
        server: &SourceServer,
        options: &Options,
        string_bytes_max: usize,
    ) -> anyhow::Result<KeyComparer> {
        let mut source = Primaries::from_seed_server(server)?;
        let lacks = source.find_map(|server| {
            Ok(server.call_if_supported(&["PEXPIRETIME", CHECKPOINT_KEY])?.is_none().then_some(()))
        })?;
        let has_exact_deadlines = lacks.is_none();
        Ok(KeyComparer {
            source,
            cluster: Connection::to_cluster(&options.target),
            selection: options.selection.clone(),
            reads_pages: false,
            has_exact_deadlines,
            string_bytes_max,
        })
    }

    /// Whether the source may have keys that are not selected.
    pub(crate) fn has_other_keys(&mut self) -> anyhow::Result<bool> {
        if self.selection.is_everything() {
            return Ok(false);
        }
        let is_other = |(database, keys): &(u64, u64)| *keys > 0 && self.selection.destination(*database).is_none();
        let other =
            self.source.find_map(|server| Ok(server.fetch_key_counts_by_database()?.into_iter().find(is_other)))?;
        Ok(self.selection.has_patterns() || other.is_some())
    }

    /// Begins a scan of the selected keys on all primaries.
    pub(crate) fn scan_source(&mut self) -> anyhow::Result<SourceScan> {
        let (mut scans, mut keys_total) = (Vec::new(), 0_u64);
        for member in self.source.members() {
            let mut counts = member.connection.fetch_key_counts_by_database()?;
            counts.retain(|(database, _)| self.selection.destination(*database).is_some());
            keys_total = counts.iter().fold(keys_total, |sum, (_, keys)| sum.saturating_add(*keys));
            // Some servers list no databases.
            let listed = counts.iter().copied().chain(self.selection.named_databases());
            let databases = BTreeSet::from_iter(listed.map(|(database, _)| database).chain([0]));
            scans.push(KeyspaceScan::new(databases, &self.selection));
        }
        Ok(SourceScan { scans, keys_total: (!self.selection.has_patterns()).then_some(keys_total) })
    }

    /// The next page of a scan of the source, with the database that its keys arrive in.
    pub(crate) fn next_source_page(&mut self, scan: &mut SourceScan) -> anyhow::Result<Option<(u64, Vec<Bytes>)>> {
        while let Some(at) = scan.scans.len().checked_sub(1) {
            match scan.scans[at].next_key_page(&mut self.source.members()[at].connection)? {
                Some((database, names)) => {
                    return Ok(Some((self.selection.destination(database).unwrap_or(database), names)));
                }
                None => _ = scan.scans.pop(),
            }
        }
        Ok(None)
    }

    /// Compares keys between the source and the cluster. With `allows_postponed`, an expiry time that the import has shifted into the
    /// future counts as its original value.
    pub(crate) fn compare(
        &mut self,
        database: u64,
        names: &[Bytes],
        allows_postponed: bool,
    ) -> anyhow::Result<KeyComparisonResult> {
        let (now_ms, limit, is_exact) = (local_time_ms(), self.string_bytes_max, self.has_exact_deadlines);
        let reads_pages = self.reads_pages;
        let is_failure =
            |refusal: &&Reply| !reads_pages || !matches!(refusal, Reply::Error(text) if is_permanent_error_reply(text));
        let mut theirs =
            self.source.read_keys_with_redirects(self.selection.origin(database), names, |client, lookup| {
                let mut seen = read_key_digests(client, lookup, is_exact, (now_ms, to_storable_deadline), limit)?;
                mark_incomplete_dumps(client, lookup, &mut seen)?;
                match seen.iter().flatten().find_map(|seen| seen.refusal.as_ref().filter(is_failure)) {
                    Some(refusal) => Err(unexpected_reply_error(refusal)),
                    None => Ok(seen),
                }
            })?;
        for (name, seen) in names.iter().zip(&mut theirs).filter(|(_, seen)| seen.refusal.is_some()) {
            match self.read_source_pages(&Key { database, name: name.clone() }, |pages| {
                pages.add_value_to_digest(&mut seen.digest)
            }) {
                Err(error) if is_permanent_error(&error) => {
                    seen.set_unreadable("the source has no commands that read it")
                }
                read => read?,
            }
        }
        let deadline: fn(i64) -> i64 =
            if allows_postponed { |ms| original_deadline_ms(ms).unwrap_or(ms) } else { |ms| ms };
        let keys = names.iter().cloned().zip(theirs.iter().map(|seen| !seen.has_slow_dump()));
        let ours = read_cluster_digests(&mut self.cluster, database, &Vec::from_iter(keys), (now_ms, deadline), limit)?;
        let key = |name: &Bytes| Key { database, name: name.clone() };
        let silently_changing =
            names.iter().zip(&theirs).filter(|(_, seen)| seen.changes_silently()).map(|(name, _)| key(name)).collect();
        let tolerance_ms = if is_exact { 0 } else { TTL_TOLERANCE_MS };
        let differences_at = |time_ms| -> Vec<KeyDifference> {
            let difference = |(name, (theirs, ours)): (&Bytes, (&KeyDigest, &KeyDigest))| {
                Some(KeyDifference {
                    what: theirs.describe_difference(ours, time_ms, tolerance_ms)?,
                    key: key(name),
                    is_in_source: theirs.exists_at(time_ms),
                    is_repairable: !theirs.is_unreadable_at(time_ms),
                })
            };
            names.iter().zip(theirs.iter().zip(&ours)).filter_map(difference).collect()
        };
        if differences_at(0).is_empty() {
            return Ok(KeyComparisonResult { differences: Vec::new(), silently_changing });
        }
        // Use the slowest primary's clock, so that a key that is still live on one primary does not count as expired.
        let mut source_ms = i64::MAX;
        for member in self.source.members() {
            source_ms =
                source_ms.min(member.connection.run_with_retries(self.selection.origin(database), source_time_ms)?);
        }
        let differences = differences_at(source_ms.max(self.cluster.run_with_retries(database, cluster_time_ms)?));
        Ok(KeyComparisonResult { differences, silently_changing })
    }

    /// Downloads the DUMP payloads of the keys `names` from the source into `file`. Returns each key's byte range in the file, and its
    /// expiry time.
    pub(crate) fn download_source_values(
        &mut self,
        database: u64,
        names: &[Bytes],
        file: &File,
    ) -> anyhow::Result<Vec<FetchedValue>> {
        let is_exact = self.has_exact_deadlines;
        self.source.read_keys_with_redirects(self.selection.origin(database), names, |client, lookup| {
            download_dumps(client, lookup, is_exact, file)
        })
    }

    /// Calls `read` with a reader of the key's value at the source.
    pub(crate) fn read_source_pages<T>(&mut self, key: &Key, read: impl FnOnce(PageReader<'_>) -> T) -> T {
        let key = Key { database: self.selection.origin(key.database), name: key.name.clone() };
        let owner = self.source.slot_owner_index(hash_slot(&key.name)).unwrap_or(0);
        read(PageReader::of_any_server(&mut self.source.members()[owner].connection, &key))
    }

    /// The source's reply to a command that describes a key. None if the key is gone, or has got another type.
    pub(crate) fn describe_source_key(&mut self, command: &str, key: &Key) -> anyhow::Result<Option<Reply>> {
        let mut replies = self.source.read_keys_with_redirects(
            self.selection.origin(key.database),
            std::slice::from_ref(&key.name),
            |client, lookup| {
                lookup.queue_for_each_key(client, command);
                lookup.skip_asking_reply(client)?;
                Ok(vec![Some(client.read_reply()?).filter(|reply| !is_redirect(reply))])
            },
        )?;
        Ok(replies.pop().filter(|reply| !matches!(reply, Reply::Error(text) if text.starts_with(b"ERR "))))
    }

    /// For each key, whether the source has it.
    pub(crate) fn exist_in_source(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<Vec<bool>> {
        self.source.read_keys_with_redirects(self.selection.origin(database), names, |client, lookup| {
            lookup.queue_for_each_key(client, "EXISTS");
            lookup.names.iter().map(|_| Ok(read_next_integer_reply(client, lookup)?.map(|count| count > 0))).collect()
        })
    }
}
