//! [`PausedKeys`]: the keys whose writes a KV.PAUSE holds back.
//!
//! The gateway holds the requests that name such a key. Only a running script knows its other keys, so the selection also travels with it.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, DatabaseCount, glob_matches};

/// The keys in some databases whose names match some patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PausedKeys {
    /// Empty for all databases.
    pub databases: Vec<u8>,
    /// Glob patterns; empty for all names.
    pub patterns: Vec<Bytes>,
}

impl PausedKeys {
    fn has_database(&self, db: u8) -> bool {
        self.databases.is_empty() || self.databases.contains(&db)
    }

    /// Whether every key of a database is among them.
    pub fn has_all_of(&self, db: u8) -> bool {
        self.patterns.is_empty() && self.has_database(db)
    }

    /// Whether a key is among them.
    pub fn has(&self, db: u8, name: &[u8]) -> bool {
        self.has_database(db)
            && (self.patterns.is_empty() || self.patterns.iter().any(|pattern| glob_matches(pattern, name)))
    }

    /// Whether a command that writes must wait, if it is sent in the database `db`.
    pub fn concern(&self, db: u8, spec: &CommandSpec, args: &[Bytes]) -> bool {
        let named_databases = || spec.named_databases_of(DatabaseCount::MAX, args).map(|(_, db)| db);
        let has = |name: &Bytes| named_databases().chain([db]).any(|db| self.has(db, name));
        match spec.id {
            CommandId::FlushDb => self.has_database(db),
            CommandId::SwapDb => named_databases().any(|db| self.has_database(db)),
            CommandId::Eval | CommandId::EvalSha | CommandId::FCall => self.has_all_of(db) || spec.keys(args).any(has),
            CommandId::Publish | CommandId::SPublish | CommandId::KvWatch => false,
            id if id.is_wrapper() => false,
            // The other writes without keys are FLUSHALL and those of functions and indexes, which all keys share.
            _ => spec.keys(args).next().is_none() || spec.keys(args).any(has),
        }
    }
}
