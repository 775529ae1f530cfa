//! Stems by Snowball, and sounds by Double Metaphone.

use std::borrow::Cow;

use frostem::{Algorithm, Stemmer};
use rphonetic::{DoubleMetaphone, Encoder};

use crate::arguments::keyword;
use crate::error::{Error, refuse};

/// A longer word has neither stem nor sound. No language has such words, and the libraries do not count their work.
const WORD_BYTES_MAX: usize = 128;

/// One of Redis's languages. The features of `frostem` in the workspace's manifest list them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Language(Algorithm);

impl Default for Language {
    fn default() -> Language {
        Language(Algorithm::English)
    }
}

impl Language {
    pub(crate) fn named(name: &[u8]) -> Option<Language> {
        Algorithm::all()
            .iter()
            .copied()
            .map(Language)
            .find(|language| name.eq_ignore_ascii_case(language.name().as_bytes()))
    }

    /// The language that an option names. `unknown` is the error if Redis does not know it either.
    pub(crate) fn parse(name: &[u8], unknown: &str) -> Result<Language, Error> {
        match Language::named(name) {
            Some(language) => Ok(language),
            None if keyword(name) == "CHINESE" => refuse("LANGUAGE chinese is not supported"),
            None => refuse(unknown),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        // Snowball 3 gave the name to another algorithm than Redis uses.
        if self.0 == Algorithm::DutchPorter { "dutch" } else { self.0.name() }
    }

    /// Tells languages apart in memory. It must not be stored.
    pub(crate) fn number(self) -> u8 {
        self.0 as u8
    }

    pub(crate) fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        match str::from_utf8(word) {
            Ok(text) if word.len() <= WORD_BYTES_MAX => match Stemmer::new(self.0).stem(text) {
                Cow::Borrowed(stem) => stem.as_bytes().into(),
                Cow::Owned(stem) => stem.into_bytes().into(),
            },
            _ => word.into(),
        }
    }
}

/// The primary code of a word, unless it is silent.
pub(crate) fn sound(word: &[u8]) -> Option<Vec<u8>> {
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    // The library cuts its input at byte offsets, so it gets only ASCII.
    let ascii: String = word.iter().map(|&byte| if byte.is_ascii() { char::from(byte) } else { '_' }).collect();
    Some(DoubleMetaphone::default().encode(&ascii).into_bytes()).filter(|code| !code.is_empty())
}
