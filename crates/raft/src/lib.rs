//! Raft consensus as a pure state machine.
//!
//! Raft keeps a log of commands identical on several nodes, as long as a majority of them works (Ongaro and Ousterhout,
//! "In Search of an Understandable Consensus Algorithm", 2014; Ongaro's dissertation of the same year goes further, and
//! "section" refers to it unless the paper is named). One node leads for a *term*. It appends commands to its log and
//! sends them to the others. An entry that is durable on a majority is *committed*: it can never be lost, and all nodes
//! apply it in the same order.
//!
//! This crate only makes decisions: it has no sockets, disk, threads, clock or source of randomness. Events come in
//! through method calls; actions come out of [`Raft::ready`]. The same code runs in a server, in a simulator and in
//! golden scripts, with the same results.
//!
//! Read [`Raft`] and [`Ready`] first.
//!
//! # Contract
//!
//! ```text
//!   Raft::step      a message came              Ready::messages         send now
//!   Raft::tick      time passed                 Ready::persist          write, then send its messages,
//!   Raft::propose   a client wants something                            then call Raft::persisted
//!   Raft::read      a client asks something     Ready::committed        apply, then call Raft::applied
//!   Raft::persisted a write is durable          Ready::reads            answer now
//!   Raft::applied   entries are applied         Ready::snapshots_wanted produce, then call Raft::snapshot_produced
//! ```
//!
//! - Writes complete in the order of their numbers; any number may be in flight. Nothing else waits for them.
//! - Committed entries may be applied before they are durable *on this node*: a majority of others has them. So after a
//!   crash the applied state may be ahead of the log. [`Raft::new`] then restarts the log at the applied entry.
//! - All times come from one monotonic clock that also runs while the machine is suspended, sampled after the input was
//!   read. Leases are checked against the time given to [`Raft::ready`], when a read is released.
//! - The data of a snapshot is transferred outside of this crate. Pass its [`Body::Snapshot`] to `step` when all data
//!   has arrived; [`Persist`] tells when to install it.
//! - An idle group costs its leader one heartbeat per interval, and its followers only the answer. [`Raft::deadline`]
//!   tells when a node must be called next, so thousands of groups can share one timer heap.
//!
//! # Guarantees
//!
//! - *Election safety*: at most one leader per term. *Log matching*: two logs with an entry of the same index and term
//!   are equal up to it. *Leader completeness*: a leader has every entry committed in earlier terms. *State machine
//!   safety*: no two nodes apply different entries at the same index. (Figure 3 of the paper.)
//! - A read sees everything that was committed, on any node, before it was requested.
//! - No message from a peer makes a node panic; [`StepError`] describes what was wrong with it. Conditions that only a
//!   bug in this crate or the driver could cause are asserted, also in release builds.
//!
//! # Caveats
//!
//! - Members are trusted: Raft tolerates crashes, not lies. Messages are only checked for consistency.
//! - Reads under a lease rely on clocks whose *rates* differ by at most [`Config::clock_drift_ppm_max`].
//! - A node that lost its disk must not come back under its old [`NodeId`].
//! - A follower that installs a snapshot acknowledges nothing else until that is done, since writes complete in order.
//!
//! # Example
//!
//! A single node, which elects itself as soon as its vote is durable.
//!
//! ```
//! use dstore_raft::*;
//!
//! let now = Time::from_millis(0);
//! let first = Restored::bootstrap(Configuration::new([NodeId(1)], []));
//! let mut raft = Raft::new(NodeId(1), Config::default(), first, MemLog::default(), now, 7)?;
//! raft.campaign(now);
//! let mut applied = Vec::new();
//! let mut work = |raft: &mut Raft<MemLog>| {
//!     while let Some(ready) = raft.ready(now) {
//!         if let Some(write) = ready.persist {
//!             if let Some(base) = write.restart_log {
//!                 raft.storage_mut().restart(base);
//!             }
//!             raft.storage_mut().append(write.entries);
//!             raft.persisted(now, write.number);
//!         }
//!         for entry in ready.committed {
//!             raft.applied(entry.index);
//!             applied.push(entry.data);
//!         }
//!     }
//! };
//! work(&mut raft);
//! assert_eq!(raft.role(), Role::Leader);
//! raft.propose(["hello".into()])?;
//! work(&mut raft);
//! // The blank entry that opens a leader's term, then ours.
//! assert_eq!(applied, ["", "hello"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

/// Records that a marked place was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

/// Whether a planted bug is active. Outside of tests this is the constant `false`.
macro_rules! planted {
    ($raft:expr, $bug:ident) => {{
        #[cfg(test)]
        {
            $raft.config.planted_bug == Some(crate::planted::Bug::$bug)
        }
        #[cfg(not(test))]
        {
            false
        }
    }};
}

mod config;
mod configuration;
mod log;
#[cfg(feature = "marks")]
pub mod marks;
mod message;
#[cfg(test)]
mod planted;
mod progress;
mod quorum;
mod raft;
mod reads;
mod ready;
mod rounds;
mod storage;
#[cfg(test)]
mod testing;
mod types;

pub use config::{Config, ConfigError};
pub use configuration::{Change, Configuration, ConfigurationError, MEMBERS_MAX};
pub use message::{Body, Handover, Message, ReadContext, SnapshotMeta};
pub use progress::ProgressState;
pub use raft::{PeerStatus, Raft, Restored, Status};
pub use ready::{
    Leadership, Persist, ProposalDropped, Proposed, ReadDropped, ReadId, ReadReady, Ready, Role, StartError, StepError,
    TransferRefused,
};
pub use storage::{LogStorage, MemLog, ReadLogError};
pub use types::{Entry, EntryId, EntryKind, HardState, LogIndex, NodeId, Term, Time};
