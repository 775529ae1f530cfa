//! Splits and merges: the requests of the [`Churn`], from a machine of its own; the faults that aim at them; and their results.

use std::collections::VecDeque;

use dstore_node::{Administer, Reshape};
use dstore_storage::RangeId;

use super::World;
use super::event::Event;
use crate::churn::{Churn, Cue};
use crate::network::Machine as MachineId;
use crate::placement::unsettled;
use crate::process::Surroundings;
use crate::time::{MILLI, SECOND};

/// The state of that operator.
#[derive(Debug)]
pub(super) struct Reshapes {
    pub(super) churn: Churn,
    /// The request in progress.
    asked: Option<Reshape>,
    /// After the faults: requests that are repeated until they succeed.
    owed: VecDeque<Reshape>,
    /// What a fault waits for, and the ranges of that node until then.
    aim: Option<(MachineId, Cue, Vec<RangeId>)>,
}

impl World {
    /// Lets an operator split and merge until the faults end.
    pub fn begin_churn(&mut self, mut churn: Churn) {
        // A late first split finds data, feeds and blocked clients.
        self.push(churn.pick(&[0, SECOND, 3 * SECOND]), Event::Reshape);
        self.reshapes = Some(Reshapes { churn, asked: None, owed: VecDeque::new(), aim: None });
    }

    /// The operator's machine for splits and merges, after the non-member's.
    pub(super) fn reshaping_machine(&self) -> MachineId {
        self.settings.machines + 2
    }

    /// Numbers of splits and of merges that were reported as done.
    pub fn reshapes_done(&self) -> (u64, u64) {
        self.reshapes.as_ref().map_or((0, 0), |reshapes| reshapes.churn.done())
    }

    /// Makes the next request, if there is one.
    pub(super) fn reshape(&mut self) {
        let (number, present, has_faults) =
            (self.reshaping_machine(), self.present(), self.now < self.temper.faults_until);
        if has_faults && self.reshapes.as_ref().is_some_and(|it| it.churn.awaits_upgrade) && !self.is_upgraded() {
            return self.push(self.now + 100 * MILLI, Event::Reshape);
        }
        let Some(reshapes) = self.reshapes.as_mut().filter(|reshapes| reshapes.asked.is_none()) else { return };
        reshapes.asked = if has_faults { Some(reshapes.churn.request()) } else { reshapes.owed.front().cloned() };
        let Some(asked) = reshapes.asked.clone() else { return };
        self.aim_at_one_of(&present);
        self.ask_from(number, Administer { reshape: Some(asked), ..Administer::default() });
    }

    /// Sometimes lets a fault wait for the next step of one of these nodes.
    pub(super) fn aim_at_one_of(&mut self, machines: &[MachineId]) {
        let Some(reshapes) = &mut self.reshapes else { return };
        if let Some((machine, cue)) = reshapes.churn.aim(machines) {
            if let Some(process) = &mut self.machines[machine].process {
                process.take_shapes_logged();
            }
            reshapes.aim = Some((machine, cue, self.machines[machine].running_ranges()));
        }
    }

    /// Makes a request from an operator's machine, which keeps its connection.
    pub(super) fn ask_from(&mut self, number: MachineId, question: Administer) {
        self.trace.note(self.now, format_args!("the operator asks for {question:?}"));
        let machine = &mut self.machines[number];
        if let Some(asker) = &mut machine.asker {
            asker.go_on_with(question);
        } else {
            let clock = machine.clock.clone();
            let (network, trace) = (&mut self.network, &mut self.trace);
            machine.ask(
                question,
                &self.settings,
                &mut Surroundings { moment: self.now, clock: &clock, network, trace },
            );
            self.tell_places();
        }
        self.turn_soon(number);
    }

    /// The request in progress has its final answer.
    pub(super) fn reshaped(&mut self) {
        let answer = self.machines[self.reshaping_machine()].asker.as_ref().and_then(|asker| asker.answer());
        let is_done = answer.is_some_and(|answer| answer.error.is_empty());
        // The reply to an earlier copy of a merge was lost.
        let was_done = answer.is_some_and(|answer| answer.error.starts_with("no range begins"));
        let Some(reshapes) = &mut self.reshapes else { return };
        let Some(asked) = reshapes.asked.take() else { return };
        reshapes.churn.answered(&asked, is_done);
        if is_done || was_done {
            reshapes.owed.pop_front();
        }
        let next = self.now + reshapes.churn.pause().min(self.temper.faults_until.saturating_sub(self.now));
        self.push(next, Event::Reshape);
    }

    /// After a turn of a node: schedules the fault that has waited for it.
    pub(super) fn watch_for_cue(&mut self, number: MachineId) {
        let Some(Reshapes { aim: aim @ Some(_), .. }) = &mut self.reshapes else { return };
        let machine = &mut self.machines[number];
        let has_come = |(aimed, cue, before): &mut (MachineId, Cue, Vec<RangeId>)| match cue {
            _ if *aimed != number => false,
            Cue::Logged => machine.process.as_mut().is_some_and(|process| process.take_shapes_logged()),
            Cue::Crossed => machine.running_ranges() != *before,
        };
        if aim.take_if(has_come).is_none() {
            return;
        }
        let present = self.present();
        let Some(reshapes) = &mut self.reshapes else { return };
        let (delay, kind, fault, duration) = reshapes.churn.fault(number, &present);
        self.push(self.now + delay, Event::Aimed(kind, fault, duration));
    }

    /// Asks for one more split and merge, which must succeed now.
    pub fn reshape_once_more(&mut self) {
        if let Some(reshapes) = &mut self.reshapes {
            reshapes.owed = reshapes.churn.last_requests().into();
            self.reshape();
        }
    }

    /// Whether all splits, merges and moves are complete at all members.
    pub fn ranges_are_settled(&self) -> bool {
        self.unfinished_reshape().is_none()
    }

    /// Whether the operator waits for nothing, and the planner may be putting off a move beside a merge.
    pub fn awaits_merge_pin(&self) -> bool {
        self.reshapes.as_ref().is_none_or(|it| it.asked.is_none() && it.owed.is_empty())
            && crate::placement::has_merge_pin(self.written_members()[0])
    }

    /// Describes the first split, merge or move that is not complete.
    pub(super) fn unfinished_reshape(&self) -> Option<String> {
        if let Some(asked) = self.reshapes.as_ref().and_then(|it| it.asked.as_ref().or(it.owed.front())) {
            return Some(format!("the operator waits for {asked:?}"));
        }
        if self.moves.as_ref().is_some_and(|moves| !moves.is_done()) {
            return Some("the operator waits for the planner to be resumed".to_owned());
        }
        unsettled(&self.written_members())
    }
}
