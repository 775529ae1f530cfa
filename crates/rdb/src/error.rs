//! [`RdbError`]: what is wrong with bytes that should be Redis's.

use std::fmt;

use crate::{IntsetError, ListpackError};

/// Why a value, a payload or a file is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbError {
    /// The bytes end in the middle.
    #[error("the bytes end too early")]
    Cut,
    /// Something that no version writes.
    #[error("{0}")]
    Malformed(&'static str),
    /// A packed collection is damaged.
    #[error(transparent)]
    Listpack(#[from] ListpackError),
    /// A packed set of integers is damaged.
    #[error(transparent)]
    Intset(#[from] IntsetError),
    /// A string, or a packed collection, of more bytes than the reader was told to take.
    #[error("a string of {0} bytes is longer than allowed")]
    TooLong(u64),
    /// A value of a type that is not known in that version.
    #[error("values of type {number} are unknown (RDB version {version})")]
    UnknownType {
        /// The byte that says the type.
        number: u8,
        /// Of the payload or file.
        version: u16,
    },
    /// A part of a file that is not known in that version.
    #[error("parts of kind {number} are unknown (RDB version {version})")]
    UnknownPart {
        /// The byte that says the kind.
        number: u8,
        /// Of the file.
        version: u16,
    },
    /// A value of a type that Redis, Valkey or KeyDB has, and DSTORE lacks.
    #[error("values of the type {0} are not supported")]
    ForeignType(ModuleName),
    /// A module's value in a version that cannot be read.
    #[error("{0} is not supported")]
    UnknownEncoding(ModuleEncoding),
    /// Something valid that DSTORE cannot hold.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// Not the beginning of a file of Redis or Valkey, or not their version in a payload.
    #[error("neither REDIS0001 to REDIS0079 nor VALKEY080 to VALKEY999")]
    Version,
    /// The checksum is another than that of the bytes.
    #[error("the checksum is wrong: the bytes have changed since they were written")]
    Checksum,
    /// What has to be written has no form in the dialect that was chosen.
    #[error("{0}")]
    Unwritable(&'static str),
}

/// The type of a module's value, and the version of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleEncoding {
    /// The type.
    pub name: ModuleName,
    /// The version, which the module counts itself.
    pub version: u16,
}

impl fmt::Display for ModuleEncoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let writer = match (self.name, self.version) {
            (ModuleName::TIME_SERIES, ..6) => " (RedisTimeSeries 1.6 or earlier)",
            _ => "",
        };
        write!(f, "encoding version {} of {}{writer}", self.version, self.name)
    }
}

/// The characters of a [`ModuleName`].
const CHARS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Who wrote a value that is no type of Redis's own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ModuleName([u8; 9]);

impl ModuleName {
    /// JSON documents.
    pub const JSON: ModuleName = ModuleName(*b"ReJSON-RL");
    /// The definitions of search indexes, beside the keys.
    pub const INDEXES: ModuleName = ModuleName(*b"ft_index0");
    /// The dictionaries of FT.DICTADD, beside the keys.
    pub const DICTIONARIES: ModuleName = ModuleName(*b"scdtype00");
    /// The values of FT.SUGADD.
    pub const SUGGESTIONS: ModuleName = ModuleName(*b"trietype0");
    /// The values of VADD.
    pub const VECTOR_SET: ModuleName = ModuleName(*b"vectorset");
    /// The values of BF.ADD.
    pub const BLOOM_FILTER: ModuleName = ModuleName(*b"MBbloom--");
    /// The values of CF.ADD.
    pub const CUCKOO_FILTER: ModuleName = ModuleName(*b"MBbloomCF");
    /// The values of CMS.INCRBY.
    pub const COUNT_MIN: ModuleName = ModuleName(*b"CMSk-TYPE");
    /// The values of TOPK.ADD.
    pub const TOP_K: ModuleName = ModuleName(*b"TopK-TYPE");
    /// The values of TDIGEST.ADD.
    pub const T_DIGEST: ModuleName = ModuleName(*b"TDIS-TYPE");
    /// The values of TS.ADD.
    pub const TIME_SERIES: ModuleName = ModuleName(*b"TSDB-TYPE");
    /// Stands for the arrays of Redis 8.8, which are passed over like the values of modules.
    pub const ARRAY: ModuleName = ModuleName(*b"array    ");
    /// Stands for the bitmaps of Redis 8.12 that are longer than a string may be.
    pub const BITMAP: ModuleName = ModuleName(*b"bitmap   ");
    /// Stands for the rate limiters of Redis 8.12.
    pub const GCRA: ModuleName = ModuleName(*b"GCRA     ");
    /// Stands for the path hashes of Valkey 9.2.
    pub const PATH_HASH: ModuleName = ModuleName(*b"path hash");
    /// Stands for the cron jobs of KeyDB.
    pub const CRON_JOB: ModuleName = ModuleName(*b"cron job ");

    /// The name of another module's type. None unless it has only ASCII letters, digits, `-` and `_`.
    ///
    /// ```
    /// use dstore_rdb::ModuleName;
    ///
    /// assert_eq!(ModuleName::new(b"ReJSON-RL"), Some(ModuleName::JSON));
    /// assert_eq!(ModuleName::new(b"my.gauges"), None);
    /// ```
    pub const fn new(name: &[u8; 9]) -> Option<ModuleName> {
        let mut rest = name.as_slice();
        while let [b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_', after @ ..] = rest {
            rest = after;
        }
        if rest.is_empty() { Some(ModuleName(*name)) } else { None }
    }

    /// Whether it names a Bloom or cuckoo filter.
    pub fn is_filter(self) -> bool {
        matches!(self, ModuleName::BLOOM_FILTER | ModuleName::CUCKOO_FILTER)
    }

    /// Whether it names a type of [`SketchValue`](crate::SketchValue).
    pub fn is_sketch(self) -> bool {
        self.is_filter() || matches!(self, ModuleName::COUNT_MIN | ModuleName::TOP_K | ModuleName::T_DIGEST)
    }

    /// Nine characters of six bits stand above ten bits of version.
    pub(crate) fn from_id(id: u64) -> ModuleName {
        let char_at = |index: usize| CHARS[(id >> (58 - 6 * index)) as usize & 0x3F];
        ModuleName(std::array::from_fn(char_at))
    }

    /// The id for version 0.
    pub(crate) fn id(self) -> u64 {
        let digit = |char: &u8| CHARS.iter().position(|known| known == char).unwrap_or(0) as u64;
        self.0.iter().fold(0, |id, char| id << 6 | digit(char)) << 10
    }
}

impl fmt::Display for ModuleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.0.trim_ascii_end()))
    }
}

impl fmt::Debug for ModuleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
