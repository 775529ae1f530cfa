//! The steps that log a transaction's changes in several entries.
//!
//! **Stage** logs records of new generations before the Prepare, and files these as orphans that are due at once. Invariants:
//!
//! 1. The sweep passes them by, because their key is locked without a gap: by one hold from the first portion on, then by the prepared
//!    part. A hold counts its portions, so Prepare fails if it has ended in between.
//! 2. Finish removes them from the expiry index before the lock ends.
//! 3. A generation is staged once. Its number is above the last change of its key, and a portion is such a change with a later stamp.
//!
//! **Finish** takes one entry, unless the part was prepared under a higher limit. Then the part stays prepared until its last entry, and
//! the next leader may write it all again.

use bytes::Bytes;
use dstore_kv::{Change, Changes, DatabaseSet, Outcome, View, ViewError};
use dstore_resp::Reply;
use dstore_storage::layout::{Head, Stamp, local};
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_transaction::messages::{Basis, Id, Part, Party, Portion, Room, Verdict, Why, WireChange};
use dstore_transaction::{HoldState, LockOwner};
use dstore_wire::Now;

use super::Leader;
use super::steps::{CONFLICT, Response};
use super::versions::FeedVersions;
use crate::eval::staged::new_generation;
use crate::eval::view::IoMode;
use crate::executor::Executor;
use crate::format::entry;
use crate::replica::Replica;
use crate::replica::validator::STAMP_MAX;

/// The record of the expiry index that files a staged generation as an orphan.
fn orphan_key(range: RangeId, basis: &Basis, name: &[u8]) -> Bytes {
    local::expiry_key(range, Stamp::from_u64(basis.stamp).ms(), name)
}

/// What must be logged with these changes of a part, so that the staged generations which they name are no longer orphans.
pub(super) fn adoptions(range: RangeId, part: &Part, changes: &[WireChange]) -> Vec<WriteOp> {
    let name = |wire: &WireChange| {
        let Change::Key { key, record, .. } = wire.to_change()? else { return None };
        let generation = Head::decode(&record?).ok()?.sub_records()?;
        (generation.number >= part.basis.stamp).then(|| generation.prefix(&key))
    };
    let changes = if part.portions > 0 { changes } else { &[] };
    changes.iter().filter_map(name).map(|name| WriteOp::Delete { key: orphan_key(range, &part.basis, &name) }).collect()
}

/// What the range refuses for lack of space, if that is more than a draft has assumed. `has_staged`: its own records may have filled it.
pub(super) fn lacks_room(basis: &Basis, has_staged: bool, executor: &Executor) -> Option<Room> {
    let own = Room::of(&executor.settings().state);
    let room = basis.room.join(&if has_staged { own.with_full(DatabaseSet::NONE) } else { own });
    (room != basis.room).then_some(room)
}

impl Leader {
    /// Logs the next portion under a hold.
    pub(super) fn stage(
        &mut self,
        now: Now,
        hold: Id,
        portion: &Portion,
        replica: &mut Replica<impl Engine>,
        executor: &Executor,
    ) -> Result<Response, ViewError> {
        let (basis, logged) = (&portion.basis, self.holds.portions(hold));
        if portion.number < logged {
            return Ok(Response::AfterCommit(Verdict::Staged(logged)));
        }
        let Some((changes, names)) = self.check_portion(hold, portion).filter(|_| portion.number == logged) else {
            return Ok(CONFLICT);
        };
        if let Some(room) = lacks_room(basis, portion.has_begun, executor) {
            return Ok(Response::Now(Why::NoRoom(room).into()));
        }
        let filed: Vec<_> = names
            .iter()
            .map(|name| WriteOp::Put { key: orphan_key(replica.id(), basis, name), value: Bytes::new() })
            .collect();
        let bytes = changes.iter().map(bytes_of).chain(filed.iter().map(entry::encoded_len)).sum::<usize>();
        if bytes > executor.settings().limits.entry_bytes_max {
            return Ok(Response::Now(Why::TooLarge(()).into()));
        }
        self.proposals.seal(replica);
        self.proposals.pass(now, Stamp::from_u64(basis.end()), replica);
        let mut outcome = Outcome { changes, ..Outcome::unchanged(Reply::OK) };
        if self.proposals.append(&mut outcome, IoMode::Blocking, replica)? != Some(true) {
            return Ok(Response::Now(Why::TooLarge(()).into()));
        }
        mark!(PortionStaged);
        filed.into_iter().for_each(|op| self.proposals.put(now, op, replica));
        self.sweeper.rewind(Stamp::from_u64(basis.stamp).ms());
        self.holds.count_portion(now.mono, hold);
        Ok(Response::AfterCommit(Verdict::Staged(logged + 1)))
    }

    /// The records of a portion and the names of their generations. None unless the hold has their keys, unchanged since the draft.
    fn check_portion(&self, hold: Id, portion: &Portion) -> Option<(Changes, Vec<Bytes>)> {
        let (held, basis) = (self.locks.of(LockOwner::Hold(hold))?, &portion.basis);
        let Some(HoldState::Granted(changed_at)) = self.holds.get(hold) else { return None };
        if changed_at.as_u64() > portion.since || portion.since >= basis.stamp || basis.end() >= STAMP_MAX {
            return None;
        }
        let changes: Changes = portion.changes.iter().map(WireChange::to_change).collect::<Option<_>>()?;
        let (ownership, _) = self.proposals.shard();
        let mut names: Vec<Bytes> = Vec::new();
        for change in &changes {
            let name = new_generation(change, Stamp::from_u64(basis.stamp))?;
            if names.last().is_none_or(|last| last != name) {
                (ownership.has(name) && held.reads.has(name) && held.writes.has(name)).then_some(())?;
                names.push(Bytes::copy_from_slice(name));
            }
        }
        Some((changes, names))
    }

    /// Logs the changes of a committed part. False if one of them alone exceeds an entry: then the part must stay prepared.
    pub(super) fn write_changes(
        &mut self,
        now: Now,
        part: &Part,
        bytes_max: usize,
        replica: &mut Replica<impl Engine>,
    ) -> Result<bool, ViewError> {
        let is_inherited = !part.parties.contains(&Party { range: replica.id(), term: self.proposals.term() });
        if is_inherited
            && part.changes.iter().filter_map(WireChange::to_change).any(|change| bytes_of(&change) > bytes_max)
        {
            return Ok(false);
        }
        if part.portions > 0 {
            self.proposals.seal(replica);
        }
        let (mut left, mut count_max, mut versions) = (&part.changes[..], usize::MAX, FeedVersions::of(part));
        while !left.is_empty() {
            // The heads that the other changes replace can be read only behind the flushes.
            let empties = |wire: &&WireChange| is_inherited && matches!(wire.to_change(), Some(Change::Emptied { .. }));
            let flushes = left.iter().take_while(empties).count();
            let (portion, rest) = left.split_at(count_max.min(if flushes > 0 { flushes } else { left.len() }));
            let mut changes: Changes = portion.iter().filter_map(WireChange::to_change).collect();
            if is_inherited {
                read_replaced(&mut changes, &self.proposals.view(IoMode::Blocking, replica))?;
            }
            let mut outcome = Outcome { changes, ..Outcome::unchanged(Reply::OK) };
            self.proposals.set_prepared_versions(Some(versions.clone()));
            let appended = self.append(now, &mut outcome, IoMode::Blocking, replica);
            self.proposals.set_prepared_versions(None);
            match (appended?, outcome.reply == Reply::OK) {
                (None, _) => _ = self.proposals.seal(replica),
                (Some(_), false) if portion.len() == 1 => return Ok(false),
                (Some(_), false) => count_max = portion.len() / 2,
                (Some(_), true) => {
                    for op in adoptions(replica.id(), part, portion) {
                        if self.proposals.open_bytes() + entry::encoded_len(&op) > bytes_max {
                            self.proposals.seal(replica);
                        }
                        self.proposals.put(now, op, replica);
                    }
                    if !rest.is_empty() {
                        versions.pass(self.proposals.feeds(), portion);
                    }
                    left = rest;
                }
            }
        }
        // Its deadlines may have passed since.
        self.sweeper.rewind(Stamp::from_u64(part.basis.stamp).ms());
        if part.basis.changes_library {
            let (key, value) = (local::library_version_key(replica.id()), local::encode_count(part.basis.stamp));
            self.proposals.put(now, WriteOp::Put { key, value }, replica);
        }
        Ok(true)
    }
}

/// The bytes of a change in an entry, without what is derived from it.
fn bytes_of(change: &Change) -> usize {
    change.bytes_len() + entry::encoded_len(&WriteOp::Put { key: Bytes::new(), value: Bytes::new() })
}

/// Makes changes replace the heads that are there now: an earlier leader may have written some of them.
fn read_replaced(changes: &mut Changes, view: &dyn View) -> Result<(), ViewError> {
    for change in changes {
        if let Change::Key { key, was, .. } = change {
            *was = view.get(key)?.and_then(|stored| Head::decode(&stored).ok());
        }
    }
    Ok(())
}
