//! What the caller provides: [`Documents`] to search, and a [`Budget`] of work and memory.

use std::cell::Cell;

use bytes::Bytes;
use dstore_json::{Stopped, Value};

use crate::error::Error;

/// Is told of work and memory, and may end the command with [`Error::Stopped`].
pub trait Budget {
    /// Counts work. A unit is about a nanosecond.
    fn spend(&self, work: usize) -> Result<(), Error>;
    /// Counts memory, until it is released or the command ends.
    fn hold(&self, bytes: usize) -> Result<(), Error>;
    /// Gives back memory that was held.
    fn release(&self, bytes: usize);
}

/// The value of a key.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// The fields of a hash, with their values.
    Hash(&'a [(Bytes, Bytes)]),
    /// A JSON document.
    Json(&'a Value),
}

/// A key with its value.
#[derive(Clone, Copy, Debug)]
pub struct Document<'a> {
    /// The key as clients name it.
    pub key: &'a [u8],
    /// The version of its last write.
    pub version: u64,
    /// Its value.
    pub content: Content<'a>,
}

impl<'a> Document<'a> {
    /// The value of a field, if the document is a hash.
    pub fn hash_field(&self, name: &[u8]) -> Option<&'a Bytes> {
        let Content::Hash(pairs) = self.content else { return None };
        pairs.iter().find(|(field, _)| field == name).map(|(_, value)| value)
    }
}

/// Receives documents. Its error ends the visit.
pub type Visitor<'v> = dyn FnMut(Document<'_>) -> Result<(), Error> + 'v;

/// The keys that have an index's type and one of its prefixes. They must not change during a command, which may visit them several times.
///
/// A visitor uses the budget, but calls neither `visit` nor `load`.
pub trait Documents: Budget {
    /// Shows each document once, in the order of the keys.
    fn visit(&self, each: &mut Visitor<'_>) -> Result<(), Error>;
    /// Shows the document with this key, if `visit` would show it.
    fn load(&self, key: &[u8], each: &mut Visitor<'_>) -> Result<(), Error>;
}

/// A budget for temporary memory: dropping it releases all that it holds.
pub(crate) struct Scope<'b> {
    budget: &'b dyn Budget,
    held_bytes: Cell<usize>,
}

impl<'b> Scope<'b> {
    pub(crate) fn new(budget: &'b dyn Budget) -> Scope<'b> {
        Scope { budget, held_bytes: Cell::new(0) }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    pub(crate) fn release_all(&self) {
        self.budget.release(self.held_bytes.take());
    }
}

impl Drop for Scope<'_> {
    fn drop(&mut self) {
        self.release_all();
    }
}

impl Budget for Scope<'_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.budget.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.budget.hold(bytes)?;
        self.held_bytes.update(|held| held + bytes);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.held_bytes.update(|held| held - bytes);
        self.budget.release(bytes);
    }
}

impl dstore_json::Budget for Scope<'_> {
    fn spend(&self, work: usize) -> Result<(), Stopped> {
        Budget::spend(self, work).map_err(|_| Stopped)
    }

    fn hold(&self, bytes: usize) -> Result<(), Stopped> {
        Budget::hold(self, bytes).map_err(|_| Stopped)
    }
}
