//! A rolling upgrade under faults. The nodes begin at the feature level of the last release.

use dstore_node::{Administer, LEVEL_MAX, LEVEL_MIN};
use dstore_wire::upgrade::Finalize;

use super::World;
use super::event::Event;
use crate::machine::{Death, Machine};
use crate::nemesis::{Fault, Kind};
use crate::network::Machine as MachineId;
use crate::placement::Catalog;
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
        // Only the simulator founds a split cluster with the old program. The new one would give it its own level.
        let has_level = |member: &&Machine| Catalog::read(member).level().is_some();
        if !self.settings.begins_unsplit && !self.written_members().iter().any(has_level) {
            return self.push(self.now + STEP, Event::Upgrade);
        }
        self.settings.limits.level_max = LEVEL_MAX;
        let mut at = self.now;
        for machine in self.present() {
            let restart = Fault::Crash { machine, death: Death::Kill, at: None };
            self.push(at, Event::Aimed(Kind::Crash, restart, STEP / 2));
            at += STEP;
        }
        if self.settings.finalizes {
            self.push(at, Event::Finalize);
        }
    }

    /// Asks to finalize the upgrade, until that succeeds.
    pub(super) fn finalize(&mut self) {
        let Some(number) = self.upgrading_machine().filter(|_| !self.is_upgraded()) else { return };
        if self.now >= self.temper.faults_until {
            self.restart_old_programs();
        }
        if self.machines[number].asker.as_ref().is_none_or(|asker| asker.answer().is_some()) {
            let finalize = Some(Finalize { is_immediate: true, delay_ms: None, id: 1 });
            self.ask_from(number, Administer { finalize, ..Administer::default() });
        }
        self.push(self.now + STEP, Event::Finalize);
    }

    /// A restart counts as a fault, so a narrowed run may have left it out.
    fn restart_old_programs(&mut self) {
        for number in self.present() {
            if self.machines[number].node_status().is_some_and(|status| status.upgrade.level_max < LEVEL_MAX) {
                self.crash(number, false);
                self.start(number);
            }
        }
    }

    /// Whether the finalization has ended, if there is one, and all members know the level and the shape that the cluster must end with.
    pub fn has_final_level_and_shape(&self) -> bool {
        self.wrong_level_or_shape().is_none()
    }

    /// Describes how the cluster differs from that.
    pub(super) fn wrong_level_or_shape(&self) -> Option<String> {
        let settings = &self.settings;
        if settings.finalizes && !self.is_upgraded() {
            return Some("the operator waits for the finalization".to_owned());
        }
        let stays_old = !settings.finalizes && (settings.has_upgrade || settings.limits.level_max == LEVEL_MIN);
        let level = if stays_old { LEVEL_MIN } else { LEVEL_MAX };
        self.written_members().into_iter().find_map(|member| {
            let catalog = Catalog::read(member);
            let what = if catalog.level() != Some(level) {
                format!("the level is {:?}, not {level}", catalog.level())
            } else if !stays_old && !catalog.has_one_shape() {
                "the cluster lacks its metadata range, its record of plans or its policy".to_owned()
            } else if settings.has_churn {
                // That operator gives the consent, and splits at any level.
                return None;
            } else if stays_old && settings.begins_unsplit && catalog.has_one_shape() {
                "the cluster was converted without a finalization".to_owned()
            } else if catalog.allows_sharding() != settings.limits.allows_sharding {
                format!("the consent to sharding has changed to {}", catalog.allows_sharding())
            } else {
                return None;
            };
            Some(format!("{}: {what}", member.name()))
        })
    }

    /// Whether the cluster has reported an upgrade as final.
    pub fn is_upgraded(&self) -> bool {
        let answer = self.upgrading_machine().and_then(|number| self.machines[number].asker.as_ref()?.answer());
        answer.is_some_and(|answer| !answer.pending && answer.error.is_empty())
    }
}
