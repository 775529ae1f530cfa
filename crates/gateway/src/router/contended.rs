//! [`Contended`]: the keys that have lately made the transaction of a pipeline fail.
//!
//! A pipeline needs no atomicity. So the commands on such a key go to their range, and only those between them form transactions. Otherwise one
//! counter in every pipeline would make nearly all of them fail.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::layout::key;
use dstore_wire::{Command, Work};

/// A hot key costs one round of failures in this time; a key that met a conflict by chance cuts pipelines for so long.
const REMEMBERED_FOR: Duration = Duration::from_millis(250);

/// With more keys, pipelines that fail go run by run.
const KEYS_MAX: usize = 4096;
const KEY_BYTES_MAX: usize = 1024;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Contended {
    /// By data key.
    until: BTreeMap<Box<[u8]>, Time>,
}

impl Contended {
    pub(super) fn add(&mut self, now: Time, data_key: &[u8]) {
        if self.until.len() < KEYS_MAX && data_key.len() <= KEY_BYTES_MAX {
            self.until.insert(data_key.into(), now + REMEMBERED_FOR);
        }
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.until.retain(|_, until| *until > now);
    }

    /// Whether a piece of work names such a key.
    pub(super) fn meets(&self, work: &Work) -> bool {
        let names_one = |command: &Command| {
            let is_known = |name: &Bytes| self.until.contains_key(&key::encode_buf(command.db, name)[..]);
            command.spec.keys(&command.args).any(is_known)
        };
        !self.until.is_empty() && work.commands().iter().any(names_one)
    }
}
