//! [`ReplacedPasswords`]: the passwords that the user `default` has lost. By them, a node that returns knows that its file is outdated.

use bytes::Bytes;
use dstore_acl::{PasswordHash, User};
use dstore_storage::layout::library::{Table, key};

use crate::eval::change::Change;
use crate::eval::error::ViewError;
use crate::eval::view::View;

/// So many are kept: far more than are replaced while one node is away.
const PASSWORDS_MAX: usize = 64;

/// The hashes of replaced passwords, each once, in the order of their last replacement. The record has them as lines of text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplacedPasswords(Vec<PasswordHash>);

impl ReplacedPasswords {
    fn key() -> Bytes {
        key(Table::Settings, b"replaced-passwords")
    }

    pub(crate) fn read(view: &dyn View) -> Result<ReplacedPasswords, ViewError> {
        let record = view.get(&Self::key())?.unwrap_or_default();
        Ok(ReplacedPasswords(record.split(|byte| *byte == b'\n').filter_map(PasswordHash::parse).collect()))
    }

    /// The change of the record when `default` goes from `old` to `new`; none if it loses no password.
    pub(crate) fn note(view: &dyn View, old: &User, new: &User) -> Result<Option<Change>, ViewError> {
        let lost = Vec::from_iter(old.passwords().iter().copied().filter(|hash| !new.passwords().contains(hash)));
        if lost.is_empty() {
            return Ok(None);
        }
        let mut hashes = Self::read(view)?.0;
        hashes.retain(|hash| !lost.contains(hash));
        hashes.extend(lost);
        let lines = Vec::from_iter(hashes[hashes.len().saturating_sub(PASSWORDS_MAX)..].iter().map(|hash| hash.text()));
        Ok(Some(Change::Sub { key: Self::key(), record: Some(lines.join("\n").into()) }))
    }

    /// Whether the cluster has already gone from `previous` to `next`, and on to another password. Going back to an earlier one is no such case.
    pub fn is_past(&self, default: &User, previous: Option<PasswordHash>, next: PasswordHash) -> bool {
        let place = |hash| self.0.iter().position(|replaced| *replaced == hash);
        let is_in_force = |hash| default.passwords().contains(&hash);
        !is_in_force(next) && !previous.is_some_and(is_in_force) && previous.and_then(place) < place(next)
    }
}
