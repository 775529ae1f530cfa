//! [`LostLeaders`]: keeps a request that overwhelms its leaders from causing one election after the other.
//!
//! A request is sent again to each new leader, and a leader that works on it extends its deadline. If the request is the reason why
//! leaders fall, that never ends. Nobody can know the reason. So only *heavy* requests are suspects: a single command or MULTI of more than a
//! batch's bytes. Such a request is answered with an error when it has lost two leaders. A long write is none, since its
//! coordinator evaluates it, and a leader gets only one portion at a time.
//!
//! All other requests, and all blocking commands, go to any number of leaders until their deadline. So do those that only wait for
//! a heavy one.

use dstore_storage::{RangeId, Term};
use dstore_wire::SessionLane;

use super::{FinishedSubBatch, Sender};

/// A heavy request may lose one leader by chance.
const LOST_LEADERS_MAX: u8 = 2;

/// The leaders that a sub-batch has lost while it was heavy work for them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LostLeaders {
    /// The last leader for which it was heavy work, unless that is counted already.
    burdened: Option<(RangeId, Term)>,
    count: u8,
}

impl LostLeaders {
    /// The sub-batch is heavy work for the leader of this term.
    pub(super) fn note_heavy(&mut self, range: RangeId, term: Term) {
        self.burdened = Some((range, term));
    }

    /// Whether the sub-batch may go to the leader of this term.
    #[inline]
    pub(super) fn admits(&mut self, range: RangeId, term: Term) -> bool {
        if self.burdened.take_if(|(of, last)| *of == range && *last < term).is_some() {
            self.count += 1;
        }
        !self.is_exhausted()
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.count >= LOST_LEADERS_MAX
    }
}

impl Sender {
    /// Fails a client's commands in flight if they have lost too many leaders. The error says whether they may have been executed.
    pub(super) fn fail_for_lost_leaders(&mut self, id: SessionLane) -> Option<FinishedSubBatch> {
        let is_uncertain = self.sub_batch(id).filter(|sub_batch| sub_batch.lost_leaders.is_exhausted())?.maybe_executed;
        mark!(BatchLostLeaders);
        let why = "two leaders were lost while they had this large request, so it is not sent to a third";
        let text = match is_uncertain {
            true => format!("UNCERTAIN whether the command was executed is unknown: {why}; the connection closes"),
            false => format!("ERR not executed: {why}"),
        };
        self.fail_sub_batch(id, &text, is_uncertain)
    }
}
