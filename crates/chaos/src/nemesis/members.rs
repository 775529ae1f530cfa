//! Operations of an administrator, at inconvenient moments.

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
