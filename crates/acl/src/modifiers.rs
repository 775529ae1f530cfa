//! Modifiers of a user, such as `+get`: their errors, and how a selector that is spread over several arguments is put together.

use bytes::Bytes;

/// Why a modifier is refused. The texts are Redis's, where it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// It makes no sense.
    #[error("Syntax error")]
    Syntax,
    /// There is no such command or category.
    #[error("Unknown command or category name in ACL")]
    Unknown,
    /// All keys are allowed already.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to \
         start with an empty list of patterns"
    )]
    AllKeys,
    /// All channels are allowed already.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' \
         to start with an empty list of channels"
    )]
    AllChannels,
    /// The password to remove is not there.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// A password hash is malformed.
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    Hash,
    /// `+container|subcommand|argument`
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgument,
    /// A number in `db=0,1` is negative or too large.
    #[error("The provided database ID is out of range")]
    Database,
}

/// Puts together selectors that are spread over several arguments: `(+get`, `~x)` becomes `(+get ~x)`.
///
/// # Errors
/// The argument with the parenthesis that is never closed.
pub fn merge_selectors(args: &[Bytes]) -> Result<Vec<Bytes>, &Bytes> {
    let mut merged = Vec::with_capacity(args.len());
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if !arg.starts_with(b"(") || arg.ends_with(b")") {
            merged.push(arg.clone());
            continue;
        }
        let mut whole = arg.to_vec();
        loop {
            let Some(next) = args.next() else { return Err(arg) };
            whole.push(b' ');
            whole.extend_from_slice(next);
            if next.ends_with(b")") {
                break;
            }
        }
        merged.push(whole.into());
    }
    Ok(merged)
}

/// Whether a user may have this name.
pub fn is_name(name: &[u8]) -> bool {
    !has_space(name)
}

/// Whether a name contains what Redis takes for space, or a NUL. Names of users and patterns must not.
pub(crate) fn has_space(name: &[u8]) -> bool {
    name.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0B))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_in_several_arguments_is_put_together() {
        let words =
            |text: &str| text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect::<Vec<_>>();
        let merged = merge_selectors(&words("on (+get ~x) ( ~y ) ()")).unwrap();
        assert_eq!(merged, ["on", "(+get ~x)", "( ~y )", "()"]);
        assert_eq!(merge_selectors(&words("on ( +get")).unwrap_err(), "(");
        assert_eq!(merge_selectors(&words(")")).unwrap(), [")"]);
    }
}
