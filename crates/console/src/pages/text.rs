//! [`Text`]: any bytes as text that is safe to show, and from which the same bytes can be read back.
//!
//! `\xNN` stands for a byte that is no valid UTF-8, or belongs to a character that is invisible or moves other text. A backslash is
//! escaped only if an `x` follows it, so patterns and queries keep their own backslashes.

use std::fmt::Write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Bytes that are escaped in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(super) struct Text(pub(super) Bytes);

impl Text {
    pub(super) fn of(bytes: &[u8]) -> Text {
        Text(Bytes::copy_from_slice(bytes))
    }
}

impl std::ops::Deref for Text {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

fn is_invisible(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(
            c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{180e}' | '\u{3164}' | '\u{feff}'
        )
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        || matches!(c, '\u{ffa0}' | '\u{fff0}'..='\u{ffff}' | '\u{e0000}'..='\u{e0fff}')
}

impl From<Text> for String {
    fn from(bytes: Text) -> String {
        let mut text = String::with_capacity(bytes.len());
        let escape = |text: &mut String, bytes: &[u8]| {
            for byte in bytes {
                // Writing to a String cannot fail.
                let _ = write!(text, "\\x{byte:02x}");
            }
        };
        for chunk in bytes.utf8_chunks() {
            for (at, c) in chunk.valid().char_indices() {
                let rest = &chunk.valid().as_bytes()[at..];
                if is_invisible(c) || rest.starts_with(b"\\x") {
                    escape(&mut text, &rest[..c.len_utf8()]);
                } else {
                    text.push(c);
                }
            }
            escape(&mut text, chunk.invalid());
        }
        text
    }
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        while let [first, after @ ..] = rest {
            if let [b'\\', b'x', high, low, after @ ..] = rest
                && let Some((high, low)) = digit(high).zip(digit(low))
            {
                bytes.push((high * 16 + low) as u8);
                rest = after;
            } else {
                bytes.push(*first);
                rest = after;
            }
        }
        Text(bytes.into())
    }
}

/// Removes a character from the end of a cut text, if the cut has divided it.
pub(super) fn whole_characters(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len() - bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bytes_that_cannot_be_seen_are_escaped() {
        let text = Text::of(&["<b>größe\\*\\x41\n\u{202e}".as_bytes(), b"\xff"].concat());
        assert_eq!(String::from(text), r"<b>größe\*\x5cx41\x0a\xe2\x80\xae\xff");
    }

    #[test]
    fn all_bytes_come_back() {
        let alphabet = b"\\x41\0\xc3\xa4\xff";
        for number in 0..1_usize << 15 {
            let text = Text::of(&[0, 3, 6, 9, 12].map(|shift| alphabet[(number >> shift) % 8]));
            assert_eq!(Text::from(String::from(text.clone())), text);
        }
    }
}
