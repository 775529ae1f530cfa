//! [`ValueSupport`]: finds out which values the target of an export can hold, and converts values to forms that it accepts.
//!
//! A version number does not tell: Valkey calls itself Redis 7.2, and modules vary. So the target is asked with sample payloads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::bail;
use bytes::Bytes;
use dstore_rdb::{
    Dialect, Element, Kind, Packing, REDIS_FIELD_DEADLINE_MS_MAX, Shape, TimeSeriesValue, ValueWriter, VectorSetReader,
    downgrade_for_redis_7_0, has_field_deadlines, rewrite_hash, seal_payload, without_stream_extras,
};
use dstore_resp::Reply;
use dstore_resp_client::Connection;
use dstore_resp_client::reply::{parse_integer, parse_number, parse_string};
use dstore_storage::layout::head;

use crate::command::{Command, Key};
use crate::module_value::RDB_TYPE_MODULE;
use crate::pages::PageSource;
use crate::pieces::CommandSink;
use crate::rdb_format::RDB_TYPE_STREAM_WITH_EXTRAS;
use crate::scan::KeyspaceScan;
use crate::selection::Selection;
use crate::types::ValueType;
use crate::types::sketch::is_filter;
use crate::types::string::emit_append_commands;
use crate::types::time_series::{SeriesReader, newer_feature, newer_series_feature};

/// The key in the commands that test the target. None of them creates it.
pub(crate) const PROBE_KEY: &str = "dstore:export:probe";
/// Redis's default for the length of an argument. It is assumed if the target forbids CONFIG.
const DEFAULT_ARGUMENT_BYTES_MAX: usize = 512 << 20;
/// The RDB versions of Redis 7.0, 7.2 and 8.8.
const RDB_VERSION_7_0: u16 = 10;
const RDB_VERSION_7_2: u16 = 11;
const RDB_VERSION_8_8: u16 = 14;
/// DUMP builds the graph that Redis needs for a vector set. For more elements, that takes longer than a reply may.
const EXPORTED_VECTOR_SET_LEN_MAX: i64 = 50_000;

/// Sends a command to the target, and returns its refusal, if any.
pub type TryWrite = fn(&mut Connection, &Command) -> anyhow::Result<Option<String>>;

/// Why the target cannot hold a value.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unsupported(pub String);

/// Which values a target can hold.
#[derive(Clone)]
pub struct ValueSupport {
    is_dstore: bool,
    /// The longest argument that the target accepts.
    pub argument_bytes_max: usize,
    has_types_of_redis_7_2: bool,
    has_stream_extras: bool,
    /// Whether a conversion has dropped the extras of a stream so far. Clones share it.
    has_downgraded_streams: Arc<AtomicBool>,
    /// Whether the target has time series, but those from before Redis 8.6.
    has_old_time_series: bool,
    /// The form in which the target takes a hash whose fields expire.
    field_expiry: Option<Dialect>,
    /// The types that the target lacks, each with its name in messages.
    missing_types: Vec<(head::Kind, &'static str)>,
}

/// A server's reply to TYPE for each key.
pub fn read_type_names(server: &mut Connection, database: u64, names: &[Bytes]) -> anyhow::Result<Vec<Bytes>> {
    server.run_with_retries(database, |client| {
        names.iter().for_each(|name| client.queue_command(&[&b"TYPE"[..], name]));
        names.iter().map(|_| parse_string(&client.read_reply()?)).collect()
    })
}

impl ValueSupport {
    /// Tests the target without changing it. Fails if it can take no data.
    pub fn probe(target: &mut Connection, is_dstore: bool, try_write: TryWrite) -> anyhow::Result<ValueSupport> {
        // The expiry time has passed, so the target checks the payload and stores nothing.
        let mut try_restore = |payload: &[u8]| {
            try_write(target, &Command::new(0, &[b"RESTORE", PROBE_KEY.as_bytes(), b"1", payload, b"ABSTTL"]))
        };
        if let Some(refusal) = try_restore(&sample_string(RDB_VERSION_7_0))? {
            bail!("the target must be Redis 7.0 or later, Valkey or DSTORE, and allow RESTORE. It says: {refusal}");
        }
        let mut takes = |payload: Vec<u8>| try_restore(&payload).map(|refusal| refusal.is_none());
        let has_types_of_redis_7_2 = takes(sample_string(RDB_VERSION_7_2))?;
        let (takes_redis, takes_valkey) = (takes(sample_hash(Dialect::Redis)?)?, takes(sample_hash(Dialect::Valkey)?)?);
        // Valkey can be set to accept every version, but still lacks Redis's types.
        let has_stream_extras = takes_redis && takes(sample_string(RDB_VERSION_8_8))?;
        let mut missing_types = Vec::new();
        for (kind, value_type) in ValueType::all() {
            if let Some(availability) = &value_type.availability
                && target.call_if_supported(availability.probe)?.is_none()
            {
                missing_types.push((kind, availability.plural));
            }
        }
        // The aggregators that count NaN came together with NaN, and a read can test for them.
        let count_all = ["TS.MRANGE", "-", "+", "AGGREGATION", "countall", "1000", "FILTER", "dstore=probe"];
        let has_old_time_series = missing_types.iter().all(|(kind, _)| *kind != head::Kind::TimeSeries)
            && try_write(target, &Command::new(0, &count_all.map(str::as_bytes)))?.is_some();
        let argument_bytes_max = target.config_get("proto-max-bulk-len")?.and_then(|text| parse_number(&text));
        Ok(ValueSupport {
            is_dstore,
            argument_bytes_max: argument_bytes_max.unwrap_or(DEFAULT_ARGUMENT_BYTES_MAX),
            has_types_of_redis_7_2,
            has_stream_extras,
            has_downgraded_streams: Arc::default(),
            has_old_time_series,
            field_expiry: takes_valkey.then_some(Dialect::Valkey).or(takes_redis.then_some(Dialect::Redis)),
            missing_types,
        })
    }

    /// Describes the kinds of keys that the target cannot hold.
    pub fn describe_missing_types(&self) -> Vec<&'static str> {
        let hashes = self.field_expiry.is_none().then_some("hashes whose fields expire");
        hashes.into_iter().chain(self.missing_types.iter().map(|(_, description)| *description)).collect()
    }

    /// Whether streams keep the ids of idempotent XADDs, and the marks of XNACK.
    pub fn has_stream_extras(&self) -> bool {
        self.has_stream_extras
    }

    /// Records that a stream has lost the ids of idempotent XADDs, or the marks of XNACK.
    pub fn record_downgraded_stream(&self) {
        self.has_downgraded_streams.store(true, Ordering::Relaxed);
    }

    /// Whether any has.
    pub fn has_downgraded_streams(&self) -> bool {
        self.has_downgraded_streams.load(Ordering::Relaxed)
    }

    /// Fails if the cluster has a selected value that the target would accept, and then get wrong.
    pub fn check_no_harmful_values(&self, cluster: &mut Connection, selection: &Selection) -> anyhow::Result<()> {
        if !self.has_old_time_series {
            return Ok(());
        }
        let mut scan = KeyspaceScan::of_cluster(selection);
        while let Some((database, names)) = scan.next_key_page(cluster)? {
            let types = read_type_names(cluster, database, &names)?;
            for (name, _) in names.into_iter().zip(types).filter(|(_, name)| name == head::Kind::TimeSeries.name()) {
                let key = Key { database, name };
                let mut reader = SeriesReader::new(cluster, &key);
                let mut part = reader.definition()?;
                while let Some(series) = part {
                    if let Some(feature) = newer_feature(&series) {
                        bail!(
                            "the time series {key} has {feature}, and the target's module is too old for that. Nothing was written: \
                             export into Redis 8.6 or later"
                        );
                    }
                    part = reader.next_part()?;
                }
            }
        }
        Ok(())
    }

    /// Whether a key of the cluster, for which TYPE replies `type_name`, is to be read in pages and not by DUMP. The error is
    /// [`Unsupported`] if the target cannot get it in either way.
    pub fn needs_pages(&self, cluster: &mut Connection, key: &Key, type_name: &[u8]) -> anyhow::Result<bool> {
        if let Some((_, plural)) = self.missing_types.iter().find(|(kind, _)| kind.name().as_bytes() == type_name) {
            bail!(Unsupported(format!("the target cannot hold {plural}")));
        } else if type_name != head::Kind::VectorSet.name().as_bytes() {
            return Ok(false);
        } else if self.is_dstore {
            return Ok(true);
        }
        let count = match cluster.call_unchecked(&key.build_command("VCARD", &[]))? {
            // The key has got another type meanwhile.
            Reply::Error(text) if text.starts_with(b"WRONGTYPE") => 0,
            reply => parse_integer(&reply)?,
        };
        if count > EXPORTED_VECTOR_SET_LEN_MAX {
            bail!(Unsupported(format!("it has more than {EXPORTED_VECTOR_SET_LEN_MAX} vectors: export a file")));
        }
        Ok(false)
    }

    /// Whether the target takes pieces of the value whose payload begins with these bytes. Among the values of modules, a filter can be
    /// divided, and for DSTORE a time series.
    pub fn takes_pieces_of(&self, start: &[u8]) -> bool {
        start.first() != Some(&RDB_TYPE_MODULE)
            || is_filter(start)
            || (self.is_dstore && TimeSeriesValue::is_value(start))
    }

    /// Whether a value that is too large for DUMP must still arrive in one RESTORE. The rules of a time series in Redis would aggregate
    /// samples that were added later a second time.
    pub fn needs_joined_pages(&self, cluster: &mut Connection, key: &Key) -> anyhow::Result<bool> {
        let mut type_name = || parse_string(&PageSource::call(cluster, &key.build_command("TYPE", &[]))?);
        Ok(!self.is_dstore && type_name()? == head::Kind::TimeSeries.name())
    }

    /// Reads such a value as one payload. None if the key is gone. The error may be [`Unsupported`].
    pub fn join_pages(&self, cluster: &mut Connection, key: &Key) -> anyhow::Result<Option<Vec<u8>>> {
        let mut reader = SeriesReader::new(cluster, key);
        let Some(mut series) = reader.definition()? else { return Ok(None) };
        while let Some(part) = reader.next_part()? {
            part.samples().for_each(|sample| series.push(sample));
            self.check_argument_bytes(series.chunk_bytes())?;
        }
        Ok(Some(series.dump()))
    }

    /// Returns the function that gives the expiry time which the target stores for a hash field. Redis has none after the year 4199.
    pub fn storable_field_deadline(&self) -> fn(i64) -> i64 {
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
    pub fn convert_payload(&self, mut payload: Bytes) -> anyhow::Result<Bytes> {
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
    fn check_argument_bytes(&self, bytes: usize) -> Result<(), Unsupported> {
        if bytes > self.argument_bytes_max {
            return Err(Unsupported("it exceeds the target's proto-max-bulk-len".to_owned()));
        }
        Ok(())
    }

    /// Converts one of the commands that build a large value, and passes the result to `sink`. The error may be [`Unsupported`].
    pub fn convert_piece(&self, mut command: Command, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        if command.has_name_in(&["RESTORE"]) {
            if VectorSetReader::recognizes(&command.args[3]) && !self.is_dstore {
                return Err(Unsupported("its vectors are too large for DUMP: export a file".to_owned()).into());
            }
            command.args[3] = self.convert_payload(command.args[3].clone())?;
        } else if command.has_name_in(&["SET"]) {
            let key = Key { database: command.database, name: command.args[1].clone() };
            return emit_append_commands(&command.args[2], &key, sink);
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
