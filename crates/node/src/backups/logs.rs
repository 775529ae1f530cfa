//! What this node's log of a range adds to a client's archive.

use dstore_range::SYSTEM_RANGE;
use dstore_storage::{Engine, LogIndex, Position, RangeId, Term};

use crate::backup_pieces::PieceSource;
use crate::backup_pieces::messages::{Kind, Piece, Wanted};
use crate::ranges::Ranges;

/// How a committed log relates to the last entry of an archive. The two differ only if the range was recovered without a majority.
#[derive(Debug, PartialEq, Eq)]
enum Relation {
    /// Nothing shows a difference.
    Agrees,
    /// The log has reached a later term without that entry.
    Diverged,
    /// The log is that of a replica from before the recovery.
    Outdated,
}

fn relation(archived: Position, committed: LogIndex, term_at: impl Fn(LogIndex) -> Option<Term>) -> Relation {
    let is_shorter = committed < archived.index;
    let differs = !is_shorter && term_at(archived.index).is_some_and(|term| term != archived.term);
    let is_later = term_at(committed).is_some_and(|term| term > archived.term);
    if archived.term.0 == 0 {
        Relation::Agrees
    } else if is_later && (is_shorter || differs) {
        Relation::Diverged
    } else if differs {
        Relation::Outdated
    } else {
        Relation::Agrees
    }
}

/// Answers a question for entries or for the tip in `piece`, unless it returns entries that must be read.
pub(super) fn look_up<E: Engine>(wanted: &Wanted, ranges: &Ranges<E>, piece: &mut Piece) -> Option<PieceSource> {
    let (range, log) = (RangeId(wanted.range), &ranges.resources().log);
    let archived = Position::new(wanted.index, wanted.term.unwrap_or(0));
    piece.committed = (wanted.kind() == Kind::Tip).then_some(0);
    if range == SYSTEM_RANGE {
        return None;
    }
    piece.is_behind = ranges.local(range).is_some_and(|replica| replica.has_data());
    let last = ranges.committed_in_log(range)?;
    match relation(archived, last, |index| log.term(range, index)) {
        Relation::Diverged => piece.has_diverged = true,
        Relation::Outdated => piece.is_behind = false,
        Relation::Agrees if wanted.kind() == Kind::Tip => {
            piece.is_found = ranges.get(range).is_some_and(|replica| replica.serving_term().is_some());
            piece.committed = Some(last.0);
        }
        Relation::Agrees => {
            return (archived.index < last).then(|| PieceSource::Log(log.clone(), range, archived.index..last));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_goes_on_without_the_last_archived_entry_has_diverged() {
        // The terms of the committed entries, from index 1 on. The archive ends with entry 3 of term 5.
        for (terms, expected) in [
            (&[4, 5][..], Relation::Agrees),
            (&[4, 5, 5], Relation::Agrees),
            (&[4, 5, 5, 9], Relation::Agrees),
            (&[4, 9], Relation::Diverged),
            (&[4, 5, 9], Relation::Diverged),
            (&[4, 9, 9, 9], Relation::Diverged),
            (&[4, 4, 4, 9], Relation::Diverged),
            (&[4, 4, 4, 4], Relation::Outdated),
        ] {
            let term_at = |index: LogIndex| terms.get(index.0 as usize - 1).copied().map(Term);
            let committed = LogIndex(terms.len() as u64);
            assert_eq!(relation(Position::new(3, 5), committed, term_at), expected, "{terms:?}");
            assert_eq!(relation(Position::new(3, 0), committed, term_at), Relation::Agrees);
        }
    }
}
