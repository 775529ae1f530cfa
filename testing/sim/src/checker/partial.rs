//! Derives whole lists from reads of their end or length. A token is appended only once, so a list that ends with it,
//! or has a given length, must be a prefix of the longest list that was read. So a partial read can be replaced by a
//! read of that prefix. If it does not match, the result is a list that contradicts the others.

use std::collections::BTreeMap;

use super::history::{History, Key, MicroOp, Outcome, Token, key_name};
use super::report::{Anomaly, Violation};

/// Replaces partial reads by whole ones; `None` if there are none. Also returns violations for impossible lengths.
pub(super) fn complete(history: &History) -> (Option<History>, Vec<Violation>) {
    let is_partial = |op: &MicroOp| matches!(op, MicroOp::Tail { .. } | MicroOp::Length { .. });
    if !history.transactions.iter().any(|transaction| transaction.ops.iter().any(is_partial)) {
        return (None, Vec::new());
    }
    let longest = longest(history);
    let (mut completed, mut violations) = (history.clone(), Vec::new());
    for (id, transaction) in completed.transactions.iter_mut().enumerate() {
        if transaction.outcome != Outcome::Committed {
            continue;
        }
        for op in &mut transaction.ops {
            let known = longest.get(&op.key()).copied().unwrap_or_default();
            let list = match op {
                MicroOp::Tail { count, tokens: Some(tokens), .. } => whole(known, *count, tokens),
                MicroOp::Length { length: Some(length), .. } => {
                    let list = known.get(..*length).map(<[Token]>::to_vec);
                    violations.extend(list.is_none().then(|| too_long(history, id, op.key())).flatten());
                    list
                }
                _ => None,
            };
            if let Some(list) = list {
                *op = MicroOp::Read { key: op.key(), list: Some(list) };
            }
        }
    }
    (Some(completed), violations)
}

/// A list was longer than at any later read.
fn too_long(history: &History, id: usize, key: Key) -> Option<Violation> {
    let completed = history.transactions[id].completed?;
    let reads = |op: &MicroOp| matches!(op, MicroOp::Read { key: read, list: Some(_) } if *read == key);
    let later =
        history.transactions.iter().position(|other| other.invoked > completed && other.ops.iter().any(reads))?;
    let text = format!("{} was found longer than anybody who asked later read it", key_name(key));
    let mut violation = Violation::new(Anomaly::WrongLength, text);
    violation.show(history, [id, later]);
    Some(violation)
}

/// The longest list of each key that was read.
fn longest(history: &History) -> BTreeMap<Key, &[Token]> {
    let mut longest: BTreeMap<Key, &[Token]> = BTreeMap::new();
    for op in history.transactions.iter().flat_map(|transaction| &transaction.ops) {
        if let MicroOp::Read { key, list: Some(list) } = op {
            let known = longest.entry(*key).or_default();
            if list.len() > known.len() {
                *known = list;
            }
        }
    }
    longest
}

/// The list that ends with `tokens`, when `count` tokens were requested; `None` if no read list is long enough to tell.
fn whole(known: &[Token], count: usize, tokens: &[Token]) -> Option<Vec<Token>> {
    let place = |token: &Token| known.iter().position(|other| other == token);
    let before = match (tokens.first(), tokens.last()) {
        // If there are fewer tokens than requested, they are the whole list.
        (Some(first), Some(last)) if tokens.len() >= count => match place(last) {
            Some(at) => (at + 1).saturating_sub(tokens.len()),
            None => place(first)?,
        },
        _ => 0,
    };
    let mut list = known[..before].to_vec();
    list.extend_from_slice(tokens);
    Some(list)
}
