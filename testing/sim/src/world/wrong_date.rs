//! All dates jump far ahead and are corrected. Then an operator resets the cluster's time, by the steps of `dstore cluster reset-time`.
//!
//! The operator may begin during the faults, and repeats the command until a run of it after the faults finds nothing to do.

use dstore_node::{Administer, RangeTime, ResetTime, SYSTEM_RANGE, USER_RANGE};

use super::World;
use super::event::Event;
use crate::network::Machine as MachineId;
use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};

/// By how much the dates are ahead.
const AHEAD_US: i64 = 30 * 86_400 * 1_000_000;

/// So long after the faults, all nodes have compared their dates again.
const COMPARED_AFTER: Moment = 3 * SECOND;

/// The operator's pause between two runs of the command.
const RETRY_AFTER: Moment = 2 * SECOND;

/// The state of that operator.
#[derive(Debug, Default)]
pub(super) struct TimeReset {
    /// When the current run of the command began.
    began: Moment,
    /// The era that the current visit of all ranges asks for; 0 in the first visit.
    era: u64,
    /// The steps that are left of this visit. The last one is in progress.
    steps: Vec<ResetTime>,
    times: Vec<RangeTime>,
    /// Number of eras that were begun.
    eras: u64,
}

impl World {
    /// Schedules the jump of the dates, their correction, and the reset.
    pub fn begin_wrong_date(&mut self, random: &mut Random) {
        let until = self.temper.faults_until;
        let jump = random.between(until / 8, until / 2);
        let correction = (jump + random.between(200 * MILLI, 3 * SECOND)).min(until);
        self.recorder.dates.jumped_at = Some(jump);
        self.recorder.dates.corrected_at = Some(until + COMPARED_AFTER);
        self.push(jump, Event::ShiftDates(AHEAD_US));
        self.push(correction, Event::ShiftDates(0));
        // A late reset lets clients meet a time that is ahead while all nodes are well.
        let reset = if random.one_in(2) { random.between(correction, until) } else { until + 2 * COMPARED_AFTER };
        self.push(reset, Event::ResetTime);
    }

    /// The operator's machine for the reset, if the seed has one. Such a seed has no upgrade.
    pub(super) fn resetting_machine(&self) -> Option<MachineId> {
        self.settings.has_wrong_date.then(|| self.machines.len() - 1)
    }

    pub(super) fn shift_dates(&mut self, by_us: i64) {
        self.trace.note(self.now, format_args!("all dates are {} s ahead", by_us / 1_000_000));
        for machine in &mut self.machines {
            machine.clock.set_common_error_us(by_us);
        }
    }

    /// Begins a run of the command.
    pub(super) fn reset_time(&mut self) {
        self.time_reset.began = self.now;
        self.visit_ranges(0);
    }

    fn visit_ranges(&mut self, era: u64) {
        let first = [USER_RANGE, SYSTEM_RANGE].map(|range| ResetTime { range: range.0, era, ..ResetTime::default() });
        self.time_reset.era = era;
        self.time_reset.steps = first.into();
        self.time_reset.times.clear();
        self.take_reset_step();
    }

    fn take_reset_step(&mut self) {
        let Some(number) = self.resetting_machine() else { return };
        let reset_time = self.time_reset.steps.last().cloned();
        self.ask_from(number, Administer { reset_time, ..Administer::default() });
    }

    /// The step in progress has its final answer.
    pub(super) fn took_reset_step(&mut self, number: MachineId) {
        let Some(answer) = self.machines[number].asker.as_ref().and_then(|asker| asker.answer()).cloned() else {
            return;
        };
        let reset = &mut self.time_reset;
        let Some(step) = reset.steps.pop() else { return };
        let Some(time) = answer.time else { return self.fail(format!("a step of the reset has no time: {answer:?}")) };
        reset.times.push(time);
        if !answer.next_key.is_empty() {
            reset.steps.push(ResetTime { key: answer.next_key, ..step });
        }
        if reset.steps.is_empty() { self.visited_ranges() } else { self.take_reset_step() }
    }

    fn visited_ranges(&mut self) {
        let TimeReset { began, era: visited, ref times, .. } = self.time_reset;
        let newest = times.iter().map(|time| time.era).max().unwrap_or(0);
        let era = newest + u64::from(times.iter().any(|time| time.era == newest && time.ahead_ms > 0));
        if visited > 0 {
            self.time_reset.eras = visited;
        } else if times.iter().any(|time| time.era != era) {
            return self.visit_ranges(era);
        } else if self.recorder.dates.corrected_at.is_some_and(|at| at <= began) {
            self.trace.note(self.now, format_args!("the cluster's time follows the date"));
            self.recorder.dates.reset_at = Some(self.now);
            return;
        }
        self.push(self.now + RETRY_AFTER, Event::ResetTime);
    }

    /// Whether no reset of the time is left to do.
    pub fn time_is_right(&self) -> bool {
        !self.settings.has_wrong_date || self.recorder.dates.reset_at.is_some()
    }

    /// Number of times that the cluster's time was reset.
    pub fn time_resets(&self) -> u64 {
        self.time_reset.eras
    }
}
