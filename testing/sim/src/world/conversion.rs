//! The conversion of an unsplit cluster: aims faults at it, and checks that it costs no copy and no vote. This file goes with level 20.
//!
//! Only clusters that keep one range of keys are judged. A split may rightly leave a range with fewer copies.

use std::collections::BTreeSet;

use dstore_node::{METADATA_RANGE, SYSTEM_RANGE, USER_RANGE};
use dstore_raft::{Configuration, NodeId};
use dstore_storage::{Log, RangeId};

use super::World;
use super::event::Event;
use crate::churn::aimed_fault;
use crate::machine::Machine;
use crate::network::Machine as MachineId;
use crate::peers::node_of;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Conversion {
    /// The latest members of the unsplit range that any node has applied, and that node's applied index.
    before: Option<(u64, Configuration)>,
    /// The nodes that were ever to be removed, even if that was cancelled.
    excused: BTreeSet<NodeId>,
    /// The machines that have begun a log of the metadata range.
    crossed: BTreeSet<MachineId>,
}

impl Conversion {
    /// Lets a node lose its copy and its vote from now on.
    pub(super) fn excuse(&mut self, machine: MachineId) {
        self.excused.insert(node_of(machine));
    }
}

impl World {
    /// Whether the cluster was founded unsplit, and has got its metadata range.
    pub fn is_converted(&self) -> bool {
        self.settings.begins_unsplit && self.machines.iter().any(|machine| machine.shape(METADATA_RANGE).is_some())
    }

    /// After a turn of a node: sometimes schedules a fault, if the node has just begun its log of the metadata range.
    pub(super) fn aim_at_conversion(&mut self, number: MachineId) {
        let machine = &self.machines[number];
        if !self.settings.begins_unsplit
            || self.conversion.crossed.contains(&number)
            || !machine.log.ranges().contains(&METADATA_RANGE)
        {
            return;
        }
        self.conversion.crossed.insert(number);
        if self.settings.finalizes && self.nemesis.one_in(3) {
            let present = self.present();
            let (delay, kind, fault, duration) = aimed_fault(&mut self.nemesis, number, &present);
            self.push(self.now + delay, Event::Aimed(kind, fault, duration));
        }
    }

    /// To be called when the engine of a machine has changed.
    pub(super) fn check_conversion(&mut self, number: MachineId) {
        if !self.settings.begins_unsplit || self.settings.is_sharded() {
            return;
        }
        let machine = &self.machines[number];
        if machine.shape(USER_RANGE).is_some() {
            let lost =
                [USER_RANGE, METADATA_RANGE].into_iter().find_map(|range| self.lost_by_conversion(machine, range));
            if let Some(what) = lost {
                self.fail(what);
            }
        } else if let Some((applied, members)) = machine.applied(USER_RANGE).zip(machine.members_of(USER_RANGE)) {
            let index = applied.position.index.0;
            if self.conversion.before.as_ref().is_none_or(|(known, _)| *known < index) {
                self.conversion.before = Some((index, members));
            }
        }
    }

    /// Describes a loss in the system range. That range may lag behind the others, so it is judged only at the end.
    pub(super) fn lost_by_conversion_at_rest(&self) -> Option<String> {
        self.written_members().into_iter().find_map(|member| self.lost_by_conversion(member, SYSTEM_RANGE))
    }

    /// Describes a copy or a vote that the unsplit range had, and that a range lacks according to `witness`. A vote may pass to another node.
    fn lost_by_conversion(&self, witness: &Machine, range: RangeId) -> Option<String> {
        let ((_, before), now) = (self.conversion.before.as_ref()?, witness.members_of(range)?);
        let stays = |node: &NodeId| !self.conversion.excused.contains(node);
        // While a vote passes, a range has one too many.
        let votes_max = self.settings.founders.max(self.settings.limits.voters_max);
        let votes = before.voters().iter().copied().filter(stays).count().min(votes_max);
        let what = if before.members().into_iter().filter(stays).any(|node| !now.is_member(node)) {
            "a copy"
        } else if now.voters().len() < votes {
            "a vote"
        } else {
            return None;
        };
        Some(format!(
            "the conversion has dropped {what}\nrange {range} at {}: {now:?}, after {before:?}",
            witness.name()
        ))
    }
}
