//! [`Merge`]: the commands that add the elements of an old value to a key, as far as the key lacks them.
//!
//! The cluster checks each element as it adds it. So the commands overwrite nothing, need no WATCH, and can be repeated.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use dstore_rdb::{Element, ElementId, ScoreText};
use dstore_storage::layout::head::Kind;

use crate::ValueType;
use crate::command::{Command, Key};
use crate::old_value::BackupReader;
use crate::pieces::{COMMAND_ARGS_MAX, COMMAND_BYTES_MAX, CommandSink};

/// The beginnings of the errors that say that a key cannot be merged: it has another type, its ids overlap with the old ones, or the
/// cluster lacks KV.XMERGE.
const UNMERGEABLE_ERRORS: [&str; 3] = ["WRONGTYPE ", "ERR the ids of the streams overlap", "ERR unknown command"];

/// What the second number counts, if the reply to a command of a merge has two. The first one counts the added elements.
pub const MADE_PENDING_LABEL: &str =
    "Unread stream entries that are now pending, because their group is past them (XAUTOCLAIM gets them)";

/// The old values of an undo, and what the archive shows of their keys since the target time.
pub trait UndoSource: BackupReader {
    /// The undo's target time, in milliseconds since the Unix epoch.
    fn cutoff_ms(&self) -> u64;

    /// The time that commands on the old values take for the present.
    fn now_ms(&self) -> u64;

    /// What has happened to a key since the target time.
    ///
    /// # Errors
    ///
    /// The data cannot be read.
    fn later_changes(&self, key: &Key) -> anyhow::Result<LaterChanges>;

    /// Whether an application has removed the element with this encoded id from a key after the mistake, so that it must not come back.
    ///
    /// # Errors
    ///
    /// The data cannot be read.
    fn was_removed(&self, key: &Key, element: &[u8]) -> anyhow::Result<bool>;
}

/// What the archive shows of one key since the undo's target time.
#[derive(Clone, Copy, Debug, Default)]
pub struct LaterChanges {
    /// Whether the old value was deleted or replaced as a whole.
    pub is_replaced: bool,
    /// Whether the key was deleted so late that the undo must keep that deletion.
    pub is_deleted: bool,
    /// Whether [`UndoSource::was_removed`] is true for any of its elements.
    pub has_removals: bool,
}

/// Whether the cluster's refusal of a command of a merge says that the key cannot take the old elements.
pub fn is_unmergeable_error(refusal: &str) -> bool {
    UNMERGEABLE_ERRORS.iter().any(|start| refusal.starts_with(start))
}

/// The merge of one key.
pub struct Merge<'a> {
    /// Has the old value.
    pub source: &'a dyn UndoSource,
    /// The key, in the backup and in the cluster.
    pub key: &'a Key,
    /// Whether the key is missing, or was created after its old value had gone.
    pub is_new: bool,
    /// The number of old elements that were left out so far, because applications have removed them since.
    pub withheld: u64,
}

impl Merge<'_> {
    /// Emits the commands for an old value of this type.
    pub fn emit(&mut self, kind: Kind, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        ValueType::of(kind).merge.context("its type cannot be merged")?(self, sink)
    }

    pub(crate) fn was_removed(&self, element: ElementId<'_>) -> anyhow::Result<bool> {
        self.source.was_removed(self.key, &element.to_bytes())
    }

    /// Whether an old element is to come back. Counts those that are not.
    pub(crate) fn admit(&mut self, element: ElementId<'_>) -> anyhow::Result<bool> {
        let is_removed = self.was_removed(element)?;
        self.withheld += u64::from(is_removed);
        Ok(!is_removed)
    }
}

/// Emits the commands for a hash, set or sorted set.
pub(crate) fn emit_members(merge: &mut Merge<'_>, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    let (source, key) = (merge.source, merge.key);
    let (mut open, mut open_bytes) = (None::<Command>, 0);
    source.each_element(key.database, &key.name, &mut |element| {
        let (Element::Member(name) | Element::Scored { member: name, .. } | Element::Field { name, .. }) = element
        else {
            bail!("it has no members")
        };
        let name = name.text();
        if !merge.admit(ElementId::Member(&name))? {
            return Ok(());
        }
        let command = match element {
            Element::Field { value, deadline_ms, .. } => {
                return sink(field_command(key, &name, &value.text(), deadline_ms));
            }
            Element::Scored { score, .. } => {
                let command = open.get_or_insert_with(|| key.build_command("ZADD", &[b"NX"]));
                command.args.push(Bytes::copy_from_slice(&ScoreText::new(score)));
                command
            }
            _ => open.get_or_insert_with(|| key.build_command("SADD", &[])),
        };
        command.args.push(Bytes::copy_from_slice(&name));
        open_bytes += name.len();
        if command.args.len() < COMMAND_ARGS_MAX && open_bytes < COMMAND_BYTES_MAX {
            return Ok(());
        }
        open_bytes = 0;
        open.take().map_or(Ok(()), &mut *sink)
    })?;
    open.map_or(Ok(()), sink)
}

/// The command that adds a field to a hash that lacks it.
fn field_command(key: &Key, name: &[u8], value: &[u8], deadline_ms: Option<u64>) -> Command {
    match deadline_ms {
        Some(ms) => {
            key.build_command("HSETEX", &[b"FNX", b"PXAT", ms.to_string().as_bytes(), b"FIELDS", b"1", name, value])
        }
        None => key.build_command("HSETNX", &[name, value]),
    }
}
