//! [`Sightings`]: records the writes and observations of all watchers and checks them.
//!
//! Each token is written once, to one of a few keys. So every watcher of the prefix must see
//!
//! - every token acknowledged after its watch began, once, ordered by version;
//! - no token that was refused;
//! - the same tokens with the same versions as all other watchers;
//! - the tokens of one connection in their order.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::Token;
use crate::time::Moment;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Unknown,
    Refused,
    /// Acknowledged at this time.
    Acknowledged(Moment),
}

/// The observations of one watcher.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Writes after this time must be seen.
    pub(super) since: Option<Moment>,
    /// Versions and tokens.
    pub(super) told: Vec<(u64, Token)>,
    /// It has seen everything up to this time.
    pub(super) level: Moment,
}

/// The writes and observations.
#[derive(Debug, Default)]
pub struct Sightings {
    /// The start and outcome of each write.
    writes: BTreeMap<Token, (Moment, Written)>,
    seen: Vec<Seen>,
    last_token: Token,
    /// Pairs of writes that one connection has made one after the other.
    ordered: Vec<(Token, Token)>,
    /// Whether the key space is cut. Changes of different ranges may have the same version.
    pub has_cuts: bool,
}

impl Sightings {
    /// Adds a watcher that has seen nothing. Returns its index.
    pub(super) fn add_watcher(&mut self) -> usize {
        self.seen.push(Seen::default());
        self.seen.len() - 1
    }

    pub(super) fn seen_by(&mut self, watcher: usize) -> &mut Seen {
        &mut self.seen[watcher]
    }

    /// Records a write before it is sent. Returns its token.
    pub(super) fn write(&mut self, now: Moment) -> Token {
        self.last_token += 1;
        self.writes.insert(self.last_token, (now, Written::Unknown));
        self.last_token
    }

    /// A connection writes a token, after this one was acknowledged.
    pub(super) fn note_order(&mut self, before: Option<Token>, token: Token) {
        self.ordered.extend(before.map(|before| (before, token)));
    }

    /// Records the outcome of a write.
    pub(super) fn settle(&mut self, token: Token, outcome: Written) {
        self.writes.entry(token).and_modify(|(_, written)| *written = outcome);
    }

    /// Finds all violations.
    pub fn judge(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut versions: BTreeMap<Token, u64> = BTreeMap::new();
        for (watcher, seen) in self.seen.iter().enumerate() {
            let is_wrong = |pair: &&[(u64, Token)]| pair[0].0 > pair[1].0 || (pair[0].0 == pair[1].0 && !self.has_cuts);
            if let Some(pair) = seen.told.windows(2).find(is_wrong) {
                wrong.push(format!("watcher {watcher} was told of version {} behind {}", pair[1].0, pair[0].0));
            }
            let mut tokens = BTreeSet::new();
            for (version, token) in &seen.told {
                if !tokens.insert(*token) {
                    wrong.push(format!("watcher {watcher} was told twice of {token}"));
                }
                if self.writes.get(token).is_none_or(|(_, written)| *written == Written::Refused) {
                    wrong.push(format!("watcher {watcher} was told of {token}, which was not written"));
                }
                if *versions.entry(*token).or_insert(*version) != *version {
                    wrong.push(format!("watcher {watcher} was told of {token} at another version than others"));
                }
            }
            let Some(since) = seen.since else { continue };
            let is_due = |(begun, written): &(Moment, Written)| {
                *begun > since && matches!(written, Written::Acknowledged(at) if *at < seen.level)
            };
            let missed = self.writes.iter().find(|(token, write)| is_due(write) && !tokens.contains(token));
            if let Some((token, _)) = missed {
                wrong.push(format!("watcher {watcher} was never told of {token}, which was acknowledged"));
            }
        }
        for (first, second) in &self.ordered {
            if versions.get(first).zip(versions.get(second)).is_some_and(|(first, second)| first >= second) {
                wrong.push(format!("a connection wrote {second} after {first}, but its version is not higher"));
            }
        }
        wrong
    }

    /// Number of changes reported to watchers.
    pub fn told(&self) -> usize {
        self.seen.iter().map(|seen| seen.told.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(told: &[(u64, Token)]) -> String {
        let write = |token, written| (token, (Moment::from(token), written));
        let acknowledged = Written::Acknowledged(10);
        let writes = [(1, acknowledged), (2, Written::Unknown), (3, Written::Refused), (4, acknowledged)];
        let writes = writes.into_iter().map(|(token, written)| write(token, written)).collect();
        let seen = vec![Seen { since: Some(0), told: told.to_vec(), level: 100 }];
        Sightings { writes, seen, last_token: 4, ..Sightings::default() }.judge().join("; ")
    }

    #[test]
    fn what_watchers_may_be_told_is_told_from_what_they_may_not() {
        assert_eq!(judged(&[(10, 1), (20, 4)]), "");
        assert_eq!(judged(&[(10, 1), (15, 2), (20, 4)]), "");
        assert!(judged(&[(10, 1)]).contains("never told of 4"));
        assert!(judged(&[(10, 1), (20, 4), (30, 4)]).contains("twice of 4"));
        assert!(judged(&[(10, 1), (15, 3), (20, 4)]).contains("3, which was not written"));
        assert!(judged(&[(20, 1), (10, 4)]).contains("behind"));
    }
}
