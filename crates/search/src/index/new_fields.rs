//! [`NewFields`]: finds the documents on which the fields of an FT.ALTER have an effect, for commands that do not name these fields.
//!
//! An invalid value removes its document from the index, and a text gives it more terms and another length. Only the document can tell. So
//! the first command reads the documents of each old segment once, without analyzing their texts, and caches the rows that are affected.
//!
//! A row names a key and a version, so its verdict holds in every view. A row whose document has another version by now gets no verdict,
//! and counts as affected. That version has a row in a head segment, which then decides, or its key is still in the journal.

use std::sync::Arc;

use prost::Message as _;
use roaring::RoaringBitmap;
use sha2::{Digest as _, Sha256};

use super::IndexDefinition;
use super::field_values::{FieldValues, IndexingOutcome};
use crate::budget::ScopedBudget;
use crate::documents::{Document, DocumentVisitor};
use crate::error::Error;
use crate::schema::FieldKind;
use crate::segment::format::{KEYS_TABLE, NORMS_TABLE, Norms};
use crate::segment::{PageSource, Segment, digest_of};

/// Shows the covered fields of the document at a key, unless it is gone or any of its fields has expired.
pub(crate) type LoadDocument<'a> = dyn Fn(&[u8], &mut DocumentVisitor<'_>) -> Result<(), Error> + 'a;

/// The verdicts on the rows of one segment.
struct AffectedRows {
    /// The documents that the index may lose: they have an invalid value, or could not be checked.
    may_fail: RoaringBitmap,
    /// The documents with a value in a new TEXT field.
    have_texts: RoaringBitmap,
}

/// See the [module](self).
pub(crate) struct NewFields<'a> {
    pub(crate) old: &'a IndexDefinition,
    pub(crate) new: &'a IndexDefinition,
    /// Whether the command depends on the words or the lengths of documents.
    pub(crate) uses_texts: bool,
    pub(crate) load: &'a LoadDocument<'a>,
    pub(crate) pages: &'a dyn PageSource,
}

impl NewFields<'_> {
    /// The keys whose documents must be read instead of their rows in `segments`. `None` if these are most documents, which a scan reads
    /// faster, or if they need more memory than `bytes_left`, from which it is subtracted.
    pub(crate) fn affected_keys(
        &self,
        segments: &[Segment],
        head_segments: &[Segment],
        bytes_left: &mut usize,
    ) -> Result<Option<Vec<Vec<u8>>>, Error> {
        let (mut affected, mut documents) = (Vec::new(), 0);
        for segment in segments {
            documents += segment.searchable_rows(self.pages)?.len();
            affected.push((segment, self.without_later_rows(segment, head_segments)?));
        }
        for segment in head_segments {
            affected.push((segment, self.affected_rows(segment)?));
        }
        if 2 * affected.iter().map(|(_, rows)| rows.len()).sum::<u64>() > documents {
            return Ok(None);
        }
        let mut keys = Vec::new();
        for (segment, rows) in affected {
            if !super::differences::collect_keys(segment, &rows, &mut keys, bytes_left, self.pages)? {
                return Ok(None);
            }
        }
        Ok(Some(keys))
    }

    /// The affected rows of a segment, except those whose keys also have a row in a head segment.
    fn without_later_rows(&self, segment: &Segment, head_segments: &[Segment]) -> Result<RoaringBitmap, Error> {
        let (mut rows, mut keys) = (self.affected_rows(segment)?, segment.column(KEYS_TABLE, self.pages)?);
        for heads in head_segments {
            let (mut head_keys, visible) = (heads.column(KEYS_TABLE, self.pages)?, heads.searchable_rows(self.pages)?);
            let mut replaced = RoaringBitmap::new();
            for row in &rows {
                if head_keys.find(keys.get(row)?)?.is_some_and(|head| visible.contains(head)) {
                    replaced.insert(row);
                }
            }
            rows -= replaced;
        }
        Ok(rows)
    }

    fn affected_rows(&self, segment: &Segment) -> Result<RoaringBitmap, Error> {
        let (verdicts, searchable) = (self.cached_verdicts(segment)?, segment.searchable_rows(self.pages)?);
        let mut rows = &verdicts.may_fail & &*searchable;
        if self.uses_texts {
            rows |= &verdicts.have_texts & &*searchable;
        }
        Ok(rows)
    }

    fn cached_verdicts(&self, segment: &Segment) -> Result<Arc<AffectedRows>, Error> {
        let name = Sha256::new_with_prefix(self.old.fingerprint())
            .chain_update(self.new.fingerprint())
            .chain_update(segment.stored_metadata().tables.encode_to_vec());
        self.pages.cache().get_or_derive(digest_of(name), || {
            let verdicts = self.check_documents(segment)?;
            let bytes = verdicts.may_fail.serialized_size() + verdicts.have_texts.serialized_size();
            Ok((verdicts, bytes))
        })
    }

    /// Hidden rows get no verdict. An older view may still see them.
    fn check_documents(&self, segment: &Segment) -> Result<AffectedRows, Error> {
        let mut verdicts = AffectedRows { may_fail: RoaringBitmap::new(), have_texts: RoaringBitmap::new() };
        verdicts.may_fail.insert_range(0..segment.stored_metadata().rows);
        let (mut keys, mut norms) = (segment.column(KEYS_TABLE, self.pages)?, segment.column(NORMS_TABLE, self.pages)?);
        for row in segment.searchable_rows(self.pages)?.iter() {
            let version = Norms::decode(norms.get(row)?).version;
            (self.load)(keys.get(row)?, &mut |document| {
                if document.version == version { self.check_document(document, row, &mut verdicts) } else { Ok(()) }
            })?;
        }
        verdicts.may_fail.optimize();
        verdicts.have_texts.optimize();
        Ok(verdicts)
    }

    fn check_document(&self, document: Document<'_>, row: u32, verdicts: &mut AffectedRows) -> Result<(), Error> {
        let scope = ScopedBudget::new(self.pages);
        if let IndexingOutcome::Indexed(values) = FieldValues::extract_within_limits(self.new, document, &scope)? {
            verdicts.may_fail.remove(row);
            let mut added = self.new.schema.fields.iter().enumerate().skip(self.old.schema.fields.len());
            if added.any(|(at, field)| matches!(field.kind, FieldKind::Text(_)) && !values.values(at).is_empty()) {
                verdicts.have_texts.insert(row);
            }
        }
        Ok(())
    }
}
