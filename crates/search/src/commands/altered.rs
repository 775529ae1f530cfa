//! Decides what a command must read, besides the old segments, while an index is built again after FT.ALTER.

use bytes::Bytes;
use dstore_resp::CommandId;

use super::{aggregate, profile, search};
use crate::budget::{Budget, ScopedBudget};
use crate::error::Error;
use crate::execute::matcher::TermDetail;
use crate::execute::score::required_term_detail;
use crate::index::IndexDefinition;
use crate::index::new_fields::{LoadDocument, NewFields};
use crate::query::Query;
use crate::schema::{DocumentType, FieldKind};
use crate::segment::{PageSource, Segment};

impl IndexDefinition {
    /// Whether the fields that `old` lacks can change the reply to a command that does not name them.
    ///
    /// # Errors
    ///
    /// If the budget runs out.
    pub fn new_fields_may_affect(
        &self,
        old: &IndexDefinition,
        command: (CommandId, &[Bytes]),
        budget: &dyn Budget,
    ) -> Result<bool, Error> {
        // Each value of a hash is a valid tag and a valid text.
        let may_fail = |kind: &FieldKind| {
            self.schema.source == DocumentType::Json || !matches!(kind, FieldKind::Tag(_) | FieldKind::Text(_))
        };
        let mut added = self.schema.fields.iter().skip(old.schema.fields.len());
        Ok(added.any(|field| may_fail(&field.kind)) || self.uses_new_texts(old, command, budget)?)
    }

    /// The keys whose documents a command must read because of the fields that `old` lacks. `None` if it should scan all documents instead,
    /// or if the keys need more memory than `bytes_left`, from which it is subtracted.
    ///
    /// `segments` are the document segments and the head segments that were built for `old`. The caller must also read each document whose
    /// last version is in neither. `load` shows a document's covered fields, unless it is gone or any of its fields has expired.
    ///
    /// # Errors
    ///
    /// If a page or a document cannot be read, or the budget runs out.
    pub fn keys_affected_by_new_fields(
        &self,
        old: &IndexDefinition,
        command: (CommandId, &[Bytes]),
        [segments, head_segments]: [&[Segment]; 2],
        load: &LoadDocument<'_>,
        bytes_left: &mut usize,
        pages: &dyn PageSource,
    ) -> Result<Option<Vec<Vec<u8>>>, Error> {
        let uses_texts = self.uses_new_texts(old, command, pages)?;
        NewFields { old, new: self, uses_texts, load, pages }.affected_keys(segments, head_segments, bytes_left)
    }

    fn uses_new_texts(
        &self,
        old: &IndexDefinition,
        (command, args): (CommandId, &[Bytes]),
        budget: &dyn Budget,
    ) -> Result<bool, Error> {
        if self.schema.text_fields().count() == old.schema.text_fields().count() {
            return Ok(false);
        }
        match uses_texts(self, command, args, &ScopedBudget::new(budget)) {
            // The command reports the error itself.
            Err(Error::Refused(_) | Error::Unsupported(_)) => Ok(true),
            result => result,
        }
    }
}

/// Whether a command may depend on the words or the lengths of documents.
fn uses_texts(index: &IndexDefinition, command: CommandId, args: &[Bytes], budget: &dyn Budget) -> Result<bool, Error> {
    let depends = |(query, is_scored): (Query, bool)| {
        query.probes.iter().any(|probe| probe.tag_field.is_none())
            || (is_scored && required_term_detail(&query) > TermDetail::Verdict)
    };
    match command {
        CommandId::FtSearch => search::scored_query::parse(index, args, budget).map(depends),
        CommandId::FtAggregate => aggregate::scored_query::parse(index, args, budget).map(depends),
        CommandId::FtProfile => {
            let (command, args) = profile::profiled_command(args)?;
            uses_texts(index, command, args, budget)
        }
        CommandId::FtTagVals | CommandId::FtDrop | CommandId::FtDropIndex => Ok(false),
        _ => Ok(true),
    }
}
