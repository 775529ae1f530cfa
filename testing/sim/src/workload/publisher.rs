//! [`Publisher`]: a client that publishes numbered messages, by itself and through scripts, and checks the order of all that it hears.
//!
//! That order is promised while the leader stays and nodes answer within a second. So publishers run only in seeds without faults.

use std::collections::BTreeMap;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request;
use crate::random::Random;
use crate::time::{Moment, SECOND};

const CHANNEL: &str = "news";

/// By then the cluster is founded.
const BEGINS_AT: Moment = 4 * SECOND;

/// The task of a publisher.
#[derive(Debug, Default)]
pub struct Publish {
    /// Names this connection in its messages.
    name: u64,
    /// Requests on this connection so far.
    requests: u64,
    /// The number of the last message from each connection.
    heard: BTreeMap<u64, u64>,
    /// A connection, one of its messages, and the one that came before it but should not have.
    disorder: Option<(u64, u64, u64)>,
    /// Whether SUBSCRIBE was just refused. Then it has a reply too, and that of PING follows.
    was_refused: bool,
    is_done: bool,
}

/// See [`Publish`].
pub type Publisher = Caller<Publish>;

impl Errand for Publish {
    fn connects(&mut self) {
        (self.requests, self.heard, self.was_refused) = (0, BTreeMap::new(), false);
    }

    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        self.requests += u64::from(now >= BEGINS_AT);
        recorder.published.insert((self.name, self.requests), now);
        let message = format!("{} {}", self.name, self.requests);
        let request = match self.requests {
            0 => request::encode(&["PING"]),
            1 => {
                self.name = random.number();
                request::encode(&["HELLO", "3"])
            }
            // The confirmation is a message, not a reply.
            2 => [request::encode(&["SUBSCRIBE", CHANNEL]), request::encode(&["PING"])].concat(),
            _ if random.one_in(2) => request::encode(&["PUBLISH", CHANNEL, &message]),
            _ => request::by_script(&request::encode(&["PUBLISH", CHANNEL, &message])),
        };
        (request, 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        self.was_refused = self.requests == 2 && !self.was_refused && matches!(reply, Reply::Error(_));
        if let Reply::Error(text) = reply {
            refusal(text).ok_or_else(|| format!("a publisher was answered with {reply:?}"))?;
        }
        let Some((name, number, last)) = self.disorder.take() else { return Ok(()) };
        // Lost packets can silence a link for a second even without faults.
        if last > number && now >= recorder.published[&(name, number + 1)] + SECOND {
            return Ok(());
        }
        Err(format!("message {number} of a connection came after its message {last}"))
    }

    fn awaits_more(&self) -> bool {
        self.was_refused
    }

    fn told(&mut self, message: &Reply) -> bool {
        let Reply::Push(parts) = message else { return false };
        let [_, _, Reply::Bulk(text)] = &parts[..] else { return true };
        let numbers: Vec<u64> = String::from_utf8_lossy(text).split(' ').filter_map(|word| word.parse().ok()).collect();
        let [name, number] = numbers[..] else { return false };
        if let Some(last) = self.heard.insert(name, number).filter(|last| *last >= number) {
            self.disorder = Some((name, number, last));
        }
        true
    }

    fn recover(&mut self, _: Moment) {
        self.is_done = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        true
    }
}
