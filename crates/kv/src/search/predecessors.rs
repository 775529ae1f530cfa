//! A *predecessor* is a filled section of an index's earlier definition or segment format. It serves searches until the new sections are filled.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_resp::CommandId;
use dstore_search::{IndexDefinition, SegmentFormat};
use dstore_storage::layout::index::SectionId;

use super::definitions;
use super::manifest::{Manifest, definition_key, sections_in};
use super::reader::Reader;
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
        let (reader, view, index) = (self.reader, self.reader.evaluation.view, self.reader.index);
        // FT.INFO reports the progress of the new sections.
        if self.command.spec.id == CommandId::FtInfo || !reader.evaluation.context.state.features.has_search_of_redis_8
        {
            return Ok(None);
        }
        for section in
            sections_in(view, &span.start[..]..&span.end[..])?.into_iter().take_while(|it| it.anchor == span.start)
        {
            let serves = |it: &Manifest| it.end > section.anchor && it.filled >= it.end;
            let Some(mut manifest) = Manifest::get(view, &section)?.filter(serves) else { continue };
            let Some(old) = self.definition_of(&section, &manifest)? else { continue };
            manifest.clip(&span.end.min(&manifest.end).clone());
            let segments = reader.conclude(reader.open(&section, manifest.segments.clone(), manifest.hidden_from()))?;
            let outdated = index.outdated_keys(&old, &segments, &self.command.args[2..], &mut self.bytes_left, reader);
            if let Some(outdated) = reader.conclude(outdated)? {
                return Ok(Some(Serving { section, manifest, outdated }));
            }
        }
        Ok(None)
    }

    /// The definition that a section was built for, if the section belongs to the command's index.
    fn definition_of(&self, section: &SectionId, manifest: &Manifest) -> Result<Option<Arc<IndexDefinition>>, Stop> {
        let Reader { evaluation, index, .. } = *self.reader;
        if manifest.index_name.as_ref().is_some_and(|name| name != index.name()) {
            return Ok(None);
        }
        let unchanged = Some(index).filter(|index| index.fingerprint_in(SegmentFormat::V2) == section.index);
        former_definition(evaluation.view, section, unchanged, index.format(), |stored, format| {
            definitions::decode(evaluation, stored, format).map(Some)
        })
    }
}

/// The definition that a section was built for, if the section can be a predecessor while `format` is the current one.
///
/// `unchanged` is the current definition whose fingerprint in format 2 names the section, if any. A section from before feature level 17
/// stores no definition, so it can be recognized only in this way.
pub(super) fn former_definition<E: From<ViewError>>(
    view: &dyn View,
    section: &SectionId,
    unchanged: Option<&IndexDefinition>,
    format: SegmentFormat,
    decode: impl Fn(&[u8], SegmentFormat) -> Result<Option<Arc<IndexDefinition>>, E>,
) -> Result<Option<Arc<IndexDefinition>>, E> {
    let old = match unchanged {
        Some(index) => decode(&index.encode(), SegmentFormat::V2)?,
        None => view.get(&definition_key(section))?.map_or(Ok(None), |stored| decode(&stored, format))?,
    };
    Ok(old.filter(|old| old.fingerprint() == section.index))
}
