//! The members of a large hash, set or sorted set: one record each, ordered by a 32-bit hash of the member.
//!
//! ```text
//! table 1:  hash (u32) | member  =  what the type keeps of it
//! ```
//!
//! HSCAN's cursor is a position in this order: the hash at which to continue. So any node can continue a scan, and no
//! member that stays is missed. Random members are also drawn from this order. The hash is keyed with the generation,
//! so members that collide in one collection do not collide in others. It is the same on every node.

use std::hash::Hasher;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_storage::Direction;
use dstore_storage::layout::collection;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::key::{self, KeyBuf};
use siphasher::sip::SipHasher13;

use super::records::{Records, Table};
use crate::eval::cursors::CursorTable;
use crate::eval::error::ViewError;
use crate::eval::view::Visitor;

const HASH_BYTES: usize = 4;

/// A page ends at this many bytes of names, whatever its COUNT. They are in memory before the reply counts them.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Number of possible hashes.
const HASHES: u64 = 1 << 32;

/// Average number of members in a window from which a random one is drawn. Each window that is looked up may have to
/// come from the disk, so few lookups matter more than few members.
const WINDOW_MEMBERS: u64 = 100;

/// Slots per window. If the drawn slot is empty, another window is drawn, so all members are equally likely. A window
/// practically never has more members than slots.
const WINDOW_PLACES: u64 = 180;

/// More than half of all draws hit a member. After this many misses the member count must be wrong.
const TRIES_MAX: usize = 1000;

fn hash(generation: u64, member: &[u8]) -> u32 {
    let mut hasher = SipHasher13::new_with_keys(generation, 0);
    hasher.write(member);
    hasher.finish() as u32
}

fn place(generation: u64, member: &[u8]) -> KeyBuf {
    let mut place = KeyBuf::from_slice(&hash(generation, member).to_be_bytes());
    place.extend_from_slice(member);
    place
}

/// The member that a command names, so that its record can be loaded in advance.
pub struct NamedMember<'a> {
    db: u8,
    key: &'a [u8],
    member: &'a [u8],
}

impl<'a> NamedMember<'a> {
    /// None for a command that is not about a member.
    #[inline]
    pub fn of(spec: &CommandSpec, db: u8, args: &'a [Bytes]) -> Option<NamedMember<'a>> {
        let at = match spec.id {
            CommandId::HGet | CommandId::HSet | CommandId::SAdd | CommandId::SIsMember | CommandId::ZScore => 2,
            CommandId::ZAdd | CommandId::ZIncrBy => 3,
            _ => return None,
        };
        Some(NamedMember { db, key: args.get(1)?, member: args.get(at)? })
    }

    /// The key of its record; none in a small collection. `get` reads the collection's head.
    pub fn record_key(&self, get: impl FnOnce(&[u8]) -> Option<Bytes>) -> Option<Bytes> {
        let data_key = key::encode_buf(self.db, self.key);
        let generation = Head::decode(&get(&data_key)?).ok()?.generation?;
        Some(collection::record_key(&data_key, generation, Table::Members as u8, &place(generation, self.member)))
    }
}

/// Extracts the member from its place.
pub(crate) fn of_place(place: &[u8]) -> &[u8] {
    place.get(HASH_BYTES..).unwrap_or_default()
}

/// The record of a member, if it exists.
pub(crate) fn get(records: &Records<'_>, member: &[u8]) -> Result<Option<Bytes>, ViewError> {
    records.get(Table::Members, &place(records.generation(), member))
}

/// Adds or replaces a member, whose record consists of these parts.
pub(crate) fn put(records: &mut Records<'_>, member: &[u8], parts: &[&[u8]]) {
    let place = place(records.generation(), member);
    records.put_parts(Table::Members, &place, parts);
}

/// Removes an existing member.
pub(crate) fn remove(records: &mut Records<'_>, member: &[u8]) {
    let place = place(records.generation(), member);
    records.remove(Table::Members, &place);
}

/// Visits members and their records in hash order from `from` on, until `visit` breaks.
pub(crate) fn walk(records: &Records<'_>, from: u32, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
    let from = from.to_be_bytes();
    records.scan(
        Table::Members,
        (Bound::Included(&from), Bound::Unbounded),
        Direction::Forward,
        &mut |place, record| visit(of_place(place), record),
    )
}

/// Visits at least `count` members from a cursor on, if there are as many, and returns the next cursor; 0 at the end.
/// Members with the same hash are visited together.
pub(crate) fn page(
    records: &Records<'_>,
    cursor: u64,
    count: u64,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<u64, ViewError> {
    let Ok(from) = u32::try_from(cursor) else { return Ok(0) };
    let (mut visited, mut bytes, mut last, mut next) = (0, 0, None, 0);
    let bounds = (from.to_be_bytes(), Bound::Unbounded);
    records.scan(
        Table::Members,
        (Bound::Included(&bounds.0), bounds.1),
        Direction::Forward,
        &mut |place, record| {
            let (hash, member) = place.split_at(HASH_BYTES.min(place.len()));
            if (visited >= count || bytes >= PAGE_BYTES_MAX) && last.as_deref() != Some(hash) {
                next = hash.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
                return ControlFlow::Break(());
            }
            last = Some(hash.to_vec());
            visited += 1;
            bytes += member.len();
            visit(member, record);
            ControlFlow::Continue(())
        },
    )?;
    // The next hash is never 0, so the cursor cannot be mistaken for the end.
    Ok(next)
}

/// Draws one of `count` members with equal probability, and returns its record.
pub(crate) fn draw(
    records: &Records<'_>,
    count: u64,
    cursors: &mut dyn CursorTable,
) -> Result<Option<(Bytes, Bytes)>, ViewError> {
    if count == 0 {
        return Ok(None);
    }
    let (window, places) = match count {
        0..=WINDOW_PLACES => (HASHES, count),
        _ => ((HASHES * WINDOW_MEMBERS).div_ceil(count), WINDOW_PLACES),
    };
    for _ in 0..TRIES_MAX {
        let start = cursors.draw() % HASHES;
        let mut skip = cursors.draw() % places;
        let end = start + window;
        let parts = [(start, end.min(HASHES)), (0, end.saturating_sub(HASHES).min(start))];
        for (from, to) in parts.into_iter().filter(|(from, to)| from < to) {
            if let Some(found) = nth(records, (from, to), &mut skip)? {
                return Ok(Some(found));
            }
        }
    }
    nth(records, (0, HASHES), &mut 0)
}

/// The member after `skip` others between two hashes; `skip` is reduced by the members passed.
fn nth(records: &Records<'_>, (from, to): (u64, u64), skip: &mut u64) -> Result<Option<(Bytes, Bytes)>, ViewError> {
    let from = (from as u32).to_be_bytes();
    let to = u32::try_from(to).map(u32::to_be_bytes);
    let end = to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to[..]));
    let mut found = None;
    records.scan(Table::Members, (Bound::Included(&from), end), Direction::Forward, &mut |place, record| {
        if *skip > 0 {
            *skip -= 1;
            return ControlFlow::Continue(());
        }
        let member = of_place(place);
        found = Some((Bytes::copy_from_slice(member), Bytes::copy_from_slice(record)));
        ControlFlow::Break(())
    })?;
    Ok(found)
}
