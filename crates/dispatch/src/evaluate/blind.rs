//! [`BlindView`]: lets the *blind writes* of a batch run without the records that they replace.
//!
//! The reply of a plain SET or an MSET does not depend on the old value, so the coordinator neither reads nor fetches it. The command finds
//! its key absent, and the part tells the leader to look up the replaced head at Prepare. The key is locked like any other, so all ranges
//! order such writes alike. But a change of the key since the evaluation is no conflict.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Change, Need, RemoteRanges, View, ViewError, Visitor, WHOLE_BYTES_MAX};
use dstore_resp::CommandId;
use dstore_storage::Direction;
use dstore_transaction::messages::Part;
use dstore_wire::{Command, Item, Work};

use super::source::Location;
use super::sources::EvaluationInputs;
use crate::evaluation::BatchRequests;

/// The feature level from which all leaders look up the heads that blind writes replace.
const BLIND_WRITES_LEVEL: u32 = 21;

/// Whether this work only stores strings of one record each, whatever its keys hold.
pub(super) fn is_blind(work: &Work) -> bool {
    let stores = |Command { spec, args, once, .. }: &Command| {
        let is_plain = match (spec.id, &args[..]) {
            (CommandId::MSet | CommandId::SetEx | CommandId::PSetEx, _) | (CommandId::Set, [_, _, _]) => true,
            (CommandId::Set, [_, _, _, unit, _]) => {
                unit.eq_ignore_ascii_case(b"EX") || unit.eq_ignore_ascii_case(b"PX")
            }
            _ => false,
        };
        is_plain && once.is_none() && args.iter().all(|argument| argument.len() <= WHOLE_BYTES_MAX)
    };
    !work.commands().is_empty() && work.commands().iter().all(stores)
}

impl EvaluationInputs {
    /// Whether the blind writes among these members may skip their reads. Keyspace events tell what a write has replaced, and scripts and
    /// woken clients use keys that cannot be told beforehand.
    pub(super) fn allows_blind_writes(&self, members: &BatchRequests) -> bool {
        let state = &self.settings.state;
        members.may_write_blind
            && state.level.has(BLIND_WRITES_LEVEL)
            && !state.shared.events.is_any()
            && self.waiters.is_empty()
            && items_of(members).any(|item| is_blind(&item.work))
            && items_of(members).flat_map(|item| item.work.commands()).all(Command::names_all_keys)
    }
}

fn items_of(members: &BatchRequests) -> impl Iterator<Item = &Item> {
    members.all.iter().flat_map(|member| &member.request.batch.items)
}

/// See the [module](self).
pub(super) struct BlindView<'a> {
    view: &'a dyn View,
    sources: &'a EvaluationInputs,
    /// The keys that other work of the batch names or has read. Blind writes read these too. None if they read all keys.
    needed: Option<RefCell<BTreeSet<Bytes>>>,
    /// Whether the work that now runs is blind.
    is_blind: Cell<bool>,
    /// The keys that were shown as absent.
    unread: RefCell<Vec<Bytes>>,
}

impl<'a> BlindView<'a> {
    /// A view for the blind writes of `members`. Without members, it hides nothing.
    pub(super) fn new(view: &'a dyn View, sources: &'a EvaluationInputs, members: Option<&BatchRequests>) -> Self {
        let needed = members.map(|members| {
            let others = items_of(members).filter(|item| !is_blind(&item.work)).flat_map(|item| item.work.commands());
            RefCell::new(others.flat_map(Command::data_keys).map(|key| Bytes::copy_from_slice(&key)).collect())
        });
        BlindView { view, sources, needed, is_blind: Cell::new(false), unread: RefCell::default() }
    }

    /// Announces the work that reads next.
    pub(super) fn begin(&self, work: &Work) {
        self.is_blind.set(self.needed.is_some() && is_blind(work));
    }

    /// The keys that were shown as absent, in order. None if a result may depend on that guess: the batch's sorted `changes` do not store
    /// such a key, or other work has read it afterwards.
    pub(super) fn take_unread(&self, changes: &[Change]) -> Option<Vec<Bytes>> {
        let mut unread = self.unread.take();
        unread.sort_unstable();
        unread.dedup();
        let mut stored = changes.iter().filter_map(|change| match change {
            Change::Key { key, record: Some(_), .. } => Some(key),
            _ => None,
        });
        let is_needed = |key: &Bytes| self.needed.as_ref().is_some_and(|needed| needed.borrow().contains(key));
        unread.iter().all(|key| stored.any(|it| it == key) && !is_needed(key)).then_some(unread)
    }

    /// A key without a reachable leader must be read, so that its request leaves the batch.
    fn is_reachable(&self, key: &[u8]) -> bool {
        let source = self.sources.owner_position(key).map(|at| &self.sources.all[at]);
        source.is_some_and(|source| !matches!(source.location(), Location::Unreachable))
    }
}

/// Lists in `part` its changes of the sorted keys `unread`.
pub(super) fn list_blind_changes(part: &mut Part, unread: &[Bytes]) {
    let blind = (0..).zip(&part.changes).filter(|(_, change)| unread.binary_search(&change.key).is_ok());
    part.blind = blind.map(|(position, _)| position).collect();
}

impl View for BlindView<'_> {
    fn announce(&self, need: Need) {
        self.view.announce(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if let Some(needed) = self.needed.as_ref().filter(|needed| !needed.borrow().contains(key)) {
            if self.is_blind.get() && self.is_reachable(key) {
                self.unread.borrow_mut().push(Bytes::copy_from_slice(key));
                return Ok(None);
            }
            needed.borrow_mut().insert(Bytes::copy_from_slice(key));
        }
        self.view.get(key)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.view.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.view.remote()
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.view.scan(span, direction, visit)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.view.key_count(db)
    }
}
