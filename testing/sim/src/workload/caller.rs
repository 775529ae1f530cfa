//! [`Caller`]: a client that sends one request, or one pipeline, at a time. Its [`Errand`] defines the requests and handles the answers.

use std::collections::VecDeque;

use bytes::BytesMut;
use dstore_resp::{Decoded, Reply, ReplyDecoder, ReplyLimits};

use super::recorder::Recorder;
use super::visitor::{ClientAction, Visitor};
use crate::network::Machine;
use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};

/// Timeout for an answer, in addition to the requested waiting time.
const TIMEOUT: Moment = 8 * SECOND;

/// The task of a caller.
pub trait Errand {
    /// The mean pause between an answer and the next request.
    const THINK_MEAN: Moment = 60 * MILLI;

    /// Whether it connects only to the nodes that it was created with.
    const KEEPS_NODE: bool = false;

    /// Whether the caller itself spends the waiting time of a request, by not reading.
    const PAUSES: bool = false;

    /// The next encoded request, and how long it asks the store to wait.
    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment);

    /// Handles the answer.
    ///
    /// # Errors
    ///
    /// The reply is invalid.
    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String>;

    /// Whether it has sent a pipeline, and more replies are due.
    fn awaits_more(&self) -> bool {
        false
    }

    /// It is about to send the first request of a new connection.
    fn connects(&mut self) {}

    /// Handles a message that nothing asked for. False if there is no such message.
    fn told(&mut self, _message: &Reply) -> bool {
        false
    }

    /// The faults are over: from now on it must succeed, and then it rests.
    fn recover(&mut self, now: Moment);

    /// Whether its task is done.
    fn is_done(&self) -> bool;

    /// Whether it may disconnect at any time.
    fn may_leave(&self) -> bool;
}

#[derive(Debug)]
struct Connection {
    number: u64,
    machine: Machine,
    decoder: ReplyDecoder,
    input: BytesMut,
    /// Whether a request is waiting for its answer.
    is_asked: bool,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Caller<T> {
    errand: T,
    random: Random,
    nodes: Vec<Machine>,
    connection: Option<Connection>,
    due: Moment,
    actions: VecDeque<ClientAction>,
}

impl<T: Errand> Caller<T> {
    /// Creates a caller that starts at a random time.
    pub fn new(mut random: Random, nodes: Vec<Machine>, errand: T) -> Caller<T> {
        let due = random.below(SECOND);
        Caller { errand, random, nodes, connection: None, due, actions: VecDeque::new() }
    }

    /// Creates a caller that starts at once.
    pub fn at_once(random: Random, now: Moment, machine: Machine, errand: T) -> Caller<T> {
        Caller { due: now, ..Caller::new(random, vec![machine], errand) }
    }

    fn leave(&mut self, now: Moment) {
        if self.connection.take().is_some() {
            self.actions.push_back(ClientAction::Close);
        }
        self.due = if self.errand.is_done() { Moment::MAX } else { now + self.random.below(100 * MILLI) };
    }

    fn take_in(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) {
        if matches!(reply, Reply::Push(_)) && self.errand.told(reply) {
            return;
        }
        let Some(connection) = &mut self.connection else { return };
        if !std::mem::take(&mut connection.is_asked) {
            return recorder.problem(connection.number, format_args!("a reply that nothing asked for: {reply:?}"));
        }
        if let Err(what) = self.errand.answered(now, reply, recorder) {
            recorder.problem(connection.number, what);
        }
        connection.is_asked = self.errand.awaits_more();
    }
}

impl<T: Errand> Visitor for Caller<T> {
    fn set_nodes(&mut self, nodes: &[Machine]) {
        if !T::KEEPS_NODE {
            nodes.clone_into(&mut self.nodes);
        }
    }

    fn recover(&mut self, now: Moment) {
        self.errand.recover(now);
    }

    fn is_done(&self) -> bool {
        self.errand.is_done()
    }

    fn due(&self) -> Moment {
        self.due
    }

    fn poll_action(&mut self) -> Option<ClientAction> {
        self.actions.pop_front()
    }

    fn machine(&self) -> Option<Machine> {
        self.connection.as_ref().map(|connection| connection.machine)
    }

    fn handle_timeout(&mut self, now: Moment, recorder: &mut Recorder) {
        if now < self.due {
            return;
        }
        let leaves = self.connection.as_ref().is_some_and(|connection| {
            // The timeout has passed, or the node is no longer a member.
            connection.is_asked || !self.nodes.contains(&connection.machine)
        });
        if leaves || self.errand.is_done() {
            return self.leave(now);
        }
        if self.connection.is_none() {
            self.errand.connects();
        }
        let (request, wait) = self.errand.ask(now, &mut self.random, recorder);
        if self.connection.is_none() {
            let machine = *self.random.pick(&self.nodes);
            self.actions.push_back(ClientAction::Connect(machine));
            self.connection = Some(Connection {
                number: recorder.connection(),
                machine,
                decoder: ReplyDecoder::new(ReplyLimits::default()),
                input: BytesMut::new(),
                is_asked: false,
            });
        }
        self.actions.push_back(ClientAction::Send(request.into()));
        if T::PAUSES {
            self.actions.push_back(ClientAction::PauseUntil(now + wait));
        }
        self.connection.iter_mut().for_each(|connection| connection.is_asked = true);
        self.due = now + 2 * wait + TIMEOUT;
        if self.errand.may_leave() && self.random.one_in(50) {
            self.due = now + self.random.below(50 * MILLI);
        }
    }

    fn handle_bytes(&mut self, now: Moment, bytes: &[u8], recorder: &mut Recorder) {
        let Some(connection) = &mut self.connection else { return };
        connection.input.extend_from_slice(bytes);
        while let Some(connection) = &mut self.connection {
            match connection.decoder.decode(&connection.input) {
                Ok(Decoded::Message(reply, length)) => {
                    let _ = connection.input.split_to(length);
                    self.take_in(now, &reply, recorder);
                    if self.connection.as_ref().is_some_and(|connection| !connection.is_asked) {
                        self.due = now + self.random.exponential(T::THINK_MEAN);
                    }
                }
                Ok(Decoded::Skip(length)) => drop(connection.input.split_to(length)),
                Ok(Decoded::Incomplete { .. }) => return,
                Err(error) => {
                    recorder.problem(connection.number, format_args!("bytes that are no reply: {error:?}"));
                    return self.leave(now);
                }
            }
        }
    }

    fn handle_closed(&mut self, now: Moment) {
        if self.connection.take().is_some() {
            self.due = now + self.random.below(300 * MILLI);
        }
    }
}

/// Whether an error means that nothing was done (true) or that the outcome is unknown (false). None for errors that the store must not return.
pub(super) fn refusal(text: &[u8]) -> Option<bool> {
    if text.starts_with(b"UNCERTAIN ") {
        return Some(false);
    }
    let refusals: [&[u8]; 3] = [b"NOQUORUM not executed", b"OOM ", b"ERR not executed"];
    refusals.iter().any(|refusal| text.starts_with(refusal)).then_some(true)
}
