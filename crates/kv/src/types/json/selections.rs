//! Reads the values at some paths of a document, for an index or a search. Only the records on these paths are read.

use std::cell::Cell;

use dstore_json::{Budget, Node as _, Stopped};
use dstore_search::{FIELD_VALUES_BYTES_MAX, FieldPath, FieldsToLoad, JsonSelections, SelectedJson};

use super::stored::{self, Cursor, Found};
use super::work::Work;
use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;
use crate::eval::value::Record;

/// The paths of an index may do this much work in one document, about a quarter of a second, and more for each byte of its text.
const COVERED_WORK_MIN: usize = 1 << 28;
const COVERED_WORK_PER_BYTE: usize = 1_000;

/// The values at the paths that an index covers, within the limits for one document.
pub(crate) fn select_covered(
    evaluation: &Evaluation<'_>,
    record: &Record,
    fields: &FieldsToLoad,
) -> Result<JsonSelections, Stop> {
    let work = Work::new(evaluation);
    let (root, parts) = stored::open(&work, record.data_key(), record)?;
    work.lower_limits(COVERED_WORK_MIN + COVERED_WORK_PER_BYTE * root.text_len(&parts)?, FIELD_VALUES_BYTES_MAX);
    select_from(Found { item: &root, parts: &parts }, fields)
}

/// The length of a document as compact text. This reads only its head.
pub(crate) fn text_len(evaluation: &Evaluation<'_>, record: &Record) -> Result<usize, Stop> {
    let work = Work::new(evaluation);
    let (root, parts) = stored::open(&work, record.data_key(), record)?;
    root.text_len(&parts)
}

/// The values at these paths, within the limits of a JSON command. Also returns the work that this took, besides reading records.
pub(crate) fn select(
    evaluation: &Evaluation<'_>,
    record: &Record,
    fields: &FieldsToLoad,
) -> Result<(JsonSelections, usize), Stop> {
    let work = Work::new(evaluation);
    let (root, parts) = stored::open(&work, record.data_key(), record)?;
    Ok((select_from(Found { item: &root, parts: &parts }, fields)?, work.spent()))
}

fn select_from(root: Found<'_>, fields: &FieldsToLoad) -> Result<JsonSelections, Stop> {
    let (work, mut selections) = (root.parts.work, JsonSelections::new());
    for (identifier, FieldPath { path, is_only_shown }) in fields.paths() {
        let budget = PathBudget { work, held_bytes: Cell::new(0) };
        let mut found = path.select(Cursor::new(root), &budget).map_err(|error| work.stop(error))?;
        // Of the path's own memory, only what it has found remains.
        let found_bytes = budget.held_bytes.get().min(2 * size_of_val(&found[..]));
        work.release(budget.held_bytes.get() - found_bytes);
        fields.retain_wanted(&mut found, |cursor| cursor.type_of());
        let selected = found.into_iter().map(|cursor| read(cursor, *is_only_shown, work)).collect::<Result<_, _>>()?;
        selections.insert(identifier.clone(), selected);
        work.release(found_bytes);
    }
    Ok(selections)
}

fn read(cursor: Cursor<'_>, is_only_shown: bool, work: &Work<'_>) -> Result<SelectedJson, Stop> {
    if is_only_shown && cursor.type_of().is_container() {
        let mut text = Vec::new();
        work.hold(2 * size_of::<SelectedJson>())?;
        cursor.print(&mut text)?;
        return Ok(SelectedJson::Compact(text.into()));
    }
    let value = cursor.value().map_err(|stopped| work.stop(stopped))?.into_owned();
    work.hold(value.memory_bytes())?;
    Ok(SelectedJson::Parsed(value))
}

/// Counts the temporary memory of one path apart from the pages that it opens, which stay for the next path.
struct PathBudget<'a> {
    work: &'a dyn Budget,
    held_bytes: Cell<usize>,
}

impl Budget for PathBudget<'_> {
    fn spend(&self, work: usize) -> Result<(), Stopped> {
        self.work.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Stopped> {
        self.held_bytes.update(|held| held + bytes);
        self.work.hold(bytes)
    }
}
