//! [`SimPlatform`]: the platform for the driver of a simulated node: its machine's clocks, an in-memory engine, and a
//! list of jobs that run when the simulation decides.
//!
//! It also sees the core's outputs: it writes them to the trace, keeps the latest messages to peers for an
//! eavesdropper, and extends messages to imitate a later version.

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dstore_driver::{Job, Mail, Platform, SnapshotJob, Step};
use dstore_net::{Address, Mailbox, Target};
use dstore_node::{Entry, LocalDescriptor, Now, Output, Witnessed};
use dstore_rpc::NodeId;
use dstore_storage::{LogOp, MemoryEngine, RangeId};
use prost::Message as _;

use crate::lossy::LossyPost;
use crate::trace::Digest;

/// Number of recent messages to keep.
const SAID_MAX: usize = 8;

/// A message is lost by giving it this method, which no node knows.
const LOST_METHOD: u32 = 60_002;

/// The first field of a consensus message.
#[derive(prost::Message)]
struct Addressed {
    #[prost(uint64, tag = "1")]
    range: u64,
}

/// See the [module](self).
pub struct SimPlatform {
    /// The time until the process's next turn.
    pub now: Now,
    /// Whether it imitates a later version, with fields and methods that others do not know.
    pub newer: bool,
    /// Whether it has logged an entry with a shape since this was reset; none if entries are not looked at.
    pub shapes_logged: Option<bool>,
    /// The last table of its peers' disks that the node has stored.
    pub witnessed: Option<Witnessed>,
    /// The operations that have deleted log entries since this was reset.
    pub log_cuts: Vec<LogOp>,
    /// The number of writes to the log since this was reset.
    pub log_writes: u32,
    /// The range whose consensus messages are lost.
    pub muted: Option<RangeId>,
    /// The only node that these messages do not reach; all nodes if none.
    pub muted_for: Option<NodeId>,
    /// The nodes that the core has ever named as its peers.
    pub peers: BTreeSet<NodeId>,
    /// Approximate size of a snapshot's chunks and of a job's steps.
    chunk_bytes: usize,
    jobs: Vec<Job<Arc<MemoryEngine>>>,
    mailbox: Option<Mailbox<Mail>>,
    /// Lines for the trace.
    notes: Vec<String>,
    /// Receivers of messages since the last call.
    sent: Vec<NodeId>,
    /// The latest messages sent to peers.
    said: VecDeque<(u32, Bytes)>,
    lossy: Option<LossyPost>,
}

impl SimPlatform {
    /// Creates a platform without jobs.
    pub(crate) fn new(now: Now, chunk_bytes: usize, newer: bool, lossy: Option<LossyPost>) -> SimPlatform {
        SimPlatform {
            now,
            newer,
            shapes_logged: None,
            witnessed: None,
            log_cuts: Vec::new(),
            log_writes: 0,
            muted: None,
            muted_for: None,
            peers: BTreeSet::new(),
            chunk_bytes,
            jobs: Vec::new(),
            mailbox: None,
            notes: Vec::new(),
            sent: Vec::new(),
            said: VecDeque::new(),
            lossy,
        }
    }

    /// The waiting jobs.
    pub fn jobs(&self) -> &[Job<Arc<MemoryEngine>>] {
        &self.jobs
    }

    /// Runs one of the waiting jobs, or a part of it. Returns its name, and whether it was to replace data.
    pub fn work(&mut self, number: usize) -> (&'static str, bool) {
        let mut job = self.jobs.swap_remove(number);
        let said = (name_of(&job), matches!(job, Job::Snapshot(SnapshotJob::Install(..))));
        if let Job::Snapshot(SnapshotJob::Export(_, export)) = &mut job {
            export.set_chunk_bytes(self.chunk_bytes);
        }
        match job.step(self.chunk_bytes) {
            Step::Done(mail) => {
                if let Some(mailbox) = &self.mailbox {
                    // Fails only if the loop has ended.
                    let _ = mailbox.post(mail);
                }
            }
            Step::Pause(job, _) => self.jobs.push(job),
        }
        said
    }

    /// The trace lines since the last call.
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    /// The receivers of messages since the last call.
    pub fn take_sent(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.sent)
    }

    /// The latest messages to peers since the last call.
    pub fn said_lately(&mut self) -> VecDeque<(u32, Bytes)> {
        std::mem::take(&mut self.said)
    }

    /// Traces the entries of splits and merges.
    fn see_shapes(&mut self, ops: &[LogOp]) {
        let Some(shapes_logged) = &mut self.shapes_logged else { return };
        for op in ops {
            let LogOp::Append { range, entries } = op else { continue };
            for entry in entries {
                let last = Entry::decode(&entry.payload).ok().and_then(|mut entry| entry.ops.pop());
                if let Some(shape) = last.as_ref().and_then(LocalDescriptor::from_write_op) {
                    self.notes.push(format!("logs at entry {} of range {range}: {shape:?}", entry.position()));
                    *shapes_logged = true;
                }
            }
        }
    }

    /// Whether a message to a peer is lost.
    fn loses(&mut self, to: NodeId, method: u32, body: &[u8]) -> bool {
        let muted =
            self.muted.filter(|_| method == dstore_node::RAFT_METHOD && self.muted_for.is_none_or(|node| node == to));
        muted.is_some_and(|range| Addressed::decode(body).is_ok_and(|it| it.range == range.0))
            || self.lossy.as_mut().is_some_and(|lossy| lossy.loses(self.now.mono.as_nanos(), to, method))
    }

    /// Records a message to a peer. A later version adds unknown fields to it.
    fn say(&mut self, method: u32, body: &mut Bytes) {
        self.extend(body);
        if self.said.len() == SAID_MAX {
            self.said.pop_front();
        }
        self.said.push_back((method, body.clone()));
    }

    /// Appends two unknown fields to a message: number 1000, a varint, and number 1001, bytes.
    fn extend(&self, body: &mut Bytes) {
        if self.newer {
            let mut longer = BytesMut::from(&body[..]);
            longer.extend_from_slice(&[0xc0, 0x3e, 7, 0xca, 0x3e, 3, b'n', b'e', b'w']);
            *body = longer.freeze();
        }
    }
}

impl Platform for SimPlatform {
    type Engine = Arc<MemoryEngine>;

    fn now(&self) -> Now {
        self.now
    }

    fn start(&mut self, job: Job<Arc<MemoryEngine>>, mailbox: &Mailbox<Mail>) -> std::io::Result<()> {
        self.mailbox.get_or_insert_with(|| mailbox.clone());
        self.jobs.push(job);
        Ok(())
    }

    fn store_witnessed(&mut self, witnessed: Witnessed, _: Mailbox<Mail>) {
        self.witnessed = Some(witnessed);
    }

    fn target(&self, address: &str) -> Result<Target, String> {
        Ok(Address::Unix(PathBuf::from(address)).into())
    }

    fn see(&mut self, output: &mut Output) {
        let note = match output {
            Output::Peer { node, address } => {
                self.peers.extend(address.is_some().then_some(*node));
                format!("peer {node} is at {address:?}")
            }
            Output::Key { node, key } => format!("node {node} has key {key}"),
            Output::Invitations(secrets) => format!("{} invitations", secrets.len()),
            Output::SendSnapshot { to, transfer, body, .. } => {
                self.say(dstore_node::SNAPSHOT.number, body);
                format!("sends {to} a snapshot, transfer {transfer}")
            }
            Output::Install { range, .. } => format!("lets a snapshot into range {range}"),
            Output::Removed => "was removed".to_owned(),
            Output::Refuted { node, .. } => format!("finds that the disk of node {node} went back in time"),
            Output::RolledBack(finding) => format!("hears from {} that its disk went back in time", finding.witness),
            Output::Checksum { range, .. } => format!("sums up range {range}"),
            Output::Write { range, ticket, ops } => {
                self.see_shapes(ops);
                self.log_writes += 1;
                let is_cut = |op: &&LogOp| !matches!(op, LogOp::Append { .. } | LogOp::SetHardState { .. });
                self.log_cuts.extend(ops.iter().filter(is_cut).cloned());
                format!("writes {ticket} of range {range}: {}", Ops(ops))
            }
            Output::Send { to, method, body } => {
                if let Some(lossy) = self.lossy.as_mut().filter(|_| *method == dstore_node::TRANSACT_METHOD) {
                    *body = lossy.pass(self.now.mono.as_nanos(), *to, body.clone());
                }
                if self.loses(*to, *method, body) {
                    *method = LOST_METHOD;
                }
                self.say(*method, body);
                self.sent.push(*to);
                format!("sends {to} message {method}, {}", Digest(body))
            }
            Output::Call { to, token, method, body, .. } => {
                self.say(*method, body);
                format!("calls {to}, call {token}, method {method}, {}", Digest(body))
            }
            Output::Answer { request, result } => {
                if let Ok(body) = result {
                    self.extend(body);
                }
                format!("answers call {} of link {}", request.get(), request.link().0)
            }
            Output::Reply { .. }
            | Output::Replies { .. }
            | Output::Close { .. }
            | Output::Shutdown
            | Output::Pause { .. }
            | Output::Resume { .. }
            | Output::RoundEnded { .. }
            | Output::BufferInput { .. }
            | Output::WriteBack(_)
            | Output::Witnessed(_)
            | Output::PasswordStored(_)
            | Output::BackUp(_)
            | Output::Rdb(_)
            | Output::Read(_) => return,
        };
        self.notes.push(note);
    }
}

fn name_of<E>(job: &Job<E>) -> &'static str {
    match job {
        Job::WriteBack(_) => "the write buffer is written back",
        Job::Read(_) => "what was not in memory is read",
        Job::Flush(_) => "the engine is flushed",
        Job::Checksum(..) => "a part of the data is summed up",
        Job::Snapshot(SnapshotJob::Export(..)) => "a chunk is read",
        Job::BackUp(_) => "a piece is read for a backup",
        Job::Snapshot(SnapshotJob::Stage(..)) => "a part of a snapshot is taken in",
        Job::Snapshot(SnapshotJob::Discard(_)) => "a part of a snapshot is deleted",
        Job::Snapshot(SnapshotJob::Install(..)) => "a snapshot replaces the data",
    }
}

/// Formats log operations for the trace.
struct Ops<'a>(&'a [LogOp]);

impl std::fmt::Display for Ops<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for op in self.0 {
            match op {
                LogOp::Append { range, entries } => {
                    let (first, last) = (&entries[0], &entries[entries.len() - 1]);
                    write!(f, "range {range} entries {} to {}; ", first.position(), last.position())?;
                }
                LogOp::SetHardState { range, state } => {
                    write!(f, "range {range} term {} vote {}; ", state.term, state.vote)?;
                }
                other => write!(f, "{other:?}; ")?,
            }
        }
        Ok(())
    }
}
