//! What the caller provides: the [`Documents`] to search.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_json::Value;

use crate::error::Error;
use crate::fields::Fields;
use crate::findings::{Counts, Findings, VectorWork};
use crate::segment::{Pages, Segment};

/// A value that a path selects in a JSON document.
#[derive(Clone, Debug)]
pub enum Selected {
    /// Any value.
    Parsed(Value),
    /// The compact text of an array or object that is only shown. Parsed, it could take a hundred times the memory.
    Compact(Bytes),
}

/// The values at some paths of a JSON document, by the identifiers of the paths.
pub type Selections = BTreeMap<Bytes, Vec<Selected>>;

/// The value of a key, as far as its [`Fields`] were read.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// The fields of a hash, with their values.
    Hash(&'a [(Bytes, Bytes)]),
    /// The values at the paths of a JSON document.
    Json(&'a Selections),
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
    /// Whether reading its covered fields has exceeded the limits for one document. Its content is then empty.
    pub exceeds_limits: bool,
}

impl<'a> Document<'a> {
    /// Stands for a document of which only the key is needed.
    pub(crate) fn unread(key: &'a [u8]) -> Document<'a> {
        Document { key, version: 0, content: Content::Hash(&[]), exceeds_limits: false }
    }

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
/// Each document has a visible row in one segment, is *loose*, or is known through [`Documents::exchange`]. A visitor may call any method but `visit`.
pub trait Documents: Pages {
    /// The segments of the index.
    fn segments(&self) -> Result<&[Segment], Error>;
    /// Shows the covered fields of each loose document once, in the order of the keys.
    fn visit(&self, each: &mut Visitor<'_>) -> Result<(), Error>;
    /// Shows the covered fields of the document with this key, if there is one.
    fn load(&self, key: &[u8], each: &mut Visitor<'_>) -> Result<(), Error>;
    /// Shows these fields of the document with this key. Fails if they exceed the limits of the command.
    fn load_fields(&self, key: &[u8], fields: &Fields, each: &mut Visitor<'_>) -> Result<(), Error>;
    /// Takes the counts of the segments and the loose documents. Returns the counts of the whole index, with what [surveys](crate::survey())
    /// have found in its other parts; none if it has no other parts. The listed documents can be loaded.
    /// The other parts are asked once for a command: its second query gets the same findings.
    fn exchange(&self, _own: &dyn Fn() -> Counts) -> Result<Option<Findings>, Error> {
        Ok(None)
    }
    /// Learns of work that FT.PROFILE shows.
    fn note(&self, _work: VectorWork) {}
    /// What is still to be indexed, as far as the last visit has shown it.
    fn backlog(&self) -> Backlog {
        Backlog::default()
    }
}

/// What the other parts of an index list for a command without a query.
pub(crate) fn listed_elsewhere(documents: &dyn Documents) -> Result<Vec<Bytes>, Error> {
    Ok(documents.exchange(&Counts::default)?.unwrap_or_default().items)
}

/// What an index has not yet put into segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The keys that were written lately.
    pub changed: usize,
    /// The documents that the first scan has not reached.
    pub unscanned: usize,
}
