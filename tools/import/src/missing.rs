//! `--existing prefer`: adds only the keys that the cluster lacks. The cluster's value wins, even one that a client writes during the
//! import.
//!
//! To guarantee this, each key is created by one atomic command that fails if the key exists. The source's later writes cannot be replayed,
//! because they could change a value that a client of the cluster wrote. This mode therefore copies only a snapshot.

use std::path::Path;

use anyhow::bail;
use bytes::Bytes;
use dstore_rdb::FileReader;
use dstore_resp_client::reply::parse_integer;
use dstore_resp_client::{Connection, Target, cluster_time_ms};
use dstore_transfer::command::{Command, Key, format_key_name};
use dstore_transfer::command_file::CommandFile;
use dstore_transfer::conditional::ConditionalWriteOutcome;
use dstore_transfer::pieces::CommandSink;
use dstore_transfer::staging::{RenameDestination, StagedWrite};

use crate::applier::TransactionApplier;
use crate::counts::SkipReason;
use crate::load::QUEUED_COMMAND_BYTES_MAX;
use crate::value::{LargeValueSink, PendingRdbValue, RdbFeeder};

/// The names of the temporary keys of an import begin with this.
pub const IMPORT_TEMPORARY_KEY_PREFIX: &str = "dstore:import:";
/// The maximum number of attempts to build a large value under a temporary key. A node failure or the eviction of that key forces a new
/// attempt.
const LARGE_KEY_COPY_ATTEMPTS_MAX: usize = 10;

pub(crate) const AOF_UNSUPPORTED_ERROR: &str = "--existing prefer cannot replay the commands of an append-only file, because they would change \
    the cluster's own keys. Start a Redis on the file, and import that server or its dump";

/// Buffers on disk the commands that build a large value, so that the import can replay them after a failed attempt. The source sends the
/// value only once.
struct SpooledValue<'a> {
    applier: &'a mut TransactionApplier,
    directory: &'a Path,
    commands: Option<CommandFile>,
}

impl LargeValueSink for SpooledValue<'_> {
    fn applier(&self) -> &TransactionApplier {
        self.applier
    }

    fn put(&mut self, command: Command) -> anyhow::Result<()> {
        let commands = self.commands.take().map_or_else(|| CommandFile::new(self.directory), Ok)?;
        Ok(self.commands.insert(commands).push(&command)?)
    }

    fn refuse(&mut self, key: &Key, why: &str) {
        self.commands = None;
        self.applier.refuse(key, why);
    }
}

/// Copies a value from an RDB file, unless the cluster already has its key. For a small value, returns a RESTORE command for the caller to
/// send. A large value is written right away, atomically.
pub(crate) fn copy_value_if_absent(
    value: &PendingRdbValue<'_>,
    reader: &mut FileReader,
    feed: &mut RdbFeeder<'_>,
    applier: &mut TransactionApplier,
    target: &Target,
) -> anyhow::Result<Option<Command>> {
    let bytes_max = QUEUED_COMMAND_BYTES_MAX.min(applier.value_bytes_max());
    let deadline_ms = value.deadline_ms.map(|ms| value.deadlines.key_deadline_to_write(ms));
    let mut recording = SpooledValue { applier, directory: value.directory, commands: None };
    // Leave out the expiry time for now: a large value is built under a temporary key with its own TTL.
    if let Some(restore) =
        (PendingRdbValue { deadline_ms: None, ..*value }).convert_to_write_commands(reader, feed, &mut recording)?
    {
        let mut add = value.key.build_command("RESTORE", &[deadline_ms.unwrap_or(0).to_string().as_bytes()]);
        add.args.extend([restore.args[3].clone(), Bytes::from("ABSTTL")]);
        if add.memory_bytes() <= bytes_max {
            return Ok(Some(add));
        }
        recording.put(restore)?;
    }
    if let Some(commands) = recording.commands {
        create_large_key_if_absent(
            RenameDestination { key: value.key, deadline_ms, seen: 0 },
            commands,
            applier,
            target,
        )?;
    }
    Ok(None)
}

/// Creates a key with these commands, unless the key exists in the cluster.
fn create_large_key_if_absent(
    to: RenameDestination<'_>,
    commands: CommandFile,
    applier: &mut TransactionApplier,
    target: &Target,
) -> anyhow::Result<()> {
    let (mut cluster, report) = (Connection::to_cluster(target), applier.report().clone());
    let check_interrupt = || report.check_interrupt();
    let pieces = |temporary: &Key, sink: &mut CommandSink<'_>| {
        for command in commands.clone().read() {
            let mut command = command?;
            command.args[1] = temporary.name.clone();
            sink(command)?;
        }
        Ok(())
    };
    let mut may_be_added = false;
    for _ in 0..LARGE_KEY_COPY_ATTEMPTS_MAX {
        if cluster.run_with_retries(to.key.database, |client| {
            parse_integer(&client.call(&to.key.build_command("EXISTS", &[]).args)?)
        })? > 0
        {
            report.record_kept_existing_key(to.key, may_be_added);
            return Ok(());
        }
        if let Some(deadline_ms) = to.deadline_ms
            && deadline_ms <= cluster.run_with_retries(to.key.database, cluster_time_ms)?
        {
            report.record_skipped_key(SkipReason::Expired);
            return Ok(());
        }
        let staging = StagedWrite::new(&mut cluster, IMPORT_TEMPORARY_KEY_PREFIX, to, &check_interrupt);
        match staging.write_temp_key_and_rename(pieces, applier.value_bytes_max())? {
            Some(ConditionalWriteOutcome::Executed) => return Ok(()),
            None => {
                report.record_skipped_key(SkipReason::Expired);
                return Ok(());
            }
            Some(ConditionalWriteOutcome::Refused(why)) => {
                applier.refuse(to.key, &why);
                return Ok(());
            }
            Some(ConditionalWriteOutcome::Unknown) => may_be_added = true,
            Some(ConditionalWriteOutcome::NotExecuted) => {}
        }
    }
    bail!("nodes have failed or evicted its pieces {LARGE_KEY_COPY_ATTEMPTS_MAX} times: run the import again")
}

/// Given the commands for one search definition, returns a single command that adds the definition without replacing an existing index or
/// alias. Returns `None` if the definition refers to an index that the cluster had before the import.
pub(crate) fn index_command_without_replace(
    mut commands: Vec<Command>,
    applier: &TransactionApplier,
) -> Option<Command> {
    let mut command = commands.pop()?;
    let is_alias = command.has_name_in(&["FT.ALIASUPDATE"]);
    if is_alias {
        command.args[0] = "FT.ALIASADD".into();
    }
    let index = command.args.get(1 + usize::from(is_alias))?;
    if command.has_name_in(&["FT.DICTADD"]) || !applier.report().is_preexisting_index(index) {
        return Some(command);
    }
    if command.has_name_in(&["FT.CREATE"]) {
        applier.report().print_message(&format!("kept: the cluster's search index {}", format_key_name(index)));
    }
    None
}
