//! [`StagedWrite`]: writes a value that is too large for one command. Clients must never see half of the value, so it is built under a
//! temporary key, which is then renamed atomically.
//!
//! The temporary key has a TTL, so it does not outlive a killed program for long. If the key vanishes between two writes, or a reply is
//! lost, the attempt is given up. The next attempt uses another name, so no late command can reach the new key.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use anyhow::bail;
use dstore_resp::{HASH_SLOTS, Reply, hash_slot};
use dstore_resp_client::Connection;

use crate::command::{Command, Key};
use crate::conditional::{ConditionalWriteOutcome, run_watched_transaction};
use crate::pieces::CommandSink;

/// A temporary key expires this many seconds after the last write to it.
const TEMPORARY_KEY_TTL_S: &[u8] = b"3600";
/// The maximum number of attempts to rename the temporary key. The rename is retried only if its outcome is unknown, as after a lost reply.
const RENAME_ATTEMPTS_MAX: usize = 10;
/// The maximum size of each transaction that writes part of a large value. A single command may exceed this size.
const TRANSACTION_BYTES_MAX: usize = 256 << 10;
/// Stands for every version of a key, also on a server that has no versions.
pub const ANY_VERSION: u64 = u64::MAX;

/// The key to which a large value is renamed after it has been built under a temporary name. Also holds the expiry time to set, and the
/// version that this key must have for the rename to happen.
#[derive(Clone, Copy)]
pub struct RenameDestination<'a> {
    /// The key that gets the value.
    pub key: &'a Key,
    /// Its expiry time, if it has one.
    pub deadline_ms: Option<i64>,
    /// The version that the destination key must still have, or [`ANY_VERSION`]; 0 if the key must not exist.
    pub seen: u64,
}

/// One attempt to build a large value under a temporary key, and to rename it atomically.
pub struct StagedWrite<'a> {
    cluster: &'a mut Connection,
    to: RenameDestination<'a>,
    check_interrupt: &'a dyn Fn() -> anyhow::Result<()>,
    temporary: Key,
    /// Whether the temporary key existed after the last transaction.
    exists: bool,
}

/// The error that ends an attempt to write a large value, with the outcome of the transaction that has failed.
#[derive(Debug, thiserror::Error)]
#[error("the attempt is given up")]
pub struct GivenUp(pub ConditionalWriteOutcome);

/// Passes the commands that `pieces` emits to `send`, as many at a time as one transaction should have. The last call may have none. Other
/// clients' commands run between two transactions. Fails with [`GivenUp`] if a command is [oversized](refuse_if_oversized).
pub fn send_in_transactions(
    pieces: impl FnOnce(&mut CommandSink<'_>) -> anyhow::Result<()>,
    value_bytes_max: usize,
    mut send: impl FnMut(Vec<Command>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (mut queued, mut queued_bytes) = (Vec::new(), 0);
    pieces(&mut |command| {
        if let Some(refusal) = refuse_if_oversized(&command, value_bytes_max) {
            bail!(GivenUp(refusal));
        } else if queued_bytes > 0 && queued_bytes + command.memory_bytes() > TRANSACTION_BYTES_MAX {
            queued_bytes = 0;
            send(std::mem::take(&mut queued))?;
        }
        queued_bytes += command.memory_bytes();
        queued.push(command);
        Ok(())
    })?;
    send(queued)
}

/// Returns a refusal if an argument of `command` is longer than `value_bytes_max`. Such a command must not be sent, because the node would
/// close the connection.
pub fn refuse_if_oversized(command: &Command, value_bytes_max: usize) -> Option<ConditionalWriteOutcome> {
    let is_too_long = command.args.iter().any(|arg| arg.len() > value_bytes_max);
    is_too_long.then(|| {
        ConditionalWriteOutcome::Refused("a part of it needs nodes with a larger --value-bytes-max".to_owned())
    })
}

/// A hash tag for the slot of a key, because some servers rename only within a slot. The key's name cannot serve, since it may contain `}`.
fn tag_for_slot_of(name: &[u8]) -> u32 {
    static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let (mut tags, mut missing, mut tag) = (vec![0; HASH_SLOTS.into()], HASH_SLOTS, 0_u32);
        while missing > 0 {
            tag += 1;
            let known = &mut tags[usize::from(hash_slot(tag.to_string().as_bytes()))];
            if *known == 0 {
                (*known, missing) = (tag, missing - 1);
            }
        }
        tags
    });
    TAGS[usize::from(hash_slot(name))]
}

impl<'a> StagedWrite<'a> {
    /// Chooses a temporary name that begins with `prefix`. Nothing is written yet.
    pub fn new(
        cluster: &'a mut Connection,
        prefix: &str,
        to: RenameDestination<'a>,
        check_interrupt: &'a dyn Fn() -> anyhow::Result<()>,
    ) -> StagedWrite<'a> {
        let name = format!(
            "{prefix}{:016x}{{{}}}",
            RandomState::new().hash_one(std::process::id()),
            tag_for_slot_of(&to.key.name)
        );
        let temporary = Key { database: to.key.database, name: name.into() };
        StagedWrite { cluster, to, check_interrupt, temporary, exists: false }
    }

    /// Builds the value under the temporary key with the commands that `pieces` emits, then renames that key to the destination. Returns
    /// `None` if the value ends up empty, for example because all its fields have expired.
    pub fn write_temp_key_and_rename(
        mut self,
        pieces: impl FnOnce(&Key, &mut CommandSink<'_>) -> anyhow::Result<()>,
        value_bytes_max: usize,
    ) -> anyhow::Result<Option<ConditionalWriteOutcome>> {
        let temporary = self.temporary.clone();
        let built = send_in_transactions(|sink| pieces(&temporary, sink), value_bytes_max, |queued| self.send(queued));
        let written = match built {
            Ok(()) if self.exists => self.rename_to_destination().map(Some),
            Ok(()) => Ok(None),
            Err(error) => error.downcast().map(|GivenUp(why)| match why {
                ConditionalWriteOutcome::Refused(_) => Some(why),
                _ => Some(ConditionalWriteOutcome::NotExecuted),
            }),
        };
        if !matches!(written, Ok(Some(ConditionalWriteOutcome::Executed))) {
            // Best effort: the user may lack permission for the temporary key. If the key stays, it expires.
            let _ = self
                .cluster
                .run_with_retries(temporary.database, |client| client.call(&temporary.build_command("DEL", &[]).args));
        }
        written
    }

    fn send(&mut self, mut commands: Vec<Command>) -> anyhow::Result<()> {
        (self.check_interrupt)()?;
        commands.insert(0, self.temporary.build_command("EXISTS", &[]));
        commands.push(self.temporary.build_command("EXPIRE", &[TEMPORARY_KEY_TTL_S]));
        let replies = run_watched_transaction(self.cluster, (&[], &[]), &commands)?.map_err(GivenUp)?;
        if replies.first() != Some(&Reply::Integer(self.exists.into())) {
            bail!(GivenUp(ConditionalWriteOutcome::NotExecuted));
        } else if let error @ Some(_) = replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
            bail!(GivenUp(ConditionalWriteOutcome::from_reply(error)?));
        }
        self.exists = replies.last() == Some(&Reply::Integer(1));
        Ok(())
    }

    fn rename_to_destination(&mut self) -> anyhow::Result<ConditionalWriteOutcome> {
        let (temporary, name, seen) = (&self.temporary, &self.to.key.name, self.to.seen);
        let deadline = match self.to.deadline_ms {
            Some(ms) => temporary.build_command("PEXPIREAT", &[ms.to_string().as_bytes()]),
            None => temporary.build_command("PERSIST", &[]),
        };
        let (rename, watched) = match seen {
            0 => ("RENAMENX", 0),
            ANY_VERSION => ("RENAME", 0),
            _ => ("RENAME", 1),
        };
        let commands = [deadline, temporary.build_command(rename, &[name]), temporary.build_command("DEL", &[])];
        // Retry only the rename, which is much faster than a rebuild. It cannot succeed twice, since it removes the temporary key.
        for attempt in 0..RENAME_ATTEMPTS_MAX {
            let replies = run_watched_transaction(self.cluster, (&[name][..watched], &[seen][..watched]), &commands)?;
            match replies.map_or_else(Ok, |replies| ConditionalWriteOutcome::from_reply(replies.get(1)))? {
                ConditionalWriteOutcome::Unknown => {}
                ConditionalWriteOutcome::NotExecuted | ConditionalWriteOutcome::Refused(_) if attempt > 0 => break,
                written => return Ok(written),
            }
        }
        Ok(ConditionalWriteOutcome::Unknown)
    }
}
