//! [`Leftovers`]: the keys that an undo has not set back, and the command that gets their old values without discarding newer ones.

use std::collections::BTreeSet;

use dstore_resp_client::Target;

use crate::undo::revert::{is_database_empty, read_database_count};

/// The databases in which keys were not set back.
#[derive(Default)]
pub(super) struct Leftovers {
    /// Those with something that `--merge` would complete.
    pub(super) mergeable: BTreeSet<u8>,
    /// Those with keys that only `--into-db` can return.
    pub(super) unmergeable: BTreeSet<u8>,
}

/// The parts of the command line of an undo.
pub(super) struct UndoCommand {
    /// The program, with the flags that the next undo shares with this one. It has no `--db`.
    pub(super) shared: String,
    pub(super) db: Option<u8>,
    /// `--merge`, with its value.
    pub(super) merge_flag: &'static str,
}

impl Leftovers {
    /// The last lines of the undo's output; empty if every key is set back. `used` are the databases that had keys at the target time.
    pub(super) fn describe_next_step(
        &self,
        command: &UndoCommand,
        target: &Target,
        used: &BTreeSet<u8>,
    ) -> anyhow::Result<String> {
        let mut empty = Vec::new();
        for db in read_database_count(target)?.all().rev().filter(|db| !used.contains(db)) {
            if empty.len() < self.unmergeable.len() && is_database_empty(target, db)? {
                empty.push(db);
            }
        }
        Ok(self.describe(command, &empty))
    }

    fn describe(&self, UndoCommand { shared, db, merge_flag }: &UndoCommand, empty: &[u8]) -> String {
        let (mut text, mut commands, mut purposes) = (String::new(), Vec::new(), Vec::new());
        let moves = Vec::from_iter(self.unmergeable.iter().zip(empty));
        for db in self.unmergeable.iter().skip(moves.len()) {
            text += &format!(
                "No database is empty for the old values of database {db}. Choose one with --db {db} --into-db N.\n"
            );
        }
        if !self.mergeable.is_empty() {
            purposes.push("to merge the old values into the newer ones".to_owned());
        }
        if self.unmergeable.is_empty() && !self.mergeable.is_empty() {
            commands.push(format!("{shared}{} {merge_flag}", db.map(|db| format!(" --db {db}")).unwrap_or_default()));
        } else {
            // A merge of all databases would be incomplete, and the shell would skip the commands after it.
            let alone = self.mergeable.difference(&self.unmergeable);
            commands.extend(alone.map(|db| format!("{shared} --db {db} {merge_flag}")));
        }
        for (from, into) in moves {
            purposes.push(format!("to put old values of database {from} that cannot be merged into database {into}"));
            commands.push(format!("{shared} --db {from} {merge_flag} --into-db {into}"));
        }
        let unplaced = self.unmergeable.iter().skip(empty.len()).filter(|db| self.mergeable.contains(db));
        commands.extend(unplaced.map(|db| format!("{shared} --db {db} {merge_flag}")));
        if !commands.is_empty() {
            text += &format!("Run this {}:\n  {}\n", purposes.join(", and "), commands.join(" && "));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_covers_every_database() {
        let command = UndoCommand { shared: "undo".to_owned(), db: None, merge_flag: "--merge" };
        let cases = [
            (&[][..], &[][..], &[][..], ""),
            (&[0, 1], &[], &[], "  undo --merge"),
            (&[0], &[0], &[15], "  undo --db 0 --merge --into-db 15"),
            (
                &[1],
                &[0, 2],
                &[15, 9],
                "  undo --db 1 --merge && undo --db 0 --merge --into-db 15 && undo --db 2 --merge --into-db 9",
            ),
            (
                &[],
                &[3],
                &[],
                "No database is empty for the old values of database 3. Choose one with --db 3 --into-db N.",
            ),
        ];
        for (mergeable, unmergeable, empty, expected) in cases {
            let [mergeable, unmergeable] = [mergeable, unmergeable].map(|all| all.iter().copied().collect());
            let text = Leftovers { mergeable, unmergeable }.describe(&command, empty);
            assert_eq!(text.lines().last().unwrap_or_default(), expected);
        }
    }
}
