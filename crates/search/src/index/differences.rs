//! [`Differences`]: decides when the segments of an earlier definition answer a command exactly, after FT.SYNUPDATE or FT.ALTER.
//!
//! | change | the old segments serve |
//! |---|---|
//! | synonyms | all commands. If a command may depend on a changed group, the rows with the changed words are outdated |
//! | a new TAG field of hashes | the commands that do not name the field |
//! | any other new field | the same. The rows that the field [affects](super::new_fields) are outdated |
//!
//! A command may depend on a word or a field if any of its arguments contains that text. This test is conservative, and holds for every
//! command, dialect and parameter without parsing them.
//!
//! One difference remains: if a new TAG or TEXT field takes a hash beyond the memory limit for its covered fields, the old segments may
//! still have it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use memchr::memmem;
use roaring::RoaringBitmap;
use sha2::{Digest as _, Sha256};

use super::IndexDefinition;
use crate::error::Error;
use crate::segment::format::{KEYS_TABLE, POSTINGS_TABLE, TERMS_TABLE, TermKind};
use crate::segment::postings::collect_rows_with_term;
use crate::segment::{PageSource, Segment, SegmentCache, digest_of};
use crate::tokenizer::{Folding, SYNONYM_TERM_PREFIX};

/// The most bytes that are compared to find texts in a command. A longer command counts as containing them.
const COMPARED_BYTES_MAX: usize = 4 << 20;
/// The work and the memory for each text, besides its bytes.
const TEXT_COST: usize = 64;

/// How a definition differs from an earlier one whose segments it can use.
struct Differences {
    /// The names and identifiers of the new fields, normalized.
    new_fields: Vec<Vec<u8>>,
    /// The words that have other synonym terms now.
    changed_words: Vec<Vec<u8>>,
    /// The normalized texts by which a command may depend on these terms.
    synonym_uses: Vec<Vec<u8>>,
}

impl Differences {
    fn between(old: &IndexDefinition, new: &IndexDefinition) -> Option<Differences> {
        let added = new.schema.fields.get(old.schema.fields.len()..)?;
        let new_fields = Vec::from_iter(
            added.iter().flat_map(|field| [&field.name, &field.locator.identifier]).map(|name| needle(name)),
        );
        let skips_alike = |subject: &[Bytes]| old.skips.since(subject) == new.skips.since(subject);
        let is_compatible = new.history.starts_with(&old.history)
            && skips_alike(&[])
            && old.schema.fields.iter().all(|field| skips_alike(std::slice::from_ref(&field.name)))
            && !new.options.filter.as_ref().is_some_and(|(text, _)| may_name(&normalize(text), &new_fields));
        if !is_compatible {
            return None;
        }
        let (before, after) = (memberships(old), memberships(new));
        let (words, groups): (BTreeSet<&Bytes>, BTreeSet<&Bytes>) =
            before.symmetric_difference(&after).map(|([word, group], _)| (word, group)).unzip();
        let members = after.iter().filter(|([_, group], _)| groups.contains(group)).map(|([word, _], _)| needle(word));
        // TFIDF divides by the highest frequency of any term. A query can also spell out the term of a group.
        let synonym_uses = members.chain([b"tfidf".to_vec(), vec![SYNONYM_TERM_PREFIX]]).collect();
        let changed_words = words.into_iter().map(|word| old.word_folding().fold(&word[..])).collect();
        Some(Differences { new_fields, changed_words, synonym_uses })
    }

    fn cached(
        old: &IndexDefinition,
        new: &IndexDefinition,
        cache: &SegmentCache,
    ) -> Result<Arc<Option<Differences>>, Error> {
        cache.get_or_derive(
            digest_of(Sha256::new_with_prefix(old.fingerprint()).chain_update(new.fingerprint())),
            || {
                let differences = Differences::between(old, new);
                let texts = differences.iter().flat_map(|it| it.new_fields.iter().chain(&it.synonym_uses));
                let bytes = texts.map(|text| 2 * (TEXT_COST + text.len())).sum();
                Ok((differences, bytes))
            },
        )
    }
}

/// Each word with one of its groups, and the lowest document version that this pair applies to.
fn memberships(index: &IndexDefinition) -> BTreeSet<([Bytes; 2], u64)> {
    let pairs =
        index.synonyms.iter().flat_map(|(word, groups)| groups.iter().map(|group| [word.clone(), group.clone()]));
    pairs.map(|pair| (pair.clone(), index.skips.since(&pair))).collect()
}

/// A text that is folded further than by any index, without escapes and control characters other than white space.
fn normalize(text: &[u8]) -> Vec<u8> {
    let folded = Folding::CaseAndWidth.fold(String::from_utf8_lossy(text).into_owned());
    let mut text = String::from_utf8_lossy(&folded).replace('ı', "i").replace('\u{307}', "").into_bytes();
    text.retain(|byte| *byte != b'\\' && (byte.is_ascii_whitespace() || !byte.is_ascii_control()));
    text
}

/// The form in which a word is looked for. For invalid UTF-8 it is empty, and so occurs everywhere.
fn needle(word: &[u8]) -> Vec<u8> {
    if str::from_utf8(word).is_ok() { normalize(word) } else { Vec::new() }
}

fn comparison_cost(text: &[u8], needles: &[Vec<u8>]) -> usize {
    needles.len().saturating_mul(TEXT_COST + text.len()).min(COMPARED_BYTES_MAX)
}

fn may_contain(text: &[u8], words: &[Vec<u8>]) -> bool {
    comparison_cost(text, words) == COMPARED_BYTES_MAX || words.iter().any(|word| memmem::find(text, word).is_some())
}

/// As [`may_contain`], but a name of letters does not count as a part of a longer word.
fn may_name(text: &[u8], names: &[Vec<u8>]) -> bool {
    comparison_cost(text, names) == COMPARED_BYTES_MAX
        || names.iter().any(|name| {
            if !name.is_empty() && name.iter().all(u8::is_ascii_alphabetic) {
                text.split(|byte| !byte.is_ascii_alphabetic()).any(|word| word == name)
            } else {
                memmem::find(text, name).is_some()
            }
        })
}

impl IndexDefinition {
    /// Whether segments that were built for `old` can answer any command on this index.
    pub fn can_use_segments_of(&self, old: &IndexDefinition, cache: &SegmentCache) -> bool {
        Differences::cached(old, self, cache).is_ok_and(|differences| differences.is_some())
    }

    /// The keys whose rows in `segments`, which were built for `old`, are outdated for the command with these arguments. `None` if these
    /// segments cannot answer the command, or if the keys need more memory than `bytes_left`, from which it is subtracted.
    ///
    /// # Errors
    ///
    /// If a page cannot be read, or the budget runs out.
    pub fn outdated_keys(
        &self,
        old: &IndexDefinition,
        segments: &[Segment],
        args: &[Bytes],
        bytes_left: &mut usize,
        pages: &dyn PageSource,
    ) -> Result<Option<Vec<Vec<u8>>>, Error> {
        let (differences, bytes) =
            (Differences::cached(old, self, pages.cache())?, args.iter().map(Bytes::len).sum::<usize>());
        let Some(differences) = Option::as_ref(&differences).filter(|_| bytes < COMPARED_BYTES_MAX) else {
            return Ok(None);
        };
        let (text, mut keys) = (normalize(&args.join(&b' ')), Vec::new());
        pages.spend(
            comparison_cost(&text, &differences.new_fields) + comparison_cost(&text, &differences.synonym_uses),
        )?;
        if may_name(&text, &differences.new_fields) {
            return Ok(None);
        }
        let uses_synonyms = may_contain(&text, &differences.synonym_uses);
        for segment in segments {
            let mut rows = RoaringBitmap::new();
            if uses_synonyms {
                rows = rows_with_words(segment, &differences.changed_words, pages)?;
            }
            if rows.is_empty() {
                continue;
            }
            rows &= &*segment.searchable_rows(pages)?;
            if !collect_keys(segment, &rows, &mut keys, bytes_left, pages)? {
                return Ok(None);
            }
        }
        Ok(Some(keys))
    }
}

/// Adds the keys of some rows to `keys`, and subtracts their memory from `bytes_left`. Returns false if that does not suffice.
pub(super) fn collect_keys(
    segment: &Segment,
    rows: &RoaringBitmap,
    keys: &mut Vec<Vec<u8>>,
    bytes_left: &mut usize,
    pages: &dyn PageSource,
) -> Result<bool, Error> {
    let mut column = segment.column(KEYS_TABLE, pages)?;
    for row in rows {
        let key = column.get(row)?;
        let Some(left) = bytes_left.checked_sub(TEXT_COST + key.len()) else { return Ok(false) };
        *bytes_left = left;
        pages.hold(TEXT_COST + key.len())?;
        keys.push(key.to_vec());
    }
    Ok(true)
}

fn rows_with_words(segment: &Segment, words: &[Vec<u8>], pages: &dyn PageSource) -> Result<RoaringBitmap, Error> {
    let (mut terms, mut postings) = (segment.column(TERMS_TABLE, pages)?, segment.column(POSTINGS_TABLE, pages)?);
    let mut rows = RoaringBitmap::new();
    for word in words {
        pages.spend(TEXT_COST + word.len())?;
        if let Some(term) = terms.find(&TermKind::Word.encode_term(0, word))? {
            collect_rows_with_term(&mut postings, term, &mut rows)?;
        }
    }
    Ok(rows)
}
