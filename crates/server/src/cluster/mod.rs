//! `dstore cluster`: shows and manages a cluster from outside. The status is available to any client; changes of members and of placement require
//! the cluster's secret, see [`administer`]; changes of [`ranges`] require a user's rights.
//!
//! [`command`] is the command line, [`info`] parses a node's answer, [`survey`] queries all nodes, and [`status`]
//! combines and evaluates their answers. [`placement`] sums up balance and moves.

pub mod access;
pub mod administer;
pub mod churn;
pub mod command;
mod drain;
pub mod info;
pub mod placement;
mod policy;
pub mod ranges;
pub mod status;
mod survey;
