//! Disk faults.

use dstore_testkit::powerloss;

use super::{Fault, Who};
use crate::world::{Act, World};

/// The calls that a slow disk delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slowly {
    /// fsync and fdatasync.
    Sync,
    /// Reads at an offset.
    Read,
}

/// Makes calls slower.
#[derive(Debug)]
pub struct Slow {
    /// The node.
    pub who: Who,
    /// The calls.
    pub what: Slowly,
    /// The delay per call.
    pub milliseconds: u64,
}

impl Fault for Slow {
    fn kind(&self) -> &'static str {
        match self.what {
            Slowly::Sync => "slow sync",
            Slowly::Read => "slow read",
        }
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        let node = self.who.resolve(world);
        self.who = Who::Node(node);
        let fault = match self.what {
            Slowly::Sync => powerloss::Fault::SyncsStallMs(self.milliseconds),
            Slowly::Read => powerloss::Fault::ReadsStallMs(self.milliseconds),
        };
        world.spoil_disk(node, fault)
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        if let Who::Node(node) = self.who {
            let _ = world.mend_disk(node); // if the journal cannot be written, that is noticed elsewhere
        }
    }
}

/// The call that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failing {
    /// A sync fails: the node must exit.
    Sync,
    /// A write, truncation or allocation fails: the node may exit. It may also retry, because segments of the log are prepared in advance.
    Write,
    /// A write is short and reports it: the node must write the rest.
    ShortWrite,
}

/// Makes one call fail. If the node exits because of it, it is started again.
#[derive(Debug)]
pub struct Fail {
    /// The node.
    pub who: Who,
    /// The kind of call.
    pub what: Failing,
    /// Which call fails; 1 is the next.
    pub nth: u64,
}

/// EIO, the error of a failing disk.
const EIO: i32 = 5;

impl Fault for Fail {
    fn kind(&self) -> &'static str {
        match self.what {
            Failing::Sync => "failed sync",
            Failing::Write => "failed write",
            Failing::ShortWrite => "short write",
        }
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        let node = self.who.resolve(world);
        self.who = Who::Node(node);
        let nth = self.nth;
        let fault = match self.what {
            Failing::Sync => powerloss::Fault::SyncFails { nth, errno: EIO },
            Failing::Write => powerloss::Fault::WriteFails { nth, errno: EIO },
            Failing::ShortWrite => powerloss::Fault::WriteIsShort { nth },
        };
        world.spoil_disk(node, fault)
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        if let Who::Node(node) = self.who {
            let _ = world.mend_disk(node); // if the journal cannot be written, that is noticed elsewhere
            let _ = world.start(node); // fails if the node has not exited
        }
    }
}

/// Fills a small disk.
#[derive(Debug)]
pub struct FullDisk {
    /// The node.
    pub node: usize,
}

impl Fault for FullDisk {
    fn kind(&self) -> &'static str {
        "full disk"
    }

    fn begin(&mut self, _id: u64, world: &mut World) -> Act {
        world.fill_disk(self.node)
    }

    fn end(&mut self, _id: u64, world: &mut World) {
        let _ = world.empty_disk(self.node); // fails if it is already empty
    }
}
