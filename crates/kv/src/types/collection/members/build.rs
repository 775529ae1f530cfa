//! [`Builder`]: fills a new [`MemberTable`] in bulk. It sorts the members by hash, and then writes each record once, without a lookup.

use dstore_storage::Direction;

use super::page::{Entry, Prefix};
use super::trie::PageWriter;
use super::{MemberTable, place, split_place};
use crate::eval::evaluation::Evaluation;
use crate::eval::sorter::Sorter;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

/// See the [module](self). Of members with the same name, it keeps any one.
#[derive(Default)]
pub(crate) struct Builder<'a> {
    /// The name and the data of each member.
    bytes: Vec<u8>,
    members: Vec<Member>,
    /// Takes the members whenever they fill its buffer.
    sorter: Option<Sorter<'a>>,
}

/// A member in [`Builder::bytes`].
#[derive(Clone, Copy)]
struct Member {
    hash: u32,
    name_len: u32,
    start: usize,
    end: usize,
}

impl Member {
    fn entry(self, bytes: &[u8]) -> Entry<'_> {
        let (name, data) = bytes[self.start..self.end].split_at(self.name_len as usize);
        Entry { hash: self.hash, name, data }
    }
}

impl<'a> Builder<'a> {
    /// A builder for members that need not fit into memory, if the evaluation has an overflow.
    pub(crate) fn spilling(evaluation: &mut Evaluation<'a>) -> Builder<'a> {
        let sorter = evaluation.context.meter.overflow().map(|overflow| Sorter::new(evaluation, overflow));
        Builder { sorter, ..Builder::default() }
    }

    /// Adds a member for this table. Its data consists of these parts.
    pub(crate) fn push(&mut self, table: &MemberTable<'_>, name: &[u8], data: &[&[u8]]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(name);
        for part in data {
            self.bytes.extend_from_slice(part);
        }
        let name_len = u32::try_from(name.len()).expect("members are bounded below 4 GiB");
        self.members.push(Member { hash: table.layout.hash(name), name_len, start, end: self.bytes.len() });
        let held_bytes = self.bytes.len() + size_of_val(&self.members[..]);
        // Half of it, since vectors double when they grow.
        if self.sorter.as_ref().is_some_and(|sorter| 2 * held_bytes >= sorter.buffer_bytes_max()) {
            self.spill();
        }
    }

    /// Orders the members by hash and name, and drops repeated ones.
    fn sort(&mut self) {
        let name = |member: &Member| member.entry(&self.bytes).name;
        self.members.sort_unstable_by_key(|member| member.hash);
        for equal in self.members.chunk_by_mut(|one, other| one.hash == other.hash) {
            equal.sort_unstable_by_key(name);
        }
        self.members.dedup_by(|one, other| one.hash == other.hash && name(one) == name(other));
    }

    fn spill(&mut self) {
        self.sort();
        let Some(sorter) = &mut self.sorter else { return };
        let entries = self.members.drain(..).map(|member| member.entry(&self.bytes));
        sorter.spill_run(entries.map(|entry| (place(entry.hash, entry.name), entry.data)));
        self.bytes.clear();
    }

    /// Writes the members to their table, which must be empty. Returns their number.
    pub(crate) fn finish(mut self, table: &mut MemberTable<'_>) -> Result<u64, Stop> {
        let (mut pages, mut len, may_spill) = (PageWriter::new(Prefix::ALL), 0, self.sorter.is_some());
        let mut write = |entry: Entry<'_>| {
            len += 1;
            if entry.is_short() {
                pages.push(&mut table.records, entry);
                table.layout.paged += 1;
            } else {
                table.records.put_parts(Table::Members, &place(entry.hash, entry.name), &[entry.data]);
                table.layout.single += 1;
            }
            if may_spill {
                table.records.maybe_spill(&[]);
            }
            // The copies of a long key may have used up the meter.
            Ok(table.records.spend(0)?)
        };
        if self.sorter.as_ref().is_some_and(Sorter::has_spilled) {
            self.spill();
        }
        self.sort();
        match self.sorter.filter(Sorter::has_spilled) {
            Some(sorter) => {
                drop((self.bytes, self.members));
                sorter.each(Direction::Forward, |place, data| {
                    let (hash, name) = split_place(place);
                    write(Entry { hash, name, data })
                })?;
            }
            None => self.members.iter().try_for_each(|member| write(member.entry(&self.bytes)))?,
        }
        if table.layout.paged > 0 {
            table.layout.depth = pages.finish(&mut table.records);
        }
        Ok(len)
    }
}
