//! [`OutcomeCounts`]: counts the outcome of an undo for each key, and prints the progress and the summary. It keeps only a few key names,
//! so its memory is bounded.

use dstore_client::outcome::Outcome;
use dstore_config::terminal::say;
use dstore_import::CappedListing;
use dstore_transfer::command::quote_truncated;
use dstore_transfer::links::{BACKFILLED_LABEL, OTHER_OPTIONS_LABEL, OTHER_OPTIONS_LOSS};
use dstore_transfer::merge::MADE_PENDING_LABEL;
use indicatif::HumanCount;

use super::SKIP_CHANGED;
use super::next_step::Leftovers;
use crate::progress::ProgressLine;
use crate::undo::revert::{KeyOutcome, MergeCounts};

/// Maximum keys that the summary names for each outcome that needs the user's attention.
const LISTED_KEYS_MAX: usize = 10;
/// The summary truncates key names to this length.
const SHOWN_KEY_BYTES_MAX: usize = 200;

/// For each outcome of a key: its label in the output of `--list`, and its line in the summary.
const OUTCOME_LABELS: [(&str, &str); 10] = [
    ("add", "brought back"),
    ("overwrite", "set back"),
    ("merge", "merged: they have their old elements beside the newer ones"),
    ("beside", "copied: their old values are in the database of --into-db"),
    ("remove", "removed"),
    ("same", "already as they were"),
    ("expired", "left alone: their old deadlines have passed (see --persist-expired)"),
    ("differs", "NOT set back: they exist with another value or deadline (--overwrite sets them back)"),
    ("newer", "NOT set back: they were written or deleted meanwhile, after the time in the first line"),
    ("failed", "FAILED"),
];
/// From this index in `OUTCOME_LABELS` on, the summary also lists key names.
const FIRST_OUTCOME_WITH_KEY_NAMES: usize = 7;

fn outcome_index(fate: &KeyOutcome) -> usize {
    match fate {
        KeyOutcome::Added => 0,
        KeyOutcome::Replaced => 1,
        KeyOutcome::Merged(_) => 2,
        KeyOutcome::Beside => 3,
        KeyOutcome::Removed => 4,
        KeyOutcome::Same => 5,
        KeyOutcome::Expired => 6,
        KeyOutcome::Differs => 7,
        KeyOutcome::Protected => 8,
        KeyOutcome::Failed(_) => 9,
    }
}

/// The number of keys with each outcome of an undo, and examples of those that were not restored.
pub(super) struct OutcomeCounts {
    rows: [CappedListing; OUTCOME_LABELS.len()],
    /// How many of the selected keys existed at the undo's target time. The progress display uses this number as its total.
    old_keys: u64,
    lists_all: bool,
    line: ProgressLine,
    pub(super) merges: MergeSummary,
    pub(super) leftovers: Leftovers,
    /// The keys that are not set back, and may lack something that the mistake has taken.
    pub(super) unrestored_keys: u64,
    /// The keys that are not set back, because they have changed only after `--keep-after`.
    pub(super) unharmed_keys: u64,
}

impl OutcomeCounts {
    pub(super) fn new(old_keys: u64, lists_all: bool) -> OutcomeCounts {
        OutcomeCounts {
            rows: Default::default(),
            old_keys,
            lists_all,
            line: ProgressLine::new(),
            merges: MergeSummary::default(),
            leftovers: Leftovers::default(),
            unrestored_keys: 0,
            unharmed_keys: 0,
        }
    }

    pub(super) fn add(&mut self, db: u8, name: &[u8], fate: &KeyOutcome) {
        let shown = |bytes_max| {
            let why = if let KeyOutcome::Failed(why) = fate { format!(": {why}") } else { String::new() };
            format!("db{db} {}{why}", quote_truncated(name, bytes_max))
        };
        if let KeyOutcome::Merged(counts) = fate {
            self.merges.add(*counts, || shown(SHOWN_KEY_BYTES_MAX));
        }
        let listing = &mut self.rows[outcome_index(fate)];
        listing.count += 1;
        if self.lists_all && *fate != KeyOutcome::Same {
            self.line.print_message(&format!("{} {}", OUTCOME_LABELS[outcome_index(fate)].0, shown(usize::MAX)));
        }
        if outcome_index(fate) >= FIRST_OUTCOME_WITH_KEY_NAMES && listing.lines.len() < LISTED_KEYS_MAX {
            listing.lines.push(shown(SHOWN_KEY_BYTES_MAX));
        }
        self.show_progress();
    }

    pub(super) fn show_progress(&mut self) {
        self.line.show(|_| match self.rows.iter().map(|listing| listing.count).sum() {
            done if done <= self.old_keys => {
                format!("{} of {} keys are done", HumanCount(done), HumanCount(self.old_keys))
            }
            done => format!("{} newer keys are done", HumanCount(done - self.old_keys)),
        });
    }

    pub(super) fn failed_key_count(&self) -> u64 {
        self.rows[outcome_index(&KeyOutcome::Failed(String::new()))].count
    }

    pub(super) fn has_removed_keys(&self) -> bool {
        self.rows[outcome_index(&KeyOutcome::Removed)].count > 0
    }

    /// What the keys still lack of their old state. `skips_changed` is the flag that accepts it.
    pub(super) fn judge(&self, skips_changed: bool) -> Outcome {
        let mut outcome = Outcome::complete();
        if self.unharmed_keys > 0 {
            let count = HumanCount(self.unharmed_keys);
            let what = format!("{count} keys were written or deleted only after that time, and stay as they are");
            outcome.lacks_unless_accepted(what, "--keep-after", true);
        }
        for (count, what) in [
            (self.unrestored_keys, "keys do NOT get their old values, because they have changed since"),
            (self.merges.counts.new_deadlines, "merged keys will expire, but had no deadline before"),
            (self.merges.counts.new_options, OTHER_OPTIONS_LOSS),
        ] {
            if count > 0 {
                outcome.lacks_unless_accepted(format!("{} {what}", HumanCount(count)), SKIP_CHANGED, skips_changed);
            }
        }
        outcome
    }

    /// Prints the summary, and returns what is left to do.
    pub(super) fn print(self, heading: &str) -> Leftovers {
        drop(self.line);
        say(&format!("{heading}\n"));
        for (at, CappedListing { count, lines }) in
            self.rows.iter().enumerate().filter(|(at, it)| *at == 0 || it.count > 0)
        {
            say(&format!("{:>11} {}\n", HumanCount(*count).to_string(), OUTCOME_LABELS[at].1));
            let more = (!lines.is_empty() && *count > lines.len() as u64).then_some("... (--list names all)");
            for line in lines.iter().map(String::as_str).chain(more) {
                say(&format!("{:14}{line}\n", ""));
            }
        }
        self.merges.print();
        let has = |fate| self.rows[outcome_index(&fate)].count > 0;
        if has(KeyOutcome::Removed) && (has(KeyOutcome::Differs) || has(KeyOutcome::Protected)) {
            say(
                "Warning: if a key that is not set back was renamed to a removed key, its old value is only in the backup.\n",
            );
        }
        self.leftovers
    }
}

/// What merging has done to all keys, and examples of the keys that need the user's attention.
#[derive(Default)]
pub(super) struct MergeSummary {
    counts: MergeCounts,
    /// The buckets that rules of time series have added or corrected.
    pub(super) buckets: u64,
    /// The first of the keys that keep a new deadline.
    expiring: Vec<String>,
    /// The first of the time series that keep new options.
    altered: Vec<String>,
}

impl MergeSummary {
    fn add(&mut self, counts: MergeCounts, name: impl Fn() -> String) {
        self.counts += counts;
        for (count, names) in [(counts.new_deadlines, &mut self.expiring), (counts.new_options, &mut self.altered)] {
            if count > 0 && names.len() < LISTED_KEYS_MAX {
                names.push(name());
            }
        }
    }

    fn print(&self) {
        let MergeCounts { added, withheld, made_pending, new_deadlines, new_options } = self.counts;
        let lines = [
            (added, "Elements added by merging", &[][..]),
            (withheld, "Elements left out, because an application has removed them since", &[]),
            (self.buckets, BACKFILLED_LABEL, &[]),
            (made_pending, MADE_PENDING_LABEL, &[]),
            (
                new_deadlines,
                "Merged keys that WILL EXPIRE, but had no deadline before (PERSIST removes it)",
                &self.expiring,
            ),
            (new_options, OTHER_OPTIONS_LABEL, &self.altered),
        ];
        for (count, what, names) in lines.into_iter().filter(|(count, ..)| *count > 0) {
            say(&format!("{what}: {}\n", HumanCount(count)));
            names.iter().for_each(|name| say(&format!("{:14}{name}\n", "")));
        }
    }
}
