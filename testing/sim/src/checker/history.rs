//! The history of clients' transactions, as input for the checker.

use std::fmt;

/// A key's number: lists first, then sets from [`SETS`] on, counters from [`COUNTERS`] on, and registers from [`REGISTERS`] on.
pub type Key = u32;

/// The first set's number.
pub const SETS: Key = 500;
/// The first counter's number.
pub const COUNTERS: Key = 1000;
/// The first register's number.
pub const REGISTERS: Key = 2000;

/// The name of a key, in the store and in reports.
pub fn key_name(key: Key) -> String {
    match key {
        REGISTERS.. => format!("r{}", key - REGISTERS),
        COUNTERS.. => format!("c{}", key - COUNTERS),
        SETS.. => format!("s{}", key - SETS),
        _ => format!("k{key}"),
    }
}

/// A token appended to a list or put into a register. Each is unique in a history, so it identifies its writer.
pub type Token = u64;

/// The content of a register: nothing, or a token.
pub type Seen = Option<Token>;

/// How long a register keeps a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Until it is removed or replaced.
    Never,
    /// For this many milliseconds.
    After(u64),
    /// Until this many milliseconds after the start of the history.
    At(u64),
    /// As long as the previous token.
    Kept,
}

/// All transactions of all clients, including the final reads.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// In the order of their invocation; those of one connection in the order in which they were sent.
    pub transactions: Vec<Transaction>,
    /// Whether disks were full at times. Then a command may have been refused with its answer lost, although a later one on
    /// the connection was executed. Otherwise, if a command took effect, all earlier ones that were not refused did too.
    pub disks_were_full: bool,
    /// Maximum error of any clock in milliseconds, if known: then deadlines are checked.
    pub clock_error_ms: Option<u64>,
}

/// A command or block, which must take effect atomically between its invocation and its completion.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The connection it was sent on. Each connection has one gateway and defines an order.
    pub connection: u64,
    /// The node that the connection leads to; only for reports.
    pub node: u64,
    /// When it was sent, in nanoseconds of a clock shared by all transactions.
    pub invoked: u64,
    /// When its reply arrived.
    pub completed: Option<u64>,
    /// Its outcome.
    pub outcome: Outcome,
    /// Its operations, in order.
    pub ops: Vec<MicroOp>,
    /// Whether it may have done nothing although later commands ran: it watched a key, or its refusal may have gone unheard.
    pub is_conditional: bool,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect, and was acknowledged.
    Committed,
    /// It was refused: it did not take effect and never will.
    NotExecuted,
    /// There was no answer. It may have taken effect, may do so later, or never.
    Unknown,
}

/// An operation within a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MicroOp {
    /// Adds a token to the end of a key's list.
    Append {
        /// The list.
        key: Key,
        /// The token.
        token: Token,
        /// The resulting length of the list, if reported.
        length: Option<usize>,
    },
    /// Reads a key's list.
    Read {
        /// The list.
        key: Key,
        /// The tokens, if there was an answer.
        list: Option<Vec<Token>>,
    },
    /// Reads the end of a list.
    Tail {
        /// The list.
        key: Key,
        /// The number of requested tokens.
        count: usize,
        /// The tokens, if there was an answer; fewer only if the list has no more.
        tokens: Option<Vec<Token>>,
    },
    /// Reads the length of a list.
    Length {
        /// The list.
        key: Key,
        /// If set, by rewriting this existing token at its place.
        again: Option<(usize, Token)>,
        /// The number of tokens, if there was an answer.
        length: Option<usize>,
    },
    /// Adds a token to a set.
    Insert {
        /// The set.
        key: Key,
        /// The token.
        token: Token,
        /// Whether it was new, if there was an answer.
        is_new: Option<bool>,
    },
    /// Reads a set.
    Members {
        /// The set.
        key: Key,
        /// The tokens in any order, if there was an answer.
        found: Option<Vec<Token>>,
    },
    /// Increments a counter.
    Add {
        /// The counter.
        key: Key,
        /// The new value, if there was an answer.
        value: Option<u64>,
    },
    /// Reads a counter.
    Count {
        /// The counter.
        key: Key,
        /// The value, if there was an answer; 0 for a missing counter.
        value: Option<u64>,
    },
    /// Puts a token into a register.
    Put {
        /// The register.
        key: Key,
        /// The token.
        token: Token,
        /// How long to keep it.
        until: Until,
        /// Whether it is only put if the register is empty.
        if_absent: bool,
        /// The previous content, if there was an answer.
        saw: Option<Seen>,
    },
    /// Removes the content of a register.
    Take {
        /// The register.
        key: Key,
        /// The previous content, if there was an answer.
        saw: Option<Seen>,
    },
    /// Changes the deadline of a register's content, if there is any.
    Expire {
        /// The register.
        key: Key,
        /// The new deadline.
        until: Until,
        /// The content, if there was an answer.
        saw: Option<Seen>,
    },
    /// Reads a register.
    Look {
        /// The register.
        key: Key,
        /// The content, if there was an answer.
        saw: Option<Seen>,
    },
}

impl MicroOp {
    /// The key that it concerns.
    pub fn key(&self) -> Key {
        match self {
            MicroOp::Append { key, .. }
            | MicroOp::Read { key, .. }
            | MicroOp::Tail { key, .. }
            | MicroOp::Length { key, .. }
            | MicroOp::Insert { key, .. }
            | MicroOp::Members { key, .. }
            | MicroOp::Add { key, .. }
            | MicroOp::Count { key, .. }
            | MicroOp::Put { key, .. }
            | MicroOp::Take { key, .. }
            | MicroOp::Expire { key, .. }
            | MicroOp::Look { key, .. } => *key,
        }
    }

    /// The content of a register before it, if it concerns one and there was an answer.
    pub(super) fn saw(&self) -> Option<Seen> {
        match self {
            MicroOp::Put { saw, .. }
            | MicroOp::Take { saw, .. }
            | MicroOp::Expire { saw, .. }
            | MicroOp::Look { saw, .. } => *saw,
            _ => None,
        }
    }

    /// The token that it appends or puts.
    pub(super) fn token(&self) -> Option<Token> {
        match self {
            MicroOp::Append { token, .. } | MicroOp::Insert { token, .. } | MicroOp::Put { token, .. } => Some(*token),
            _ => None,
        }
    }
}

/// Longer lists are shortened in the middle when printed.
const PRINTED_TOKENS_MAX: usize = 12;

/// A list as printed in reports: its beginning, its end, and the number of omitted tokens.
pub(crate) fn list_text(list: &[Token]) -> String {
    let join = |tokens: &[Token]| tokens.iter().map(Token::to_string).collect::<Vec<_>>().join(" ");
    if list.len() <= PRINTED_TOKENS_MAX {
        return format!("[{}]", join(list));
    }
    let half = PRINTED_TOKENS_MAX / 2;
    let (head, tail) = (&list[..half], &list[list.len() - half..]);
    format!("[{} .. {} more .. {}]", join(head), list.len() - PRINTED_TOKENS_MAX, join(tail))
}

fn seen_text(saw: Option<Seen>) -> String {
    match saw {
        None => String::new(),
        Some(None) => " (was absent)".to_owned(),
        Some(Some(token)) => format!(" (was {token})"),
    }
}

impl fmt::Display for Until {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Until::Never => write!(f, "for ever"),
            Until::After(ms) => write!(f, "for {ms} ms"),
            Until::At(ms) => write!(f, "until {}.{:03} s", ms / 1000, ms % 1000),
            Until::Kept => write!(f, "for as long as what was there"),
        }
    }
}

impl fmt::Display for MicroOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = key_name(self.key());
        match self {
            MicroOp::Append { token, length: Some(length), .. } => write!(f, "append {key} {token} (now {length})"),
            MicroOp::Append { token, length: None, .. } => write!(f, "append {key} {token}"),
            MicroOp::Read { list: Some(list), .. } => write!(f, "read {key} {}", list_text(list)),
            MicroOp::Read { list: None, .. } => write!(f, "read {key}"),
            MicroOp::Tail { count, tokens: Some(tokens), .. } => {
                write!(f, "read the last {count} of {key} {}", list_text(tokens))
            }
            MicroOp::Tail { count, tokens: None, .. } => write!(f, "read the last {count} of {key}"),
            MicroOp::Length { again, length, .. } => {
                write!(f, "ask how long {key} is")?;
                again.map_or(Ok(()), |(at, token)| write!(f, ", writing {token} again as number {}", at + 1))?;
                length.map_or(Ok(()), |length| write!(f, " (now {length})"))
            }
            MicroOp::Insert { token, is_new, .. } => {
                write!(f, "insert {token} into {key}{}", if *is_new == Some(false) { " (was there)" } else { "" })
            }
            MicroOp::Members { found: Some(found), .. } => write!(f, "members of {key} {}", list_text(found)),
            MicroOp::Members { found: None, .. } => write!(f, "members of {key}"),
            MicroOp::Add { value: Some(value), .. } => write!(f, "add to {key} (now {value})"),
            MicroOp::Add { value: None, .. } => write!(f, "add to {key}"),
            MicroOp::Count { value: Some(value), .. } => write!(f, "count {key} {value}"),
            MicroOp::Count { value: None, .. } => write!(f, "count {key}"),
            MicroOp::Put { token, until, if_absent, saw, .. } => {
                write!(f, "put {token} into {key}")?;
                if *until != Until::Never {
                    write!(f, " {until}")?;
                }
                write!(f, "{}{}", if *if_absent { " if absent" } else { "" }, seen_text(*saw))
            }
            MicroOp::Expire { until, saw, .. } => write!(f, "let {key} hold it {until}{}", seen_text(*saw)),
            MicroOp::Take { saw, .. } => write!(f, "take {key}{}", seen_text(*saw)),
            MicroOp::Look { saw, .. } => write!(f, "look at {key}{}", seen_text(*saw)),
        }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |nanos: u64| format!("{}.{:06}", nanos / 1_000_000_000, nanos / 1000 % 1_000_000);
        write!(f, "{} s to ", seconds(self.invoked))?;
        match self.completed {
            Some(completed) => write!(f, "{} s", seconds(completed))?,
            None => write!(f, "?")?,
        }
        write!(f, ", connection {} at n{}: ", self.connection, self.node)?;
        for (i, op) in self.ops.iter().enumerate() {
            write!(f, "{}{op}", if i > 0 { "; " } else { "" })?;
        }
        match self.outcome {
            Outcome::Committed => Ok(()),
            Outcome::NotExecuted => write!(f, ", refused"),
            Outcome::Unknown => write!(f, ", outcome unknown"),
        }
    }
}
