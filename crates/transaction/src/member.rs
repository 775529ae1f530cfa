//! The requests that a leader hands to the coordinator on its node.

use bytes::Bytes;
use dstore_storage::layout::key;
use dstore_wire::{Command, Request};

use crate::messages::TransactionName;
use crate::messages::batch::Ticket;

/// A request that runs in a batch.
#[derive(Clone, Debug)]
pub struct Member {
    /// The request.
    pub request: Request,
    /// Set for a *forwarded request*: the leader of the batch's home has handed it over.
    pub ticket: Option<Ticket>,
}

/// A blocked client that a batch may serve.
#[derive(Clone, Debug)]
pub struct Waiter {
    /// If it waits at the leader of the home, it has the ticket that it gets when it is served.
    pub member: Member,
    /// Set if it waits at this node's coordinator: the name of its transaction.
    pub transaction: Option<TransactionName>,
}

/// The first clients that are blocked on a key.
#[derive(Clone, Debug, Default)]
pub struct Waiters {
    /// In their order.
    pub first: Vec<Waiter>,
    /// Whether others wait behind them.
    pub has_more: bool,
}

impl Waiters {
    /// Takes the clients of a queue up to the first that is none, or that is too far behind for one batch.
    pub fn of(queue: impl IntoIterator<Item = Option<Waiter>>) -> Waiters {
        const FIRST_MAX: usize = 128;
        let mut queue = queue.into_iter().peekable();
        let first = std::iter::from_fn(|| queue.next_if(Option::is_some)?).take(FIRST_MAX).collect();
        Waiters { first, has_more: queue.peek().is_some() }
    }
}

/// The data keys that a blocking command waits for.
pub fn awaited_keys(command: &Command) -> Vec<Bytes> {
    let names = dstore_kv::Wait::of(command.spec, &command.args).map_or(&[][..], |wait| wait.keys);
    names.iter().map(|name| key::encode(command.db, name)).collect()
}
