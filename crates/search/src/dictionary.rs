//! [`Dictionary`]: terms that FT.SPELLCHECK suggests, or accepts as correct.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};

use crate::arguments::{Arguments, uppercase_keyword};
use crate::budget::Budget;
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::tokenizer::{Folding, PATTERN_BYTES_MAX, Pattern};

/// The maximum size of a stored dictionary. Each change rewrites the whole record.
pub const DICTIONARY_BYTES_MAX: usize = 1 << 20;

/// A set of terms, stored in sorted order, each prefixed with its length (u16).
#[derive(Clone, Debug, Default)]
pub struct Dictionary(Bytes);

impl Dictionary {
    /// Wraps a serialized dictionary, as returned by [`Dictionary::into_record`].
    pub fn from_record(record: Bytes) -> Dictionary {
        Dictionary(record)
    }

    /// The serialized dictionary; `None` if it has no terms.
    pub fn into_record(self) -> Option<Bytes> {
        Some(self.0).filter(|record| !record.is_empty())
    }

    /// The terms, in order.
    pub fn terms(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let len = rest.try_get_u16().ok()?;
            rest.split_off(..usize::from(len))
        })
    }

    /// A copy with more terms. Empty terms are ignored.
    ///
    /// # Errors
    ///
    /// If a term or the dictionary would be too large.
    pub fn with_terms(&self, added: &[Bytes]) -> Result<Dictionary, Error> {
        let (mut terms, mut bytes) = (BTreeSet::from_iter(self.terms()), self.0.len());
        for term in added.iter().filter(|term| !term.is_empty()) {
            if term.len() > PATTERN_BYTES_MAX {
                return unsupported(format!("A term is limited to {PATTERN_BYTES_MAX} bytes"));
            }
            if terms.insert(term) {
                bytes += size_of::<u16>() + term.len();
            }
            if bytes > DICTIONARY_BYTES_MAX {
                return unsupported(format!("A dictionary is limited to {DICTIONARY_BYTES_MAX} bytes"));
            }
        }
        Ok(Dictionary::from_terms(terms))
    }

    /// A copy without these terms.
    pub fn without_terms(&self, removed: &[Bytes]) -> Dictionary {
        let mut terms = BTreeSet::from_iter(self.terms());
        for term in removed {
            terms.remove(&term[..]);
        }
        Dictionary::from_terms(terms)
    }

    fn from_terms(terms: BTreeSet<&[u8]>) -> Dictionary {
        let mut record = Vec::new();
        for term in terms {
            record.put_u16(term.len() as u16);
            record.put(term);
        }
        Dictionary(record.into())
    }
}

/// Dictionaries by name.
pub type Dictionaries<'a> = BTreeMap<&'a Bytes, Dictionary>;

/// The cost of folding one byte of a term, in budget units.
const FOLDING_BYTE_COST: usize = 10;

/// The dictionaries that FT.SPELLCHECK's TERMS options include or exclude. Their terms match case-insensitively.
pub(crate) struct CustomTerms<'a> {
    known: &'a Dictionaries<'a>,
    folding: Folding,
    included: Vec<&'a Dictionary>,
    excluded: Vec<&'a Dictionary>,
}

impl<'a> CustomTerms<'a> {
    pub(crate) fn new(known: &'a Dictionaries<'a>, folding: Folding) -> CustomTerms<'a> {
        CustomTerms { known, folding, included: Vec::new(), excluded: Vec::new() }
    }

    /// Parses the arguments of TERMS: INCLUDE or EXCLUDE, and a dictionary's name.
    pub(crate) fn parse_terms_clause(&mut self, args: &mut Arguments<'_>) -> Result<(), Error> {
        let (Some(operation), Some(name)) = (args.next(), args.next()) else {
            return refuse("TERM arg is given but no TERM params comes after");
        };
        let list = match uppercase_keyword(operation).as_str() {
            "INCLUDE" => &mut self.included,
            "EXCLUDE" => &mut self.excluded,
            _ => return refuse("bad format, exclude/include operation was not given"),
        };
        let Some((_, dictionary)) = self.known.iter().find(|(known, terms)| **known == name && !terms.0.is_empty())
        else {
            return refuse(format!("Dict does not exist: {}", excerpt(name)));
        };
        list.push(dictionary);
        Ok(())
    }

    pub(crate) fn excludes(&self, word: &[u8], budget: &dyn Budget) -> Result<bool, Error> {
        Ok(!matching_terms(&self.excluded, &Pattern::exact(word.to_vec()), self.folding, budget)?.is_empty())
    }

    pub(crate) fn suggestions(&self, pattern: &Pattern, budget: &dyn Budget) -> Result<BTreeSet<&'a [u8]>, Error> {
        matching_terms(&self.included, pattern, self.folding, budget)
    }
}

/// The terms that match a pattern. The memory that they will take in the reply is charged to the budget.
fn matching_terms<'a>(
    dictionaries: &[&'a Dictionary],
    pattern: &Pattern,
    folding: Folding,
    budget: &dyn Budget,
) -> Result<BTreeSet<&'a [u8]>, Error> {
    let mut found = BTreeSet::new();
    for term in dictionaries.iter().flat_map(|dictionary| dictionary.terms()) {
        budget.spend(FOLDING_BYTE_COST * term.len())?;
        if pattern.matches(&folding.fold(term), budget)? && found.insert(term) {
            budget.hold(4 * size_of::<dstore_resp::Reply>() + term.len())?;
        }
    }
    Ok(found)
}
