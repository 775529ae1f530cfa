//! What archivers ask of the cluster, and what the system range stores about their archives. See `docs/internals/archive-retention.md`.

/// The most archives that a cluster knows at a time: its own, and a few of `dstore backup --follow`.
pub const ARCHIVES_MAX: u64 = 4;
/// Maximum length of a target. A key of Amazon S3 is no longer.
pub const TARGET_BYTES_MAX: usize = 1024;
/// The text of a failure is cut to this length, since every INFO repeats it.
pub const FAILURE_BYTES_MAX: usize = 500;
/// Maximum number of ranges in a position. It bounds the record, which a running archiver writes every few seconds.
pub const POSITION_RANGES_MAX: usize = 100_000;

/// A request about one archive, for the leader of the system range. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ArchiveRequest {
    /// The place of the archive as text, without credentials.
    #[prost(string, tag = "1")]
    pub target: String,
    /// Whether the target is the `backup_to` of the node that asks.
    #[prost(bool, tag = "2")]
    pub is_configured: bool,
    /// None if a later version asks for something new.
    #[prost(oneof = "ArchiveAction", tags = "3, 4, 5, 6, 7")]
    pub action: Option<ArchiveAction>,
}

/// What an [`ArchiveRequest`] asks for.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum ArchiveAction {
    /// Take or renew the lease on running the backups.
    #[prost(message, tag = "3")]
    Lease(()),
    /// Give the lease up.
    #[prost(message, tag = "4")]
    Release(()),
    /// Keep the logs after this position. An empty one ends the retention.
    #[prost(message, tag = "5")]
    Keep(ArchivePosition),
    /// Store the archiver's report.
    #[prost(message, tag = "6")]
    State(ArchiveState),
    /// Ask for a backup, at this time in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "7")]
    Save(u64),
}

impl ArchiveRequest {
    /// Whether all parts are within their bounds, and the texts fit into one line of INFO.
    pub fn is_sound(&self) -> bool {
        let is_line = |text: &str, bytes_max| text.len() <= bytes_max && !text.contains(char::is_control);
        let is_action_sound = match &self.action {
            Some(ArchiveAction::Keep(ArchivePosition { ends })) => {
                ends.len() <= POSITION_RANGES_MAX && ends.is_sorted_by(|a, b| a.range < b.range)
            }
            Some(ArchiveAction::State(state)) => is_line(&state.failure, FAILURE_BYTES_MAX),
            Some(ArchiveAction::Lease(()) | ArchiveAction::Release(()) | ArchiveAction::Save(_)) => true,
            None => false,
        };
        is_action_sound && !self.target.is_empty() && is_line(&self.target, TARGET_BYTES_MAX)
    }
}

/// How far an archive durably has the logs: one moment of all ranges.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ArchivePosition {
    /// The ranges that existed at that moment, by ascending id.
    #[prost(message, repeated, tag = "1")]
    pub ends: Vec<ArchivedEntry>,
}

impl ArchivePosition {
    /// The last archived index of a range; none if the range did not exist at this position.
    pub fn index_of(&self, range: u64) -> Option<u64> {
        self.ends.binary_search_by_key(&range, |end| end.range).ok().map(|at| self.ends[at].index)
    }
}

/// The last archived entry of a range.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ArchivedEntry {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The entry's index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Its term, which also tells the recovery epoch; 0 if unknown.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// An archiver's report on its target.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ArchiveState {
    /// The earliest restorable time, in milliseconds since the Unix epoch; 0 for none.
    #[prost(uint64, tag = "1")]
    pub earliest_ms: u64,
    /// The current failure; empty if there is none.
    #[prost(string, tag = "2")]
    pub failure: String,
}

/// Which node runs the backups of a target, and the latest request for one.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ArchiveLease {
    /// The node that holds the lease; 0 for none.
    #[prost(fixed64, tag = "1")]
    pub holder: u64,
    /// The time of the latest BGSAVE, in milliseconds since the Unix epoch; 0 for none.
    #[prost(uint64, tag = "2")]
    pub save_ms: u64,
}

/// The record of an archive in the system range. Its times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ArchiveRecord {
    /// The place of the archive.
    #[prost(string, tag = "1")]
    pub target: String,
    /// Set if the target is some node's `backup_to`.
    #[prost(message, optional, tag = "2")]
    pub lease: Option<ArchiveLease>,
    /// Nodes keep their logs after this position.
    #[prost(message, optional, tag = "3")]
    pub position: Option<ArchivePosition>,
    /// When the position last changed. It differs after each change.
    #[prost(uint64, tag = "4")]
    pub position_ms: u64,
    /// The archiver's last report.
    #[prost(message, optional, tag = "5")]
    pub state: Option<ArchiveState>,
    /// Roughly when an archiver was last heard.
    #[prost(uint64, tag = "6")]
    pub renewed_ms: u64,
}

impl ArchiveRecord {
    /// The node that runs the backups, if any.
    pub fn holder(&self) -> Option<u64> {
        self.lease.map(|lease| lease.holder).filter(|holder| *holder != 0)
    }
}
