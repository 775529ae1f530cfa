//! [`Tally`]: counts what has become of the keys, and prints it.

use dstore_config::terminal::say;
use dstore_import::Listing;
use dstore_import::undo::Fate;
use indicatif::HumanCount;

use crate::debug::describe::quoted;
use crate::progress::Line;

/// The summary names so many keys of each kind that needs attention.
const LISTED_MAX: usize = 10;
/// The bytes of a name that the summary shows.
const NAME_BYTES_MAX: usize = 200;

/// For each fate: its word in a list, and its line in the summary.
const ROWS: [(&str, &str); 8] = [
    ("add", "brought back"),
    ("overwrite", "set back"),
    ("remove", "removed"),
    ("same", "already as they were"),
    ("expired", "left alone: their old deadlines have passed"),
    ("differs", "NOT set back: they exist with another value or deadline (--overwrite sets them back)"),
    ("newer", "NOT set back: they were written or deleted meanwhile, after the time in the first line"),
    ("failed", "FAILED"),
];
/// From this row on, the summary names keys.
const FIRST_LISTED: usize = 5;

fn row(fate: &Fate) -> usize {
    match fate {
        Fate::Added => 0,
        Fate::Replaced => 1,
        Fate::Removed => 2,
        Fate::Same => 3,
        Fate::Expired => 4,
        Fate::Differs => 5,
        Fate::Protected => 6,
        Fate::Failed(_) => 7,
    }
}

/// See the [module](self).
pub(super) struct Tally {
    rows: [Listing; ROWS.len()],
    /// The number of keys in the old state.
    old_keys: u64,
    lists_all: bool,
    line: Line,
}

impl Tally {
    pub(super) fn new(old_keys: u64, lists_all: bool) -> Tally {
        Tally { rows: Default::default(), old_keys, lists_all, line: Line::new() }
    }

    pub(super) fn add(&mut self, db: u8, name: &[u8], fate: &Fate) {
        let shown = |bytes_max| {
            let why = if let Fate::Failed(why) = fate { format!(": {why}") } else { String::new() };
            format!("db{db} {}{why}", quoted(name, bytes_max))
        };
        let listing = &mut self.rows[row(fate)];
        listing.count += 1;
        if self.lists_all && *fate != Fate::Same {
            self.line.note(&format!("{} {}", ROWS[row(fate)].0, shown(usize::MAX)));
        }
        if row(fate) >= FIRST_LISTED && listing.lines.len() < LISTED_MAX {
            listing.lines.push(shown(NAME_BYTES_MAX));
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

    pub(super) fn failures(&self) -> u64 {
        self.rows[row(&Fate::Failed(String::new()))].count
    }

    pub(super) fn print(self, heading: &str) {
        drop(self.line);
        say(&format!("{heading}\n"));
        for (at, Listing { count, lines }) in self.rows.iter().enumerate().filter(|(at, it)| *at == 0 || it.count > 0) {
            say(&format!("{:>11} {}\n", HumanCount(*count).to_string(), ROWS[at].1));
            let more = (!lines.is_empty() && *count > lines.len() as u64).then_some("... (--list names all)");
            for line in lines.iter().map(String::as_str).chain(more) {
                say(&format!("{:14}{line}\n", ""));
            }
        }
        let has = |fate| self.rows[row(&fate)].count > 0;
        if has(Fate::Removed) && (has(Fate::Differs) || has(Fate::Protected)) {
            say(
                "Warning: if a key that is not set back was renamed to a removed key, its old value is only in the backup.\n",
            );
        }
    }
}
