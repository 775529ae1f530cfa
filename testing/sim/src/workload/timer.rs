//! [`Timer`]: a client that sets a short expiry again and again, in a run whose dates are all far ahead for a while.
//!
//! - A deadline may be refused only between the jump of the dates and the end of the reset, and then has no effect.
//! - A value that has expired never returns, although the reset takes the cluster's time back.
//! - Once all nodes know the right date, an accepted value is gone after its deadline, even if the time has not been reset.
//! - Before the jump and after the reset, a value also exists until its deadline.

use std::collections::BTreeSet;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};

/// No other client uses this database.
pub(crate) const DB: u8 = 4;

const LIFE: Moment = SECOND;

/// Twice the error of a date, and a tolerance for rounding.
const SLACK: Moment = 250 * MILLI;

/// The beginning of the error that refuses a deadline.
const TIME_AHEAD: &[u8] = b"ERR the cluster's time is far ahead of the date";

/// What the timers know of the cluster's time. What has not happened yet is `None`.
#[derive(Debug, Default)]
pub(crate) struct Dates {
    /// When all dates jumped ahead.
    pub(crate) jumped_at: Option<Moment>,
    /// From when on no node can believe in the wrong date any more.
    pub(crate) corrected_at: Option<Moment>,
    /// When the operator found, after that, that no range's time is ahead.
    pub(crate) reset_at: Option<Moment>,
    /// Number of deadlines that were refused.
    pub(crate) refusals: u64,
}

impl Dates {
    /// Whether this error refuses a deadline, and may do so: between `asked` and `now`, the cluster's time may have been wrong.
    pub(super) fn explain(&self, error: &[u8], asked: Moment, now: Moment) -> bool {
        error.starts_with(TIME_AHEAD) && self.may_be_wrong(asked, now)
    }

    fn may_be_wrong(&self, from: Moment, to: Moment) -> bool {
        has_come(self.jumped_at, to) && !has_come(self.reset_at, from)
    }
}

fn has_come(moment: Option<Moment>, now: Moment) -> bool {
    moment.is_some_and(|moment| moment <= now)
}

/// An acknowledged SET.
#[derive(Clone, Copy, Debug)]
struct Written {
    value: u64,
    asked: Moment,
    answered: Moment,
}

/// The task of a timer.
#[derive(Debug, Default)]
pub struct Expire {
    key: String,
    /// The value of the last SET. Each has a higher one.
    value: u64,
    is_setting: bool,
    /// Whether the next request reads the key, to find a refused value.
    was_refused: bool,
    asked: Moment,
    awaits_reply: bool,
    /// The value that it reads until it is gone.
    written: Option<Written>,
    /// The values that were refused, or were gone after their acknowledgement.
    absent: BTreeSet<u64>,
    is_done: bool,
}

/// See [`Expire`].
pub type Timer = Caller<Expire>;

impl Expire {
    /// The task of the timer with this number, which has a key of its own.
    pub fn new(number: usize) -> Expire {
        Expire { key: format!("timer:{number}"), ..Expire::default() }
    }

    fn refused(&mut self, now: Moment, dates: &mut Dates) -> Result<(), String> {
        if !dates.may_be_wrong(self.asked, now) {
            return Err("a deadline is refused although the cluster's time is right".to_owned());
        }
        dates.refusals += 1;
        self.absent.insert(self.value);
        self.was_refused = true;
        Ok(())
    }

    fn found(&mut self, value: u64, dates: &Dates) -> Result<(), String> {
        if self.absent.contains(&value) {
            return Err(format!("{} has the value {value}, which was refused or had expired", self.key));
        }
        let Some(written) = self.written else { return Ok(()) };
        let is_overdue = self.asked > written.answered + LIFE + SLACK;
        if written.value == value && is_overdue && has_come(dates.corrected_at, written.asked) {
            return Err(format!("{} has the value {value} after its deadline", self.key));
        }
        // A SET with an unknown outcome has replaced it, or the wrong date keeps it alive.
        if written.value != value || is_overdue {
            self.written = None;
        }
        Ok(())
    }

    fn missed(&mut self, now: Moment, dates: &Dates) -> Result<(), String> {
        let Some(written) = self.written.take() else { return Ok(()) };
        self.absent.insert(written.value);
        self.is_done = has_come(dates.reset_at, written.asked);
        if now + SLACK < written.asked + LIFE && (self.is_done || !has_come(dates.jumped_at, now)) {
            return Err(format!("{} has lost the value {} before its deadline", self.key, written.value));
        }
        Ok(())
    }
}

impl Errand for Expire {
    const THINK_MEAN: Moment = 150 * MILLI;

    fn ask(&mut self, now: Moment, _: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        self.is_setting = !std::mem::take(&mut self.was_refused) && self.written.is_none();
        self.asked = now;
        self.awaits_reply = false;
        let request = if self.is_setting {
            self.value += 1;
            encode(&["SET", &self.key, &self.value.to_string(), "PX", &(LIFE / MILLI).to_string()])
        } else {
            encode(&["GET", &self.key])
        };
        ([select(DB), request].concat(), 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        // The first reply is that to SELECT.
        self.awaits_reply = !self.awaits_reply;
        let invalid = || format!("an invalid reply to a timer: {reply:?}");
        match reply {
            Reply::Error(text) if refusal(text).is_some() => Ok(()),
            Reply::Status(_) if self.awaits_reply => Ok(()),
            Reply::Error(text) if self.is_setting && text.starts_with(TIME_AHEAD) => {
                self.refused(now, &mut recorder.dates)
            }
            Reply::Status(_) if self.is_setting => {
                self.written = Some(Written { value: self.value, asked: self.asked, answered: now });
                Ok(())
            }
            Reply::Bulk(value) if !self.is_setting => {
                self.found(String::from_utf8_lossy(value).parse().map_err(|_| invalid())?, &recorder.dates)
            }
            Reply::Null if !self.is_setting => self.missed(now, &recorder.dates),
            _ => Err(invalid()),
        }
    }

    fn awaits_more(&self) -> bool {
        self.awaits_reply
    }

    fn recover(&mut self, _: Moment) {}

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        true
    }
}
