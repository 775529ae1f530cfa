//! Chinese has no spaces, so it is tokenized into overlapping bigrams: 喜欢编程 becomes 喜欢, 欢编, 编程 and 程.
//!
//! Bigrams find any substring, even a name that no dictionary has. They need no tables, and never change between versions.

use std::ops::Range;

/// Whether a character is in one of Unicode's blocks or planes of Han ideographs.
pub(crate) fn is_han(character: char) -> bool {
    matches!(character, '\u{3007}' | '\u{3400}'..='\u{9FFF}' | '\u{F900}'..='\u{FAFF}' | '\u{20000}'..='\u{3FFFF}')
}

/// Whether a character is a line break, or a non-ASCII space or punctuation mark.
fn is_punctuation(character: char) -> bool {
    matches!(character, '\n' | '\r' | '\u{A0}' | '·' | '\u{2000}'..='\u{206F}' | '\u{3000}'..='\u{303F}' | '\u{FE30}'..='\u{FE6F}')
        || matches!(character, '！'..='／' | '：'..='＠' | '［'..='｀' | '｛'..='･')
}

/// Returns the next token in `text[part]`, and advances `part`: a Han bigram, a final Han character, or a run of other
/// letters. `part` must contain no ASCII separators.
pub(super) fn take_word(text: &[u8], part: &mut Range<usize>) -> Option<Range<usize>> {
    let text = &text[..part.end];
    let char_at = |at: usize| text[at..text.len().min(at + 4)].utf8_chunks().next()?.valid().chars().next();
    while let Some(sign) = char_at(part.start).filter(|&sign| is_punctuation(sign) && !is_han(sign)) {
        part.start += sign.len_utf8();
    }
    let han_len = |at| char_at(at).filter(|&character| is_han(character)).map(char::len_utf8);
    let start = part.start;
    if let Some(len) = han_len(start) {
        part.start += len;
        return Some(start..part.start + han_len(part.start).unwrap_or(0));
    }
    let ends_word = |&at: &usize| char_at(at).is_some_and(|next| is_han(next) || is_punctuation(next));
    part.start = part.clone().find(ends_word).unwrap_or(part.end);
    (start < part.start).then_some(start..part.start)
}
