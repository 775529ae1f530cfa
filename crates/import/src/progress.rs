//! What an import tells its operator, and what the operator decides.

use std::time::Duration;

use crate::difference::Difference;

/// The person or program that runs an import.
pub trait Operator {
    /// Shows how far the import has come. Called often; shows as much of it as is useful.
    fn show(&mut self, progress: &Progress);

    /// Whether the operator has asked for the next step since the last call: to hold writes at the source, then to end.
    fn wants_next_step(&mut self) -> bool;
}

/// What an import does at the moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The source prepares its data.
    Waiting,
    /// An interrupted import goes on where it ended. No keys are deleted or loaded.
    Continuing,
    /// Keys are loaded.
    Loading(Snapshot),
    /// Both sides are compared, key by key.
    Comparing {
        /// Keys so far.
        keys: u64,
        /// Keys of the source.
        keys_total: u64,
    },
    /// Changes are applied as they come.
    Following(Following),
    /// The source holds back all writes, and the cluster has everything: applications can be pointed to it.
    Ready {
        /// Time for which writes have been held back.
        held: Duration,
    },
    /// The source holds back all writes, but the cluster does not have the same data.
    Incomplete {
        /// Keys that differ.
        different: usize,
        /// Commands that the cluster refused.
        refused: usize,
    },
}

/// How much of an RDB is loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Bytes so far.
    pub bytes: u64,
    /// Bytes in all.
    pub bytes_total: u64,
    /// Keys so far.
    pub keys: u64,
}

/// How closely the source is followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Following {
    /// Changes that were applied so far.
    pub changes: u64,
    /// Bytes that have come from the source and are not applied yet.
    pub bytes_behind: u64,
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Keys that were loaded.
    pub keys: u64,
    /// Changes that were applied afterwards.
    pub changes: u64,
    /// Commands that the cluster refused.
    pub refused: Vec<crate::Refused>,
    /// Keys that differ between source and cluster, if they were compared.
    pub different: Option<Vec<Difference>>,
    /// Whether the source runs, and will accept writes again.
    pub source_goes_on: bool,
}
