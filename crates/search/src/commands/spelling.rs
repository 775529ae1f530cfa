//! FT.SPELLCHECK: for each query term that is not in the index, suggests indexed terms within an edit distance.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use crate::arguments::Arguments;
use crate::dictionary::{CustomTerms, Dictionaries};
use crate::documents::Documents;
use crate::error::{Error, excerpt, refuse};
use crate::execute::query_doc_frequencies;
use crate::index::IndexDefinition;
use crate::query::{Query, QueryOptions};
use crate::tokenizer::{PATTERN_BYTES_MAX, PHONETIC_TERM_PREFIX, PatternKind, STEM_TERM_PREFIX, SYNONYM_TERM_PREFIX};

/// FT.SPELLCHECK. The score of a suggestion is the fraction of documents that contain it.
///
/// # Errors
///
/// If the query or an option is invalid, or if the work or memory budget runs out.
pub fn spell_check(
    index: &IndexDefinition,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
    dictionaries: &Dictionaries<'_>,
) -> Result<Reply, Error> {
    let mut custom = CustomTerms::new(dictionaries, index.word_folding());
    let (query, checked) = parse_as_fuzzy_query(index, args, |args| custom.parse_terms_clause(args), documents)?;
    let (terms, total) = query_doc_frequencies(index, &query, documents)?;
    let mut similar = vec![Vec::new(); query.probes.len()];
    let is_word =
        |text: &[u8]| !matches!(text, [] | [STEM_TERM_PREFIX | PHONETIC_TERM_PREFIX | SYNONYM_TERM_PREFIX, ..]);
    for term in terms.all().iter().filter(|term| term.documents > 0 && is_word(&term.text)) {
        documents.hold(term.probes.len() * (4 * size_of::<Reply>() + term.text.len()))?;
        for &probe in &term.probes {
            similar[probe].push((Reverse(term.documents), &term.text[..]));
        }
    }
    let bulk = |text: &[u8]| Reply::Bulk(Bytes::copy_from_slice(text));
    let mut results = Vec::new();
    for probe in checked {
        let word = &query.probes[probe].patterns[0].text;
        if similar[probe].iter().any(|(_, text)| *text == word) || custom.excludes(word, documents)? {
            continue;
        }
        let indexed = BTreeSet::from_iter(similar[probe].iter().map(|(_, text)| *text));
        let included = custom.suggestions(&query.probes[probe].patterns[0], documents)?;
        similar[probe].extend(included.difference(&indexed).map(|text| (Reverse(0), *text)));
        similar[probe].sort();
        let suggestions = similar[probe].iter().map(|&(Reverse(count), text)| {
            match (protocol, Reply::Double(count as f64 / total.max(1) as f64)) {
                (ProtocolVersion::Resp2, score) => Reply::Array(vec![score, bulk(text)]),
                (ProtocolVersion::Resp3, score) => Reply::Map(vec![(bulk(text), score)]),
            }
        });
        results.push((bulk(word), Reply::Array(suggestions.collect())));
    }
    let listed = |(word, suggestions)| Reply::Array(vec![Reply::Simple("TERM"), word, suggestions]);
    Ok(match protocol {
        ProtocolVersion::Resp2 => Reply::Array(results.into_iter().map(listed).collect()),
        ProtocolVersion::Resp3 => Reply::Map(vec![(Reply::Simple("results"), Reply::Map(results))]),
    })
}

/// Runs one shard's part of FT.SPELLCHECK. It finds the indexed words that resemble the query's terms, and reports their document
/// frequencies through [`Documents::exchange`].
pub(crate) fn report_similar_term_counts(
    index: &IndexDefinition,
    args: &[Bytes],
    documents: &dyn Documents,
) -> Result<(), Error> {
    let skip_terms = |args: &mut Arguments<'_>| {
        let (_operation, _dictionary) = (args.next(), args.next());
        Ok(())
    };
    let (query, _) = parse_as_fuzzy_query(index, args, skip_terms, documents)?;
    query_doc_frequencies(index, &query, documents).map(drop)
}

/// Parses the arguments of FT.SPELLCHECK into a query in which the exact TEXT terms are replaced by fuzzy patterns. Returns the query and
/// the positions of these terms in `Query::probes`. Calls `take_terms` to parse each TERMS clause.
fn parse_as_fuzzy_query(
    index: &IndexDefinition,
    args: &[Bytes],
    mut take_terms: impl FnMut(&mut Arguments<'_>) -> Result<(), Error>,
    documents: &dyn Documents,
) -> Result<(Query, Vec<usize>), Error> {
    documents.spend(200 * args.len())?;
    let mut args = Arguments::new(args);
    let Some(text) = args.next() else { return refuse("No query string provided") };
    let (mut options, mut edits_max) = (QueryOptions::default(), 1);
    while let Some(word) = args.peek() {
        if args.accept("DISTANCE") {
            let Ok(edits @ 1..=4) = args.next_unsigned() else {
                return refuse("bad distance given, distance must be a natural number between 1 to 4");
            };
            edits_max = edits;
        } else if args.accept("TERMS") {
            take_terms(&mut args)?;
        } else if !options.accept_common_option(&mut args)? {
            return refuse(format!("Unknown argument `{}`", excerpt(word)));
        }
    }
    let mut query = Query::parse(index, text, &options, documents)?;
    let mut checked = Vec::new();
    for (at, probe) in query.probes.iter_mut().enumerate() {
        let word = &probe.patterns[0];
        if probe.tag_field.is_none() && word.kind == PatternKind::Exact && word.text.len() <= PATTERN_BYTES_MAX {
            probe.patterns.truncate(1);
            probe.patterns[0].kind = PatternKind::Fuzzy(edits_max);
            checked.push(at);
        }
    }
    Ok((query, checked))
}
