//! Finds the clients that are blocked, as in BLPOP, on keys that a batch of requests may write.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_range::Range;
use dstore_range::blocking::blocking_move_destination;
use dstore_storage::Engine;
use dstore_transaction::messages::Subject;
use dstore_transaction::{Member, Waiters};
use dstore_wire::Command;

use crate::commit::Coordinator;

/// Returns the blocked clients that a batch's writes may wake, grouped by key. For keys outside the range `home`, only the clients whose
/// requests were forwarded to `home` are included.
pub(super) fn waiters_for_batch(
    home: &Range<impl Engine>,
    span: &std::ops::Range<Bytes>,
    members: &[Member],
    coordinator: &Coordinator,
) -> BTreeMap<Bytes, Waiters> {
    let mut all = BTreeMap::new();
    if !home
        .has_blocked_clients()
        .is_some_and(|has_own| has_own || coordinator.has_blocked_forwarded_request(home.id()))
    {
        return all;
    }
    let forwarded = |subject: Subject| {
        coordinator.waiter(home.id(), subject.name).filter(|_| subject.id.node == coordinator.node())
    };
    let writing = members.iter().flat_map(|member| member.request.batch.commands()).filter(|it| it.spec.writes());
    let mut keys = Vec::from_iter(writing.flat_map(Command::data_keys));
    while let Some(key) = keys.pop() {
        if all.contains_key(&key[..]) {
            continue;
        }
        let is_own = span.start[..] <= key[..] && key[..] < span.end[..];
        let waiters =
            if is_own { home.clients_blocked_on(&key, forwarded) } else { coordinator.waiters(home.id(), &key) };
        keys.extend(
            waiters
                .iter()
                .flat_map(|it| &it.first)
                .filter_map(|it| blocking_move_destination(&it.member.request.batch)),
        );
        all.extend(waiters.map(|waiters| (Bytes::copy_from_slice(&key), waiters)));
    }
    all
}
