//! [`Upstream`]: the changes of one server, and how far they are taken.

use std::io::Read;
use std::time::{Duration, Instant};

use crate::changes::{Change, Changes};
use crate::checkpoint::Cursor;
use crate::moves::is_about_layout;
use crate::snapshot::READ_BYTES;
use crate::source::Link;
use crate::survey::SENTINEL_CHANNEL;

/// A Sentinel publishes every two seconds.
const SENTINEL_SILENCE: Duration = Duration::from_secs(5);

/// A replication link after its RDB.
pub(crate) struct Upstream {
    /// The id of the server, as in `Primary`.
    pub(crate) id: String,
    link: Link,
    changes: Changes,
    /// Behind the last change that was taken. Never within a command.
    cursor: Cursor,
    heard_at: Instant,
    sentinel_heard_at: Option<Instant>,
}

impl Upstream {
    /// Begins at `cursor`. `received` are bytes after it that were already read from the link.
    pub(crate) fn new(id: String, link: Link, cursor: Cursor, received: &[u8], string_bytes_max: usize) -> Upstream {
        let mut changes = Changes::new(cursor.position.offset, cursor.database, string_bytes_max);
        changes.feed(received);
        Upstream { id, link, changes, cursor, heard_at: Instant::now(), sentinel_heard_at: None }
    }

    pub(crate) fn cursor(&self) -> Cursor {
        let mut cursor = self.cursor.clone();
        cursor.position.history = self.link.history();
        cursor
    }

    /// Bytes of the server's history that are decoded.
    pub(crate) fn offset(&self) -> u64 {
        self.changes.offset()
    }

    /// Bytes that have come and are not read yet.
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

    /// Tells the server that the cluster has all changes that were taken.
    pub(crate) fn acknowledge(&self) {
        self.link.applied(self.cursor.position.offset);
    }

    /// Reads a part of what has come, and returns its size. Waits for `patience` if nothing has.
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

    /// Takes the next change. Messages between Sentinels, or between the nodes of a Redis Cluster, are none.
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
        // An idle server sends PINGs. A replica that takes its place may not reach back to the last change.
        if !self.changes.is_cut() {
            (self.cursor.position.offset, self.cursor.database) = (self.changes.offset(), self.changes.database());
        }
        Ok(None)
    }
}
