//! [`ArchiveGaps`]: the periods that the log archive lacks, and to which a point-in-time restore is therefore
//! impossible.
//!
//! `dstore backup` reports the gaps to the cluster. The status and the web console show the most recent report.

use std::collections::BTreeMap;

use dstore_node::Overview;
use dstore_storage::date::time;
use serde::Serialize;

/// The gaps in the log archive, according to one node. Values are ordered by report time, so `max` gives the newest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ArchiveGaps {
    /// When the archive was read, in milliseconds since the Unix epoch.
    checked_ms: u64,
    count: u64,
    /// The most recent gaps in the archive, in chronological order.
    named: Vec<Gap>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Gap {
    from_ms: u64,
    to_ms: u64,
}

impl ArchiveGaps {
    /// Reads the fields of `INFO persistence`.
    pub fn parse(fields: &BTreeMap<&str, &str>) -> Option<ArchiveGaps> {
        let gap = |at: usize| {
            let line = fields.get(&*format!("dstore_archive_gap{at}"))?;
            let (from_ms, to_ms) = line.strip_prefix("from_ms=")?.split_once(",to_ms=")?;
            Some(Gap { from_ms: from_ms.parse().ok()?, to_ms: to_ms.parse().ok()? })
        };
        Some(ArchiveGaps {
            checked_ms: fields.get("dstore_archive_checked_ms")?.parse().ok()?,
            count: fields.get("dstore_archive_gaps")?.parse().ok()?,
            named: (0..).map_while(gap).collect(),
        })
    }

    /// Extracts the gaps from the overview that a node sends to the web console.
    pub fn from_overview(overview: &Overview) -> Option<ArchiveGaps> {
        let gaps = overview.backup_ages.as_ref()?.gaps.as_ref()?;
        let named = gaps.named.iter().map(|gap| Gap { from_ms: gap.from_ms, to_ms: gap.to_ms }).collect();
        Some(ArchiveGaps { checked_ms: gaps.checked_ms, count: gaps.count, named })
    }

    /// Formats one line for each gap, with its start and end.
    pub fn format_lines(&self) -> impl Iterator<Item = String> {
        let unnamed = self.count.saturating_sub(self.named.len() as u64);
        let unnamed = (unnamed > 0).then(|| format!("{unnamed} earlier ones, which `dstore backup list` names"));
        self.named.iter().map(|gap| format!("from {} until {} UTC", time(gap.from_ms), time(gap.to_ms))).chain(unnamed)
    }

    /// A paragraph for `dstore cluster status`; empty without gaps.
    pub fn format_report(&self) -> String {
        let lines = Vec::from_iter(self.format_lines().map(|line| format!("gap in the archive: {line}\n")));
        if lines.is_empty() { String::new() } else { format!("\n{}", lines.concat()) }
    }
}
