//! [`Dictionary`]: terms that FT.SPELLCHECK suggests, or accepts as correct.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};

use crate::error::{Error, refuse};
use crate::text::PATTERN_BYTES_MAX;

/// The most bytes of a dictionary's record. Each change writes all of it.
pub const DICTIONARY_BYTES_MAX: usize = 1 << 20;

/// A set of terms. Its record has them in order, each behind its length (u16).
#[derive(Clone, Debug, Default)]
pub struct Dictionary(Bytes);

impl Dictionary {
    /// Takes the stored form.
    pub fn from_record(record: Bytes) -> Dictionary {
        Dictionary(record)
    }

    /// The stored form; none without terms.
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
    pub fn with(&self, added: &[Bytes]) -> Result<Dictionary, Error> {
        let (mut terms, mut bytes) = (BTreeSet::from_iter(self.terms()), self.0.len());
        for term in added.iter().filter(|term| !term.is_empty()) {
            if term.len() > PATTERN_BYTES_MAX {
                return refuse(format!("A term is limited to {PATTERN_BYTES_MAX} bytes"));
            }
            if terms.insert(term) {
                bytes += size_of::<u16>() + term.len();
            }
            if bytes > DICTIONARY_BYTES_MAX {
                return refuse(format!("A dictionary is limited to {DICTIONARY_BYTES_MAX} bytes"));
            }
        }
        Ok(Dictionary::of(terms))
    }

    /// A copy without these terms.
    pub fn without(&self, removed: &[Bytes]) -> Dictionary {
        let mut terms = BTreeSet::from_iter(self.terms());
        for term in removed {
            terms.remove(&term[..]);
        }
        Dictionary::of(terms)
    }

    fn of(terms: BTreeSet<&[u8]>) -> Dictionary {
        let mut record = Vec::new();
        for term in terms {
            record.put_u16(term.len() as u16);
            record.put(term);
        }
        Dictionary(record.into())
    }
}
