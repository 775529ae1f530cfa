//! Moves and changes of the policy: the requests of the [`Mover`], from a machine of its own.

use dstore_node::Administer;
use dstore_wire::placement::PolicyChange;

use super::World;
use super::event::Event;
use crate::mover::Mover;
use crate::nemesis::{Fault, Kind};
use crate::network::Machine as MachineId;
use crate::peers::{machine_of, node_of};
use crate::placement::Catalog;
use crate::time::{MILLI, Moment, SECOND};

/// The state of that operator.
#[derive(Debug)]
pub(super) struct Moves {
    mover: Mover,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Pausing,
    /// It repeats a pending request until then.
    Asking(Moment),
    /// The faults are over, and it resumes the planner.
    Resuming,
    Done,
}

impl Moves {
    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Whether a range may get fewer than three voters at any moment.
    pub(super) fn is_frugal(&self) -> bool {
        self.mover.is_frugal()
    }
}

impl World {
    /// Lets an operator move replicas until the faults end. A cluster that can grow soon has five nodes.
    pub fn begin_moves(&mut self, mover: Mover) {
        for _ in self.settings.founders..self.settings.machines.min(5) {
            let at = self.timing.below(2 * SECOND);
            self.push(at, Event::Aimed(Kind::Join, Fault::Join, 0));
        }
        self.push(SECOND, Event::Relocate);
        self.moves = Some(Moves { mover, stage: Stage::Pausing });
    }

    /// The operator's machine for moves.
    pub(super) fn moving_machine(&self) -> MachineId {
        self.reshaping_machine() + 1
    }

    /// Makes the next request.
    pub(super) fn relocate(&mut self) {
        let Some(Moves { mut mover, .. }) = self.moves.take() else { return };
        let (stage, change) = if self.now < self.temper.faults_until {
            (Stage::Asking(self.now + mover.timeout()), mover.policy_change())
        } else {
            (Stage::Resuming, Some(PolicyChange { is_paused: Some(false), ..PolicyChange::default() }))
        };
        let question = match change {
            Some(change) => Administer { policy: Some(change), ..Administer::default() },
            None => self.next_move(&mut mover),
        };
        self.moves = Some(Moves { mover, stage });
        self.ask_from(self.moving_machine(), question);
    }

    /// Chooses a move by the descriptors at one member, which may be outdated.
    fn next_move(&mut self, mover: &mut Mover) -> Administer {
        let members = self.members();
        let informant = &self.machines[*self.timing.pick(&members)];
        informant.write_back();
        let catalog = Catalog::read(informant);
        if let Some(reshapes) = &mut self.reshapes {
            reshapes.churn.learn(catalog.planned_splits());
        }
        let nodes: Vec<u64> = self.present().into_iter().map(|machine| node_of(machine).0).collect();
        let trip = mover.trip(&catalog.assignments(), &nodes);
        self.aim_at_one_of(&[trip.from, trip.to].map(machine_of));
        trip.request(|node| self.machines[machine_of(node)].address.clone())
    }

    /// The request in progress has an answer.
    pub(super) fn relocated(&mut self) {
        let number = self.moving_machine();
        let (Some(moves), Some(asker)) = (&mut self.moves, &self.machines[number].asker) else { return };
        let Some(answer) = asker.answer() else { return };
        let pause = match moves.stage {
            Stage::Pausing | Stage::Done => return,
            Stage::Asking(until) if answer.pending && self.now < until => {
                return self.ask_from(number, asker.question().clone());
            }
            Stage::Asking(_) => moves.mover.pause().min(self.temper.faults_until.saturating_sub(self.now)),
            Stage::Resuming if answer.pending || !answer.error.is_empty() => 100 * MILLI,
            Stage::Resuming => return moves.stage = Stage::Done,
        };
        moves.stage = Stage::Pausing;
        self.push(self.now + pause, Event::Relocate);
    }
}
