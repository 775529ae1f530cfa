//! Changes of members: the operator's actions, with the same calls as a real operator, and the expected results.
//!
//! The operator does one thing at a time: while a node is being removed, nothing else begins. A disk is only destroyed if
//! the cluster can tolerate it: every range must have at least three voters, and none of these may be gone already.

use std::collections::BTreeSet;

use dstore_node::{Administer, Cancel, HandOver, METADATA_RANGE, NodeNames, Remove, SYSTEM_RANGE, USER_RANGE};

use super::World;
use super::event::{Ending, Event};
use super::moves::Moves;
use crate::machine::{Machine, Membership};
use crate::nemesis::{Fault, Kind};
use crate::network::Machine as MachineId;
use crate::peers::node_of;
use crate::placement::{Catalog, is_redundant};
use crate::process::Surroundings;
use crate::time::{Moment, seconds};

/// Maximum number of members at a time.
const MEMBERS_MAX: usize = 6;

/// The state of the operator.
#[derive(Debug, Default)]
pub(super) struct Operator {
    pub(super) errand: Option<Errand>,
    /// All nodes that were ever to be removed, unless the cluster has confirmed a cancellation.
    pub(super) doomed: BTreeSet<MachineId>,
    /// Machines with a lost disk that were replaced by another.
    pub(super) replaced: BTreeSet<MachineId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Errand {
    /// Remove a node; if its disk was lost, also replace it.
    Remove(MachineId),
    /// Remove a node, and cancel that once it has begun.
    RemoveByMistake(MachineId),
    /// Cancel a removal. If that is refused, complete it.
    CancelRemoval(MachineId),
    /// Transfer leadership, until this time at the latest.
    HandOver(Moment),
    /// A disk is damaged and its node must be replaced; nothing else begins before that.
    Rotten(MachineId),
    /// A disk goes back in time, and then its node must be replaced.
    RollBack,
}

impl World {
    /// Machines that are switched on and have not left.
    pub(super) fn present(&self) -> Vec<MachineId> {
        let here = |membership| matches!(membership, Membership::New | Membership::Member);
        self.machines.iter().filter(|machine| here(machine.membership)).map(|machine| machine.id).collect()
    }

    /// Nodes that belong to the cluster and are to stay.
    pub(super) fn members(&self) -> Vec<MachineId> {
        let stays = |machine: &MachineId| {
            self.machines[*machine].membership == Membership::Member && !self.operator.doomed.contains(machine)
        };
        self.present().into_iter().filter(stays).collect()
    }

    /// The members, after they have written what their engines lack.
    pub(super) fn written_members(&self) -> Vec<&Machine> {
        self.members().into_iter().map(|member| &self.machines[member]).inspect(|member| member.write_back()).collect()
    }

    /// Registers a machine's address in the network.
    pub(super) fn name(&mut self, number: MachineId) {
        self.network.set_name(&self.machines[number].address, Some(number));
    }

    /// Tells clients and askers the addresses of the members.
    pub(super) fn tell_places(&mut self) {
        let members = self.members();
        let places: Vec<String> = members.iter().map(|member| self.machines[*member].address.clone()).collect();
        for asker in self.machines.iter_mut().filter_map(|machine| machine.asker.as_mut()) {
            asker.set_contacts(places.clone());
        }
        self.clients.iter_mut().for_each(|client| client.client.set_nodes(&members));
    }

    fn operators_machine(&self) -> MachineId {
        self.settings.machines
    }

    /// Faults that change the members or their addresses.
    pub(super) fn strike_members(&mut self, fault: &Fault, until: Moment) {
        match fault {
            Fault::Join => self.switch_on(None),
            Fault::Remove(machine) => {
                if self.members().len() > 1 && self.members().contains(machine) && self.operator.errand.is_none() {
                    self.count(Kind::Remove);
                    let may_drain = !self.nemesis.one_in(4);
                    self.remove(*machine, if may_drain { self.now } else { 0 });
                    if may_drain && self.nemesis.one_in(3) {
                        self.operator.errand = Some(Errand::RemoveByMistake(*machine));
                    }
                }
            }
            Fault::Wipe(machine) => {
                if self.can_spare_a_disk() && self.members().contains(machine) {
                    self.count(Kind::Wipe);
                    self.wipe(*machine);
                }
            }
            Fault::Move(machine) => {
                if self.members().contains(machine) && self.operator.errand.is_none() && self.all_know_all() {
                    self.count(Kind::Move);
                    self.move_away(*machine, until);
                }
            }
            Fault::HandOver(to) => {
                if self.operator.errand.is_none() {
                    self.count(Kind::HandOver);
                    let to = to.map_or(0, |to| node_of(to).0);
                    self.operator.errand = Some(Errand::HandOver(until));
                    self.operate(Administer {
                        hand_over: Some(HandOver { to, ..HandOver::default() }),
                        ..Administer::default()
                    });
                }
            }
            other => unreachable!("{other:?} is not about members"),
        }
    }

    /// Switches on a new machine that asks to join, perhaps at the address of another one.
    fn switch_on(&mut self, address: Option<String>) {
        let here = self.present().len() - self.operator.doomed.iter().filter(|it| self.present().contains(it)).count();
        let machines = 0..self.settings.machines;
        let Some(number) = machines.into_iter().find(|number| self.machines[*number].membership == Membership::Absent)
        else {
            return;
        };
        if here >= MEMBERS_MAX {
            return;
        }
        self.count(Kind::Join);
        let machine = &mut self.machines[number];
        machine.membership = Membership::New;
        if let Some(address) = address {
            machine.address = address;
        }
        self.name(number);
        self.start(number);
        self.flush_later(number);
    }

    fn cancel_removal(&mut self, machine: MachineId) {
        self.errand_is_over();
        self.operator.errand = Some(Errand::CancelRemoval(machine));
        let node = Some(NodeNames { names: vec![format!("{:016x}", node_of(machine).0)] });
        let cancel = Cancel { node, id: self.now, ..Cancel::default() };
        self.operate(Administer { cancel: Some(cancel), ..Administer::default() });
    }

    /// Asks for a removal. With the `id` 0, it is final at once.
    fn remove(&mut self, machine: MachineId, id: u64) {
        self.operator.doomed.insert(machine);
        self.conversion.excuse(machine);
        self.operator.errand = Some(Errand::Remove(machine));
        let remove = Remove { node: node_of(machine).0, id, ..Remove::default() };
        self.operate(Administer { remove: Some(remove), ..Administer::default() });
    }

    /// Destroys a disk; the operator removes its node and replaces it.
    pub(super) fn wipe(&mut self, number: MachineId) {
        self.trace.note(self.now, format_args!("n{} loses its disk", number + 1));
        self.network.crash(self.now, number, true);
        self.machines[number].lose_disk();
        self.network.set_name(&self.machines[number].address, None);
        self.remove(number, 0);
        if self.nemesis.one_in(3) {
            // Too early: it is refused if the address still belongs to the lost node.
            self.replace(number);
        }
    }

    /// Damages a part of a disk.
    pub(super) fn rot(&mut self, number: MachineId, log: bool, until: Moment) {
        let seed = self.nemesis.number();
        let machine = &mut self.machines[number];
        let struck = if log { machine.log.rot(seed) } else { machine.engine.rot(seed) };
        if !struck {
            return;
        }
        machine.rotten = true;
        self.count(Kind::Rot);
        self.operator.errand = Some(Errand::Rotten(number));
        self.push(until, Event::End(Ending::Rot(number)));
    }

    /// The damage was not detected for a long time: restarts the node, since a start reads more of the disk.
    pub(super) fn end_rot(&mut self, number: MachineId) {
        if self.operator.errand == Some(Errand::Rotten(number)) {
            if self.machines[number].is_up() {
                self.crash(number, false);
            }
            self.start(number);
            self.replace_rotten(number);
        }
    }

    /// The node with the damaged disk has stopped, or the damage was found elsewhere: replaces it.
    pub(super) fn replace_rotten(&mut self, number: MachineId) {
        if self.operator.errand == Some(Errand::Rotten(number)) {
            self.operator.errand = None;
            self.machines[number].rotten = false;
            self.wipe(number);
        }
    }

    fn replace(&mut self, lost: MachineId) {
        if !self.operator.replaced.insert(lost) {
            return;
        }
        let address = self.nemesis.one_in(2).then(|| self.machines[lost].address.clone());
        self.switch_on(address);
    }

    /// Restarts a node at another address. The restart passes the others' addresses: two nodes that do not know each
    /// other's address, and meet no other node that does, would never find each other.
    fn move_away(&mut self, number: MachineId, until: Moment) {
        if self.machines[number].is_up() {
            self.crash(number, false);
        }
        // The restart passes the current addresses of the others.
        let others = self.members().into_iter().filter(|other| *other != number);
        let contact = |other: MachineId| {
            let peer_address = self.machines[other].address.clone();
            dstore_node::Member { node: node_of(other), peer_address, moved: true }
        };
        self.machines[number].contacts = others.map(contact).collect();
        self.network.set_name(&self.machines[number].address, None);
        self.machines[number].address = format!("n{}:{}", number + 1, self.now / 1_000_000);
        self.trace.note(self.now, format_args!("n{} moves to {}", number + 1, self.machines[number].address));
        self.name(number);
        self.push(until, Event::End(Ending::Crash(number)));
    }

    /// If a node has moved and the cluster has not recorded that, its restart passes the current addresses of the others.
    pub(super) fn say_where_others_are(&mut self, number: MachineId) {
        let mut contacts = std::mem::take(&mut self.machines[number].contacts);
        for contact in contacts.iter_mut().filter(|contact| contact.moved) {
            let known = self.machines.iter().find(|machine| node_of(machine.id) == contact.node);
            contact.peer_address = known.map_or_else(String::new, |machine| machine.address.clone());
        }
        self.machines[number].contacts = contacts;
    }

    fn operate(&mut self, question: Administer) {
        let number = self.operators_machine();
        self.trace.note(self.now, format_args!("the operator asks for {question:?}"));
        let machine = &mut self.machines[number];
        let clock = machine.clock.clone();
        let (network, trace) = (&mut self.network, &mut self.trace);
        let mut around = Surroundings { moment: self.now, clock: &clock, network, trace };
        machine.ask(question, &self.settings, &mut around);
        self.tell_places();
        self.turn_soon(number);
    }

    /// Runs a turn of an asker.
    pub(super) fn turn_asker(&mut self, number: MachineId) {
        let machine = &mut self.machines[number];
        let Some(asker) = machine.asker.as_mut() else { return };
        let inputs = std::mem::take(&mut machine.inbox);
        let (network, trace) = (&mut self.network, &mut self.trace);
        let mut around = Surroundings { moment: self.now, clock: &machine.clock, network, trace };
        let next = asker.turn(inputs, &mut around);
        if asker.answer().is_some() {
            return self.answered(number);
        }
        if let Some(Errand::RemoveByMistake(machine)) = self.operator.errand
            && asker.has_removal_begun()
        {
            return self.cancel_removal(machine);
        }
        if let Some(Errand::HandOver(until)) = self.operator.errand
            && number == self.operators_machine()
            && self.now >= until
        {
            self.trace.note(self.now, format_args!("the operator gives up at {}", seconds(until)));
            return self.errand_is_over();
        }
        self.turn_at(number, next);
    }

    fn answered(&mut self, number: MachineId) {
        if Some(number) == self.upgrading_machine() {
            return;
        }
        if Some(number) == self.resetting_machine() {
            return self.took_reset_step(number);
        }
        if number == self.reshaping_machine() {
            return self.reshaped();
        }
        if number == self.moving_machine() {
            return self.relocated();
        }
        if number == self.operators_machine() {
            let errand = self.operator.errand;
            let answer = self.machines[number].asker.as_ref().and_then(|asker| asker.answer());
            let is_refused = answer.is_some_and(|answer| !answer.error.is_empty());
            self.errand_is_over();
            match errand {
                Some(Errand::Remove(gone)) if self.machines[gone].membership == Membership::Lost => self.replace(gone),
                Some(Errand::CancelRemoval(machine)) if is_refused => self.remove(machine, 0),
                Some(Errand::CancelRemoval(machine)) => {
                    self.operator.doomed.remove(&machine);
                    self.tell_places();
                }
                _ => {}
            }
            return;
        }
        // Everything that the asking process had in progress ends with it; its successor starts from scratch.
        self.network.crash(self.now, number, false);
        let machine = &mut self.machines[number];
        machine.inbox.clear();
        self.trace.note(self.now, format_args!("{} is a member", machine.name()));
        let clock = machine.clock.clone();
        let (network, trace) = (&mut self.network, &mut self.trace);
        let mut around = Surroundings { moment: self.now, clock: &clock, network, trace };
        match machine.join(&self.settings, &mut around) {
            Ok(()) => {
                self.tell_places();
                self.turn_soon(number);
            }
            Err(error) => self.fail(format!("n{} does not start as a member: {error}", number + 1)),
        }
    }

    fn errand_is_over(&mut self) {
        let number = self.operators_machine();
        self.network.crash(self.now, number, false);
        self.machines[number].asker = None;
        self.machines[number].inbox.clear();
        self.operator.errand = None;
    }

    /// A node was told that it was removed, and stops permanently.
    pub(super) fn left(&mut self, number: MachineId) {
        if !self.operator.doomed.contains(&number) {
            return self.fail(format!("n{} was told that it was removed, and nobody had asked for that", number + 1));
        }
        self.crash(number, false);
        self.machines[number].membership = Membership::Removed;
    }

    /// Whether all members are running and know each other's addresses.
    fn all_know_all(&self) -> bool {
        let members = self.members();
        let known = |member: &MachineId| -> bool {
            let status = self.machines[*member].process.as_ref().and_then(|process| process.core().status().ok());
            status.is_some_and(|status| {
                members.iter().all(|other| {
                    let mut known = status.members.iter().filter(|known| known.node == node_of(*other).0);
                    known.any(|known| known.peer_address == self.machines[*other].address)
                })
            })
        };
        members.iter().all(known)
    }

    /// Whether one disk can be lost while a majority always remains.
    pub(super) fn can_spare_a_disk(&self) -> bool {
        let members = self.members();
        self.operator.errand.is_none()
            && members.iter().all(|member| self.machines[*member].process.is_some())
            && self.members_agree().is_some_and(|voters| voters.iter().all(|voters| *voters >= 3))
            && !self.moves.as_ref().is_some_and(Moves::is_frugal)
            && is_redundant(&self.written_members())
    }

    /// The number of voters of each range that is on every node, if all members have the same stable view of it and there are no other members.
    fn members_agree(&self) -> Option<Vec<usize>> {
        let members = self.members();
        let mut voters = Vec::new();
        let mut ranges = self.ranges();
        if self.settings.is_sharded()
            && ranges.contains(&METADATA_RANGE)
            && Catalog::read(&self.machines[members[0]]).has_planner()
        {
            ranges = vec![SYSTEM_RANGE, METADATA_RANGE];
        }
        for range in ranges {
            let views = members.iter().map(|member| self.machines[*member].members_of(range));
            // A member may lack a range that is new, or gone.
            let mut views = views.filter(|view| view.is_some() || self.reshapes.is_none() || range <= USER_RANGE);
            let first = views.next()??;
            let mut belong: Vec<u64> = first.members().iter().map(|node| node.0).collect();
            belong.sort_unstable();
            let should: Vec<u64> = members.iter().map(|member| node_of(*member).0).collect();
            if first.is_joint() || belong != should || !views.all(|view| view.as_ref() == Some(&first)) {
                return None;
            }
            voters.push(first.voters().len());
        }
        Some(voters)
    }

    /// Whether all requested changes are complete: nodes that were to join are members, and removed ones are not.
    pub fn members_are_settled(&self) -> bool {
        let members = self.written_members();
        let catalog = self.moves.as_ref().map(|_| Catalog::read(members[0]));
        let near = members.iter().filter(|member| catalog.as_ref().is_none_or(|catalog| catalog.is_near(member)));
        let wanted = self.settings.limits.voters_max.min(near.count());
        self.operator.errand.is_none()
            && self.machines.iter().all(|machine| machine.membership != Membership::New)
            && self.members_agree().is_some_and(|voters| voters.iter().all(|voters| *voters >= wanted))
    }
}
