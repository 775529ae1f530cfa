//! [`Subscribers`]: how many clients listen to each channel, for PUBLISH and PUBSUB NUMSUB in scripts.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use dstore_resp::glob_matches;

/// What a client subscribes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subscribed {
    /// A channel.
    Channel,
    /// The channels that match a pattern.
    Pattern,
    /// A shard channel.
    Shard,
}

/// The subscribers at all nodes. A gateway keeps the counts current, and scripts read them on any thread.
#[derive(Clone, Debug, Default)]
pub struct Subscribers(Arc<RwLock<[BTreeMap<Bytes, u64>; 3]>>);

impl Subscribers {
    /// Sets the number of clients of a channel or pattern.
    pub fn set(&self, kind: Subscribed, name: &[u8], clients: u64) {
        let counts = &mut self.0.write().unwrap_or_else(PoisonError::into_inner)[kind as usize];
        match clients {
            0 => counts.remove(name),
            _ => counts.insert(Bytes::copy_from_slice(name), clients),
        };
    }

    /// The number of clients of a channel or pattern.
    pub fn get(&self, kind: Subscribed, name: &[u8]) -> u64 {
        self.0.read().unwrap_or_else(PoisonError::into_inner)[kind as usize].get(name).copied().unwrap_or(0)
    }

    /// The clients that would receive a message. `spend` counts the work for each pattern.
    ///
    /// # Errors
    /// Those of `spend`.
    pub fn receivers<E>(
        &self,
        kind: Subscribed,
        channel: &[u8],
        spend: impl Fn(u64) -> Result<(), E>,
    ) -> Result<u64, E> {
        let mut receivers = self.get(kind, channel);
        if kind == Subscribed::Channel {
            for (pattern, clients) in
                &self.0.read().unwrap_or_else(PoisonError::into_inner)[Subscribed::Pattern as usize]
            {
                spend(((pattern.len() + 1) * (channel.len() + 1)) as u64)?;
                receivers = receivers.saturating_add(if glob_matches(pattern, channel) { *clients } else { 0 });
            }
        }
        Ok(receivers)
    }
}
