//! Splits an expression into tokens. After an error, the unread text is what Redis quotes.

use super::value::{Literal, NUMBER_BYTES_MAX, decimal, skip_spaces, take_quoted, take_while};

pub(super) enum Token {
    Operand(Operand),
    Operator(Operator),
    Open,
    Close,
}

pub(super) enum Operand {
    /// The name behind the dot. Only a dot at the very end has none, and selects nothing.
    Selector(Box<[u8]>),
    Literal(Literal),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    Not,
    Power,
    Times,
    Divide,
    Remainder,
    Plus,
    Minus,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Equal,
    Unequal,
    In,
    And,
    Or,
}

/// A spelling stands before those that it begins with.
const SPELLINGS: [(&str, Operator); 19] = [
    ("**", Operator::Power),
    ("*", Operator::Times),
    ("/", Operator::Divide),
    ("%", Operator::Remainder),
    ("+", Operator::Plus),
    ("-", Operator::Minus),
    ("<=", Operator::AtMost),
    ("<", Operator::Less),
    (">=", Operator::AtLeast),
    (">", Operator::Greater),
    ("==", Operator::Equal),
    ("!=", Operator::Unequal),
    ("!", Operator::Not),
    ("not", Operator::Not),
    ("in", Operator::In),
    ("&&", Operator::And),
    ("and", Operator::And),
    ("||", Operator::Or),
    ("or", Operator::Or),
];

impl Operator {
    /// Whether it is applied before an operator to its right.
    pub(super) fn binds_before(self, next: Operator) -> bool {
        self.precedence() >= next.precedence() && (self, next) != (Operator::Power, Operator::Power)
    }

    fn precedence(self) -> u8 {
        match self {
            Operator::Not => 6,
            Operator::Power => 5,
            Operator::Times | Operator::Divide | Operator::Remainder => 4,
            Operator::Plus | Operator::Minus => 3,
            Operator::Less | Operator::AtMost | Operator::Greater | Operator::AtLeast => 2,
            Operator::Equal | Operator::Unequal | Operator::In => 2,
            Operator::And => 1,
            Operator::Or => 0,
        }
    }
}

/// All tokens, or the text from an error on.
pub(super) fn split(mut rest: &[u8]) -> Result<Vec<Token>, &[u8]> {
    let mut tokens = Vec::new();
    while skip_spaces(&mut rest).is_some() {
        let follows_value = matches!(tokens.last(), Some(Token::Operand(_) | Token::Close));
        tokens.push(token(&mut rest, follows_value).ok_or(rest)?);
    }
    Ok(tokens)
}

fn token(rest: &mut &[u8], follows_value: bool) -> Option<Token> {
    let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let literal = match **rest {
        [b'0'..=b'9' | b'"' | b'\'', ..] => scalar(rest)?,
        [b'-', b'0'..=b'9', ..] if !follows_value => scalar(rest)?,
        [b'[', ..] => tuple(rest)?,
        [b'.', ..] if rest.get(1).copied().is_none_or(is_in_name) => {
            rest.split_off_first();
            return Some(Token::Operand(Operand::Selector(take_while(rest, is_in_name).into())));
        }
        [b'(', ..] => return rest.split_off_first().map(|_| Token::Open),
        [b')', ..] => return rest.split_off_first().map(|_| Token::Close),
        _ => return word(rest),
    };
    Some(Token::Operand(Operand::Literal(literal)))
}

/// An operator, or `null`. No letter, operator or parenthesis may touch the end of `null`.
fn word(rest: &mut &[u8]) -> Option<Token> {
    if let Some((spelling, operator)) = SPELLINGS.iter().find(|(spelling, _)| rest.starts_with(spelling.as_bytes())) {
        *rest = &rest[spelling.len()..];
        return Some(Token::Operator(*operator));
    }
    let word = take_while(rest, |byte| byte.is_ascii_alphabetic() || b"+-*/%!()<>=|&".contains(&byte));
    (word == b"null").then_some(Token::Operand(Operand::Literal(Literal::Null)))
}

/// A string, whose backslashes stay in it; or a number, whose exponent has no sign.
fn scalar(rest: &mut &[u8]) -> Option<Literal> {
    match rest.first()? {
        b'"' | b'\'' => take_quoted(rest).map(|text| Literal::Text(text.into())),
        b'-' | b'0'..=b'9' => {
            let others = rest[1..].iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E'));
            let len = 1 + others.take(NUMBER_BYTES_MAX - 1).count();
            decimal(rest.split_off(..len)?).map(Literal::Number)
        }
        _ => None,
    }
}

fn tuple(rest: &mut &[u8]) -> Option<Literal> {
    let mut items = Vec::new();
    rest.split_off_first();
    while skip_spaces(rest)? != b']' {
        items.push(scalar(rest)?);
        match skip_spaces(rest)? {
            b',' => *rest = &rest[1..],
            b']' => {}
            _ => return None,
        }
    }
    rest.split_off_first();
    Some(Literal::Tuple(items.into()))
}
