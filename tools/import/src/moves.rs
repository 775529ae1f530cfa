//! [`SlotMigrations`] tracks the hash slots that move between the source's primaries. In these slots, replaying the replication streams may
//! leave keys missing or outdated.
//!
//! The streams of different primaries are not ordered relative to each other. When a key migrates, the old primary sends a DEL and the new
//! one a RESTORE; if the DEL arrives last, the key is lost. So a slot counts as *moved* once a second primary writes to it. From then on,
//! every key written in that slot is compared with the source, and copied again if it differs.
//!
//! A primary may also delete whole slots, as with FLUSHALL. The import never replays that, since the keys may belong to another primary by
//! now. It marks the slots as *possibly stale* instead, and compares all of the cluster's keys in them with the source.

use std::time::{Duration, Instant};

use dstore_resp::{HASH_SLOTS, hash_slot};
use dstore_resp_client::reply::parse_number;
use dstore_transfer::command::{Command, equals_any_ignore_case};

use crate::slots::Slots;

/// The initial delay between a slot migration and the comparison of the slot's keys with the source. The interval between comparisons
/// doubles while no slot moves, so that the import rarely rereads frequently written keys.
const SLOT_COMPARE_INTERVAL_MIN: Duration = Duration::from_millis(500);
const SLOT_COMPARE_INTERVAL_MAX: Duration = Duration::from_secs(600);

pub(crate) struct SlotMigrations {
    /// For each hash slot, the index of the source primary that last wrote a key in that slot.
    writers: Vec<Option<usize>>,
    /// The hash slots in which replication alone may leave keys wrong, so that every written key must be compared with the source. A slot
    /// is added when a second primary writes to it or when deletions in it may have been missed, and is never removed.
    moved: Slots,
    /// The slots of `moved` in which the source may have deleted keys without replicating each deletion. Every key that the target cluster
    /// has in these slots must be compared with the source.
    doubted: Slots,
    check_at: Option<Instant>,
    check_interval: Duration,
}

impl SlotMigrations {
    /// Starts to track slot migrations. `owner` gives the index of the primary that serves a slot now.
    pub(crate) fn new(owner: impl Fn(u16) -> Option<usize>) -> SlotMigrations {
        SlotMigrations {
            writers: (0..HASH_SLOTS).map(owner).collect(),
            moved: Slots::new(),
            doubted: Slots::new(),
            check_at: None,
            check_interval: SLOT_COMPARE_INTERVAL_MIN,
        }
    }

    pub(crate) fn moved_slots(&self) -> &Slots {
        &self.moved
    }

    pub(crate) fn is_key_in_moved_slot(&self, name: &[u8]) -> bool {
        !self.moved.is_empty() && self.moved.contains(&hash_slot(name))
    }

    /// Notes that a primary has written a key.
    pub(crate) fn record_key_write(&mut self, primary: usize, name: &[u8]) {
        let slot = hash_slot(name);
        if self.writers[usize::from(slot)].replace(primary).is_some_and(|before| before != primary) {
            self.moved.insert(slot);
            self.schedule_moved_key_comparison();
        }
    }

    /// Notes that the cluster may have keys in these slots that the source has deleted.
    pub(crate) fn mark_slots_possibly_stale(&mut self, slots: Slots) {
        if !slots.is_empty() {
            self.moved.extend(&slots);
            self.doubted.extend(slots);
            self.schedule_moved_key_comparison();
        }
    }

    pub(crate) fn take_possibly_stale_slots(&mut self) -> Slots {
        std::mem::take(&mut self.doubted)
    }

    /// Updates the stored positions of the source's primaries after their list has changed. The primary now at position `i` was at
    /// `before[i]`. If the primary that last wrote to a hash slot is gone, all keys of that slot must be compared with the source.
    pub(crate) fn renumber_primaries(&mut self, before: &[usize]) {
        let mut left = Slots::new();
        for (slot, writer) in (0..HASH_SLOTS).zip(&mut self.writers) {
            let Some(old) = *writer else { continue };
            *writer = before.iter().position(|number| *number == old);
            if writer.is_none() {
                left.insert(slot);
            }
        }
        self.mark_slots_possibly_stale(left);
    }

    /// The slots that `command` empties on this primary. `None` if the command does not delete whole slots.
    pub(crate) fn slots_emptied_by(&self, primary: usize, command: &Command) -> Option<Slots> {
        let slot = |text: &[u8]| parse_number::<u16>(text).filter(|slot| *slot < HASH_SLOTS);
        match &command.args[1..] {
            _ if command.has_name_in(&["FLUSHALL", "FLUSHDB"]) => {
                let may_have =
                    |slot: &u16| self.writers[usize::from(*slot)] == Some(primary) || self.moved.contains(slot);
                Some((0..HASH_SLOTS).filter(may_have).collect())
            }
            [_, _, bounds @ ..] if command.has_name_in(&["TRIMSLOTS"]) => {
                let ranges: Option<Vec<_>> =
                    bounds.chunks(2).map(|pair| Some(slot(&pair[0])?..=slot(pair.get(1)?)?)).collect();
                Some(ranges?.into_iter().flatten().collect())
            }
            [_, text, ..] if is_flush_of_slot(command) => Some([slot(text)?].into()),
            _ => None,
        }
    }

    /// Whether it is time to compare the keys of moved slots. If so, schedules the next comparison.
    pub(crate) fn poll_key_comparison_due(&mut self) -> bool {
        let is_due = self.check_at.is_some_and(|at| at <= Instant::now());
        if is_due {
            self.check_at = Some(Instant::now() + self.check_interval);
            self.check_interval = (2 * self.check_interval).min(SLOT_COMPARE_INTERVAL_MAX);
        }
        is_due
    }

    fn schedule_moved_key_comparison(&mut self) {
        let soon = Instant::now() + SLOT_COMPARE_INTERVAL_MIN;
        self.check_at = Some(self.check_at.map_or(soon, |at| at.min(soon)));
        self.check_interval = SLOT_COMPARE_INTERVAL_MIN;
    }
}

fn has_subcommand(command: &Command, name: &str, subcommand: &str) -> bool {
    command.has_name_in(&[name]) && command.args.get(1).is_some_and(|word| equals_any_ignore_case(word, &[subcommand]))
}

fn is_flush_of_slot(command: &Command) -> bool {
    has_subcommand(command, "CLUSTER", "FLUSHSLOT")
}

/// Whether this is a replicated CLUSTER command that only informs replicas of a hash slot migration, and changes no keys.
pub(crate) fn is_slot_migration_notice(command: &Command) -> bool {
    command.has_name_in(&["CLUSTER"]) && !is_flush_of_slot(command)
}

/// Whether the command fails when it runs a second time, as FUNCTION DELETE does. That can happen because several source primaries may
/// replicate the same command.
pub(crate) fn fails_if_repeated(command: &Command) -> bool {
    has_subcommand(command, "FUNCTION", "DELETE")
}

/// Adds REPLACE to RESTORE, FUNCTION LOAD and FUNCTION RESTORE commands, because another primary may already have sent the same migrating
/// key or function library.
pub(crate) fn add_replace_option(command: &mut Command) {
    let has_option =
        |from: usize, word: &str| command.args.iter().skip(from).any(|arg| equals_any_ignore_case(arg, &[word]));
    if command.has_name_in(&["RESTORE"]) && !has_option(4, "REPLACE") {
        command.args.push("REPLACE".into());
    } else if has_subcommand(command, "FUNCTION", "LOAD") && command.args.len() == 3 {
        command.args.insert(2, "REPLACE".into());
    } else if has_subcommand(command, "FUNCTION", "RESTORE") && !has_option(3, "FLUSH") {
        command.args.truncate(3);
        command.args.push("REPLACE".into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::format_ranges;
    use crate::tests::command;

    #[test]
    fn a_slot_has_moved_when_a_second_primary_writes_to_it() {
        let mut moves = SlotMigrations::new(|slot| Some(usize::from(slot >= 8192)));
        // These keys are in the slots 3300 and 15495.
        moves.record_key_write(0, b"b");
        moves.record_key_write(0, b"{a}1");
        assert_eq!([b"a", b"b"].map(|name| moves.is_key_in_moved_slot(name)), [true, false]);
        let emptied = |line| moves.slots_emptied_by(0, &command(line)).as_ref().map(format_ranges);
        assert_eq!(emptied("flushall async").unwrap(), "0-8191,15495");
        assert_eq!(emptied("TRIMSLOTS RANGES 2 1 3 7 7").unwrap(), "1-3,7");
        assert_eq!(emptied("cluster flushslot 9 SYNC").unwrap(), "9");
        assert_eq!(["TRIMSLOTS RANGES 1 1", "CLUSTER FLUSHSLOT 16384", "DEL a"].map(emptied), [None, None, None]);
        moves.renumber_primaries(&[1]);
        assert_eq!(format_ranges(&moves.take_possibly_stale_slots()), "0-8191,15495");
    }
}
