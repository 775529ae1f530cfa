//! Converts histories of registers to histories of lists.
//!
//! A value replaces the one that its client had read, and no value is written twice. So a value implies all values
//! before it, back to the first, which form a list; and a compare-and-set is a transaction that read the list up to the
//! old value and appended the new one. If two requests replaced the same value, there are two lists of which neither is
//! a prefix of the other. If a write was lost, a token is missing. The checker for lists detects both.

use std::collections::BTreeMap;

use dstore_sim::checker::{Key, MicroOp, Outcome, Token, Transaction};

use crate::clients::{Record, What};

/// Longer than any chain in a generation: a longer one means that values replaced each other in a cycle.
const CHAIN_MAX: usize = 1_000_000;

/// For each value, the value that it replaced.
#[derive(Clone, Debug, Default)]
pub struct Chains {
    before: BTreeMap<Token, (Key, Option<Token>)>,
}

impl Chains {
    /// The chains of all registers of a history.
    pub fn of(records: &[Record]) -> Chains {
        let swaps = records.iter().filter_map(|record| match record.what {
            What::Swap { key, old, new } => Some((new, (key, old))),
            _ => None,
        });
        Chains { before: swaps.collect() }
    }

    /// All values of a register up to this one.
    ///
    /// # Errors
    ///
    /// If one of them was never written to this register.
    pub fn up_to(&self, key: Key, last: Option<Token>) -> Result<Vec<Token>, String> {
        let mut chain = Vec::new();
        let mut at = last;
        while let Some(token) = at {
            chain.push(token);
            at = match self.before.get(&token) {
                Some((of, before)) if *of == key && chain.len() < CHAIN_MAX => *before,
                _ => return Err(format!("register {key} held {token}, which nobody wrote there")),
            };
        }
        chain.reverse();
        Ok(chain)
    }
}

/// Converts the records of registers in a history.
///
/// # Errors
///
/// If a value was read that was never written.
pub fn transactions(records: &[Record]) -> Result<Vec<Transaction>, String> {
    let chains = Chains::of(records);
    let mut transactions = Vec::new();
    for record in records {
        let is_answered = record.outcome == Outcome::Committed;
        let read = |key, value| {
            let list = if is_answered { Some(chains.up_to(key, value)?) } else { None };
            Ok::<_, String>(MicroOp::Read { key, list })
        };
        let ops = match record.what {
            What::Swap { key, old, new } => vec![read(key, old)?, MicroOp::Append { key, token: new, length: None }],
            What::Look(key, value) => vec![read(key, value)?],
            _ => continue,
        };
        transactions.push(record.transaction(ops));
    }
    Ok(transactions)
}

#[cfg(test)]
mod tests {
    use super::super::examine;
    use super::super::tests::{answered, refused, unknown};
    use super::*;

    fn swap(old: Option<Token>, new: Token) -> What {
        What::Swap { key: 0, old, new }
    }

    fn bad(records: &[Record], says: &str) {
        let found = examine(records);
        assert!(found.iter().any(|what| what.contains(says)), "{found:?}");
    }

    #[test]
    fn a_chain_of_values_is_clean_whatever_became_of_the_unknown() {
        let looks = |value| answered(40, What::Look(0, value));
        assert!(examine(&[answered(10, swap(None, 1)), answered(20, swap(Some(1), 2)), looks(Some(2))]).is_empty());
        assert!(examine(&[answered(10, swap(None, 1)), unknown(20, swap(Some(1), 2)), looks(Some(1))]).is_empty());
        assert!(examine(&[answered(10, swap(None, 1)), unknown(20, swap(Some(1), 2)), looks(Some(2))]).is_empty());
        assert!(examine(&[refused(10, swap(None, 1)), looks(None)]).is_empty());
    }

    #[test]
    fn two_that_replaced_the_same_value_are_found() {
        let both = [answered(10, swap(None, 1)), answered(20, swap(Some(1), 2)), answered(30, swap(Some(1), 3))];
        assert!(!examine(&both).is_empty());
    }

    #[test]
    fn a_lost_value_a_stale_one_a_refused_one_and_a_stranger_are_found() {
        bad(&[answered(10, swap(None, 1)), answered(20, What::Look(0, None))], "lacks 1");
        let stale = [
            answered(10, swap(None, 1)),
            answered(20, swap(Some(1), 2)),
            answered(30, What::Look(0, Some(1))),
            answered(40, What::Look(0, Some(2))),
        ];
        bad(&stale, "stale read");
        bad(&[refused(10, swap(None, 1)), answered(20, What::Look(0, Some(1)))], "refused");
        bad(&[answered(20, What::Look(0, Some(9)))], "nobody wrote");
    }
}
