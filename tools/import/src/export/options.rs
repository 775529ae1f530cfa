//! [`ExportOptions`]: the cluster, the target and the policies of a live export.

use std::path::PathBuf;

use dstore_resp_client::Target;
use dstore_transfer::selection::Selection;

/// The settings of one live export.
pub struct ExportOptions {
    /// The cluster to read.
    pub cluster: Target,
    /// The server to write to.
    pub target: Target,
    /// The keys to copy, and their databases in the target.
    pub selection: Selection,
    /// Whether the switch pauses all writes of the cluster. Otherwise the operator stops the writers of the selected keys.
    pub pauses: bool,
    /// Whether the target's data is deleted first, as far as it is selected. Otherwise a target with such data is refused.
    pub deletes_existing: bool,
    /// Whether the export goes on after the first copy, until the operator switches.
    pub follows: bool,
    /// Bytes of values to read per second while all keys are copied; 0 for no limit.
    pub bytes_per_second: u64,
    /// Directory for temporary files: the names of changed keys, and large values.
    pub directory: PathBuf,
    /// Whether Redis and Valkey read the strings in a function library's code as other bytes than DSTORE does.
    pub has_other_strings_in_redis: fn(&[u8]) -> bool,
}
