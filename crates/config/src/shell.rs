//! Quoting for the commands that the tools print, and users paste into a shell.

use crate::terminal::printable;

/// Quotes arbitrary bytes as one shell word, using only printable characters.
pub fn quote(word: impl AsRef<[u8]>) -> String {
    let bytes = word.as_ref();
    match str::from_utf8(bytes).ok().filter(|text| printable(text) == *text) {
        Some(text) => shlex::try_quote(text).expect("a zero byte is not printable").into_owned(),
        None => escape_in_octal(bytes),
    }
}

/// Writes bytes as `$'...'`, since POSIX quoting would send control characters to the terminal. Quotes are escaped too, so the word is
/// harmless even in a shell that lacks this form.
fn escape_in_octal(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":_./-,".contains(byte);
    let escape = |byte: &u8| if is_plain(byte) { char::from(*byte).to_string() } else { format!("\\{byte:03o}") };
    format!("$'{}'", String::from_iter(bytes.iter().map(escape)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_stays_one_word() {
        let quoted = ["/etc/dstore/secret", "", "[::1]:7379", "my $HOME's"].map(quote);
        assert_eq!(quoted, ["/etc/dstore/secret", "''", "'[::1]:7379'", r#"'my $HOME'"'s""#]);
        assert_eq!(quote("a\0"), r"$'a\000'");
        assert_eq!(quote(b"a\n'\xff"), r"$'a\012\047\377'");
    }
}
