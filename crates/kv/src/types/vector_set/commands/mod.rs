//! The commands for vector sets.

mod arguments;
pub(super) mod change;
pub(super) mod inspect;
pub(super) mod names;
pub(super) mod similar;
