//! [`Folding`]: maps the spellings of a word or tag that count as equal to one term.
//!
//! Case folding is Unicode's full one (section 3.13 of the standard), up to the choice of the letter that stands for its class. It is
//! derived from the standard library's case mappings, and needs no tables of its own.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::lowercase_in_place;

/// Follows the `i` in the lower case of `İ`.
pub const COMBINING_DOT_ABOVE: char = '\u{307}';
/// The distance from an ASCII character to its fullwidth form.
const FULLWIDTH_OFFSET: u32 = 0xFEE0;

/// A rule for comparing words or tags. All rules treat a text that is not UTF-8 as ASCII.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Folding {
    /// Only lower case.
    Lowercase,
    /// Case folding: `ß` is `ss`, and `ς` is `σ`. Unlike in Unicode's default, `İ` is `i`.
    Case,
    /// Case folding, and fullwidth letters and digits are those of ASCII.
    CaseAndWidth,
    /// The same with Unicode's Turkic mapping: `I` is `ı`.
    Turkish,
}

impl Folding {
    /// Folds a text. A second call changes nothing.
    #[inline]
    pub(crate) fn apply(self, text: &mut Vec<u8>) {
        if self == Folding::Turkish {
            lowercase_turkish_i(text);
        }
        if text.is_ascii() {
            text.make_ascii_lowercase();
        } else if self != Folding::Lowercase
            && let Ok(unicode) = str::from_utf8(text)
        {
            *text = self.fold_unicode(unicode).into_bytes();
        } else {
            lowercase_in_place(text);
        }
    }

    pub(crate) fn fold(self, text: impl Into<Vec<u8>>) -> Vec<u8> {
        let mut text = text.into();
        self.apply(&mut text);
        text
    }

    fn fold_unicode(self, text: &str) -> String {
        let mut folded = String::with_capacity(text.len());
        for letter in text.chars().flat_map(char::to_lowercase) {
            match letter {
                COMBINING_DOT_ABOVE if folded.ends_with('i') => {}
                '０'..='９' | 'ａ'..='ｚ' if self != Folding::Case => {
                    folded.extend(char::from_u32(u32::from(letter) - FULLWIDTH_OFFSET));
                }
                _ if may_fold_further(letter) => folded.extend(letter.to_uppercase().flat_map(char::to_lowercase)),
                _ => folded.push(letter),
            }
        }
        folded
    }
}

/// Folds a text that is in lower case already, by the rule for tags: `ß` is `ss`, `ς` is `σ`, and `i` loses a combining dot.
pub fn fold_lower_case(lower: &str) -> Cow<'_, str> {
    if lower.is_ascii() || !lower.chars().any(|letter| letter == COMBINING_DOT_ABOVE || may_fold_further(letter)) {
        return Cow::Borrowed(lower);
    }
    Cow::Owned(Folding::Case.fold_unicode(lower))
}

/// The lowercase letters that [`fold_lower_case`] replaces by a text beginning with `first`, each with that text.
pub fn letters_folding_to(first: char) -> &'static [(char, String)] {
    static BY_FIRST: LazyLock<BTreeMap<char, Vec<(char, String)>>> = LazyLock::new(|| {
        let mut by_first: BTreeMap<char, Vec<_>> = BTreeMap::new();
        for letter in ('\0'..='\u{1FFFF}').filter(|&it| may_fold_further(it) && it.to_lowercase().eq([it])) {
            let folded = Folding::Case.fold_unicode(&letter.to_string());
            if let Some(first) = folded.chars().next().filter(|&first| first != letter) {
                by_first.entry(first).or_default().push((letter, folded));
            }
        }
        by_first
    });
    BY_FIRST.get(&first).map_or(&[], Vec::as_slice)
}

/// Includes all lowercase letters whose capital has another lower case, such as `ß`, `ς` and `ﬁ`, except for the dotless `ı`.
fn may_fold_further(letter: char) -> bool {
    matches!(
        letter,
        '\u{B5}' | 'ß' | '\u{149}' | '\u{17F}' | '\u{1F0}' | '\u{345}' | '\u{390}' | '\u{3B0}' | 'ς' | '\u{587}'
    ) || matches!(letter, '\u{3D0}'..='\u{3F5}' | '\u{1C80}'..='\u{1C88}' | '\u{1E96}'..='\u{1E9B}')
        || matches!(letter, '\u{1F50}'..='\u{1FFF}' | '\u{FB00}'..='\u{FB17}' | '\u{1DF95}')
}

/// Replaces each capital `I` without a dot by `ı`.
pub(crate) fn lowercase_turkish_i(text: &mut Vec<u8>) {
    if text.contains(&b'I')
        && let Ok(unicode) = str::from_utf8(text)
    {
        *text = unicode.replace("I\u{307}", "i").replace('I', "ı").into_bytes();
    }
}
