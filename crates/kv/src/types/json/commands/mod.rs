//! The JSON commands.
//!
//! For a JSONPath, most reply with an array that has one element for each selected value, and nil for a value of the wrong type. For a legacy
//! path, a read replies about the first selected value, and a write about the last one that it has changed. The replies for missing keys and
//! values follow no rule: they are those of Redis.

mod arguments;
pub(super) mod arrays;
mod each;
pub(super) mod get;
pub(super) mod inspect;
pub(super) mod remove;
mod replies;
pub(super) mod scalars;
pub(super) mod set;
