//! The non-member with the cluster's secret: when it speaks, and which messages it overhears.

use super::World;
use super::event::{Ending, Event};
use crate::machine::Machine;
use crate::nemesis::Kind;
use crate::network::Machine as MachineId;
use crate::peers::node_of;
use crate::process::Surroundings;
use crate::time::Moment;

impl World {
    /// The non-member's machine, after the operator's.
    fn non_member_machine(&self) -> MachineId {
        self.settings.machines + 1
    }

    pub(super) fn let_non_member_speak(&mut self, until: Moment) {
        let number = self.non_member_machine();
        let members: Vec<(MachineId, String)> =
            self.members().into_iter().map(|member| (member, self.machines[member].address.clone())).collect();
        if members.is_empty() || self.machines[number].is_up() {
            return;
        }
        self.count(Kind::Stranger);
        let guise = members[self.now as usize % members.len()].0;
        let is_down = |member: &MachineId| *member != guise && !self.machines[*member].is_up();
        let down = members.iter().map(|(member, _)| *member).find(is_down);
        let betrayed = down.map(|member| self.machines[member].betray(&self.settings));
        if let Some((member, _)) = &betrayed {
            self.trace.note(self.now, format_args!("somebody has the key of machine {member}"));
        }
        let guise = self.machines[guise].identity();
        let machine = &mut self.machines[number];
        let clock = machine.clock.clone();
        let (network, trace) = (&mut self.network, &mut self.trace);
        let around = Surroundings { moment: self.now, clock: &clock, network, trace };
        machine.babble(&members, guise, betrayed, &self.settings, &around);
        self.turn_soon(number);
        self.push(until, Event::End(Ending::Stranger));
    }

    pub(super) fn turn_non_member(&mut self, number: MachineId) {
        let Some(guise) = self.machines[number].non_member.as_ref().map(|non_member| non_member.guise()) else {
            return;
        };
        let mut processes = self.machines.iter_mut().filter_map(|machine| machine.process.as_mut());
        if processes.any(|process| process.has_had_peer(node_of(number))) {
            return self.fail("a node has taken the stranger for a member".to_owned());
        }
        let knows =
            |machine: &&Machine| machine.process.as_ref().is_some_and(|process| process.core().knows_key(guise));
        let wary = self.machines.iter().filter(knows).map(|machine| node_of(machine.id)).collect();
        let processes = self.machines.iter_mut().filter_map(|machine| machine.process.as_mut());
        let overheard: Vec<_> = processes.flat_map(|process| process.said_lately()).collect();
        let machine = &mut self.machines[number];
        let Some(non_member) = machine.non_member.as_mut() else { return };
        non_member.overhear(overheard);
        let inputs = std::mem::take(&mut machine.inbox);
        let (network, trace) = (&mut self.network, &mut self.trace);
        let mut around = Surroundings { moment: self.now, clock: &machine.clock, network, trace };
        let next = non_member.turn(inputs, &wary, &mut around);
        self.turn_at(number, next);
    }

    /// A node starts. If somebody speaks in its name, that ends: the others would take the node for a copy.
    pub(super) fn unmask_non_member(&mut self, node: MachineId) {
        let non_member = self.machines[self.non_member_machine()].non_member.as_ref();
        if non_member.is_some_and(|non_member| non_member.betrays == Some(node)) {
            self.silence_non_member();
        }
    }

    pub(super) fn silence_non_member(&mut self) {
        let number = self.non_member_machine();
        self.network.crash(self.now, number, false);
        self.machines[number].non_member = None;
        self.machines[number].inbox.clear();
    }
}
