//! Operations of an administrator, at inconvenient moments.

use std::time::{Duration, Instant};

use super::{Fault, Who};
use crate::world::{Act, World};

/// Removes a node for good, and lets a new one with an empty disk join in its place. Both continue until they are done,
/// while other faults happen.
#[derive(Debug)]
pub struct Replace {
    /// The node.
    pub who: Who,
}

impl Fault for Replace {
    fn kind(&self) -> &'static str {
        "remove and join"
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        let node = self.who.resolve(world);
        self.who = Who::Node(node);
        world.replace(node)
    }

    fn end(&mut self, _id: u64, _world: &mut World) {}
}

/// Takes a snapshot of a node's disk, and kills another node. Later both start at the same moment, the first on its snapshot: together
/// they may be a majority that lacks acknowledged writes.
#[derive(Debug)]
pub struct RollBack {
    /// The node whose disk goes back.
    pub node: usize,
    /// The node that is down meanwhile.
    pub absent: usize,
    /// Since when no other fault has been at work.
    pub calm_since: Option<Instant>,
}

impl RollBack {
    /// The time without other faults in which the peers see the node write. They may have lost power before.
    const CALM_MIN: Duration = Duration::from_secs(1);
}

impl Fault for RollBack {
    fn kind(&self) -> &'static str {
        "disk snapshot"
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        world.take_snapshot(self.node)?;
        let _ = world.kill(self.absent); // fails if it is down already
        Ok(())
    }

    fn go_on(&mut self, _id: u64, world: &mut World) {
        self.calm_since = world.is_calm_besides(self.absent).then(|| self.calm_since.unwrap_or_else(Instant::now));
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        if self.calm_since.is_some_and(|since| since.elapsed() >= Self::CALM_MIN) {
            let _ = world.restore_snapshot(self.node); // the report counts those that took place
        }
        let _ = world.start(self.absent); // fails if something else has started it
    }
}

/// Transfers leadership.
#[derive(Debug)]
pub struct Transfer {
    /// The new leader; if `None`, the current leader chooses.
    pub to: Option<usize>,
}

impl Fault for Transfer {
    fn kind(&self) -> &'static str {
        "transfer"
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        world.transfer_leader(self.to)
    }

    fn end(&mut self, _id: u64, _world: &mut World) {}
}

/// Splits, merges and moves ranges among the clients' keys. The last cuts stay.
#[derive(Debug)]
pub struct Churn;

impl Fault for Churn {
    fn kind(&self) -> &'static str {
        "churn"
    }

    fn begin(&mut self, id: u64, world: &mut World) -> Act {
        world.begin_churn(id)
    }

    fn end(&mut self, id: u64, world: &mut World) {
        world.end_churn(id);
    }

    fn go_on(&mut self, id: u64, world: &mut World) {
        let _ = world.begin_churn(id); // it is tried again
    }
}
