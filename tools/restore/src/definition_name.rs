//! [`DefinitionName`]: names something that a cluster stores and that is not a key, such as `user:ann`. `dstore backup events` prints
//! these names, and `dstore undo --definition` takes them.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use dstore_config::shell;
use dstore_storage::layout::library::{self, Table, catalog};
use dstore_transfer::command::quote_truncated;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DefinitionKind {
    /// An index or an alias, which share their names.
    Index,
    Dictionary,
    Library,
    User,
    Setting,
}

impl DefinitionKind {
    const ALL: [DefinitionKind; 5] = [
        DefinitionKind::Index,
        DefinitionKind::Dictionary,
        DefinitionKind::Library,
        DefinitionKind::User,
        DefinitionKind::Setting,
    ];

    fn word(self) -> &'static str {
        match self {
            DefinitionKind::Index => "index",
            DefinitionKind::Dictionary => "dictionary",
            DefinitionKind::Library => "library",
            DefinitionKind::User => "user",
            DefinitionKind::Setting => "setting",
        }
    }

    fn storage_key(self, name: &[u8]) -> Bytes {
        match self {
            DefinitionKind::Index => catalog::key(name),
            DefinitionKind::Dictionary => catalog::dictionary_key(name),
            DefinitionKind::Library => library::key(Table::Libraries, name),
            DefinitionKind::User => library::key(Table::Users, name),
            DefinitionKind::Setting => library::key(Table::Settings, name),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DefinitionName {
    pub(crate) kind: DefinitionKind,
    pub(crate) name: Bytes,
}

impl DefinitionName {
    /// Parses `KIND:NAME`.
    pub(crate) fn parse(text: OsString) -> Result<DefinitionName, &'static str> {
        let text = Bytes::from(text.into_vec());
        let found = DefinitionKind::ALL.into_iter().find_map(|kind| {
            let name = text.strip_prefix(kind.word().as_bytes())?.strip_prefix(b":")?;
            Some(DefinitionName { kind, name: text.slice_ref(name) })
        });
        found.ok_or("write index:NAME (also for an alias), dictionary:NAME, library:NAME, user:NAME or setting:NAME")
    }

    /// The definition that a record holds, if it holds one.
    pub(crate) fn of_storage_key(key: &[u8]) -> Option<DefinitionName> {
        DefinitionKind::ALL.into_iter().find_map(|kind| {
            Some(DefinitionName { kind, name: Bytes::copy_from_slice(key.strip_prefix(&kind.storage_key(b"")[..])?) })
        })
    }

    pub(crate) fn storage_key(&self) -> Bytes {
        self.kind.storage_key(&self.name)
    }

    /// The shell words that make `dstore undo` restore it.
    pub(crate) fn flag(&self) -> String {
        format!("--definition {}", shell::quote([self.kind.word().as_bytes(), b":", &self.name].concat()))
    }
}

impl fmt::Display for DefinitionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.word(), quote_truncated(&self.name, usize::MAX))
    }
}
