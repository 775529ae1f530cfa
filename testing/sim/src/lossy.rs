//! [`LossyPost`]: loses, delays and repeats the messages of transactions alone. Faults of the network hit consensus too, so they seldom leave
//! a coordinator in the dark while its ranges go on. For the same reason it loses the messages of placement.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_rpc::NodeId;
use dstore_wire::placement::{INVALIDATION, NODE_REPORT, ORDER, RESERVE_REPLICA, SUBSCRIPTION};

use crate::random::Random;
use crate::time::{Moment, SECOND};

/// Outages and delays take up to this time: longer than leaders wait for a coordinator.
const OUTAGE_MAX: Moment = 3 * SECOND / 2;

/// The outgoing messages of one process. Times are those of its monotonic clock.
pub(crate) struct LossyPost {
    random: Random,
    /// From then on, all messages pass.
    until: Moment,
    /// When the outage towards each peer ends.
    outages: BTreeMap<NodeId, Moment>,
    /// The same for each method of placement.
    gaps: BTreeMap<(NodeId, u32), Moment>,
    delayed: Vec<(NodeId, Moment, Bytes)>,
}

impl LossyPost {
    pub(crate) fn new(random: Random, until: Moment) -> LossyPost {
        LossyPost { random, until, outages: BTreeMap::new(), gaps: BTreeMap::new(), delayed: Vec::new() }
    }

    /// Whether a message is one of placement, and is lost.
    pub(crate) fn loses(&mut self, now: Moment, to: NodeId, method: u32) -> bool {
        if now >= self.until
            || ![NODE_REPORT.number, ORDER.number, RESERVE_REPLICA.number, INVALIDATION.number, SUBSCRIPTION.number]
                .contains(&method)
        {
            return false;
        }
        let gap = self.gaps.entry((to, method)).or_default();
        if now >= *gap && self.random.one_in(15) {
            *gap = now + self.random.below(OUTAGE_MAX);
        }
        now < *gap
    }

    /// What is sent instead of a message of transactions. Protobuf reads several messages in a row as one with all their steps and answers.
    pub(crate) fn pass(&mut self, now: Moment, to: NodeId, body: Bytes) -> Bytes {
        if now >= self.until {
            return body;
        }
        let outage = self.outages.entry(to).or_default();
        if now >= *outage && self.random.one_in(40) {
            *outage = now + self.random.below(OUTAGE_MAX);
        }
        let is_out = now < *outage;
        if self.random.one_in(if is_out { 2 } else { 20 }) {
            self.delayed.push((to, now + self.random.below(OUTAGE_MAX), body.clone()));
        }
        if is_out {
            return Bytes::new();
        }
        let late = self.delayed.extract_if(.., |(peer, at, _)| *peer == to && *at <= now).map(|(.., body)| body);
        Vec::from_iter(late.chain([body])).concat().into()
    }
}
