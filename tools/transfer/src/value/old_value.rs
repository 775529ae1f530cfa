//! [`BackedUpValue`]: reads a value from a backup for `dstore undo`. It provides a digest for comparison with the live value, and a RESTORE
//! payload or commands for writing the value back.

use std::path::Path;

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::{Element, StreamExtras};
use dstore_resp::Reply;
use dstore_resp_client::reply::parse_optional_string;
use dstore_storage::layout::head;

use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::module_value::{self, ModuleValue};
use crate::pages::{CopyDestination, PageReader, PageSource};
use crate::pieces::{CommandBuilder, CommandSink};
use crate::types::ValueType;

/// Every node accepts command arguments up to this size, because its limit cannot be configured any lower.
pub const ALWAYS_ACCEPTED_ARGUMENT_BYTES: usize = 1 << 20;
/// An upper bound on the length of any string that a node stores.
pub const STRING_BYTES_MAX: usize = 1 << 30;

/// A callback that receives the elements of a collection.
pub type ElementSink<'a> = dyn FnMut(Element<'_>) -> anyhow::Result<()> + 'a;

/// What a collection has besides its elements.
pub type CollectionExtras = Option<StreamExtras>;

/// Read access to an earlier state, for an undo or a history. It is a trait because this crate depends on neither the storage engine nor
/// command execution.
pub trait BackupReader {
    /// Runs a read-only command on the backed-up data.
    ///
    /// # Errors
    ///
    /// The data cannot be read, or the reply is an error.
    fn call(&self, database: u64, args: &[Bytes]) -> anyhow::Result<Reply>;

    /// Passes the elements of a collection to `sink`, without keeping them.
    ///
    /// # Errors
    ///
    /// The data cannot be read, or `sink` has failed.
    fn each_element(&self, database: u64, name: &[u8], sink: &mut ElementSink<'_>) -> anyhow::Result<CollectionExtras>;
}

/// Answers the reads of a [`PageReader`] from a backup.
pub(crate) struct BackupPages<'a>(pub(crate) &'a dyn BackupReader);

impl PageSource for BackupPages<'_> {
    fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.0.call(command.database, &command.args)
    }

    fn call_unchecked(&mut self, command: &Command) -> anyhow::Result<Reply> {
        Ok(self.call(command).unwrap_or_else(|error| Reply::error(error.to_string())))
    }
}

/// The metadata of a key as of an undo's target time.
#[derive(Clone, Copy, Debug)]
pub struct BackedUpKeyMetadata {
    /// The type of the old value.
    pub kind: head::Kind,
    /// The key's version at the time to which the undo reverts it. If the live key has the same version, its value is unchanged. `None` for
    /// a stream or for a backup of another cluster, where equal versions do not prove equal values.
    pub version: Option<u64>,
    /// When the key expires, in milliseconds since the Unix epoch.
    pub deadline_ms: Option<i64>,
    /// The size of the key's stored records.
    pub bytes: u64,
    /// Whether the undo must leave this key alone, because the archived log shows that a client has recently deleted the key or updated its
    /// stream.
    pub is_protected: bool,
}

/// Reads one backed-up key as a DUMP payload, as commands, or as a digest.
#[derive(Clone, Copy)]
pub struct BackedUpValue<'a> {
    /// The backed-up data that holds the key.
    pub past: &'a dyn BackupReader,
    /// The key to read.
    pub key: &'a Key,
    /// The key's metadata in the backup, such as its type and size.
    pub old: BackedUpKeyMetadata,
}

impl BackedUpValue<'_> {
    /// The type of the value.
    pub fn value_type(&self) -> &'static ValueType {
        ValueType::of(self.old.kind)
    }

    /// Whether the value is too large for one payload of `payload_bytes_max`, and so needs several commands.
    pub fn is_large(&self, payload_bytes_max: usize) -> bool {
        // Reading the value in pieces will report an error.
        let bytes = (self.value_type().payload_bytes)(self).unwrap_or(u64::MAX);
        bytes > self.value_type().small_bytes_max.unwrap_or(payload_bytes_max as u64)
    }

    /// The RESTORE payload of a small value. None if the value is gone, as when all its fields have expired.
    pub fn dump_payload(&self) -> anyhow::Result<Option<Bytes>> {
        let (name, args) = self.value_type().dump;
        parse_optional_string(&self.past.call(self.key.database, &self.key.build_command(name, args).args)?)
    }

    fn decode_module_value(&self) -> anyhow::Result<Option<Box<dyn ModuleValue>>> {
        let Some(payload) = self.dump_payload()? else { return Ok(None) };
        // Strip the DUMP trailer: RDB version and checksum.
        let (value, _) = payload.split_last_chunk::<10>().context("a payload is cut short")?;
        module_value::decode(value, STRING_BYTES_MAX)?.context("a value has an unknown form").map(Some)
    }

    /// Computes a fingerprint of the backed-up value, to compare it with the live value at the time `now_ms`.
    pub fn digest(&self, now_ms: i64) -> anyhow::Result<Digest> {
        let (BackedUpValue { past, key, .. }, mut digest) = (*self, Digest::new(now_ms, |ms| ms));
        if self.value_type().is_collection {
            past.each_element(key.database, &key.name, &mut digest.element_sink())?;
        } else if self.value_type().has_pages() {
            PageReader::new(&mut BackupPages(past), key).digest_as(self.value_type(), &mut digest)?;
        } else if let Some(value) = self.decode_module_value()? {
            value.digest(&mut digest);
        }
        Ok(digest)
    }

    /// Sends `sink` the commands that create the value as the new key `to`, without its expiry time.
    pub fn emit_create_commands(&self, to: &Key, directory: &Path, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        let BackedUpValue { past, key, .. } = *self;
        if self.value_type().is_collection {
            let mut pieces = CommandBuilder::new(to, directory, STRING_BYTES_MAX);
            let extras = past.each_element(key.database, &key.name, &mut |element| pieces.add(element, sink))?;
            pieces.finish(extras, sink)
        } else if self.value_type().has_pages() {
            let to = CopyDestination { key: to, directory, sink };
            PageReader::new(&mut BackupPages(past), key).copy_as(self.value_type(), to)
        } else {
            self.decode_module_value()?.map_or(Ok(()), |value| value.pieces(to, sink))
        }
    }
}
