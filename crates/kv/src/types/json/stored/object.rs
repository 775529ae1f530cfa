//! [`TextObject`]: an object that stays in its compact text, except for the members that a command reaches.
//!
//! The text is not sorted by name, so a lookup is linear. That is cheaper than sorting unless there are many lookups.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_json::split;

use super::item::{Item, cached};
use super::parts::Parts;
use super::print::NAME_SIGNS;
use super::tree::{MEMBER_BYTES, Member};
use crate::eval::stop::Stop;
use crate::types::json::work::Work;

/// An object with more members than this is sorted after so many changes.
const UNSORTED_MAX: usize = 16;
/// The work of comparing a name.
const NAME_WORK: usize = 2;

/// See the [module](self).
pub(super) struct TextObject {
    text: Bytes,
    /// In the object's own order.
    slots: Vec<Slot>,
    /// Where the last lookup ended. The next one starts there, because most commands go through the members in order.
    hint: Cell<usize>,
    changes: usize,
}

struct Slot {
    /// Where the name is in the text, without its quotes, and where the value ends. Unused once the member is decoded.
    name: Range<usize>,
    end: usize,
    /// The member's `position` is set only when the object is sorted.
    decoded: OnceCell<Box<(Bytes, Member)>>,
}

impl Slot {
    fn name<'a>(&'a self, text: &'a [u8]) -> &'a [u8] {
        self.decoded.get().map_or_else(|| &text[self.name.clone()], |decoded| &decoded.0[..])
    }

    fn decode(&self, text: &Bytes, work: &Work<'_>) -> Result<&(Bytes, Member), Stop> {
        cached(&self.decoded, || {
            work.fill(MEMBER_BYTES)?;
            // A quote and a colon follow the name.
            let item = Item::new(text.slice(self.name.end + 2..self.end));
            Ok((text.slice(self.name.clone()), Member::new(0, item)))
        })
    }

    fn into_member(self, text: &Bytes, position: usize, work: &Work<'_>) -> Result<(Bytes, Member), Stop> {
        self.decode(text, work)?;
        let (name, mut member) = *self.decoded.into_inner().expect("it has just been decoded");
        member.position = position;
        Ok((name, member))
    }
}

impl TextObject {
    /// Finds the members in text that is short enough for its slots to be counted afterwards.
    pub(super) fn open(text: &Bytes, work: &Work<'_>) -> Result<TextObject, Stop> {
        let (mut slots, mut end) = (Vec::with_capacity(8), 0);
        for (name, value) in split::members(text) {
            // A brace or a comma, and a quote, precede the name.
            let start = end + 2;
            end = start + name.len() + 2 + value.len();
            slots.push(Slot { name: start..start + name.len(), end, decoded: OnceCell::new() });
        }
        // Only damaged text has members that end behind it.
        slots.truncate(slots.partition_point(|slot| slot.end <= text.len()));
        work.hold(slots.capacity() * size_of::<Slot>())?;
        Ok(TextObject { text: text.clone(), slots, hint: Cell::new(0), changes: 0 })
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    fn find(&self, name: &[u8], work: &Work<'_>) -> Result<Option<usize>, Stop> {
        let (text, len) = (&self.text[..], self.len());
        let hint = self.hint.get().min(len);
        let is_wanted = |slot: &Slot| {
            let own = slot.name(text);
            own.len() == name.len() && own.last() == name.last() && own == name
        };
        let passed = self.slots[hint..].iter().chain(&self.slots[..hint]).position(is_wanted);
        work.spend(passed.unwrap_or(len) * NAME_WORK)?;
        Ok(passed.map(|passed| (hint + passed) % len).inspect(|at| self.hint.set(*at)))
    }

    pub(super) fn get(&self, name: &[u8], work: &Work<'_>) -> Result<Option<&Item>, Stop> {
        self.find(name, work)?.map(|at| self.member(at, work).map(|(_, member)| &member.item)).transpose()
    }

    pub(super) fn get_mut(&mut self, name: &[u8], work: &Work<'_>) -> Result<Option<&mut Item>, Stop> {
        let Some(at) = self.find(name, work)? else { return Ok(None) };
        self.member(at, work)?;
        Ok(self.slots[at].decoded.get_mut().map(|decoded| &mut decoded.1.item))
    }

    /// The member at a position, and its name.
    pub(super) fn member(&self, position: usize, work: &Work<'_>) -> Result<&(Bytes, Member), Stop> {
        self.slots[position].decode(&self.text, work)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.slots.iter().map(|slot| slot.name(&self.text))
    }

    pub(super) fn push(&mut self, name: Bytes, member: Member) {
        self.slots.push(Slot { name: 0..0, end: 0, decoded: Box::new((name, member)).into() });
    }

    /// Swaps a member with the last one, and takes it out.
    pub(super) fn take(&mut self, name: &[u8], work: &Work<'_>) -> Result<Option<Member>, Stop> {
        let Some(at) = self.find(name, work)? else { return Ok(None) };
        let slot = self.slots.swap_remove(at);
        slot.into_member(&self.text, self.len(), work).map(|(_, member)| Some(member))
    }

    /// Counts a change. Returns whether sorting pays by now.
    pub(super) fn count_change(&mut self) -> bool {
        self.changes += 1;
        self.changes.min(self.len()) > UNSORTED_MAX
    }

    /// Takes out all members, sorted by name.
    pub(super) fn take_sorted(&mut self, work: &Work<'_>) -> Result<BTreeMap<Bytes, Member>, Stop> {
        self.slots.drain(..).enumerate().map(|(position, slot)| slot.into_member(&self.text, position, work)).collect()
    }

    /// The length of the members' text, each with a comma.
    pub(super) fn text_bytes(&self, parts: &Parts<'_>) -> Result<usize, Stop> {
        let mut bytes = 0;
        for slot in &self.slots {
            bytes += match slot.decoded.get() {
                Some(decoded) => decoded.0.len() + NAME_SIGNS + decoded.1.item.text_len(parts)? + 1,
                None => slot.end - slot.name.start + 2,
            };
        }
        Ok(bytes)
    }

    /// Appends the members, each with a comma. `print` does so for a decoded one; neighbours in the text are copied together.
    pub(super) fn print(
        &self,
        out: &mut Vec<u8>,
        print: impl Fn(&[u8], &Item, &mut Vec<u8>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let are_neighbours = |one: &Slot, next: &Slot| {
            one.decoded.get().is_none() && next.decoded.get().is_none() && one.end + 2 == next.name.start
        };
        for slots in self.slots.chunk_by(are_neighbours) {
            if let Some(decoded) = slots[0].decoded.get() {
                print(&decoded.0, &decoded.1.item, out)?;
            } else {
                out.extend_from_slice(&self.text[slots[0].name.start - 1..slots[slots.len() - 1].end]);
                out.push(b',');
            }
        }
        Ok(())
    }
}
