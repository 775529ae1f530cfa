//! Gives each range's leader its share of a WATCH, or of the watched keys of an EXEC.
//!
//! A leader looks at its share in one turn. A long evaluation may have any number of keys, so it does most of that work itself.

use bytes::Bytes;
use dstore_kv::{Need, View, ViewError};
use dstore_range::eval::{DecidingWatches, version_to_watch};
use dstore_resp::Reply;
use dstore_storage::layout::{Stamp, key};
use dstore_transaction::Locks;
use dstore_transaction::messages::{Part, WatchedKey};
use dstore_wire::{Done, Watched, Work};

use super::data::ClusterView;
use super::sources::{EvaluationInputs, MISSING_SOURCE_MESSAGE};

impl EvaluationInputs {
    /// Adds the watched keys of `work` to `shares`. A long evaluation of a WATCH puts their versions into `done` instead.
    pub(super) fn add_watched_keys(
        &self,
        work: &Work,
        data: &ClusterView<'_>,
        done: &mut Done,
        shares: &mut [(Locks, Part)],
    ) -> Result<(), ViewError> {
        let owner = |db, name: &[u8]| self.owner_position(&key::encode_buf(db, name)).expect(MISSING_SOURCE_MESSAGE);
        let applied = |owner: usize| Stamp::from_u64(self.all[owner].applied_state().stamp);
        let mut ask_leader = |db: u8, name: &Bytes, version| {
            shares[owner(db, name)].1.watched.push(WatchedKey { db: db.into(), name: name.clone(), version });
        };
        data.announce(Need::Heads);
        match work {
            // With a miss, the result is dropped.
            _ if data.has_unfetched_reads() => {}
            Work::One(_) => {}
            Work::Watch { .. } if matches!(done, Done::Reply(Reply::Error(_))) => {}
            Work::Watch { db, keys } if self.are_frozen => {
                let versions = keys.iter().map(|name| version_to_watch(data, *db, name, applied(owner(*db, name))));
                *done = Done::Versions(versions.collect::<Result<_, _>>()?);
            }
            Work::Watch { db, keys } => keys.iter().for_each(|name| ask_leader(*db, name, None)),
            Work::Block { watched, .. } if self.are_frozen => {
                let mut deciding = Vec::from_iter(self.all.iter().map(|_| DecidingWatches::default()));
                for it in watched {
                    let owner = owner(it.db, &it.key);
                    deciding[owner].add(it, data, applied(owner))?;
                }
                for Watched { db, key, version } in deciding.into_iter().flat_map(DecidingWatches::into_keys) {
                    ask_leader(*db, key, Some(*version));
                }
            }
            Work::Block { watched, .. } => watched.iter().for_each(|it| ask_leader(it.db, &it.key, Some(it.version))),
        }
        Ok(())
    }
}
