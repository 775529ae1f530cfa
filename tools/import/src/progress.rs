//! The interface between an import and its user: progress events, the final summary, and the request for the cutover.

use std::time::Duration;

/// Maximum number of lines that a [`CappedListing`] keeps.
const LISTED_LINES_MAX: usize = 20;

/// Receives the events of an import as they happen, from any of its threads.
pub trait ImportEventObserver: Send + Sync {
    /// Prints a permanent message, as opposed to a progress update.
    fn tell(&self, line: &str);

    /// Tells the observer whether the cluster may hold expiry times that the import has shifted into the far future. While that is true,
    /// stop the import only through [`ImportEventObserver::is_interrupted`], which lets the import restore the original times.
    fn set_postponing(&self, is_postponing: bool);

    /// Whether the import has been asked to stop. If so, it resets the expiry times that it has postponed, and ends with an error.
    fn is_interrupted(&self) -> bool;
}

/// The person or program that runs an import.
pub trait ImportOperator {
    /// Displays the import's progress. It is called often, so an implementation may skip updates.
    fn show(&mut self, progress: &ImportPhase);

    /// Whether the operator has asked for the next step since the last call: first to pause the source's writes, then to end the import.
    fn wants_next_step(&mut self) -> bool;
}

/// The current phase of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportPhase {
    /// The source prepares its RDB.
    Waiting,
    /// The import is resuming from the checkpoint of an interrupted run, so it neither deletes existing keys nor loads an RDB.
    Continuing,
    /// The keys of the RDB are being loaded into the cluster.
    Loading(RdbLoadProgress),
    /// The import is comparing the source with the cluster, key by key.
    Comparing {
        /// Keys compared so far.
        keys: u64,
        /// Total keys of the source. None with patterns.
        keys_total: Option<u64>,
    },
    /// The cluster is being searched for keys that the source lacks.
    ScanningCluster {
        /// The cluster's keys that were looked up so far.
        keys: u64,
    },
    /// The source's replication stream is being applied to the cluster.
    Following(ReplicationProgress),
    /// The expiry times that were postponed during the import are being reset to their original values.
    RestoringDeadlines {
        /// Keys scanned so far.
        keys: u64,
    },
    /// The cutover is on hold because it is unsafe for the given reason. The import resumes the cutover once the problem is resolved.
    Blocked(String),
    /// The switch pauses nothing, and waits until the operator has stopped the writers of the selected keys.
    StoppingWriters,
    /// The selected keys are no longer written, and the cluster has all data: applications can switch to the cluster.
    Ready {
        /// How long writes to the source have been paused so far, if they are.
        held: Option<Duration>,
        /// Whether the source may have users that the cluster lacks.
        lacks_users: bool,
    },
    /// The selected keys are no longer written, but the cluster does not have the same data.
    Incomplete {
        /// The number of keys that differ between the source and the cluster.
        different: u64,
        /// Commands that the cluster refused.
        refused: u64,
    },
}

/// How much of an RDB is loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RdbLoadProgress {
    /// Bytes read so far.
    pub bytes: u64,
    /// The total number of bytes to load, or 0 if that is unknown.
    pub bytes_total: u64,
    /// Keys read so far.
    pub keys: u64,
}

/// The progress and lag of replication from the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationProgress {
    /// Changes that were applied so far.
    pub changes: u64,
    /// Bytes that have come from the source and are not applied yet.
    pub bytes_behind: u64,
    /// Commands that the cluster refused so far.
    pub refused: u64,
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportSummary {
    /// Keys that were loaded.
    pub keys: u64,
    /// Keys that were left out, because they had expired or were empty.
    pub expired: u64,
    /// The number of source commands and transactions after the RDB that the cluster applied in full. A transaction counts as one change.
    pub changes: u64,
    /// The commands that the target cluster refused. Leaves out those whose keys the import has repaired since.
    pub refused: CappedListing,
    /// Keys that differ between source and cluster.
    pub different: CappedListing,
    /// Keys of the cluster that the source has overwritten, changed or deleted.
    pub overwritten: CappedListing,
    /// Keys of the source that were left out, because the cluster has them.
    pub kept: CappedListing,
    /// Keys that already existed when their RESTORE was retried. Either the first attempt created them, or the cluster had them before.
    pub loaded_or_kept: u64,
    /// Whether every key of the source was compared.
    pub is_compared: bool,
    /// Whether the cluster has kept keys from before the import.
    pub keeps_keys: bool,
    /// A message about the ACL users that the source has, or may have, and the cluster lacks.
    pub missing_users: Option<String>,
    /// The reasons for which the cluster may lack something, although nothing was refused and no compared key differs.
    pub doubts: Vec<Doubt>,
    /// Whether the source is still running when the import ends, and so will accept writes again after the write pause.
    pub source_goes_on: bool,
    /// Whether the switch has paused the source's writes.
    pub has_paused: bool,
}

impl ImportSummary {
    /// Whether no command was refused, and no compared key differs.
    pub fn has_all_data(&self) -> bool {
        self.refused.count + self.different.count == 0
    }

    /// The phase that shows this result while the operator moves the applications. `held` is the age of the pause, if there is one.
    pub(crate) fn final_phase(&self, held: Option<Duration>) -> ImportPhase {
        match (self.different.count, self.refused.count) {
            (0, 0) => ImportPhase::Ready { held, lacks_users: self.missing_users.is_some() },
            (different, refused) => ImportPhase::Incomplete { different, refused },
        }
    }
}

/// A reason for which the cluster may lack something that the import cannot check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// What the operator must accept.
    pub kind: DoubtKind,
    /// A sentence for the operator.
    pub what: String,
}

/// The kinds of [`Doubt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DoubtKind {
    /// Some keys or libraries may be older than those of the source.
    Outdated,
    /// The cluster may have evicted keys.
    Eviction,
    /// The source may still run, and accept writes.
    UnreachableSource,
    /// The cluster may lack a setting of a module of the source.
    Settings,
    /// The import has copied one snapshot of a server that may have accepted writes since.
    Snapshot,
}

/// Counts problems of one kind, such as refused commands or differing keys, and keeps descriptions of the first few.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CappedListing {
    /// The total number of problems, including those that `lines` does not describe.
    pub count: u64,
    /// One line of description for each of the first problems, up to `LISTED_LINES_MAX` lines.
    pub lines: Vec<String>,
}

impl CappedListing {
    pub(crate) fn push(&mut self, line: String) {
        self.append(CappedListing { count: 1, lines: vec![line] });
    }

    pub(crate) fn append(&mut self, other: CappedListing) {
        self.count += other.count;
        self.lines.extend(other.lines);
        self.lines.truncate(LISTED_LINES_MAX);
    }
}
