//! Checks sets. Tokens are only added, so each read of a set divides the inserts: those of its tokens came before the
//! read, all others after it.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Edge, Graph, Kind};
use super::history::{History, Key, MicroOp, Outcome, Token, key_name};
use super::lists::Index;
use super::report::{Anomaly, Violation};

/// Adds the order of inserts and reads to the graph, and errors within single sets to the violations.
pub(super) fn examine(history: &History, index: &Index, graph: &mut Graph, violations: &mut Vec<Violation>) {
    let mut inserted: BTreeMap<Key, Vec<(usize, Token)>> = BTreeMap::new();
    for (id, transaction) in history.transactions.iter().enumerate() {
        for op in &transaction.ops {
            let MicroOp::Insert { key, token, is_new } = op else { continue };
            if index.happened(id) {
                inserted.entry(*key).or_default().push((id, *token));
            }
            if *is_new == Some(false) && transaction.outcome == Outcome::Committed {
                let text = format!("{token} was in {} before it was inserted: that was done twice", key_name(*key));
                violations.push(shown(Anomaly::Doubled, text, history, [id]));
            }
        }
    }
    for (id, transaction) in history.transactions.iter().enumerate() {
        if transaction.outcome != Outcome::Committed {
            continue;
        }
        let mut own = BTreeSet::new();
        for op in &transaction.ops {
            match op {
                MicroOp::Insert { token, .. } => drop(own.insert(*token)),
                MicroOp::Members { key, found: Some(found) } => {
                    let read = Read { history, index, key: *key, id, found: found.iter().copied().collect() };
                    read.judge(found.len(), &own, violations);
                    read.connect(inserted.get(key).map_or(&[][..], Vec::as_slice), graph);
                }
                _ => {}
            }
        }
    }
}

fn shown(anomaly: Anomaly, text: String, history: &History, ids: impl IntoIterator<Item = usize>) -> Violation {
    let mut violation = Violation::new(anomaly, text);
    violation.show(history, ids);
    violation
}

/// A read of a set by a committed transaction.
struct Read<'a> {
    history: &'a History,
    index: &'a Index,
    key: Key,
    id: usize,
    found: BTreeSet<Token>,
}

impl Read<'_> {
    /// Finds errors in this read alone. `own` are the transaction's earlier inserts into any set.
    fn judge(&self, len: usize, own: &BTreeSet<Token>, violations: &mut Vec<Violation>) {
        let name = key_name(self.key);
        let mut tell = |anomaly, text, writer: Option<usize>| {
            violations.push(shown(anomaly, text, self.history, writer.into_iter().chain([self.id])));
        };
        if self.found.len() < len {
            tell(Anomaly::Doubled, format!("a token is in {name} twice"), None);
        }
        for token in &self.found {
            match self.index.writer_of(self.key, *token) {
                None => tell(Anomaly::Garbage, format!("{name} holds {token}, which nobody inserted there"), None),
                Some(writer) if self.history.transactions[writer].outcome == Outcome::NotExecuted => {
                    let text = format!("{name} holds {token}, and inserting that was refused as not executed");
                    tell(Anomaly::AbortedRead, text, Some(writer));
                }
                Some(_) => {}
            }
        }
        let missed = own
            .iter()
            .find(|token| self.index.writer_of(self.key, **token) == Some(self.id) && !self.found.contains(token));
        if let Some(token) = missed {
            tell(Anomaly::Internal, format!("{name} lacks {token}, which the same transaction had inserted"), None);
        }
    }

    fn connect(&self, inserted: &[(usize, Token)], graph: &mut Graph) {
        for &(writer, token) in inserted {
            if self.found.contains(&token) {
                graph.add(writer, Edge { to: self.id, kind: Kind::Wr, key: self.key, token });
            } else {
                graph.add(self.id, Edge { to: writer, kind: Kind::Rw, key: self.key, token });
            }
        }
    }
}
