//! [`Omission`]: what a file holds about a key besides its elements and its deadline.

use std::fmt;

/// Something about a key that neither the events nor the kept bytes carry. A caller that copies the key must name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omission {
    /// Members of a set expire, as in Redis 8.12.
    MemberDeadlines,
    /// Fields or members expire by KeyDB's EXPIREMEMBER.
    KeyDbDeadlines,
    /// BLESS of Redis 8.12 protects the key from eviction.
    NoEviction,
    /// Modules have attached data to the key, as they can from Redis 8.6 on.
    ModuleMetadata,
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Omission::MemberDeadlines => "the deadlines of its members",
            Omission::KeyDbDeadlines => "the deadlines that KeyDB's EXPIREMEMBER gave its fields or members",
            Omission::NoEviction => "its protection from eviction (BLESS)",
            Omission::ModuleMetadata => "the metadata that a module attached to it",
        })
    }
}
