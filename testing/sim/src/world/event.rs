//! [`Event`]: what waits in the event queue.

use crate::nemesis::{Fault, Kind};
use crate::network::{End, Machine as MachineId, StreamId};
use crate::time::Moment;

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Event {
    /// Data or an event arrives at one end of a stream.
    Arrive(StreamId, End),
    /// The loop of a machine turns, unless that was postponed.
    Turn(MachineId),
    /// A machine's disk completes a sync for the current process.
    Sync(MachineId),
    /// A background job of a machine's process completes.
    Work(MachineId),
    /// A machine's engine flushes by itself.
    Flush(MachineId),
    /// A timer of a client.
    Client(usize),
    /// The next fault.
    Fault,
    /// A fault that aims at a certain moment, with its duration.
    Aimed(Kind, Fault, Moment),
    /// The next request to split or merge.
    Reshape,
    /// The next request to move a replica or change the policy.
    Relocate,
    /// The rolling upgrade begins.
    Upgrade,
    /// The next request to finalize it.
    Finalize,
    /// All dates get this error, in microseconds.
    ShiftDates(i64),
    /// The operator resets the cluster's time.
    ResetTime,
    /// A fault ends.
    End(Ending),
}

/// The end of a fault.
#[derive(Debug)]
pub(super) enum Ending {
    Partition(Vec<(MachineId, MachineId)>),
    /// Connections that one side treats as broken during a partition.
    Stray(MachineId, MachineId),
    Crash(MachineId),
    Pause(MachineId),
    Slow(Vec<(MachineId, MachineId)>),
    Broken(MachineId),
    Sluggish(MachineId),
    Full(MachineId),
    /// The pause between two blockades ends; with their length and the end of the fault.
    Flap(Vec<(MachineId, MachineId)>, Moment, Moment),
    Rot(MachineId),
    RollBack(MachineId),
    Stranger,
}
