//! [`KeyReverter`]: reads keys in the cluster, and restores them with conditional writes, until the outcome (`KeyOutcome`) of each is
//! known.

use std::time::Instant;

use anyhow::ensure;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_number, parse_string, parse_strings};
use dstore_resp_client::{Connection, RETRY_INTERVAL, RETRY_TIMEOUT, Target, cluster_time_ms, is_permanent_error};
use dstore_storage::layout::Stamp;
use dstore_transfer::ValueType;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::compare::{KeyDigest, read_cluster_digests};
use dstore_transfer::conditional::{self, ConditionalWriteOutcome};
use dstore_transfer::links::{Backfills, backfill_rules, has_other_options};
use dstore_transfer::merge::UndoSource;
use dstore_transfer::old_value::{
    ALWAYS_ACCEPTED_ARGUMENT_BYTES, BackedUpKeyMetadata, BackedUpValue, STRING_BYTES_MAX,
};
use dstore_transfer::pages::PageSource as _;
use dstore_transfer::staging::{RenameDestination, StagedWrite, refuse_if_oversized};

use super::in_place::{InPlaceWrite, is_unfinished};
use super::merge::{KeyMerger, MergeCounts, MergeFailure};
use super::{KeyOutcome, MergeScope, TEMPORARY_KEY_PREFIX, UndoOptions};

/// A value above this size is written by several commands, so that it does not block other clients.
const RESTORE_PAYLOAD_BYTES_MAX: usize = 4 << 20;

/// Parts of the errors with which a node refuses to rename a value because of its size.
const TOO_LARGE_TO_RENAME_ERRORS: [&str; 3] =
    ["may not read so much", "too large for one log entry", "cannot keep in a temporary file"];

/// Receives the name of a key, its metadata if it existed at the target time, and its outcome.
type OutcomeSink<'a> = dyn FnMut(&Bytes, Option<BackedUpKeyMetadata>, KeyOutcome) + 'a;

/// Restores keys to their earlier state over one connection.
pub(crate) struct KeyReverter<'a> {
    cluster: Connection,
    past: &'a dyn UndoSource,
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
    /// Whether the key is to be merged, as of the last read.
    is_merged: bool,
    /// Whether the cluster has refused to merge the key.
    is_unmergeable: bool,
    /// Whether this undo has begun to write the key in place, perhaps in an earlier run.
    is_unfinished: bool,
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
        } else if self.is_unfinished {
            None
        } else if self.is_same {
            Some(self.unconfirmed.clone().unwrap_or(KeyOutcome::Same))
        } else if self.is_merged {
            None
        } else if self.has_moved || is_at_or_after(self.version, rules.protected_version) || is_protected {
            Some(KeyOutcome::Protected)
        } else {
            (self.version != 0 && self.old.is_some() && !rules.overwrites).then_some(KeyOutcome::Differs)
        }
    }

    fn record_write_outcome(&mut self, written: ConditionalWriteOutcome) {
        let fate = match (self.old, self.version) {
            (None, _) => KeyOutcome::Removed,
            (Some(_), version) if version == 0 || self.is_unfinished => KeyOutcome::Added,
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

/// Compares two versions by their times, whatever their eras. The time of the cluster may have been reset more or less often than that of
/// the backup.
fn is_at_or_after(version: u64, threshold: u64) -> bool {
    let time = |stamp: Stamp| (stamp.ms(), stamp.counter());
    time(Stamp::from_u64(version)) >= time(Stamp::from_u64(threshold))
}

/// Whether writing in place gets around this refusal of a staged write.
fn needs_write_in_place(value_type: &ValueType, refusal: &str) -> bool {
    let has_large_groups = value_type.has_groups && refusal.ends_with("--value-bytes-max");
    has_large_groups || TOO_LARGE_TO_RENAME_ERRORS.iter().any(|part| refusal.contains(part))
}

impl<'a> KeyReverter<'a> {
    /// The number of names in a full page of [`KeyReverter::read_key_name_page`].
    pub(crate) const KEY_NAMES_PER_PAGE: usize = 512;

    /// Connects to the cluster, and reads its limit on the size of values.
    ///
    /// # Errors
    ///
    /// The cluster cannot be reached for minutes.
    pub(crate) fn new(
        target: &Target,
        past: &'a dyn UndoSource,
        rules: &'a UndoOptions,
    ) -> anyhow::Result<KeyReverter<'a>> {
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
    pub(crate) fn revert_keys(
        &mut self,
        database: u64,
        keys: Vec<(Bytes, Option<BackedUpKeyMetadata>)>,
        report: &mut OutcomeSink<'_>,
    ) -> anyhow::Result<()> {
        let task = |(name, old)| KeyUndoTask {
            key: Key { database, name },
            old,
            version: 0,
            has_moved: false,
            is_same: false,
            is_merged: false,
            is_unmergeable: false,
            is_unfinished: false,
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
            tasks.retain_mut(|task| task.fate.take().map(|fate| report(&task.key.name, task.old, fate)).is_none());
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
            let Some(old) = task.old.filter(|_| !task.is_same && !task.has_expired(now_ms)) else { continue };
            let value = BackedUpValue { past: self.past, key: &task.key, old };
            let is_large = value.is_large(self.payload_bytes_max());
            task.is_unfinished = is_large && is_unfinished(&mut self.cluster, &task.key, self.rules)?;
            task.is_merged = !task.is_unmergeable && !task.is_unfinished && self.should_merge(&value, version)?;
            // Comparing a large key would cost as much as merging it.
            if version != 0 && !(is_large && (task.is_merged || task.is_unfinished)) {
                asked.push((
                    task.key.name.clone(),
                    !value.value_type().has_pages() || !value.is_large(RESTORE_PAYLOAD_BYTES_MAX),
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

    /// Whether a key that differs from its old value, and has this version now, is to be merged.
    fn should_merge(&self, value: &BackedUpValue<'_>, version: u64) -> anyhow::Result<bool> {
        let Some(scope) = self.rules.merges.filter(|_| value.value_type().is_mergeable()) else { return Ok(false) };
        let later = self.past.later_changes(value.key)?;
        // A missing key comes back whole, in one step, unless some of its elements must stay away.
        let is_wanted = if version == 0 { later.has_removals } else { scope == MergeScope::All || later.is_replaced };
        Ok(is_wanted && !later.is_deleted)
    }

    /// Merges a key. If the cluster cannot do that, the task stays open, and the key is then treated like one of any other type.
    fn merge_key(&mut self, task: &mut KeyUndoTask, old: BackedUpKeyMetadata) -> anyhow::Result<()> {
        let merged = if self.rules.is_dry {
            let kind = parse_string(&self.cluster.call(&task.key.build_command("TYPE", &[]))?)?;
            let fits = kind == old.kind.name() || kind == "none";
            if fits { Ok(MergeCounts::default()) } else { Err(MergeFailure::Unmergeable(String::new())) }
        } else {
            let mut merger = KeyMerger::new(&mut self.cluster, (self.past, self.rules), &task.key, old);
            merger.creates_key = task.version == 0;
            merger.run(self.value_bytes_max.unwrap_or(STRING_BYTES_MAX))?
        };
        match merged {
            Ok(mut counts) => {
                if old.deadline_ms.is_none() {
                    let deadline = self.cluster.call(&task.key.build_command("PEXPIRETIME", &[]))?;
                    counts.new_deadlines = matches!(deadline, Reply::Integer(0..)).into();
                }
                if ValueType::of(old.kind).has_links {
                    counts.new_options = has_other_options(&mut self.cluster, self.past, &task.key)?.into();
                }
                task.fate = Some(KeyOutcome::Merged(counts));
            }
            Err(MergeFailure::Unmergeable(_)) => task.is_unmergeable = true,
            Err(MergeFailure::Deleted) => task.fate = Some(KeyOutcome::Protected),
            Err(MergeFailure::Refused(why)) => task.fate = Some(KeyOutcome::Failed(why)),
        }
        Ok(())
    }

    /// Lets the old rules of these linked keys, which are of one database, write the buckets that they have missed. Call it once their
    /// destinations are back too.
    ///
    /// # Errors
    ///
    /// The cluster cannot be reached for minutes, or the undo is stopped.
    pub(crate) fn backfill_rules<'k>(&mut self, keys: &'k [Key]) -> anyhow::Result<Backfills<'k>> {
        self.rules.check_interrupt()?;
        backfill_rules(&mut self.cluster, self.past, keys)
    }

    fn write_pending_keys(&mut self, tasks: &mut [KeyUndoTask]) -> anyhow::Result<()> {
        let (mut additions, mut changes) = (Vec::new(), Vec::new());
        for task in tasks.iter_mut().filter(|task| task.fate.is_none()) {
            if let Some(old) = task.old.filter(|_| task.is_merged) {
                self.merge_key(task, old)?;
            } else if let Some(command) = self.prepare_key_revert(task)? {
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
            Some(value) if value.is_large(self.payload_bytes_max()) => self.write_large_value(&value, task)?,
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

    /// Builds a large value under a temporary name and renames it. If it is too large for that, writes it in place. Returns `None` if
    /// the value is empty by now.
    fn write_large_value(
        &mut self,
        value: &BackedUpValue<'_>,
        task: &KeyUndoTask,
    ) -> anyhow::Result<Option<ConditionalWriteOutcome>> {
        let (rules, limit) = (self.rules, self.value_bytes_max.unwrap_or(STRING_BYTES_MAX));
        if !task.is_unfinished {
            let to = RenameDestination { key: value.key, deadline_ms: value.old.deadline_ms, seen: task.version };
            let (prefix, check_interrupt) =
                (format!("{TEMPORARY_KEY_PREFIX}{}:", rules.id), || rules.check_interrupt());
            let written = StagedWrite::new(&mut self.cluster, &prefix, to, &check_interrupt)
                .write_temp_key_and_rename(
                    |temporary, sink| value.emit_create_commands(temporary, &rules.directory, sink),
                    limit,
                )?;
            if !matches!(&written, Some(ConditionalWriteOutcome::Refused(why)) if needs_write_in_place(value.value_type(), why))
            {
                return Ok(written);
            }
        }
        let mut write = InPlaceWrite::new(&mut self.cluster, (self.past, rules), value);
        // An unfinished value that is gone begins again.
        if !task.is_unfinished || task.version == 0 {
            match write.begin(task.version)? {
                ConditionalWriteOutcome::Executed => {}
                outcome => return Ok(Some(outcome)),
            }
        }
        write.finish(limit).map(Some)
    }

    /// Returns up to `KEY_NAMES_PER_PAGE` key names of a database, from `start` (inclusive) to `end` (exclusive). An empty `end` means no upper
    /// bound.
    ///
    /// # Errors
    ///
    /// The cluster denies KV.RANGE, or cannot be reached for minutes.
    pub(crate) fn read_key_name_page(&mut self, database: u64, start: &[u8], end: &[u8]) -> anyhow::Result<Vec<Bytes>> {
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
    pub(crate) fn remove_temporary_keys(&mut self, database: u64) -> anyhow::Result<()> {
        let [start, end] = [':', ';'].map(|last| format!("{TEMPORARY_KEY_PREFIX}{}{last}", self.rules.id));
        loop {
            let names = match self.read_key_name_page(database, start.as_bytes(), end.as_bytes()) {
                // A user who is denied access to the temporary keys cannot have created any.
                Err(error) if is_permanent_error(&error) => return Ok(()),
                Ok(names) if names.is_empty() => return Ok(()),
                names => names?,
            };
            self.cluster.run_with_retries(database, |client| client.call(&[&["DEL".into()], &names[..]].concat()))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_writes_are_told_from_older_ones_in_any_era() {
        let at = |era: u64, ms: u64| Stamp::first_of_era(era).unwrap().with_ms(1_800_000_000_000 + ms).as_u64();
        for (of_cluster, of_backup) in [(0, 0), (0, 1), (1, 0), (1, 2), (2, 2)] {
            let threshold = at(of_backup, 5) + 1;
            assert!(is_at_or_after(at(of_cluster, 6), threshold) && is_at_or_after(at(of_cluster, 5) + 1, threshold));
            assert!(!is_at_or_after(at(of_cluster, 5), threshold) && !is_at_or_after(0, threshold));
        }
    }
}
