//! [`KeyComparer`]: reads keys from the source and from the cluster, and says how they differ.
//!
//! It sends each read to the primary that has the key. [`dstore_transfer::compare`] decodes and compares the values.

use std::fs::File;

use bytes::Bytes;
use dstore_rdb::Kind;
use dstore_resp::Reply;
use dstore_resp_client::reply::unexpected_reply_error;
use dstore_resp_client::{Connection, Target, cluster_time_ms, is_redirect, local_time_ms, source_time_ms};
use dstore_transfer::command::Key;
use dstore_transfer::compare::{
    FetchedValue, KeyDigest, download_dumps, mark_incomplete_vector_dumps, read_cluster_digests, read_key_digests,
    read_next_integer_reply,
};

use crate::applier::CHECKPOINT_KEY;
use crate::deadlines::{original_deadline_ms, to_storable_deadline};
use crate::primaries::Primaries;
use crate::source::SourceServer;

/// Two expiry times that are computed from PTTL count as equal if they differ by at most this much.
const TTL_TOLERANCE_MS: u64 = 2_000;
/// The maximum number of elements in a vector set that the comparison reads from the cluster with DUMP. It reads larger sets in pages,
/// because DUMP would have to build an HNSW graph.
const DUMPED_VECTOR_SET_LEN_MAX: u64 = 64;

/// Connections to the source and to the target cluster.
pub(crate) struct KeyComparer {
    pub(crate) source: Primaries,
    pub(crate) cluster: Connection,
    /// Whether the source supports PEXPIRETIME, and permits the import's user to call it. Otherwise the comparison estimates expiry times
    /// from PTTL.
    has_exact_deadlines: bool,
    string_bytes_max: usize,
}

/// A key that differs between the source and the cluster.
pub(crate) struct KeyDifference {
    pub(crate) key: Key,
    pub(crate) what: &'static str,
    /// The key's type at the source; `None` if the source lacks the key.
    pub(crate) kind: Option<Kind>,
}

/// The result of comparing some keys.
pub(crate) struct KeyComparisonResult {
    pub(crate) differences: Vec<KeyDifference>,
    /// The keys that are vector sets at the source.
    pub(crate) vector_sets: Vec<Key>,
}

impl std::fmt::Display for KeyDifference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.key, self.what)
    }
}

impl KeyComparer {
    pub(crate) fn new(server: &SourceServer, target: &Target, string_bytes_max: usize) -> anyhow::Result<KeyComparer> {
        let mut source = Primaries::from_seed_server(server)?;
        let lacks = source.find_map(|server| {
            Ok(server.call_if_supported(&["PEXPIRETIME", CHECKPOINT_KEY])?.is_none().then_some(()))
        })?;
        let has_exact_deadlines = lacks.is_none();
        Ok(KeyComparer { source, cluster: Connection::to_cluster(target), has_exact_deadlines, string_bytes_max })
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
        let theirs = self.source.read_keys_with_redirects(database, names, |client, lookup| {
            let mut seen = read_key_digests(client, lookup, is_exact, (now_ms, to_storable_deadline), limit)?;
            mark_incomplete_vector_dumps(client, lookup, &mut seen)?;
            match seen.iter().flatten().find_map(|seen| seen.refusal.as_ref()) {
                Some(refusal) => Err(unexpected_reply_error(refusal)),
                None => Ok(seen),
            }
        })?;
        let deadline: fn(i64) -> i64 =
            if allows_postponed { |ms| original_deadline_ms(ms).unwrap_or(ms) } else { |ms| ms };
        let keys = names
            .iter()
            .cloned()
            .zip(theirs.iter().map(|seen| seen.digest.vector_count() <= DUMPED_VECTOR_SET_LEN_MAX));
        let ours = read_cluster_digests(&mut self.cluster, database, &Vec::from_iter(keys), (now_ms, deadline), limit)?;
        let key = |name: &Bytes| Key { database, name: name.clone() };
        let vector_sets = names
            .iter()
            .zip(&theirs)
            .filter(|(_, seen)| seen.digest.vector_count() > 0)
            .map(|(name, _)| key(name))
            .collect();
        let tolerance_ms = if is_exact { 0 } else { TTL_TOLERANCE_MS };
        let differences_at = |time_ms| -> Vec<KeyDifference> {
            let difference = |(name, (theirs, ours)): (&Bytes, (&KeyDigest, &KeyDigest))| {
                Some(KeyDifference {
                    what: theirs.describe_difference(ours, time_ms, tolerance_ms)?,
                    key: key(name),
                    kind: theirs.kind_if_unexpired_at(time_ms),
                })
            };
            names.iter().zip(theirs.iter().zip(&ours)).filter_map(difference).collect()
        };
        if differences_at(0).is_empty() {
            return Ok(KeyComparisonResult { differences: Vec::new(), vector_sets });
        }
        // Use the slowest primary's clock, so that a key that is still live on one primary does not count as expired.
        let mut source_ms = i64::MAX;
        for member in self.source.members() {
            source_ms = source_ms.min(member.connection.run_with_retries(database, source_time_ms)?);
        }
        let differences = differences_at(source_ms.max(self.cluster.run_with_retries(database, cluster_time_ms)?));
        Ok(KeyComparisonResult { differences, vector_sets })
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
        self.source
            .read_keys_with_redirects(database, names, |client, lookup| download_dumps(client, lookup, is_exact, file))
    }

    /// The source's reply to TS.INFO for a key. None if the key is gone, or has got another type.
    pub(crate) fn describe_source_series(&mut self, key: &Key) -> anyhow::Result<Option<Reply>> {
        let mut replies =
            self.source.read_keys_with_redirects(key.database, std::slice::from_ref(&key.name), |client, lookup| {
                lookup.queue_for_each_key(client, "TS.INFO");
                lookup.skip_asking_reply(client)?;
                Ok(vec![Some(client.read_reply()?).filter(|reply| !is_redirect(reply))])
            })?;
        Ok(replies.pop().filter(|reply| !matches!(reply, Reply::Error(text) if text.starts_with(b"ERR "))))
    }

    /// For each key, whether the source has it.
    pub(crate) fn exist_in_source(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<Vec<bool>> {
        self.source.read_keys_with_redirects(database, names, |client, lookup| {
            lookup.queue_for_each_key(client, "EXISTS");
            lookup.names.iter().map(|_| Ok(read_next_integer_reply(client, lookup)?.map(|count| count > 0))).collect()
        })
    }
}
