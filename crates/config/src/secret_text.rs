//! Which lines of a file with secrets or a password count. Comments, rulers and blank lines do not.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// The text of a file: in UTF-8, or in the encoding that its byte order mark names. Invalid bytes become replacement characters.
pub(crate) fn decode(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// A line that counts.
pub struct Line {
    /// Its number in the file, from 1.
    pub number: usize,
    /// Its text, without surrounding white space.
    pub text: String,
}

impl Line {
    /// The text before a comment at the end of the line: a `#` with white space before it.
    pub fn before_comment(&self) -> &str {
        let mut before = self.text.match_indices('#').map(|(at, _)| &self.text[..at]);
        before.find(|before| before.ends_with(char::is_whitespace)).map_or(&self.text, str::trim_end)
    }
}

/// A file has a control character, or bytes that are invalid in its encoding.
#[derive(Debug, thiserror::Error)]
#[error("line {0} is no text in UTF-8; save the file in that encoding")]
pub struct NotText(usize);

/// The lines that count.
///
/// # Errors
///
/// The file is no text.
pub fn lines(bytes: &[u8]) -> Result<Vec<Line>, NotText> {
    let (decoded, encoding, _) = UTF_8.decode(bytes);
    // Random bytes may begin with the mark of UTF-16. Most of them then decode, but not to ASCII.
    if encoding != UTF_8 && 2 * decoded.chars().filter(char::is_ascii).count() <= bytes.len() / 2 {
        return Err(NotText(1));
    }
    let mut lines = Vec::new();
    for (line, number) in decoded.split('\n').zip(1..) {
        // Files that were concatenated have a byte order mark each.
        let text = line.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        // A comment may be in any encoding.
        let is_invalid = text.contains(char::REPLACEMENT_CHARACTER) && !text.starts_with("# ");
        if is_invalid || text.contains(|c: char| c.is_control() && !c.is_whitespace()) {
            return Err(NotText(number));
        }
        if !text.is_empty() {
            lines.push(Line { number, text: text.to_owned() });
        }
    }
    // A generated password may begin like a comment.
    let is_word = |text: &str| !text.contains(char::is_whitespace) && text.contains(char::is_alphanumeric);
    if !matches!(&lines[..], [only] if is_word(&only.text)) {
        lines.retain(|line| !is_comment(&line.text));
    }
    Ok(lines)
}

/// Whether a line is a comment or a ruler. Such a line must never become a secret: it is easy to guess.
fn is_comment(line: &str) -> bool {
    // Base64 may begin with two slashes, but has no spaces.
    ["#", "// ", "; ", "-- ", "-----"].iter().any(|start| line.starts_with(start))
        || (line.len() >= 3 && line.chars().all(|c| "-=`".contains(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(bytes: impl AsRef<[u8]>) -> Vec<String> {
        lines(bytes.as_ref()).unwrap().into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn comments_rulers_and_marks_do_not_count() {
        for other in [
            "# a note",
            "  #retired",
            "# für",
            "// a note",
            "; a note",
            "-- a note",
            "=====",
            "-----BEGIN KEY-----",
            "```",
        ] {
            assert_eq!(texts(format!("\u{feff}{other}\r\n\r\n word\u{a0}\r\n{other}")), ["word"], "{other}");
        }
        assert_eq!(texts(b"# f\xfcr\nword"), ["word"]);
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(texts("\u{feff}# a\r\nwörd\r\n".encode_utf16().flat_map(order).collect::<Vec<_>>()), ["wörd"]);
        }
        assert!(texts("# DSTORE cluster secret\n").is_empty() && texts("################").is_empty());
    }

    #[test]
    fn what_only_looks_like_a_comment_counts() {
        for text in ["#x7!kQ", "-----x7", "//8Ab+==", "a#b", "several words", "pässword"] {
            assert_eq!(texts(format!("{text}\n")), [text]);
        }
    }

    #[test]
    fn random_bytes_and_other_encodings_are_no_text() {
        for bytes in
            [&b"#\x07\xc8\nA"[..], b"p\xe4ssword", b"p\0w\0", b"\xff\xfe\x00\xd8\x93\x27", b"\xff\xfe\x81\x42\x93\x27"]
        {
            assert!(lines(bytes).is_err(), "{bytes:?}");
        }
    }
}
