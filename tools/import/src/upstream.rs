//! [`Upstream`]: decodes the replication stream of one server into changes, and tracks the position in it.

use std::io::Read;
use std::time::{Duration, Instant};

use crate::changes::{Change, Changes};
use crate::checkpoint::Cursor;
use crate::moves::is_about_layout;
use crate::preflight::SENTINEL_CHANNEL;
use crate::snapshot::READ_BYTES;
use crate::source::ReplicationLink;

/// A Sentinel counts as gone after this time without a hello message. It publishes one every two seconds.
const SENTINEL_SILENCE: Duration = Duration::from_secs(5);

/// The replication stream of one source server, after its RDB is loaded.
pub(crate) struct Upstream {
    /// The id of the server, as in `Primary`.
    pub(crate) id: String,
    link: ReplicationLink,
    changes: Changes,
    /// The position after the last change that `next` has consumed. Never within a command.
    cursor: Cursor,
    heard_at: Instant,
    sentinel_heard_at: Option<Instant>,
}

impl Upstream {
    /// Begins at `cursor`. `received` are bytes after it that were already read from the link.
    pub(crate) fn new(
        id: String,
        link: ReplicationLink,
        cursor: Cursor,
        received: &[u8],
        string_bytes_max: usize,
    ) -> Upstream {
        let mut changes = Changes::new(cursor.position.offset, cursor.database, string_bytes_max);
        changes.feed(received);
        Upstream { id, link, changes, cursor, heard_at: Instant::now(), sentinel_heard_at: None }
    }

    pub(crate) fn cursor(&self) -> Cursor {
        let mut cursor = self.cursor.clone();
        cursor.position.history = self.link.replication_id();
        cursor
    }

    /// The replication offset up to which the stream is decoded.
    pub(crate) fn offset(&self) -> u64 {
        self.changes.offset()
    }

    /// Received bytes that still wait in the disk queue.
    pub(crate) fn waiting(&self) -> u64 {
        self.link.stream.waiting()
    }

    /// Fails if everything is read and the link is lost for good.
    pub(crate) fn check_link(&self) -> anyhow::Result<()> {
        self.link.stream.wait(Duration::ZERO)?;
        Ok(())
    }

    pub(crate) fn is_silent_for(&self, time: Duration) -> bool {
        self.waiting() == 0 && self.heard_at.elapsed() >= time
    }

    pub(crate) fn hears_sentinel(&self) -> bool {
        self.sentinel_heard_at.is_some_and(|at| at.elapsed() < SENTINEL_SILENCE)
    }

    /// Tells the server that the cluster has all changes up to the cursor.
    pub(crate) fn acknowledge(&self) {
        self.link.applied(self.cursor.position.offset);
    }

    /// Feeds one chunk from the disk queue to the decoder, and returns its size. Waits up to `patience` if the queue is empty.
    pub(crate) fn receive(&mut self, patience: Duration) -> anyhow::Result<u64> {
        if !self.link.stream.wait(patience)? {
            return Ok(0);
        }
        let mut chunk = vec![0; self.waiting().min(READ_BYTES as u64) as usize];
        let count = self.link.stream.read(&mut chunk)?;
        self.changes.feed(&chunk[..count]);
        self.heard_at = Instant::now();
        Ok(count as u64)
    }

    /// Decodes the next change. Skips messages between Sentinels, and between the nodes of a Redis Cluster.
    pub(crate) fn next(&mut self) -> anyhow::Result<Option<Change>> {
        while let Some(mut change) = self.changes.next()? {
            (self.cursor.position.offset, self.cursor.database) = (change.end, change.database);
            change.commands.retain(|command| !is_about_layout(command));
            match &change.commands[..] {
                [] => {}
                [command]
                    if command.is(&["PUBLISH"]) && command.args.get(1).is_some_and(|name| name == SENTINEL_CHANNEL) =>
                {
                    self.sentinel_heard_at = Some(Instant::now());
                }
                _ => return Ok(Some(change)),
            }
        }
        // Advance over an idle server's PINGs too: after a failover, the new primary's backlog may not reach back to the last change.
        if !self.changes.is_cut() {
            (self.cursor.position.offset, self.cursor.database) = (self.changes.offset(), self.changes.database());
        }
        Ok(None)
    }
}
