//! Hashes that share the names of their fields, from Redis 8.10 on: [`Templates`] and [`TemplateReader`].
//!
//! ```text
//! type  value
//! 29    names | listpack of an unused id and the values            in DUMP payloads
//! 30    listpack of a template's id and the values                 in files
//! 31    names | string ...                                         in DUMP payloads
//! 32    a template's id | string ...                               in files
//!
//! names  0 | listpack        or        1 | n | string ...
//! ```
//!
//! A file defines each template before the keys that use it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Element;
use super::node::{NODE_BYTES_MAX, check_distinct, read_listpack};
use crate::codec::{Input, Stop};
use crate::error::RdbError;
use crate::listpack::edit::ListpackBuf;
use crate::listpack::{Entry, Position};

/// The memory for all templates of a file, which stay until its end.
const TEMPLATES_BYTES_MAX: usize = 1 << 30;
/// What a template costs besides its names.
const TEMPLATE_OVERHEAD_BYTES: usize = 96;

/// The names of the fields of each template, by its id.
#[derive(Debug, Default)]
pub(crate) struct Templates {
    by_id: BTreeMap<u64, Arc<ListpackBuf>>,
    bytes: usize,
}

impl Templates {
    /// Reads the definition of a template: `id | n | string ...`
    pub(crate) fn define(&mut self, input: &mut Input<'_>) -> Result<(), Stop> {
        let mut ahead = *input;
        let (id, names) = (ahead.length()?, checked(read_plain_names(&mut ahead)?)?);
        self.bytes += names.as_listpack().as_bytes().len() + TEMPLATE_OVERHEAD_BYTES;
        if self.bytes > TEMPLATES_BYTES_MAX {
            return Err(RdbError::Unsupported("more than 1 GiB of hash templates").into());
        }
        if self.by_id.insert(id, names).is_some() {
            return Err(RdbError::Malformed("two hash templates with the same id").into());
        }
        *input = ahead;
        Ok(())
    }

    fn get(&self, id: Option<u64>) -> Result<Arc<ListpackBuf>, RdbError> {
        let names = id.and_then(|id| self.by_id.get(&id));
        names.cloned().ok_or(RdbError::Malformed("a hash whose template is not defined"))
    }
}

/// Reads the fields of one hash.
#[derive(Debug)]
pub(super) struct TemplateReader {
    has_names: bool,
    is_packed: bool,
    /// None until the start of the value is read.
    fields: Option<Fields>,
    scratch: Vec<u8>,
}

#[derive(Debug)]
struct Fields {
    names: Arc<ListpackBuf>,
    next_name: Position,
    /// The values and the position of the next one, if they are packed. There is one for each name.
    values: Option<(ListpackBuf, Position)>,
}

impl TemplateReader {
    pub(super) fn new(number: u8) -> TemplateReader {
        let (has_names, is_packed) = (matches!(number, 29 | 31), matches!(number, 29 | 30));
        TemplateReader { has_names, is_packed, fields: None, scratch: Vec::new() }
    }

    /// Reads the start of the value, and returns the number of fields. None if that is read already.
    pub(super) fn begin(&mut self, input: &mut Input<'_>, templates: &Templates) -> Result<Option<u64>, Stop> {
        if self.fields.is_some() {
            return Ok(None);
        }
        let mut ahead = *input;
        let own_names = self.has_names.then(|| read_names(&mut ahead)).transpose()?;
        let values = self.is_packed.then(|| read_listpack(&mut ahead)).transpose()?;
        let names = match (own_names, &values) {
            (Some(names), _) => names,
            (None, Some(values)) => {
                let id = values.as_listpack().get(0).and_then(Entry::integer);
                templates.get(id.and_then(|id| id.try_into().ok()))?
            }
            (None, None) => templates.get(Some(ahead.length()?))?,
        };
        let len = names.as_listpack().len();
        if values.as_ref().is_some_and(|values| values.as_listpack().len() != len + 1) {
            return Err(RdbError::Malformed("a hash with another number of values than its template has names").into());
        }
        let values = values.map(|values| {
            let first = values.as_listpack().position(1).expect("a template has a name");
            (values, first)
        });
        self.fields = Some(Fields { next_name: names.as_listpack().begin(), names, values });
        *input = ahead;
        Ok(Some(len as u64))
    }

    pub(super) fn poll<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<Option<Element<'a>>, Stop> {
        self.begin(input, &Templates::default())?;
        let Fields { names, next_name, values } = self.fields.as_mut().expect("it has begun");
        let Some((name, behind_name)) = names.as_listpack().at(*next_name) else { return Ok(None) };
        let value = match values {
            Some((values, next_value)) => {
                let (value, behind) = values.as_listpack().at(*next_value).expect("the values were counted");
                *next_value = behind;
                value
            }
            None => input.string()?.unpack(&mut self.scratch)?,
        };
        *next_name = behind_name;
        Ok(Some(Element::Field { name, value, deadline_ms: None }))
    }
}

fn read_names(input: &mut Input<'_>) -> Result<Arc<ListpackBuf>, Stop> {
    let names = match input.length()? {
        0 => read_listpack(input)?,
        1 => read_plain_names(input)?,
        _ => return Err(RdbError::Malformed("the names of a hash template in no known form").into()),
    };
    Ok(checked(names)?)
}

/// `n | string ...`. Together the names may be as long as one string.
fn read_plain_names(input: &mut Input<'_>) -> Result<ListpackBuf, Stop> {
    let (mut names, mut scratch) = (ListpackBuf::new(), Vec::new());
    let bytes_max = input.string_bytes_max.min(NODE_BYTES_MAX);
    for _ in 0..input.length()? {
        let name = input.string()?.unpack(&mut scratch)?;
        let bytes = names.as_listpack().as_bytes().len() + name.text().len();
        if bytes > bytes_max {
            return Err(RdbError::TooLong(bytes as u64).into());
        }
        names.push(name);
    }
    Ok(names)
}

fn checked(names: ListpackBuf) -> Result<Arc<ListpackBuf>, RdbError> {
    if names.as_listpack().is_empty() {
        return Err(RdbError::Malformed("a hash template without names"));
    }
    check_distinct(names.as_listpack(), 1).map(|()| Arc::new(names))
}
