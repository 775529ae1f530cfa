//! Divides a bounded pool of a node among users, by max-min fairness.
//!
//! A user may fill the whole pool while no other user needs it. In a full pool, the user that holds the most gives way. So each user can
//! always get an equal share, and loses nothing while it stays within that.

use std::collections::{BTreeMap, VecDeque};

/// An item in a pool.
#[derive(Clone, Copy, Debug)]
pub struct Holding<'a, Id> {
    /// Identifies the item.
    pub id: Id,
    /// The name of its user.
    pub user: &'a [u8],
    /// How much of the pool it takes.
    pub amount: usize,
}

/// The items of other users that must end so that `user` can add `amount`; none if that would exceed its share.
/// `held` has the least recently used item first.
pub fn make_room<'a, Id>(
    held: impl IntoIterator<Item = Holding<'a, Id>>,
    user: &[u8],
    amount: usize,
    capacity: usize,
) -> Option<Vec<Id>> {
    let (mut by_user, mut total) = (BTreeMap::<_, (usize, VecDeque<_>)>::new(), amount);
    for item in held {
        let (sum, items) = by_user.entry(item.user).or_default();
        *sum += item.amount;
        total += item.amount;
        items.push_back(item);
    }
    let (own, mut evicted) = (amount + by_user.remove(user).map_or(0, |(sum, _)| sum), Vec::new());
    while total > capacity {
        let (sum, items) = by_user.values_mut().filter(|(sum, _)| *sum > own).max_by_key(|(sum, _)| *sum)?;
        let item = items.pop_front()?;
        *sum -= item.amount;
        total -= item.amount;
        evicted.push(item.id);
    }
    Some(evicted)
}

/// For a small pool that refuses no item: the position of the first item of the user with the most. `users` has the user of each item.
pub fn first_to_evict(users: &[&[u8]]) -> Option<usize> {
    (0..users.len()).rev().max_by_key(|at| users.iter().filter(|user| **user == users[*at]).count())
}
