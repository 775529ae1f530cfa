//! The names of keys, as the page shows them.

/// Stands for the name of a key that the user has no right to read.
pub(super) const HIDDEN: &str = "(hidden from you)";

/// The name of a key for people: printable, with escapes for other bytes.
pub(super) fn text(name: &[u8]) -> String {
    match std::str::from_utf8(name) {
        Ok(text) => crate::console::printable(text).into_owned(),
        Err(_) => name.escape_ascii().to_string(),
    }
}
