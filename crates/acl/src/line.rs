//! The words of a line of an ACL file, as people have it.

use bytes::Bytes;
use dstore_resp::{Categories, CommandSpec};

/// The categories of the modules that come with Redis 8, and the prefixes of their commands.
const MODULES: [(&str, &str); 8] = [
    ("@json", "json."),
    ("@search", "ft."),
    ("@timeseries", "ts."),
    ("@bloom", "bf."),
    ("@cuckoo", "cf."),
    ("@cms", "cms."),
    ("@topk", "topk."),
    ("@tdigest", "tdigest."),
];

/// The words before a comment, without rules about those parts of modules that DSTORE lacks.
pub(crate) fn words(line: &[u8]) -> Vec<Bytes> {
    let line = line.trim_ascii();
    let words = as_listed(line).unwrap_or(line).split(|byte| *byte == b' ').flat_map(split_at_other_spaces);
    let words = words.filter(|word| !word.is_empty()).enumerate();
    // The second word is the name, which may be anything.
    let words = words.take_while(|(at, word)| *at == 1 || *word != b"#");
    let words = words.map(|(at, word)| if at > 1 { without_module(word) } else { word.to_vec() });
    words.filter(|word| !word.is_empty()).map(Bytes::from).collect()
}

/// The text in `1) "text"`, as redis-cli prints ACL LIST on a terminal. None if it has escapes.
fn as_listed(line: &[u8]) -> Option<&[u8]> {
    let digits = line.iter().take_while(|byte| byte.is_ascii_digit()).count();
    line[digits..].strip_prefix(b") \"")?.strip_suffix(b"\"").filter(|text| !text.contains(&b'\\'))
}

/// Splits at tabs and no-break spaces, except where Redis takes them as part of a password or a pattern.
fn split_at_other_spaces(word: &[u8]) -> Vec<&[u8]> {
    match str::from_utf8(word) {
        Ok(text) if text.trim_start_matches('(').starts_with(['~', '%', '&']) => {
            text.split('\t').map(str::as_bytes).collect()
        }
        Ok(text) if !text.starts_with(['>', '<']) => text.split(['\t', '\u{a0}']).map(str::as_bytes).collect(),
        _ => vec![word],
    }
}

/// Of such a rule, only the parentheses of a selector stay.
fn without_module(word: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(word).to_ascii_lowercase();
    let name = text.trim_matches(['(', ')']).strip_prefix(['+', '-']).unwrap_or_default();
    let is_module = MODULES.iter().any(|(category, prefix)| name == *category || name.starts_with(prefix));
    let first_command = match name.strip_prefix('@') {
        Some(category) => Categories::named(category.as_bytes())
            .filter(|_| is_module)
            .and_then(|category| CommandSpec::all().iter().find(|spec| spec.own_categories.has(category))),
        None => name.split('|').next().and_then(|command| CommandSpec::lookup_full(command.as_bytes())),
    };
    let is_known = first_command.is_some();
    word.iter().copied().filter(|byte| !is_module || is_known || b"()".contains(byte)).collect()
}
