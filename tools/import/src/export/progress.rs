//! The interface between a live export and its user: progress, messages and the final summary.

use std::time::Duration;

use dstore_resp_client::Messenger;

use crate::progress::CappedListing;

/// The person or program that runs a live export.
pub trait ExportOperator {
    /// Displays the export's progress. It is called often, so an implementation may skip updates.
    fn show(&mut self, phase: &ExportPhase);

    /// Prints a permanent message.
    fn tell(&mut self, line: &str);

    /// Returns a function that does the same as `tell`, for the connections to keep.
    fn messenger(&self) -> Messenger;

    /// Whether the operator has asked for the next step since the last call: first to switch, then to end the export.
    fn wants_next_step(&mut self) -> bool;
}

/// The current phase of a live export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExportPhase {
    /// The cluster's receipts of KV.ONCE are being read.
    ReadingReceipts {
        /// Bytes received so far.
        bytes: u64,
    },
    /// All keys are being copied.
    Copying {
        /// Keys copied so far.
        keys: u64,
        /// The cluster's keys when the copy began. None with patterns.
        keys_total: Option<u64>,
    },
    /// Changed keys are being copied.
    Following(ExportLag),
    /// All keys are being compared.
    Comparing {
        /// Keys compared so far.
        keys: u64,
        /// The cluster's keys when the comparison began. None with patterns.
        keys_total: Option<u64>,
    },
    /// The target is being searched for keys that the cluster lacks.
    ScanningTarget {
        /// The target's keys that were looked up so far.
        keys: u64,
    },
    /// The switch is on hold for this reason, and goes on when that is resolved.
    Blocked(String),
    /// The switch pauses nothing, and waits until the operator has stopped the writers of the selected keys.
    StoppingWriters,
    /// The selected keys are no longer written, and the target has the same keys: applications can move.
    Ready {
        /// How long the writes have been paused so far, if they are.
        held: Option<Duration>,
    },
    /// The selected keys are no longer written, but the target does not have the same data.
    Incomplete {
        /// The number of keys, function libraries and search indexes that differ.
        different: u64,
    },
}

/// How far the target is behind the cluster, and what a switch would cost now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportLag {
    /// The number of changed keys that were copied so far.
    pub changes: u64,
    /// The target has all writes that are older than this, apart from those that it has refused.
    pub behind: Duration,
    /// An estimate of the time from the pause of the cluster's writes until the target is ready.
    pub pause: Duration,
    /// The large keys that take the most of that time, each with its share.
    pub costly_keys: Vec<(String, Duration)>,
}

/// The result of a live export.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveExportSummary {
    /// Keys that were copied because they existed.
    pub keys: u64,
    /// Keys that were copied because they had changed.
    pub changes: u64,
    /// The keys, function libraries and search indexes that differ, each with the reason.
    pub different: CappedListing,
    /// The cluster's time at which the two sides differed in exactly these, in Unix milliseconds. None if the cluster was written during
    /// the last comparison, which cannot happen in a switch.
    pub exact_at_ms: Option<u64>,
    /// What the cluster has changed during the last comparison. The target lacks these writes.
    pub written_meanwhile: CappedListing,
    /// A message about the users that the target lacks, or may lack. An export never copies users.
    pub missing_users: Option<String>,
    /// Why a target that is a DSTORE has refused receipts of KV.ONCE, if it has.
    pub receipts_refusal: Option<String>,
    /// Whether a stream has lost the ids of idempotent XADDs, or the marks of XNACK.
    pub has_downgraded_streams: bool,
    /// Whether the cluster has refused to disconnect its clients, so that it executes their waiting writes when the pause ends.
    pub keeps_waiting_writes: bool,
}
