//! [`Leaders`]: asks the leaders of ranges for what only they know, so that INFO and WAIT give the same at every node.
//!
//! The questions travel as calls about clients. An older node answers them with nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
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
    /// For WAIT: the token of the last call, whether it is in flight, and the last answer with its token.
    last_question: u64,
    is_asking: bool,
    followers: Option<(u64, RangeTold)>,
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
                by_leader.into_iter().map(|(leader, ranges)| ask(leader, "INFO", ranges, out)).collect();
        }
        (!self.figure_calls.is_empty() && now.since(self.asked_at?) < INFO_WAIT_MAX).then(|| now + INFO_POLL_INTERVAL)
    }

    pub(crate) fn figures(&self) -> &BTreeMap<RangeId, RangeTold> {
        &self.figures
    }

    /// Asks the leader of the only range how far its followers are. With several ranges, the coordinator does that.
    pub(crate) fn ask_for_followers(&mut self, env: Env<'_>, range: RangeId, me: u64, out: &mut Outbox) {
        if !self.is_asking
            && let Some(leader) = env.node.cluster_nodes(false).iter().find(|node| node.leads && node.node != me)
        {
            (self.last_question, self.is_asking) = (ask(leader.node, "ROLE", vec![range.0], out), true);
        }
    }

    /// The replication state of the only range.
    pub(crate) fn replication(&self, env: Env<'_>, range: RangeId) -> Replication {
        let own = Replication { last_question: self.last_question, ..env.node.replication(range) };
        match &self.followers {
            _ if own.matched.is_some() && own.answers.is_none() => own,
            Some((question, told)) => {
                Replication { last: told.last, matched: Some(told.matched.clone()), answers: Some(*question), ..own }
            }
            None => Replication { matched: None, ..own },
        }
    }

    pub(crate) fn awaits(&self, token: u64) -> bool {
        token == self.last_question || self.figure_calls.contains(&token)
    }

    pub(crate) fn handle_reply(&mut self, token: u64, result: Result<Bytes, Status>) {
        let mut ranges = CLIENTS.decode_reply(result).unwrap_or_default().ranges;
        if self.figure_calls.remove(&token) {
            self.figures.extend(ranges.into_iter().map(|told| (RangeId(told.range), told)));
        } else {
            (self.followers, self.is_asking) = (ranges.pop().map(|told| (token, told)), false);
        }
    }
}

fn ask(leader: u64, command: &'static str, ranges: Vec<u64>, out: &mut Outbox) -> u64 {
    let asked = ClientsAsked { args: vec![command.into()], ranges, ..ClientsAsked::default() };
    out.call(leader, CLIENTS.number, &asked, ANSWER_WITHIN)
}
