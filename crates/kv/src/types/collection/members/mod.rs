//! [`MemberTable`]: the members of a large hash, set or sorted set, ordered by a 32-bit hash of their names.
//!
//! A record for each member would make every walk, copy and draw costly. So short members share [pages](page).
//! Long members, and all members of an older collection, are *single*: each has its own record.
//!
//! At [feature level 20](level_20), work that has rewritten too many pages leaves the others
//! alone: it stores members as single ones, and hides their old entries by *tombstones*. Later writes merge both into the pages.
//!
//! ```text
//! table 1:   hash (u32) | name  =  data: what the type keeps of the member
//! table 36:  hash (u32) | name  =  nothing: a tombstone
//! ```
//!
//! Invariant: a single member has no entry in its page, or one with a tombstone. A member's hash does not change when it moves, so
//! neither do cursors.
//!
//! - [`layout`]: the fields in the head; [`trie`]: which page has a hash;
//! - [`walk`]: all members, and the cursor of HSCAN; [`draw`]: random members;
//! - [`build`]: new collections in bulk; [`loaded`]: many lookups in one command;
//! - [`store`]: the end of a write, which also converts older collections; [`unpaged`]: their stored form.

mod build;
mod draw;
mod layout;
mod level_20;
mod loaded;
mod offline;
mod page;
mod store;
#[cfg(test)]
mod tests;
mod trie;
mod unpaged;
mod walk;

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_storage::layout::collection;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::key::{self, KeyBuf};
use smallvec::SmallVec;

pub(crate) use self::build::Builder;
use self::layout::Layout;
pub(crate) use self::layout::has_layout;
pub(crate) use self::layout::member_count;
use self::loaded::Loaded;
pub(crate) use self::loaded::Lookups;
pub use self::offline::members_in_record;
use self::page::{HEADER_BYTES, Page, Prefix, SHORT_BYTES_MAX};
pub(crate) use self::unpaged::copy_rehashed;
use super::records::{Records, Table};
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::eval::view::View;

const HASH_BYTES: usize = size_of::<u32>();

/// The pages of fewer members are mostly in the processor's caches anyway.
const PRELOADED_FROM_MEMBERS: u64 = 4096;

/// The processor loads the pages of up to so many members of a command together.
const PRELOADED_PAGES_MAX: usize = 64;

/// The key of a single member within its table.
fn place(hash: u32, name: &[u8]) -> KeyBuf {
    let mut place = KeyBuf::from_slice(&hash.to_be_bytes());
    place.extend_from_slice(name);
    place
}

/// The hash and the name in the key of a single member.
pub(crate) fn split_place(place: &[u8]) -> (u32, &[u8]) {
    place.split_first_chunk::<HASH_BYTES>().map_or((0, &[]), |(hash, name)| (u32::from_be_bytes(*hash), name))
}

/// The names of the members in the record of a page.
pub(crate) fn names_in_page(record: &[u8]) -> impl Iterator<Item = &[u8]> {
    page::entries(record.get(1..).unwrap_or_default()).map(|entry| entry.name)
}

/// See the [module](self).
pub(crate) struct MemberTable<'a> {
    /// All records of the collection. Its type may keep further tables there.
    pub(crate) records: Records<'a>,
    layout: Layout,
    /// The page of the last read, unless a page has changed since. A write of the same member often follows.
    last_page: Cell<Option<Page>>,
    loaded: Option<Box<Loaded>>,
    /// See [`Limits::rewritten_page_bytes_max`](dstore_call::Limits::rewritten_page_bytes_max).
    rewritten_bytes_max: Option<usize>,
}

/// The result of a lookup. It is valid until the table changes.
pub(crate) struct Found<'n> {
    name: &'n [u8],
    hash: u32,
    /// The page that has the member or would take it.
    page: Option<Page>,
    /// See [`page::locate`].
    in_page: Range<usize>,
    has_tombstone: bool,
    /// The data of a single member.
    single: Option<Bytes>,
}

impl Found<'_> {
    /// The member's data; none if it does not exist.
    pub(crate) fn data(&self) -> Option<&[u8]> {
        match self.page.as_ref().filter(|_| !self.in_page.is_empty() && !self.has_tombstone) {
            Some(page) => Some(&page.body[self.in_page.clone()][HEADER_BYTES + self.name.len()..]),
            None => self.single.as_deref(),
        }
    }

    /// The same for a reply, which must not keep a whole page in memory.
    pub(crate) fn owned_data(&self) -> Option<Bytes> {
        self.single.clone().or_else(|| self.data().map(Bytes::copy_from_slice))
    }
}

impl<'a> MemberTable<'a> {
    /// An empty table in a new generation. A key that is too long fails at once, since each record would have a copy of it.
    pub(crate) fn create(evaluation: &mut Evaluation<'a>, slot: &Slot) -> Result<MemberTable<'a>, Stop> {
        evaluation.check_key(slot)?;
        let records = Records::new(evaluation.view, slot.data_key(), evaluation.next_version());
        Ok(MemberTable::with_layout(Layout::new(records.generation()), records))
    }

    #[inline]
    fn with_layout(layout: Layout, records: Records<'a>) -> MemberTable<'a> {
        MemberTable { records, layout, last_page: Cell::new(None), loaded: None, rewritten_bytes_max: None }
    }

    /// The table of the collection with this head, and the flags and fields of its type.
    #[inline]
    pub(crate) fn open<'r>(
        view: &'a dyn View,
        head: &'r Record,
        generation: u64,
    ) -> Result<(MemberTable<'a>, u8, &'r [u8]), ViewError> {
        let records = Records::new(view, head.data_key(), generation);
        let (layout, flags, fields) =
            Layout::decode(generation, head.behind_head()).ok_or_else(|| records.corruption())?;
        Ok((MemberTable::with_layout(layout, records), flags, fields))
    }

    /// False for a collection in the format before feature level 16.
    pub(crate) fn has_pages(&self) -> bool {
        self.layout.has_pages()
    }

    /// About how much the removal of a member writes, besides keys.
    pub(crate) fn removal_bytes(&self) -> usize {
        if self.has_pages() { page::PAGE_BYTES_MAX } else { 0 }
    }

    /// The estimated size of a member whose name and data have `bytes`, if each record adds `overhead`. Pages count as half full.
    pub(crate) fn member_bytes(&self, bytes: usize, overhead: usize) -> usize {
        let entry = HEADER_BYTES + bytes;
        let is_paged = self.has_pages() && bytes <= SHORT_BYTES_MAX;
        entry + if is_paged { 2 * overhead * entry / page::PAGE_BYTES_MAX } else { overhead }
    }

    fn page_for(&self, hash: u32) -> Result<Page, ViewError> {
        match self.last_page.take().filter(|page| page.prefix.has(hash)) {
            Some(page) => self.records.count_unread(0).map(|()| page),
            // Empty pages have merged into the root, if there ever were any.
            None if self.layout.paged == 0 => Ok(Page::empty(Prefix::ALL)),
            None => trie::find(&self.records, hash, self.layout.depth),
        }
    }

    #[inline]
    fn has_tombstone(&self, hash: u32, name: &[u8]) -> Result<bool, ViewError> {
        Ok(self.layout.has_tombstones
            && u64::from(hash) >= self.layout.merged
            && self.records.get(Table::Tombstones, &place(hash, name))?.is_some())
    }

    /// Says that these members are about to be looked up, so that the processor can load their likely pages together.
    #[inline]
    pub(crate) fn preload<'n>(&self, names: impl ExactSizeIterator<Item = &'n Bytes>) {
        if names.len() > 2 && self.layout.paged >= PRELOADED_FROM_MEMBERS {
            let start_of = |name: &Bytes| Prefix::of(self.layout.hash(name), self.layout.depth).start;
            self.records.preload_numbered(Table::MemberPages, names.take(PRELOADED_PAGES_MAX).map(start_of));
        }
    }

    /// Looks a member up, for [`MemberTable::put`] or [`MemberTable::remove`].
    pub(crate) fn find<'n>(&self, name: &'n [u8]) -> Result<Found<'n>, ViewError> {
        let hash = self.layout.hash(name);
        let may_be_paged = name.len() <= SHORT_BYTES_MAX && u64::from(hash) < self.layout.converted;
        let page = if may_be_paged { Some(self.page_for(hash)?) } else { None };
        let in_page = page.as_ref().map_or(0..0, |page| page::locate(&page.body, hash, name));
        let has_tombstone = !in_page.is_empty() && self.has_tombstone(hash, name)?;
        let single = if (in_page.is_empty() || has_tombstone) && (self.layout.single > 0 || !may_be_paged) {
            self.records.get(Table::Members, &place(hash, name))?
        } else {
            None
        };
        Ok(Found { name, hash, page, in_page, has_tombstone, single })
    }

    /// Decodes the data of a member, if it exists.
    pub(crate) fn read<T>(&self, name: &[u8], decode: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, ViewError> {
        if let Some(loaded) = &self.loaded {
            self.records.spend(walk::MEMBER_COST + name.len())?;
            return Ok(loaded.get(self.layout.hash(name), name).map(decode));
        }
        let found = self.find(name)?;
        let decoded = found.data().map(decode);
        self.last_page.set(found.page);
        Ok(decoded)
    }

    /// The data of a member, if it exists.
    pub(crate) fn get(&self, name: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let found = self.find(name)?;
        let data = found.owned_data();
        self.last_page.set(found.page);
        Ok(data)
    }

    /// Adds or replaces a member, whose data consists of these parts.
    pub(crate) fn put(&mut self, found: &Found<'_>, data: &[&[u8]]) -> Result<(), ViewError> {
        let data_len: usize = data.iter().map(|part| part.len()).sum();
        if found.name.len() + data_len <= SHORT_BYTES_MAX
            && let Some(page) = self.claim_page(found)
        {
            let header = page::header(found.hash, found.name.len(), data_len);
            let mut entry = SmallVec::<[&[u8]; 8]>::from_slice(&[&header, found.name]);
            entry.extend_from_slice(data);
            self.remove_single(found);
            return self.replace_entry(found, page, &entry);
        }
        self.records.put_parts(Table::Members, &place(found.hash, found.name), data);
        self.layout.single += u64::from(found.single.is_none());
        self.remove_entry(found)
    }

    /// Removes a member, if it exists.
    pub(crate) fn remove(&mut self, found: &Found<'_>) -> Result<(), ViewError> {
        self.remove_single(found);
        self.remove_entry(found)
    }

    /// Writes a member, or with no data removes an existing one. Only a table with pages must look it up for that.
    pub(crate) fn set(&mut self, name: &[u8], data: Option<&[u8]>) -> Result<(), ViewError> {
        match (self.has_pages(), data) {
            (true, Some(data)) => self.put(&self.find(name)?, &[data])?,
            (true, None) => self.remove(&self.find(name)?)?,
            (false, Some(data)) => {
                self.records.put_parts(Table::Members, &place(self.layout.hash(name), name), &[data])
            }
            (false, None) => self.records.remove(Table::Members, &place(self.layout.hash(name), name)),
        }
        Ok(())
    }

    fn remove_single(&mut self, found: &Found<'_>) {
        if found.single.is_some() {
            self.records.remove(Table::Members, &place(found.hash, found.name));
            self.layout.single = self.layout.single.saturating_sub(1);
        }
    }

    /// The member's page, if the work may rewrite it.
    fn claim_page<'f>(&mut self, found: &'f Found<'_>) -> Option<&'f Page> {
        assert!(self.loaded.is_none(), "a loaded table is only read");
        found.page.as_ref().filter(|page| !self.spares_page(page, found))
    }

    /// Removes a member's entry from its page, or hides it.
    fn remove_entry(&mut self, found: &Found<'_>) -> Result<(), ViewError> {
        if !found.in_page.is_empty() {
            match self.claim_page(found) {
                Some(page) => self.replace_entry(found, page, &[])?,
                None => self.put_tombstone(found),
            }
        }
        Ok(())
    }

    /// Puts these parts in the place of a member's entry in its page. Without parts, it removes the entry.
    fn replace_entry(&mut self, found: &Found<'_>, page: &Page, entry: &[&[u8]]) -> Result<(), ViewError> {
        let (was_paged, is_paged) = (!found.in_page.is_empty(), !entry.is_empty());
        if found.has_tombstone {
            self.records.remove(Table::Tombstones, &place(found.hash, found.name));
        }
        let mut body = SmallVec::<[&[u8]; 10]>::from_slice(&[&page.body[..found.in_page.start]]);
        body.extend_from_slice(entry);
        body.push(&page.body[found.in_page.end..]);
        self.last_page.set(None);
        self.layout.paged = (self.layout.paged + u64::from(is_paged)).saturating_sub(was_paged.into());
        self.layout.depth = page.prefix.depth;
        trie::replace(&mut self.records, page, &body)?;
        self.records.hold_changes()
    }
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

    /// Passes to `visit` the key of the record that most likely has each of these members, unless its collection is small. `get` reads a
    /// collection's head, once for a run of its members.
    pub fn record_keys(members: &[Self], get: impl Fn(&[u8]) -> Option<Bytes>, visit: &mut dyn FnMut(&[u8])) {
        for run in members.chunk_by(|one, other| (one.db, one.key) == (other.db, other.key)) {
            let data_key = key::encode_buf(run[0].db, run[0].key);
            let Some((generation, layout)) = get(&data_key).and_then(|record| layout_of(&record)) else { continue };
            let is_paged = layout.paged > layout.single;
            let table = if is_paged { Table::MemberPages } else { Table::Members };
            let mut key = collection::table_prefix(&data_key, generation, table as u8);
            let prefix_len = key.len();
            for &NamedMember { member, .. } in run {
                let hash = layout.hash(member);
                let (hash, name) =
                    if is_paged { (Prefix::of(hash, layout.depth).start, &[][..]) } else { (hash, member) };
                key.truncate(prefix_len);
                key.extend_from_slice(&hash.to_be_bytes());
                key.extend_from_slice(name);
                visit(&key);
            }
        }
    }
}

/// The generation and the layout in the head record of a large collection.
fn layout_of(record: &[u8]) -> Option<(u64, Layout)> {
    let head = Head::decode(record).ok()?;
    let generation = head.generation?;
    Some((generation, Layout::decode(generation, &record[head.encoded_len()..])?.0))
}
