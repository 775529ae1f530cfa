//! [`Follower`]: applies the changes of a source as they come, and knows which keys they write.

use std::collections::BTreeSet;
use std::io::Read;
use std::time::{Duration, Instant};

use crate::applier::{Applier, BATCH_BYTES};
use crate::changes::{Change, Changes};
use crate::checkpoint::Checkpoint;
use crate::command::{Command, Key};
use crate::deadlines::Deadlines;
use crate::key_set::KeySet;
use crate::progress::Following;
use crate::snapshot::READ_BYTES;
use crate::source::Link;
use crate::survey::SENTINEL_CHANNEL;
use crate::translate::translate;

/// Commands after which a transaction ends, once the source's transaction does.
const BATCH_COMMANDS: usize = 256;
/// Time between two looks at what the operator wants.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// The cluster is close behind the source if no more than this has to be applied: then a comparison finds few differences.
const CLOSE_BYTES: u64 = 64 << 10;
/// A Sentinel publishes every two seconds.
const SENTINEL_SILENCE: Duration = Duration::from_secs(5);

/// The keys that have to be compared: they were written, or they differed, after their last comparison.
pub(crate) struct Unverified {
    pub(crate) keys: KeySet,
    /// Whether that may be any key.
    pub(crate) is_all: bool,
}

/// A copy that has everything up to some offset.
pub(crate) struct Follower<'a> {
    link: Link,
    changes: Changes,
    checkpoint: Checkpoint,
    applier: &'a mut Applier,
    deadlines: &'a Deadlines,
    applied: u64,
    /// None until the switch begins.
    unverified: Option<Unverified>,
    /// A command removes the keys that it writes.
    unwritten: BTreeSet<Key>,
    sentinel_heard_at: Option<Instant>,
}

impl<'a> Follower<'a> {
    /// Begins at a checkpoint, and stores it. `received` are bytes after it that were already read from the link.
    pub(crate) fn new(
        link: Link,
        checkpoint: Checkpoint,
        received: &[u8],
        applier: &'a mut Applier,
        deadlines: &'a Deadlines,
    ) -> anyhow::Result<Follower<'a>> {
        applier.apply(Vec::new(), Some(&checkpoint.text()))?;
        let mut changes = Changes::new(checkpoint.position.offset, checkpoint.database, applier.string_bytes_max());
        changes.feed(received);
        Ok(Follower {
            link,
            changes,
            checkpoint,
            applier,
            deadlines,
            applied: 0,
            unverified: None,
            unwritten: BTreeSet::new(),
            sentinel_heard_at: None,
        })
    }

    pub(crate) fn applier(&mut self) -> &mut Applier {
        self.applier
    }

    pub(crate) fn progress(&self) -> Following {
        Following {
            changes: self.applied,
            bytes_behind: self.link.stream.waiting(),
            refused: self.applier.report().refused().count,
        }
    }

    pub(crate) fn is_close(&self) -> bool {
        self.link.stream.waiting() <= CLOSE_BYTES
    }

    /// The id of the history that is followed.
    pub(crate) fn history(&self) -> String {
        self.link.history()
    }

    pub(crate) fn hears_sentinel(&self) -> bool {
        self.sentinel_heard_at.is_some_and(|at| at.elapsed() < SENTINEL_SILENCE)
    }

    pub(crate) fn is_switched(&self) -> bool {
        self.checkpoint.is_switched
    }

    /// Stores that applications may move to the cluster.
    pub(crate) fn set_switched(&mut self) -> anyhow::Result<()> {
        self.checkpoint.is_switched = true;
        self.store(Vec::new())
    }

    /// From now on, adds every written key to `unverified`.
    pub(crate) fn track(&mut self, unverified: Unverified) {
        self.unverified = Some(unverified);
    }

    pub(crate) fn unverified(&mut self) -> Option<&mut Unverified> {
        self.unverified.as_mut()
    }

    /// Applies a part of what has come. Waits for `patience` if nothing has.
    pub(crate) fn step(&mut self, patience: Duration) -> anyhow::Result<()> {
        self.receive(patience)?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(change) = self.next_change()? {
            self.applied += 1;
            (self.checkpoint.position.offset, self.checkpoint.database) = (change.end, change.database);
            for command in change.commands {
                self.note_written(&command)?;
                let command = translate(command, self.deadlines, self.applier);
                bytes += command.as_ref().map_or(0, Command::bytes);
                batch.extend(command);
            }
            if batch.len() >= BATCH_COMMANDS || bytes >= BATCH_BYTES {
                self.execute(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        if !batch.is_empty() {
            self.execute(batch)?;
        }
        self.link.applied(self.changes.offset());
        Ok(())
    }

    /// Applies everything up to `offset`. Returns those of `keys` that were not written on the way.
    pub(crate) fn catch_up(&mut self, offset: u64, keys: BTreeSet<Key>) -> anyhow::Result<BTreeSet<Key>> {
        self.unwritten = keys;
        while self.changes.offset() < offset {
            self.step(LOOK_INTERVAL)?;
        }
        Ok(std::mem::take(&mut self.unwritten))
    }

    /// Reads what has come, and at least up to `offset`, without applying it. Returns the first write.
    pub(crate) fn find_write(&mut self, offset: u64) -> anyhow::Result<Option<Command>> {
        while self.changes.offset() < offset || self.link.stream.waiting() > 0 {
            self.receive(LOOK_INTERVAL)?;
            if let Some(change) = self.next_change()? {
                return Ok(change.commands.into_iter().next());
            }
        }
        Ok(None)
    }

    fn receive(&mut self, patience: Duration) -> anyhow::Result<()> {
        self.applier.report().check_interrupt()?;
        if self.link.stream.wait(patience)? {
            let mut chunk = vec![0; self.link.stream.waiting().min(READ_BYTES as u64) as usize];
            let count = self.link.stream.read(&mut chunk)?;
            self.changes.feed(&chunk[..count]);
        }
        Ok(())
    }

    /// The next change that is not a message between Sentinels.
    fn next_change(&mut self) -> anyhow::Result<Option<Change>> {
        while let Some(change) = self.changes.next()? {
            match &change.commands[..] {
                [command]
                    if command.is(&["PUBLISH"]) && command.args.get(1).is_some_and(|name| name == SENTINEL_CHANNEL) =>
                {
                    self.sentinel_heard_at = Some(Instant::now());
                }
                _ => return Ok(Some(change)),
            }
        }
        Ok(None)
    }

    fn note_written(&mut self, command: &Command) -> anyhow::Result<()> {
        if self.unverified.is_none() && self.unwritten.is_empty() {
            return Ok(());
        }
        let keys = command.written_keys();
        match &keys {
            Some(keys) => keys.iter().for_each(|key| _ = self.unwritten.remove(key)),
            None => self.unwritten.clear(),
        }
        if let Some(unverified) = &mut self.unverified {
            unverified.is_all |= keys.is_none();
            keys.into_iter().flatten().try_for_each(|key| unverified.keys.insert(key))?;
        }
        Ok(())
    }

    /// Executes `batch` together with the checkpoint.
    fn store(&mut self, batch: Vec<Command>) -> anyhow::Result<()> {
        self.checkpoint.lost = self.applier.report().lost_for_good();
        self.applier.apply(batch, Some(&self.checkpoint.text()))
    }

    fn execute(&mut self, batch: Vec<Command>) -> anyhow::Result<()> {
        self.checkpoint.position.history = self.link.history();
        self.store(batch)?;
        // The cluster's refusals are known only afterwards.
        if self.checkpoint.lost != self.applier.report().lost_for_good() {
            self.store(Vec::new())?;
        }
        self.link.applied(self.checkpoint.position.offset);
        Ok(())
    }
}
