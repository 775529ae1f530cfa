//! [`RdbFormat`]: which values an RDB file for some servers can hold, and the forms that they have there.

use bytes::Bytes;
use dstore_rdb::{Dialect, FileWriter, Packing, REDIS_FIELD_DEADLINE_MS_MAX, has_field_deadlines, rewrite_hash};

use crate::types::{ValueType, time_series};

/// The RDB type of a stream with idempotent producers, or with entries that XNACK has released.
pub(crate) const RDB_TYPE_STREAM_WITH_EXTRAS: u8 = 27;
/// What such streams lose in an older format or server.
pub const DOWNGRADE_WARNING: &str =
    "streams lose what only Redis 8.8 has: the ids of idempotent XADDs, and the marks of XNACK";
/// The same, once it has happened.
pub const DOWNGRADE_LOSS: &str = "streams have lost the ids of idempotent XADDs, or the marks of XNACK";
/// What a summary says of a file with data of the search module.
pub const NEEDS_SEARCH_MESSAGE: &str =
    "it has indexes, dictionaries or suggestions: a Redis without the search module needs --no-search";

/// An RDB format, named after the servers that load it. The formats of Redis are ordered from oldest to newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RdbFormat {
    /// Redis and Valkey from 7.2 on.
    #[default]
    Common,
    /// Redis from 7.4 on.
    Redis74,
    /// Redis from 8.8 on.
    Redis88,
    /// Valkey from 9.0 on.
    Valkey,
}

/// Why a file cannot hold a value.
pub struct Misfit {
    /// The oldest format that can; none if the file lacks the search module.
    pub needed: Option<RdbFormat>,
    /// What a summary says of all such keys.
    pub why: &'static str,
    /// What it adds to the name of this key.
    pub feature: Option<&'static str>,
}

/// A payload that a file can hold.
pub struct FittingPayload {
    /// The payload, in the file's format.
    pub payload: Bytes,
    /// Whether the file drops a part of it, which only [`RdbFormat::Redis88`] holds.
    pub is_downgraded: bool,
}

impl ValueType {
    /// Whether only a server with the search module has this type.
    pub fn needs_search(&self) -> bool {
        self.availability.as_ref().is_some_and(|it| it.needs_search)
    }

    /// Names the type, and says which servers load a file that has it. None if the file's format says all.
    pub fn loaded_by(&self) -> Option<&'static str> {
        self.availability.as_ref()?.loaded_by
    }
}

impl RdbFormat {
    /// Begins a file.
    pub fn new_file_writer(self) -> FileWriter {
        match self {
            RdbFormat::Common => FileWriter::new(Dialect::Common, Packing::default()),
            RdbFormat::Redis74 => FileWriter::new(Dialect::Redis, Packing::default()),
            RdbFormat::Redis88 => FileWriter::for_redis_8_8(Packing::default()),
            RdbFormat::Valkey => FileWriter::new(Dialect::Valkey, Packing::default()),
        }
    }

    /// Why a file holds no value of this type, if it holds none. Valkey has only the types of the common format.
    pub fn misfit_of_type(self, value_type: &ValueType, has_search: bool) -> Option<Misfit> {
        let it = value_type.availability.as_ref()?;
        let needed = (has_search || !it.needs_search).then_some(it.format);
        let fits =
            needed.is_some_and(|needed| needed == RdbFormat::Common || (self != RdbFormat::Valkey && needed <= self));
        (!fits).then_some(Misfit { needed, why: it.left_out, feature: None })
    }

    /// Converts the DUMP payload of a value whose type the file holds.
    pub fn convert(self, payload: Bytes) -> anyhow::Result<Result<FittingPayload, Misfit>> {
        // An older server must refuse the whole file by its version, because its module would accept the series.
        if self != RdbFormat::Redis88
            && let feature @ Some(_) = time_series::newer_series_feature(&payload)?
        {
            return Ok(Err(Misfit { needed: Some(RdbFormat::Redis88), why: time_series::LEFT_OUT, feature }));
        }
        if !has_field_deadlines(&payload) {
            let is_downgraded = self != RdbFormat::Redis88 && payload.first() == Some(&RDB_TYPE_STREAM_WITH_EXTRAS);
            return Ok(Ok(FittingPayload { payload, is_downgraded }));
        }
        let (dialect, ms_max) = match self {
            RdbFormat::Common => {
                let why = "fields of these hashes expire (--for redis, or --for valkey)";
                return Ok(Err(Misfit { needed: Some(RdbFormat::Redis74), why, feature: None }));
            }
            RdbFormat::Redis74 | RdbFormat::Redis88 => (Dialect::Redis, REDIS_FIELD_DEADLINE_MS_MAX),
            RdbFormat::Valkey => (Dialect::Valkey, u64::MAX),
        };
        let payload = rewrite_hash(&payload, dialect, usize::MAX, &|ms| ms.min(ms_max))?.into();
        Ok(Ok(FittingPayload { payload, is_downgraded: false }))
    }
}
