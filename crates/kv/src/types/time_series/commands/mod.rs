//! The commands for time series.

mod arguments;
pub(super) mod create;
pub(super) mod filtered;
pub(super) mod parts;
mod query;
pub(super) mod read;
mod replies;
pub(super) mod rules;
pub(super) mod write;
