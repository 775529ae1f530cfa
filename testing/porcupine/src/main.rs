//! Checks the histories of `dstore-sim --registers FILE` with `porcupine-rs`, a checker that shares neither code nor method with ours.
//!
//! All registers are one object, so a transaction must be atomic over them. The model knows no time: a token with a deadline may vanish at
//! any moment. Nor does it know the order of a connection. The exit code is 1 unless every history is linearizable.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

/// The search for one history ends after this time.
const SEARCH_MAX: Duration = Duration::from_secs(20);

/// One line of a history: `INVOKED COMPLETED; OP; OP ...`. An unknown outcome has `?` as its second time.
struct Transaction {
    invoked: i64,
    completed: Option<i64>,
    ops: Vec<Op>,
}

/// `KEY SAW VERB TOKEN LIFE`: what a register held (a token, `-` for nothing, `?` if not known), and what was done to it.
#[derive(Clone, Copy, Debug)]
struct Op {
    key: u32,
    saw: Option<Option<u64>>,
    verb: Verb,
    token: u64,
    /// Whether the token gets a deadline; none if it keeps that of the previous one.
    is_mortal: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Look,
    Put,
    PutIfAbsent,
    Take,
    Expire,
}

/// What the checker orders.
#[derive(Clone, Debug)]
enum Step {
    Atomic(Vec<Op>),
    /// An operation without an answer may have made this register's token vanish.
    Doubt(u32),
    /// Comes after all answers. Operations without one that had no effect come behind it.
    End,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Registers {
    /// The token of each register that has one, and whether it may vanish.
    tokens: BTreeMap<u32, (u64, bool)>,
    has_ended: bool,
}

impl Registers {
    /// False if the operation cannot have seen what it saw.
    fn apply(&mut self, op: &Op) -> bool {
        if op.saw == Some(None) && self.tokens.get(&op.key).is_some_and(|(_, is_mortal)| *is_mortal) {
            self.tokens.remove(&op.key);
        }
        let before = self.tokens.get(&op.key).copied();
        let is_mortal = op.is_mortal.unwrap_or(before.is_some_and(|(_, is_mortal)| is_mortal));
        match (op.verb, before) {
            (Verb::Look, _) | (Verb::PutIfAbsent, Some(_)) | (Verb::Expire, None) => None,
            (Verb::Put | Verb::PutIfAbsent, _) => self.tokens.insert(op.key, (op.token, is_mortal)),
            (Verb::Take, _) => self.tokens.remove(&op.key),
            (Verb::Expire, Some((token, _))) => self.tokens.insert(op.key, (token, is_mortal)),
        };
        op.saw.is_none_or(|saw| saw == before.map(|(token, _)| token))
    }
}

impl Model for Registers {
    type State = Registers;
    type Op = Step;
    type Metadata = ();

    fn init() -> Registers {
        Registers::default()
    }

    fn step(before: &Registers, step: &Step) -> (bool, Registers) {
        let mut state = before.clone();
        let is_possible = match step {
            _ if state.has_ended => true,
            Step::Atomic(ops) => ops.iter().all(|op| state.apply(op)),
            // Only where it changes something, which keeps the search small.
            Step::Doubt(key) => state.tokens.get_mut(key).is_some_and(|(_, mortal)| !std::mem::replace(mortal, true)),
            Step::End => !std::mem::replace(&mut state.has_ended, true),
        };
        (is_possible, state)
    }
}

fn parse_op(text: &str) -> Option<Op> {
    let [key, saw, verb, token, life] = Vec::from_iter(text.split(' '))[..] else { return None };
    let saw = match saw {
        "?" => None,
        "-" => Some(None),
        token => Some(Some(token.parse().ok()?)),
    };
    let verbs = [Verb::Look, Verb::Put, Verb::PutIfAbsent, Verb::Take, Verb::Expire];
    let verb = verbs.into_iter().find(|known| format!("{known:?}") == verb)?;
    let lives = [("mortal", Some(true)), ("lasting", Some(false)), ("kept", None)];
    let (_, is_mortal) = lives.into_iter().find(|(name, _)| *name == life)?;
    Some(Op { key: key.parse().ok()?, saw, verb, token: token.parse().ok()?, is_mortal })
}

fn parse(line: &str) -> Option<Transaction> {
    let mut parts = line.split("; ");
    let (invoked, completed) = parts.next()?.split_once(' ')?;
    let completed = if completed == "?" { None } else { Some(completed.parse().ok()?) };
    Some(Transaction { invoked: invoked.parse().ok()?, completed, ops: parts.map(parse_op).collect::<Option<_>>()? })
}

/// Of a transaction without an answer, only tokens that others saw and possible removals matter. Each is a step of its own.
fn operations(history: &[Transaction]) -> Vec<Operation<Registers>> {
    let seen: BTreeSet<u64> = history.iter().flat_map(|one| &one.ops).filter_map(|op| op.saw?).collect();
    let doubtful = |op: &Op| match op.verb {
        Verb::Put | Verb::PutIfAbsent if seen.contains(&op.token) => {
            Some(Step::Atomic(vec![Op { verb: Verb::Put, is_mortal: op.is_mortal.or(Some(true)), ..*op }]))
        }
        _ => (op.verb == Verb::Take || op.is_mortal == Some(true)).then_some(Step::Doubt(op.key)),
    };
    let operation =
        |call_time, return_time, op| Operation { client_id: None, call_time, return_time, op, metadata: None };
    let mut all = vec![operation(i64::MAX - 2, i64::MAX - 1, Step::End)];
    for Transaction { invoked, completed, ops } in history {
        match completed {
            Some(completed) => all.push(operation(*invoked, *completed, Step::Atomic(ops.clone()))),
            None => all.extend(ops.iter().filter_map(doubtful).map(|step| operation(*invoked, i64::MAX, step))),
        }
    }
    all
}

fn check<'a>(lines: impl Iterator<Item = &'a str>) -> Result<CheckResult, String> {
    let history: Vec<_> =
        lines.map(|line| parse(line).ok_or(format!("cannot read {line:?}"))).collect::<Result<_, _>>()?;
    Ok(check_operations_timeout(&operations(&history), SEARCH_MAX))
}

fn main() -> Result<ExitCode, String> {
    let path = std::env::args().nth(1).ok_or("usage: dstore-porcupine FILE")?;
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let (mut histories, mut transactions, mut illegal, mut undecided) = (0, 0, 0, 0);
    for history in text.split("seed ").filter(|history| history.lines().count() > 1) {
        let mut lines = history.lines();
        let seed = lines.next().unwrap_or_default();
        (histories, transactions) = (histories + 1, transactions + lines.clone().count());
        let (count, verdict) = match check(lines)? {
            CheckResult::Ok => continue,
            CheckResult::Illegal => (&mut illegal, "not linearizable"),
            CheckResult::Unknown => (&mut undecided, "undecided"),
        };
        *count += 1;
        println!("seed {seed}: {verdict}");
    }
    println!("histories {histories} transactions {transactions} illegal {illegal} undecided {undecided}");
    Ok(if histories > 0 && illegal + undecided == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_legal(lines: &[&str]) -> bool {
        check(lines.iter().copied()).unwrap() == CheckResult::Ok
    }

    #[test]
    fn a_stale_read_and_half_a_transaction_are_illegal() {
        let both = "1 4; 0 - Put 1 lasting; 1 - Put 2 lasting";
        assert!(is_legal(&[both, "2 3; 0 - Look 0 kept", "5 6; 0 1 Look 0 kept"]));
        assert!(!is_legal(&[both, "5 6; 0 - Look 0 kept"]));
        assert!(!is_legal(&[both, "2 3; 0 1 Look 0 kept; 1 - Look 0 kept"]));
    }

    #[test]
    fn a_token_vanishes_only_by_a_deadline_or_a_removal_and_never_returns() {
        let (gone, there) = ("5 6; 0 - Look 0 kept", "7 8; 0 1 Look 0 kept");
        assert!(is_legal(&["1 2; 0 - Put 1 mortal", gone]));
        assert!(!is_legal(&["1 2; 0 - Put 1 mortal", gone, there]));
        assert!(is_legal(&["1 2; 0 - Put 1 lasting", "3 ?; 0 ? Take 0 kept", gone]));
        assert!(is_legal(&["1 2; 0 - Put 1 lasting", "3 ?; 0 ? Take 0 kept", there]));
        assert!(is_legal(&["1 ?; 0 ? Put 1 lasting", gone, there]));
        assert!(!is_legal(&["9 ?; 0 ? Put 1 lasting", there]));
    }
}
