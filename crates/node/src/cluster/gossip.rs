//! [`Gossip`]: tells all nodes about the ranges that are led here, and notes who was heard when.
//!
//! Each node tells everything in rounds. A new term, shape or set of members is told at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_kv::Quota;
use dstore_raft::{NodeId, Time};
use dstore_range::{Range, SYSTEM_RANGE, Shape};
use dstore_storage::{Engine, RangeId};
use dstore_wire::placement::{NEWS, News, RangeNews};
use dstore_wire::{DATABASES, Now};
use prost::Message as _;

use crate::output::{Outbox, Output};
use crate::ranges::{Ranges, libraries};
use crate::{NodeError, metadata};

/// Interval between two rounds, unless the election timeout is shorter. The planner takes a silence of a few seconds for a failure.
const ROUND_INTERVAL: Duration = Duration::from_millis(700);

/// A leader is unknown again after so many election timeouts without news.
const SILENT_TIMEOUTS_MAX: u32 = 3;

/// A range tells its size at once when its part of a quota has changed by this share, and by this share of an average range's limit.
const SIZE_SHARE: u64 = 100;

/// News is sent in messages of about this size at most.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    next_round: Time,
    /// Ranges whose news cannot wait for it.
    urgent: BTreeSet<RangeId>,
    heard: BTreeMap<NodeId, Heard>,
}

/// What a node has last told about itself.
#[derive(Debug, Default)]
struct Heard {
    /// When that was, or when it was first expected.
    at: Time,
    free_bytes: Option<u64>,
    system_index: u64,
}

impl Gossip {
    /// Tells a range's news in this turn, if it is led here.
    pub(super) fn hurry(&mut self, range: RangeId) {
        self.urgent.insert(range);
    }

    /// Begins the next round now.
    pub(super) fn hurry_all(&mut self) {
        self.next_round = Time::default();
    }

    /// Looks at a replica after its turn.
    pub(crate) fn note_replica<E: Engine>(&mut self, replica: &Range<E>, ranges: &Ranges<E>) {
        let Some(size) = replica.stored_size().filter(|_| replica.leads()) else { return };
        let is_told = ranges.atlas().get(replica.id()).is_some_and(|told| {
            let is_near = |quota: Quota| {
                let (before, now) = (quota.databases.sum(&told.size()), quota.databases.sum(size));
                let average = quota.bytes_max / ranges.described().ranges.len().max(1) as u64;
                quota.bytes_max == 0 || before.abs_diff(now) <= now.max(average) / SIZE_SHARE
            };
            let shared = ranges.library().map(Range::shared).filter(|shared| shared.has_limit());
            told.shape.as_ref() == replica.shape() && shared.is_none_or(|shared| shared.quotas().all(is_near))
        });
        if !is_told {
            self.hurry(replica.id());
        }
    }

    #[inline]
    pub(super) fn is_due(&self, now: Time) -> bool {
        now >= self.next_round || !self.urgent.is_empty()
    }

    /// Sends the news that is due.
    pub(super) fn tell(
        &mut self,
        now: Now,
        peers: &[NodeId],
        free_bytes: Option<u64>,
        ranges: &mut Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        let (mut ids, is_complete) = (Vec::from_iter(std::mem::take(&mut self.urgent)), now.mono >= self.next_round);
        if is_complete {
            let timeout = ranges.resources().limits.election_timeout;
            (ids, self.next_round) = (ranges.led(), now.mono + timeout.min(ROUND_INTERVAL));
            ranges.atlas_mut().expire(now.mono, SILENT_TIMEOUTS_MAX * timeout);
            peers
                .iter()
                .for_each(|peer| _ = self.heard.entry(*peer).or_insert(Heard { at: now.mono, ..Heard::default() }));
        }
        let mut news = News {
            ranges: Vec::new(),
            is_complete,
            system_index: system_index(ranges),
            free_bytes,
            library: libraries::own_news(now.mono, ranges),
        };
        for replica in ids.into_iter().filter_map(|id| ranges.get(id)) {
            news.ranges.extend(news_of(now, replica, ranges)?);
        }
        if is_complete || !news.ranges.is_empty() {
            send(&news, peers, out);
            self.hear(now.mono, ranges.me(), news, ranges);
        }
        Ok(())
    }

    /// Takes in a node's news.
    pub(super) fn hear(&mut self, now: Time, from: NodeId, news: News, ranges: &mut Ranges<impl Engine>) {
        self.heard.insert(from, Heard { at: now, free_bytes: news.free_bytes, system_index: news.system_index });
        libraries::hear(now, from, news.library.unwrap_or_default(), ranges);
        if news.is_complete {
            let led = BTreeSet::from_iter(news.ranges.iter().map(|range| range.range));
            ranges.atlas_mut().doubt(|sighting| sighting.leader == from && !led.contains(&sighting.news.range));
        }
        for range in news.ranges {
            if !ranges.is_gone(RangeId(range.range)) {
                ranges.atlas_mut().learn(now, from, range);
            }
        }
    }

    /// For how long a node has been silent, and the free space that it last told.
    pub(super) fn last_heard(&self, now: Time, node: NodeId) -> (Duration, Option<u64>) {
        self.heard.get(&node).map_or((Duration::ZERO, None), |heard| (now.since(heard.at), heard.free_bytes))
    }

    /// Whether no peer is known to have later assignments than this node.
    pub(super) fn is_informed(&self, now: Time, ranges: &Ranges<impl Engine>) -> bool {
        self.heard
            .values()
            .all(|heard| heard.system_index <= system_index(ranges) || now.since(heard.at) > super::SILENT_AFTER)
    }
}

fn system_index(ranges: &Ranges<impl Engine>) -> u64 {
    ranges.get(SYSTEM_RANGE).map_or(0, |system| system.applied().position.index.0)
}

fn send(news: &News, peers: &[NodeId], out: &mut Outbox) {
    if news.ranges.len() > 1 && news.encoded_len() > MESSAGE_BYTES_MAX {
        let halves = news.ranges.chunks(news.ranges.len().div_ceil(2));
        return halves.for_each(|half| send(&News { ranges: half.to_vec(), is_complete: false, ..*news }, peers, out));
    }
    let body = NEWS.encode(news);
    out.extend(peers.iter().map(|to| Output::Send { to: *to, method: NEWS.number, body: body.clone() }));
}

/// The news of a range, if this node leads it and has applied an entry of its own term.
fn news_of<E: Engine>(now: Now, replica: &Range<E>, ranges: &Ranges<E>) -> Result<Option<RangeNews>, NodeError> {
    let (id, at) = (replica.id(), replica.applied().position);
    if id == SYSTEM_RANGE || !replica.leads() || replica.leader() != Some((ranges.me(), at.term)) {
        return Ok(None);
    }
    // A node counts from the proposal that adds it until the commit that removes it.
    let members = [&metadata::members(ranges.engine(), id)?.unwrap_or_default(), replica.members()];
    let nodes = BTreeSet::from_iter(members.iter().flat_map(|members| members.members()).map(|node| node.0));
    let (voters, learners) = nodes.into_iter().partition(|node| members.iter().any(|it| it.is_voter(NodeId(*node))));
    let (mut keys, mut expiring_keys) = match ranges.atlas().get(id).filter(|told| told.news.index == at.index.0) {
        Some(told) => (told.news.keys.clone(), told.news.expiring_keys.clone()),
        None => (
            (0..DATABASES).map(|db| replica.key_count(db)).collect::<Result<_, _>>()?,
            replica.expiring_counts()?.map(Vec::from).unwrap_or_default(),
        ),
    };
    let mut database_bytes = replica.database_bytes().map(Vec::from).unwrap_or_default();
    for numbers in [&mut keys, &mut expiring_keys, &mut database_bytes] {
        while numbers.pop_if(|number| *number == 0).is_some() {}
    }
    let (scores, (reads, writes)) = (replica.scores(now), replica.request_rates(now));
    Ok(Some(RangeNews {
        range: id.0,
        term: at.term.0,
        index: at.index.0,
        shape: replica.shape().map(Shape::encode),
        voters,
        learners,
        bytes: replica.data_bytes().unwrap_or_else(|| estimate_bytes(replica, ranges)),
        is_exhausted: scores.iter().any(|scores| scores.is_exhausted),
        keys,
        reads,
        writes,
        cut: replica.cut(now),
        database_bytes,
        scores,
        expiring_keys,
    }))
}

/// The size of the only range, which stores none. The engine's is compressed, so logged bytes count too, up to a few times `range_bytes_min`.
fn estimate_bytes<E: Engine>(replica: &Range<E>, ranges: &Ranges<E>) -> u64 {
    let (stats, policy) = (ranges.engine().stats(), ranges.described().policy.as_ref());
    let logged_max = policy.map_or(0, |policy| policy.range_bytes_min.saturating_mul(4).min(policy.range_bytes_max));
    (stats.disk_bytes + stats.unflushed_bytes).max(replica.counts().entry_bytes.min(logged_max))
}
