//! The dates that an operator must watch: of the last backup, of the expiry of certificates, and of the cluster's own time.

/// One step of `dstore cluster reset-time` for one range. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResetTime {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// A data key. Unless it is empty, the range that has it is meant instead.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: bytes::Bytes,
    /// The era of timestamps that the range is to reach. With 0, it only deletes its expired keys.
    #[prost(uint64, tag = "3")]
    pub era: u64,
}

/// The time of a range.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RangeTime {
    /// The era of its timestamps.
    #[prost(uint64, tag = "1")]
    pub era: u64,
    /// By how much it is ahead of the date; 0 unless that is far.
    #[prost(uint64, tag = "2")]
    pub ahead_ms: u64,
}

/// What `dstore backup` has stored, in milliseconds since the Unix epoch. It is also a record of the system range.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct BackupTimes {
    /// The state of the newest complete backup; 0 for none.
    #[prost(uint64, tag = "1")]
    pub backup_ms: u64,
    /// The time until which all writes are archived; 0 for none.
    #[prost(uint64, tag = "2")]
    pub archive_ms: u64,
    /// None if no program has looked for gaps.
    #[prost(message, optional, tag = "3")]
    pub gaps: Option<ArchiveGaps>,
}

/// The times that the archive lacks.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ArchiveGaps {
    /// When `dstore backup` read the archive. The latest reading counts.
    #[prost(uint64, tag = "1")]
    pub checked_ms: u64,
    /// The number of gaps.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// The last [`ArchiveGaps::NAMED_MAX`] gaps, oldest first.
    #[prost(message, repeated, tag = "3")]
    pub named: Vec<ArchiveGap>,
}

impl ArchiveGaps {
    /// Bounds the record, which a running archive writes twice a minute.
    pub const NAMED_MAX: usize = 100;
}

/// A time that can be neither restored nor undone, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ArchiveGap {
    /// The last restorable time before it.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    /// The first restorable time after it.
    #[prost(uint64, tag = "2")]
    pub to_ms: u64,
}

/// The ages of [`BackupTimes`] by one node's clock.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct BackupAges {
    /// None if no backup was reported.
    #[prost(uint64, optional, tag = "1")]
    pub backup_s: Option<u64>,
    /// None if no archive was reported.
    #[prost(uint64, optional, tag = "2")]
    pub archive_s: Option<u64>,
    /// As they were reported.
    #[prost(message, optional, tag = "3")]
    pub gaps: Option<ArchiveGaps>,
    /// The time since the last gap has ended; none without gaps.
    #[prost(uint64, optional, tag = "4")]
    pub gap_s: Option<u64>,
}

impl BackupTimes {
    /// Their ages at a time.
    pub fn ages(self, now_ms: u64) -> BackupAges {
        let age_s = |ms: u64| (ms > 0).then(|| now_ms.saturating_sub(ms) / 1000);
        let gap_s = self.gaps.as_ref().and_then(|gaps| age_s(gaps.named.last()?.to_ms));
        BackupAges { backup_s: age_s(self.backup_ms), archive_s: age_s(self.archive_ms), gaps: self.gaps, gap_s }
    }
}

/// When the TLS certificates of a node expire, in seconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct CertificateExpiry {
    /// The node's own certificate.
    #[prost(uint64, optional, tag = "1")]
    pub node_s: Option<u64>,
    /// The first to expire of the intermediate certificates that it sends along.
    #[prost(uint64, optional, tag = "2")]
    pub chain_s: Option<u64>,
    /// The last to expire in its CA file. During a rotation, that file also has the old CA.
    #[prost(uint64, optional, tag = "3")]
    pub ca_s: Option<u64>,
}

impl CertificateExpiry {
    /// The dates that the node has, each with its label for metrics.
    pub fn labelled(self) -> impl Iterator<Item = (&'static str, u64)> {
        let all = [("node", self.node_s), ("chain", self.chain_s), ("ca", self.ca_s)];
        all.into_iter().filter_map(|(label, at_s)| Some((label, at_s?)))
    }
}
