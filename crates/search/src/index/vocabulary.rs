//! [`Vocabulary`]: the stop words and synonyms of an index, folded like its documents' words.
//!
//! The definition keeps them in lower case, because replies show them, and because its stored form must not depend on the segment format.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::IndexDefinition;
use crate::tokenizer::StopWords;

#[derive(Clone, Debug)]
pub(crate) struct Vocabulary {
    pub(crate) stop_words: StopWords,
    /// The synonym groups of each word, each with the lowest document version that it applies to.
    synonyms: BTreeMap<Vec<u8>, BTreeMap<Bytes, u64>>,
}

impl Vocabulary {
    pub(super) fn of(index: &IndexDefinition) -> Vocabulary {
        let (folding, mut synonyms) = (index.word_folding(), BTreeMap::<_, BTreeMap<_, _>>::new());
        for (word, groups) in &index.synonyms {
            let own = synonyms.entry(folding.fold(&word[..])).or_default();
            for group in groups {
                let since = index.skips.since(&[word.clone(), group.clone()]);
                let lowest = own.entry(group.clone()).or_insert(since);
                *lowest = since.min(*lowest);
            }
        }
        let stop_words = match &index.options.stop_words {
            StopWords::English => StopWords::English,
            StopWords::Custom(_) => {
                StopWords::Custom(index.options.given_stop_words.iter().map(|word| folding.fold(&word[..])).collect())
            }
        };
        Vocabulary { stop_words, synonyms }
    }

    /// The synonym groups of a folded word in a document of this version.
    pub(crate) fn synonym_groups_of<'a>(
        &'a self,
        word: &[u8],
        version: u64,
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let groups = self.synonyms.get(word).into_iter().flatten();
        groups.filter(move |(_, since)| **since <= version).map(|(group, _)| group)
    }
}
