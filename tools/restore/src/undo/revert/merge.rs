//! [`KeyMerger`]: adds the missing elements of an old value to a key that applications are using.

use std::ops::AddAssign;
use std::time::Instant;

use anyhow::{bail, ensure};
use dstore_resp::Reply;
use dstore_resp_client::{Connection, RETRY_INTERVAL, RETRY_TIMEOUT};
use dstore_transfer::ValueType;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::conditional::{ConditionalWriteOutcome, run_watched_transaction};
use dstore_transfer::merge::{Merge, UndoSource, is_unmergeable_error};
use dstore_transfer::old_value::BackedUpKeyMetadata;
use dstore_transfer::pages::PageSource as _;
use dstore_transfer::staging::{GivenUp, send_in_transactions};

use super::UndoOptions;

/// What merging has done to the elements of one or more keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MergeCounts {
    /// The members, fields, samples, entries, groups, consumers and pending entries that were added.
    pub(crate) added: u64,
    /// Those that were left out, because applications have removed them since.
    pub(crate) withheld: u64,
    /// The unread entries that became pending, because their group is already past them.
    pub(crate) made_pending: u64,
    /// The keys that have a deadline, although their old values had none. A merge does not undo a wrong EXPIRE.
    pub(crate) new_deadlines: u64,
    /// The time series that have another retention or duplicate policy than before.
    pub(crate) new_options: u64,
}

impl AddAssign for MergeCounts {
    fn add_assign(&mut self, other: MergeCounts) {
        self.added += other.added;
        self.withheld += other.withheld;
        self.made_pending += other.made_pending;
        self.new_deadlines += other.new_deadlines;
        self.new_options += other.new_options;
    }
}

/// Why a merge has ended early.
pub(super) enum MergeFailure {
    /// The key cannot take the old elements. The text is the cluster's error.
    Unmergeable(String),
    /// An application has deleted the key meanwhile.
    Deleted,
    Refused(String),
}

/// One merge of one key.
pub(super) struct KeyMerger<'a> {
    cluster: &'a mut Connection,
    source: &'a dyn UndoSource,
    rules: &'a UndoOptions,
    key: &'a Key,
    old: BackedUpKeyMetadata,
    /// Whether the merge ends if the archive shows a deletion of the key.
    pub(super) yields_to_deletion: bool,
    /// Whether the key is expected to be missing. The transaction that creates it then sets its deadline, so no interruption loses that.
    pub(super) creates_key: bool,
    counts: MergeCounts,
}

impl<'a> KeyMerger<'a> {
    pub(super) fn new(
        cluster: &'a mut Connection,
        (source, rules): (&'a dyn UndoSource, &'a UndoOptions),
        key: &'a Key,
        old: BackedUpKeyMetadata,
    ) -> KeyMerger<'a> {
        KeyMerger {
            cluster,
            source,
            rules,
            key,
            old,
            yields_to_deletion: true,
            creates_key: false,
            counts: MergeCounts::default(),
        }
    }

    /// Merges the key. `value_bytes_max` is the longest argument that the cluster accepts.
    pub(super) fn run(mut self, value_bytes_max: usize) -> anyhow::Result<Result<MergeCounts, MergeFailure>> {
        let (source, key, kind) = (self.source, self.key, self.old.kind);
        let is_written_in_place = !self.yields_to_deletion;
        let is_new = self.creates_key || is_written_in_place || source.later_changes(key)?.is_replaced;
        let mut merge = Merge { source, key, is_new, withheld: 0 };
        let mut has_check = ValueType::of(kind).merge_begins_with_check;
        let send = |mut commands: Vec<Command>| {
            if std::mem::take(&mut has_check) && commands.len() > 1 {
                self.send(vec![commands.remove(0)])?;
            }
            self.send(commands)
        };
        let Err(error) = send_in_transactions(|sink| merge.emit(kind, sink), value_bytes_max, send) else {
            return Ok(Ok(MergeCounts { withheld: merge.withheld, ..self.counts }));
        };
        Ok(Err(match error.downcast::<GivenUp>()?.0 {
            ConditionalWriteOutcome::Refused(why) if is_unmergeable_error(&why) => MergeFailure::Unmergeable(why),
            ConditionalWriteOutcome::Refused(why) => MergeFailure::Refused(why),
            // `send` repeats a transaction after any other outcome, unless the key is deleted.
            _ => MergeFailure::Deleted,
        }))
    }

    /// Sends commands as one transaction, and again until the cluster confirms it.
    fn send(&mut self, mut commands: Vec<Command>) -> anyhow::Result<()> {
        if commands.is_empty() {
            return Ok(());
        }
        commands.insert(0, self.key.build_command("EXISTS", &[]));
        let counted = commands.len();
        if std::mem::take(&mut self.creates_key) {
            commands.extend(self.deadline_command());
        }
        let began = Instant::now();
        loop {
            self.rules.check_interrupt()?;
            if self.yields_to_deletion && self.source.later_changes(self.key)?.is_deleted {
                bail!(GivenUp(ConditionalWriteOutcome::NotExecuted));
            }
            let outcome = match run_watched_transaction(self.cluster, (&[], &[]), &commands)? {
                Ok(replies) => match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
                    None => return self.take_replies(&replies[..counted.min(replies.len())]),
                    error => ConditionalWriteOutcome::from_reply(error)?,
                },
                Err(outcome) => outcome,
            };
            ensure!(!matches!(outcome, ConditionalWriteOutcome::Refused(_)), GivenUp(outcome));
            ensure!(began.elapsed() < RETRY_TIMEOUT, "the cluster does not take the key {}", self.key);
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// The command that gives the key its old deadline, unless it has one.
    fn deadline_command(&self) -> Option<Command> {
        self.old.deadline_ms.map(|ms| self.key.build_command("PEXPIREAT", &[ms.to_string().as_bytes(), b"NX"]))
    }

    /// Counts what a transaction has added. If it has created the key, gives that its old deadline.
    fn take_replies(&mut self, replies: &[Reply]) -> anyhow::Result<()> {
        let count =
            |reply: Option<&Reply>| if let Some(Reply::Integer(count)) = reply { count.unsigned_abs() } else { 0 };
        for reply in replies.iter().skip(1) {
            let parts = if let Reply::Array(parts) = reply { &parts[..] } else { std::slice::from_ref(reply) };
            self.counts.added += count(parts.first());
            self.counts.made_pending += count(parts.get(1));
        }
        if let Some(command) = self.deadline_command().filter(|_| count(replies.first()) == 0) {
            self.cluster.call(&command)?;
        }
        Ok(())
    }
}
