//! Checks whether a history is strictly serializable, and if not, finds the few operations that show it.
//!
//! This is the method of Elle (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental
//! Observations", VLDB 2020). Clients append unique tokens to lists and read the lists. A list shows which appends
//! produced it in which order: the *version order* of its key. This yields the dependencies between transactions (Adya,
//! Liskov and O'Neil, "Generalized Isolation Level Definitions", ICDE 2000):
//!
//! * *ww*: one appended directly after the other;
//! * *wr*: one read a list whose last append was the other's;
//! * *rw*: one read a state that the other then changed;
//! * connection order, and real time: a transaction answered before another was sent precedes it.
//!
//! A history is strictly serializable if the graph has no cycle; for the observed part this is also necessary. Errors
//! that show in a single list are searched first, since they are easier to read: an acknowledged append that is
//! missing, one that occurs twice, one that was refused but exists.
//!
//! For an unknown outcome both possibilities count: if any effect of a transaction was observed, it took effect, without an
//! end in real time, and so did everything sent before it on its connection. Otherwise it constrains nothing.
//!
//! Clients also increment *counters*, put tokens into *registers*, some of which expire, and add tokens to *sets*,
//! alone or within the same transactions. Their orders are added to the same graph: see `counters`, `registers` and
//! `sets`. A register's token that has expired or was removed must not return, and must neither expire early nor stay
//! late: `deadlines`. A read of only the end or the length of a list is treated as a read of the whole list: `partial`.
//!
//! Read [`check`] first, then `lists` (what a list tells), `edges`, and `graph` (cycles).
//!
//! Caveat: an append that was never read, on a key without later reads, is not checked. A history should end with a
//! read of every key.

mod counters;
mod deadlines;
mod edges;
mod export;
mod graph;
mod history;
mod lists;
#[cfg(test)]
mod more_tests;
mod partial;
mod registers;
mod report;
mod sets;
#[cfg(test)]
mod tests;

pub use export::registers_text;
pub use history::{
    COUNTERS, History, Key, MicroOp, Outcome, REGISTERS, SETS, Seen, Token, Transaction, Until, key_name,
};
pub use report::{Anomaly, Violation};

/// Maximum number of reported cycles: the first proves the error, a few more may help to explain it.
const CYCLES_MAX: usize = 3;

/// Finds all errors of a history; none if it is strictly serializable.
///
/// # Panics
///
/// If two writes of the history use the same token, which makes it impossible to check.
pub fn check(history: &History) -> Vec<Violation> {
    let (completed, mut violations) = partial::complete(history);
    let history = completed.as_ref().unwrap_or(history);
    let index = lists::Index::new(history);
    let (orders, found) = lists::examine(history, &index);
    violations.extend(found);
    let mut graph = edges::build(history, &index, &orders);
    counters::examine(history, &mut graph, &mut violations);
    registers::examine(history, &index, &mut graph, &mut violations);
    sets::examine(history, &index, &mut graph, &mut violations);
    for component in graph.components().into_iter().take(CYCLES_MAX) {
        violations.push(report::describe(history, graph.worst_cycle(&component)));
    }
    violations
}
