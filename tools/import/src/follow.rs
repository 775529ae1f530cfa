//! [`Follower`]: applies the source's replication stream to the cluster, and tracks which keys it writes. Each batch is committed together with its
//! replication offsets, so an interrupted import can resume.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use dstore_transfer::command::{Command, Key};

use crate::applier::{Applier, BATCH_BYTES, MARK};
use crate::checkpoint::Checkpoint;
use crate::connection::Side;
use crate::deadlines::Deadlines;
use crate::definitions;
use crate::moves::{allow_replacing, fails_if_repeated};
use crate::progress::Following;
use crate::translate::{DELETES_KEPT_KEYS, translate};
use crate::unverified::Unverified;
use crate::upstream::Upstream;

/// A batch is sent when it has this many commands, at the next boundary between the source's transactions.
const BATCH_COMMANDS: usize = 256;
/// Interval at which the operator's input is polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum replication lag at which the cluster counts as close to the source. A comparison then finds few differences.
const CLOSE_BYTES: u64 = 64 << 10;
/// A primary of a Redis Cluster that has unsent changes and is silent for this time may have been replaced.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Applies the replication streams of all source servers to the cluster, and checkpoints their offsets.
///
/// After an error with [`Side::Source`], every change that was decoded is applied, and the follower can go on.
pub(crate) struct Follower<'a> {
    upstreams: Vec<Upstream>,
    /// The checkpoint that was last written to the cluster.
    checkpoint: Checkpoint,
    applier: &'a mut Applier,
    deadlines: &'a Deadlines,
    applied: u64,
    unverified: Unverified,
    /// The keys passed to `catch_up` that no replicated command has written since.
    unwritten: BTreeSet<Key>,
}

impl<'a> Follower<'a> {
    /// Starts at the upstreams' cursors, and checkpoints them. `is_switched` says whether applications may have moved to the cluster.
    pub(crate) fn new(
        upstreams: Vec<Upstream>,
        unverified: Unverified,
        is_switched: bool,
        applier: &'a mut Applier,
        deadlines: &'a Deadlines,
    ) -> anyhow::Result<Follower<'a>> {
        let checkpoint = Checkpoint { is_switched, keeps_keys: Some(applier.keeps_keys()), ..Checkpoint::default() };
        let mut follower =
            Follower { upstreams, checkpoint, applier, deadlines, applied: 0, unverified, unwritten: BTreeSet::new() };
        follower.store(Vec::new())?;
        Ok(follower)
    }

    pub(crate) fn applier(&mut self) -> &mut Applier {
        self.applier
    }

    pub(crate) fn unverified(&mut self) -> &mut Unverified {
        &mut self.unverified
    }

    /// Borrows the fields that loading an RDB needs.
    pub(crate) fn parts(&mut self) -> (&mut Applier, &'a Deadlines, &mut Unverified) {
        (self.applier, self.deadlines, &mut self.unverified)
    }

    /// The replication streams: one for each member of `Primaries`, in the same order.
    pub(crate) fn upstreams(&mut self) -> &mut Vec<Upstream> {
        &mut self.upstreams
    }

    pub(crate) fn progress(&self) -> Following {
        Following {
            changes: self.applied,
            bytes_behind: self.upstreams.iter().map(Upstream::waiting).sum(),
            refused: self.applier.report().refused().count,
        }
    }

    pub(crate) fn is_close(&self) -> bool {
        self.upstreams.iter().all(|upstream| upstream.waiting() <= CLOSE_BYTES)
    }

    pub(crate) fn hears_sentinel(&self) -> bool {
        self.upstreams.iter().any(Upstream::hears_sentinel)
    }

    pub(crate) fn is_switched(&self) -> bool {
        self.checkpoint.is_switched
    }

    /// Records in the checkpoint that applications may move to the cluster (the *switch*, or cutover).
    pub(crate) fn set_switched(&mut self) -> anyhow::Result<()> {
        self.checkpoint.is_switched = true;
        self.store(Vec::new())
    }

    /// Applies one chunk of the received data of each server. Waits up to `patience` if there is none.
    pub(crate) fn step(&mut self, patience: Duration) -> anyhow::Result<()> {
        self.step_awaiting(0, patience)
    }

    fn step_awaiting(&mut self, awaited: usize, patience: Duration) -> anyhow::Result<()> {
        self.applier.report().check_interrupt()?;
        let is_idle = self.upstreams.iter().all(|upstream| upstream.waiting() == 0);
        for (at, upstream) in self.upstreams.iter_mut().enumerate() {
            match upstream.receive(if is_idle && at == awaited { patience } else { Duration::ZERO }) {
                Err(error) if self.unverified.moves.is_some() => return Err(error.context(Side::Source)),
                received => received?,
            };
        }
        self.apply_received()
    }

    /// Applies all data received so far from the server at position `at`, even if its link has ended.
    pub(crate) fn drain(&mut self, at: usize) -> anyhow::Result<()> {
        let mut left = self.upstreams[at].waiting();
        self.apply_received()?;
        while left > 0 {
            self.applier.report().check_interrupt()?;
            left = left.saturating_sub(self.upstreams[at].receive(Duration::ZERO)?);
            self.apply_received()?;
        }
        Ok(())
    }

    fn apply_received(&mut self) -> anyhow::Result<()> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for at in 0..self.upstreams.len() {
            while let Some(mut change) = self.upstreams[at].next()? {
                self.applied += 1;
                self.applier.report().count_change(&mut change.commands);
                for command in change.commands {
                    let commands = self.adapt(at, command)?;
                    bytes += commands.iter().map(Command::bytes).sum::<usize>();
                    batch.extend(commands);
                }
                if batch.len() >= BATCH_COMMANDS || bytes >= BATCH_BYTES {
                    self.store(std::mem::take(&mut batch))?;
                    bytes = 0;
                }
            }
        }
        if !batch.is_empty() {
            self.store(batch)?;
        }
        self.upstreams.iter().for_each(Upstream::acknowledge);
        Ok(())
    }

    /// Applies everything up to the offset of each server. Returns those of `keys` that were not written on the way.
    pub(crate) fn catch_up(&mut self, offsets: &[u64], keys: BTreeSet<Key>) -> anyhow::Result<BTreeSet<Key>> {
        self.unwritten = keys;
        // A primary whose offset is below ours has lost writes, and its link ends soon. Until then, no repair may copy from it.
        if self.unverified.moves.is_some()
            && self.upstreams.iter().zip(offsets).any(|(upstream, sent)| upstream.offset() > *sent)
        {
            return Err(anyhow!("a primary has lost changes that it had sent").context(Side::Source));
        }
        let began = Instant::now();
        for (at, offset) in offsets.iter().enumerate() {
            while self.upstreams[at].offset() < *offset {
                let is_silent = began.elapsed() >= SILENCE_MAX && self.upstreams[at].is_silent_for(SILENCE_MAX);
                if is_silent && self.unverified.moves.is_some() {
                    return Err(anyhow!("a primary does not send its changes").context(Side::Source));
                }
                self.step_awaiting(at, POLL_INTERVAL)?;
            }
        }
        Ok(std::mem::take(&mut self.unwritten))
    }

    /// Reads the received data, and at least up to the offset of each server, without applying it. Returns the first write.
    pub(crate) fn find_write(&mut self, offsets: &[u64]) -> anyhow::Result<Option<Command>> {
        for (upstream, offset) in self.upstreams.iter_mut().zip(offsets) {
            while upstream.offset() < *offset || upstream.waiting() > 0 {
                self.applier.report().check_interrupt()?;
                upstream.receive(POLL_INTERVAL)?;
                if let Some(change) = upstream.next()? {
                    return Ok(change.commands.into_iter().next());
                }
            }
        }
        Ok(None)
    }

    /// Notes the keys that a replicated command writes. Returns the commands for the cluster.
    fn adapt(&mut self, at: usize, command: Command) -> anyhow::Result<Vec<Command>> {
        let Some(moves) = &mut self.unverified.moves else {
            if self.unverified.is_switching() || !self.unwritten.is_empty() {
                self.note_written(at, &command)?;
            }
            return Ok(translate(command, self.deadlines, self.applier));
        };
        // After the cutover, a write is unsafe to apply: its key may be migrating, and repairs are no longer allowed.
        ensure!(
            !self.checkpoint.is_switched,
            "the source has accepted writes since an earlier import was ready, and applications may have moved to the cluster. The \
             first one is {command}. To begin anew, delete the key {MARK} in the cluster, and use --existing delete"
        );
        if let Some(slots) = moves.emptied_by(at, &command) {
            if self.applier.keeps_keys() && !command.is(&["TRIMSLOTS"]) {
                self.applier.report().refuse(&command, DELETES_KEPT_KEYS);
            } else {
                moves.mark_suspect(slots);
            }
            self.unwritten.clear();
            return Ok(Vec::new());
        }
        self.note_written(at, &command)?;
        let mut commands = translate(command, self.deadlines, self.applier);
        commands.iter_mut().for_each(allow_replacing);
        Ok(commands)
    }

    fn note_written(&mut self, at: usize, command: &Command) -> anyhow::Result<()> {
        let keys = match definitions::translate(command) {
            Some(commands) => (!commands.iter().any(definitions::deletes_documents)).then(Vec::new),
            None => command.written_keys(),
        };
        let Some(keys) = keys else {
            self.unwritten.clear();
            self.unverified.is_all |= self.unverified.is_switching();
            return Ok(());
        };
        for key in &keys {
            self.unwritten.remove(key);
            self.unverified.note_written(at, key)?;
        }
        Ok(())
    }

    /// Executes `batch` together with the new checkpoint. `batch` must hold all decoded changes that are not applied yet.
    pub(crate) fn store(&mut self, batch: Vec<Command>) -> anyhow::Result<()> {
        self.checkpoint.cursors = self.upstreams.iter().map(Upstream::cursor).collect();
        self.checkpoint.lost = self.applier.report().unrepairable_count();
        let unverified = &self.unverified;
        if let Some(moves) = &unverified.moves {
            self.checkpoint.moved.update(moves.moved());
        }
        // Commands on a migrating key may fail, since it can be missing or outdated for a while. It is compared later anyway.
        let may_fail = |command: &Command| {
            let has_moved = |keys: Vec<Key>| keys.iter().any(|key| unverified.has_moved(key));
            unverified.moves.is_some() && (fails_if_repeated(command) || command.written_keys().is_some_and(has_moved))
        };
        self.applier.apply_tolerating(batch, Some(&self.checkpoint.text()), &may_fail)?;
        // Refusals are known only after the transaction, so their count needs another checkpoint.
        if self.checkpoint.lost != self.applier.report().unrepairable_count() {
            return self.store(Vec::new());
        }
        self.upstreams.iter().for_each(Upstream::acknowledge);
        Ok(())
    }
}
