//! The node's log lines: [`mod@format`] formats them, [`rate_limit`] limits their number, and [`output`] writes them.

pub mod format;
pub mod output;
mod rate_limit;
