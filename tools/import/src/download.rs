//! [`Download`]: fetches values from the source with DUMP, and turns them into commands for the cluster. The values wait in a temporary
//! file, so they may have any size.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::RdbError;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::compare::FetchedValue;
use dstore_transfer::encoded::{EncodedValue, TYPE_BYTES, read_payload};
use dstore_transfer::links::{add_links, describing_command};

use crate::applier::TransactionApplier;
use crate::compare::KeyComparer;
use crate::deadlines::ExpiryPostponer;
use crate::value::{LargeValueSink, PendingRdbValue};

/// The values of some keys of the source.
pub(crate) struct Download {
    pub(crate) file: File,
    pub(crate) values: Vec<DownloadedValue>,
}

pub(crate) struct DownloadedValue {
    /// The key in the cluster.
    pub(crate) key: Key,
    pub(crate) fetched: FetchedValue,
    /// The command that must follow the value, if it fills other keys.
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
            value.add_links(sides, &file).with_context(|| format!("the key {}", value.key))?;
            values.push(value);
        }
        Ok(Download { file, values })
    }
}

impl DownloadedValue {
    /// If the type has links, replaces the value in the file by one [with its links](add_links).
    fn add_links(&mut self, sides: &mut KeyComparer, file: &File) -> anyhow::Result<()> {
        let span = &self.fetched.span;
        let (start, len) = (span.start, usize::try_from(span.end - span.start)?);
        let mut payload = vec![0; len.min(TYPE_BYTES)];
        file.read_exact_at(&mut payload, start)?;
        let Some(command) = describing_command(&payload) else { return Ok(()) };
        let Some(info) = sides.describe_source_key(command, &self.key)? else { return Ok(()) };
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
        mut file: &File,
        applier: &mut TransactionApplier,
        deadlines: &ExpiryPostponer,
        directory: &Path,
    ) -> anyhow::Result<Vec<Command>> {
        let DownloadedValue { key, fetched: FetchedValue { span, deadline_ms, .. }, reopening } = self;
        let (limit, mut has_begun) = (applier.string_bytes_max(), false);
        let convert = |EncodedValue { version, kind, reader, feed }: EncodedValue<'_, '_>| {
            has_begun = true;
            PendingRdbValue { key, deadline_ms: *deadline_ms, version, kind, deadlines, directory }
                .convert_to_write_commands(reader, feed, applier)
        };
        let converted = if span.is_empty() { Ok(None) } else { read_payload(&mut file, span, limit, convert) };
        let restore = match converted {
            Err(error)
                if !has_begun
                    && matches!(error.downcast_ref(), Some(RdbError::UnknownType { .. } | RdbError::TooLong(_))) =>
            {
                applier.refuse(key, &error.root_cause().to_string());
                return Ok(Vec::new());
            }
            converted => converted
                .with_context(|| format!("the key {key}"))?
                .unwrap_or_else(|| Some(key.build_command("DEL", &[]))),
        };
        Ok(restore.into_iter().chain(reopening.clone()).collect())
    }
}
