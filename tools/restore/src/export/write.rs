//! Writes restored data as an RDB file. Each value is encoded by running DUMP, whose payload has the RDB encoding. A key that the chosen
//! RDB version cannot hold is reported, and never dropped silently.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use dstore_import::CappedListing;
use dstore_kv::{Direction, LuaDialect, evaluate, load_elsewhere};
use dstore_rdb::FileWriter;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_search::{save_dictionaries, save_indexes};
use dstore_storage::Reader;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::library::{self, Table};
use dstore_storage::layout::{Stamp, key};
use dstore_storage_rocksdb::RocksEngine;
use dstore_transfer::ValueType;
use dstore_transfer::rdb_format::{FittingPayload, Misfit, RdbFormat};
use dstore_transfer::selection::Selection;
use indicatif::{HumanBytes, HumanCount};

use super::indexes::SearchCatalog;
use crate::progress::ProgressLine;
use crate::restore::{OfflineView, ViewAtHead, with_limited_read_context};

/// Output is buffered up to this size before it is written to the file.
const WRITE_BUFFER_BYTES: usize = 1 << 20;
/// The file is synced each time it has grown by this much. One large sync would delay those of a node's log on the same disk.
const SYNC_BYTES: usize = 4 << 20;
/// Maximum names that the report lists for each kind of omitted or changed data.
const LISTED_NAMES_MAX: usize = 20;
/// The beginning of the error for a reply beyond its limit.
const REPLY_TOO_LONG: &[u8] = b"ERR reply exceeds";

/// The Lua dialects of the servers that must be able to load a file of this format.
fn target_lua_dialects(format: RdbFormat) -> &'static [LuaDialect] {
    match format {
        RdbFormat::Common => &[LuaDialect::Redis, LuaDialect::Valkey],
        RdbFormat::Redis74 | RdbFormat::Redis88 => &[LuaDialect::Redis],
        RdbFormat::Valkey => &[LuaDialect::Valkey],
    }
}

/// The summary of an export: what the RDB file holds, and what was omitted or changed.
#[derive(Default)]
pub(super) struct ExportSummary {
    pub(super) format: RdbFormat,
    pub(super) keys: u64,
    /// The highest database that the file selects.
    pub(super) last_database: u8,
    /// The number of exported keys that only some servers load, by the text that says which.
    pub(super) needing_modules: BTreeMap<&'static str, u64>,
    /// The keys that are omitted, by the text that says why.
    left_out: BTreeMap<String, CappedListing>,
    /// The streams that lost metadata in the export, because only the RDB format of Redis 8.8 can hold that metadata.
    pub(super) downgraded_streams: CappedListing,
    /// Function libraries that are omitted because they would keep the target server from starting, each with the reason.
    pub(super) refused_libraries: CappedListing,
    /// Function libraries with string escapes that the target server's Lua reads differently.
    pub(super) changed_libraries: CappedListing,
    /// Whether only a server with the search module can load the file.
    pub(super) needs_search: bool,
    /// The commands that recreate the search indexes and dictionaries which the RDB file omits.
    pub(super) search_commands: Vec<String>,
}

impl ExportSummary {
    /// The kinds of keys and libraries that the file may lack or change, each with its description.
    pub(super) fn losses(&self) -> Vec<(&CappedListing, &str)> {
        let libraries = [
            (&self.refused_libraries, "libraries are NOT in the file: the server would refuse them, and not start"),
            (
                &self.changed_libraries,
                "libraries work DIFFERENTLY there: the server drops the backslash of \\x, \\u and \\z",
            ),
        ];
        self.left_out.iter().map(|(what, listing)| (listing, what.as_str())).chain(libraries).collect()
    }
}

/// What to write into an RDB file.
#[derive(Clone, Copy)]
pub(super) enum RdbSource<'a> {
    /// The selected part of the restored data, as of its newest timestamp.
    Restored(&'a RocksEngine, Stamp, &'a Selection),
    /// Only the function libraries with these texts.
    Libraries(&'a [Vec<u8>]),
}

/// How to write an RDB file.
#[derive(Clone, Copy)]
pub(super) struct RdbOptions {
    /// If `None`, the export uses the oldest format that can hold every value.
    pub(super) format: Option<RdbFormat>,
    /// Whether the file may hold data of the search module.
    pub(super) has_search: bool,
    /// A larger key fails the export, because each key is loaded into memory.
    pub(super) key_bytes_max: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("a value needs a newer format")]
struct FormatTooOldError(RdbFormat);

/// Writes an RDB file. Its header states the format, so the export starts over (at most twice) when it meets a value that needs a newer
/// one.
pub(super) fn write_rdb_file(
    source: RdbSource<'_>,
    RdbOptions { format: chosen, has_search, key_bytes_max }: RdbOptions,
    path: &Path,
    line: &mut ProgressLine,
) -> anyhow::Result<ExportSummary> {
    let mut format = chosen.unwrap_or(RdbFormat::Common);
    loop {
        let written = ExportSummary { format, ..ExportSummary::default() };
        let writing = RdbExporter {
            rdb: format.new_file_writer(),
            file: File::create(path)?,
            unsynced_bytes: 0,
            may_upgrade: chosen.is_none(),
            has_search,
            key_bytes_max,
            written,
        };
        match writing.write_whole_rdb_file(source, line) {
            Ok(written) => return Ok(written),
            Err(error) => format = error.downcast::<FormatTooOldError>()?.0,
        }
    }
}

/// The name of a key, with its database unless that is 0.
fn describe_key(db: u8, name: &[u8]) -> String {
    let name = name.escape_ascii();
    if db == 0 { name.to_string() } else { format!("{name} (database {db})") }
}

fn add_to_listing(listing: &mut CappedListing, line: impl std::fmt::Display) {
    listing.count += 1;
    if listing.lines.len() < LISTED_NAMES_MAX {
        listing.lines.push(line.to_string());
    }
}

struct RdbExporter {
    rdb: FileWriter,
    file: File,
    unsynced_bytes: usize,
    may_upgrade: bool,
    /// Whether the file may hold data of the search module.
    has_search: bool,
    key_bytes_max: usize,
    written: ExportSummary,
}

impl RdbExporter {
    fn write_whole_rdb_file(mut self, source: RdbSource<'_>, line: &mut ProgressLine) -> anyhow::Result<ExportSummary> {
        match source {
            RdbSource::Restored(engine, last, selection) => self.write_restored(engine, last, selection, line)?,
            RdbSource::Libraries(texts) => {
                let mut functions = BTreeSet::new();
                for text in texts {
                    // The first line has the library's name.
                    let header = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    self.write_library(header, text, &mut functions)?;
                }
            }
        }
        self.rdb.end();
        self.flush()?;
        self.file.sync_all()?;
        Ok(self.written)
    }

    fn write_restored(
        &mut self,
        engine: &RocksEngine,
        last: Stamp,
        selection: &Selection,
        line: &mut ProgressLine,
    ) -> anyhow::Result<()> {
        let SearchCatalog { indexes, dictionaries, left_out } =
            SearchCatalog::read(engine, self.has_search, selection)?;
        self.written.search_commands = left_out;
        if !indexes.is_empty() || !dictionaries.is_empty() {
            self.require_search_module()?;
            self.rdb.module_data(save_indexes(&indexes)?);
        }
        self.write_functions(engine)?;
        for db in 0..=u8::MAX {
            self.write_database(engine, db, last, selection, line)?;
        }
        if !dictionaries.is_empty() {
            self.rdb.module_data(save_dictionaries(&dictionaries)?);
        }
        Ok(())
    }

    /// Records that only a server with the search module can load the RDB file. Search data is written in the encoding of Redis 7.4, so
    /// this fails if the file has an older format.
    fn require_search_module(&mut self) -> Result<(), FormatTooOldError> {
        self.written.needs_search = true;
        if self.written.format == RdbFormat::Common { Err(FormatTooOldError(RdbFormat::Redis74)) } else { Ok(()) }
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let bytes = self.rdb.take();
        self.file.write_all(&bytes)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    fn write_functions(&mut self, engine: &RocksEngine) -> anyhow::Result<()> {
        let span = library::span(Table::Libraries);
        let mut cursor = engine.scan(&span.start..&span.end, Direction::Forward)?;
        let mut functions = BTreeSet::new();
        while let Some((name_key, hash)) = cursor.entry() {
            let text = engine.get(&library::key(Table::Texts, hash))?;
            let text = text.context("the text of a library is missing")?;
            self.write_library(library::name(name_key), &text, &mut functions)?;
            cursor.advance()?;
        }
        Ok(())
    }

    /// Writes a Lua function library to the RDB file, unless a server that should load the file would reject the library. `taken` holds the
    /// function names that are already in the file.
    fn write_library(&mut self, name: &[u8], text: &[u8], taken: &mut BTreeSet<String>) -> anyhow::Result<()> {
        let (name, mut loaded) = (name.escape_ascii(), None);
        for &dialect in target_lua_dialects(self.written.format) {
            let why = match load_elsewhere(text, dialect) {
                Ok(library) => match library.functions.iter().find(|function| taken.contains(*function)) {
                    Some(function) => format!("another library has a function {function}"),
                    None => {
                        loaded = Some(library);
                        continue;
                    }
                },
                // Only Valkey rejects this library, and the user did not ask for Valkey, so restart the export in a Redis-only format.
                Err(_) if self.may_upgrade && loaded.is_some() => {
                    return Err(FormatTooOldError(RdbFormat::Redis74).into());
                }
                Err(why) => why.replace(char::is_control, " "),
            };
            let is_for_valkey = dialect == LuaDialect::Redis && load_elsewhere(text, LuaDialect::Valkey).is_ok();
            let hint = if is_for_valkey { " (--for valkey keeps it)" } else { "" };
            add_to_listing(&mut self.written.refused_libraries, format_args!("{name}: {why}{hint}"));
            return Ok(());
        }
        if let Some(library) = loaded {
            if library.has_other_strings {
                add_to_listing(&mut self.written.changed_libraries, name);
            }
            taken.extend(library.functions);
        }
        self.rdb.functions(text);
        Ok(())
    }

    fn write_database(
        &mut self,
        engine: &RocksEngine,
        db: u8,
        last: Stamp,
        selection: &Selection,
        line: &mut ProgressLine,
    ) -> anyhow::Result<()> {
        let Some(destination) = selection.destination(db.into()) else { return Ok(()) };
        let span = key::db_span(db);
        let mut cursor = engine.scan(&span.start..&span.end, Direction::Forward)?;
        let mut is_first = true;
        while let Some((data_key, record)) = cursor.entry() {
            ensure!(!line.is_cancelled(), "the export was cancelled");
            if key::is_head(data_key)?
                && let name = Bytes::from(key::decode(data_key)?.key)
                && selection.selects(db.into(), &name)
            {
                if std::mem::take(&mut is_first) {
                    self.rdb.database(destination);
                    self.written.last_database = self.written.last_database.max(destination.try_into()?);
                }
                let head = Head::decode(record)?;
                // Check that the format supports the type before running DUMP, which is slow for some large values.
                match self.written.format.misfit_of_type(ValueType::of(head.kind), self.has_search) {
                    None => {
                        let view = ViewAtHead { rest: OfflineView(engine), data_key, record };
                        self.write_key(&view, db, &name, &head, last)?;
                    }
                    Some(_) if head.expires_at_ms.is_some_and(|ms| ms <= last.ms()) => {}
                    Some(misfit) => self.upgrade_or_leave_out(db, &name, misfit)?,
                }
                line.show(|_| format!("{} keys are written", HumanCount(self.written.keys)));
            }
            cursor.advance()?;
        }
        Ok(())
    }

    fn write_key(
        &mut self,
        view: &ViewAtHead<'_>,
        db: u8,
        name: &Bytes,
        head: &Head,
        last: Stamp,
    ) -> anyhow::Result<()> {
        let spec = CommandSpec::of(CommandId::Dump);
        let args = [Bytes::from_static(b"DUMP"), name.clone()];
        let outcome = with_limited_read_context(view, db, last, self.key_bytes_max, |view, context| {
            evaluate(spec, &args, view, context)
        })?;
        let payload = match outcome.reply {
            Reply::Bulk(payload) => payload,
            Reply::Null => return Ok(()), // the key has expired
            Reply::Error(text) if text.starts_with(REPLY_TOO_LONG) => bail!(
                "a key needs more than {} of this node's memory, so use `dstore export`: {}",
                HumanBytes(self.key_bytes_max as u64),
                name.escape_ascii()
            ),
            other => bail!("key {} cannot be written: {other:?}", name.escape_ascii()),
        };
        let FittingPayload { payload, is_downgraded } = match self.written.format.convert(payload)? {
            Ok(fitting) => fitting,
            Err(misfit) => return Ok(self.upgrade_or_leave_out(db, name, misfit)?),
        };
        if is_downgraded {
            ensure!(!self.may_upgrade, FormatTooOldError(RdbFormat::Redis88));
            add_to_listing(&mut self.written.downgraded_streams, describe_key(db, name));
        }
        let deadline_ms = head.expires_at_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
        self.rdb.dumped(&name[..], deadline_ms, &payload)?;
        self.written.keys += 1;
        self.written.needs_search |= ValueType::of(head.kind).needs_search();
        if let Some(servers) = ValueType::of(head.kind).loaded_by() {
            *self.written.needing_modules.entry(servers).or_default() += 1;
        }
        if self.rdb.pending() >= WRITE_BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    /// Lists a key that the file cannot hold. Fails instead if the export is to start over in a format that can.
    fn upgrade_or_leave_out(&mut self, db: u8, name: &[u8], misfit: Misfit) -> Result<(), FormatTooOldError> {
        if let Some(needed) = misfit.needed.filter(|_| self.may_upgrade) {
            return Err(FormatTooOldError(needed));
        }
        let listing = self.written.left_out.entry(format!("keys are NOT in the file: {}", misfit.why)).or_default();
        let feature = misfit.feature.map_or_default(|feature| format!(", with {feature}"));
        add_to_listing(listing, describe_key(db, name) + &feature);
        Ok(())
    }
}
