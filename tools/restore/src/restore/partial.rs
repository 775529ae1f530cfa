//! Handles a restore in which the ranges' archived logs end at different times. The restore completes committed transactions, and reports
//! missing data. It needs the user's consent if a transaction is *torn*, that is, if only some of its writes were archived.

use std::ops::Range;

use anyhow::ensure;
use bytes::Bytes;
use dstore_backup::{OpenTransaction, TransactionResolution};
use dstore_node::METADATA_RANGE;
use dstore_storage::RangeId;
use dstore_storage::date::time;
use dstore_storage::layout::{Stamp, tag};
use dstore_transfer::command::quote_truncated;

use super::RestoreError;
use super::merge::MultiRangeRestore;
use crate::debug::describe;

/// Completes the transactions that have committed, but whose commit is missing from some ranges' archived logs, by applying their prepared
/// writes in those ranges.
pub(super) fn roll_forward_transactions(
    settlement: &TransactionResolution,
    merged: &mut MultiRangeRestore<'_>,
) -> Result<(), RestoreError> {
    for (range, part) in &settlement.unfinished {
        let staged_at = (part.portions > 0).then(|| Stamp::from_u64(part.assumptions.stamp));
        for change in &part.changes {
            let change =
                change.to_change().ok_or_else(|| RestoreError::Damaged("a transaction is malformed".to_owned()))?;
            merged.roll_forward_write(*range, change, staged_at)?;
        }
    }
    Ok(())
}

/// Fails if a committed transaction would be torn, that is, restored in only some of the ranges that it wrote to. With `accepts_torn`, the
/// user has allowed such a restore.
pub(crate) fn check_torn_transactions(settlement: &TransactionResolution, accepts_torn: bool) -> anyhow::Result<()> {
    ensure!(
        accepts_torn || settlement.torn.is_empty(),
        "the archive has only a part of at least one transaction, so nothing was restored.\n{}\n\
         To keep the later writes, accept the damage with --i-know-that-transactions-are-torn",
        describe_restore_inconsistency(settlement, |_| None)
    );
    Ok(())
}

/// Builds the warning for a restore that is not consistent across ranges: which ranges' logs end early, and which transactions are
/// incomplete. `span_of` gives a range's key span, if it is known.
pub(crate) fn describe_restore_inconsistency(
    settlement: &TransactionResolution,
    span_of: impl Fn(RangeId) -> Option<Range<Bytes>>,
) -> String {
    let mut lines = vec!["The ranges of this state do not end at one moment.".to_owned()];
    for (&range, &end_ms) in &settlement.behind {
        let keys = match span_of(RangeId(range)) {
            _ if range == METADATA_RANGE.0 => " (users, scripts and settings)".to_owned(),
            Some(span) => format!(" (from {} to {})", format_range_bound(&span.start), format_range_bound(&span.end)),
            None => String::new(),
        };
        lines.push(format!("  range {range}{keys} ends earlier: it may lack writes after {} UTC", time(end_ms)));
    }
    for open in &settlement.undecided {
        lines.push(format!(
            "  transaction {} was not finished, and is left out: {}",
            open.id,
            format_transaction_keys(open)
        ));
    }
    for open in &settlement.torn {
        let missing = Vec::from_iter(open.missing.iter().map(|range| format!("range {range}"))).join(", ");
        lines.push(format!(
            "  TORN: transaction {} lacks its part in {missing}, and wrote {}",
            open.id,
            format_transaction_keys(open)
        ));
    }
    if settlement.torn.is_empty() {
        lines.push("  No transaction is torn.".to_owned());
    }
    lines.push(format!("For the last moment of all ranges, use --to '{}'", time(settlement.complete_ms)));
    lines.join("\n")
}

fn format_range_bound(key: &[u8]) -> String {
    match key {
        [tag::USER] => "the start".to_owned(),
        [tag::USER, db, name @ ..] => format!("db{db} {}", quote_truncated(name, usize::MAX)),
        _ => "the end".to_owned(),
    }
}

fn format_transaction_keys(open: &OpenTransaction) -> String {
    let name = |key: &Bytes| match key[..] {
        [tag::USER] => "all keys".to_owned(),
        [tag::USER, db] => format!("all keys of db{db}"),
        _ => describe::format_storage_key(key),
    };
    Vec::from_iter(open.keys.iter().map(name)).join(", ")
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::key;

    use super::*;

    #[test]
    fn a_torn_transaction_is_named_and_needs_consent() {
        let mut settlement =
            TransactionResolution { complete_ms: 1000, behind: [(4, 2000)].into(), ..TransactionResolution::default() };
        check_torn_transactions(&settlement, false).unwrap();
        let keys = [Bytes::copy_from_slice(&key::encode(0, b"account"))].into();
        settlement.torn.push(OpenTransaction { id: Default::default(), keys, missing: vec![4] });
        check_torn_transactions(&settlement, true).unwrap();
        let refusal = check_torn_transactions(&settlement, false).unwrap_err().to_string();
        for words in ["range 4 ends earlier", "lacks its part in range 4", "account", "--to '1970-01-01 00:00:01.000'"]
        {
            assert!(refusal.contains(words), "{refusal}");
        }
    }
}
