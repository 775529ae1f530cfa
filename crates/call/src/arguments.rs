//! [`ArgumentReader`]: the cursor with which commands parse their options.
//!
//! The reader has no error messages and parses no numbers, because Redis and its modules differ in both. `dstore-kv` and `dstore-search`
//! each add their own. A method that returns `None` or `false` consumes nothing.

use bytes::Bytes;

/// A cursor over the unread arguments of a command.
#[derive(Clone, Debug)]
pub struct ArgumentReader<'a> {
    rest: &'a [Bytes],
}

impl<'a> Iterator for ArgumentReader<'a> {
    type Item = &'a Bytes;

    #[inline]
    fn next(&mut self) -> Option<&'a Bytes> {
        self.rest.split_off_first()
    }
}

impl<'a> ArgumentReader<'a> {
    /// Starts at the first of `args`.
    #[inline]
    pub fn new(args: &'a [Bytes]) -> ArgumentReader<'a> {
        ArgumentReader { rest: args }
    }

    /// Returns the next argument without consuming it.
    #[inline]
    pub fn peek(&self) -> Option<&'a Bytes> {
        self.rest.first()
    }

    /// Returns all unread arguments without consuming them.
    #[inline]
    pub fn rest(&self) -> &'a [Bytes] {
        self.rest
    }

    /// Whether an unread argument is left.
    #[inline]
    pub fn has_more(&self) -> bool {
        !self.rest.is_empty()
    }

    /// Consumes the next `count` arguments, if that many are left.
    #[inline]
    pub fn next_n(&mut self, count: usize) -> Option<&'a [Bytes]> {
        self.rest.split_off(..count)
    }

    /// Consumes the next argument if it equals `keyword`, ignoring case.
    #[inline]
    pub fn accept(&mut self, keyword: &str) -> bool {
        self.accept_with::<0>(keyword).is_some()
    }

    /// Consumes `keyword`, ignoring case, and returns the `N` values after it. `None` if another word is next, or a value is missing.
    #[inline]
    pub fn accept_with<const N: usize>(&mut self, keyword: &str) -> Option<&'a [Bytes; N]> {
        let (_, after) = self.rest.split_first().filter(|(word, _)| word.eq_ignore_ascii_case(keyword.as_bytes()))?;
        let (values, rest) = after.split_first_chunk()?;
        self.rest = rest;
        Some(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_successful_read_consumes_arguments() {
        let words = ["limit", "1", "Rev"].map(Bytes::from);
        let mut args = ArgumentReader::new(&words);
        assert!(!args.accept("REV"));
        assert_eq!(args.accept_with::<3>("LIMIT"), None);
        assert_eq!(args.next_n(4), None);
        assert_eq!(args.accept_with("LIMIT"), Some(&[Bytes::from("1")]));
        assert!(args.accept("REV"));
        assert!(!args.has_more());
    }
}
