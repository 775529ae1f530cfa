//! [`Trim`]: removes the oldest entries of a stream. Whole nodes go without a look at their entries, unless a group may need those.

use std::ops::ControlFlow;

use dstore_rdb::{StreamId, StreamNode};

use super::Stream;
use super::ids::{MAX, MIN};
use super::references::{References, Strategy};
use crate::eval::stop::Stop;

/// What XTRIM keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// This many entries.
    Len(u64),
    /// The entries from this id on.
    From(StreamId),
}

/// A request to trim.
pub(super) struct Trim {
    pub(super) keep: Keep,
    /// With `~`. As in Redis, it spares a part of a node only with KEEPREF.
    pub(super) is_approximate: bool,
    /// No node is begun whose entries would take the number of removed ones above this.
    pub(super) limit: u64,
    pub(super) strategy: Strategy,
}

impl Trim {
    /// Returns the number of removed entries.
    pub(super) fn run(&self, stream: &mut Stream<'_>) -> Result<u64, Stop> {
        let before = stream.totals.entries;
        if self.excess(stream) == 0 {
            return Ok(0);
        }
        let mut references = References::read(stream, self.strategy)?;
        let room = |stream: &Stream<'_>| self.limit - (before - stream.totals.entries);
        let mut next = stream.first_node();
        while let Some(node) = next.filter(|node| self.excess(stream) > 0 && *node <= references.last_removable()) {
            let (live, goes) = stream.with_node(node, |parts| self.judge(parts, self.excess(stream)))?;
            if live > room(stream) || (!goes && self.is_approximate && self.strategy == Strategy::KeepRef) {
                break;
            }
            let is_plain = goes && self.strategy == Strategy::KeepRef;
            let left = if is_plain { live } else { self.thin_out(stream, node, &mut references)? };
            if !goes {
                break;
            }
            let was_first = stream.first_node() == Some(node);
            if is_plain || left == 0 {
                stream.totals.entries -= left;
                stream.drop_node(node)?;
                if was_first {
                    let end = if let Keep::From(id) = self.keep { id } else { MAX };
                    stream
                        .drop_first_nodes(end.min(references.first_needed()), self.excess(stream).min(room(stream)))?;
                }
            }
            next = stream.node_after(node)?;
        }
        references.put(stream)?;
        let removed = before - stream.totals.entries;
        if removed > 0 {
            stream.totals.first_id = stream.edge(false)?.unwrap_or(MIN);
        }
        Ok(removed)
    }

    /// How many entries may still go by their number.
    fn excess(&self, stream: &Stream<'_>) -> u64 {
        match self.keep {
            Keep::Len(len) => stream.totals.entries.saturating_sub(len),
            Keep::From(_) => u64::MAX,
        }
    }

    /// The number of a node's entries, and whether none of them is to be kept.
    fn judge(&self, parts: &[StreamNode<'_>], excess: u64) -> (u64, bool) {
        let live = parts.iter().map(|part| part.counts().0).sum();
        match self.keep {
            Keep::Len(_) => (live, live <= excess),
            Keep::From(id) => (live, parts.iter().rev().find_map(|part| part.last_id()) < Some(id)),
        }
    }

    /// Removes entries of a node one by one. Returns how many are left.
    fn thin_out(&self, stream: &mut Stream<'_>, node: StreamId, references: &mut References) -> Result<u64, Stop> {
        let excess = usize::try_from(self.excess(stream)).unwrap_or(usize::MAX);
        let candidates_max = if self.strategy == Strategy::Acked { usize::MAX } else { excess };
        let candidates: Vec<StreamId> = stream.with_node(node, |parts| {
            let ids = parts.iter().flat_map(|part| part.entries()).map(|entry| entry.id);
            ids.take_while(|id| !matches!(self.keep, Keep::From(first) if *id >= first)).take(candidates_max).collect()
        })?;
        let mut doomed = Vec::new();
        for id in candidates {
            if doomed.len() < excess && references.let_go(stream, id)? {
                doomed.push(id);
            }
        }
        let mut doomed = doomed.into_iter().peekable();
        let (_, left) = stream.delete_in(node, MIN, &mut |id| match doomed.peek() {
            Some(_) => ControlFlow::Continue(doomed.next_if_eq(&id).is_some()),
            None => ControlFlow::Break(()),
        })?;
        Ok(left)
    }
}
