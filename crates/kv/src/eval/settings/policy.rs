//! [`Policy`]: which keys are evicted when the data has reached its limit.

/// The values of Redis's `maxmemory-policy`. Nodes tell each other the numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Evict nothing; refuse writes that grow the data.
    #[default]
    NoEviction = 0,
    /// Any key.
    AllRandom = 1,
    /// The least recently used key.
    AllLru = 2,
    /// The least frequently used key.
    AllLfu = 3,
    /// Any key with an expiry.
    VolatileRandom = 4,
    /// The least recently used key with an expiry.
    VolatileLru = 5,
    /// The least frequently used key with an expiry.
    VolatileLfu = 6,
    /// The key that expires next.
    VolatileTtl = 7,
    /// The least recently modified key.
    AllLrm = 8,
    /// The least recently modified key with an expiry.
    VolatileLrm = 9,
}

impl Policy {
    /// In the order of Redis's error.
    const NAMES: [(Policy, &str); 10] = [
        (Policy::VolatileLru, "volatile-lru"),
        (Policy::VolatileLfu, "volatile-lfu"),
        (Policy::VolatileRandom, "volatile-random"),
        (Policy::VolatileTtl, "volatile-ttl"),
        (Policy::VolatileLrm, "volatile-lrm"),
        (Policy::AllLru, "allkeys-lru"),
        (Policy::AllLfu, "allkeys-lfu"),
        (Policy::AllRandom, "allkeys-random"),
        (Policy::AllLrm, "allkeys-lrm"),
        (Policy::NoEviction, "noeviction"),
    ];

    /// Parses a policy name.
    pub fn named(name: &[u8]) -> Option<Policy> {
        Policy::NAMES.iter().find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name)).map(|(policy, _)| *policy)
    }

    /// The name used by Redis.
    pub fn name(self) -> &'static str {
        Policy::NAMES.iter().find(|(policy, _)| *policy == self).map_or("noeviction", |(_, name)| name)
    }

    /// All names, for an error.
    pub(crate) fn names() -> String {
        Policy::NAMES.map(|(_, name)| name).join(", ")
    }

    /// Whether it depends on how often keys are used.
    pub fn counts_uses(self) -> bool {
        matches!(self, Policy::AllLfu | Policy::VolatileLfu)
    }

    /// Whether it depends on when keys were used.
    pub fn looks_at_use(self) -> bool {
        matches!(self, Policy::AllLru | Policy::VolatileLru) || self.counts_uses()
    }

    /// Whether only keys with an expiry are evicted.
    pub fn is_volatile(self) -> bool {
        use Policy::*;
        matches!(self, VolatileRandom | VolatileLru | VolatileLfu | VolatileTtl | VolatileLrm)
    }
}
