//! [`KeySample`]: names of a database's keys, each taken with the same probability, from which RANDOMKEY draws.

use std::sync::Arc;

use bytes::Bytes;

/// The memory of a sample: about 12,000 short names. The next sample takes as much while it is collected.
const BYTES_MAX: usize = 1 << 20;

/// What a node keeps of one database. It is cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct KeySample {
    /// What the last complete walk has found.
    pub(crate) complete: Option<Arc<Names>>,
    /// A walk in progress, and the data key at which it goes on.
    pub(crate) partial: Option<(Arc<Names>, Bytes)>,
    /// The draws since the last walk, and those of them whose key was gone.
    pub(crate) draws: u64,
    pub(crate) misses: u64,
    /// How many different names these draws have taken from `complete`, if that lacks some keys. They are its first ones.
    pub(crate) used: u64,
}

/// The names that a walk has kept.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    /// Each has a random ticket, which is at most `ticket_max`.
    kept: Vec<(u64, Bytes)>,
    ticket_max: u64,
    bytes: usize,
    /// The number of names that the walk has found.
    pub(crate) offered: u64,
    /// The date and the number of keys when the walk began.
    pub(crate) at_ms: u64,
    pub(crate) keys: u64,
}

impl Names {
    pub(crate) fn new(at_ms: u64, keys: u64) -> Names {
        Names { kept: Vec::new(), ticket_max: u64::MAX, bytes: 0, offered: 0, at_ms, keys }
    }

    /// Keeps a name if its ticket is among the lowest.
    pub(crate) fn offer(&mut self, ticket: u64, name: &[u8]) {
        let bytes_of = |name: &[u8]| name.len() + size_of::<(u64, Bytes)>();
        self.offered += 1;
        if ticket > self.ticket_max {
            return;
        }
        self.bytes += bytes_of(name);
        self.kept.push((ticket, Bytes::copy_from_slice(name)));
        while self.bytes > BYTES_MAX && self.kept.len() > 1 {
            let lowest = self.kept.iter().map(|(ticket, _)| *ticket).min().unwrap_or(0);
            self.ticket_max = lowest + (self.ticket_max - lowest) / 4 * 3;
            self.kept.retain(|(ticket, _)| *ticket <= self.ticket_max);
            self.bytes = self.kept.iter().map(|(_, name)| bytes_of(name)).sum();
        }
    }

    /// Ends the walk. Unless all names were kept, they are put into a random order, so that the first ones are a fair sample too.
    pub(crate) fn complete(mut self) -> Arc<Names> {
        if !self.has_all() {
            self.kept.sort_unstable_by_key(|(ticket, _)| *ticket);
        }
        Arc::new(self)
    }

    /// Whether it has kept every name that was offered.
    pub(crate) fn has_all(&self) -> bool {
        self.ticket_max == u64::MAX
    }

    pub(crate) fn len(&self) -> u64 {
        self.kept.len() as u64
    }

    pub(crate) fn get(&self, place: u64) -> Option<&Bytes> {
        self.kept.get(place as usize).map(|(_, name)| name)
    }
}
