//! [`Contact`]: whether this node is cut off from its cluster, so that clients should use another node.
//!
//! An election must not count: requests wait for its end, and clients never notice it. So a node that lacks leaders is cut off at once only if
//! it also lacks connections to most nodes, and otherwise after [`ELECTIONS_MAX`] election timeouts. One range without a leader does not count
//! while others serve keys, since every node would go out of service for it.

use dstore_dispatch::RangeCache;
use dstore_raft::{NodeId, Time};
use dstore_storage::layout::tag;

use crate::env::Env;
use crate::pubsub::PubSub;
use crate::settings::Settings;

/// The other nodes start an election within this many election timeouts.
const ELECTIONS_MAX: u32 = 2;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// Since when this node reaches too few leaders.
    lacking_since: Option<Time>,
    /// If it was cut off at the last check: the number of ranges whose leader it reached then.
    cut_off_with: Option<usize>,
    /// Whether that has lasted longer than an election.
    is_lasting: bool,
    /// The last known leader of the first range.
    last_primary: Option<u64>,
}

/// What a node that is cut off still knows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutOff {
    pub(super) last_primary: Option<u64>,
}

impl Contact {
    /// Looks at the leaders and the connections. True once for each loss of contact, when it has lasted longer than an election.
    pub(crate) fn check(&mut self, env: Env<'_>, settings: &Settings, map: &RangeCache, pubsub: &PubSub) -> bool {
        let (now, me, ranges) = (env.now.mono, settings.identity().node.0, map.ids_in_key_order());
        if let Some((_, NodeId(leader))) = map.leaders().next().filter(|(range, _)| Some(range) == ranges.first()) {
            self.last_primary = Some(leader);
        }
        let reached = reached(me, map, pubsub);
        let is_in_minority = reached * 2 < ranges.len() && {
            let nodes = env.node.cluster_nodes(false);
            nodes.iter().filter(|it| is_up(me, it.node, pubsub)).count() * 2 < nodes.len()
        };
        self.lacking_since = (reached == 0 || is_in_minority).then(|| self.lacking_since.unwrap_or(now));
        let patience = settings.limits().election_timeout * ELECTIONS_MAX;
        let was_lasting = self.is_lasting;
        self.is_lasting = self.lacking_since.is_some_and(|since| now.since(since) >= patience);
        self.cut_off_with = (is_in_minority || self.is_lasting).then_some(reached);
        self.is_lasting && !was_lasting
    }

    /// Some if this node is cut off. A leader that was found since the last check ends that at once.
    #[inline]
    pub(crate) fn cut_off(&self, settings: &Settings, map: &RangeCache, pubsub: &PubSub) -> Option<CutOff> {
        let before = self.cut_off_with?;
        (reached(settings.identity().node.0, map, pubsub) <= before)
            .then_some(CutOff { last_primary: self.last_primary })
    }
}

pub(super) fn is_up(me: u64, node: u64, pubsub: &PubSub) -> bool {
    node == me || pubsub.linked_nodes().any(|linked| linked == NodeId(node))
}

/// The number of ranges whose leader this node can send requests to. The metadata range alone counts as none: it serves no key.
fn reached(me: u64, map: &RangeCache, pubsub: &PubSub) -> usize {
    let ranges = || map.leaders().filter(|(_, NodeId(leader))| is_up(me, *leader, pubsub)).map(|(range, _)| range);
    let has_keys = |range| map.span(range).is_none_or(|span| !span.start.starts_with(&[tag::LIBRARY]));
    if ranges().any(has_keys) { ranges().count() } else { 0 }
}
