//! Connects the operators' tools to a cluster, and judges the cluster's health.
//!
//! [`access`] reads addresses and credentials from the command line, and [`link`] sends commands. [`info`] parses one node's
//! answer to INFO, and [`status`] combines the answers of all nodes. The web console uses [`status`] too, so it judges by the
//! same rules as `dstore cluster status`. Every tool ends with an [`outcome`].

pub mod access;
pub mod backups;
pub mod crossings;
pub mod debounce;
mod discovery;
pub mod gaps;
pub mod info;
pub mod link;
pub mod outcome;
pub mod password_file;
pub mod placement;
mod quorum;
pub mod second_site;
pub mod selection;
pub mod stalls;
pub mod status;
pub mod tls;
mod upgrade;
