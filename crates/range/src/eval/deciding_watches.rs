//! [`DecidingWatches`]: reduces the watched keys of an EXEC to those that decide for all, so that a leader's turn stays short.
//!
//! An evaluation reads each watched key, and the leader validates that none has changed since. That leaves four questions:
//!
//! | question | decided by |
//! |---|---|
//! | Had a key that existed changed before the evaluation? | any one that had |
//! | Has such a key expired by the leader's clock? | the one with the earliest deadline |
//! | Does a key that was absent exist by that clock? | the one with the latest deadline. The evaluation may be older than the WATCH, which found it expired |
//! | Was such a key created and deleted again? | for each slot of the [`CreationTimes`], the one that was watched first |

use std::collections::BTreeMap;

use dstore_kv::{View, ViewError, live_head_of};
use dstore_storage::layout::{Stamp, key};
use dstore_wire::Watched;

use crate::pool::absent_keys::{is_absent, version_of_absent_key};
use crate::pool::creations::CreationTimes;

/// The version that WATCH takes of a key. `view` has the state of its range at the timestamp `applied`.
pub fn version_to_watch(view: &dyn View, db: u8, name: &[u8], applied: Stamp) -> Result<u64, ViewError> {
    Ok(live_head_of(view, db, name, applied)?.map_or(version_of_absent_key(applied), |head| head.version))
}

/// Takes the watched keys of one range, and keeps those that decide their EXEC. That is at least one.
#[derive(Debug, Default)]
pub struct DecidingWatches<'a> {
    changed: Option<&'a Watched>,
    first_to_expire: Option<(u64, &'a Watched)>,
    last_to_expire: Option<(u64, &'a Watched)>,
    absent: BTreeMap<usize, &'a Watched>,
}

impl<'a> DecidingWatches<'a> {
    /// Takes in a key. `view` has the state of its range at the timestamp `applied`.
    pub fn add(&mut self, watched: &'a Watched, view: &dyn View, applied: Stamp) -> Result<(), ViewError> {
        let head = live_head_of(view, watched.db, &watched.key, applied)?;
        let live = head.map(|head| (head.version, head.expires_at_ms.unwrap_or(u64::MAX)));
        if is_absent(watched.version) {
            let slot = CreationTimes::slot_of(&key::encode_buf(watched.db, &watched.key));
            let first = self.absent.entry(slot).or_insert(watched);
            if watched.version < first.version {
                *first = watched;
            }
            if let Some((_, deadline_ms)) = live
                && self.last_to_expire.is_none_or(|(latest_ms, _)| deadline_ms > latest_ms)
            {
                self.last_to_expire = Some((deadline_ms, watched));
            }
        } else if let Some((_, deadline_ms)) = live.filter(|(version, _)| *version == watched.version) {
            if self.first_to_expire.is_none_or(|(earliest_ms, _)| deadline_ms < earliest_ms) {
                self.first_to_expire = Some((deadline_ms, watched));
            }
        } else {
            self.changed = Some(watched);
        }
        Ok(())
    }

    /// The keys that the leader must check.
    pub fn into_keys(self) -> impl Iterator<Item = &'a Watched> {
        let by_deadline = [self.first_to_expire, self.last_to_expire].into_iter().flatten().map(|(_, it)| it);
        self.changed.into_iter().chain(by_deadline).chain(self.absent.into_values())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use bytes::Bytes;
    use dstore_kv::Visitor;
    use dstore_storage::Direction;
    use dstore_storage::layout::head::Head;

    use super::*;

    /// Each key has the version 7, and its name is its deadline.
    struct Keys;

    impl View for Keys {
        fn get(&self, data_key: &[u8]) -> Result<Option<Bytes>, ViewError> {
            let deadline_ms = String::from_utf8_lossy(&key::decode(data_key).unwrap().key).parse().ok();
            Ok(deadline_ms.map(|ms| Head::string(7, Some(ms)).encode(b"v")))
        }

        fn scan(&self, _: Range<&[u8]>, _: Direction, _: &mut Visitor<'_>) -> Result<(), ViewError> {
            unreachable!("only heads are read")
        }

        fn key_count(&self, _: u8) -> Result<u64, ViewError> {
            unreachable!("only heads are read")
        }
    }

    fn deciding(watched: &[(String, u64)]) -> Vec<String> {
        let watched = Vec::from_iter(watched.iter().map(|(name, version)| Watched {
            db: 0,
            key: name.clone().into(),
            version: *version,
        }));
        let mut deciding = DecidingWatches::default();
        watched.iter().for_each(|it| deciding.add(it, &Keys, Stamp::from_u64(9)).unwrap());
        deciding.into_keys().map(|it| String::from_utf8_lossy(&it.key).into_owned()).collect()
    }

    #[test]
    fn a_key_that_the_watch_found_expired_hides_no_changed_key() {
        let absent = version_of_absent_key(Stamp::from_u64(9));
        let watched = [("500", 6), ("300", 7), ("200", 7), ("900", absent), ("100", absent)];
        assert_eq!(deciding(&watched.map(|(name, version)| (name.to_owned(), version)))[..3], ["500", "200", "900"]);
    }

    #[test]
    fn absent_keys_leave_the_first_watched_of_each_slot() {
        let since = |stamp| version_of_absent_key(Stamp::from_u64(stamp));
        let mut watched = Vec::from_iter((0..100_000).map(|number| (format!("absent {number}"), since(9))));
        watched[77_777].1 = since(8);
        let left = deciding(&watched);
        assert!((8_000..=8_192).contains(&left.len()) && left.contains(&watched[77_777].0), "{}", left.len());
    }
}
