//! [`LogSource`] fetches committed Raft entries from a node for the log archiver, which stores them for point-in-time restores.
//!
//! Disaster recovery or a disk rollback can replace entries that are already archived. The checks here report that as
//! [`LOG_DIVERGED_ERROR_CODE`], so that an archive does not mix two histories.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use bytes::Bytes;
use dstore_range::Entry;
use dstore_resp::Reply;
use dstore_resp_client::{Client, ErrorReply, RETRY_INTERVAL, has_error_code};
use dstore_storage::snapshot::Records;

use crate::archive::ArchiveWriter;
use crate::connection::{error_with_code, parse_u64_array_reply, parse_u64_reply};

/// The error code of a node whose log no longer has the requested entries.
pub(crate) const LOG_GONE_ERROR_CODE: &str = "GONE";
/// The error code of a node whose log has diverged from the archive: the range has continued without an archived entry.
pub(crate) const LOG_DIVERGED_ERROR_CODE: &str = "DIVERGED";
/// How many log entries the archiver reads backward to find a non-empty one that it can compare with the archive. Elections, for example,
/// log empty entries.
const EMPTY_ENTRY_LOOKBACK_MAX: u64 = 64;

/// The error when no reachable node has applied the requested entries yet.
#[derive(Debug, thiserror::Error)]
#[error("it does not have all data yet")]
pub(crate) struct NotYetApplied;

/// The context of a `GONE` reply: the entries that were asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("range {range} after entry {index}")]
pub(crate) struct MissingEntries {
    pub(crate) range: u64,
    pub(crate) index: u64,
}

/// Whether a `GONE` reply says that some node could not be asked for the entries. Older nodes do not tell.
pub(crate) fn is_from_silent_node(gone: &anyhow::Error) -> bool {
    gone.root_cause().to_string().ends_with("a node does not answer")
}

/// The last archived entry of a range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArchivedLogEnd {
    pub(crate) range: u64,
    pub(crate) index: u64,
    /// The entry's term; 0 if it is unknown.
    pub(crate) term: u64,
}

/// The last entry of a range that is known to be committed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitPosition {
    pub(crate) index: u64,
    /// Whether the range's leader reported `index`. If not, unreachable nodes may have committed entries beyond that index.
    pub(crate) has_leader: bool,
}

/// A source of committed log entries: a node, or a test double. Both methods may fail with [`LOG_DIVERGED_ERROR_CODE`].
pub(crate) trait LogSource {
    /// Fetches the log entries that follow the position `end`. Returns their Raft term (0 if unknown) and their encoded bytes.
    fn entries(&mut self, archive: &ArchiveWriter, end: ArchivedLogEnd) -> anyhow::Result<(u64, Bytes)>;

    /// The last entry of the range `end.range` that is known to be committed.
    fn commit_position(&mut self, end: ArchivedLogEnd) -> anyhow::Result<CommitPosition>;
}

/// A `LogSource` that reads from a node. Older releases reply `ERR` to requests for a term or a commit index.
pub(crate) struct NodeLogSource<'a> {
    pub(crate) client: &'a mut Client,
    /// Reads the entries after a log position from the temporary file that buffers the logs during a backup, and returns them with the
    /// position of the last one. The node is asked only for entries that the file lacks.
    pub(crate) saved: &'a dyn Fn(ArchivedLogEnd) -> Option<(ArchivedLogEnd, Bytes)>,
    /// How long to wait for entries that no node has applied yet.
    pub(crate) timeout: Duration,
    /// Blocks until the data that awaits upload is within its size limit, so that more log entries may be fetched.
    pub(crate) make_room: &'a mut dyn FnMut(&ArchiveWriter) -> anyhow::Result<()>,
}

impl LogSource for NodeLogSource<'_> {
    fn entries(&mut self, archive: &ArchiveWriter, end: ArchivedLogEnd) -> anyhow::Result<(u64, Bytes)> {
        (self.make_room)(archive)?;
        match (self.saved)(end) {
            // Ask the node anyway: disaster recovery may have discarded the buffered entries.
            Some((last, saved)) => self.commit_position(last).map(|_| (last.term, saved)),
            None => fetch_log_entries(self.client, "ENTRIES", end, self.timeout),
        }
    }

    fn commit_position(&mut self, end: ArchivedLogEnd) -> anyhow::Result<CommitPosition> {
        fetch_commit_position(self.client, end)
    }
}

pub(crate) fn fetch_commit_position(
    client: &mut Client,
    ArchivedLogEnd { range, index, term }: ArchivedLogEnd,
) -> anyhow::Result<CommitPosition> {
    match call_backup_subcommand(client, "TIP", &[range, index, term]) {
        Err(error) if has_error_code(&error, "ERR") => Ok(CommitPosition::default()),
        reply => parse_u64_array_reply(reply?)
            .map(|[index, has_leader]| CommitPosition { index, has_leader: has_leader == 1 }),
    }
}

/// Sends `KV.BACKUP` with a subcommand and numbers.
pub(crate) fn call_backup_subcommand(client: &mut Client, subcommand: &str, numbers: &[u64]) -> anyhow::Result<Reply> {
    let words = ["KV.BACKUP", subcommand].map(str::to_owned);
    client.call(&Vec::from_iter(words.into_iter().chain(numbers.iter().map(u64::to_string))))
}

/// Fetches the entries after a log position, waiting up to `timeout`. Also returns their term, or 0 if the reply omits the term.
pub(crate) fn fetch_log_entries(
    client: &mut Client,
    subcommand: &str,
    ArchivedLogEnd { range, index, term }: ArchivedLogEnd,
    timeout: Duration,
) -> anyhow::Result<(u64, Bytes)> {
    let until = Instant::now() + timeout;
    loop {
        let reply = match call_backup_subcommand(client, subcommand, &[range, index, term]) {
            Err(error) if has_error_code(&error, "ERR") => call_backup_subcommand(client, subcommand, &[range, index]),
            Err(gone) if has_error_code(&gone, LOG_GONE_ERROR_CODE) => {
                Err(gone.context(MissingEntries { range, index }))
            }
            reply => reply,
        };
        match reply? {
            Reply::Bulk(entries) => return Ok((0, entries)),
            Reply::Array(parts) => match &parts[..] {
                [term, Reply::Bulk(entries)] => return Ok((parse_u64_reply(term)?, entries.clone())),
                other => bail!("log entries are described by {other:?}"),
            },
            Reply::Null if Instant::now() < until => std::thread::sleep(RETRY_INTERVAL),
            Reply::Null => bail!(NotYetApplied),
            other => bail!("log entries are described by {other:?}"),
        }
    }
}

/// Checks by timestamp that the node's log is still the one that was archived. Raft terms alone would not reveal that all of the cluster's
/// disks were rolled back to older copies.
///
/// Fails with [`LOG_DIVERGED_ERROR_CODE`] if the node's last non-empty entry up to `end` has a timestamp outside the expected interval,
/// `written_ms`. Fails with [`NotYetApplied`] if the node's log does not reach `end`.
pub(crate) fn check_log_not_rewritten(
    client: &mut Client,
    subcommand: &str,
    (end, written_ms): (ArchivedLogEnd, RangeInclusive<u64>),
    timeout: Duration,
) -> anyhow::Result<()> {
    for index in (end.index.saturating_sub(EMPTY_ENTRY_LOOKBACK_MAX)..end.index).rev() {
        let piece = match fetch_log_entries(client, subcommand, ArchivedLogEnd { index, ..end }, timeout) {
            // The node has compacted this entry away, so there is nothing to compare.
            Err(error) if has_error_code(&error, LOG_GONE_ERROR_CODE) => break,
            read => read?.1,
        };
        if let Some((_, payload @ [_, ..])) = Records::parse(&piece).map_err(anyhow::Error::msg)?.next() {
            let ms = Entry::decode(&piece.slice_ref(payload))?.last_stamp.ms();
            ensure!(
                written_ms.contains(&ms),
                error_with_code(
                    LOG_DIVERGED_ERROR_CODE,
                    format!("range {} has another entry {}", end.range, index + 1)
                )
            );
            break;
        }
    }
    Ok(())
}

/// Whether the error is a node's reply rather than a transport failure, so that the connection is still usable.
pub(crate) fn is_error_reply(error: &anyhow::Error) -> bool {
    error.is::<NotYetApplied>() || error.is::<ErrorReply>()
}
