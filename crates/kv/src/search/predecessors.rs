//! A *predecessor* is a filled section of an index's earlier definition. It serves searches until the new sections are filled.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_resp::CommandId;
use dstore_search::{DocumentVisitor, Error, IndexDefinition};
use dstore_storage::layout::index::SectionId;

use super::definitions;
use super::manifest::{Manifest, definition_key, sections_in};
use super::reader::{Loaded, Reader};
use crate::eval::error::ViewError;
use crate::eval::evaluation::Command;
use crate::eval::stop::Stop;
use crate::eval::view::View;

/// Outdated keys may take one in so many bytes of a search's memory. With more of them, the search scans the documents.
const OUTDATED_KEYS_SHARE: usize = 16;

/// A section that a search reads.
pub(super) struct Serving {
    pub(super) section: SectionId,
    pub(super) manifest: Manifest,
    /// The keys whose rows do not hold under the current definition.
    pub(super) outdated: Vec<Vec<u8>>,
    /// Whether the marked keys of the journal are outdated too: their writes may have changed a field that the section does not cover.
    pub(super) reads_marked_keys: bool,
}

/// Finds the predecessors for one command.
pub(super) struct Predecessors<'a, 'e> {
    reader: &'a Reader<'a, 'e>,
    command: Command<'a>,
    bytes_left: usize,
}

impl<'a, 'e> Predecessors<'a, 'e> {
    pub(super) fn new(reader: &'a Reader<'a, 'e>, command: Command<'a>) -> Predecessors<'a, 'e> {
        Predecessors {
            reader,
            command,
            bytes_left: reader.evaluation.context.limits.reply_bytes_max / OUTDATED_KEYS_SHARE,
        }
    }

    /// A predecessor that begins where a span does, and can answer the command.
    pub(super) fn find(&mut self, span: Range<&Bytes>) -> Result<Option<Serving>, Stop> {
        let (reader, view) = (self.reader, self.reader.evaluation.view);
        // FT.INFO reports the progress of the new sections.
        if self.command.spec.id == CommandId::FtInfo {
            return Ok(None);
        }
        for section in
            sections_in(view, &span.start[..]..&span.end[..])?.into_iter().take_while(|it| it.anchor == span.start)
        {
            let serves = |it: &Manifest| it.end > section.anchor && it.filled >= it.end;
            let Some(mut manifest) = Manifest::get(view, &section)?.filter(serves) else { continue };
            let Some(old) = self.definition_of(&section, &manifest)? else { continue };
            manifest.clip(&span.end.min(&manifest.end).clone());
            if let Some(serving) = reader.conclude(self.open(section, manifest, &old))? {
                return Ok(Some(serving));
            }
        }
        Ok(None)
    }

    /// A section that was built for `old`, with its outdated keys, if it can answer the command.
    fn open(
        &mut self,
        section: SectionId,
        manifest: Manifest,
        old: &IndexDefinition,
    ) -> Result<Option<Serving>, Error> {
        let (reader, index, args) = (self.reader, self.reader.index, &self.command.args[2..]);
        let (command, bytes_left) = ((self.command.spec.id, args), &mut self.bytes_left);
        let segments = reader.open(&section, manifest.segments.clone(), manifest.hidden_from())?;
        let Some(mut outdated) = index.outdated_keys(old, &segments, args, bytes_left, reader)? else {
            return Ok(None);
        };
        let reads_marked_keys = index.new_fields_may_affect(old, command, reader)?;
        if reads_marked_keys {
            let heads = reader.open(&section, manifest.head_segments.clone(), manifest.hidden_from())?;
            let load = |key: &[u8], each: &mut DocumentVisitor<'_>| show_unexpired(reader, key, each);
            let affected =
                index.keys_affected_by_new_fields(old, command, [&segments, &heads], &load, bytes_left, reader)?;
            let Some(affected) = affected else { return Ok(None) };
            outdated.extend(affected);
        }
        Ok(Some(Serving { section, manifest, outdated, reads_marked_keys }))
    }

    /// The definition that a section was built for, if the section belongs to the command's index.
    fn definition_of(&self, section: &SectionId, manifest: &Manifest) -> Result<Option<Arc<IndexDefinition>>, Stop> {
        let Reader { evaluation, index, .. } = *self.reader;
        if manifest.index_name.as_ref().is_some_and(|name| name != index.name()) {
            return Ok(None);
        }
        former_definition(evaluation.view, section, |stored| definitions::decode(evaluation, stored).map(Some))
    }
}

/// Shows the covered fields of a document, unless it or any of its fields has expired.
fn show_unexpired(reader: &Reader<'_, '_>, key: &[u8], each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
    let loaded = reader.or_stop(reader.evaluation.open(key).and_then(|slot| reader.load_covered(slot)))?;
    let is_unexpired =
        |it: &Loaded| it.deadline_ms().is_none_or(|deadline_ms| deadline_ms > reader.evaluation.time_ms());
    loaded.filter(is_unexpired).map_or(Ok(()), |loaded| each(loaded.named(key)))
}

/// The definition that a section was built for. None for a section of an older segment format, whose id is another fingerprint.
pub(super) fn former_definition<E: From<ViewError>>(
    view: &dyn View,
    section: &SectionId,
    decode: impl Fn(&Bytes) -> Result<Option<Arc<IndexDefinition>>, E>,
) -> Result<Option<Arc<IndexDefinition>>, E> {
    let old = view.get(&definition_key(section))?.map_or(Ok(None), |stored| decode(&stored))?;
    Ok(old.filter(|old| old.fingerprint() == section.index))
}
