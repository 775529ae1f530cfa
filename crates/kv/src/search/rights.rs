//! [`Rights`]: which documents a user may find, and which indexes and dictionaries it may use.
//!
//! An index belongs to the keys with its prefixes. A dictionary has no keys, so its name counts as one.

use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::User;
use dstore_search::IndexDefinition;

use crate::eval::catalog::INDEXED_DB;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;

const NO_PERMISSION: &str = "NOPERM User does not have the required permissions to change the index";
const NO_PERMISSION_TO_QUERY: &str = "NOPERM User does not have the required permissions to query the index";
const NO_PERMISSION_FOR_DICTIONARY: &str =
    "NOPERM No permissions to access a key: the name of a dictionary counts as one";

/// The rights of a command on keys that it does not name.
pub(super) struct Rights<'a> {
    /// None if everything is allowed.
    user: Option<Arc<User>>,
    pub(super) command: Command<'a>,
}

impl<'a> Rights<'a> {
    pub(super) fn of(evaluation: &Evaluation<'_>, command: Command<'a>) -> Rights<'a> {
        Rights { user: evaluation.context.restricted_user(), command }
    }

    /// The rights of the user that [`Rights::record`] has described.
    pub(super) fn from_record(record: Option<&Bytes>, command: Command<'a>) -> Rights<'a> {
        Rights { user: record.map(|record| User::from_record(Bytes::new(), record).into()), command }
    }

    /// The stored form of the user; none if it owns all keys of the index.
    pub(super) fn record(&self, index: &IndexDefinition) -> Option<Bytes> {
        self.user.as_ref().filter(|_| self.check_prefixes(index).is_err()).map(|user| user.record())
    }

    /// All that [`Rights::may_read`] depends on; none if the user owns all keys of the index.
    pub(super) fn restriction(&self, index: &IndexDefinition) -> Option<Vec<u8>> {
        let (record, Command { spec, args }) = (self.record(index)?, self.command);
        Some([spec.full_name.as_bytes(), b" ", &args[1].len().to_be_bytes(), &args[1], &record].concat())
    }

    pub(super) fn may_read(&self, name: &[u8]) -> bool {
        self.user.as_ref().is_none_or(|user| user.may_read_key(self.command.spec, self.command.args, INDEXED_DB, name))
    }

    /// Whether no rights need checking.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.user.is_none()
    }

    /// Whether the user may read some keys of an index. Otherwise its name and its schema are another tenant's.
    pub(super) fn reads_some_of(&self, index: &IndexDefinition) -> bool {
        let Command { spec, args } = self.command;
        let reads = |user: &Arc<User>| index.prefixes().iter().any(|it| user.reads_within(spec, args, INDEXED_DB, it));
        self.user.as_ref().is_none_or(reads)
    }

    /// Fails unless the user may read some keys of an index.
    pub(super) fn check_reads_some_of(&self, index: &IndexDefinition) -> Result<(), Stop> {
        if self.reads_some_of(index) { Ok(()) } else { Err(Stop::error(NO_PERMISSION_TO_QUERY)) }
    }

    /// Fails unless the user may read all keys of an index.
    pub(super) fn check_reads_all_of(&self, index: &IndexDefinition) -> Result<(), Stop> {
        let Command { spec, args } = self.command;
        let reads = |user: &Arc<User>| index.prefixes().iter().all(|it| user.reads_prefix(spec, args, INDEXED_DB, it));
        if self.user.as_ref().is_none_or(reads) { Ok(()) } else { Err(Stop::error(NO_PERMISSION_TO_QUERY)) }
    }

    /// Fails unless the user may read a dictionary, and also write it if the command writes.
    pub(super) fn check_dictionary(&self, name: &[u8]) -> Result<(), Stop> {
        let Command { spec, args } = self.command;
        let may_write = |user: &Arc<User>| !spec.writes() || user.owns_key(spec, args, INDEXED_DB, name);
        let is_allowed = self.may_read(name) && self.user.as_ref().is_none_or(may_write);
        if is_allowed { Ok(()) } else { Err(Stop::error(NO_PERMISSION_FOR_DICTIONARY)) }
    }

    /// Fails unless the user may read and write all keys of an index. Otherwise one tenant could drop the index of another.
    pub(super) fn check_prefixes(&self, index: &IndexDefinition) -> Result<(), Stop> {
        let owns =
            |user: &Arc<User>| user.owns_prefixes(self.command.spec, self.command.args, INDEXED_DB, index.prefixes());
        if self.user.as_ref().is_none_or(owns) { Ok(()) } else { Err(Stop::error(NO_PERMISSION)) }
    }
}
