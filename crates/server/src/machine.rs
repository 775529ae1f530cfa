//! [`Machine`]: the platform of a node's driver in production: the machine's clocks, RocksDB, and threads.

use std::path::PathBuf;

use dstore_config::{PeerAddress, clock};
use dstore_driver::{Job, Mail, Platform};
use dstore_net::{Mailbox, Target};
use dstore_node::{Now, RdbRequest, Witnessed};
use dstore_rpc::service::{Incoming, Origin, Outcome};

use crate::bootstrap::Founders;
use crate::history::WitnessFile;
use crate::long_turns;
use crate::password_file;
use crate::rdb_transfers::RdbTransfers;
use crate::workers::{SharedEngine, Workers};

/// See the [module](self).
pub struct Machine {
    /// Answers nodes that try to bootstrap another cluster.
    pub founders: Founders,
    /// The threads that block on the disk.
    pub workers: Workers,
    /// Stores what the node has seen of its peers' disks.
    pub witness_file: WitnessFile,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// Serves `redis-cli --rdb`.
    pub rdb_transfers: RdbTransfers,
}

impl Platform for Machine {
    type Engine = SharedEngine;

    fn now(&self) -> Now {
        clock::now()
    }

    fn start(&mut self, job: Job<SharedEngine>, mailbox: &Mailbox<Mail>) -> std::io::Result<()> {
        self.workers.start(job, mailbox)
    }

    fn note_turn(&mut self) {
        long_turns::note_turn();
    }

    fn store_witnessed(&mut self, witnessed: Witnessed, mailbox: Mailbox<Mail>) {
        self.witness_file.store(witnessed, mailbox);
    }

    fn note_password(&mut self, digest: &str) {
        password_file::note_stored(&self.data_dir, digest);
    }

    fn start_rdb_transfer(&mut self, request: RdbRequest, mailbox: Mailbox<Mail>) -> Result<(), String> {
        self.rdb_transfers.start(request, mailbox)
    }

    fn target(&self, address: &str) -> Result<Target, String> {
        address.parse().map(|address: PeerAddress| address.target()).map_err(|error| format!("{error:#}"))
    }

    fn answer(&mut self, origin: &Origin, incoming: Incoming) -> Result<Option<Outcome>, Incoming> {
        self.founders.answer(origin, incoming)
    }
}
