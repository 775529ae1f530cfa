//! [`Shutdown`]: how a node stops.
//!
//! In an orderly shutdown the node first transfers its leadership and its role as the primary, so that the cluster keeps working. Then it finishes its clients'
//! requests, lets the log archiver copy the last writes, and finally closes the connections to peers. After a [`Fatal`] error it stops at once.

use std::time::{Duration, Instant};

use dstore_net::LoopError;
use dstore_node::{NodeError, RolledBack};
use dstore_rpc::ClusterId;
use dstore_storage::LogError;

/// Maximum time for the transfer of leadership. A successor needs a few milliseconds.
const HAND_OVER: Duration = Duration::from_secs(1);

/// Maximum time for clients to receive their last replies after the shutdown began.
const DRAIN: Duration = Duration::from_secs(5);

/// Maximum time to send the last messages to peers after the clients are gone.
const LINGER: Duration = Duration::from_secs(1);

/// Whether the node is stopping, and why.
#[derive(Default)]
pub(crate) struct Shutdown {
    /// The current phase, and its deadline.
    phase: Option<(Phase, Instant)>,
    /// Set once the node is no member any more.
    removal: Option<Fatal>,
    /// The first fatal error. After it, nothing is answered any more.
    fatal: Option<Fatal>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Transferring leadership.
    HandingOver,
    /// Finishing client requests, which still needs the peers.
    Draining,
}

/// The next step of an orderly shutdown.
#[derive(Debug, PartialEq)]
pub(crate) enum ShutdownStep {
    /// Close each client after its last reply.
    DrainClients,
    /// End the loop within this time.
    StopLoop(Duration),
}

impl Shutdown {
    pub(crate) fn begin(&mut self, now: Instant, is_handing_over: bool) {
        self.phase = Some((Phase::HandingOver, if is_handing_over { now + HAND_OVER } else { now }));
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.phase.is_some()
    }

    /// Ends the current phase if its work is done or its time is up.
    pub(crate) fn advance(&mut self, now: Instant, leads: bool, has_clients: bool) -> Option<ShutdownStep> {
        match self.phase? {
            (Phase::HandingOver, deadline) => (!leads || now >= deadline).then(|| {
                self.phase = Some((Phase::Draining, now + DRAIN));
                ShutdownStep::DrainClients
            }),
            (Phase::Draining, deadline) => (!has_clients || now >= deadline).then_some(ShutdownStep::StopLoop(LINGER)),
        }
    }

    /// The node was removed from `cluster`. Its data directory is marked after the loop has ended.
    pub(crate) fn set_removed(&mut self, cluster: ClusterId, is_lost: bool) {
        tracing::warn!("this node was removed from its cluster and stops");
        self.removal = Some(if is_lost { Fatal::Lost { cluster } } else { Fatal::Removed { cluster } });
    }

    pub(crate) fn fail(&mut self, fatal: Fatal) {
        tracing::error!("stopping: {fatal}");
        self.fatal.get_or_insert(fatal);
    }

    pub(crate) fn fatal(&self) -> Option<&Fatal> {
        self.fatal.as_ref()
    }

    pub(crate) fn take_fatal(&mut self) -> Option<Fatal> {
        self.fatal.take()
    }

    /// Why the node stopped, unless it was asked to.
    pub(crate) fn into_reason(self) -> Option<Fatal> {
        self.fatal.or(self.removal)
    }
}

/// Why a node stopped serving without a request to stop.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The core failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The log failed. This is the original failure, even if the loop first hears of a later write that was refused.
    #[error(transparent)]
    Log(LogError),
    /// The system cannot start another thread.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    /// The event loop failed.
    #[error(transparent)]
    Loop(#[from] LoopError),
    /// The peers belong to another cluster.
    #[error("the peers belong to cluster {theirs}, this data directory to cluster {ours}: it is in the wrong place")]
    Foreign {
        /// The cluster in this node's data directory.
        ours: ClusterId,
        /// The peers' cluster.
        theirs: ClusterId,
    },
    /// Another process runs with this node's identity.
    #[error(
        "this node, {node}, runs elsewhere, or did so later: data directory and copy cannot both be used. Remove this one; or make another cluster of it with `dstore debug recover`"
    )]
    Duplicate {
        /// The node's id.
        node: String,
    },
    /// The node runs on an older copy of its disk.
    #[error(
        "this data directory went back in time: {} has seen this node write more than the directory holds. It is a restored \
         snapshot or a copy, so this node must neither vote nor serve",
        .0.witness
    )]
    RolledBack(Box<RolledBack>),
    /// The node was removed from its cluster.
    #[error(
        "this node was removed from cluster {cluster} and does not serve any more; to join again it needs a new data directory, \
         and `join` instead of `peers` in its settings"
    )]
    Removed {
        /// The cluster that it belonged to.
        cluster: ClusterId,
    },
    /// A recovery has declared the node lost.
    #[error(
        "this node was removed from cluster {cluster} by a recovery and does not serve any more; to join again it needs a new data \
         directory, and `join` instead of `peers` in its settings. This directory may have writes that the cluster has lost: \
         `dstore debug recover` makes a separate cluster of it"
    )]
    Lost {
        /// The cluster that it belonged to.
        cluster: ClusterId,
    },
}

impl From<LogError> for Fatal {
    fn from(error: LogError) -> Fatal {
        Fatal::Log(error.into_first())
    }
}

impl Fatal {
    /// Whether the disk returned damaged data, so that the data must come from another replica.
    pub fn is_damage(&self) -> bool {
        match self {
            Fatal::Node(error) => error.is_corruption(),
            Fatal::Log(error) => matches!(error, LogError::Damaged { .. }),
            _ => false,
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use super::*;

    #[test]
    fn a_phase_ends_when_its_work_is_done_or_its_time_is_up() {
        for (hand_over, drain, is_busy) in [(Duration::ZERO, Duration::ZERO, false), (HAND_OVER, DRAIN, true)] {
            let (mut shutdown, now) = (Shutdown::default(), Instant::now());
            shutdown.begin(now, true);
            assert_eq!(shutdown.advance(now, true, false), None);
            assert_eq!(shutdown.advance(now + hand_over, is_busy, true), Some(ShutdownStep::DrainClients));
            assert_eq!(shutdown.advance(now + hand_over, false, true), None);
            assert_eq!(shutdown.advance(now + hand_over + drain, true, is_busy), Some(ShutdownStep::StopLoop(LINGER)));
        }
    }
}
