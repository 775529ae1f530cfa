//! [`SpoolTransport`]: carries the blocks of large cursors from the node that has their file to the gateway that has their client.

use std::collections::VecDeque;
use std::sync::Arc;

use dstore_raft::NodeId;
use dstore_range::{Spool, Spools};
use dstore_wire::spool::{SPOOL_BLOCK, SPOOL_REQUEST, SpoolBlock, SpoolRequest};
use prost::Message as _;

use super::host::Output;
use crate::evaluate::job::{JobResult, new_dispatcher_job, new_freeing_job};

/// Sends this gateway's requests for spools, and serves this node's spools on other threads. The gateway repeats lost reads.
pub struct SpoolTransport {
    me: NodeId,
    spools: Spools,
    pub(super) outputs: Vec<Output>,
    arrived: VecDeque<SpoolBlock>,
}

impl SpoolTransport {
    pub(super) fn new(me: NodeId, spools: Spools) -> SpoolTransport {
        SpoolTransport { me, spools, outputs: Vec::new(), arrived: VecDeque::new() }
    }

    /// Sends a request to the node that has the spool, which may be this one.
    pub fn send(&mut self, request: SpoolRequest) {
        match NodeId(request.spool.node) {
            to if to == self.me => self.handle_request(to, request),
            to => self.outputs.push(Output::Send {
                to,
                method: SPOOL_REQUEST.number,
                body: request.encode_to_vec().into(),
            }),
        }
    }

    /// Serves a request of the gateway on node `from`.
    pub fn handle_request(&mut self, from: NodeId, SpoolRequest { spool, block, releases }: SpoolRequest) {
        if releases {
            return self.free(self.spools.remove(&spool));
        }
        let (file, Some(block)) = (self.spools.renew(&spool), block) else { return };
        self.outputs.push(Output::Job(new_dispatcher_job(move || {
            let bytes = file.and_then(|file| file.read(block)).unwrap_or_default();
            Ok(JobResult::SpoolBlock(from, Box::new(SpoolBlock { spool, block, bytes })))
        })));
    }

    /// Passes a block that a job has read to the gateway on node `to`.
    pub(super) fn deliver(&mut self, to: NodeId, block: SpoolBlock) {
        if to == self.me {
            self.handle_block(block);
        } else {
            self.outputs.push(Output::Send { to, method: SPOOL_BLOCK.number, body: block.encode_to_vec().into() });
        }
    }

    /// Queues a block for this node's gateway.
    pub fn handle_block(&mut self, block: SpoolBlock) {
        self.arrived.push_back(block);
    }

    /// The next block for this node's gateway.
    #[inline]
    pub fn poll_block(&mut self) -> Option<SpoolBlock> {
        self.arrived.pop_front()
    }

    /// Deletes the spools whose leases have expired. Call it once a second.
    pub fn tick(&mut self) {
        self.free(self.spools.tick());
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.outputs.is_empty() && self.arrived.is_empty()
    }

    /// Deletes files on another thread, since that may wait for the disk.
    fn free(&mut self, files: impl IntoIterator<Item = Arc<Spool>>) {
        self.outputs.extend(files.into_iter().map(|file| Output::Job(new_freeing_job(file))));
    }
}
