//! [`Asker`]: repeats a request to the cluster until it is done: for a node that wants to join, or an operator.
//!
//! It asks any node that it knows, follows redirections, and repeats the request while there is no answer. A refusal is
//! not final, since its reason may go away; only that of a split, a merge or a cancellation is.
//! A move or a change of the policy ends with any answer.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::{ADMINISTER, Administer, Administered};
use dstore_rpc::NodeId;
use prost::Message as _;

use crate::peers::{PeerEvent, Peers};
use crate::process::{Input, Surroundings};
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// Timeout for an answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before it asks the node that it was redirected to.
const REDIRECTED_AFTER: Duration = Duration::from_millis(20);
/// Delay before it repeats a request that is in progress.
const PENDING_AFTER: Duration = Duration::from_millis(200);
/// The same for a split, a merge or a move, which often takes milliseconds.
const RESHAPE_PENDING_AFTER: Duration = Duration::from_millis(30);
/// Delay after a refusal or timeout before it asks another node.
const REFUSED_AFTER: Duration = Duration::from_millis(400);

/// Base of the local ids for the nodes it asks, whose real ids it does not know.
const UNIDENTIFIED: u64 = 1 << 48;

/// Repeats one request. See the [module](self).
pub struct Asker {
    name: String,
    peers: Peers,
    random: Random,
    question: Administer,
    /// Possible addresses of nodes.
    contacts: Vec<String>,
    /// The address that it was redirected to.
    sent_to: Option<String>,
    /// The number of the request that is waiting for an answer.
    waiting: Option<u64>,
    asked: u64,
    /// The number of the request that opened the current connection.
    connection: u64,
    /// Whether the next request uses that connection again.
    stays: bool,
    next_at: Instant,
    /// Whether the cluster has reported progress of a removal.
    has_removal_begun: bool,
    /// The final answer.
    answer: Option<Administered>,
}

impl Asker {
    /// Creates an asker that starts now.
    pub fn new(name: String, peers: Peers, random: Random, question: Administer, now: Instant) -> Asker {
        Asker {
            name,
            peers,
            random,
            question,
            contacts: Vec::new(),
            sent_to: None,
            waiting: None,
            asked: 0,
            connection: 0,
            stays: false,
            next_at: now,
            has_removal_begun: false,
            answer: None,
        }
    }

    /// Updates the possible addresses.
    pub fn set_contacts(&mut self, contacts: Vec<String>) {
        self.contacts = contacts;
    }

    /// Begins another request, after the final answer.
    pub fn go_on_with(&mut self, question: Administer) {
        (self.question, self.answer) = (question, None);
    }

    /// Whether the cluster has reported progress of a removal.
    pub fn has_removal_begun(&self) -> bool {
        self.has_removal_begun
    }

    /// The request.
    pub fn question(&self) -> &Administer {
        &self.question
    }

    /// The final answer, if there is one.
    pub fn answer(&self) -> Option<&Administered> {
        self.answer.as_ref()
    }

    /// Runs one turn of its loop. Returns when the next one is due.
    pub fn turn(&mut self, inputs: Vec<Input>, around: &mut Surroundings<'_>) -> Moment {
        let now = around.clock.instant(around.moment);
        for Input { stream, end, arrival, .. } in inputs {
            self.peers.handle(now, stream, end, arrival);
        }
        self.peers.handle_timeout(now);
        if self.waiting.is_none() && self.answer.is_none() && now >= self.next_at {
            self.ask(now);
        }
        loop {
            self.peers.settle(now, around.moment, around.network);
            let Some(event) = self.peers.poll_event() else { break };
            if let PeerEvent::Reply { token, result } = event
                && self.waiting == Some(token)
            {
                self.waiting = None;
                let answer = result
                    .map_err(|status| status.to_string())
                    .and_then(|body| Administered::decode(body).map_err(|error| error.to_string()));
                around.trace.note(around.moment, format_args!("{} hears {answer:?}", self.name));
                self.heard(now, answer);
            }
        }
        let wait = match self.waiting {
            Some(_) => TIMEOUT,
            None => self.next_at.saturating_duration_since(now).max(Duration::from_millis(1)),
        };
        let peers = self.peers.poll_timeout().map(|at| at.saturating_duration_since(now));
        around.clock.after(around.moment, peers.map_or(wait, |peers| peers.min(wait))).max(around.moment + MILLI / 10)
    }

    fn ask(&mut self, now: Instant) {
        if !std::mem::take(&mut self.stays) {
            let address = match self.sent_to.take() {
                Some(address) => address,
                None if self.contacts.is_empty() => {
                    self.next_at = now + REFUSED_AFTER;
                    return;
                }
                None => self.random.pick(&self.contacts).clone(),
            };
            self.peers.remove_peer(now, NodeId(UNIDENTIFIED + self.connection));
            self.connection = self.asked + 1;
            self.peers.set_unidentified(now, NodeId(UNIDENTIFIED + self.connection), &address);
        }
        self.asked += 1;
        let unidentified = NodeId(UNIDENTIFIED + self.connection);
        let body = Bytes::from(self.question.encode_to_vec());
        self.waiting = Some(self.asked);
        self.peers.call(now, unidentified, self.asked, (ADMINISTER.number, body), TIMEOUT);
    }

    fn heard(&mut self, now: Instant, answer: Result<Administered, String>) {
        self.next_at = now + REFUSED_AFTER;
        let Ok(answer) = answer else { return };
        if !answer.peer_address.is_empty() {
            self.sent_to = Some(answer.peer_address);
            self.next_at = now + REDIRECTED_AFTER;
        } else if let Some(reshape) = &mut self.question.reshape {
            (reshape.plan, self.stays) = (answer.plan, answer.error.is_empty());
            self.next_at = if self.stays && !answer.pending { now } else { now + RESHAPE_PENDING_AFTER };
            self.answer = Some(answer).filter(|answer| !answer.pending);
        } else if self.question.relocate.is_some() || self.question.policy.is_some() {
            self.next_at = now + RESHAPE_PENDING_AFTER;
            self.stays = answer.error.is_empty() || !self.random.one_in(4);
            self.answer = Some(answer);
        } else if self.question.reset_time.is_some() && answer.error.is_empty() {
            self.next_at = now + RESHAPE_PENDING_AFTER;
            self.answer = Some(answer).filter(|answer| !answer.pending);
        } else if answer.pending {
            self.has_removal_begun |= answer.node != 0;
            self.next_at = now + PENDING_AFTER;
        } else if answer.error.is_empty() || self.question.cancel.is_some() {
            self.answer = Some(answer);
        }
    }
}
