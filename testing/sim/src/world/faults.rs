//! Begins and ends faults of the network, processes, disks and clocks.

use dstore_node::{METADATA_RANGE, SYSTEM_RANGE, Space, USER_RANGE};
use dstore_storage::RangeId;

use super::World;
use super::event::{Ending, Event};
use crate::machine::{CrashAt, Death, Machine};
use crate::nemesis::{Fault, Kind};
use crate::network::{End, Machine as MachineId, Quality};
use crate::time::{MILLI, Moment, SECOND};

/// Minimum duration of a pause with a cut-off network: until other nodes lead.
const DEAF_MIN: Moment = 2 * SECOND;
/// Time after such a pause until its peers can reach it again.
const DEAF_AFTER: Moment = 300 * MILLI;

/// The ranges whose leaders faults aim at in a cluster with one range of keys, each as often as it is listed.
const AIMED_RANGES: [RangeId; 6] = [USER_RANGE, USER_RANGE, USER_RANGE, USER_RANGE, SYSTEM_RANGE, METADATA_RANGE];

impl World {
    /// The leader that a fault aims at: that of a random range. Without cuts, it is mostly the range of keys.
    fn leader(&mut self) -> Option<MachineId> {
        let running = || Some(Vec::from_iter(self.machines.iter().flat_map(Machine::running_ranges)));
        let range = match &mut self.reshapes {
            Some(reshapes) => reshapes.churn.pick(&running().filter(|ranges| !ranges.is_empty())?),
            None if self.settings.cuts.is_empty() => *self.timing.pick(&AIMED_RANGES),
            None => self.timing.pick(&self.settings.ranges[..]).0,
        };
        let leader_of = |range| self.machines.iter().find(|machine| machine.leads(range)).map(|machine| machine.id);
        // An unsplit cluster has no metadata range.
        leader_of(range).or_else(|| leader_of(USER_RANGE).filter(|_| range == METADATA_RANGE))
    }

    pub(super) fn fault(&mut self) {
        if self.now >= self.temper.faults_until {
            return;
        }
        let leader = self.leader();
        let present = self.present();
        if let Some((kind, fault)) = self.temper.fault(&mut self.nemesis, &present, leader) {
            let duration = self.temper.duration(&mut self.nemesis);
            self.begin_fault(kind, fault, duration);
        }
        let next = self.temper.next(&mut self.nemesis, self.now);
        self.push(next, Event::Fault);
    }

    /// Numbers a fault, and begins it unless it is left out. Every fault ends at the latest with the period of faults.
    pub(super) fn begin_fault(&mut self, kind: Kind, fault: Fault, duration: Moment) {
        if self.now >= self.temper.faults_until {
            return;
        }
        let number = self.struck;
        self.struck += 1;
        if self.narrow.lets(number, kind) {
            self.trace.note(self.now, format_args!("fault {number}"));
            if kind == Kind::Clog {
                self.count(Kind::Clog);
            }
            self.strike(fault, (self.now + duration).min(self.temper.faults_until));
        }
    }

    /// The process learns the free space of its disk at its next check.
    fn set_space(&mut self, number: MachineId, space: Space) {
        let machine = &mut self.machines[number];
        machine.space = space;
        machine.engine.set_full(space == Space::Critical);
        if let Some(process) = &mut machine.process {
            process.note_space(space);
            self.turn_soon(number);
        }
    }

    pub(super) fn strike(&mut self, fault: Fault, until: Moment) {
        self.trace.note(self.now, format_args!("fault until {}: {fault:?}", crate::time::seconds(until)));
        match fault {
            Fault::Partition(pairs) => {
                self.count(Kind::Partition);
                self.block(pairs, until);
            }
            Fault::Stray(from, to) => {
                self.count(Kind::Stray);
                self.push(self.now.midpoint(until), Event::End(Ending::Stray(from, to)));
                self.block(vec![(from, to)], until);
            }
            Fault::Crash { machine, death, at } => {
                if !self.machines[machine].is_up() {
                    return;
                }
                self.count(if death == Death::Blackout { Kind::Blackout } else { Kind::Crash });
                match at {
                    Some(at) => self.machines[machine].crash_later(at, death),
                    None => self.die(machine, death),
                }
                self.push(until, Event::End(Ending::Crash(machine)));
            }
            Fault::Orphan => self.orphan(until),
            Fault::Pause { machine, within_turn, deaf } => self.strike_pause(machine, (within_turn, deaf), until),
            Fault::Cut(share) => {
                self.count(Kind::Cut);
                for stream in self.network.streams() {
                    if self.nemesis.permille(share) {
                        self.network.cut(self.now, stream);
                    }
                }
            }
            Fault::Slow(pairs, quality) => {
                if quality.loss_permille != self.temper.quality.loss_permille
                    || quality.delay_min != self.temper.quality.delay_min
                {
                    self.count(Kind::Slow);
                }
                pairs.iter().for_each(|(from, to)| self.network.set_quality(*from, *to, quality));
                self.push(until, Event::End(Ending::Slow(pairs)));
            }
            Fault::Flap(pairs, period) => {
                self.count(Kind::Flap);
                self.flap(pairs, period, until);
            }
            Fault::Stranger => self.let_non_member_speak(until),
            Fault::RollBack(machine) => self.take_snapshot(machine, until),
            members @ (Fault::Join | Fault::Remove(_) | Fault::Wipe(_) | Fault::Move(_) | Fault::HandOver(_)) => {
                self.strike_members(&members, until);
            }
            clock_or_engine @ (Fault::Jump(..) | Fault::Busy(..) | Fault::Flush(_)) => {
                self.strike_machine(clock_or_engine, until);
            }
            disk @ (Fault::Stall(_)
            | Fault::Broken { .. }
            | Fault::Rot { .. }
            | Fault::Full(..)
            | Fault::Sluggish(..)) => self.strike_machine(disk, until),
        }
    }

    /// Pauses a process, or has it paused in the middle of its next turn. A deaf one hears nobody for a while afterwards.
    fn strike_pause(&mut self, machine: MachineId, (within_turn, deaf): (bool, bool), until: Moment) {
        if !self.machines[machine].is_up() {
            return;
        }
        self.count(Kind::Pause);
        let mut until = until;
        if deaf {
            until = until.max(self.now + DEAF_MIN).min(self.temper.faults_until);
            let others = self.present().into_iter().filter(|other| *other != machine);
            let pairs = others.flat_map(|other| [(other, machine), (machine, other)]).collect();
            self.block(pairs, (until + DEAF_AFTER).min(self.temper.faults_until));
        }
        if within_turn {
            self.machines[machine].pause_within_turn = true;
        } else {
            self.pause(machine);
        }
        self.push(until, Event::End(Ending::Pause(machine)));
    }

    /// Plans that another node is elected and then left alone.
    fn orphan(&mut self, until: Moment) {
        let Some(leader) = self.leader() else { return };
        self.count(Kind::Orphan);
        self.crash(leader, true);
        for machine in self.present() {
            if self.machines[machine].is_up() {
                self.machines[machine].crash_later(CrashAt::Lead, Death::PowerCut);
            }
            self.push(until, Event::End(Ending::Crash(machine)));
        }
    }

    /// Blocks links, repeatedly.
    fn flap(&mut self, pairs: Vec<(MachineId, MachineId)>, period: Moment, until: Moment) {
        if self.now < until {
            self.block(pairs.clone(), (self.now + period).min(until));
            self.push(self.now + 2 * period, Event::End(Ending::Flap(pairs, period, until)));
        }
    }

    pub(super) fn block(&mut self, pairs: Vec<(MachineId, MachineId)>, until: Moment) {
        pairs.iter().for_each(|(from, to)| self.network.block(*from, *to));
        self.push(until, Event::End(Ending::Partition(pairs)));
    }

    /// Faults of a disk or clock.
    fn strike_machine(&mut self, fault: Fault, until: Moment) {
        match fault {
            Fault::Stall(machine) => {
                self.count(Kind::Stall);
                self.machines[machine].stalled_until = until;
            }
            Fault::Jump(machine, offset_us) => {
                self.count(Kind::Jump);
                self.machines[machine].clock.set_wall_offset_us(offset_us);
            }
            Fault::Busy(machine, writes) if self.machines[machine].process.is_some() => {
                self.count(Kind::Busy);
                self.machines[machine].engine.refuse_writes(writes);
            }
            Fault::Flush(machine) => {
                self.count(Kind::Flush);
                self.flush(machine);
            }
            Fault::Broken { machine, log, data } if self.machines[machine].process.is_some() => {
                self.count(Kind::Broken);
                self.machines[machine].break_disk(log, data);
                self.push(until, Event::End(Ending::Broken(machine)));
            }
            Fault::Rot { machine, log } => {
                if self.can_spare_a_disk() && self.members().contains(&machine) {
                    self.rot(machine, log, until);
                }
            }
            Fault::Full(machine, space) => {
                self.count(Kind::Full);
                self.set_space(machine, space);
                self.recorder.note_full_disk();
                self.push(until, Event::End(Ending::Full(machine)));
            }
            Fault::Sluggish(machine, times) => {
                self.count(Kind::Sluggish);
                self.machines[machine].slowness = times;
                self.push(until, Event::End(Ending::Sluggish(machine)));
            }
            // An engine that is being opened has no background work.
            Fault::Busy(..) | Fault::Broken { .. } => {}
            other => unreachable!("{other:?} is not about a machine"),
        }
    }

    pub(super) fn end(&mut self, ending: Ending) {
        match ending {
            Ending::Partition(pairs) => {
                self.trace.note(self.now, format_args!("a partition ends: {pairs:?}"));
                pairs.iter().for_each(|(from, to)| self.network.unblock(self.now, *from, *to));
            }
            Ending::Stray(from, to) => {
                for stream in self.network.streams() {
                    if self.network.machines_of(stream) == Some([from, to]) {
                        self.network.sever(self.now, stream, End::Dialer);
                    }
                }
            }
            Ending::Flap(pairs, period, until) => self.flap(pairs, period, until),
            Ending::Rot(machine) => self.end_rot(machine),
            Ending::RollBack(machine) => self.restore_snapshot(machine),
            Ending::Slow(pairs) => {
                let quality: Quality = self.temper.quality;
                pairs.iter().for_each(|(from, to)| self.network.set_quality(*from, *to, quality));
            }
            Ending::Crash(machine) => self.start(machine),
            Ending::Broken(machine) => {
                if self.machines[machine].broken {
                    // It has not written since, so it has not noticed the failure.
                    self.crash(machine, false);
                }
                self.start(machine);
            }
            Ending::Full(machine) => {
                self.set_space(machine, Space::Ample);
                // May be slightly too early if it is down for another reason too.
                self.start(machine);
            }
            Ending::Sluggish(machine) => self.machines[machine].slowness = 1,
            Ending::Pause(machine) => self.resume(machine),
            Ending::Stranger => self.silence_non_member(),
        }
    }
}
