//! [`ValueType`]: what the tools know about one type of value, and the table of all types. The crate does not compile if a type is missing
//! from the table. No other tool names a type: it asks here.

pub(crate) mod array;
mod hash;
mod json;
mod list;
mod set;
pub(crate) mod sketch;
mod stream;
pub(crate) mod string;
mod suggestions;
pub(crate) mod time_series;
pub(crate) mod vector_set;
mod zset;

use dstore_storage::layout::head::Kind;

use crate::command::Key;
use crate::digest::Digest;
use crate::listing::Listing;
use crate::merge::Merge;
use crate::module_value::ModuleDecoder;
use crate::old_value::BackedUpValue;
use crate::pages::{CopyDestination, PageReader, ReadElements};
use crate::pieces::CommandSink;
use crate::rdb_format::RdbFormat;

type EmitMerge = fn(&mut Merge<'_>, &mut CommandSink<'_>) -> anyhow::Result<()>;

/// A setting that changes what the commands of a module do: the module, the name in CONFIG, and the name before Redis 8, if there was one.
pub type ModuleSetting = (&'static str, &'static str, &'static str);

/// How the values of one type are read, written, compared, merged and shown. The public fields are the facts on which a tool's policy
/// depends.
pub struct ValueType {
    /// Whether a value has consumer groups. They change without a new version of the key, their readers acknowledge elements, and a
    /// staged write sends all of them as one argument.
    pub has_groups: bool,
    /// Whether its members may have deadlines of their own. See [`member_expiry`](crate::member_expiry).
    pub has_expiring_members: bool,
    /// Whether writes to one value may also fill another. See [`links`](crate::links).
    pub has_links: bool,
    /// Whether the key stays when its last element is removed.
    pub outlives_its_elements: bool,
    /// Whether the sweep deletes unused records of a live value, which is no change for clients.
    pub leaves_unused_records: bool,
    /// Whether the commands that create a large value do no damage to another value that a client has put in its place.
    pub has_independent_pieces: bool,
    /// Whether DSTORE needs much longer for DUMP than for a read in pages.
    pub has_slow_dump: bool,
    /// Whether the first command of a merge is a check, which must succeed before the others are sent.
    pub merge_begins_with_check: bool,
    /// What messages call the elements that a head counts.
    pub element_noun: &'static str,
    /// The settings that an import brings along.
    pub settings: &'static [ModuleSetting],
    /// The decoder of a module's value, if that is buffered and decoded in one piece.
    pub(crate) module: Option<ModuleDecoder>,
    /// How a value is read without DUMP. Every way of reading a value must give the same digest.
    pub(crate) pages: Pages,
    /// Whether a backup visits the elements of a value, which is faster than its pages.
    pub(crate) is_collection: bool,
    /// The command that gives a small backed-up value as a RESTORE payload, and its arguments behind the key.
    pub(crate) dump: (&'static str, &'static [&'static [u8]]),
    /// About the size of that payload.
    pub(crate) payload_bytes: fn(&BackedUpValue<'_>) -> anyhow::Result<u64>,
    /// A value above this size is written with several commands. Without it, the caller's limit on payloads applies.
    pub(crate) small_bytes_max: Option<u64>,
    /// Emits the commands that add what a key lacks of its old value.
    pub(crate) merge: Option<EmitMerge>,
    /// How a history shows the changes of a value.
    pub(crate) listing: Listing,
    /// Which other servers have the type. None if all have it.
    pub(crate) availability: Option<Availability>,
}

/// How a value is read with other commands than DUMP.
pub(crate) enum Pages {
    /// No command reads all of it. The text says why such a value cannot be copied.
    None(&'static str),
    /// As the elements of a collection.
    Elements(ReadElements),
    /// In a way of its own.
    Own {
        digest: fn(&mut PageReader<'_>, &Key, &mut Digest) -> anyhow::Result<()>,
        copy: fn(&mut PageReader<'_>, &Key, CopyDestination<'_, '_>) -> anyhow::Result<()>,
    },
}

/// What an export needs to know about a type that some servers lack.
pub(crate) struct Availability {
    /// What messages call its values.
    pub(crate) plural: &'static str,
    /// A read that only a server with the type knows.
    pub(crate) probe: &'static [&'static str],
    /// The oldest format of files that holds it.
    pub(crate) format: RdbFormat,
    /// Whether it belongs to the search module.
    pub(crate) needs_search: bool,
    /// Why a file lacks its keys, if it does.
    pub(crate) left_out: &'static str,
    /// Which servers load a file that has it, unless the format says all.
    pub(crate) loaded_by: Option<&'static str>,
}

/// A type that moves only as a whole, by DUMP and RESTORE. Each type states how it differs from this.
const WHOLE: ValueType = ValueType {
    has_groups: false,
    has_expiring_members: false,
    has_links: false,
    outlives_its_elements: false,
    leaves_unused_records: false,
    has_independent_pieces: false,
    has_slow_dump: false,
    merge_begins_with_check: false,
    element_noun: "members",
    settings: &[],
    module: None,
    pages: Pages::None("it is too large for DUMP"),
    is_collection: false,
    dump: ("DUMP", &[]),
    payload_bytes: |value| Ok(value.old.bytes),
    small_bytes_max: None,
    merge: None,
    listing: Listing::None,
    availability: None,
};

/// Makes the lookup and the list from one row for each type.
macro_rules! types {
    ($($kind:ident => $type:path,)*) => {
        impl ValueType {
            /// The type with this number.
            pub fn of(kind: Kind) -> &'static ValueType {
                match kind {
                    $(Kind::$kind => &$type,)*
                }
            }

            /// All types, in the order in which messages list them.
            pub fn all() -> impl Iterator<Item = (Kind, &'static ValueType)> {
                [$(Kind::$kind,)*].into_iter().map(|kind| (kind, ValueType::of(kind)))
            }
        }
    };
}

types! {
    String => string::TYPE,
    Hash => hash::TYPE,
    List => list::TYPE,
    Set => set::TYPE,
    SortedSet => zset::TYPE,
    Stream => stream::TYPE,
    Array => array::TYPE,
    Json => json::TYPE,
    VectorSet => vector_set::TYPE,
    Suggestions => suggestions::TYPE,
    BloomFilter => sketch::BLOOM,
    CuckooFilter => sketch::CUCKOO,
    CountMin => sketch::COUNT_MIN,
    TopK => sketch::TOP_K,
    TDigest => sketch::T_DIGEST,
    TimeSeries => time_series::TYPE,
}

impl ValueType {
    /// The type for which TYPE answers `name`.
    pub fn named(name: &[u8]) -> Option<&'static ValueType> {
        ValueType::all().find(|(kind, _)| kind.name().as_bytes() == name).map(|(_, found)| found)
    }

    /// Whether an old value can be merged into a newer one.
    pub fn is_mergeable(&self) -> bool {
        self.merge.is_some()
    }

    /// Whether commands other than DUMP can read a whole value.
    pub fn has_pages(&self) -> bool {
        !matches!(self.pages, Pages::None(_))
    }

    /// The text of a small value, from the bytes behind its head. None if the type has no text.
    pub fn text_behind_head<'v>(&self, stored: &'v [u8]) -> Option<&'v [u8]> {
        let Listing::Text { stored_from, .. } = self.listing else { return None };
        Some(stored.get(stored_from..).unwrap_or_default())
    }
}
