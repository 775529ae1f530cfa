//! Disks that go back in time: a snapshot is taken of a running node, and later the node starts on it.
//!
//! The node must stop by itself if it can reach a peer that knows better. If faults keep it from all those peers, no design can
//! protect the data. The simulator then destroys the disk at the moment at which the node would take part.

use std::collections::BTreeSet;
use std::sync::Arc;

use dstore_driver::Fatal;
use dstore_node::{History, has_passed};
use dstore_storage::{Log, MemoryEngine, MemoryLog};

use super::World;
use super::event::{Ending, Event};
use super::members::Errand;
use crate::machine::Machine;
use crate::nemesis::Kind;
use crate::network::Machine as MachineId;
use crate::peers::node_of;
use crate::time::{Moment, SECOND};

/// The snapshot that waits to be restored, and what the simulator checks about starts.
#[derive(Default)]
pub(super) struct Rollbacks {
    snapshot: Option<Snapshot>,
    /// The machine that runs on its snapshot, and a running peer that knew better at that moment.
    restored: Option<(MachineId, MachineId)>,
    /// Whether the faults were over by then, so that nothing keeps the two apart.
    must_be_found: bool,
    /// The incarnations of all starts.
    starts: BTreeSet<(MachineId, u64)>,
}

impl Rollbacks {
    /// Whether a machine's disk is a snapshot. The node must not take part then, which is checked after each of its turns.
    pub(super) fn runs_on_snapshot(&self, number: MachineId) -> bool {
        self.restored.is_some_and(|(restored, _)| restored == number)
    }
}

/// Everything on the disk of a machine.
struct Snapshot {
    engine: MemoryEngine,
    log: MemoryLog,
    history: History,
    incarnation: u64,
}

impl Snapshot {
    fn of(machine: &Machine) -> Snapshot {
        Snapshot {
            engine: machine.engine.copy_disk(),
            log: machine.log.copy_disk(),
            history: machine.history.clone(),
            incarnation: machine.incarnation,
        }
    }

    fn restore(self, machine: &mut Machine) {
        (machine.engine, machine.log) = (Arc::new(self.engine), Arc::new(self.log));
        (machine.history, machine.incarnation) = (self.history, self.incarnation);
    }

    /// Whether a running peer has seen more of the machine than this snapshot has.
    fn is_contradicted_by(&self, peer: &Machine, number: MachineId) -> bool {
        let seen = peer.process.as_ref().and_then(|process| process.core().witnessed(node_of(number)));
        seen.is_some_and(|seen| !has_passed(&self.history.starts, self.log.durable_offset(), seen))
    }
}

impl World {
    /// Takes a snapshot of a disk. Like a damaged disk, it needs a cluster that can do without the node.
    pub(super) fn take_snapshot(&mut self, number: MachineId, until: Moment) {
        let members = self.members();
        if !self.can_spare_a_disk() || !members.contains(&number) || self.machines[number].broken {
            return;
        }
        self.machines[number].log.sync();
        self.turn_soon(number);
        self.rollbacks.snapshot = Some(Snapshot::of(&self.machines[number]));
        self.operator.errand = Some(Errand::RollBack);
        let until = if self.nemesis.one_in(2) { self.temper.faults_until + SECOND } else { until };
        if self.nemesis.one_in(2) {
            // The snapshot lacks a whole start.
            self.crash(number, false);
            self.start(number);
        }
        let absent = *self.nemesis.pick(&members);
        if absent != number {
            // This node misses what the snapshot lacks. Together, the two can be a majority.
            self.crash(absent, false);
            self.push(until, Event::End(Ending::Crash(absent)));
        }
        self.push(until, Event::End(Ending::RollBack(number)));
    }

    /// Restarts a node on its snapshot, if a running peer knows better.
    pub(super) fn restore_snapshot(&mut self, number: MachineId) {
        let Some(snapshot) = self.rollbacks.snapshot.take() else { return };
        let knows_better = |peer: &MachineId| snapshot.is_contradicted_by(&self.machines[*peer], number);
        let Some(witness) = self.members().into_iter().find(knows_better) else {
            self.operator.errand = None;
            return;
        };
        self.count(Kind::RollBack);
        let loses_power = self.nemesis.one_in(2);
        self.crash(number, loses_power);
        self.trace.note(self.now, format_args!("the disk of n{} goes back in time", number + 1));
        snapshot.restore(&mut self.machines[number]);
        self.rollbacks.restored = Some((number, witness));
        self.rollbacks.must_be_found = self.now > self.temper.faults_until;
        self.start(number);
    }

    /// Checks that no two starts of a machine have the same incarnation.
    pub(super) fn check_start(&mut self, number: MachineId) {
        let incarnation = self.machines[number].incarnation;
        if !self.rollbacks.starts.insert((number, incarnation)) {
            self.fail(format!("n{} starts with incarnation {incarnation}, like an earlier start", number + 1));
        }
    }

    /// After a turn: replaces a node that runs on its snapshot and is about to take part. True if it has.
    pub(super) fn catch_unnoticed_rollback(&mut self, number: MachineId) -> bool {
        let Some((_, witness)) = self.rollbacks.restored.filter(|(restored, _)| *restored == number) else {
            return false;
        };
        if self.machines[number].process.as_ref().is_none_or(|process| process.core().is_on_probation()) {
            return false;
        }
        if self.rollbacks.must_be_found {
            self.fail(format!("n{} takes part on an old disk, although n{} knows better", number + 1, witness + 1));
        }
        self.replace_restored(number);
        true
    }

    /// A process has stopped by itself. True if it was right to do so because it runs on its snapshot.
    pub(super) fn excuse_rollback(&mut self, number: MachineId, error: &Fatal) -> bool {
        let is_restored = self.rollbacks.runs_on_snapshot(number);
        let is_excused = is_restored && matches!(error, Fatal::RolledBack(_) | Fatal::Duplicate { .. });
        if is_excused {
            self.trace.note(self.now, format_args!("n{} ends by itself: {error}", number + 1));
            self.replace_restored(number);
        }
        is_excused
    }

    fn replace_restored(&mut self, number: MachineId) {
        (self.rollbacks.restored, self.operator.errand) = (None, None);
        self.wipe(number);
    }
}
