//! [`Set`]: unordered members.
//!
//! ```text
//! small    flags | listpack, or intset as long as all members are integers
//! large    flags | members (u64);   member record: empty
//! ```

pub(crate) mod algebra;
pub(crate) mod commands;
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
use crate::types::collection::records::Records;
use crate::types::collection::{FLAG_OUTGROWN, SMALL_BYTES_MAX, Small, members, parts};

/// All members are integers, and few enough for Redis's intset.
const FLAG_INTEGERS: u8 = 0x01;

/// Maximum number of integers stored behind the head.
const INTEGERS_MAX: usize = SMALL_BYTES_MAX / size_of::<i64>();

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

enum Members<'a> {
    Integers(IntsetBuf),
    Small(Small),
    Large(Records<'a>),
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
        let (flags, rest) = parts(&slot, record, evaluation)?;
        let encoding = match flags {
            0 => Encoding::Listpack,
            FLAG_INTEGERS => Encoding::Intset,
            FLAG_OUTGROWN => Encoding::Hashtable,
            _ => return Err(Record::corrupt(slot.data_key())),
        };
        let (members, len) = match record.head.generation {
            Some(generation) => {
                let len = rest[..].try_into().map_err(|_| Record::corrupt(slot.data_key()))?;
                (Members::Large(Records::new(evaluation.view, slot.data_key(), generation)), u64::from_be_bytes(len))
            }
            None if encoding == Encoding::Intset => {
                let integers = IntsetBuf::from(Intset::trusted(&rest));
                let len = integers.as_intset().len() as u64;
                (Members::Integers(integers), len)
            }
            None => {
                let len = Listpack::trusted(&rest).len() as u64;
                (Members::Small(Small::Stored(rest)), len)
            }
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
            Members::Large(records) => members::get(records, member)?.is_some(),
        })
    }

    /// Adds a member. Returns whether it is new.
    pub(crate) fn add(&mut self, evaluation: &mut Evaluation<'a>, member: &[u8]) -> Result<bool, Stop> {
        if self.contains(member)? {
            return Ok(false);
        }
        self.len += 1;
        self.encoding = self.encoding.with(evaluation.context.limits, member, self.len);
        if self.encoding != Encoding::Intset
            && let Members::Integers(integers) = &self.members
        {
            self.members = Members::Small(Small::Changed(integers.as_intset().iter().collect()));
        }
        match &mut self.members {
            Members::Integers(integers) => {
                integers.insert(parse_i64(member).expect("only integers keep this encoding"));
            }
            Members::Small(listpack) => listpack.edit().push(member),
            Members::Large(records) => members::put(records, member, &[]),
        }
        self.enlarge(evaluation)?;
        Ok(true)
    }

    /// Adds a member to a set that the command has created, and that may outgrow its memory. [`Set::end_fill`] must follow.
    fn fill(&mut self, evaluation: &mut Evaluation<'a>, member: &[u8]) -> Result<(), Stop> {
        match &mut self.members {
            // A repeated member replaces itself, so no lookup is needed.
            Members::Large(records) if records.has_spilled() => members::put(records, member, &[]),
            _ => _ = self.add(evaluation, member)?,
        }
        // The other encodings depend on the number of members.
        if let (Members::Large(records), Encoding::Hashtable) = (&mut self.members, self.encoding) {
            records.maybe_spill(&[]);
        }
        Ok(())
    }

    /// Counts the members after the last [`Set::fill`].
    fn end_fill(&mut self) -> Result<(), Stop> {
        if let Members::Large(records) = &mut self.members {
            records.maybe_spill_rest();
            self.len = records.spilled_count()?.unwrap_or(self.len);
        }
        Ok(())
    }

    /// Converts a small set that has become too large into records.
    fn enlarge(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let is_too_large = match &self.members {
            Members::Integers(integers) => integers.as_intset().len() > INTEGERS_MAX,
            Members::Small(listpack) => listpack.is_too_large(),
            Members::Large(_) => false,
        };
        if !is_too_large {
            return Ok(());
        }
        let generation = evaluation.next_version();
        self.version = Some(generation);
        let mut records = Records::new(evaluation.view, self.slot.data_key(), generation);
        self.each(&mut |member| {
            members::put(&mut records, &member, &[]);
            Ok(ControlFlow::Continue(()))
        })?;
        self.members = Members::Large(records);
        Ok(())
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Result<bool, Stop> {
        if !self.contains(member)? {
            return Ok(false);
        }
        match &mut self.members {
            Members::Integers(integers) => {
                integers.remove(parse_i64(member).expect("it is a member"));
            }
            Members::Small(listpack) => {
                let at = listpack.read().find(member, 1).expect("it is a member");
                listpack.edit().remove(at, 1);
            }
            Members::Large(records) => members::remove(records, member),
        }
        self.len -= 1;
        Ok(true)
    }

    /// Visits the members, until `visit` breaks or fails.
    pub(crate) fn each(&self, visit: &mut dyn FnMut(Bytes) -> Result<ControlFlow<()>, Stop>) -> Result<(), Stop> {
        let mut ended = Ok(());
        let mut visit = |member: &[u8]| {
            visit(Bytes::copy_from_slice(member)).unwrap_or_else(|stop| {
                ended = Err(stop);
                ControlFlow::Break(())
            })
        };
        match &self.members {
            Members::Integers(integers) => {
                let _ = integers.as_intset().iter().try_for_each(|integer| visit(integer.to_string().as_bytes()));
            }
            Members::Small(listpack) => {
                let _ = listpack.read().iter().try_for_each(|entry| visit(&entry.text()));
            }
            Members::Large(records) => members::walk(records, 0, &mut |member, _| visit(member))?,
        }
        ended
    }

    /// All members; an error if they exceed a reply. Integers are sorted, as long as Redis keeps them sorted.
    pub(crate) fn all(&self, evaluation: &Evaluation<'_>) -> Result<Vec<Bytes>, Stop> {
        let mut room = ReplyRoom::new(evaluation);
        let mut found = Vec::new();
        self.each(&mut |member| {
            room.take(member.len())?;
            found.push(member);
            Ok(ControlFlow::Continue(()))
        })?;
        if self.encoding == Encoding::Intset && matches!(self.members, Members::Large(_)) {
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
            Members::Large(records) => {
                let head = Head { generation: Some(records.generation()), ..head };
                evaluation.put_collection(self.slot, head, flags, &self.len.to_be_bytes())?;
                records.store(&mut evaluation.changes);
                Ok(())
            }
        }
    }
}
