//! Stemming by Snowball, and phonetic codes by Double Metaphone.

use std::borrow::Cow;

use frostem::{Algorithm, Stemmer};
use rphonetic::{DoubleMetaphone, Encoder};

use crate::error::{Error, refuse};

/// The maximum length of a word that gets a stem or a phonetic code. Real words are shorter. The limit bounds the time spent in the
/// stemming and phonetic libraries, which a command's CPU budget cannot track.
const STEMMABLE_WORD_BYTES_MAX: usize = 128;

/// A language that Redis supports. The Cargo features of the `frostem` dependency select the available stemmers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    Stemmed(Algorithm),
    Chinese,
}

impl Default for Language {
    fn default() -> Language {
        Language::Stemmed(Algorithm::English)
    }
}

impl Language {
    pub(crate) fn from_name(name: &[u8]) -> Option<Language> {
        Algorithm::all()
            .iter()
            .copied()
            .map(Language::Stemmed)
            .chain([Language::Chinese])
            .find(|language| name.eq_ignore_ascii_case(language.name().as_bytes()))
    }

    /// Parses the value of a LANGUAGE option. `unknown` is the error message for an unsupported language.
    pub(crate) fn parse(name: &[u8], unknown: &str) -> Result<Language, Error> {
        Language::from_name(name).map_or_else(|| refuse(unknown), Ok)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            // Redis's "dutch" is the Porter variant. In Snowball 3, "dutch" names a different algorithm.
            Language::Stemmed(Algorithm::DutchPorter) => "dutch",
            Language::Stemmed(algorithm) => algorithm.name(),
            Language::Chinese => "chinese",
        }
    }

    pub(crate) fn is_turkish(self) -> bool {
        self == Language::Stemmed(Algorithm::Turkish)
    }

    /// An id of the language for in-memory use. It must not be persisted.
    pub(crate) fn in_memory_id(self) -> u8 {
        match self {
            Language::Stemmed(algorithm) => algorithm as u8,
            Language::Chinese => u8::MAX,
        }
    }

    pub(crate) fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        let Language::Stemmed(algorithm) = self else { return word.into() };
        match str::from_utf8(word) {
            Ok(text) if word.len() <= STEMMABLE_WORD_BYTES_MAX => match Stemmer::new(algorithm).stem(text) {
                Cow::Borrowed(stem) => stem.as_bytes().into(),
                Cow::Owned(stem) => stem.into_bytes().into(),
            },
            _ => word.into(),
        }
    }
}

/// The primary Double Metaphone code of a word. `None` if the code is empty or the word is too long.
pub(crate) fn phonetic_code(word: &[u8]) -> Option<Vec<u8>> {
    if word.len() > STEMMABLE_WORD_BYTES_MAX {
        return None;
    }
    // The Double Metaphone library slices its input at byte offsets, so non-ASCII bytes are replaced first.
    let ascii: String = word.iter().map(|&byte| if byte.is_ascii() { char::from(byte) } else { '_' }).collect();
    Some(DoubleMetaphone::default().encode(&ascii).into_bytes()).filter(|code| !code.is_empty())
}
