//! [`ScanCopier`]: gives keys, libraries and indexes in the cluster the state that they have in the source now.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp_client::{info_field, is_permanent_error};
use dstore_transfer::command::Command;
use dstore_transfer::key_set::{KEYS_PER_READ_BATCH, SpillingKeySet};
use dstore_transfer::pages::{CopyDestination, PageSource as _};

use crate::applier::TransactionApplier;
use crate::compare::{KeyComparer, KeyDifference};
use crate::deadlines::ExpiryPostponer;
use crate::download::{Download, DownloadedValue};
use crate::indexes::{apply_search_definitions, describe_indexes};
use crate::load::{ParallelKeyLoader, QUEUED_COMMAND_BYTES_MAX};
use crate::options::Options;
use crate::preflight::missing_function_load_commands;
use crate::progress::{DoubtKind, ImportOperator, ImportPhase, RdbLoadProgress};
use crate::value::LargeValueSink as _;

/// Further losses are reported each time that they are met.
const REMEMBERED_LOSSES_MAX: usize = 1000;

/// Copies from the source into the cluster. Its callers name databases as the cluster numbers them.
pub(super) struct ScanCopier<'a> {
    options: &'a Options,
    pub(super) sides: KeyComparer,
    pub(super) applier: &'a mut TransactionApplier,
    deadlines: &'a ExpiryPostponer,
    /// The libraries that the cluster lacked at the last look. If it still lacks one, it has refused it.
    loaded_libraries: Vec<Command>,
    /// The commands with which the indexes were last created.
    indexes: Vec<Vec<Bytes>>,
    reported_losses: BTreeSet<String>,
    /// The keys that this import has written. It deletes no others, because these may be another application's.
    /// Empty if existing keys are kept.
    written: SpillingKeySet,
}

impl<'a> ScanCopier<'a> {
    pub(super) fn new(
        options: &'a Options,
        mut sides: KeyComparer,
        applier: &'a mut TransactionApplier,
        deadlines: &'a ExpiryPostponer,
    ) -> anyhow::Result<ScanCopier<'a>> {
        sides.reads_pages = true;
        Ok(ScanCopier {
            options,
            sides,
            applier,
            deadlines,
            loaded_libraries: Vec::new(),
            indexes: Vec::new(),
            reported_losses: BTreeSet::new(),
            written: SpillingKeySet::new(&options.directory)?,
        })
    }

    /// Copies all selected keys, and returns their number.
    pub(super) fn load_all_keys(&mut self, operator: &mut dyn ImportOperator) -> anyhow::Result<u64> {
        let report = self.applier.report().clone();
        let mut loader = ParallelKeyLoader::new(&self.options.target, self.options.connections, &report)?;
        let queued_bytes_max = QUEUED_COMMAND_BYTES_MAX.min(self.applier.value_bytes_max());
        let (mut scan, mut progress) = (self.sides.scan_source()?, RdbLoadProgress::default());
        while let Some((database, names)) = self.sides.next_source_page(&mut scan)? {
            self.applier.check_checkpoint_unchanged()?;
            for names in names.chunks(KEYS_PER_READ_BATCH) {
                let Download { file, values } =
                    Download::new(&mut self.sides, database, names, &self.options.directory)?;
                for value in
                    values.iter().filter(|value| value.fetched.refusal.is_some() || !value.fetched.span.is_empty())
                {
                    if value.fetched.refusal.is_some() {
                        // This value has yet to be read from the source.
                        loader.send_queued()?;
                    }
                    let refusals = report.refused_command_count();
                    let mut commands = self.write_value(value, &file)?;
                    if matches!(&commands[..], [restore] if restore.has_name_in(&["RESTORE"]) && restore.memory_bytes() <= queued_bytes_max)
                    {
                        loader.queue_restore(commands.remove(0))?;
                    }
                    commands.into_iter().try_for_each(|command| self.applier.queue_command(command))?;
                    progress.keys += u64::from(report.refused_command_count() == refusals);
                    progress.bytes += value.fetched.span.end - value.fetched.span.start;
                }
                loader.send_queued()?;
                self.applier.flush()?;
                operator.show(&ImportPhase::Loading(progress));
            }
        }
        loader.finish()?;
        Ok(progress.keys)
    }

    /// Copies keys, and deletes those that the source lacks.
    pub(super) fn copy_keys(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let Download { file, values } = Download::new(&mut self.sides, database, names, &self.options.directory)?;
        self.applier.report().count_changed_keys(names.len());
        for value in &values {
            self.write_value(value, &file)?.into_iter().try_for_each(|command| self.applier.queue_command(command))?;
        }
        self.applier.flush()
    }

    /// Deletes those of the keys that only the cluster has which this import has written. Returns whether there were any.
    pub(super) fn delete_written_keys(&mut self, only_in_cluster: &SpillingKeySet) -> anyhow::Result<bool> {
        let mut has_deleted = false;
        for batch in only_in_cluster.intersection(&self.written)?.drain_batches()? {
            let (database, names) = batch?;
            let stale = self.compare(database, &names)?;
            stale.iter().for_each(|difference| self.applier.report().record_repaired_key(&difference.to_string()));
            has_deleted |= !stale.is_empty();
            self.copy_keys(database, &Vec::from_iter(stale.into_iter().map(|difference| difference.key.name)))?;
        }
        Ok(has_deleted)
    }

    /// See [`DownloadedValue::write`]. A value without a payload is read with ordinary commands.
    fn write_value(&mut self, value: &DownloadedValue, file: &std::fs::File) -> anyhow::Result<Vec<Command>> {
        if !self.applier.keeps_existing_keys() {
            self.written.insert(value.key.clone())?;
        }
        let (ScanCopier { sides, applier, deadlines, options, .. }, key) = (&mut *self, &value.key);
        if value.fetched.refusal.is_none() {
            return value.write(file, applier, deadlines, &options.directory);
        }
        applier.queue_command(key.build_command("DEL", &[]))?;
        let sink = &mut |command| applier.queue_command(command);
        match sides.read_source_pages(key, |pages| {
            pages.copy_value(CopyDestination { key, directory: &options.directory, sink })
        }) {
            Err(error) if is_permanent_error(&error) => {
                applier.refuse(
                    key,
                    &format!("the source has no DUMP for it, and it cannot be read: {}", error.root_cause()),
                );
                return Ok(vec![key.build_command("DEL", &[])]);
            }
            Err(error) => return Err(error.context(format!("the key {key}"))),
            Ok(Some(loss)) => self.report_loss(format!("{key}: {loss}")),
            Ok(None) => {}
        }
        let deadline_ms = value.fetched.deadline_ms.map(|ms| self.deadlines.key_deadline_to_write(ms).to_string());
        Ok(Vec::from_iter(deadline_ms.map(|ms| key.build_command("PEXPIREAT", &[ms.as_bytes()]))))
    }

    /// Compares keys, and copies those that differ. Returns whether it has copied any, and the differences that remain.
    pub(super) fn compare_and_copy(
        &mut self,
        database: u64,
        names: &[Bytes],
    ) -> anyhow::Result<(bool, Vec<KeyDifference>)> {
        let mut remaining = self.compare(database, names)?;
        let copied = Vec::from_iter(remaining.extract_if(.., |found| found.is_repairable).map(|found| found.key.name));
        self.copy_keys(database, &copied)?;
        remaining.extend(self.compare(database, &copied)?);
        Ok((!copied.is_empty(), remaining))
    }

    pub(super) fn compare(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<Vec<KeyDifference>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        self.applier.check_database_exists(database)?;
        Ok(self.sides.compare(database, names, false)?.differences)
    }

    fn report_loss(&mut self, loss: String) {
        if self.reported_losses.len() >= REMEMBERED_LOSSES_MAX || self.reported_losses.insert(loss.clone()) {
            self.applier.report().report_uncopied_data(&loss);
        }
    }

    /// Loads the function libraries that the cluster lacks.
    pub(super) fn copy_libraries(&mut self) -> anyhow::Result<()> {
        let (mut missing, mut has_unlisted) = (Vec::new(), false);
        for member in self.sides.source.members() {
            let source = &mut member.connection;
            has_unlisted |= source.fetch_libraries()?.is_none()
                && info_field(&source.info("memory")?, "number_of_libraries").is_some_and(|count| count != "0");
            for load in missing_function_load_commands(source, &mut self.sides.cluster)? {
                if !missing.contains(&load) {
                    missing.push(load);
                }
            }
        }
        if has_unlisted {
            self.report_loss("the function libraries: the source refuses FUNCTION LIST".to_owned());
        }
        for load in missing.iter().filter(|load| !self.loaded_libraries.contains(load)) {
            self.applier.queue_command(load.clone())?;
        }
        self.loaded_libraries = missing;
        self.applier.flush()
    }

    /// Creates the source's search indexes, unless they are as at the last call.
    pub(super) fn copy_indexes(&mut self) -> anyhow::Result<()> {
        let source = &mut self.sides.source.members()[0].connection;
        let has_search = !self.indexes.is_empty()
            || source.info("default")?.contains("module:name=search")
            || !source.fetch_search_index_names()?.is_empty();
        if !has_search || self.options.selection.destination(0).is_none() {
            return Ok(());
        }
        let described = describe_indexes(&mut |args| source.call_unchecked(&Command::new(0, args)))?;
        described.losses.into_iter().for_each(|loss| self.report_loss(loss));
        if described.commands == self.indexes {
            return Ok(());
        }
        self.applier.report().record_doubt(
            DoubtKind::Outdated,
            "search indexes are copied as FT.INFO shows them, without their aliases and without dictionaries, which no command lists",
        );
        let earlier = std::mem::replace(&mut self.indexes, described.commands.clone());
        let drops = earlier
            .iter()
            .filter(|args| args[0] == "FT.CREATE")
            .map(|args| vec!["FT.DROPINDEX".into(), args[1].clone()]);
        apply_search_definitions(drops.chain(described.commands).collect(), self.applier)
    }
}
