//! Violations and their descriptions: an established name, a sentence, and the few transactions that show the
//! violation.

use std::collections::BTreeSet;
use std::fmt;

use super::graph::{Kind, Step};
use super::history::{COUNTERS, History, REGISTERS, key_name};

/// The kinds of errors in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// An acknowledged append is missing.
    Lost,
    /// One append was applied twice.
    Doubled,
    /// A token that was never appended to that key.
    Garbage,
    /// G1a: a read of a token whose append was refused.
    AbortedRead,
    /// G1b: a read of a part of a transaction.
    IntermediateRead,
    /// Two reads of a key contradict each other.
    IncompatibleOrder,
    /// A transaction does not see its own effects.
    Internal,
    /// An append returned a wrong length.
    WrongLength,
    /// Two increments produced the same value: one is lost.
    LostIncrement,
    /// A counter is too high: an increment was applied twice, or a refused one was applied.
    CountTooHigh,
    /// Two transactions replaced the same content of a register: one did not see the other's.
    LostUpdate,
    /// The content of a register returned after it was gone.
    Returned,
    /// The content of a register was gone before its deadline.
    Vanished,
    /// The content of a register was still there after its deadline.
    Outlived,
    /// A dependency cycle.
    Cycle(Cycle, Order),
}

/// The kinds of edges in a cycle, besides those of [`Order`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cycle {
    /// Only appends.
    G0,
    /// Appends, and reads of appended tokens.
    G1c,
    /// Also one read of a state that was then changed.
    GSingle,
    /// Also several such reads.
    G2,
}

/// The order that a cycle contradicts, besides that of the lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// None: the history is not even serializable.
    Any,
    /// The order of a connection.
    Connection,
    /// Real time: the history is serializable, but not strictly.
    RealTime,
}

impl Anomaly {
    /// A stale read: it misses a write that was acknowledged before it was sent.
    pub const STALE_READ: Anomaly = Anomaly::Cycle(Cycle::GSingle, Order::RealTime);
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Anomaly::Lost => "lost append",
            Anomaly::Doubled => "append applied twice",
            Anomaly::Garbage => "garbage",
            Anomaly::AbortedRead => "G1a, read of a refused append",
            Anomaly::IntermediateRead => "G1b, read of half a transaction",
            Anomaly::IncompatibleOrder => "incompatible orders",
            Anomaly::Internal => "internal inconsistency",
            Anomaly::WrongLength => "wrong length",
            Anomaly::LostIncrement => "lost increment",
            Anomaly::CountTooHigh => "increment applied twice",
            Anomaly::LostUpdate => "lost update",
            Anomaly::Returned => "an expired or removed value returned",
            Anomaly::Vanished => "a value is gone before its time",
            Anomaly::Outlived => "an expired value is still there",
            Anomaly::Cycle(cycle, order) => {
                let cycle = match cycle {
                    Cycle::G0 => "G0, cycle of appends",
                    Cycle::G1c => "G1c, cycle of appends and reads",
                    Cycle::GSingle if *order == Order::RealTime => "G-single, stale read",
                    Cycle::GSingle => "G-single, cycle with one anti-dependency",
                    Cycle::G2 => "G2, cycle of anti-dependencies",
                };
                let order = match order {
                    Order::Any => "",
                    Order::Connection => ", against the order of a connection",
                    Order::RealTime => ", against real time",
                };
                return write!(f, "{cycle}{order}");
            }
        };
        f.write_str(name)
    }
}

/// A violation with its evidence.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The kind of error.
    pub anomaly: Anomaly,
    /// A description in one sentence.
    pub text: String,
    /// The transactions that show it, one per line, then their contradiction.
    pub lines: Vec<String>,
}

impl Violation {
    pub(super) fn new(anomaly: Anomaly, text: String) -> Violation {
        Violation { anomaly, text, lines: Vec::new() }
    }

    pub(super) fn show(&mut self, history: &History, transactions: impl IntoIterator<Item = usize>) {
        for id in transactions {
            self.lines.push(format!("T{id}: {}", history.transactions[id]));
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.anomaly, self.text)?;
        for line in &self.lines {
            write!(f, "\n    {line}")?;
        }
        Ok(())
    }
}

/// Describes a cycle as a violation.
pub(super) fn describe(history: &History, cycle: Vec<Step>) -> Violation {
    let count = |kind| cycle.iter().filter(|step| step.edge.kind == kind).count();
    let kind = match (count(Kind::Rw), count(Kind::Wr)) {
        (0, 0) => Cycle::G0,
        (0, _) => Cycle::G1c,
        (1, _) => Cycle::GSingle,
        _ => Cycle::G2,
    };
    let order = match (count(Kind::RealTime), count(Kind::Connection)) {
        (0, 0) => Order::Any,
        (0, _) => Order::Connection,
        _ => Order::RealTime,
    };
    let members: BTreeSet<usize> = cycle.iter().map(|step| step.from).collect();
    let text =
        format!("{} transactions each of which came before the next, and the last before the first", members.len());
    let mut violation = Violation::new(Anomaly::Cycle(kind, order), text);
    violation.show(history, members);
    violation.lines.extend(cycle.iter().map(why));
    violation
}

fn why(step: &Step) -> String {
    let Step { from, edge } = step;
    let (to, key, token) = (edge.to, key_name(edge.key), edge.token);
    let reason = match edge.kind {
        Kind::Ww if edge.key >= REGISTERS => format!("T{to} replaced its {token} in {key}"),
        Kind::Wr if edge.key >= REGISTERS => format!("T{to} saw its {token} in {key}"),
        Kind::Rw if edge.key >= REGISTERS => format!("it saw {token} in {key}, which T{to} replaced"),
        Kind::Ww | Kind::Wr | Kind::Rw if edge.key >= COUNTERS => format!("T{to} found {key} higher, at {token}"),
        Kind::Ww => format!("T{to} appended {token} to {key} right behind it"),
        Kind::Wr => format!("T{to} read its {token} as the last of {key}"),
        Kind::Rw => format!("it read {key} without {token}, which T{to} appended"),
        Kind::Connection => format!("T{to} was sent later on the same connection"),
        Kind::RealTime => format!("T{to} was sent after it was answered"),
    };
    format!("T{from} came before T{to}: {reason}")
}
