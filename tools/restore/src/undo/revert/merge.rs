//! [`KeyMerger`]: adds the missing elements of an old value to a key that applications are using.

use std::ops::AddAssign;
use std::time::Instant;

use anyhow::{bail, ensure};
use dstore_resp::Reply;
use dstore_resp_client::{Connection, RETRY_INTERVAL, RETRY_TIMEOUT};
use dstore_storage::layout::head::Kind;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::conditional::{ConditionalWriteOutcome, run_watched_transaction};
use dstore_transfer::old_value::BackedUpKeyMetadata;
use dstore_transfer::pages::PageSource as _;
use dstore_transfer::staging::refuse_if_oversized;

use super::merge_commands::MergeCommands;
use super::{UndoOptions, UndoSource};

/// The size of each transaction of a merge. Other clients' commands run between two of them.
pub(super) const TRANSACTION_BYTES_MAX: usize = 256 << 10;

/// The beginnings of the errors that say that a key cannot be merged: it has another type, its ids overlap with the old ones, or the
/// cluster lacks KV.XMERGE.
const UNMERGEABLE_ERRORS: [&str; 3] = ["WRONGTYPE ", "ERR the ids of the streams overlap", "ERR unknown command"];

/// Whether old values of this type can be merged into newer ones.
///
/// A list cannot: its elements have no identity, and only the application knows at which end the older ones belong.
pub(crate) fn is_mergeable(kind: Kind) -> bool {
    match kind {
        Kind::Hash | Kind::Set | Kind::SortedSet | Kind::Stream | Kind::TimeSeries => true,
        Kind::String | Kind::List | Kind::Json | Kind::Suggestions | Kind::VectorSet | Kind::Array => false,
        Kind::BloomFilter | Kind::CuckooFilter | Kind::CountMin | Kind::TopK | Kind::TDigest => false,
    }
}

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
    queued: Vec<Command>,
    queued_bytes: usize,
    counts: MergeCounts,
    failure: Option<MergeFailure>,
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
            queued: Vec::new(),
            queued_bytes: 0,
            counts: MergeCounts::default(),
            failure: None,
        }
    }

    /// Merges the key. `value_bytes_max` is the longest argument that the cluster accepts.
    pub(super) fn run(mut self, value_bytes_max: usize) -> anyhow::Result<Result<MergeCounts, MergeFailure>> {
        let (mut commands, kind) = (MergeCommands::new(self.source, self.key), self.old.kind);
        let is_written_in_place = !self.yields_to_deletion;
        let is_new = self.creates_key || is_written_in_place || self.source.later_changes(self.key)?.is_replaced;
        let mut is_check = kind == Kind::Stream;
        let sink = &mut |command: Command| {
            if let Some(refusal) = refuse_if_oversized(&command, value_bytes_max) {
                return self.give_up_if_refused(refusal);
            }
            self.queue(command)?;
            if std::mem::take(&mut is_check) { self.flush() } else { Ok(()) }
        };
        let emitted = match kind {
            Kind::Stream => commands.emit_stream(sink),
            Kind::TimeSeries => commands.emit_series(is_new, sink),
            _ => commands.emit_members(sink),
        };
        let sent = emitted.and_then(|()| self.flush());
        match self.failure {
            Some(failure) => Ok(Err(failure)),
            None => sent.map(|()| Ok(MergeCounts { withheld: commands.withheld, ..self.counts })),
        }
    }

    fn give_up(&mut self, failure: MergeFailure) -> anyhow::Result<()> {
        self.failure = Some(failure);
        bail!("the merge is given up")
    }

    fn give_up_if_refused(&mut self, outcome: ConditionalWriteOutcome) -> anyhow::Result<()> {
        let ConditionalWriteOutcome::Refused(why) = outcome else { return Ok(()) };
        let is_unmergeable = UNMERGEABLE_ERRORS.iter().any(|start| why.starts_with(start));
        self.give_up(if is_unmergeable { MergeFailure::Unmergeable(why) } else { MergeFailure::Refused(why) })
    }

    fn queue(&mut self, command: Command) -> anyhow::Result<()> {
        if self.queued_bytes + command.memory_bytes() > TRANSACTION_BYTES_MAX {
            self.flush()?;
        }
        self.queued_bytes += command.memory_bytes();
        self.queued.push(command);
        Ok(())
    }

    /// Sends the queued commands as one transaction, and again until the cluster confirms it.
    fn flush(&mut self) -> anyhow::Result<()> {
        if self.queued.is_empty() {
            return Ok(());
        }
        let mut commands = vec![self.key.build_command("EXISTS", &[])];
        commands.append(&mut self.queued);
        self.queued_bytes = 0;
        let counted = commands.len();
        if std::mem::take(&mut self.creates_key) {
            commands.extend(self.deadline_command());
        }
        let began = Instant::now();
        loop {
            self.rules.check_interrupt()?;
            if self.yields_to_deletion && self.source.later_changes(self.key)?.is_deleted {
                return self.give_up(MergeFailure::Deleted);
            }
            let outcome = match run_watched_transaction(self.cluster, (&[], &[]), &commands)? {
                Ok(replies) => match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
                    None => return self.take_replies(&replies[..counted.min(replies.len())]),
                    error => ConditionalWriteOutcome::from_reply(error)?,
                },
                Err(outcome) => outcome,
            };
            self.give_up_if_refused(outcome)?;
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
