//! The names of keys, as the page shows them.

use super::text::Text;

/// Stands for the name of a key that the user has no right to read.
pub(super) const HIDDEN: &str = "(hidden from you)";

/// The name of a key, with the escapes that the search for keys understands.
pub(super) fn text(name: &[u8]) -> String {
    Text::of(name).into()
}
