//! [`ReplicationUpstream`]: decodes the replication stream of one server into changes, and tracks the position in it.

use std::io::Read;
use std::time::{Duration, Instant};

use crate::changes::{ChangeDecoder, SourceChange};
use crate::checkpoint::ReplicationCursor;
use crate::moves::is_slot_migration_notice;
use crate::preflight::SENTINEL_CHANNEL;
use crate::snapshot::READ_CHUNK_BYTES;
use crate::source::ReplicationLink;

/// A Sentinel counts as gone after this time without a hello message. It publishes one every two seconds.
const SENTINEL_HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The replication stream of one source server, after its RDB is loaded.
pub(crate) struct ReplicationUpstream {
    /// The server's node id in a Redis Cluster; empty for a single server.
    pub(crate) id: String,
    link: ReplicationLink,
    changes: ChangeDecoder,
    /// The position in the replication stream up to which `next` has consumed commands. It never lies in the middle of a command.
    cursor: ReplicationCursor,
    heard_at: Instant,
    sentinel_heard_at: Option<Instant>,
}

impl ReplicationUpstream {
    /// Creates a `ReplicationUpstream` that decodes the replication stream starting at `cursor`. `received` holds the bytes after `cursor`
    /// that the caller has already read from `link`.
    pub(crate) fn new(
        id: String,
        link: ReplicationLink,
        cursor: ReplicationCursor,
        received: &[u8],
        string_bytes_max: usize,
    ) -> ReplicationUpstream {
        let mut changes = ChangeDecoder::new(cursor.position.offset, cursor.database, string_bytes_max);
        changes.feed(received);
        ReplicationUpstream { id, link, changes, cursor, heard_at: Instant::now(), sentinel_heard_at: None }
    }

    pub(crate) fn cursor(&self) -> ReplicationCursor {
        let mut cursor = self.cursor.clone();
        cursor.position.history = self.link.replication_id();
        cursor
    }

    /// The replication offset up to which the stream is decoded.
    pub(crate) fn offset(&self) -> u64 {
        self.changes.decoded_replication_offset()
    }

    /// Returns how many bytes of the replication stream are buffered on disk and not yet read.
    pub(crate) fn unread_bytes(&self) -> u64 {
        self.link.stream.unread_bytes()
    }

    /// Returns an error if the replication link has failed permanently and its disk queue has no unread data left.
    pub(crate) fn check_link(&self) -> anyhow::Result<()> {
        self.link.stream.wait_for_data(Duration::ZERO)?;
        Ok(())
    }

    pub(crate) fn is_silent_for(&self, time: Duration) -> bool {
        self.unread_bytes() == 0 && self.heard_at.elapsed() >= time
    }

    pub(crate) fn has_recent_sentinel_hello(&self) -> bool {
        self.sentinel_heard_at.is_some_and(|at| at.elapsed() < SENTINEL_HELLO_TIMEOUT)
    }

    /// Tells the source server that the cluster has applied all commands that were taken from this replication stream so far.
    pub(crate) fn acknowledge_applied_offset(&self) {
        self.link.acknowledge_offset(self.cursor.position.offset);
    }

    /// Feeds one chunk from the disk queue to the decoder, and returns its size. Waits up to `patience` if the queue is empty.
    pub(crate) fn feed_next_chunk_to_decoder(&mut self, patience: Duration) -> anyhow::Result<u64> {
        if !self.link.stream.wait_for_data(patience)? {
            return Ok(0);
        }
        let mut chunk = vec![0; self.unread_bytes().min(READ_CHUNK_BYTES as u64) as usize];
        let count = self.link.stream.read(&mut chunk)?;
        self.changes.feed(&chunk[..count]);
        self.heard_at = Instant::now();
        Ok(count as u64)
    }

    /// Decodes the next change. Skips messages between Sentinels, and between the nodes of a Redis Cluster.
    pub(crate) fn next(&mut self) -> anyhow::Result<Option<SourceChange>> {
        while let Some(mut change) = self.changes.next()? {
            (self.cursor.position.offset, self.cursor.database) = (change.end, change.database);
            change.commands.retain(|command| !is_slot_migration_notice(command));
            match &change.commands[..] {
                [] => {}
                [command]
                    if command.has_name_in(&["PUBLISH"])
                        && command.args.get(1).is_some_and(|name| name == SENTINEL_CHANNEL) =>
                {
                    self.sentinel_heard_at = Some(Instant::now());
                }
                _ => return Ok(Some(change)),
            }
        }
        // Move the cursor past PINGs too, so that PSYNC works after a failover: the new primary's backlog may start after the last write.
        if !self.changes.has_partial_change() {
            (self.cursor.position.offset, self.cursor.database) =
                (self.changes.decoded_replication_offset(), self.changes.database());
        }
        Ok(None)
    }
}
