//! Expands a parsed query: applies each `@field:` restriction to the terms below it, and makes each word also match its synonyms, its
//! phonetic code and its stem.

use super::parser::QUERY_LEAF_COST;
use super::{Condition, Node, Query, TermSetQuery};
use crate::budget::Budget;
use crate::error::{Error, refuse, unsupported};
use crate::index::IndexDefinition;
use crate::schema::FieldMask;
use crate::tokenizer::{
    Language, PATTERN_BYTES_MAX, PHONETIC_TERM_PREFIX, Pattern, PatternKind, STEM_TERM_PREFIX, SYNONYM_TERM_PREFIX,
    phonetic_code, prefixed_term,
};

pub(super) const NEEDS_INDEXEMPTY_MESSAGE: &str =
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";

pub(super) fn expand_query_terms(index: &IndexDefinition, query: &mut Query, budget: &dyn Budget) -> Result<(), Error> {
    let Query { root, probes, options, .. } = query;
    let is_too_long = |pattern: &Pattern| pattern.kind != PatternKind::Exact && pattern.text.len() > PATTERN_BYTES_MAX;
    if probes.iter().flat_map(|probe| &probe.patterns).any(is_too_long) {
        return unsupported(format!("A pattern is limited to {PATTERN_BYTES_MAX} bytes"));
    }
    let masks = options.in_fields.iter().map(|name| index.schema.field(name).map_or(0, |field| field.mask));
    let fields = masks.reduce(|all, mask| all | mask).unwrap_or(FieldMask::MAX);
    let mut expander = Expander {
        index,
        probes,
        budget,
        language: options.language.unwrap_or(index.options.language),
        phonetic_fields: index.schema.text_field_mask(|_, text| text.phonetic),
        empty_fields: index.schema.text_field_mask(|field, _| field.indexes_empty),
    };
    expander.expand_node(root, fields, options.verbatim)
}

struct Expander<'a> {
    index: &'a IndexDefinition,
    probes: &'a mut [TermSetQuery],
    budget: &'a dyn Budget,
    language: Language,
    phonetic_fields: FieldMask,
    empty_fields: FieldMask,
}

impl Expander<'_> {
    fn expand_node(&mut self, node: &mut Node, fields: FieldMask, verbatim: bool) -> Result<(), Error> {
        node.fields &= fields;
        match &mut node.condition {
            Condition::And(children, _) | Condition::Or(children) => {
                children.iter_mut().try_for_each(|child| self.expand_node(child, node.fields, verbatim))
            }
            Condition::Not(child) | Condition::Optional(child) => self.expand_node(child, node.fields, verbatim),
            &mut Condition::TermSet(probe) => self.expand_term_set(probe, node, verbatim),
            _ => Ok(()),
        }
    }

    fn expand_term_set(&mut self, probe: usize, node: &Node, verbatim: bool) -> Result<(), Error> {
        let TermSetQuery { tag_field: None, patterns, expands } = &mut self.probes[probe] else { return Ok(()) };
        let Pattern { kind: PatternKind::Exact, text: word } = patterns[0].clone() else { return Ok(()) };
        let names_fields = ![0, FieldMask::MAX].contains(&node.fields);
        if word.is_empty() && names_fields && node.fields & self.empty_fields == 0 {
            return refuse(NEEDS_INDEXEMPTY_MESSAGE);
        }
        if verbatim || !*expands {
            return Ok(());
        }
        let has_sounds = node.fields & self.phonetic_fields != 0;
        if node.phonetic.is_some() && !has_sounds {
            return refuse("field does not support phonetics");
        }
        let groups = self.index.vocabulary().synonym_groups_of(&word, u64::MAX);
        let synonyms = groups.map(|group| prefixed_term(SYNONYM_TERM_PREFIX, group));
        let phonetic_code = node
            .phonetic
            .unwrap_or(has_sounds)
            .then(|| phonetic_code(&word))
            .flatten()
            .map(|phonetic_code| prefixed_term(PHONETIC_TERM_PREFIX, &phonetic_code));
        // Also search for the stem without `STEM_TERM_PREFIX`: a word that equals its own stem is indexed without that prefix.
        let stem = self.language.stem(&word);
        let stems = [Some(prefixed_term(STEM_TERM_PREFIX, &stem)), (*stem != word).then(|| stem.to_vec())];
        for term in synonyms.chain(phonetic_code).chain(stems.into_iter().flatten()) {
            self.budget.spend(QUERY_LEAF_COST + term.len())?;
            self.budget.hold(QUERY_LEAF_COST + term.len())?;
            patterns.push(Pattern::exact(term));
        }
        Ok(())
    }
}
