//! [`Download`]: fetches values from the source with DUMP, and turns them into commands for the cluster. The values wait in a temporary
//! file, so they may have any size.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use dstore_rdb::{Event, FileReader, Kind, RdbError, TimeSeriesValue};
use dstore_transfer::command::{Command, Key};
use dstore_transfer::compare::{FetchedValue, rdb_version_for_type};

use crate::applier::TransactionApplier;
use crate::compare::KeyComparer;
use crate::deadlines::ExpiryPostponer;
use crate::series_links::add_links;
use crate::snapshot::READ_CHUNK_BYTES;
use crate::value::{LargeValueSink, PendingRdbValue, RdbFeeder};

/// The beginning of a payload that tells its type, with the id of a module.
const MODULE_TYPE_BYTES: usize = 10;

/// The values of some keys of the source.
pub(crate) struct Download {
    pub(crate) file: File,
    pub(crate) values: Vec<DownloadedValue>,
}

pub(crate) struct DownloadedValue {
    /// The key in the cluster.
    pub(crate) key: Key,
    pub(crate) fetched: FetchedValue,
    /// The command that must follow the value, if it is a time series with rules.
    reopening: Option<Command>,
}

impl Download {
    pub(crate) fn new(
        sides: &mut KeyComparer,
        database: u64,
        names: &[Bytes],
        directory: &Path,
    ) -> anyhow::Result<Download> {
        let file =
            tempfile::tempfile_in(directory).with_context(|| format!("cannot write to {}", directory.display()))?;
        let mut values = Vec::new();
        for (name, fetched) in names.iter().zip(sides.download_source_values(database, names, &file)?) {
            let mut value = DownloadedValue { key: Key { database, name: name.clone() }, fetched, reopening: None };
            value.link_series(sides, &file).with_context(|| format!("the key {}", value.key))?;
            values.push(value);
        }
        Ok(Download { file, values })
    }
}

impl DownloadedValue {
    /// If the value is a time series, replaces it in the file by one [with its links](add_links).
    fn link_series(&mut self, sides: &mut KeyComparer, file: &File) -> anyhow::Result<()> {
        let span = &self.fetched.span;
        let (start, len) = (span.start, usize::try_from(span.end - span.start)?);
        let mut payload = vec![0; len.min(MODULE_TYPE_BYTES)];
        file.read_exact_at(&mut payload, start)?;
        if !TimeSeriesValue::is_value(&payload) {
            return Ok(());
        }
        let Some(info) = sides.describe_source_series(&self.key)? else { return Ok(()) };
        payload.resize(len, 0);
        file.read_exact_at(&mut payload, start)?;
        let ((payload, reopening), end) = (add_links(&self.key, &payload, &info)?, file.metadata()?.len());
        file.write_all_at(&payload, end)?;
        (self.fetched.span, self.reopening) = (end..end + payload.len() as u64, reopening);
        Ok(())
    }

    /// Gives the key this value in the cluster. The pieces of a large value are queued in `applier`. Returns the remaining commands: usually
    /// one RESTORE, or a DEL if the source lacks the key.
    pub(crate) fn write(
        &self,
        file: &File,
        applier: &mut TransactionApplier,
        deadlines: &ExpiryPostponer,
        directory: &Path,
    ) -> anyhow::Result<Vec<Command>> {
        let DownloadedValue { key, fetched: FetchedValue { span, deadline_ms, .. }, reopening } = self;
        let limit = applier.string_bytes_max();
        let kind = if span.is_empty() {
            Ok(None)
        } else {
            self.decode(file, limit, |_, reader, feed| find_kind(reader, feed))
        };
        let restore = match kind {
            Err(error) if matches!(error.downcast_ref(), Some(RdbError::UnknownType { .. } | RdbError::TooLong(_))) => {
                applier.refuse(key, &error.root_cause().to_string());
                return Ok(Vec::new());
            }
            kind => match kind? {
                None => Some(key.build_command("DEL", &[])),
                Some(kind) => self.decode(file, limit, |version, reader, feed| {
                    PendingRdbValue { key, deadline_ms: *deadline_ms, version, kind, deadlines, directory }
                        .convert_to_write_commands(reader, feed, applier)
                })?,
            },
        };
        Ok(restore.into_iter().chain(reopening.clone()).collect())
    }

    /// Calls `read` with the payload's RDB version, a reader at its start, and the function that feeds the reader.
    fn decode<T>(
        &self,
        file: &File,
        string_bytes_max: usize,
        read: impl FnOnce(u16, &mut FileReader, &mut RdbFeeder<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut span = self.fetched.span.clone();
        let mut next = |bytes_max: usize| {
            ensure!(!span.is_empty(), "its value is cut off");
            let mut chunk = vec![0; (span.end - span.start).min(bytes_max as u64) as usize];
            file.read_exact_at(&mut chunk, span.start)?;
            span.start += chunk.len() as u64;
            Ok(chunk)
        };
        let type_number = next(1)?;
        let version = rdb_version_for_type(type_number[0]);
        let mut reader = FileReader::of_value(version, &type_number, string_bytes_max)?;
        *reader.value_bytes() = type_number;
        read(version, &mut reader, &mut |reader| next(READ_CHUNK_BYTES).map(|chunk| reader.feed(&chunk)))
            .with_context(|| format!("the key {}", self.key))
    }
}

/// Reads a value up to its first element, which tells its type. None if it is empty.
fn find_kind(reader: &mut FileReader, feed: &mut RdbFeeder<'_>) -> anyhow::Result<Option<Kind>> {
    loop {
        match reader.next()? {
            None => feed(reader)?,
            Some(Event::Element(element)) => return Ok(Some(element.kind())),
            Some(_) => return Ok(None),
        }
        reader.value_bytes().clear();
    }
}
