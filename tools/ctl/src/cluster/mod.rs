//! `dstore cluster`: shows and manages a cluster from outside. [`access`] reads how the cluster is named. [`administer`] changes members
//! and placement, and [`ranges`] the cuts; both over a user's [`link`].
//!
//! [`command`] is the command line, [`info`] parses a node's answer, [`survey`] queries all nodes, and [`status`]
//! combines and evaluates their answers, with [`quorum`] and [`stalls`]. [`placement`] sums up balance and moves.

pub mod access;
pub mod administer;
pub mod churn;
pub mod command;
pub mod crossings;
mod drain;
pub mod gaps;
pub mod info;
pub mod lasting;
pub mod link;
mod operations;
pub mod placement;
mod policy;
mod quorum;
pub mod ranges;
mod relay;
pub mod stalls;
pub mod status;
mod survey;
pub mod upgrade;
