//! Splits a query into tokens. As in Redis, punctuation that is not query syntax acts as whitespace.

use crate::error::{Error, excerpt};
use crate::tokenizer::PatternKind;

/// A literal or a parameter reference. Its escapes are not yet removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Atom<'a> {
    Word(&'a [u8]),
    Number(&'a [u8]),
    /// A reference to a value of PARAMS: `$name`.
    Parameter(&'a [u8]),
    /// The text of a quoted string. The lexer produces this only for queries with DIALECT 2 or higher.
    Quoted(&'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    Atom(Atom<'a>),
    /// A prefix, suffix or infix pattern (`a*`, `*a`, `*a*`), or a wildcard pattern (`w'...'`).
    Pattern(PatternKind, Atom<'a>),
    /// A field name: `@name`.
    Field(&'a [u8]),
    /// A comparison operator after a field name, as in `@price>=5`: one of `==`, `!=`, `<`, `<=`, `>` and `>=`.
    Comparison(&'static str),
    /// The `=>` that introduces attributes or a KNN clause.
    Arrow,
    Punct(u8),
    End,
}

#[derive(Clone)]
pub(super) struct Lexer<'a> {
    text: &'a [u8],
    is_dialect_1: bool,
    /// The token that the parser will consume next.
    pub(super) token: Token<'a>,
    start: usize,
    end: usize,
    /// The most recent word, which syntax errors quote.
    near: &'a [u8],
    /// Whether the lexer is inside square brackets, where `.5` is a number.
    in_range: bool,
    /// Whether the lexer has met a `"` or a `'`, respectively, that has no closing quote. Later quotes of that kind cannot be closed
    /// either, so the lexer does not scan for their ends, which would take quadratic time.
    unclosed: [bool; 2],
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a [u8], dialect: u8) -> Lexer<'a> {
        let mut lexer = Lexer {
            text,
            is_dialect_1: dialect == 1,
            token: Token::End,
            start: 0,
            end: 0,
            near: b"",
            in_range: false,
            unclosed: [false; 2],
        };
        lexer.advance();
        lexer
    }

    pub(super) fn advance(&mut self) {
        let found = (self.end..self.text.len()).find_map(|start| Some((start, self.scan_token(&self.text[start..])?)));
        let Some((start, (token, length))) = found else {
            (self.token, self.end) = (Token::End, self.text.len());
            return;
        };
        self.token = token;
        self.start = start;
        self.end = start + length;
        match token {
            Token::Atom(atom) | Token::Pattern(_, atom) => {
                let (Atom::Word(text) | Atom::Number(text) | Atom::Parameter(text) | Atom::Quoted(text)) = atom;
                self.near = text;
            }
            Token::Field(name) => self.near = name,
            Token::Punct(sign @ (b'[' | b']')) => self.in_range = sign == b'[',
            Token::Comparison(_) | Token::Arrow | Token::Punct(_) | Token::End => {}
        }
    }

    /// The token after the next one.
    pub(super) fn peek_second(&self) -> Token<'a> {
        let mut ahead = self.clone();
        ahead.advance();
        ahead.token
    }

    pub(super) fn accept_punctuation(&mut self, sign: u8) -> bool {
        let is_next = self.token == Token::Punct(sign);
        if is_next {
            self.advance();
        }
        is_next
    }

    pub(super) fn expect_punctuation(&mut self, sign: u8) -> Result<(), Error> {
        if self.accept_punctuation(sign) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub(super) fn is_at_keyword(&self, keyword: &str) -> bool {
        matches!(self.token, Token::Atom(Atom::Word(word)) if word.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    pub(super) fn syntax_error(&self) -> Error {
        self.location().error("Syntax error")
    }

    pub(super) fn location(&self) -> TokenLocation<'a> {
        TokenLocation { offset: self.start, word: self.near }
    }

    /// The token at the start of `rest`, with its length.
    fn scan_token(&mut self, rest: &'a [u8]) -> Option<(Token<'a>, usize)> {
        if matches!(self.token, Token::Field(_))
            && !self.is_dialect_1
            && let Some(sign) =
                ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|sign| rest.starts_with(sign.as_bytes()))
        {
            return Some((Token::Comparison(sign), sign.len()));
        }
        if rest.starts_with(b"w'")
            && let Some(inner) = self.scan_quoted(&rest[1..])
        {
            let atom = inner.strip_prefix(b"$").map_or(Atom::Quoted(inner), Atom::Parameter);
            return Some((Token::Pattern(PatternKind::Wildcard, atom), inner.len() + 3));
        }
        let stars = usize::from(rest[0] == b'*');
        if let Some((atom, length)) = self.scan_atom(&rest[stars..]) {
            return Some(match (stars, rest.get(stars + length)) {
                (0, Some(b'*')) => (Token::Pattern(PatternKind::Prefix, atom), length + 1),
                (0, _) => (Token::Atom(atom), length),
                (_, Some(b'*')) => (Token::Pattern(PatternKind::Infix, atom), length + 2),
                _ => (Token::Pattern(PatternKind::Suffix, atom), length + 1),
            });
        }
        match rest {
            [b'=', b'>', ..] => Some((Token::Arrow, 2)),
            [b'@', after @ ..] => leading_word(after).map(|name| (Token::Field(name), name.len() + 1)),
            [sign, ..] if b"()[]{}|-~*%:;\"".contains(sign) => Some((Token::Punct(*sign), 1)),
            _ => None,
        }
    }

    fn scan_atom(&mut self, rest: &'a [u8]) -> Option<(Atom<'a>, usize)> {
        match rest.first()? {
            b'$' => leading_word(&rest[1..]).map(|name| (Atom::Parameter(name), name.len() + 1)),
            b'"' | b'\'' => self.scan_quoted(rest).map(|inner| (Atom::Quoted(inner), inner.len() + 2)),
            _ => match (leading_word(rest), self.number_len(rest)) {
                (Some(word), length) if word.len() > length => Some((Atom::Word(word), word.len())),
                (_, length) => (length > 0).then(|| (Atom::Number(&rest[..length]), length)),
            },
        }
    }

    /// The text between the quote at the start of `rest` and its closing quote.
    fn scan_quoted(&mut self, rest: &'a [u8]) -> Option<&'a [u8]> {
        let unclosed = &mut self.unclosed[usize::from(rest[0] == b'\'')];
        if self.is_dialect_1 || *unclosed {
            return None;
        }
        let mut end = 1;
        while let Some(&byte) = rest.get(end) {
            if byte == rest[0] {
                return Some(&rest[1..end]);
            }
            end += if byte == b'\\' { 2 } else { 1 };
        }
        *unclosed = true;
        None
    }

    /// The length of the number at the start of `rest`, or 0.
    fn number_len(&self, rest: &[u8]) -> usize {
        let is = |at: usize, choices: &[u8]| rest.get(at).is_some_and(|byte| choices.contains(byte));
        let digits = |at: usize| rest.iter().skip(at).take_while(|byte| byte.is_ascii_digit()).count();
        let sign = usize::from(is(0, if self.is_dialect_1 { b"-" } else { b"-+" }));
        if is(sign, b"iI") && leading_word(&rest[sign..]).is_some_and(|word| word.eq_ignore_ascii_case(b"inf")) {
            return sign + 3;
        }
        let mut end = sign + digits(sign);
        let is_number_due = self.in_range || matches!(self.token, Token::Comparison(_) | Token::Punct(b':'));
        if (end > sign || is_number_due) && is(end, b".") && digits(end + 1) > 0 {
            end += 1 + digits(end + 1);
        }
        if end == sign {
            return 0;
        }
        let exponent = end + 1 + usize::from(is(end + 1, b"-+"));
        if is(end, b"eE") && digits(exponent) > 0 { exponent + digits(exponent) } else { end }
    }
}

/// A location for error messages: a token's offset, and the last word read.
#[derive(Clone, Copy)]
pub(super) struct TokenLocation<'a> {
    offset: usize,
    pub(super) word: &'a [u8],
}

impl TokenLocation<'_> {
    pub(super) fn error(self, what: &str) -> Error {
        Error::Refused(format!("{what} at offset {} near {}", self.offset, excerpt(self.word)))
    }
}

fn can_be_escaped(byte: u8) -> bool {
    byte.is_ascii_punctuation() || byte.is_ascii_whitespace()
}

/// The word at the start of a text.
fn leading_word(text: &[u8]) -> Option<&[u8]> {
    let mut end = 0;
    loop {
        end += match text[end..] {
            [b'\\', next, ..] if can_be_escaped(next) => 2,
            [byte, ..] if byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii() => 1,
            _ => return (end > 0).then(|| &text[..end]),
        };
    }
}

pub(super) fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let escapes = usize::from(matches!(text, [b'\\', next, ..] if can_be_escaped(*next)));
        plain.push(text[escapes]);
        text = &text[escapes + 1..];
    }
    plain
}
