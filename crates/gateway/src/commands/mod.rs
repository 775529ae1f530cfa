//! Commands that the gateway answers itself, as functions over the parts that they need. A command that concerns one
//! part alone is a method of that part.

pub(crate) mod archive;
pub(crate) mod client;
mod client_filter;
pub(crate) mod client_query;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod contact;
pub(crate) mod cursors;
pub(crate) mod discovery;
pub(crate) mod handover;
pub(crate) mod hosts;
pub(crate) mod inquiries;
pub(crate) mod leaders;
mod level_20;
pub(crate) mod maintenance;
pub(crate) mod monitor;
pub(crate) mod operator;
pub(crate) mod primary;
pub(crate) mod script_kill;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod sharding;
pub(crate) mod topology;
