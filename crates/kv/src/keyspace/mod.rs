//! What concerns keys of any type: their commands, expiry, eviction and events.

pub(crate) mod administer;
pub(crate) mod dump;
pub(crate) mod events;
pub(crate) mod eviction;
pub(crate) mod expiry;
pub(crate) mod feed;
pub(crate) mod garbage;
pub(crate) mod glob;
pub(crate) mod handlers;
pub(crate) mod keys;
pub(crate) mod object;
pub(crate) mod position;
pub(crate) mod random;
pub(crate) mod receipts;
pub(crate) mod rename;
pub(crate) mod scan;
mod sizes;
pub(crate) mod sort;
pub(crate) mod sweep;
pub(crate) mod versions;
pub(crate) mod waiting;
