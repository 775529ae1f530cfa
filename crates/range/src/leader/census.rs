//! [`Census`]: the tally of a leader's data in log order.
//!
//! Another thread counts the data once, frozen at an applied entry. The loop adds what each later command changes. So the tally is
//! exact, and costs nothing while no leader needs it.

use std::sync::Arc;

use dstore_kv::DatabaseSet;

use crate::job::Token;
use crate::tally::{Delta, Tally};

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Census {
    /// Names the job that counts the frozen data, which ends when this is dropped. None once it is done.
    counting: Option<(Token, Arc<()>)>,
    /// The databases that were emptied meanwhile. What the job finds in them no longer counts.
    emptied: DatabaseSet,
    tally: Tally,
}

impl Census {
    /// `unapplied` is what the leader has logged beyond the frozen data.
    pub(super) fn new(token: Token, wanted: Arc<()>, unapplied: Tally) -> Census {
        Census { counting: Some((token, wanted)), emptied: DatabaseSet::NONE, tally: unapplied }
    }

    /// Takes the result of a job, unless it is that of another one.
    pub(super) fn counted(&mut self, token: Token, mut frozen: Tally) {
        if self.counting.take_if(|(counting, _)| *counting == token).is_some() {
            frozen.empty(self.emptied);
            self.tally.add(&frozen);
        }
    }

    /// Takes in the next effects of the log.
    pub(super) fn note(&mut self, delta: &Delta) {
        self.emptied = self.emptied | delta.emptied;
        self.tally.note(delta);
    }

    /// The tally, once it is known.
    pub(super) fn tally(&self) -> Option<&Tally> {
        self.counting.is_none().then_some(&self.tally)
    }
}
