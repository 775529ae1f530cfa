//! Indents one page of compact JSON. JSON.GET would indent the whole document, which can make it a hundred times as large.

/// Deeper levels are indented like this one.
const LEVELS_MAX: usize = 16;

/// The bytes of a document from `start` on, indented. `compact` begins where the document does, and may end anywhere.
pub(super) fn indent_from(compact: &[u8], start: usize) -> Vec<u8> {
    let mut page = Vec::new();
    let (mut depth, mut previous) = (0_usize, 0);
    let (mut in_string, mut is_escaped) = (false, false);
    for (at, &byte) in compact.iter().enumerate() {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
        } else {
            let (has_opened, closes) = (matches!(previous, b'[' | b'{'), matches!(byte, b']' | b'}'));
            depth = (depth + usize::from(has_opened)).saturating_sub(closes.into());
            if at >= start && (has_opened != closes || previous == b',') {
                page.push(b'\n');
                page.resize(page.len() + 2 * depth.min(LEVELS_MAX), b' ');
            } else if at >= start && previous == b':' {
                page.push(b' ');
            }
            in_string = byte == b'"';
            previous = byte;
        }
        if at >= start {
            page.push(byte);
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_add_up_to_the_indented_document_wherever_they_end() {
        let compact = br#"{"a\",[":[1,{}],"\\":2}"#;
        for at in 0..=compact.len() {
            let pages = [indent_from(&compact[..at], 0), indent_from(compact, at)];
            assert_eq!(pages.concat(), b"{\n  \"a\\\",[\": [\n    1,\n    {}\n  ],\n  \"\\\\\": 2\n}");
        }
    }
}
