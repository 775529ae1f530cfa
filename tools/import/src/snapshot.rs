//! Reads an RDB and restores its keys in the cluster.

use std::cell::{Cell, RefCell};
use std::io::Read;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use dstore_rdb::{Entry, Event, FileReader};
use dstore_transfer::command::{Command, Key, format_key_name};

use crate::applier::TransactionApplier;
use crate::counts::SkipReason;
use crate::deadlines::ExpiryPostponer;
use crate::indexes::{self, UndecodableSearchIndexes};
use crate::load::{ParallelKeyLoader, QUEUED_COMMAND_BYTES_MAX};
use crate::missing;
use crate::options::{Options, Source};
use crate::progress::{DoubtKind, ImportOperator, ImportPhase, RdbLoadProgress};
use crate::value::{PendingRdbValue, RdbFeeder};

pub(crate) const READ_CHUNK_BYTES: usize = 256 << 10;
/// Time between two checks that no other import has taken over.
const IMPORT_TAKEOVER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of loading an RDB.
pub(crate) struct LoadedRdb {
    /// Bytes that were read after the RDB's end.
    pub(crate) rest: Vec<u8>,
    /// The database that is selected at the start of the replication stream after the RDB.
    pub(crate) database: u64,
    pub(crate) unread_indexes: Option<UndecodableSearchIndexes>,
}

/// Loads the RDB at the start of `source`, and adds its keys and bytes to `progress`. Passes each key to `note`.
pub(crate) fn load_rdb_snapshot(
    source: &mut dyn Read,
    progress: &mut RdbLoadProgress,
    options: &Options,
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
    note: &mut dyn FnMut(&Key) -> anyhow::Result<()>,
) -> anyhow::Result<LoadedRdb> {
    let report = applier.report().clone();
    let loader = RefCell::new(ParallelKeyLoader::new(&options.target, options.connections, &report)?);
    let mut reader = FileReader::new(applier.string_bytes_max());
    reader.keep_values();
    reader.keep_module_data();
    let (mut chunk, keys) = (vec![0; READ_CHUNK_BYTES], Cell::new(progress.keys));
    let mut feed = |reader: &mut FileReader| {
        report.check_interrupt()?;
        loader.borrow_mut().send_queued()?;
        let count = source.read(&mut chunk)?;
        ensure!(count > 0, "the RDB is cut off: its last bytes are missing");
        reader.feed(&chunk[..count]);
        (progress.bytes, progress.keys) = (progress.bytes + count as u64, keys.get());
        operator.show(&ImportPhase::Loading(*progress));
        Ok(())
    };
    let (mut version, mut database, mut stream_database) = (0, 0, 0);
    let (mut checked_at, mut unread_indexes) = (Instant::now(), None);
    loop {
        match reader.next().context("the RDB cannot be read")? {
            None => feed(&mut reader)?,
            Some(Event::End) => break,
            Some(Event::Version(number)) => version = number,
            Some(Event::Database(number)) => database = number,
            Some(Event::About { name, value }) if name.is(b"repl-stream-db") => {
                stream_database = value.integer().and_then(|number| number.try_into().ok()).unwrap_or(0);
            }
            Some(Event::About { name, value }) => handle_aux_field(name, value, options, applier)?,
            Some(Event::Functions(code)) => load_library(&code.text(), applier)?,
            Some(Event::ModuleData(name)) => {
                unread_indexes = unread_indexes.or(indexes::copy_module_aux_data(
                    name,
                    reader.take_module_data().as_deref(),
                    applier,
                )?);
            }
            Some(Event::Key { key, kind, deadline_ms }) => {
                let Some(key) = &options.selection.place(Key { database, name: Bytes::copy_from_slice(&key.text()) })
                else {
                    skip_value(&mut reader, &mut feed)?;
                    continue;
                };
                let value =
                    PendingRdbValue { key, deadline_ms, version, kind, deadlines, directory: &options.directory };
                load_key(&value, &mut reader, &mut feed, (applier, &loader), options)?;
                note(key)?;
                keys.set(keys.get() + 1);
            }
            Some(Event::Element(_) | Event::ValueEnd | Event::Sizes { .. }) => {}
        }
        applier.flush()?;
        if checked_at.elapsed() >= IMPORT_TAKEOVER_CHECK_INTERVAL {
            applier.check_checkpoint_unchanged()?;
            checked_at = Instant::now();
        }
    }
    progress.keys = keys.get();
    operator.show(&ImportPhase::Loading(*progress));
    loader.into_inner().finish()?;
    Ok(LoadedRdb { rest: reader.rest().to_vec(), database: stream_database, unread_indexes })
}

/// Reads past the value of a key that is not selected.
fn skip_value(reader: &mut FileReader, feed: &mut RdbFeeder<'_>) -> anyhow::Result<()> {
    loop {
        match reader.next().context("the RDB cannot be read")? {
            None => feed(reader)?,
            Some(Event::Element(_)) => {}
            Some(_) => return Ok(()),
        }
        reader.value_bytes().clear();
    }
}

/// Copies one key, and reports it if it is skipped or refused. Small values go to the `ParallelKeyLoader`, which does its own reporting.
fn load_key(
    value @ PendingRdbValue { key, deadline_ms, deadlines, .. }: &PendingRdbValue<'_>,
    reader: &mut FileReader,
    feed: &mut RdbFeeder<'_>,
    (applier, loader): (&mut TransactionApplier, &RefCell<ParallelKeyLoader>),
    options: &Options,
) -> anyhow::Result<()> {
    let (refusals, empty_keys) = (applier.report().refused_command_count(), applier.report().empty_key_count());
    let copied = match applier.adds_only_missing_keys() {
        true => missing::copy_value_if_absent(value, reader, feed, applier, &options.target),
        false => {
            applier.write_key_deleting_on_failure(key, |applier| value.convert_to_write_commands(reader, feed, applier))
        }
    };
    match copied.with_context(|| format!("the key {key}"))? {
        Some(command) if command.memory_bytes() <= QUEUED_COMMAND_BYTES_MAX.min(applier.value_bytes_max()) => {
            return loader.borrow_mut().queue_restore(command);
        }
        Some(command) => applier.apply_in_transactions(vec![command], None)?,
        None if applier.report().empty_key_count() > empty_keys => return Ok(()),
        None => {}
    }
    if applier.report().refused_command_count() > refusals {
        applier.report().record_skipped_key(SkipReason::Refused);
    } else if let Some(ms) = deadline_ms.filter(|_| !applier.adds_only_missing_keys()) {
        loader.borrow().count_if_expired(deadlines.key_deadline_to_write(ms));
    }
    Ok(())
}

fn load_library(code: &[u8], applier: &mut TransactionApplier) -> anyhow::Result<()> {
    let args: &[&[u8]] = if applier.adds_only_missing_keys() {
        &[b"FUNCTION", b"LOAD", code]
    } else {
        &[b"FUNCTION", b"LOAD", b"REPLACE", code]
    };
    applier.queue_command(Command::new(0, args))
}

/// The beginnings of the AUX fields that describe only the server which wrote the RDB, or that the reader reports with their key.
const SERVER_AUX_PREFIXES: [&str; 11] = [
    "redis-",
    "valkey-",
    "dstore-",
    "ctime",
    "used-mem",
    "repl-",
    "aof-",
    "slot-",
    "cluster-",
    "mvcc-tstamp",
    "keydb-subexpire-",
];

/// Handles an AUX field of an RDB: loads a script, or warns of a slot migration or an unknown field.
fn handle_aux_field(
    name: Entry<'_>,
    value: Entry<'_>,
    options: &Options,
    applier: &mut TransactionApplier,
) -> anyhow::Result<()> {
    // Redis describes its migration as `id:from:to:import:state:slots`.
    let is_importing = |task: &str| task.contains(":import:") && !task.contains(":completed:");
    let has_foreign_keys = name.is(b"slot-import")
        || name.is(b"cluster-asm-task") && is_importing(&String::from_utf8_lossy(&value.text()));
    if name.is(b"lua") {
        // Before Redis 7, the commands that follow may call these scripts by their hashes.
        applier.queue_command(Command::new(0, &[b"SCRIPT", b"LOAD", &value.text()]))?;
    } else if has_foreign_keys && matches!(options.source, Source::File(_)) {
        applier.report().record_doubt(
            DoubtKind::Outdated,
            "slots were moving to this node when it saved the file. Their keys may be outdated or incomplete",
        );
    } else if !SERVER_AUX_PREFIXES.iter().any(|prefix| name.text().starts_with(prefix.as_bytes())) {
        let name = format_key_name(&name.text());
        applier.report().print_message(&format!("warning: the RDB has the unknown field {name}, which is not copied"));
    }
    Ok(())
}
