//! Quoting for the commands that tools suggest, so that they work when they are pasted into a shell.

/// Quotes a text as one word of a POSIX shell, unless it needs no quotes.
pub fn quote(text: &str) -> String {
    let is_plain =
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":_./-,".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_stays_one_word() {
        let quoted = ["/etc/dstore/secret", "", "[::1]:7379", "my $HOME's"].map(quote);
        assert_eq!(quoted, ["/etc/dstore/secret", "''", "'[::1]:7379'", r"'my $HOME'\''s'"]);
    }
}
