//! Reads the name of a key back from the form in which the tools print it.

/// Reverses [`quote_truncated`](dstore_transfer::command::quote_truncated); the quotes are optional. `None` if `text` has a backslash
/// that begins no escape.
pub(super) fn unquote(text: &[u8]) -> Option<Vec<u8>> {
    let text = text.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(text);
    let (mut bytes, mut name) = (text.iter().copied(), Vec::new());
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            name.push(byte);
            continue;
        }
        name.push(match bytes.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'x' => {
                let mut digit = || char::from(bytes.next()?).to_digit(16);
                (digit()? * 16 + digit()?) as u8
            }
            literal @ (b'\\' | b'"' | b'\'') => literal,
            _ => return None,
        });
    }
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dstore_transfer::command::quote_truncated;

    #[test]
    fn every_printed_name_is_read_back() {
        let name = Vec::from_iter(0..=u8::MAX);
        for text in [quote_truncated(&name, usize::MAX), name.escape_ascii().to_string()] {
            assert_eq!(unquote(text.as_bytes()), Some(name.clone()));
        }
        assert_eq!([&br"App\Models"[..], br"\x4", br"end\"].map(unquote), [None, None, None]);
    }
}
