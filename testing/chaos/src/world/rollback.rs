//! Disks that go back in time: the directory of a running node is copied, and later the node starts on the copy.
//!
//! The node must then leave its cluster and join with a new id, by itself. That is promised only if it can reach a peer that knows
//! better, so the copy is restored at a moment without other faults.

use super::{Act, World};

/// A node that was started on an old copy of its directory, and its id at that time.
#[derive(Debug)]
pub(super) struct Restored {
    node: usize,
    id: String,
}

impl World {
    /// Copies the directory of a node, as a snapshot of its disk would. The process stands still meanwhile.
    pub fn take_snapshot(&mut self, node: usize) -> Act {
        if self.is_changing() || !self.is_up(node) || self.nodes[node].is_paused {
            return Err(format!("node {node} does not run as a member, or members change"));
        }
        self.pause(node)?;
        let copied = self.nodes[node].place.take_snapshot();
        self.resume(node)?;
        copied.map_err(|error| error.to_string())
    }

    /// Whether no fault is at work, except that the node `absent` may be down.
    pub fn is_calm_besides(&self, absent: usize) -> bool {
        let is_well = |node: usize| !self.nodes[node].is_armed && self.watch.fresh(node).is_some();
        self.drops.is_empty() && !self.is_changing() && (0..self.len()).all(|node| node == absent || is_well(node))
    }

    /// Kills a node, and starts it on its snapshot.
    pub fn restore_snapshot(&mut self, node: usize) -> Act {
        let id = self.watch.id(node).ok_or("nobody knows its id")?;
        if !self.nodes[node].place.has_snapshot() {
            return Err(format!("node {node} was replaced since its snapshot"));
        }
        self.kill(node)?;
        if let Err(error) = self.nodes[node].place.restore_snapshot() {
            self.blamed.push(format!("node {node}: {error}"));
        }
        self.restored = Some(Restored { node, id });
        self.start(node)
    }

    /// The number of nodes that have joined again after a rollback.
    pub fn rollbacks(&self) -> u64 {
        self.rollbacks
    }

    /// Notices that the restored node has its new id. Until then the world is changing, so a run does not end well without it.
    pub(super) fn see_restored_node_rejoin(&mut self) {
        let has_new_id = |restored: &mut Restored| self.watch.id(restored.node).is_some_and(|id| id != restored.id);
        if let Some(Restored { node, .. }) = self.restored.take_if(has_new_id) {
            self.rollbacks += 1;
            self.nodes[node].place.watch_next_start();
        }
    }
}
