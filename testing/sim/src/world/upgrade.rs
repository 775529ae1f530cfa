//! A rolling upgrade under faults. The nodes begin at the feature level of the last release.

use dstore_node::Administer;
use dstore_wire::upgrade::Finalize;

use super::World;
use super::event::Event;
use crate::machine::Death;
use crate::nemesis::{Fault, Kind};
use crate::network::Machine as MachineId;
use crate::time::{MILLI, Moment};

/// The time between two restarts, and between two requests to finalize.
const STEP: Moment = 300 * MILLI;

impl World {
    /// The operator's machine for the upgrade, if the seed has one.
    pub(super) fn upgrading_machine(&self) -> Option<MachineId> {
        self.settings.has_upgrade.then(|| self.machines.len() - 1)
    }

    /// Restarts one node after the other with the new program.
    pub(super) fn upgrade(&mut self) {
        self.settings.limits.level_max = dstore_node::LEVEL_MAX;
        let mut at = self.now;
        for machine in self.present() {
            let restart = Fault::Crash { machine, death: Death::Kill, at: None };
            self.push(at, Event::Aimed(Kind::Crash, restart, STEP / 2));
            at += STEP;
        }
        self.push(at, Event::Finalize);
    }

    /// Asks to finalize the upgrade, until that succeeds or the faults end.
    pub(super) fn finalize(&mut self) {
        let Some(number) = self.upgrading_machine().filter(|_| self.now < self.temper.faults_until) else { return };
        if self.is_upgraded() {
            return;
        }
        if self.machines[number].asker.as_ref().is_none_or(|asker| asker.answer().is_some()) {
            let finalize = Some(Finalize { is_immediate: true, delay_ms: None, id: 1 });
            self.ask_from(number, Administer { finalize, ..Administer::default() });
        }
        self.push(self.now + STEP, Event::Finalize);
    }

    /// Whether the cluster has reported an upgrade as final.
    pub fn is_upgraded(&self) -> bool {
        let answer = self.upgrading_machine().and_then(|number| self.machines[number].asker.as_ref()?.answer());
        answer.is_some_and(|answer| !answer.pending && answer.error.is_empty())
    }
}
