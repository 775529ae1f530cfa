//! [`NodeRestorePart`]: one node's share of a restore onto several nodes.
//!
//! The nodes restore offline and cannot coordinate. So each computes the same node ids and range placement from its `--part` argument and
//! the backup. The cluster id is a hash that covers the restored log positions, so nodes that restored different data reject each other.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use anyhow::ensure;
use dstore_backup::{Manifest, RestorePoint};
use dstore_config::random;
use dstore_node::offline::NewRange;
use dstore_node::{LocalDescriptor, METADATA_RANGE};
use dstore_rpc::{ClusterId, NodeId};
use dstore_storage::RangeId;

use crate::cluster_id::derive_cluster_id;

/// The value of `--part`: one node's share of a restore onto several nodes. Its text form is `NUMBER/COUNT/BACKUP/POINT/NONCE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeRestorePart {
    /// This node's number among the restored nodes, from 1 to `count`.
    number: u16,
    count: u16,
    backup: String,
    /// The time up to which the archived log is replayed; 0 to restore only the backup.
    point_ms: u64,
    /// A random number, so that two restores of the same backup get different cluster and node ids.
    nonce: u64,
}

impl NodeRestorePart {
    /// Plans a restore onto `count` nodes, and returns the `--part` value for each node.
    pub(super) fn plan_for_nodes(
        count: u16,
        (backup, manifest): (&str, &Manifest),
        point: Option<&RestorePoint>,
    ) -> anyhow::Result<Vec<NodeRestorePart>> {
        check_enough_ranges(count, manifest)?;
        let (nonce, point_ms) = (random::nonzero_u64()?, point.map_or(0, |point| point.at_ms));
        Ok((1..=count)
            .map(|number| NodeRestorePart { number, count, backup: backup.to_owned(), point_ms, nonce })
            .collect())
    }

    /// The name of the backup to restore, and the time up to which its log is replayed, if any.
    pub(super) fn backup_name_and_replay_ms(&self) -> (&str, Option<u64>) {
        (&self.backup, (self.point_ms > 0).then_some(self.point_ms))
    }

    pub(super) fn is_for_first_node(&self) -> bool {
        self.number == 1
    }

    pub(super) fn new_cluster_id(&self, manifest: &Manifest, point: Option<&RestorePoint>) -> ClusterId {
        let ranges = manifest.ranges.iter().flat_map(|range| [range.range, range.index, range.crc32c.into()]);
        let point = point.iter().flat_map(|point| &point.indexes).flat_map(|(range, index)| [*range, *index]);
        let numbers = [self.nonce, self.count.into()].into_iter().chain(ranges).chain(point);
        derive_cluster_id(&Vec::from_iter(numbers.flat_map(u64::to_be_bytes)))
    }

    pub(super) fn node_id(&self) -> NodeId {
        self.node_id_of_part(self.number)
    }

    fn node_id_of_part(&self, number: u16) -> NodeId {
        NodeId(derive_cluster_id([self.nonce, number.into()].map(u64::to_be_bytes).as_flattened()).0 as u64 | 1)
    }

    /// Assigns each range of the backup to a node. The cluster's initial user range and the metadata range go to the first node. Each other
    /// range, largest first, goes to the node with the least data so far.
    pub(super) fn assign_ranges_to_nodes(&self, manifest: &Manifest) -> anyhow::Result<Vec<NewRange>> {
        check_enough_ranges(self.count, manifest)?;
        let (mut stored, mut ranges) = (Vec::from_iter(&manifest.ranges), Vec::new());
        stored.sort_by_key(|range| (range.range > METADATA_RANGE.0, Reverse(range.bytes)));
        let generation = stored.iter().map(|range| range.range).max().unwrap_or(0);
        let mut loads = Vec::from_iter((1..=self.count).map(|number| (0_u64, number)));
        for range in stored {
            let allowed = if range.range > METADATA_RANGE.0 { &mut loads[..] } else { &mut loads[..1] };
            let (bytes, number) = allowed.iter_mut().min().expect("there is a part");
            *bytes = bytes.saturating_add(range.bytes);
            let shape =
                LocalDescriptor { span: range.data_span().map_err(anyhow::Error::msg)?, generation, phase: None };
            ranges.push(NewRange { range: RangeId(range.range), shape, node: self.node_id_of_part(*number).0 });
        }
        Ok(ranges)
    }
}

fn check_enough_ranges(count: u16, manifest: &Manifest) -> anyhow::Result<()> {
    let most = manifest.ranges.len().saturating_sub(1);
    ensure!(
        manifest.uses_restore_points() && (most > 1 || count == 1),
        "the backup has one range: restore it onto one node, with --data-dir alone"
    );
    ensure!(
        usize::from(count) <= most,
        "the backup has {most} ranges: restore it onto at most as many nodes, and let others join"
    );
    Ok(())
}

impl fmt::Display for NodeRestorePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}/{}/{:016x}", self.number, self.count, self.backup, self.point_ms, self.nonce)
    }
}

impl FromStr for NodeRestorePart {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<NodeRestorePart, &'static str> {
        let parse = || {
            let [number, count, backup, point_ms, nonce] = Vec::from_iter(text.split('/'))[..] else { return None };
            let nonce = u64::from_str_radix(nonce, 16).ok().filter(|_| nonce.len() == 16)?;
            let (number, count, point_ms) = (number.parse().ok()?, count.parse().ok()?, point_ms.parse().ok()?);
            (1..=count).contains(&number).then(|| NodeRestorePart {
                number,
                count,
                backup: backup.to_owned(),
                point_ms,
                nonce,
            })
        };
        parse().ok_or("this is no part that `dstore restore --nodes` has printed")
    }
}
