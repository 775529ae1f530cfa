//! Tells the operator which frozen views keep removed data on the disk.

use dstore_storage::Engine;

use super::Node;

impl<E: Engine> Node<E> {
    /// The work for which this node keeps data frozen, in words.
    pub fn frozen_for(&self) -> String {
        let governor = &self.governor;
        let mut holders: Vec<String> = governor.backups.describe().collect();
        let sent = governor.transfers.current.iter();
        holders.extend(sent.map(|transfer| format!("the snapshot for node {:016x}", transfer.to.0)));
        let summed = governor.ranges.iter().filter(|range| range.is_summing());
        holders.extend(summed.map(|range| format!("the checksum of range {}", range.id())));
        if holders.is_empty() { "a long read".to_owned() } else { holders.join(" and ") }
    }
}
