//! [`TargetCapabilities`]: finds out what the target can hold, and converts values to forms that it accepts.
//!
//! A version number does not tell: Valkey calls itself Redis 7.2, and modules vary. So the target is asked with sample payloads.

use std::cell::Cell;

use anyhow::{bail, ensure};
use bytes::Bytes;
use dstore_rdb::{
    Dialect, Element, Kind, Packing, REDIS_FIELD_DEADLINE_MS_MAX, Shape, ValueWriter, VectorSetReader,
    downgrade_for_redis_7_0, has_field_deadlines, rewrite_hash, seal_payload, without_stream_extras,
};
use dstore_resp_client::reply::parse_number;
use dstore_resp_client::{Connection, info_field};
use dstore_transfer::command::Command;
use dstore_transfer::pieces::CommandSink;

use super::series::{newer_series_feature, probe_nan_support};
use super::writes::try_write;

/// The key in the commands that test the target. None of them creates it.
const PROBE_KEY: &str = "dstore:export:probe";
/// Redis's default for the length of an argument. It is assumed if the target forbids CONFIG.
const DEFAULT_ARGUMENT_BYTES_MAX: usize = 512 << 20;
/// The RDB versions of Redis 7.0, 7.2 and 8.8.
const RDB_VERSION_7_0: u16 = 10;
const RDB_VERSION_7_2: u16 = 11;
const RDB_VERSION_8_8: u16 = 14;
/// The RDB type of a stream with idempotent producers, or with entries that XNACK has released.
const RDB_TYPE_STREAM_WITH_EXTRAS: u8 = 27;

/// The types of modules, and arrays: the reply of TYPE, a read that only a server with the type knows, and a name for messages.
const MODULE_TYPES: [(&str, &[&str], &str); 10] = [
    ("array", &["ARLEN", PROBE_KEY], "arrays"),
    ("ReJSON-RL", &["JSON.TYPE", PROBE_KEY], "JSON documents"),
    (VECTOR_SET_TYPE, &["VCARD", PROBE_KEY], "vector sets"),
    ("trietype0", &["FT.SUGLEN", PROBE_KEY], "suggestions"),
    ("MBbloom--", SKETCH_PROBE, "Bloom filters"),
    ("MBbloomCF", SKETCH_PROBE, "cuckoo filters"),
    ("CMSk-TYPE", SKETCH_PROBE, "count-min sketches"),
    ("TopK-TYPE", SKETCH_PROBE, "top-k sketches"),
    ("TDIS-TYPE", SKETCH_PROBE, "t-digests"),
    (TIME_SERIES_TYPE, &["TS.QUERYINDEX", "dstore=probe"], "time series"),
];
/// One module has all sketches. Valkey's module lacks this command, and its Bloom filters have another encoding.
const SKETCH_PROBE: &[&str] = &["CF.EXISTS", PROBE_KEY, "item"];
pub(super) const TIME_SERIES_TYPE: &str = "TSDB-TYPE";
pub(super) const VECTOR_SET_TYPE: &str = "vectorset";

/// Why the target cannot hold a value.
#[derive(Debug)]
pub(super) struct Unsupported(pub(super) String);

impl std::fmt::Display for Unsupported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unsupported {}

/// What a target can hold.
#[derive(Clone)]
pub(super) struct TargetCapabilities {
    pub(super) is_dstore: bool,
    /// How many databases the target has, up to the number that the export may need.
    pub(super) databases: u64,
    pub(super) argument_bytes_max: usize,
    pub(super) has_search: bool,
    has_types_of_redis_7_2: bool,
    has_stream_extras: bool,
    /// Whether a conversion has dropped the extras of a stream so far.
    has_downgraded_streams: Cell<bool>,
    /// Whether the target has time series, but those from before Redis 8.6.
    pub(super) has_old_time_series: bool,
    /// The form in which the target takes a hash whose fields expire.
    field_expiry: Option<Dialect>,
    /// The rows of `MODULE_TYPES` that the target lacks, without the command.
    missing_types: Vec<(&'static str, &'static str)>,
}

impl TargetCapabilities {
    /// Tests the target without changing it. Fails if it can take no data.
    pub(super) fn probe(target: &mut Connection, databases_max: u64) -> anyhow::Result<TargetCapabilities> {
        let info = target.info("default")?;
        ensure!(
            info_field(&info, "cluster_enabled") != Some("1"),
            "the target is a node of a Redis Cluster, which holds only some of the keys. Export into a single server, and move its \
             keys on with redis-cli --cluster import"
        );
        let is_dstore = info_field(&info, "dstore_version").is_some();
        ensure!(is_dstore || info_field(&info, "role") != Some("slave"), "the target is a replica: name its primary");
        if is_dstore {
            check_no_eviction(target)?;
        }
        if let Some(refusal) = try_restore(target, &sample_string(RDB_VERSION_7_0))? {
            bail!("the target must be Redis 7.0 or later, Valkey or DSTORE, and allow RESTORE. It says: {refusal}");
        }
        let mut takes = |payload: Vec<u8>| try_restore(target, &payload).map(|refusal| refusal.is_none());
        let has_types_of_redis_7_2 = takes(sample_string(RDB_VERSION_7_2))?;
        let (takes_redis, takes_valkey) = (takes(sample_hash(Dialect::Redis)?)?, takes(sample_hash(Dialect::Valkey)?)?);
        // Valkey can be set to accept every version, but still lacks Redis's types.
        let has_stream_extras = takes_redis && takes(sample_string(RDB_VERSION_8_8))?;
        let mut missing_types = Vec::new();
        for (name, command, description) in MODULE_TYPES {
            if target.call_if_supported(command)?.is_none() {
                missing_types.push((name, description));
            }
        }
        let has_time_series = missing_types.iter().all(|(name, _)| *name != TIME_SERIES_TYPE);
        let has_old_time_series = has_time_series && !probe_nan_support(target)?;
        let argument_bytes_max = target.config_get("proto-max-bulk-len")?.and_then(|text| parse_number(&text));
        Ok(TargetCapabilities {
            is_dstore,
            databases: target.count_databases(1)?.min(databases_max),
            argument_bytes_max: argument_bytes_max.unwrap_or(DEFAULT_ARGUMENT_BYTES_MAX),
            has_search: target.call_if_supported(&["FT._LIST"])?.is_some(),
            has_types_of_redis_7_2,
            has_stream_extras,
            has_downgraded_streams: Cell::new(false),
            has_old_time_series,
            field_expiry: takes_valkey.then_some(Dialect::Valkey).or(takes_redis.then_some(Dialect::Redis)),
            missing_types,
        })
    }

    /// Describes the kinds of keys that the target cannot hold.
    pub(super) fn describe_missing_types(&self) -> Vec<&'static str> {
        let hashes = self.field_expiry.is_none().then_some("hashes whose fields expire");
        hashes.into_iter().chain(self.missing_types.iter().map(|(_, description)| *description)).collect()
    }

    /// Whether streams keep the ids of idempotent XADDs, and the marks of XNACK.
    pub(super) fn has_stream_extras(&self) -> bool {
        self.has_stream_extras
    }

    /// Records that a stream has lost the ids of idempotent XADDs, or the marks of XNACK.
    pub(super) fn record_downgraded_stream(&self) {
        self.has_downgraded_streams.set(true);
    }

    pub(super) fn has_downgraded_streams(&self) -> bool {
        self.has_downgraded_streams.get()
    }

    /// Fails if the target cannot hold a key of this database for which TYPE replies `type_name`.
    pub(super) fn check_key(&self, database: u64, type_name: &[u8]) -> Result<(), Unsupported> {
        match self.missing_types.iter().find(|(name, _)| name.as_bytes() == type_name) {
            _ if database >= self.databases => Err(Unsupported(format!("the target has no database {database}"))),
            Some((_, description)) => Err(Unsupported(format!("the target cannot hold {description}"))),
            None => Ok(()),
        }
    }

    /// Returns the function that gives the expiry time which the target stores for a hash field. Redis has none after the year 4199.
    pub(super) fn storable_field_deadline(&self) -> fn(i64) -> i64 {
        if self.field_expiry == Some(Dialect::Redis) {
            |ms| ms.min(REDIS_FIELD_DEADLINE_MS_MAX.cast_signed())
        } else {
            |ms| ms
        }
    }

    fn field_expiry_dialect(&self) -> Result<Dialect, Unsupported> {
        self.field_expiry.ok_or_else(|| Unsupported("the target cannot hold hashes whose fields expire".to_owned()))
    }

    /// Converts a DUMP payload of the cluster for the target's RESTORE. The error may be [`Unsupported`].
    pub(super) fn convert_payload(&self, mut payload: Bytes) -> anyhow::Result<Bytes> {
        if self.has_old_time_series
            && let Some(feature) = newer_series_feature(&payload)?
        {
            return Err(Unsupported(format!("the target cannot hold time series with {feature}")).into());
        }
        if has_field_deadlines(&payload) && !self.is_dstore {
            let storable = |ms: u64| self.storable_field_deadline()(ms.cast_signed()).cast_unsigned();
            payload = rewrite_hash(&payload, self.field_expiry_dialect()?, usize::MAX, &storable)?.into();
        }
        if payload.first() == Some(&RDB_TYPE_STREAM_WITH_EXTRAS) && !self.has_stream_extras {
            payload = without_stream_extras(&payload)?.into();
            self.record_downgraded_stream();
        }
        if !self.has_types_of_redis_7_2 {
            payload = downgrade_for_redis_7_0(&payload)?.map_or(payload, Bytes::from);
        }
        self.check_argument_bytes(payload.len())?;
        Ok(payload)
    }

    /// Fails if the target takes no argument of this length.
    pub(super) fn check_argument_bytes(&self, bytes: usize) -> Result<(), Unsupported> {
        if bytes > self.argument_bytes_max {
            return Err(Unsupported("it exceeds the target's proto-max-bulk-len".to_owned()));
        }
        Ok(())
    }

    /// Converts one of the commands that build a large value, and passes the result to `sink`. The error may be [`Unsupported`].
    pub(super) fn convert_piece(&self, mut command: Command, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        if command.has_name_in(&["RESTORE"]) {
            if VectorSetReader::recognizes(&command.args[3]) && !self.is_dstore {
                return Err(Unsupported("its vectors are too large for DUMP: export a file".to_owned()).into());
            }
            command.args[3] = self.convert_payload(command.args[3].clone())?;
        } else if let [verb, key, _, deadline, _, _, field, value] = &command.args[..]
            && verb == "HSETEX"
        {
            // Redis 7.4 has fields that expire, but no HSETEX.
            self.field_expiry_dialect()?;
            let deadline = self.storable_field_deadline()(parse_number(deadline).unwrap_or(i64::MAX)).to_string();
            sink(Command::new(command.database, &[b"HSET", key, field, value]))?;
            return sink(Command::new(
                command.database,
                &[b"HPEXPIREAT", key, deadline.as_bytes(), b"FIELDS", b"1", field],
            ));
        }
        sink(command)
    }
}

/// Fails if a DSTORE may evict keys. It evicts in the background and its counters lag, so a key could vanish unnoticed after its comparison.
pub(super) fn check_no_eviction(dstore: &mut Connection) -> anyhow::Result<()> {
    ensure!(
        !dstore.has_eviction_enabled()?,
        "the target may evict keys: set its maxmemory-policy, and those in maxmemory-db, to noeviction until the export has ended"
    );
    Ok(())
}

/// Sends a RESTORE whose expiry time has passed, so that the target checks the payload and stores nothing. Returns its refusal, if any.
fn try_restore(target: &mut Connection, payload: &[u8]) -> anyhow::Result<Option<String>> {
    let command = Command::new(0, &[b"RESTORE", PROBE_KEY.as_bytes(), b"1", payload, b"ABSTTL"]);
    try_write(target, &command)
}

/// The payload of an empty string that claims an RDB version.
fn sample_string(version: u16) -> Vec<u8> {
    let mut payload = vec![0, 0];
    seal_payload(&mut payload, version);
    payload
}

/// The payload of a hash with a field that expires.
fn sample_hash(dialect: Dialect) -> anyhow::Result<Vec<u8>> {
    let (deadline_ms, mut payload) = (Some(REDIS_FIELD_DEADLINE_MS_MAX), Vec::new());
    let shape = Shape { kind: Kind::Hash, len: 1, earliest_deadline_ms: deadline_ms };
    let mut writer = ValueWriter::new(shape, dialect, Packing::default(), &mut payload)?;
    writer.push(Element::Field { name: "field".into(), value: "value".into(), deadline_ms }, &mut payload);
    let version = writer.finish(&mut payload);
    seal_payload(&mut payload, version);
    Ok(payload)
}
