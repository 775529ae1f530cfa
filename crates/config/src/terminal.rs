//! Text for a terminal: results on standard output, errors on standard error, and escaping of untrusted text.

use std::borrow::Cow;
use std::io::Write;

/// Prints `text`, which must include its line breaks. Ignores errors: the reader may be gone.
pub fn say(text: &str) {
    let lines: String = text
        .split_inclusive('\n')
        .flat_map(|line| match line.strip_suffix('\n') {
            Some(line) => [printable(line), Cow::Borrowed("\n")],
            None => [printable(line), Cow::Borrowed("")],
        })
        .collect();
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(lines.as_bytes()).and_then(|()| out.flush());
}

/// Prints an error on standard error, after the program's name.
#[allow(clippy::print_stderr)]
pub fn complain(line: &str) {
    eprintln!("dstore: {line}");
}

/// Escapes everything in a text that could affect a terminal or a line-based file: line breaks, control characters, and
/// characters that change the writing direction.
pub fn printable(text: &str) -> Cow<'_, str> {
    let acts = |c: char| {
        c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    if !text.contains(acts) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if acts(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    Cow::Owned(escaped)
}

/// Formats rows with aligned columns.
pub fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        let line = cells.collect::<Vec<_>>().join("  ");
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_from_outside_stays_in_its_line_and_does_nothing_to_a_terminal() {
        let forged = "refused\nERROR stopping\r\u{1b}[2J\u{9b}1m \u{202e}txt \u{2028}";
        assert_eq!(printable(forged), r"refused\nERROR stopping\r\u{1b}[2J\u{9b}1m \u{202e}txt \u{2028}");
        assert!(matches!(printable("plain, ünd ✓"), Cow::Borrowed("plain, ünd ✓")));
    }
}
