//! `dstore cluster`: shows and manages a cluster from outside.
//!
//! [`command`] is the command line. [`administer`] changes members and placement, and [`ranges`] splits and merges ranges. Both use an ACL
//! user's RESP connection ([`dstore_client::link`]); [`administer`] can also use the peer protocol with the cluster's secret.

pub(crate) mod administer;
pub(crate) mod churn;
pub(crate) mod command;
mod drain;
mod operations;
mod policy;
pub(crate) mod ranges;
mod relay;
mod reset_time;
pub(crate) mod status;
