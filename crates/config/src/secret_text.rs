//! Which lines of a file with secrets or a password count. Comments, rulers, blank lines and a byte order mark do not.

/// Removes the byte order mark of UTF-8.
pub(crate) fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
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

/// The lines that count. None if the file is no text, but random bytes.
pub fn lines(bytes: &[u8]) -> Option<Vec<Line>> {
    let text = from_utf16(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned());
    let trimmed = text.split('\n').map(|line| line.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}'));
    let mut lines: Vec<(&str, usize)> = trimmed.zip(1..).filter(|(line, _)| !line.is_empty()).collect();
    // A comment may be in another encoding than UTF-8.
    let is_binary = |line: &str| {
        line.contains(|c: char| c.is_control() && !c.is_whitespace())
            || (line.contains(char::REPLACEMENT_CHARACTER) && !line.starts_with("# "))
    };
    if lines.iter().any(|(line, _)| is_binary(line)) {
        return None;
    }
    // A generated password may begin with any sign.
    let is_one_word =
        matches!(lines[..], [(line, _)] if !line.contains(char::is_whitespace) && line.contains(char::is_alphanumeric));
    lines.retain(|(line, _)| is_one_word || !is_comment(line));
    Some(lines.into_iter().map(|(line, number)| Line { number, text: line.to_owned() }).collect())
}

fn is_comment(line: &str) -> bool {
    // Base64 may begin with two slashes, but has no spaces.
    ["#", "// ", "; ", "-- ", "-----"].iter().any(|start| line.starts_with(start))
        || (line.len() >= 3 && line.chars().all(|c| "-=`".contains(c)))
}

/// Decodes what Windows PowerShell writes. Random bytes may begin with the same mark, but are not mostly ASCII.
pub(crate) fn from_utf16(bytes: &[u8]) -> Option<String> {
    // A lone zero is what is left of a line feed that was trimmed.
    let (units, [] | [0]) = bytes.as_chunks::<2>() else { return None };
    let unit = match units.first()? {
        [0xFF, 0xFE] => u16::from_le_bytes,
        [0xFE, 0xFF] => u16::from_be_bytes,
        _ => return None,
    };
    let text = String::from_utf16(&units.iter().copied().map(unit).collect::<Vec<_>>()).ok()?;
    (2 * text.chars().filter(char::is_ascii).count() > units.len()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(bytes: impl AsRef<[u8]>) -> Vec<String> {
        lines(bytes.as_ref()).unwrap().into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn comments_rulers_and_marks_do_not_count() {
        for other in ["# a note", "  #retired", "# für", "// a note", "; a note", "=====", "-----BEGIN KEY-----", "```"]
        {
            assert_eq!(texts(format!("\u{feff}{other}\r\n\r\n word\u{a0}\r\n{other}")), ["word"], "{other}");
        }
        assert_eq!(texts(b"# f\xfcr\nword"), ["word"]);
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(texts("\u{feff}# a\r\nword\r\n".encode_utf16().flat_map(order).collect::<Vec<_>>()), ["word"]);
        }
        assert!(texts("# DSTORE cluster secret\n").is_empty() && texts("################").is_empty());
    }

    #[test]
    fn what_only_looks_like_a_comment_counts() {
        for text in ["#x7!kQ", "//8Ab+==", "a#b", "several words", "pässword"] {
            assert_eq!(texts(format!("{text}\n")), [text]);
        }
        assert!(lines(b"#\x07\xc8\nA").is_none() && lines(b"\xff\xfe\x81\x42\x93\x27").is_none());
    }
}
