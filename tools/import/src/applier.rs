//! [`TransactionApplier`]: replays each write of the source Redis server exactly once in the target cluster.
//!
//! When a connection is lost, the outcome of its last commands is unknown. So each transaction also writes the import's progress to
//! [`CHECKPOINT_KEY`], and WATCHes that key. After any failure, the key tells which transactions were executed. If a retry races with its
//! delayed original, only one commits, because a commit changes the watched key.
//!
//! The key holds the import's progress and the number of its last transaction. Each run starts numbering at a random value, so that it does
//! not mistake another import's checkpoint for its own:
//!
//! ```text
//! <progress> #<transaction number>
//! [<selection>] <progress> #<transaction number>     with --db or --match
//! ```

use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_number, parse_string, unexpected_reply_error};
use dstore_resp_client::{
    Client, Connection, ErrorReply, FIRST_CONNECT_TIMEOUT, RETRY_INTERVAL, RETRY_TIMEOUT, Target,
    is_permanent_error_reply,
};
use dstore_transfer::command::{Command, Key};
use dstore_transfer::scan::{KeyspaceScan, delete_selected_keys};
use dstore_transfer::selection::Selection;

use crate::databases::KnownTargetDatabases;
use crate::definitions::{is_no_op_error, is_search_definition};
use crate::options::{ExistingDataPolicy, Options};
use crate::overwrites::OverwriteDetector;
use crate::presence::RunningImportMarker;
use crate::report::ImportReport;
use crate::shared::SharedDefinitions;

/// The key in database 0 that stores the import's progress. The key is deleted when the import ends.
pub const CHECKPOINT_KEY: &str = "dstore:import";

const CHECKPOINT_CONFLICT_ERROR: &str = "another import writes to the same cluster, or somebody has deleted the key dstore:import. Keys of either \
    import may be missing or overwritten: run one import at a time, and begin anew";
/// The progress marker that the import stores in `CHECKPOINT_KEY` during the load of an RDB snapshot or a file. An import that is
/// interrupted at this stage cannot be resumed.
const CHECKPOINT_STATE_LOADING: &str = "loading";
/// The progress marker in `CHECKPOINT_KEY` for an import that only adds missing keys (`--existing prefer`). Such an import cannot be
/// resumed, but it never leaves a key half written.
const CHECKPOINT_STATE_ADDING_KEYS: &str = "adding";
/// The applier sends its queued commands as one transaction once they reach this size. The limit keeps a transaction from blocking other
/// clients for long.
pub(crate) const TRANSACTION_TARGET_BYTES: usize = 512 << 10;
/// The lowest default of the nodes' `value_bytes_max`.
const DEFAULT_VALUE_BYTES_MAX: usize = 64 << 20;

/// Writes the source's commands to the target cluster in transactions, in order and exactly once. Commands that the cluster refuses go into
/// the import's report.
pub(crate) struct TransactionApplier {
    target: Target,
    report: ImportReport,
    client: Client,
    /// A second connection to the target cluster, used for reads so that they cannot disturb the main connection's WATCH on
    /// `CHECKPOINT_KEY`.
    reader: Connection,
    presence: RunningImportMarker,
    /// The sequence number of the last transaction sent. Each transaction writes its number to `CHECKPOINT_KEY`, so that the import can
    /// tell whether it ran. Numbering starts at a random value, to differ from that of other imports.
    count: u64,
    /// The value of [`CHECKPOINT_KEY`] after this import's last transaction. The import WATCHes that key, so its next transaction fails if
    /// the value has changed.
    mark: Option<String>,
    selection: Selection,
    /// The selection as `CHECKPOINT_KEY` shows it. Empty if all keys are selected.
    selection_label: String,
    /// Set if only some keys are selected.
    shared: Option<SharedDefinitions>,
    databases: KnownTargetDatabases,
    value_bytes_max: usize,
    keeps_keys: bool,
    /// Whether this import or an earlier one may have left a value half written. If so, a failed import leaves the checkpoint key in the
    /// cluster, as a sign that the data is incomplete.
    has_partial_key: bool,
    /// Whether this import was the last to write the checkpoint key.
    owns_checkpoint_key: bool,
    /// Whether another import has written to `CHECKPOINT_KEY` in the same cluster. If so, this import sends no more transactions.
    is_overtaken: bool,
    /// Commands that wait for [`TransactionApplier::flush`], and their size.
    queued: Vec<Command>,
    queued_bytes: usize,
}

/// The result of a transaction. Errors come with the position of their command.
enum TransactionOutcome {
    /// The transaction was executed; some commands may have failed.
    Executed(Vec<(usize, String)>),
    /// The cluster rejected the listed commands while queuing them, and so executed nothing.
    Invalid(Vec<(usize, String)>),
    /// Nothing was executed: the transaction is refused as a whole, for example for its size.
    Refused(String),
}

impl TransactionApplier {
    /// Connects, and reads the checkpoint of an earlier import, if there is one.
    pub(crate) fn new(target: &Target, report: &ImportReport) -> anyhow::Result<TransactionApplier> {
        let mut client = target.connect_within(FIRST_CONNECT_TIMEOUT)?;
        // Make sure that the target is DSTORE, since the import may delete all its keys.
        if !client.call_text(&["INFO", "server"])?.contains("dstore_version:") {
            bail!("{} is no node of dstore: give the cluster's nodes with --connect", target.addresses.join(","));
        }
        let presence = RunningImportMarker::announce(target);
        presence.check_no_other_import(&mut client)?;
        let mut reader = Connection::to_cluster(target);
        let limit = reader.config_get("proto-max-bulk-len")?;
        let mark = watch_checkpoint_key(&mut client)?;
        Ok(TransactionApplier {
            target: target.clone(),
            report: report.clone(),
            selection: Selection::default(),
            selection_label: mark.as_deref().map_or("", |mark| split_mark(mark).0).to_owned(),
            shared: None,
            mark,
            client,
            reader,
            presence,
            count: RandomState::new().hash_one(std::process::id()),
            databases: KnownTargetDatabases::default(),
            value_bytes_max: limit.and_then(|limit| parse_number(&limit)).unwrap_or(DEFAULT_VALUE_BYTES_MAX),
            keeps_keys: false,
            has_partial_key: false,
            owns_checkpoint_key: false,
            is_overtaken: false,
            queued: Vec::new(),
            queued_bytes: 0,
        })
    }

    /// Limits the import to the selected keys. Fails if an interrupted import has selected others, whose deadlines may still be postponed.
    pub(crate) fn select(&mut self, selection: &Selection) -> anyhow::Result<()> {
        let label = if selection.is_everything() { String::new() } else { format!("[{selection}] ") };
        ensure!(
            self.mark.is_none() || label == self.selection_label,
            "an import of other keys {}was interrupted: finish it, or give it up with dstore import --restore-deadlines",
            self.selection_label
        );
        (self.selection, self.selection_label) = (selection.clone(), label);
        if !selection.is_everything() {
            self.shared = Some(SharedDefinitions::read(&mut self.reader, selection)?);
        }
        Ok(())
    }

    /// Whether this run of the import has changed the cluster.
    pub(crate) fn has_written(&self) -> bool {
        self.owns_checkpoint_key
    }

    pub(crate) fn selection(&self) -> &Selection {
        &self.selection
    }

    /// A scan of the cluster's keys that are this import's business.
    pub(crate) fn scan_of_selected_keys(&self) -> KeyspaceScan {
        KeyspaceScan::of_cluster(&self.selection.at_destination())
    }

    /// The connection for reads from the cluster.
    pub(crate) fn reader(&mut self) -> &mut Connection {
        &mut self.reader
    }

    /// Adds a database to the cluster if that lacks it.
    pub(crate) fn check_database_exists(&mut self, database: u64) -> anyhow::Result<()> {
        self.databases.check_database_exists(&self.target, database)
    }

    /// The cluster's search indexes that this import could replace.
    fn fetch_indexes_at_risk(&mut self) -> anyhow::Result<Vec<Bytes>> {
        if self.selection.takes_search() { self.reader.fetch_indexes_at_risk() } else { Ok(Vec::new()) }
    }

    pub(crate) fn report(&self) -> &ImportReport {
        &self.report
    }

    /// The longest argument that the cluster accepts.
    pub(crate) fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// The maximum length of a string that the import accepts from a source. This limit bounds the import's memory use.
    pub(crate) fn string_bytes_max(&self) -> usize {
        self.value_bytes_max.max(DEFAULT_VALUE_BYTES_MAX)
    }

    /// Returns the import progress that is saved in `CHECKPOINT_KEY`, without the trailing transaction number. Returns `None` if no import
    /// has begun.
    pub(crate) fn checkpoint_state(&self) -> Option<&str> {
        split_mark(self.mark.as_deref()?).1.split(" #").next()
    }

    /// Whether the target cluster may have keys that did not come from the source. The import must not delete such keys.
    pub(crate) fn keeps_existing_keys(&self) -> bool {
        self.keeps_keys
    }

    /// Whether the import runs with `--existing prefer`, and so replaces nothing in the cluster.
    pub(crate) fn adds_only_missing_keys(&self) -> bool {
        self.checkpoint_state() == Some(CHECKPOINT_STATE_ADDING_KEYS)
    }

    /// Prepares to resume an interrupted import from its checkpoint.
    pub(crate) fn resume_import(&mut self, keeps_keys: bool) -> anyhow::Result<()> {
        self.keeps_keys = keeps_keys;
        if keeps_keys {
            self.report.print_message(
                "warning: a continued import still overwrites keys of the cluster, but cannot name them",
            );
        }
        let indexes = self.fetch_indexes_at_risk()?;
        self.report.set_preexisting_indexes(indexes);
        Ok(())
    }

    /// Begins a new import: applies the `--existing` policy to the cluster's data, and writes the first checkpoint.
    pub(crate) fn begin_import(&mut self, options: &Options) -> anyhow::Result<()> {
        let existing = options.existing;
        // Check again that no other import has begun, since the source may have taken minutes to prepare its RDB.
        self.check_checkpoint_unchanged()?;
        match existing {
            ExistingDataPolicy::Keep => {
                self.has_partial_key =
                    self.checkpoint_state().is_some_and(|state| state != CHECKPOINT_STATE_ADDING_KEYS);
                self.keeps_keys = self.cluster_has_keys(self.scan_of_selected_keys())?;
                if self.keeps_keys {
                    self.report.enable_overwrite_detection(OverwriteDetector::new(&options.directory)?);
                }
            }
            ExistingDataPolicy::Prefer => ensure!(
                self.checkpoint_state().is_none_or(|state| state == CHECKPOINT_STATE_ADDING_KEYS),
                "another import was interrupted, and its outdated or incomplete keys would win: finish it. To accept \
                 those keys as they are, run dstore import --restore-deadlines"
            ),
            ExistingDataPolicy::Delete => {
                self.client = self.target.connect()?;
                if self.selection.is_everything() {
                    self.client.call(&["FLUSHALL"])?;
                } else {
                    let databases = 0..self.reader.count_cluster_databases()?;
                    delete_selected_keys(&mut self.reader, databases, &self.selection.at_destination())?;
                    self.client.call(&["DEL", CHECKPOINT_KEY])?;
                }
                self.mark = None;
                ensure!(watch_checkpoint_key(&mut self.client)?.is_none(), CHECKPOINT_CONFLICT_ERROR);
            }
            ExistingDataPolicy::Refuse => ensure!(
                !self.cluster_has_keys(self.scan_of_selected_keys())?,
                "the cluster has keys already: choose what happens to them with --existing delete, keep or prefer"
            ),
        }
        let indexes = self.fetch_indexes_at_risk()?;
        ensure!(
            existing != ExistingDataPolicy::Refuse || indexes.is_empty(),
            "the cluster has search indexes already: choose what happens to them with --existing delete, keep or prefer"
        );
        self.report.set_preexisting_indexes(indexes);
        self.apply_in_transactions(
            Vec::new(),
            Some(if existing == ExistingDataPolicy::Prefer {
                CHECKPOINT_STATE_ADDING_KEYS
            } else {
                CHECKPOINT_STATE_LOADING
            }),
        )
    }

    /// Whether the cluster has no keys, selected or not.
    pub(crate) fn is_cluster_empty(&mut self) -> anyhow::Result<bool> {
        Ok(!self.cluster_has_keys(KeyspaceScan::of_cluster(&Selection::default()))?)
    }

    /// Whether a scan of the cluster finds any key other than the checkpoint key. That key does not count, because an import that was interrupted right
    /// after its start may have left it in an otherwise empty cluster.
    fn cluster_has_keys(&mut self, mut scan: KeyspaceScan) -> anyhow::Result<bool> {
        while let Some((database, names)) = scan.next_key_page(&mut self.reader)? {
            if names.iter().any(|name| database != 0 || name != CHECKPOINT_KEY) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails if another client has changed the checkpoint key. Transactions detect such a change through WATCH. Loading an RDB needs this
    /// explicit check, because it writes keys outside transactions.
    pub(crate) fn check_checkpoint_unchanged(&mut self) -> anyhow::Result<()> {
        let mark = self
            .reader
            .run_with_retries(0, |client| parse_checkpoint_reply(&client.call(&["GET", CHECKPOINT_KEY])?))?;
        // A missing checkpoint may have been evicted, rather than deleted by another import.
        if mark != self.mark && (mark.is_some() || !self.reader.has_eviction_enabled()?) {
            (self.owns_checkpoint_key, self.is_overtaken) = (false, true);
        }
        ensure!(!self.is_overtaken, CHECKPOINT_CONFLICT_ERROR);
        Ok(())
    }

    /// Queues a command for the next [`TransactionApplier::flush`]. Flushes immediately if the queue has reached `TRANSACTION_TARGET_BYTES`.
    pub(crate) fn queue_command(&mut self, command: Command) -> anyhow::Result<()> {
        self.queued_bytes += command.memory_bytes();
        self.queued.push(command);
        if self.queued_bytes >= TRANSACTION_TARGET_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        self.queued_bytes = 0;
        let commands = std::mem::take(&mut self.queued);
        if commands.is_empty() { Ok(()) } else { self.apply_in_transactions(commands, None) }
    }

    /// Executes `commands` in the target cluster, in one transaction, or in several if they are too large for one. If `state` is given, the
    /// last transaction saves it in `CHECKPOINT_KEY` as the import's progress.
    pub(crate) fn apply_in_transactions(&mut self, commands: Vec<Command>, state: Option<&str>) -> anyhow::Result<()> {
        self.apply_tolerating_errors(commands, state, &|_| false)
    }

    /// Executes `commands` in the target cluster, in one or more transactions. The last transaction saves `state` as the import's progress.
    /// The import's report omits the execution errors of commands for which `may_fail` returns true.
    pub(crate) fn apply_tolerating_errors(
        &mut self,
        mut commands: Vec<Command>,
        state: Option<&str>,
        may_fail: &dyn Fn(&Command) -> bool,
    ) -> anyhow::Result<()> {
        if let Some(shared) = &self.shared {
            commands.retain(|command| shared.allows(command, &self.report));
        }
        commands.iter().try_for_each(|command| self.check_database_exists(command.database))?;
        // Drop oversized commands here: a node would close the connection on receiving one.
        let limit = self.value_bytes_max;
        for command in commands.extract_if(.., |command| command.args.iter().any(|arg| arg.len() > limit)) {
            let why =
                format!("the cluster accepts values of {limit} bytes: start its nodes with a larger --value-bytes-max");
            self.report.record_refused_command(&command, &why);
        }
        let first_writes = self.report.probe_preexisting_keys(&commands, &mut self.reader)?;
        loop {
            let invalid = match self.execute_transaction(&commands, state)? {
                TransactionOutcome::Executed(errors) => {
                    for (at, command) in commands.iter().enumerate() {
                        if errors.binary_search_by_key(&at, |(failed, _)| *failed).is_err() {
                            self.report.record_overwritten_keys(command, &first_writes)?;
                        }
                    }
                    for (at, error) in errors.iter().filter(|(at, _)| !may_fail(&commands[*at])) {
                        if self.adds_only_missing_keys()
                            && error.starts_with("ERR Library")
                            && error.ends_with("already exists")
                        {
                            self.report.print_message(&format!("kept: {}", error.trim_start_matches("ERR ")));
                        } else if !is_no_op_error(&commands[*at], error) {
                            self.report.record_refused_command(&commands[*at], error);
                        }
                    }
                    return Ok(());
                }
                TransactionOutcome::Invalid(errors) => errors,
                TransactionOutcome::Refused(error) if commands.is_empty() => {
                    bail!("the cluster accepts no changes: {error}")
                }
                TransactionOutcome::Refused(error) if commands.len() == 1 => vec![(0, error)],
                TransactionOutcome::Refused(_) => {
                    let second_half = commands.split_off(commands.len() / 2);
                    self.apply_tolerating_errors(commands, None, may_fail)?;
                    return self.apply_tolerating_errors(second_half, state, may_fail);
                }
            };
            invalid.iter().for_each(|(at, error)| self.report.record_refused_command(&commands[*at], error));
            invalid.iter().rev().for_each(|(at, _)| drop(commands.remove(*at)));
        }
    }

    /// Executes `commands` as one transaction, and retries until the outcome is known. After a lost reply, the checkpoint key shows whether
    /// the transaction ran.
    fn execute_transaction(&mut self, commands: &[Command], state: Option<&str>) -> anyhow::Result<TransactionOutcome> {
        ensure!(!self.is_overtaken, CHECKPOINT_CONFLICT_ERROR);
        self.count = self.count.wrapping_add(1);
        let state = state.or(self.checkpoint_state()).unwrap_or(CHECKPOINT_STATE_LOADING);
        let next = format!("{}{state} #{}", self.selection_label, self.count);
        let mut failed_at = None;
        let mut result = try_checkpointed_transaction(&mut self.client, commands, &next);
        loop {
            match result {
                Ok((outcome, mark)) if mark.as_ref() == Some(&next) => {
                    (self.mark, self.owns_checkpoint_key) = (mark, true);
                    return Ok(outcome
                        .filter(|outcome| matches!(outcome, TransactionOutcome::Executed(_)))
                        .unwrap_or_else(|| {
                            if !commands.is_empty() {
                                self.report.record_lost_reply();
                            }
                            // The reply is lost, and verifying keys cannot tell if commands like FT.CREATE succeeded. Report them as
                            // refused.
                            for command in commands.iter().filter(|command| is_search_definition(command)) {
                                self.report.record_refused_command(command, "its reply was lost when a node failed");
                            }
                            TransactionOutcome::Executed(Vec::new())
                        }));
                }
                Ok((outcome, mark))
                    if mark != self.mark || matches!(outcome, Some(TransactionOutcome::Executed(_))) =>
                {
                    (self.owns_checkpoint_key, self.is_overtaken) = (false, true);
                    bail!(CHECKPOINT_CONFLICT_ERROR)
                }
                Ok((Some(outcome), _)) => return Ok(outcome),
                Ok((None, _)) => result = try_checkpointed_transaction(&mut self.client, commands, &next),
                Err(error) => {
                    if failed_at.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
                        return Err(error.context("the cluster accepts no changes"));
                    }
                    self.report.report_cluster_unavailable(&error);
                    std::thread::sleep(RETRY_INTERVAL);
                    self.client = self.target.connect()?;
                    self.presence = RunningImportMarker::announce(&self.target);
                    result = watch_checkpoint_key(&mut self.client).map(|mark| (None, mark));
                }
            }
        }
    }

    /// Runs `copy`, which may write `key` in several transactions. If `copy` fails, tries to delete the partly written key, and prints a
    /// warning if that is not possible. The command queue must be empty before the call.
    pub(crate) fn write_key_deleting_on_failure<T>(
        &mut self,
        key: &Key,
        copy: impl FnOnce(&mut TransactionApplier) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let count = self.count;
        let result = copy(self).and_then(|copied| self.flush().map(|()| copied));
        if result.is_ok() {
            return result;
        }
        self.queued.clear();
        if self.count != count {
            // If the cluster never confirmed the last transaction, a DEL would hang for minutes too, so skip it.
            let is_confirmed = self.mark.as_ref().is_some_and(|mark| mark.ends_with(&format!(" #{}", self.count)));
            if is_confirmed
                && matches!(self.execute_transaction(&[key.build_command("DEL", &[])], None), Ok(TransactionOutcome::Executed(errors)) if errors.is_empty())
            {
                self.report.print_message(&format!("deleted: {key}, of which only a part was loaded"));
            } else {
                self.has_partial_key = true;
                self.report.print_message(&format!("warning: the cluster may have only a part of {key}"));
            }
        }
        result
    }

    /// Tries to delete the checkpoint key after a failed import that cannot be resumed.
    pub(crate) fn abandon_import(mut self) {
        let is_own = |reply: Reply| parse_checkpoint_reply(&reply).is_ok_and(|mark| mark == self.mark);
        if self.owns_checkpoint_key
            && !self.has_partial_key
            && matches!(self.checkpoint_state(), Some(CHECKPOINT_STATE_LOADING | CHECKPOINT_STATE_ADDING_KEYS))
            && self.client.call(&["GET", CHECKPOINT_KEY]).is_ok_and(is_own)
        {
            let _ = self.client.call(&["DEL", CHECKPOINT_KEY]);
        }
    }

    /// Completes the import by deleting the checkpoint key. Fails if another import has changed that key.
    pub(crate) fn finish_import(mut self) -> anyhow::Result<()> {
        self.check_checkpoint_unchanged()?;
        let deleted = self.reader.run_with_retries(0, |client| client.call(&["DEL", CHECKPOINT_KEY]));
        deleted.map(drop).context("the copy is complete, but its mark could not be deleted")
    }
}

/// Makes one attempt at a MULTI transaction that runs `commands` and sets `CHECKPOINT_KEY` to `next`. Returns the outcome (`None` if WATCH
/// aborted the transaction), and the value of that key afterwards.
fn try_checkpointed_transaction(
    client: &mut Client,
    commands: &[Command],
    next: &str,
) -> anyhow::Result<(Option<TransactionOutcome>, Option<String>)> {
    const DISCARDED: &[u8] = b"EXECABORT Transaction discarded because of: ";
    // Each sent command's index in `commands`; `None` for a command that this function adds.
    let (mut positions, mut database) = (Vec::new(), 0);
    client.queue_command(&["MULTI"]);
    for (at, command) in commands.iter().enumerate() {
        if command.has_name_in(&["SWAPDB"]) {
            // Delete the checkpoint key first, or SWAPDB could strand it in another database.
            client.queue_command(&["SELECT", "0"]);
            client.queue_command(&["DEL", CHECKPOINT_KEY]);
            positions.extend([None, None]);
            database = 0;
        }
        if command.database != database {
            database = command.database;
            client.queue_command(&["SELECT", &database.to_string()]);
            positions.push(None);
        }
        client.queue_command(&command.args);
        positions.push(Some(at));
    }
    client.queue_command(&["SELECT", "0"]);
    client.queue_command(&["SET", CHECKPOINT_KEY, next]);
    positions.extend([None, None]);
    client.queue_command(&["EXEC"]);
    client.queue_command(&["WATCH", CHECKPOINT_KEY]);
    client.queue_command(&["GET", CHECKPOINT_KEY]);

    let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    parse_string(&client.read_reply()?)?;
    let (mut invalid, mut refusal) = (Vec::new(), None);
    for position in &positions {
        match (client.read_reply()?, position) {
            (Reply::Error(text), _) if !is_permanent_error_reply(&text) => bail!(ErrorReply::new(text)),
            (Reply::Error(text), Some(at)) if !text.starts_with(b"ERR the transaction is too large") => {
                invalid.push((*at, shown(&text)));
            }
            (Reply::Error(text), _) => refusal = Some(shown(&text)),
            _ => {}
        }
    }
    let outcome = match (client.read_reply()?, refusal) {
        (Reply::Array(replies), _) => {
            let errors = positions.iter().zip(&replies).filter_map(|pair| match pair {
                (Some(at), Reply::Error(text)) => Some((*at, shown(text))),
                _ => None,
            });
            Some(TransactionOutcome::Executed(errors.collect()))
        }
        (Reply::Null | Reply::NullArray, _) => None,
        (Reply::Error(_), Some(refusal)) => Some(TransactionOutcome::Refused(refusal)),
        (Reply::Error(_), _) if !invalid.is_empty() => Some(TransactionOutcome::Invalid(invalid)),
        (Reply::Error(text), _) if is_permanent_error_reply(text.strip_prefix(DISCARDED).unwrap_or(&text)) => {
            Some(TransactionOutcome::Refused(shown(&text)))
        }
        (other, _) => return Err(unexpected_reply_error(&other)),
    };
    Ok((outcome, read_watched_checkpoint(client)?))
}

/// Splits the value of the checkpoint key into the label of its selection and the rest.
fn split_mark(mark: &str) -> (&str, &str) {
    mark.split_at(mark.rfind("] ").map_or(0, |at| at + "] ".len()))
}

/// WATCHes and reads the checkpoint key.
fn watch_checkpoint_key(client: &mut Client) -> anyhow::Result<Option<String>> {
    client.queue_command(&["WATCH", CHECKPOINT_KEY]);
    client.queue_command(&["GET", CHECKPOINT_KEY]);
    read_watched_checkpoint(client)
}

/// Reads the replies to a pipelined WATCH and GET of the checkpoint key, and returns the key's value.
fn read_watched_checkpoint(client: &mut Client) -> anyhow::Result<Option<String>> {
    parse_string(&client.read_reply()?)?;
    parse_checkpoint_reply(&client.read_reply()?)
}

/// Parses the reply to a GET of the checkpoint key.
fn parse_checkpoint_reply(reply: &Reply) -> anyhow::Result<Option<String>> {
    match reply {
        Reply::Null => Ok(None),
        reply => Ok(Some(String::from_utf8_lossy(&parse_string(reply)?).into_owned())),
    }
}
