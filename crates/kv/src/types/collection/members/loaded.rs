//! [`Loaded`]: all pages of a collection in memory, for a command that would read most of them several times, such as SINTER.

use std::ops::ControlFlow;

use super::page::{HASHES, entries};
use super::{MemberTable, trie};
use crate::eval::error::ViewError;

/// A lookup costs about as much as loading so many members.
const MEMBERS_PER_LOOKUP: u64 = 8;

/// The memory for all collections that one command loads, and the most members that can fit into it.
const LOADED_BYTES_MAX: usize = 8 << 20;
const LOADED_MEMBERS_MAX: u64 = LOADED_BYTES_MAX as u64 / 16;

/// The lookups that a command is about to make in each of several collections.
pub(crate) struct Lookups {
    count: u64,
    bytes_left: usize,
}

impl Lookups {
    /// One for each of so many members, unless the command ends after `limit` results. 0 is no limit.
    pub(crate) fn new(members: u64, limit: u64) -> Lookups {
        Lookups { count: if limit == 0 { members } else { members.min(limit) }, bytes_left: LOADED_BYTES_MAX }
    }
}

/// See the [module](self).
pub(super) struct Loaded {
    /// The entries of all pages, in hash order.
    body: Vec<u8>,
    /// For each bucket of hashes, the offset of the first entry in it or behind it.
    offsets: Vec<u32>,
    buckets: u64,
}

fn bucket(hash: u32, buckets: u64) -> usize {
    (u64::from(hash) * buckets / HASHES) as usize
}

impl Loaded {
    fn new(body: Vec<u8>, buckets: u64) -> Loaded {
        let (mut offsets, mut at) = (Vec::with_capacity(buckets as usize), 0);
        for entry in entries(&body) {
            offsets.resize(bucket(entry.hash, buckets) + 1, at);
            at += entry.encoded_len() as u32;
        }
        Loaded { body, offsets, buckets }
    }

    pub(super) fn get(&self, hash: u32, name: &[u8]) -> Option<&[u8]> {
        let from = *self.offsets.get(bucket(hash, self.buckets))?;
        let mut near = entries(&self.body[from as usize..]).take_while(|entry| entry.hash <= hash);
        near.find(|entry| entry.hash == hash && entry.name == name).map(|entry| entry.data)
    }
}

impl MemberTable<'_> {
    /// Loads all pages, if that is cheaper than these lookups. The table must not be changed afterwards.
    pub(crate) fn prepare(&mut self, lookups: &mut Lookups) -> Result<(), ViewError> {
        let members_max = lookups.count.saturating_mul(MEMBERS_PER_LOOKUP).min(LOADED_MEMBERS_MAX);
        if !self.layout.has_only_pages() || !(1..=members_max).contains(&self.layout.paged) {
            return Ok(());
        }
        let mut all = Vec::new();
        let flow = trie::walk(&self.records, 0..HASHES, self.layout.depth, &mut |body| {
            let Some(left) = lookups.bytes_left.checked_sub(body.len()) else { return Ok(ControlFlow::Break(())) };
            lookups.bytes_left = left;
            self.records.hold(LOADED_BYTES_MAX - left)?;
            all.extend_from_slice(body);
            Ok(ControlFlow::Continue(()))
        })?;
        self.loaded = flow.is_continue().then(|| Box::new(Loaded::new(all, self.layout.paged)));
        Ok(())
    }
}
