//! [`Client`]: one client, and how it tells the judge of its requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;

use dstore_sim::checker::{Key, Outcome};
use dstore_testkit::powerloss::{Choose, Seeded};

use super::conversation::{Asked, Conversation};
use super::record::{Record, Told, What};
use super::shared::{Generation, Shared};

/// One client.
pub struct Client {
    pub(super) shared: Arc<Shared>,
    pub(super) number: usize,
    pub(super) judge: Sender<Told>,
    pub(super) random: Seeded,
}

/// Whether the connection can still be used.
pub(crate) type GoesOn = bool;

impl Client {
    /// Draws a key of this kind in a generation.
    pub(crate) fn key(&mut self, generation: &Generation, keys: u32) -> Key {
        generation.number * keys + self.random.choose(keys as usize) as u32
    }

    /// Reports a request to the judge.
    pub(crate) fn record(
        &self,
        conversation: &Conversation,
        generation: &Generation,
        asked: Asked,
        what: What,
    ) -> GoesOn {
        let Asked { invoked, completed, outcome } = asked;
        if outcome == Outcome::Committed && what.writes() > 0 {
            self.shared.acknowledged.fetch_add(what.writes(), Ordering::Relaxed);
            self.shared.succeeded[self.number].store(invoked + 1, Ordering::Relaxed);
        }
        let completed = (outcome != Outcome::Unknown).then_some(completed);
        let (connection, node) = (conversation.number, conversation.node);
        let record = Record { generation: generation.number, connection, node, invoked, completed, outcome, what };
        self.tell(Told::Record(record));
        outcome != Outcome::Unknown
    }

    /// Reports an invalid answer, which is a violation. The connection is closed.
    pub(crate) fn strange(&self, conversation: &Conversation, asked: &str, answer: &str) -> GoesOn {
        self.tell(Told::Strange(format!("node {} answered {asked} with {answer}", conversation.node)));
        false
    }

    fn tell(&self, told: Told) {
        let _ = self.judge.send(told); // if the judge has ended, it has reported why
    }
}
