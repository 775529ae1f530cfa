//! [`Checkpoint`]: what an interrupted import needs to continue.
//!
//! ```text
//! history offset database [switched] [keeps=true|false] [lost=count]
//! ```

use anyhow::ensure;

use crate::applier::MARK;
use crate::source::Position;

/// How far a copy has come, as the mark stores it.
pub(crate) struct Checkpoint {
    pub(crate) position: Position,
    pub(crate) database: u64,
    /// Whether applications may have moved to the cluster. Then its keys may be newer than the source's.
    pub(crate) is_switched: bool,
    /// Whether the cluster has kept keys of its own. Marks of earlier versions do not say.
    pub(crate) keeps_keys: Option<bool>,
    /// Refused commands that a continued import cannot make up for.
    pub(crate) lost: u64,
}

impl Checkpoint {
    pub(crate) fn parse(state: &str) -> Option<Checkpoint> {
        let words: Vec<&str> = state.split(' ').collect();
        let [history, offset, database, rest @ ..] = &words[..] else { return None };
        let value = |name: &str| rest.iter().find_map(|word| word.strip_prefix(name));
        Some(Checkpoint {
            position: Position { history: (*history).to_owned(), offset: offset.parse().ok()? },
            database: database.parse().ok()?,
            is_switched: rest.contains(&"switched"),
            keeps_keys: value("keeps=").map(str::parse).transpose().ok()?,
            lost: value("lost=").unwrap_or("0").parse().ok()?,
        })
    }

    pub(crate) fn text(&self) -> String {
        let Checkpoint { position: Position { history, offset }, database, is_switched, keeps_keys, lost } = self;
        let switched = if *is_switched { " switched" } else { "" };
        let keeps = keeps_keys.map(|keeps| format!(" keeps={keeps}")).unwrap_or_default();
        format!("{history} {offset} {database}{switched}{keeps} lost={lost}")
    }
}

/// Fails if the mark's state says that applications may use the cluster, so that no new copy may begin.
pub(crate) fn check_not_switched(state: Option<&str>) -> anyhow::Result<()> {
    ensure!(
        !state.and_then(Checkpoint::parse).is_some_and(|earlier| earlier.is_switched),
        "an earlier import was ready, and this source cannot continue it. Applications may have moved to the cluster, and loading \
         again would destroy their writes. To begin anew, delete the key {MARK} in the cluster, and use --existing delete"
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
        ] {
            let read = Checkpoint::parse(state).unwrap();
            assert_eq!((read.is_switched, read.keeps_keys, read.lost), expected);
            assert!(read.text().starts_with(state));
        }
        assert!(Checkpoint::parse("loading").is_none());
    }
}
