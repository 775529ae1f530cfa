//! The activity of machines: turns of their loops, syncs, background jobs; and how processes start and end.

use dstore_driver::Fatal;
use dstore_node::{NodeError, SYSTEM_RANGE, Space};
use dstore_storage::{EngineError, RangeId};

use super::World;
use super::event::{Ending, Event};
use crate::audit::audit;
use crate::indexes::audit_indexes;
use crate::machine::{CrashAt, Death, Membership};
use crate::network::Machine as MachineId;
use crate::placement::dropped_voter;
use crate::process::Surroundings;
use crate::shapes::overlap;
use crate::time::{MICRO, MILLI, Moment, SECOND};

/// One in this many applied positions is compared between replicas during the run.
const SAMPLED_ONE_IN: u32 = 4;

/// Maximum duration of an operation on a slow disk. A stall takes longer.
const DISK_TIME_MAX: Moment = 2 * SECOND;

impl World {
    /// A machine has input: its loop turns soon.
    pub(super) fn turn_soon(&mut self, machine: MachineId) {
        let delay = if self.timing.one_in(300) { self.timing.below(20 * MILLI) } else { self.timing.below(40 * MICRO) };
        self.turn_at(machine, self.now + 1 + delay);
    }

    pub(super) fn turn_at(&mut self, machine: MachineId, at: Moment) {
        let known = &mut self.machines[machine].turn_at;
        if known.is_none_or(|known| at < known) {
            *known = Some(at);
            self.push(at, Event::Turn(machine));
        }
    }

    pub(super) fn turn(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        if machine.pauses > 0 {
            return self.turn_threads(number);
        }
        if machine.asker.is_some() {
            return self.turn_asker(number);
        }
        if machine.non_member.is_some() {
            return self.turn_non_member(number);
        }
        let Some(process) = machine.process.as_mut() else { return };
        let now = self.now;
        let (network, trace) = (&mut self.network, &mut self.trace);
        let mut around = Surroundings { moment: now, clock: &machine.clock, network, trace };
        let clocks = around.now();
        match process.turn(clocks, &mut around) {
            Ok(_) if std::mem::take(&mut machine.pause_within_turn) => {
                machine.owes = true;
                self.pause(number);
            }
            Ok(goes_on) => {
                process.carry_out(&mut around);
                let next = process.next_turn(&around);
                if goes_on { self.turned(number, next) } else { self.left(number) }
            }
            Err(error) => self.stopped(number, &error),
        }
    }

    /// The I/O threads of a paused process may go on, unless the whole machine stands still.
    fn turn_threads(&mut self, number: MachineId) {
        let (machine, network, trace) = (&mut self.machines[number], &mut self.network, &mut self.trace);
        let process = machine.process.as_mut().filter(|_| !machine.owes && self.temper.stopped_clocks.is_none());
        let mut around = Surroundings { moment: self.now, clock: &machine.clock, network, trace };
        if let Some(next) = process.and_then(|process| process.turn_threads(&mut around)) {
            self.turn_at(number, next);
        }
    }

    /// Finishes a turn.
    fn turned(&mut self, number: MachineId, next: Moment) {
        if self.catch_unnoticed_rollback(number) {
            return;
        }
        self.watch_for_cue(number);
        self.aim_at_conversion(number);
        self.check_retention(number);
        let machine = &self.machines[number];
        if matches!(machine.crash_at, Some((CrashAt::Lead, _))) && machine.leads_anew() {
            self.bereave(number);
        }
        let machine = &self.machines[number];
        let Some(process) = &machine.process else { return };
        let (writes, jobs) = (dstore_storage::MemoryLog::waiting(&machine.log), process.jobs());
        match machine.crash_at {
            Some((CrashAt::Write, death)) if writes > 0 => return self.die(number, death),
            Some((CrashAt::Term, death)) if writes == 0 && machine.has_voted() => return self.die(number, death),
            _ => {}
        }
        let (works, syncs) = (jobs > 0 && !machine.working, writes > 0 && !machine.syncing);
        if works {
            self.work_later(number);
        }
        if syncs {
            self.sync_later(number);
        }
        if self.machines[number].process.as_ref().is_some_and(|process| process.has_work()) {
            self.turn_soon(number);
        }
        self.turn_at(number, next);
        self.sample(number);
    }

    /// A process has stopped by itself, which is only correct if its disk has failed.
    pub(super) fn stopped(&mut self, number: MachineId, error: &Fatal) {
        if self.excuse_rollback(number, error) {
            return;
        }
        let name = self.machines[number].name();
        // An accepted snapshot must be installed: without disk space for it, the node cannot continue.
        let full = matches!(error, Fatal::Node(NodeError::Engine(EngineError::Full(_))));
        if self.machines[number].rotten && error.is_damage() {
            self.trace.note(self.now, format_args!("{name} ends by itself: {error}"));
            self.rot_noticed += 1;
            return self.replace_rotten(number);
        }
        if !self.machines[number].broken && !full {
            return self.fail(format!("{name} stopped: {error}"));
        }
        self.trace.note(self.now, format_args!("{name} ends by itself: {error}"));
        self.crash(number, false);
        if full && self.machines[number].space != Space::Critical {
            // There is disk space again, so nothing else would restart it.
            self.push(self.now + SECOND, Event::End(Ending::Crash(number)));
        }
    }

    /// The duration of a disk operation.
    fn disk_time(&mut self, number: MachineId) -> Moment {
        let usual = 20 * MICRO + self.timing.exponential(self.temper.sync_mean);
        (self.machines[number].slowness * usual).min(DISK_TIME_MAX.max(usual))
    }

    fn sync_later(&mut self, number: MachineId) {
        let duration = self.disk_time(number);
        self.machines[number].syncing = true;
        self.machines[number].sync_us.update(|mut all| {
            all.record(duration / MICRO);
            all
        });
        self.push(self.now + duration, Event::Sync(number));
    }

    fn work_later(&mut self, number: MachineId) {
        let mut duration = self.disk_time(number);
        if self.now < self.temper.faults_until
            && let Some(process) = &self.machines[number].process
        {
            if process.lets_snapshot_in() {
                duration += self.timing.exponential(self.temper.install_mean);
            }
            if process.fetches() {
                duration += self.timing.exponential(self.temper.read_mean);
            }
        } else if self.settings.is_sharded() && self.machines[number].process.as_ref().is_some_and(|it| it.fetches()) {
            // Jobs run one at a time here, but a real node has so many readers. With tiny pages, one remote read takes dozens of jobs.
            const READERS: Moment = 8;
            duration /= READERS;
        }
        self.machines[number].working = true;
        self.push(self.now + duration, Event::Work(number));
    }

    /// Runs a background job of a process, unless that is paused or gone.
    pub(super) fn work(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        let until = machine.stalled_until.max(machine.jobs_wait_until);
        if until > self.now {
            return self.push(until, Event::Work(number));
        }
        if machine.pauses > 0 {
            return self.push(self.now + 50 * MILLI, Event::Work(number));
        }
        machine.working = false;
        let Some(process) = machine.process.as_mut().filter(|process| process.jobs() > 0) else { return };
        let (what, replaces) = process.work(self.timing.below(process.jobs() as u64) as usize);
        let more = process.jobs() > 0;
        self.snapshots += u64::from(replaces);
        self.trace.note(self.now, format_args!("{}: {what}", machine.name()));
        match machine.crash_at {
            Some((CrashAt::Install, death)) if replaces => return self.die(number, death),
            Some((CrashAt::Chunk, death)) if !replaces => return self.die(number, death),
            _ => {}
        }
        if more {
            self.work_later(number);
        }
        self.turn_soon(number);
    }

    pub(super) fn flush_later(&mut self, number: MachineId) {
        if let Some(every) = self.temper.flush_every {
            let wait = every / 2 + self.timing.below(every);
            self.push(self.now + wait, Event::Flush(number));
        }
    }

    /// Flushes the engine and notifies the process.
    pub(super) fn flush(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        if machine.process.is_none() || machine.pauses > 0 {
            return;
        }
        match machine.flush() {
            Ok(flushed) => {
                if let Some(process) = &mut machine.process {
                    process.note_flushed(flushed);
                    self.note_durable_position(number);
                    self.turn_soon(number);
                }
            }
            Err(error) => self.stopped(number, &error),
        }
    }

    pub(super) fn sync(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        if machine.stalled_until > self.now {
            let until = machine.stalled_until;
            return self.push(until, Event::Sync(number));
        }
        machine.syncing = false;
        let waiting = machine.log.waiting() as u64;
        // Usually everything submitted during a sync shares the next one.
        let share = if self.timing.one_in(3) { self.timing.between(waiting.min(1), waiting) } else { waiting };
        for _ in 0..share {
            machine.log.sync_one();
        }
        self.trace.note(self.now, format_args!("{} has synced {share} of {waiting} writes", machine.name()));
        if machine.log.waiting() > 0 {
            self.sync_later(number);
        }
        if self.machines[number].process.is_some() {
            self.turn_soon(number);
        }
    }

    /// The ranges in a node's engine, which must not overlap. Counts those that it has dropped.
    fn checked_ranges(&mut self, number: MachineId) -> Vec<RangeId> {
        let shapes = self.machines[number].shapes();
        if let Some(what) = overlap(&shapes) {
            self.fail(format!("n{}: {what}", number + 1));
        }
        let machine = &mut self.machines[number];
        for (range, _) in Vec::from_iter(machine.sampled.extract_if(.., |range, _| !shapes.contains_key(range))) {
            self.drops += u64::from(machine.dropped_at(range).is_some());
        }
        shapes.into_keys().collect()
    }

    /// Replicas at the same position must have equal data. Comparing all positions would dominate the run time.
    fn sample(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        let changes = machine.engine.changes();
        if machine.sampled_changes.replace(changes) == Some(changes) {
            return;
        }
        self.check_conversion(number);
        for range in self.checked_ranges(number) {
            let machine = &mut self.machines[number];
            let Some(applied) = machine.applied(range) else { continue };
            if machine.sampled.insert(range, applied) == Some(applied) {
                continue;
            }
            // An old disk may have the tombstone of a replica that its node has got again since.
            let is_trusted = |machine| !self.rollbacks.runs_on_snapshot(machine);
            if let Some(what) = dropped_voter(&self.machines, &self.machines[number], range, is_trusted) {
                self.fail(format!("range {range}: {what}"));
            }
            let applied = applied.encode();
            let key = (range, applied.to_vec());
            if !crc32c::crc32c(&applied).is_multiple_of(SAMPLED_ONE_IN) {
                continue;
            }
            if self.samples.get(&key).is_some_and(|(_, first)| *first == number) {
                continue;
            }
            let replica = self.machines[number].replica(range);
            let checksum = replica.checksum();
            let (expected, first) = *self.samples.entry(key).or_insert((checksum, number));
            if first == number
                && range != SYSTEM_RANGE
                && let Err(what) = audit(&replica, range, self.index_may_be_stale)
                    .and_then(|()| audit_indexes(&replica, &self.machines[number]))
            {
                let applied = replica.applied.unwrap_or_default().position;
                self.fail(format!("range {range}: {}, at entry {applied}: {what}", self.machines[number].name()));
            }
            if expected != checksum {
                let (ours, theirs) = (self.machines[number].name(), self.machines[first].name());
                self.fail(format!("range {range}: {theirs} and {ours} applied the same and hold different data"));
            }
        }
    }

    pub(super) fn die(&mut self, number: MachineId, death: Death) {
        match death {
            Death::Kill => self.crash(number, false),
            Death::PowerCut => self.crash(number, true),
            // The operator's machine is not affected.
            Death::Blackout => {
                for machine in self.present() {
                    let down = self.temper.duration(&mut self.timing);
                    self.lose_power(machine, down);
                }
            }
        }
    }

    /// All others lose power for a moment, and cannot be reached by this machine when they are back.
    fn bereave(&mut self, number: MachineId) {
        self.machines[number].crash_at = None;
        let others: Vec<MachineId> = self.present().into_iter().filter(|other| *other != number).collect();
        for other in &others {
            let down = MILLI + self.timing.below(200 * MILLI);
            self.lose_power(*other, down);
        }
        let pairs = others.iter().flat_map(|other| [(*other, number), (number, *other)]).collect();
        let until = self.now + SECOND + self.timing.below(2 * SECOND);
        self.block(pairs, until.min(self.temper.faults_until));
    }

    fn lose_power(&mut self, number: MachineId, down: Moment) {
        self.crash(number, true);
        let until = (self.now + down).min(self.temper.faults_until);
        self.push(until, Event::End(Ending::Crash(number)));
    }

    pub(super) fn crash(&mut self, number: MachineId, power: bool) {
        let name = self.machines[number].name();
        self.trace.note(self.now, format_args!("{name} {}", if power { "loses power" } else { "is killed" }));
        if let Some((range, term)) = self.machines[number].unwritten_term() {
            self.fail(format!("range {range}: {name} has led in term {term} without writing that term to its log"));
        }
        let machine = &mut self.machines[number];
        if let Some(witnessed) =
            machine.process.as_mut().and_then(|process| process.take_witnessed()).filter(|_| !power)
        {
            machine.history.witnessed = witnessed;
        }
        self.machines[number].crash();
        self.machines[number].has_power = !power;
        self.machines[number].clock.resume(self.now);
        self.network.crash(self.now, number, power);
    }

    pub(super) fn start(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        machine.crash_at = None;
        if machine.is_up() || !matches!(machine.membership, Membership::New | Membership::Member) {
            return;
        }
        self.trace.note(self.now, format_args!("{} starts", machine.name()));
        self.unmask_non_member(number);
        self.network.revive(self.now, number);
        self.say_where_others_are(number);
        let machine = &mut self.machines[number];
        let clock = machine.clock.clone();
        let (network, trace) = (&mut self.network, &mut self.trace);
        let mut around = Surroundings { moment: self.now, clock: &clock, network, trace };
        match machine.start(&self.settings, &mut around) {
            Ok(()) => {
                if machine.log.waiting() > 0 && !machine.syncing {
                    self.sync_later(number);
                }
                self.check_start(number);
                self.tell_places();
                self.turn_soon(number);
            }
            Err(error) if machine.rotten && error.is_damage() => {
                self.trace.note(self.now, format_args!("n{} refuses to start: {error}", number + 1));
                self.rot_noticed += 1;
                self.replace_rotten(number);
            }
            Err(error) => self.fail(format!("n{} does not start: {error}", number + 1)),
        }
    }

    pub(super) fn pause(&mut self, number: MachineId) {
        self.trace.note(self.now, format_args!("n{} is stopped", number + 1));
        self.machines[number].pauses += 1;
        if let Some(which) = self.temper.stopped_clocks {
            self.machines[number].clock.stop(self.now, which);
        }
    }

    pub(super) fn resume(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        machine.pause_within_turn = false;
        if machine.pauses == 0 {
            return; // it has crashed in the meantime, or was never paused
        }
        machine.pauses -= 1;
        if machine.pauses > 0 {
            return;
        }
        machine.clock.resume(self.now);
        self.trace.note(self.now, format_args!("n{} goes on", number + 1));
        if std::mem::take(&mut machine.owes)
            && let Some(process) = machine.process.as_mut()
        {
            let (network, trace) = (&mut self.network, &mut self.trace);
            process.carry_out(&mut Surroundings { moment: self.now, clock: &machine.clock, network, trace });
        }
        self.turn_soon(number);
    }
}
