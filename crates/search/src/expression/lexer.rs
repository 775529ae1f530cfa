//! Splits an expression into tokens.

use super::Operator;
use crate::error::{Error, excerpt};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Token<'a> {
    Number(f64),
    /// The text between the quotes, still with its backslashes.
    Quoted(&'a [u8]),
    Property(&'a [u8]),
    Symbol(&'a [u8]),
    Operator(Operator),
    /// Any other byte, such as a parenthesis or a comma.
    Punct(u8),
    End,
}

/// The operator tokens. An operator such as `<=` is listed before its prefix `<`, so that the lexer finds the longest match first.
const OPERATORS: [(&[u8], Operator); 14] = [
    (b"&&", Operator::And),
    (b"||", Operator::Or),
    (b"==", Operator::Equal),
    (b"!=", Operator::NotEqual),
    (b"<=", Operator::LessOrEqual),
    (b">=", Operator::GreaterOrEqual),
    (b"<", Operator::Less),
    (b">", Operator::Greater),
    (b"+", Operator::Add),
    (b"-", Operator::Subtract),
    (b"*", Operator::Multiply),
    (b"/", Operator::Divide),
    (b"%", Operator::Remainder),
    (b"^", Operator::Power),
];

pub(super) struct Lexer<'a> {
    text: &'a [u8],
    /// The next token for the parser.
    pub(super) token: Token<'a>,
    /// `start..end` is the byte range of `token` in the input. At the end of the input, it remains the range of the last token.
    start: usize,
    end: usize,
    /// The last name or literal that the lexer has read. Syntax errors quote it to show where they occurred.
    near: &'a [u8],
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a [u8]) -> Lexer<'a> {
        let mut lexer = Lexer { text, token: Token::End, start: 0, end: 0, near: b"" };
        lexer.advance();
        lexer
    }

    pub(super) fn advance(&mut self) {
        let rest = self.text[self.end..].trim_ascii_start();
        let Some(&first) = rest.first() else {
            self.token = Token::End;
            return;
        };
        let (token, len) = scan_token(rest).unwrap_or((Token::Punct(first), 1));
        self.token = token;
        self.start = self.text.len() - rest.len();
        self.end = self.start + len;
        match token {
            Token::Number(_) | Token::Quoted(_) | Token::Symbol(_) => self.near = &rest[..len],
            Token::Property(name) => self.near = name,
            Token::Operator(_) | Token::Punct(_) | Token::End => {}
        }
    }

    /// Consumes the next token if it equals `token`. Returns whether it did.
    pub(super) fn accept(&mut self, token: Token<'_>) -> bool {
        let found = self.token == token;
        if found {
            self.advance();
        }
        found
    }

    pub(super) fn require(&mut self, token: Token<'_>) -> Result<(), Error> {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub(super) fn syntax_error(&self) -> Error {
        Error::Refused(format!("Syntax error at offset {} near '{}'", self.start, excerpt(self.near)))
    }
}

/// The token at the start of a text, and its length.
fn scan_token(text: &[u8]) -> Option<(Token<'_>, usize)> {
    let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii();
    match text {
        [b'0'..=b'9' | b'.', ..] => {
            let len = number_len(text);
            Some((Token::Number(str::from_utf8(&text[..len]).ok()?.parse().ok()?), len))
        }
        [quote @ (b'"' | b'\''), rest @ ..] => {
            let inside = take_while_with_escapes(rest, |byte| byte != *quote);
            (inside.len() < rest.len()).then_some((Token::Quoted(inside), inside.len() + 2))
        }
        [b'@', rest @ ..] => {
            let name = take_while_with_escapes(rest, is_in_name);
            (!name.is_empty()).then_some((Token::Property(name), name.len() + 1))
        }
        [b'a'..=b'z' | b'A'..=b'Z', ..] => {
            let name = take_while_with_escapes(text, is_in_name);
            Some((Token::Symbol(name), name.len()))
        }
        _ => {
            let (sign, operator) = OPERATORS.iter().find(|(sign, _)| text.starts_with(sign))?;
            Some((Token::Operator(*operator), sign.len()))
        }
    }
}

fn number_len(text: &[u8]) -> usize {
    let after_digits = |start: usize| start + text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut len = after_digits(0);
    if text.get(len) == Some(&b'.') {
        len = after_digits(len + 1);
    }
    match text[len..] {
        [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => after_digits(len + 2),
        _ => len,
    }
}

fn starts_with_escape(text: &[u8]) -> bool {
    matches!(text, [b'\\', next, ..] if next.is_ascii_punctuation() || next.is_ascii_whitespace())
}

/// Returns the longest prefix of `text` in which every byte passes `is_allowed` or belongs to a backslash escape.
fn take_while_with_escapes(text: &[u8], is_allowed: impl Fn(u8) -> bool) -> &[u8] {
    let mut len = 0;
    loop {
        match &text[len..] {
            rest if starts_with_escape(rest) => len += 2,
            [byte, ..] if is_allowed(*byte) => len += 1,
            _ => return &text[..len],
        }
    }
}

/// Removes each backslash before punctuation or a space.
pub(super) fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let at = usize::from(starts_with_escape(text));
        plain.push(text[at]);
        text = &text[at + 1..];
    }
    plain
}
