//! The commands for time series.

mod arguments;
pub(super) mod create;
pub(super) mod filtered;
mod query;
pub(super) mod read;
mod replies;
pub(super) mod rules;
pub(super) mod write;
