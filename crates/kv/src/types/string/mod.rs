//! Strings, and strings as numbers.

pub(crate) mod commands;
mod comparison;
mod counters;
pub(super) mod descriptor;
pub(crate) mod draft;
pub(crate) mod handlers;
mod increx;
mod lcs;
pub(crate) mod options;
