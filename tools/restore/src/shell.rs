//! Quoting for the commands that the tools print, and users paste into a shell.

use dstore_config::terminal::printable;

/// Quotes arbitrary bytes as one shell word, using only printable characters.
pub(crate) fn shell_quote(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":_./-,".contains(byte);
    match str::from_utf8(bytes).ok().filter(|text| printable(text) == *text) {
        Some(text) if !text.is_empty() && bytes.iter().all(is_plain) => text.to_owned(),
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => {
            // Quotes are escaped in octal too, so the word is harmless even in a shell without `$'...'` quoting.
            let escape =
                |byte: &u8| if is_plain(byte) { char::from(*byte).to_string() } else { format!("\\{byte:03o}") };
            format!("$'{}'", String::from_iter(bytes.iter().map(escape)))
        }
    }
}
