//! [`ExportOptions`]: the cluster, the target and the policies of a live export.

use std::path::PathBuf;

use dstore_resp_client::Target;
use dstore_transfer::selection::Selection;

use crate::write_pause::PauseScope;

/// The settings of one live export.
pub struct ExportOptions {
    /// The cluster to read.
    pub cluster: Target,
    /// The server to write to.
    pub target: Target,
    /// The keys to copy, and their databases in the target.
    pub selection: Selection,
    /// Whether the switch pauses the writes of the selected keys. Otherwise the operator stops their writers.
    pub pauses: bool,
    /// Whether that pause also holds back the writes of all other keys.
    pub pauses_other_keys: bool,
    /// Whether a target that is a DSTORE gets the receipts of KV.ONCE.
    pub copies_receipts: bool,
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

impl ExportOptions {
    /// The writes that the switch holds back, if it [pauses](ExportOptions::pauses).
    pub(super) fn pause_scope(&self) -> PauseScope {
        if self.pauses_other_keys { PauseScope::AllKeys } else { PauseScope::of(&self.selection) }
    }
}
