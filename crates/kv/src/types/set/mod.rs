//! [`Set`]: unordered members.
//!
//! ```text
//! small    flags | listpack, or intset as long as all members are integers
//! large    flags | layout of its `MemberTable` | members (u64);   data of a member: none
//! ```

pub(crate) mod algebra;
pub(crate) mod commands;
pub(super) mod descriptor;
pub(crate) mod handlers;

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::Limits;
use dstore_rdb::{Intset, IntsetBuf, Listpack};
use dstore_storage::layout::head::{Head, Kind};

use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::members::{Builder, Lookups, MemberTable};
use crate::types::collection::strings::Strings;
use crate::types::collection::{FLAG_OUTGROWN, SMALL_BYTES_MAX, Small, parts};

/// All members are integers, and few enough for Redis's intset.
pub(super) const FLAG_INTEGERS: u8 = 0x01;

/// Maximum number of integers stored behind the head.
const INTEGERS_MAX: usize = SMALL_BYTES_MAX / size_of::<i64>();

/// Called with each member; returns whether to continue.
pub(crate) type Visit<'v> = dyn FnMut(&[u8]) -> Result<ControlFlow<()>, Stop> + 'v;

/// What the meter charges for each member of a set that is built in bulk.
const FILL_COST: usize = 128;

/// A set that a command reads or changes.
pub(crate) struct Set<'a> {
    slot: Slot,
    members: Members<'a>,
    len: u64,
    encoding: Encoding,
    pub(crate) expires_at_ms: Option<u64>,
    /// The version that it will get, if it was needed already.
    version: Option<u64>,
}

#[allow(clippy::large_enum_variant)] // a box would cost each command an allocation
enum Members<'a> {
    Integers(IntsetBuf),
    Small(Small),
    Large(MemberTable<'a>),
}

/// The encoding of a set in Redis. It never returns to an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Encoding {
    Intset,
    Listpack,
    Hashtable,
}

impl Encoding {
    /// The encoding after adding a member, with `len` members in total.
    fn with(self, limits: &Limits, member: &[u8], len: u64) -> Encoding {
        if self == Encoding::Hashtable {
            return self;
        }
        let is_listpack = len <= limits.set_max_listpack_entries && member.len() <= limits.set_max_listpack_value;
        let needed = if parse_i64(member).is_some() {
            match self {
                Encoding::Intset if len <= limits.set_max_intset_entries => Encoding::Intset,
                _ if is_listpack => Encoding::Listpack,
                _ => Encoding::Hashtable,
            }
        } else if is_listpack {
            Encoding::Listpack
        } else {
            Encoding::Hashtable
        };
        self.max(needed)
    }
}

impl<'a> Set<'a> {
    /// The set at a key, as clients see it.
    pub(crate) fn read(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<Set<'a>>, Stop> {
        let set = Set::open(evaluation, key)?;
        Ok(set.slot.live().is_some().then_some(set))
    }

    /// The set at a key, for changes; an empty one if there is none.
    pub(crate) fn open(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Set<'a>, Stop> {
        let slot = evaluation.open_as(Kind::Set, key)?;
        let Some(record) = slot.live() else { return Ok(Set::new(slot)) };
        let (flags, members, len) = match record.head.generation {
            Some(generation) => {
                let (mut table, flags, len) = MemberTable::open(evaluation.view, record, generation)?;
                table.limit_rewrites(evaluation);
                let len = len.try_into().map_err(|_| Record::corrupt(slot.data_key()))?;
                (flags, Members::Large(table), u64::from_be_bytes(len))
            }
            None => match parts(&slot, record, evaluation)? {
                (FLAG_INTEGERS, rest) => {
                    let integers = Intset::trusted(&rest);
                    (FLAG_INTEGERS, Members::Integers(integers.into()), integers.len() as u64)
                }
                (flags, rest) => {
                    let len = Listpack::trusted(&rest).len() as u64;
                    (flags, Members::Small(Small::Stored(rest)), len)
                }
            },
        };
        let encoding = match flags {
            0 => Encoding::Listpack,
            FLAG_INTEGERS => Encoding::Intset,
            FLAG_OUTGROWN => Encoding::Hashtable,
            _ => return Err(Record::corrupt(slot.data_key())),
        };
        let expires_at_ms = slot.expires_at_ms();
        Ok(Set { slot, members, len, encoding, expires_at_ms, version: None })
    }

    /// An empty set that replaces the value in a slot.
    pub(crate) fn new(slot: Slot) -> Set<'a> {
        let members = Members::Integers(IntsetBuf::new());
        Set { slot, members, len: 0, encoding: Encoding::Intset, expires_at_ms: None, version: None }
    }

    /// Number of members.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The name of its encoding in Redis.
    pub(crate) fn encoding(&self) -> &'static str {
        match self.encoding {
            Encoding::Intset => "intset",
            Encoding::Listpack => "listpack",
            Encoding::Hashtable => "hashtable",
        }
    }

    /// Whether it has this member.
    pub(crate) fn contains(&self, member: &[u8]) -> Result<bool, Stop> {
        Ok(match &self.members {
            Members::Integers(integers) => {
                parse_i64(member).is_some_and(|integer| integers.as_intset().contains(integer))
            }
            Members::Small(listpack) => listpack.read().find(member, 1).is_some(),
            Members::Large(table) => table.read(member, |_| ())?.is_some(),
        })
    }

    /// Says that these members are about to be looked up.
    #[inline]
    fn preload<'n>(&self, names: impl ExactSizeIterator<Item = &'n Bytes>) {
        if let Members::Large(table) = &self.members {
            table.preload(names);
        }
    }

    /// See [`MemberTable::prepare`].
    pub(crate) fn prepare(&mut self, lookups: &mut Lookups) -> Result<(), Stop> {
        if let Members::Large(table) = &mut self.members {
            table.prepare(lookups)?;
        }
        Ok(())
    }

    /// Adds a member. Returns whether it is new.
    pub(crate) fn add(&mut self, evaluation: &mut Evaluation<'a>, member: &[u8]) -> Result<bool, Stop> {
        let is_new = self.insert(evaluation.context.limits, member)?;
        if self.is_too_large() {
            let mut builder = Builder::default();
            let mut table = self.enlarge(evaluation, &mut builder)?;
            builder.finish(&mut table)?;
            self.members = Members::Large(table);
        }
        Ok(is_new)
    }

    /// Adds a member, but leaves a small set small.
    fn insert(&mut self, limits: &Limits, member: &[u8]) -> Result<bool, Stop> {
        let encoding = self.encoding.with(limits, member, self.len + 1);
        match &mut self.members {
            Members::Integers(integers) => match parse_i64(member) {
                Some(integer) if integers.as_intset().contains(integer) => return Ok(false),
                Some(integer) if encoding == Encoding::Intset => _ = integers.insert(integer),
                _ => {
                    let mut listpack = Small::Changed(integers.as_intset().iter().collect());
                    listpack.edit().push(member);
                    self.members = Members::Small(listpack);
                }
            },
            Members::Small(listpack) if listpack.read().find(member, 1).is_some() => return Ok(false),
            Members::Small(listpack) => listpack.edit().push(member),
            Members::Large(table) => match table.find(member)? {
                found if found.data().is_some() => return Ok(false),
                found => table.put(&found, &[])?,
            },
        }
        self.len += 1;
        self.encoding = encoding;
        Ok(true)
    }

    /// Fills an empty set in bulk. The members may repeat, and need not fit into memory.
    pub(crate) fn fill(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        each_member: impl FnOnce(&mut Visit<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let (limits, mut large) = (evaluation.context.limits, None::<(Builder<'a>, MemberTable<'a>)>);
        each_member(&mut |member| {
            evaluation.spend(FILL_COST)?;
            if let Some((builder, table)) = &mut large {
                self.encoding = self.encoding.with(limits, member, self.len);
                builder.push(table, member, &[]);
            } else if self.insert(limits, member)? && self.is_too_large() {
                let mut builder = Builder::spilling(evaluation);
                let table = self.enlarge(evaluation, &mut builder)?;
                large = Some((builder, table));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let Some((builder, mut table)) = large else { return Ok(()) };
        self.len = builder.finish(&mut table)?;
        // Every encoding takes this member, so only the final count matters.
        self.encoding = self.encoding.with(limits, b"0", self.len);
        table.records.maybe_spill_rest();
        self.members = Members::Large(table);
        Ok(())
    }

    fn is_too_large(&self) -> bool {
        match &self.members {
            Members::Integers(integers) => integers.as_intset().len() > INTEGERS_MAX,
            Members::Small(listpack) => listpack.is_too_large(),
            Members::Large(_) => false,
        }
    }

    /// Begins the table for a small set that has become too large, and gives the members to its builder.
    fn enlarge(&mut self, evaluation: &mut Evaluation<'a>, builder: &mut Builder<'_>) -> Result<MemberTable<'a>, Stop> {
        let table = MemberTable::create(evaluation, &self.slot)?;
        self.version = Some(table.records.generation());
        self.each(&mut |member| {
            builder.push(&table, member, &[]);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(table)
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Result<bool, Stop> {
        let existed = match &mut self.members {
            Members::Integers(integers) => parse_i64(member).is_some_and(|integer| integers.remove(integer)),
            Members::Small(listpack) => {
                let Some(at) = listpack.read().find(member, 1) else { return Ok(false) };
                listpack.edit().remove(at, 1);
                true
            }
            Members::Large(table) => {
                let found = table.find(member)?;
                table.remove(&found)?;
                found.data().is_some()
            }
        };
        // A pass that has yet to fetch tombstones from another node may find too many members.
        self.len = self.len.saturating_sub(existed.into());
        Ok(existed)
    }

    /// See [`MemberTable::expect_walk`].
    pub(crate) fn expect_walk(&self) -> Result<(), Stop> {
        if let Members::Large(table) = &self.members {
            table.expect_walk()?;
        }
        Ok(())
    }

    /// Visits the members, until `visit` breaks or fails.
    pub(crate) fn each(&self, visit: &mut Visit<'_>) -> Result<(), Stop> {
        let mut ended = Ok(());
        let mut visit = |member: &[u8]| {
            visit(member).unwrap_or_else(|stop| {
                ended = Err(stop);
                ControlFlow::Break(())
            })
        };
        match &self.members {
            Members::Integers(integers) => {
                let mut text = itoa::Buffer::new();
                let _ = integers.as_intset().iter().try_for_each(|integer| visit(text.format(integer).as_bytes()));
            }
            Members::Small(listpack) => {
                let _ = listpack.read().iter().try_for_each(|entry| visit(&entry.text()));
            }
            Members::Large(table) => table.walk(&mut |member, _| visit(member))?,
        }
        ended
    }

    /// Whether Redis keeps its members in the order of their numbers, and its table does not.
    fn needs_sorting(&self) -> bool {
        self.encoding == Encoding::Intset && matches!(self.members, Members::Large(_))
    }

    /// All members; an error if they exceed a reply. Integers are sorted, as long as Redis keeps them sorted.
    pub(crate) fn all(&self, evaluation: &Evaluation<'_>) -> Result<Vec<Bytes>, Stop> {
        self.expect_walk()?;
        let (mut room, mut strings) = (ReplyRoom::new(evaluation), Strings::expecting(self.len));
        let mut found = Vec::with_capacity(strings.capacity_hint());
        self.each(&mut |member| {
            room.take(member.len())?;
            found.push(strings.copy(member));
            Ok(ControlFlow::Continue(()))
        })?;
        if self.needs_sorting() {
            found.sort_by_cached_key(|member| parse_i64(member));
        }
        Ok(found)
    }

    /// Stores the changes. A set without members is removed.
    pub(crate) fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.len == 0 {
            // The sweep removes the remaining records of the generation.
            evaluation.remove(&self.slot);
            return Ok(());
        }
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        let head = Head::of(Kind::Set, version, self.expires_at_ms);
        let flags = match self.encoding {
            Encoding::Intset => FLAG_INTEGERS,
            Encoding::Listpack => 0,
            Encoding::Hashtable => FLAG_OUTGROWN,
        };
        match self.members {
            Members::Integers(integers) => evaluation.put_collection(self.slot, head, flags, &integers.into_bytes()),
            Members::Small(listpack) => evaluation.put_collection(self.slot, head, flags, listpack.read().as_bytes()),
            Members::Large(mut table) => {
                table.convert_some(evaluation, self.len)?;
                table.store(evaluation, self.slot, head, flags, [&self.len.to_be_bytes(), &[]])
            }
        }
    }
}
