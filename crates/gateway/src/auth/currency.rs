//! [`Currency`]: whether this node's users are the cluster's latest.
//!
//! A node's own state cannot tell: after a crash it is that of the last flush, and the node may have missed changes. So the node
//! asks a leader with a lease how often users were changed, and compares. It asks again at once when it has a reason to doubt.
//!
//! ```text
//!  start, silence of the metadata range's leader, a peer has newer users ──> ask a leader ──> this node has as many changes ──> current
//! ```
//!
//! An answer holds for [`ANSWER_HOLDS`]. While the contact with the metadata range's leader is unbroken, it holds for [`TIMEOUTS_HELD`]
//! election timeouts, and the node asks again after each. Heartbeats alone prove nothing: a slow link may deliver them minutes late.
//!
//! That bounds the time for which a node is wrong. A request that must be certain [wants the answer](Currency::want_answer) to a later question.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_rpc::Status;
use dstore_storage::LogIndex;
use dstore_wire::channels::{CLIENTS, ClientsAsked, UsersTold};
use dstore_wire::planted;

use crate::env::{Env, MetadataContact, Witness};
use crate::output::Outbox;

/// The argument by which a call about clients asks for the users. Older nodes answer it with the figures of the range.
pub const USERS_QUESTION: &str = "ACL";

/// Shorter than the time for which a change of users waits for a silent node.
const ANSWER_HOLDS: Duration = Duration::from_millis(500);
/// So one or two questions may fail before clients notice.
const TIMEOUTS_HELD: u32 = 3;
/// After this time without an answer, the question is repeated, perhaps to another leader.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const ASK_INTERVAL: Duration = Duration::from_millis(20);

/// What this node must have for its users to be current.
#[derive(Clone, Copy, Debug)]
enum Need {
    /// So many changes of users.
    Changes(u64),
    /// The metadata range's log up to here. An older leader tells only that.
    Entry(LogIndex),
}

impl Need {
    fn is_met(self, env: Env<'_>, version: u64) -> bool {
        match self {
            Need::Changes(changes) => version >= changes,
            Need::Entry(index) => env.node.has_metadata_entry(index),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Question {
    node: NodeId,
    is_metadata: bool,
    asked_at: Time,
    number: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Currency {
    /// The call in flight, with its token.
    question: Option<(u64, Question)>,
    answer: Option<(Question, Need)>,
    tried_at: Time,
    next_question: Time,
    attempts: usize,
    /// The most changes that a leader has vouched for.
    vouched: u64,
    /// The most changes that a peer has told since the users were last current.
    rumored: u64,
    /// The users count as current before this time, and are in doubt since then.
    current_until: Time,
    /// The numbers of the last question, of the last that a request waits for, and of the last whose answer this node has caught up with.
    asked: u64,
    wanted: u64,
    answered: u64,
    /// This node has every change that was acknowledged before this time.
    certain_at: Time,
    #[cfg(feature = "planted")]
    pub(super) planted: Option<dstore_wire::Planted>,
}

impl Currency {
    pub(super) fn new(now: Time) -> Currency {
        Currency { current_until: now, ..Currency::default() }
    }

    #[inline]
    pub(super) fn is_current(&self, now: Time) -> bool {
        now < self.current_until
    }

    /// When the doubt began, if the users are not current.
    pub(super) fn doubted_since(&self) -> Time {
        self.current_until
    }

    /// Whether a leader has told of more changes than these.
    #[inline]
    pub(super) fn has_outdated(&self, version: u64) -> bool {
        version < self.vouched
    }

    /// Whether any node has told of more changes than these.
    pub(super) fn has_heard_of_more(&self, version: u64) -> bool {
        version < self.vouched.max(self.rumored)
    }

    /// The time before which no acknowledged change is missing.
    pub(super) fn certain_at(&self) -> Time {
        self.certain_at
    }

    /// Makes the next [review](Currency::review) ask a leader, and returns the number of that question.
    pub(super) fn want_answer(&mut self) -> u64 {
        self.wanted = self.asked + 1;
        self.wanted
    }

    /// Whether this node has all changes that were acknowledged before this question was asked.
    pub(super) fn has_answer_to(&self, question: u64) -> bool {
        self.answered >= question
    }

    /// Judges the users of this version, and asks a leader if they are in doubt or a request waits.
    pub(super) fn review(&mut self, env: Env<'_>, version: u64, out: &mut Outbox) {
        let (now, contact) = (env.now.mono, env.node.metadata_contact(env.now));
        let mut proof = self.note_proof(env, contact, version);
        if proof.is_none() || self.age_in_timeouts(now, contact) > 0 || self.answered < self.wanted {
            self.ask(env, contact, out);
            proof = self.note_proof(env, contact, version);
        }
        match proof {
            Some(current_until) => (self.current_until, self.rumored) = (current_until, 0),
            None => self.current_until = self.current_until.min(now),
        }
    }

    /// Notes which questions are answered. If the users are current, returns until when that is assumed.
    fn note_proof(&mut self, env: Env<'_>, contact: Option<MetadataContact>, version: u64) -> Option<Time> {
        let (certain_until, current_until) = self.proof(env, contact, version)?;
        if env.now.mono < certain_until {
            self.asked = self.asked.max(self.wanted);
            (self.answered, self.certain_at) = (self.asked, env.now.mono);
        } else if let Some((question, _)) = self.answer.filter(|(_, need)| need.is_met(env, version)) {
            self.answered = self.answered.max(question.number);
            self.certain_at = self.certain_at.max(question.asked_at);
        }
        Some(current_until)
    }

    /// How many election timeouts ago the answer was asked for; 0 unless this node hears from the metadata range's leader.
    fn age_in_timeouts(&self, now: Time, contact: Option<MetadataContact>) -> u32 {
        let (Some((question, _)), Some(MetadataContact::Follows { heard_at, until, .. })) = (self.answer, contact)
        else {
            return 0;
        };
        let (age, timeout) = (now.since(question.asked_at), until.since(heard_at));
        (1..=TIMEOUTS_HELD).take_while(|timeouts| age >= *timeouts * timeout).last().unwrap_or(0)
    }

    /// If the users are current: until when that is certain, and until when it is assumed.
    fn proof(&self, env: Env<'_>, contact: Option<MetadataContact>, version: u64) -> Option<(Time, Time)> {
        if planted!(self, TrustStoredUsers) {
            return Some((Time::FAR_FUTURE, Time::FAR_FUTURE));
        }
        if let Some(MetadataContact::Leads { certain_until, until }) = contact {
            return (!self.has_outdated(version)).then_some((certain_until, until));
        }
        let (Question { asked_at, .. }, need) = self.answer?;
        let (certain_until, until) = match contact {
            Some(MetadataContact::Follows { since, heard_at, until }) if since <= asked_at => {
                (heard_at, until.min(asked_at + TIMEOUTS_HELD * until.since(heard_at)))
            }
            _ => (asked_at, asked_at + ANSWER_HOLDS),
        };
        (need.is_met(env, version) && env.now.mono < until).then_some((certain_until, until))
    }

    fn ask(&mut self, env: Env<'_>, contact: Option<MetadataContact>, out: &mut Outbox) {
        let now = env.now.mono;
        // An answer that this node has yet to catch up with is not replaced at once: under load, the next would be ahead too.
        let is_awaited = self.answered < self.wanted;
        let catches_up = self.answer.is_some_and(|(question, _)| {
            now < question.asked_at + ANSWER_HOLDS && !(is_awaited && self.has_answer_to(question.number))
        });
        let is_urgent = is_awaited && self.answered == self.asked;
        // A leader that has just appeared is asked at once.
        let is_new = matches!(contact, Some(MetadataContact::Follows { since, .. }) if since > self.tried_at);
        if !is_new && !is_urgent && (catches_up || now < self.next_question) {
            return;
        }
        if is_new {
            self.attempts = 0;
        }
        match env.node.users_witness(env.now, self.attempts) {
            // The range that stores the users may have got a leader, while the call to another node hangs.
            Some(Witness::Peer { node, is_metadata, .. })
                if self
                    .question
                    .is_some_and(|(_, open)| !is_metadata || (open.is_metadata && open.node == NodeId(node))) => {}
            Some(Witness::Peer { node, range, is_metadata }) => {
                let asked = ClientsAsked {
                    args: vec![USERS_QUESTION.into()],
                    ranges: vec![range.0],
                    ..ClientsAsked::default()
                };
                let token = out.call(NodeId(node), CLIENTS.number, &asked, ANSWER_WITHIN);
                self.asked += 1;
                self.question =
                    Some((token, Question { node: NodeId(node), is_metadata, asked_at: now, number: self.asked }));
            }
            Some(Witness::Here { user_changes }) => {
                self.asked += 1;
                let question = Question { node: NodeId(0), is_metadata: false, asked_at: now, number: self.asked };
                self.take_answer(question, Need::Changes(user_changes));
            }
            None => {}
        }
        (self.tried_at, self.next_question) = (now, now + ASK_INTERVAL);
    }

    fn take_answer(&mut self, question: Question, need: Need) {
        if let Need::Changes(changes) = need {
            self.vouched = self.vouched.max(changes);
        }
        self.answer = Some((question, need));
    }

    pub(super) fn awaits(&self, token: u64) -> bool {
        self.question.is_some_and(|(awaited, _)| awaited == token)
    }

    /// The call that this node [awaits](Self::awaits) has ended.
    pub(super) fn handle_reply(&mut self, result: Result<Bytes, Status>) {
        let Some((_, question)) = self.question.take() else { return };
        let need = CLIENTS.decode_reply(result).ok().and_then(|told| match told.users {
            Some(UsersTold { changes }) => changes.map(Need::Changes),
            None => question.is_metadata.then(|| Need::Entry(LogIndex(told.ranges.first().map_or(0, |it| it.last)))),
        });
        match need {
            Some(need) => self.take_answer(question, need),
            None => self.attempts += 1,
        }
    }

    /// A peer has more changes than this node. Only a leader's word counts, so this is just a reason to ask again.
    pub(super) fn handle_rumor(&mut self, now: Time, changes: u64) {
        self.rumored = self.rumored.max(changes);
        self.doubt(now);
    }

    /// The connection to a peer is down. If that has confirmed the users, this node may miss their next change.
    pub(super) fn handle_link_down(&mut self, now: Time, node: NodeId) {
        if self.answer.is_some_and(|(question, _)| question.node == node) {
            self.doubt(now);
        }
    }

    fn doubt(&mut self, now: Time) {
        (self.question, self.answer, self.next_question) = (None, None, now);
        self.current_until = self.current_until.min(now);
    }
}
