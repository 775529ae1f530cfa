//! Faults of processes, and power cuts.

use dstore_testkit::powerloss::Style;

use super::{Fault, Who};
use crate::world::{Act, World};

/// Starts a node that is down.
fn start(world: &mut World, who: Who) {
    if let Who::Node(node) = who {
        let _ = world.start(node); // fails if something else has already started it
    }
}

/// Kills a node with SIGKILL, then starts it again.
#[derive(Debug)]
pub struct Kill {
    /// The node.
    pub who: Who,
}

impl Fault for Kill {
    fn kind(&self) -> &'static str {
        "kill -9"
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        let node = self.who.resolve(world);
        self.who = Who::Node(node);
        world.kill(node)
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        start(world, self.who);
    }
}

/// Kills one or several nodes with SIGKILL at the same moment; unsynced data is lost or torn. Then starts them again.
#[derive(Debug)]
pub struct PowerCut {
    /// The nodes.
    pub who: Vec<Who>,
    /// What happens to unsynced data.
    pub style: Style,
    /// Seed of that decision.
    pub seed: u64,
}

impl Fault for PowerCut {
    fn kind(&self) -> &'static str {
        if self.who.len() > 1 { "blackout" } else { "power cut" }
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        let nodes: Vec<usize> = self.who.iter().map(|who| who.resolve(world)).collect();
        self.who = nodes.iter().copied().map(Who::Node).collect();
        world.cut_power(&nodes, self.style, self.seed)
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        self.who.iter().for_each(|who| start(world, *who));
    }
}

/// Stops a node with SIGSTOP, then continues it with SIGCONT.
#[derive(Debug)]
pub struct Pause {
    /// The node.
    pub who: Who,
}

impl Fault for Pause {
    fn kind(&self) -> &'static str {
        "pause"
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        let node = self.who.resolve(world);
        self.who = Who::Node(node);
        world.pause(node)
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        if let Who::Node(node) = self.who {
            let _ = world.resume(node); // unless it was killed meanwhile
        }
    }
}

/// Stops a node with SIGTERM, then starts it when it has exited.
#[derive(Debug)]
pub struct Restart {
    /// The node.
    pub who: Who,
}

impl Fault for Restart {
    fn kind(&self) -> &'static str {
        "restart"
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        let node = self.who.resolve(world);
        self.who = Who::Node(node);
        world.terminate(node)
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        if let Who::Node(node) = self.who {
            let _ = world.kill(node); // a node that has not exited by now is killed
        }
        start(world, self.who);
    }
}
