//! [`KeyReverter`]: reads keys in the cluster, and restores them with conditional writes, until the outcome (`KeyOutcome`) of each is
//! known.

use std::time::Instant;

use anyhow::ensure;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_transfer::command::{Command, Key, parse_number};
use dstore_transfer::old_value::{ALWAYS_ACCEPTED_ARGUMENT_BYTES, BackedUpValue, STRING_BYTES_MAX};
use dstore_transfer::reply::{parse_array, parse_strings};

use super::{BackedUpKeyMetadata, BackupReader, KeyOutcome, TEMPORARY_KEY_PREFIX, UndoOptions};
use crate::compare::{KeyDigest, read_cluster_digests};
use crate::conditional::{self, ConditionalWriteOutcome};
use crate::connection::Connection;
use crate::preflight::cluster_time_ms;
use crate::staging::{RenameDestination, StagedWrite, refuse_if_oversized};
use crate::target::{RETRY_INTERVAL, RETRY_TIMEOUT, Target, is_permanent_error_reply};

/// A value above this size is written by several commands, so that it does not block other clients.
const RESTORE_PAYLOAD_BYTES_MAX: usize = 4 << 20;

/// Restores keys to their earlier state over one connection.
pub struct KeyReverter<'a> {
    cluster: Connection,
    past: &'a dyn BackupReader,
    rules: &'a UndoOptions,
    /// The longest argument that the cluster accepts; none if CONFIG GET does not return it.
    value_bytes_max: Option<usize>,
}

/// Tracks the undo of one key. The undo reads the key and writes it conditionally, and repeats this until the outcome is known.
struct KeyUndoTask {
    key: Key,
    old: Option<BackedUpKeyMetadata>,
    /// The key's version at the last read; 0 if it was missing.
    version: u64,
    /// Whether the key has changed in the cluster since the undo first read it.
    has_moved: bool,
    /// Whether the key already matched the state to restore when the undo last read it.
    is_same: bool,
    /// Set if the reply to the undo's write of this key was lost. Holds the outcome to report if a later read shows that the write was
    /// executed.
    unconfirmed: Option<KeyOutcome>,
    fate: Option<KeyOutcome>,
}

impl KeyUndoTask {
    fn has_expired(&self, now_ms: i64) -> bool {
        self.old.and_then(|old| old.deadline_ms).is_some_and(|ms| ms <= now_ms)
    }

    /// Returns the outcome to report if the undo should leave this key as it is, or `None` if the undo must write the key.
    fn outcome_without_write(&self, rules: &UndoOptions, now_ms: i64) -> Option<KeyOutcome> {
        let is_protected = self.old.is_some_and(|old| old.is_protected);
        if self.has_expired(now_ms) {
            Some(KeyOutcome::Expired)
        } else if self.is_same {
            Some(self.unconfirmed.clone().unwrap_or(KeyOutcome::Same))
        } else if self.has_moved || self.version >= rules.protected_version || is_protected {
            Some(KeyOutcome::Protected)
        } else {
            (self.version != 0 && self.old.is_some() && !rules.overwrites).then_some(KeyOutcome::Differs)
        }
    }

    fn record_write_outcome(&mut self, written: ConditionalWriteOutcome) {
        let fate = match (self.old, self.version) {
            (None, _) => KeyOutcome::Removed,
            (Some(_), 0) => KeyOutcome::Added,
            (Some(_), _) => KeyOutcome::Replaced,
        };
        match written {
            ConditionalWriteOutcome::Executed => self.fate = Some(fate),
            ConditionalWriteOutcome::Refused(why) => self.fate = Some(KeyOutcome::Failed(why)),
            ConditionalWriteOutcome::Unknown => self.unconfirmed = Some(fate),
            ConditionalWriteOutcome::NotExecuted => {}
        }
    }
}

impl<'a> KeyReverter<'a> {
    /// The number of names in a full page of [`KeyReverter::read_key_name_page`].
    pub const KEY_NAMES_PER_PAGE: usize = 512;

    /// Connects to the cluster, and reads its limit on the size of values.
    ///
    /// # Errors
    ///
    /// The cluster cannot be reached for minutes.
    pub fn new(target: &Target, past: &'a dyn BackupReader, rules: &'a UndoOptions) -> anyhow::Result<KeyReverter<'a>> {
        let mut cluster = Connection::to_cluster(target);
        let value_bytes_max = cluster.config_get("proto-max-bulk-len")?.and_then(|limit| parse_number(&limit));
        Ok(KeyReverter { cluster, past, rules, value_bytes_max })
    }

    /// Restores `keys` to their state in the backup, as far as the `UndoOptions` allow, and deletes those that the backup lacks. Calls
    /// `report` for each key whose outcome is known, even if this method then fails.
    ///
    /// # Errors
    ///
    /// The cluster is full, denies a read, or cannot be reached for minutes; or the undo is stopped.
    pub fn revert_keys(
        &mut self,
        database: u64,
        keys: Vec<(Bytes, Option<BackedUpKeyMetadata>)>,
        report: &mut dyn FnMut(&[u8], KeyOutcome),
    ) -> anyhow::Result<()> {
        let task = |(name, old)| KeyUndoTask {
            key: Key { database, name },
            old,
            version: 0,
            has_moved: false,
            is_same: false,
            unconfirmed: None,
            fate: None,
        };
        let (mut tasks, mut failed_at) = (Vec::from_iter(keys.into_iter().map(task)), None::<Instant>);
        while !tasks.is_empty() {
            self.rules.check_interrupt()?;
            if let Some(since) = failed_at {
                ensure!(since.elapsed() < RETRY_TIMEOUT, "the cluster does not take the key {}", tasks[0].key);
                std::thread::sleep(RETRY_INTERVAL);
            }
            let result = self
                .compare_keys(database, &mut tasks, failed_at.is_none())
                .and_then(|()| self.write_pending_keys(&mut tasks));
            tasks.retain_mut(|task| task.fate.take().map(|fate| report(&task.key.name, fate)).is_none());
            result?;
            failed_at = failed_at.or(Some(Instant::now()));
        }
        Ok(())
    }

    fn payload_bytes_max(&self) -> usize {
        RESTORE_PAYLOAD_BYTES_MAX.min(self.value_bytes_max.unwrap_or(ALWAYS_ACCEPTED_ARGUMENT_BYTES) / 2)
    }

    /// Compares the keys in the cluster with their earlier state, and sets the outcome of each key that needs no write. Compares versions
    /// first, and values only where the versions differ.
    fn compare_keys(&mut self, database: u64, tasks: &mut [KeyUndoTask], is_first: bool) -> anyhow::Result<()> {
        let names = Vec::from_iter(tasks.iter().map(|task| &task.key.name));
        let (versions, mut now_ms) = self.cluster.run_with_retries(database, |client| {
            Ok((conditional::read_key_versions(client, &names)?, cluster_time_ms(client)?))
        })?;
        let (mut compared, mut asked) = (Vec::new(), Vec::new());
        for (task, version) in tasks.iter_mut().zip(versions) {
            task.has_moved |= !is_first && task.version != version;
            task.version = version;
            task.is_same = task.old.map_or(Some(0), |old| old.version) == Some(version);
            if let Some(old) = task.old.filter(|_| version != 0 && !task.is_same && !task.has_expired(now_ms)) {
                let value = BackedUpValue { past: self.past, key: &task.key, old };
                asked.push((
                    task.key.name.clone(),
                    !value.supports_paged_reads() || !value.is_large(RESTORE_PAYLOAD_BYTES_MAX),
                ));
                compared.push((KeyDigest::new(value.digest(now_ms)?, old.deadline_ms), task));
            }
        }
        if !asked.is_empty() {
            let current =
                read_cluster_digests(&mut self.cluster, database, &asked, (now_ms, |ms| ms), STRING_BYTES_MAX)?;
            now_ms = self.cluster.run_with_retries(database, cluster_time_ms)?;
            for ((old, task), current) in compared.into_iter().zip(current) {
                task.is_same = old.describe_difference(&current, now_ms, 0).is_none();
            }
        }
        for task in tasks {
            task.fate = task.outcome_without_write(self.rules, now_ms);
        }
        Ok(())
    }

    fn write_pending_keys(&mut self, tasks: &mut [KeyUndoTask]) -> anyhow::Result<()> {
        let (mut additions, mut changes) = (Vec::new(), Vec::new());
        for task in tasks.iter_mut().filter(|task| task.fate.is_none()) {
            if let Some(command) = self.prepare_key_revert(task)? {
                if task.version == 0 { &mut additions } else { &mut changes }.push((task, command));
            }
        }
        let (tasks, commands): (Vec<_>, Vec<_>) = additions.into_iter().unzip();
        for (task, written) in tasks.into_iter().zip(conditional::create_keys_if_absent(&mut self.cluster, &commands)?)
        {
            // `NotExecuted`: a client created the key first. Leave the key alone, even if it is deleted again.
            task.has_moved |= written == ConditionalWriteOutcome::NotExecuted;
            task.record_write_outcome(written);
        }
        let (tasks, commands): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
        let seen = Vec::from_iter(tasks.iter().map(|task| task.version));
        for (task, written) in
            tasks.into_iter().zip(conditional::write_if_versions_match(&mut self.cluster, &commands, &seen)?)
        {
            task.record_write_outcome(written);
        }
        Ok(())
    }

    /// Returns the single command that restores a key, so that the caller can send it together with others. Returns `None` in a dry run, or
    /// if the value has expired or exceeds the cluster's size limit. Also returns `None` for a large value, which this method writes itself
    /// in chunks.
    fn prepare_key_revert(&mut self, task: &mut KeyUndoTask) -> anyhow::Result<Option<Command>> {
        let limit = self.value_bytes_max.unwrap_or(STRING_BYTES_MAX);
        let written = match task.old.map(|old| BackedUpValue { past: self.past, key: &task.key, old }) {
            _ if self.rules.is_dry => Some(ConditionalWriteOutcome::Executed),
            None => return Ok(Some(task.key.build_command("DEL", &[]))),
            Some(value) if value.is_large(self.payload_bytes_max()) => {
                let rules = self.rules;
                let to = RenameDestination { key: &task.key, deadline_ms: value.old.deadline_ms, seen: task.version };
                StagedWrite::new(&mut self.cluster, &format!("{TEMPORARY_KEY_PREFIX}{}:", rules.id), to, &|| {
                    rules.check_interrupt()
                })
                .write_temp_key_and_rename(
                    |temporary, sink| value.emit_create_commands(temporary, &rules.directory, sink),
                    limit,
                )?
            }
            Some(value) => match value.dump_payload()? {
                Some(payload) => {
                    let mut command =
                        task.key.build_command("RESTORE", &[value.old.deadline_ms.unwrap_or(0).to_string().as_bytes()]);
                    command.args.extend([payload, "ABSTTL".into()]);
                    command.args.extend((task.version != 0).then(|| "REPLACE".into()));
                    let Some(refusal) = refuse_if_oversized(&command, limit) else { return Ok(Some(command)) };
                    Some(refusal)
                }
                None => None,
            },
        };
        match written {
            Some(written) => task.record_write_outcome(written),
            None => task.fate = Some(KeyOutcome::Expired),
        }
        Ok(None)
    }

    /// Returns up to `KEY_NAMES_PER_PAGE` key names of a database, from `start` (inclusive) to `end` (exclusive). An empty `end` means no upper
    /// bound.
    ///
    /// # Errors
    ///
    /// The cluster denies KV.RANGE, or cannot be reached for minutes.
    pub fn read_key_name_page(&mut self, database: u64, start: &[u8], end: &[u8]) -> anyhow::Result<Vec<Bytes>> {
        let limit = Self::KEY_NAMES_PER_PAGE.to_string();
        self.cluster.run_with_retries(database, |client| {
            parse_strings(&client.call(&[b"KV.RANGE", start, end, b"LIMIT", limit.as_bytes(), b"KEYSONLY"])?)
        })
    }

    /// Deletes the temporary keys of all runs of this undo.
    ///
    /// # Errors
    ///
    /// The cluster cannot be reached for minutes.
    pub fn remove_temporary_keys(&mut self, database: u64) -> anyhow::Result<()> {
        let [start, end] = [':', ';'].map(|last| format!("{TEMPORARY_KEY_PREFIX}{}{last}", self.rules.id));
        loop {
            let names = match self.read_key_name_page(database, start.as_bytes(), end.as_bytes()) {
                // A user who is denied access to the temporary keys cannot have created any.
                Err(error) if is_permanent_error_reply(error.root_cause().to_string().as_bytes()) => return Ok(()),
                Ok(names) if names.is_empty() => return Ok(()),
                names => names?,
            };
            self.cluster.run_with_retries(database, |client| client.call(&[&["DEL".into()], &names[..]].concat()))?;
        }
    }

    /// Runs `commands` to create a search index, alias or dictionary, unless the command `probe` shows that it already exists. If the
    /// definition is missing and `is_wanted` is false, creates nothing and returns `None`.
    ///
    /// # Errors
    ///
    /// The cluster is full, or cannot be reached for minutes.
    pub fn ensure_search_definition(
        &mut self,
        probe: &[Bytes],
        commands: &[Vec<Bytes>],
        is_wanted: bool,
    ) -> anyhow::Result<Option<KeyOutcome>> {
        let commands =
            Vec::from_iter(commands.iter().map(|args| Command { database: 0, args: args.clone(), change: None }));
        let (began, mut if_found) = (Instant::now(), KeyOutcome::Same);
        loop {
            let found = self.cluster.run_with_retries(0, |client| {
                client.queue_command(probe);
                match client.read_reply()? {
                    Reply::Error(text) if text.starts_with(b"NOPERM ") => {
                        Ok(Err(String::from_utf8_lossy(&text).into_owned()))
                    }
                    // Search commands share no "not found" error, so treat any other error as one.
                    Reply::Error(text) if !text.starts_with(b"NOQUORUM") && !text.starts_with(b"LOADING") => {
                        Ok(Ok(false))
                    }
                    reply => Ok(Ok(!parse_array(&reply)?.is_empty())),
                }
            })?;
            match found {
                Ok(true) => return Ok(Some(if_found)),
                Err(why) => return Ok(Some(if is_wanted { KeyOutcome::Failed(why) } else { KeyOutcome::Same })),
                Ok(false) if self.rules.is_dry || !is_wanted => return Ok(is_wanted.then_some(KeyOutcome::Added)),
                Ok(false) => {}
            }
            match conditional::run_watched_transaction(&mut self.cluster, (&[], &[]), &commands)? {
                Ok(replies) => {
                    let error =
                        replies.iter().find_map(|reply| if let Reply::Error(text) = reply { Some(text) } else { None });
                    return Ok(Some(error.map_or(KeyOutcome::Added, |text| {
                        KeyOutcome::Failed(String::from_utf8_lossy(text).into_owned())
                    })));
                }
                Err(ConditionalWriteOutcome::Refused(why)) => return Ok(Some(KeyOutcome::Failed(why))),
                Err(_) => if_found = KeyOutcome::Added,
            }
            ensure!(began.elapsed() < RETRY_TIMEOUT, "the cluster does not take {}", commands[0]);
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
