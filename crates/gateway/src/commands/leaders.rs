//! [`Leaders`]: asks the leaders of ranges for what only they know, so that INFO and WAIT give the same at every node.
//!
//! The questions travel as calls about clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_dispatch::RangeCache;
use dstore_raft::{NodeId, Time};
use dstore_rpc::Status;
use dstore_storage::RangeId;
use dstore_wire::channels::{CLIENTS, ClientsAsked, RangeTold};

use super::client_query::ANSWER_WITHIN;
use crate::env::{Env, Replication};
use crate::output::Outbox;

/// Figures are used again for so long. Many libraries send INFO on each new connection.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// After this time INFO goes on with the figures that it has: it must work while nodes hang.
const INFO_WAIT_MAX: Duration = Duration::from_millis(100);
const INFO_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The arguments of INFO that bring figures of leaders.
const SECTIONS: [&[u8]; 6] = [b"default", b"all", b"everything", b"keyspace", b"memory", b"databases"];

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Leaders {
    /// For INFO: the last answers, the calls in flight, and when these began.
    figures: BTreeMap<RangeId, RangeTold>,
    figure_calls: BTreeSet<u64>,
    asked_at: Option<Time>,
    /// For WAIT: the token of the last call, the leader and ranges of each call in flight, and each range's last answer with its token.
    last_question: u64,
    questions: BTreeMap<u64, (NodeId, Vec<u64>)>,
    followers: BTreeMap<RangeId, (u64, RangeTold)>,
}

impl Leaders {
    /// Asks for the figures that an INFO lacks. Returns when to try it again, if it should wait for them.
    pub(crate) fn prepare_info(&mut self, env: Env<'_>, args: &[Bytes], out: &mut Outbox) -> Option<Time> {
        if args.len() > 1 && !args.iter().any(|arg| SECTIONS.iter().any(|name| arg.eq_ignore_ascii_case(name))) {
            return None;
        }
        let now = env.now.mono;
        if self.asked_at.is_none_or(|at| now.since(at) >= FRESH_FOR) {
            let (lacking, mut by_leader) = (env.node.lacking_figures(), BTreeMap::<u64, Vec<u64>>::new());
            self.figures.retain(|range, _| lacking.contains_key(range));
            self.asked_at = (!lacking.is_empty()).then_some(now);
            lacking.into_iter().for_each(|(range, leader)| by_leader.entry(leader).or_default().push(range.0));
            self.figure_calls =
                by_leader.into_iter().map(|(leader, ranges)| ask(NodeId(leader), "INFO", ranges, out)).collect();
        }
        (!self.figure_calls.is_empty() && now.since(self.asked_at?) < INFO_WAIT_MAX).then(|| now + INFO_POLL_INTERVAL)
    }

    pub(crate) fn figures(&self) -> &BTreeMap<RangeId, RangeTold> {
        &self.figures
    }

    /// Asks the leaders on other nodes how far their followers are. Each node gets one question at a time.
    pub(crate) fn ask_for_followers(&mut self, ranges: &RangeCache, me: NodeId, out: &mut Outbox) {
        self.followers.retain(|range, _| ranges.leader(*range).is_some());
        let mut by_leader = BTreeMap::<NodeId, Vec<u64>>::new();
        for (range, leader) in ranges.leaders() {
            if leader != me && !self.questions.values().any(|(asked, _)| *asked == leader) {
                by_leader.entry(leader).or_default().push(range.0);
            }
        }
        for (leader, ranges) in by_leader {
            self.last_question = ask(leader, "ROLE", ranges.clone(), out);
            self.questions.insert(self.last_question, (leader, ranges));
        }
    }

    /// All later questions have a higher number than this one.
    pub(crate) fn last_question(&self) -> u64 {
        self.last_question
    }

    /// The replication state of a range; and the number of the question, if another node has told it.
    pub(crate) fn replication(&self, env: Env<'_>, range: RangeId) -> (Replication, Option<u64>) {
        let own = env.node.replication(range);
        match self.followers.get(&range).filter(|_| own.matched.is_none()) {
            Some((question, told)) => {
                (Replication { last: told.last, matched: Some(told.matched.clone()), ..own }, Some(*question))
            }
            None => (own, None),
        }
    }

    pub(crate) fn awaits(&self, token: u64) -> bool {
        self.questions.contains_key(&token) || self.figure_calls.contains(&token)
    }

    pub(crate) fn handle_reply(&mut self, token: u64, result: Result<Bytes, Status>) {
        let ranges = CLIENTS.decode_reply(result).unwrap_or_default().ranges.into_iter();
        if self.figure_calls.remove(&token) {
            self.figures.extend(ranges.map(|told| (RangeId(told.range), told)));
        } else if let Some((_, asked)) = self.questions.remove(&token) {
            for range in asked.into_iter().map(RangeId) {
                if self.followers.get(&range).is_some_and(|(question, _)| *question < token) {
                    self.followers.remove(&range);
                }
            }
            for told in ranges {
                self.followers.entry(RangeId(told.range)).or_insert((token, told));
            }
        }
    }
}

fn ask(leader: NodeId, command: &'static str, ranges: Vec<u64>, out: &mut Outbox) -> u64 {
    let asked = ClientsAsked { args: vec![command.into()], ranges, ..ClientsAsked::default() };
    out.call(leader, CLIENTS.number, &asked, ANSWER_WITHIN)
}
