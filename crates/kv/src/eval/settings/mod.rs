//! What the whole cluster shares and commands depend on: its settings and its users.

pub(crate) mod policy;
pub(crate) mod quota;
pub(crate) mod replaced_passwords;
pub(crate) mod search;
pub(crate) mod shared;
pub(crate) mod time_series;
pub(crate) mod tuning;
pub(crate) mod users;
