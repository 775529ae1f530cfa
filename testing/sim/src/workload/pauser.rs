//! [`Pauser`]: a client that sends a pipeline, and begins to read only after the request timeout has passed.
//!
//! It alternates between reading at once and pausing. In a run without faults, refusals that only the paused pipelines get are a violation.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// No other client uses this database, and each block leaves it empty.
const DB: u8 = 11;
/// The values of all blocks together overfill a small socket and output buffer.
const BLOCKS: usize = 12;
const VALUE_BYTES: usize = 1000;
/// An election or a split can delay one pipeline by chance, even without faults.
const REFUSED_PAUSES_MAX: u32 = 1;

/// The task of a pauser.
#[derive(Clone, Debug, Default)]
pub struct Pause {
    request_timeout: Moment,
    /// Whether the run has no faults.
    is_calm: bool,
    /// Whether the current pipeline is read after a pause. That is only done after one without a pause has succeeded.
    pauses: bool,
    /// Number of replies that are still due.
    owed: usize,
    /// Whether the current pipeline has had no refusal.
    succeeds: bool,
    /// Whether the current pipeline got a value before any refusal. Only then can its unread replies have held it up.
    has_got_value: bool,
    /// Paused pipelines in a row that were refused, while those between them succeeded.
    refused_pauses: u32,
    is_done: bool,
}

/// A client that pauses before it reads its replies.
pub type Pauser = Caller<Pause>;

impl Pause {
    /// For nodes with this request timeout.
    pub fn new(request_timeout: Moment, is_calm: bool) -> Pause {
        Pause { request_timeout, is_calm, ..Pause::default() }
    }
}

impl Errand for Pause {
    const PAUSES: bool = true;

    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        // WATCH ends a batch, so later blocks are still at the gateway when the first replies fill the socket.
        let block = [
            encode(&["WATCH", "unwritten"]),
            encode(&["MULTI"]),
            encode(&["SETRANGE", "unread", &(VALUE_BYTES - 1).to_string(), "x"]),
            encode(&["GETDEL", "unread"]),
            encode(&["EXEC"]),
        ];
        self.pauses = self.succeeds && !self.pauses;
        (self.succeeds, self.has_got_value) = (true, false);
        self.owed = 1 + BLOCKS * block.len();
        let pause = if self.pauses { self.request_timeout + random.between(200 * MILLI, 900 * MILLI) } else { 0 };
        ([select(DB), block.concat().repeat(BLOCKS)].concat(), pause)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        match reply {
            Reply::Error(text) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => self.succeeds = false,
            // After a refused MULTI, the commands of its block run one by one.
            _ if !self.succeeds => {}
            Reply::Status(_) | Reply::Null | Reply::NullArray => {}
            Reply::Array(replies) if matches!(&replies[..], [_, Reply::Bulk(value)] if value.len() == VALUE_BYTES) => {
                self.has_got_value = true;
            }
            _ => return Err(format!("a pauser got an invalid reply\n    {reply:?}")),
        }
        if self.owed == 0 {
            match (self.pauses, self.succeeds) {
                (true, false) => self.refused_pauses += u32::from(self.has_got_value),
                (true, true) | (false, false) => self.refused_pauses = 0,
                (false, true) if self.is_calm && self.refused_pauses > REFUSED_PAUSES_MAX => {
                    return Err("a healthy cluster refuses requests only when their client pauses".to_owned());
                }
                (false, true) => {}
            }
        }
        Ok(())
    }

    fn awaits_more(&self) -> bool {
        self.owed > 0
    }

    fn connects(&mut self) {
        self.succeeds = false;
        self.refused_pauses = 0;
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
