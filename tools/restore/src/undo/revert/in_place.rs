//! [`InPlaceWrite`]: restores a value that is too large to be built under a temporary name and renamed. Clients see it grow.
//!
//! A *progress key* exists while the value is incomplete, so a later run of the undo finishes it. The types that can be merged are merged
//! again from the start. Other commands must run exactly once: each transaction also stores its number in the progress key, under WATCH.

use std::hash::{DefaultHasher, Hasher as _};
use std::time::Instant;

use anyhow::{bail, ensure};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_number, parse_string};
use dstore_resp_client::{Connection, RETRY_INTERVAL, RETRY_TIMEOUT, is_permanent_error};
use dstore_transfer::command::{Command, Key};
use dstore_transfer::conditional::{ConditionalWriteOutcome, read_key_versions, run_watched_transaction};
use dstore_transfer::merge::UndoSource;
use dstore_transfer::old_value::BackedUpValue;
use dstore_transfer::pages::PageSource as _;
use dstore_transfer::pieces::CommandSink;
use dstore_transfer::staging::{GivenUp, send_in_transactions};

use super::merge::{KeyMerger, MergeFailure};
use super::{TEMPORARY_KEY_PREFIX, UndoOptions};

/// A progress key expires this many seconds after its last change, if no run finishes its value.
const PROGRESS_KEY_TTL_S: &[u8] = b"2592000";

/// The name is outside the span that [`KeyReverter::remove_temporary_keys`](super::KeyReverter::remove_temporary_keys) clears.
fn progress_key(key: &Key, rules: &UndoOptions) -> Key {
    let mut hasher = DefaultHasher::new();
    hasher.write(&key.name);
    Key { database: key.database, name: format!("{TEMPORARY_KEY_PREFIX}{}.{:016x}", rules.id, hasher.finish()).into() }
}

/// Whether this undo has begun to write `key` in place, and has not finished it.
pub(super) fn is_unfinished(cluster: &mut Connection, key: &Key, rules: &UndoOptions) -> anyhow::Result<bool> {
    match cluster.call(&progress_key(key, rules).build_command("EXISTS", &[])) {
        // A user who may not read the progress key cannot have created it.
        Err(error) if is_permanent_error(&error) => Ok(false),
        reply => Ok(reply? == Reply::Integer(1)),
    }
}

/// One attempt to write a value directly under its own name.
pub(super) struct InPlaceWrite<'a> {
    cluster: &'a mut Connection,
    source: &'a dyn UndoSource,
    rules: &'a UndoOptions,
    value: &'a BackedUpValue<'a>,
    progress: Key,
    /// The number of transactions that are known to be executed.
    executed: u64,
}

impl<'a> InPlaceWrite<'a> {
    pub(super) fn new(
        cluster: &'a mut Connection,
        (source, rules): (&'a dyn UndoSource, &'a UndoOptions),
        value: &'a BackedUpValue<'a>,
    ) -> InPlaceWrite<'a> {
        let progress = progress_key(value.key, rules);
        InPlaceWrite { cluster, source, rules, value, progress, executed: 0 }
    }

    fn store_progress(&self, executed: u64) -> Command {
        self.progress.build_command("SET", &[executed.to_string().as_bytes(), b"EX", PROGRESS_KEY_TTL_S])
    }

    /// Deletes the key if it still has the version `seen`, and creates the progress key.
    pub(super) fn begin(&mut self, seen: u64) -> anyhow::Result<ConditionalWriteOutcome> {
        let commands = [self.value.key.build_command("DEL", &[]), self.store_progress(0)];
        match run_watched_transaction(self.cluster, (&[&self.value.key.name], &[seen]), &commands)? {
            Ok(replies) => ConditionalWriteOutcome::from_reply(replies.last()),
            Err(outcome) => Ok(outcome),
        }
    }

    /// Writes what is missing of the value, sets its deadline, and deletes the progress key.
    pub(super) fn finish(mut self, value_bytes_max: usize) -> anyhow::Result<ConditionalWriteOutcome> {
        let BackedUpValue { key, old, .. } = *self.value;
        let refusal = if self.value.value_type().is_mergeable() {
            let mut merger = KeyMerger::new(self.cluster, (self.source, self.rules), key, old);
            // The archive may show the deletion by `begin`.
            merger.yields_to_deletion = false;
            match merger.run(value_bytes_max)? {
                Ok(_) | Err(MergeFailure::Deleted) => None,
                Err(MergeFailure::Refused(why)) => Some(why),
                Err(MergeFailure::Unmergeable(why)) => self.remove_progress_key().map(|()| Some(why))?,
            }
        } else {
            match self.send_create_commands(value_bytes_max).map_err(anyhow::Error::downcast::<GivenUp>) {
                Ok(()) => None,
                Err(given_up) => match given_up?.0 {
                    ConditionalWriteOutcome::Refused(why) => Some(why),
                    outcome => return Ok(outcome),
                },
            }
        };
        if let Some(why) = refusal {
            return Ok(ConditionalWriteOutcome::Refused(format!("it is not complete: {why}")));
        }
        if let Some(ms) = old.deadline_ms {
            self.cluster.call(&key.build_command("PEXPIREAT", &[ms.to_string().as_bytes(), b"NX"]))?;
        }
        self.remove_progress_key()?;
        Ok(ConditionalWriteOutcome::Executed)
    }

    fn remove_progress_key(&mut self) -> anyhow::Result<()> {
        self.cluster.call(&self.progress.build_command("DEL", &[])).map(drop)
    }

    fn send_create_commands(&mut self, value_bytes_max: usize) -> anyhow::Result<()> {
        let (value, rules, mut count) = (self.value, self.rules, 0);
        let pieces = |sink: &mut CommandSink<'_>| {
            // An application may have written to the key since `begin`.
            let sink = &mut |command: Command| if command.has_name_in(&["DEL"]) { Ok(()) } else { sink(command) };
            value.emit_create_commands(value.key, &rules.directory, sink)
        };
        send_in_transactions(pieces, value_bytes_max, |commands| {
            count += 1;
            self.send_once(count - 1, commands)
        })
    }

    /// Executes the transaction with this number, counted from 0, unless that has happened before.
    fn send_once(&mut self, number: u64, mut commands: Vec<Command>) -> anyhow::Result<()> {
        commands.push(self.store_progress(number + 1));
        let (key, progress, began) = (self.value.key, self.progress.clone(), Instant::now());
        let is_guarded = !self.value.value_type().has_independent_pieces;
        let names = [&progress.name, &key.name];
        let watched = 1 + usize::from(is_guarded);
        while self.executed <= number {
            self.rules.check_interrupt()?;
            ensure!(began.elapsed() < RETRY_TIMEOUT, "the cluster does not take the key {key}");
            let (versions, stored) = self.cluster.run_with_retries(key.database, |client| {
                Ok((read_key_versions(client, &names)?, client.call(&progress.build_command("GET", &[]).args)?))
            })?;
            // A transaction writes the progress key last, which therefore has the higher version.
            let is_ours = (number == 0 || versions[1] != 0) && (!is_guarded || versions[1] < versions[0]);
            match parse_string(&stored).ok().and_then(|stored| parse_number::<u64>(&stored)) {
                Some(executed) if executed > number => {
                    self.executed = executed;
                    break;
                }
                Some(executed) if executed == number && is_ours => {}
                _ => return self.give_up_for_good("a client has changed or deleted it meanwhile"),
            }
            let outcome =
                match run_watched_transaction(self.cluster, (&names[..watched], &versions[..watched]), &commands)? {
                    Ok(replies) => match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
                        Some(Reply::Error(why)) => return self.give_up_for_good(&String::from_utf8_lossy(why)),
                        _ => ConditionalWriteOutcome::Executed,
                    },
                    Err(outcome) => outcome,
                };
            match outcome {
                ConditionalWriteOutcome::Executed => self.executed = number + 1,
                ConditionalWriteOutcome::Refused(_) => bail!(GivenUp(outcome)),
                ConditionalWriteOutcome::NotExecuted | ConditionalWriteOutcome::Unknown => {
                    std::thread::sleep(RETRY_INTERVAL)
                }
            }
        }
        Ok(())
    }

    /// Gives up, and keeps later runs from continuing: the key no longer has what the executed transactions were to write.
    fn give_up_for_good(&mut self, why: &str) -> anyhow::Result<()> {
        self.remove_progress_key()?;
        bail!(GivenUp(ConditionalWriteOutcome::Refused(why.to_owned())))
    }
}
