//! [`Checkpoint`]: the state from which an interrupted import resumes. It is stored in the target cluster as one line of text.
//!
//! The line starts with the first source server's replication id (`history`), offset and selected database. `more` has the same for the
//! other primaries of a Redis Cluster. The remaining words are the other fields of [`Checkpoint`].
//!
//! ```text
//! history offset database [switched] [keeps=true|false] [lost=count] [more=history:offset:database,...] [moved=slots]
//! ```

use anyhow::ensure;

use crate::applier::CHECKPOINT_KEY;
use crate::slots::{self, Slots};
use crate::source::ReplicationPosition;

/// The progress of an import, as stored in the target cluster under `CHECKPOINT_KEY`.
#[derive(Default)]
pub(crate) struct Checkpoint {
    /// For each source server, the position from which to resume replication.
    pub(crate) cursors: Vec<ReplicationCursor>,
    /// Whether applications may already have switched from the source to the target cluster. If so, the cluster may hold newer data than
    /// the source.
    pub(crate) is_switched: bool,
    /// Whether the target cluster has kept keys that existed before the import. `None` if the checkpoint was written by an older release,
    /// which did not record this.
    pub(crate) keeps_keys: Option<bool>,
    /// The number of commands that the target cluster has refused and that stay lost even if the import is resumed.
    pub(crate) lost: u64,
    pub(crate) moved: MovedSlots,
}

/// The position from which to resume replicating a source server, and the database that is selected at that position.
#[derive(Clone)]
pub(crate) struct ReplicationCursor {
    pub(crate) position: ReplicationPosition,
    pub(crate) database: u64,
}

/// The hash slots that have moved between the primaries of a source Redis Cluster. Their text form is cached, because every transaction
/// writes it into the checkpoint.
#[derive(Default)]
pub(crate) struct MovedSlots {
    slots: Slots,
    text: String,
}

impl MovedSlots {
    pub(crate) fn slots(&self) -> &Slots {
        &self.slots
    }

    /// Updates the set of hash slots that have moved between source primaries. `slots` must include all slots already in the set, because
    /// this method detects a change only by the number of slots.
    pub(crate) fn update(&mut self, slots: &Slots) {
        if slots.len() != self.slots.len() {
            *self = MovedSlots { slots: slots.clone(), text: slots::format_ranges(slots) };
        }
    }
}

impl ReplicationCursor {
    fn parse(words: &[&str]) -> Option<ReplicationCursor> {
        let [history, offset, database] = words else { return None };
        let position = ReplicationPosition { history: (*history).to_owned(), offset: offset.parse().ok()? };
        Some(ReplicationCursor { position, database: database.parse().ok()? })
    }

    fn to_text(&self, between: char) -> String {
        format!("{}{between}{}{between}{}", self.position.history, self.position.offset, self.database)
    }
}

impl Checkpoint {
    /// The checkpoint of an import by SCAN that was ready. It cannot be continued, and keeps another from overwriting the cluster.
    pub(crate) fn after_scan() -> Checkpoint {
        let cursor =
            ReplicationCursor { position: ReplicationPosition { history: "scan".to_owned(), offset: 0 }, database: 0 };
        Checkpoint { cursors: vec![cursor], is_switched: true, ..Checkpoint::default() }
    }

    pub(crate) fn parse(state: &str) -> Option<Checkpoint> {
        let words: Vec<&str> = state.split(' ').collect();
        let (first, rest) = words.split_at_checked(3)?;
        let value = |name: &str| rest.iter().find_map(|word| word.strip_prefix(name));
        let mut cursors = vec![ReplicationCursor::parse(first)?];
        for more in value("more=").unwrap_or_default().split_terminator(',') {
            cursors.push(ReplicationCursor::parse(&more.split(':').collect::<Vec<_>>())?);
        }
        let moved = value("moved=").unwrap_or_default();
        Some(Checkpoint {
            cursors,
            is_switched: rest.contains(&"switched"),
            keeps_keys: value("keeps=").map(str::parse).transpose().ok()?,
            lost: value("lost=").unwrap_or("0").parse().ok()?,
            moved: MovedSlots { slots: slots::parse(moved)?, text: moved.to_owned() },
        })
    }

    pub(crate) fn to_text(&self) -> String {
        let Checkpoint { cursors, is_switched, keeps_keys, lost, moved } = self;
        let first = cursors.first().map(|cursor| cursor.to_text(' ')).unwrap_or_default();
        let switched = if *is_switched { " switched" } else { "" };
        let keeps = keeps_keys.map(|keeps| format!(" keeps={keeps}")).unwrap_or_default();
        let mut text = format!("{first}{switched}{keeps} lost={lost}");
        let more = cursors.iter().skip(1).map(|cursor| cursor.to_text(':')).collect::<Vec<_>>().join(",");
        for (name, value) in [(" more=", &more), (" moved=", &moved.text)] {
            if !value.is_empty() {
                text.push_str(name);
                text.push_str(value);
            }
        }
        text
    }
}

/// Fails if the saved checkpoint shows that applications may already have switched to the target cluster. Starting the import over would
/// then destroy their writes.
pub(crate) fn check_not_cut_over(state: Option<&str>) -> anyhow::Result<()> {
    ensure!(
        !state.and_then(Checkpoint::parse).is_some_and(|earlier| earlier.is_switched),
        "an earlier import was ready, and this source cannot continue it. Applications may have moved to the cluster, and loading \
         again would destroy their writes. To begin anew, delete the key {CHECKPOINT_KEY} in the cluster, and use --existing delete"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_all_versions_are_read() {
        for (state, expected) in [
            ("ab 7 3", (false, None, 0)),
            ("ab 7 3 switched", (true, None, 0)),
            ("ab 7 3 keeps=false lost=2", (false, Some(false), 2)),
            ("ab 7 3 switched keeps=true lost=0", (true, Some(true), 0)),
            ("ab 7 3 keeps=false lost=0 more=cd:8:0,ef:9:1 moved=1-5,9", (false, Some(false), 0)),
        ] {
            let read = Checkpoint::parse(state).unwrap();
            assert_eq!((read.is_switched, read.keeps_keys, read.lost), expected);
            assert!(read.to_text().starts_with(state));
        }
        assert!(Checkpoint::parse("loading").is_none());
    }
}
