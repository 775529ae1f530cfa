//! [`BackedUpValue`]: reads a value from a backup for `dstore undo`. It provides a digest for comparison with the live value, and a RESTORE
//! payload or commands for writing the value back.

use std::path::Path;

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::{Element, Kind, StreamExtras};
use dstore_resp::Reply;
use dstore_resp_client::reply::parse_string;
use dstore_storage::layout::head;

use crate::command::Key;
use crate::digest::Digest;
use crate::module_value::ModuleValue;
use crate::pieces::{CommandBuilder, CommandSink};
use crate::{module_value, types};

/// Every node accepts command arguments up to this size, because its limit cannot be configured any lower.
pub const ALWAYS_ACCEPTED_ARGUMENT_BYTES: usize = 1 << 20;
/// An upper bound on the length of any string that a node stores.
pub const STRING_BYTES_MAX: usize = 1 << 30;

/// A callback that receives the elements of a collection.
pub type ElementSink<'a> = dyn FnMut(Element<'_>) -> anyhow::Result<()> + 'a;

/// Read access to the earlier state that an undo restores. It is a trait because this crate depends on neither the storage engine nor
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
    fn each_element(
        &self,
        database: u64,
        name: &[u8],
        sink: &mut ElementSink<'_>,
    ) -> anyhow::Result<Option<StreamExtras>>;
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
pub struct BackedUpValue<'a> {
    /// The backed-up data that holds the key.
    pub past: &'a dyn BackupReader,
    /// The key to read.
    pub key: &'a Key,
    /// The key's metadata in the backup, such as its type and size.
    pub old: BackedUpKeyMetadata,
}

impl BackedUpValue<'_> {
    pub(crate) fn run_read_command(&self, name: &str, args: &[&[u8]]) -> anyhow::Result<Option<Bytes>> {
        match self.past.call(self.key.database, &self.key.build_command(name, args).args)? {
            Reply::Null => Ok(None),
            Reply::Parts(parts) => Ok(Some(parts.concat().into())),
            reply => parse_string(&reply).map(Some),
        }
    }

    /// Whether the value is too large for one payload of `payload_bytes_max`, and so needs several commands.
    pub fn is_large(&self, payload_bytes_max: usize) -> bool {
        self.payload_bytes()
            > types::transfer_ops_for(self.old.kind).small_bytes_max.unwrap_or(payload_bytes_max as u64)
    }

    /// About the size of the value's payload. A sketch stores no pages of zeros, but its payload has them.
    fn payload_bytes(&self) -> u64 {
        if self.old.kind == head::Kind::TimeSeries {
            return types::time_series::payload_bytes(self).unwrap_or(u64::MAX);
        }
        if !self.old.kind.is_sketch() {
            return self.old.bytes;
        }
        match self.past.call(self.key.database, &["MEMORY".into(), "USAGE".into(), self.key.name.clone()]) {
            Ok(Reply::Integer(bytes)) => self.old.bytes.max(bytes.unsigned_abs()),
            // Reading the value in pieces will report the error.
            _ => u64::MAX,
        }
    }

    /// Whether a value of this type can be read from the cluster by commands other than DUMP, such as HSCAN.
    pub fn supports_paged_reads(&self) -> bool {
        types::transfer_ops_for(self.old.kind).has_pages
    }

    /// The RESTORE payload of a small value. None if the value is gone, as when all its fields have expired.
    pub fn dump_payload(&self) -> anyhow::Result<Option<Bytes>> {
        (types::transfer_ops_for(self.old.kind).payload)(self)
    }

    fn decode_module_value(&self) -> anyhow::Result<Option<Box<dyn ModuleValue>>> {
        let Some(payload) = self.dump_payload()? else { return Ok(None) };
        // Strip the DUMP trailer: RDB version and checksum.
        let (value, _) = payload.split_last_chunk::<10>().context("a payload is cut short")?;
        module_value::decode(value, STRING_BYTES_MAX)?.context("a value has an unknown form").map(Some)
    }

    /// Computes a fingerprint of the backed-up value, to compare it with the live value at the time `now_ms`.
    pub fn digest(&self, now_ms: i64) -> anyhow::Result<Digest> {
        let mut digest = Digest::new(now_ms, |ms| ms);
        (types::transfer_ops_for(self.old.kind).digest_old)(self, &mut digest)?;
        Ok(digest)
    }

    /// Sends `sink` the commands that create the value as the new key `to`, without its expiry time.
    pub fn emit_create_commands(&self, to: &Key, directory: &Path, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        (types::transfer_ops_for(self.old.kind).pieces)(self, to, directory, sink)
    }

    /// Digests a collection, element by element.
    pub(crate) fn digest_elements(&self, digest: &mut Digest) -> anyhow::Result<()> {
        self.past.each_element(self.key.database, &self.key.name, &mut |element| {
            digest.add(element);
            Ok(())
        })?;
        Ok(())
    }

    /// Makes the commands that create a collection.
    pub(crate) fn emit_collection_commands(
        &self,
        kind: Kind,
        to: &Key,
        directory: &Path,
        sink: &mut CommandSink<'_>,
    ) -> anyhow::Result<()> {
        let mut pieces = CommandBuilder::new(to, kind, directory, STRING_BYTES_MAX)?;
        let extras =
            self.past.each_element(self.key.database, &self.key.name, &mut |element| pieces.add(element, sink))?;
        pieces.finish(extras, sink)
    }

    /// Digests a module's value, which is read as a whole.
    pub(crate) fn digest_module_value(&self, digest: &mut Digest) -> anyhow::Result<()> {
        if let Some(value) = self.decode_module_value()? {
            value.digest(digest);
        }
        Ok(())
    }

    /// Makes the commands that create a module's value.
    pub(crate) fn emit_module_value_commands(&self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        self.decode_module_value()?.map_or(Ok(()), |value| value.pieces(to, sink))
    }
}
