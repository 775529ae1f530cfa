//! Writes the operations on registers as text, for the independent checker in `testing/porcupine/`, which describes the format.

use super::history::{History, MicroOp, Outcome, REGISTERS, Until};

/// One line for each transaction that concerns registers and was not refused.
pub fn registers_text(history: &History) -> String {
    let mut text = String::new();
    for transaction in history.transactions.iter().filter(|one| one.outcome != Outcome::NotExecuted) {
        let ops: Vec<String> = transaction.ops.iter().filter_map(op_text).collect();
        if !ops.is_empty() {
            let completed = transaction.completed.map_or("?".to_owned(), |at| at.to_string());
            text += &format!("{} {completed}; {}\n", transaction.invoked, ops.join("; "));
        }
    }
    text
}

fn op_text(op: &MicroOp) -> Option<String> {
    let (verb, until) = match op {
        MicroOp::Put { until, if_absent, .. } => (if *if_absent { "PutIfAbsent" } else { "Put" }, *until),
        MicroOp::Expire { until, .. } => ("Expire", *until),
        MicroOp::Take { .. } => ("Take", Until::Kept),
        MicroOp::Look { .. } => ("Look", Until::Kept),
        _ => return None,
    };
    let life = match until {
        Until::Never => "lasting",
        Until::After(_) | Until::At(_) => "mortal",
        Until::Kept => "kept",
    };
    let saw = op.saw().map_or("?".to_owned(), |saw| saw.map_or("-".to_owned(), |token| token.to_string()));
    Some(format!("{} {saw} {verb} {} {life}", op.key() - REGISTERS, op.token().unwrap_or(0)))
}
