//! Quoting for the commands that the tools print, and users paste into a shell.

use crate::terminal::printable;

/// Quotes arbitrary bytes as one shell word, using only printable characters.
pub fn quote(word: impl AsRef<[u8]>) -> String {
    let bytes = word.as_ref();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_stays_one_word() {
        let quoted = ["/etc/dstore/secret", "", "[::1]:7379", "my $HOME's"].map(quote);
        assert_eq!(quoted, ["/etc/dstore/secret", "''", "'[::1]:7379'", r"'my $HOME'\''s'"]);
        assert_eq!(quote(b"a\n'\xff"), r"$'a\012\047\377'");
    }
}
