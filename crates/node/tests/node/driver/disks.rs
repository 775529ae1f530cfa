//! What the logs and the engines of a [`Cluster`] hold.

use std::collections::{BTreeMap, BTreeSet};

use dstore_node::{AppliedState, METADATA_RANGE, SYSTEM_RANGE, USER_RANGE};
use dstore_storage::{Engine, Log, LogIndex, RangeId};

use super::cluster::{Cluster, Machine};

impl Cluster {
    /// Everybody who is there makes the data durable, and cuts the log as far as nobody needs it.
    pub(crate) fn flush(&mut self) {
        self.pass(150);
        for machine in self.machines.values_mut() {
            machine.node.write_back_all().unwrap();
            machine.engine.flush().unwrap();
            let applied = |range| {
                let stored = machine.engine.get_persisted(&AppliedState::key(range)).unwrap();
                (range, AppliedState::decode(stored.as_deref()).unwrap().position.index)
            };
            let metadata = machine.node.applied(METADATA_RANGE).map(|_| METADATA_RANGE);
            let flushed: Vec<(RangeId, LogIndex)> =
                [SYSTEM_RANGE, USER_RANGE].into_iter().chain(metadata).map(applied).collect();
            machine.node.handle_flushed(self.now, &flushed);
        }
        self.settle();
    }

    /// How far the log of a range has been cut at a node.
    pub(crate) fn log_begin(&self, id: u64, range: RangeId) -> u64 {
        self.machines[&id].log.status(range).map_or(0, |status| status.begin.index.0)
    }

    /// The members whose data of a range is not that of the others.
    pub(crate) fn differing(&self, range: RangeId) -> BTreeSet<u64> {
        let sum = |machine: &Machine| {
            let spans =
                dstore_node::spans_of(range, dstore_node::stored_descriptor(&*machine.engine, range).unwrap().as_ref());
            machine.node.write_back_all().unwrap();
            dstore_storage::snapshot::checksum(&*machine.engine, &spans).unwrap()
        };
        let members = self.machines.iter().filter(|(_, machine)| !machine.removed);
        let sums: BTreeMap<u64, _> = members.map(|(id, machine)| (*id, sum(machine))).collect();
        let first = sums.values().next().cloned();
        sums.into_iter().filter(|(_, sum)| Some(sum) != first.as_ref()).map(|(id, _)| id).collect()
    }
}
