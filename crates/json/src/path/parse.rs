//! The parser of paths. Spaces may stand between any two tokens.
//!
//! ```text
//! path     = "$" segment*
//! segment  = ("." | "..") (name | "*" | bracket) | bracket
//! bracket  = "[" ("*" | string,+ | integer,+ | integer? ":" integer? (":" integer?)? | "?" any) "]"
//! any      = all ("||" all)*
//! all      = test ("&&" test)*
//! test     = "(" any ")" | operand (operator operand)?
//! operand  = ("@" | "$") name? segment* | string | number | "true" | "false" | "null"
//! ```

use super::syntax::{Filter, Operand, Operator, Segment};
use crate::error::Error;
use crate::number::Number;
use crate::value::Value;

/// Most filters and parentheses inside each other. Parsing and evaluating them recurses.
pub const FILTER_DEPTH_MAX: usize = 32;

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    ("<", Operator::Less),
    (">=", Operator::GreaterOrEqual),
    (">", Operator::Greater),
    ("=~", Operator::Matches),
];

/// Parses a text that begins with `$`.
pub(super) fn segments(text: &str) -> Result<Vec<Segment>, Error> {
    let mut parser = Parser { text, rest: &text[1..], depth: 0 };
    let segments = parser.segments()?;
    if parser.rest.is_empty() { Ok(segments) } else { Err(parser.expected("EOI, '..'")) }
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn expected(&self, tokens: &str) -> Error {
        let at = self.text.len() - self.rest.len();
        let arrow = if self.rest.is_empty() { "<<<<----" } else { "---->>>> " };
        let quoted = format!("{} {arrow}{}", &self.text[..at], self.rest);
        Error::Invalid(format!(
            "Error occurred on position {at}, \"{quoted}\", expected one of the following: {tokens}."
        ))
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start_matches(' ');
    }

    fn take(&mut self, len: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    fn accept(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.rest.starts_with(token) && !self.take(token.len()).is_empty()
    }

    fn segments(&mut self) -> Result<Vec<Segment>, Error> {
        let mut segments = Vec::from_iter(self.name());
        loop {
            let descends = self.accept("..");
            let has_dot = descends || self.accept(".");
            segments.extend(descends.then_some(Segment::Descendants));
            if self.accept("[") {
                segments.push(self.bracket()?);
                if !self.accept("]") {
                    return Err(self.expected("']'"));
                }
            } else if has_dot {
                segments.push(self.name().ok_or_else(|| self.expected("<string>, '*'"))?);
            } else {
                return Ok(segments);
            }
        }
    }

    /// A name without quotes, or `*`.
    fn name(&mut self) -> Option<Segment> {
        if self.accept("*") {
            return Some(Segment::Children);
        }
        let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"#$%+-/:^_`~".contains(byte);
        let len = self.rest.bytes().take_while(is_letter).count();
        (len > 0).then(|| Segment::Name(self.take(len).to_owned()))
    }

    fn bracket(&mut self) -> Result<Segment, Error> {
        if self.accept("*") {
            return Ok(Segment::Children);
        }
        if self.accept("?") {
            return Ok(Segment::Filter(Box::new(self.any()?)));
        }
        if let Some(first) = self.string() {
            let mut names = self.list(first, Parser::string, "<string>")?;
            return Ok(if names.len() == 1 { Segment::Name(names.remove(0)) } else { Segment::Names(names) });
        }
        let first = self.integer();
        if self.accept(":") {
            return self.slice(first.unwrap_or(0));
        }
        let tokens = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";
        let first = first.ok_or_else(|| self.expected(tokens))?;
        let indexes = self.list(first, Parser::integer, "'<number>'")?;
        Ok(if indexes.len() == 1 { Segment::Index(first) } else { Segment::Indexes(indexes) })
    }

    fn list<T>(&mut self, first: T, next: fn(&mut Self) -> Option<T>, token: &str) -> Result<Vec<T>, Error> {
        let mut list = vec![first];
        while self.accept(",") {
            list.push(next(self).ok_or_else(|| self.expected(token))?);
        }
        Ok(list)
    }

    fn slice(&mut self, start: i64) -> Result<Segment, Error> {
        let end = self.integer().unwrap_or(i64::MAX);
        let mut step = 1;
        if self.accept(":") {
            self.skip_spaces();
            if self.rest.starts_with(['-', '0']) {
                return Err(self.expected("pos_number"));
            }
            step = self.integer().map_or(1, |step| step as usize);
        }
        Ok(Segment::Slice { start, end, step })
    }

    /// A string in either kind of quotes. Only that quote and the backslash have escapes.
    fn string(&mut self) -> Option<String> {
        self.skip_spaces();
        let mut letters = self.rest.chars();
        let quote = letters.next().filter(|letter| matches!(letter, '"' | '\''))?;
        let mut string = String::new();
        loop {
            match letters.next()? {
                '\\' => string.push(letters.next().filter(|letter| [quote, '\\'].contains(letter))?),
                letter if letter == quote => break,
                letter => string.push(letter),
            }
        }
        self.rest = letters.as_str();
        Some(string)
    }

    /// The length of the integer that comes next.
    fn integer_len(&mut self) -> Option<usize> {
        self.skip_spaces();
        let sign = usize::from(self.rest.starts_with('-'));
        let digits = if self.rest[sign..].starts_with('0') { 1 } else { count_digits(&self.rest[sign..]) };
        (digits > 0).then_some(sign + digits)
    }

    /// An integer; beyond 64 bits, the nearest one.
    fn integer(&mut self) -> Option<i64> {
        let len = self.integer_len()?;
        let text = self.take(len);
        Some(text.parse().unwrap_or(if text.starts_with('-') { i64::MIN } else { i64::MAX }))
    }

    fn number(&mut self) -> Option<Number> {
        let whole = self.integer_len()?;
        let fraction = self.rest[whole..].strip_prefix('.').map_or(0, count_digits);
        let text = self.take(if fraction > 0 { whole + 1 + fraction } else { whole });
        let integer = text.parse().map(Number::Integer).or_else(|_| text.parse().map(Number::Unsigned));
        integer.ok().or_else(|| Some(Number::Float(text.parse::<f64>().ok()?.clamp(f64::MIN, f64::MAX))))
    }

    fn any(&mut self) -> Result<Filter, Error> {
        if self.depth == FILTER_DEPTH_MAX {
            return Err(Error::Limit(format!(
                "ERR JSON path nests more than {FILTER_DEPTH_MAX} filters and parentheses"
            )));
        }
        self.depth += 1;
        let mut filters = vec![self.all()?];
        while self.accept("||") {
            filters.push(self.all()?);
        }
        self.depth -= 1;
        Ok(if filters.len() == 1 { filters.remove(0) } else { Filter::Any(filters) })
    }

    fn all(&mut self) -> Result<Filter, Error> {
        let mut filters = vec![self.test()?];
        while self.accept("&&") {
            filters.push(self.test()?);
        }
        Ok(if filters.len() == 1 { filters.remove(0) } else { Filter::All(filters) })
    }

    fn test(&mut self) -> Result<Filter, Error> {
        if self.accept("(") {
            let filter = self.any()?;
            return if self.accept(")") { Ok(filter) } else { Err(self.expected("and, or")) };
        }
        let left = self.operand("single_filter")?;
        let Some((_, operator)) = OPERATORS.into_iter().find(|(token, _)| self.accept(token)) else {
            return Ok(Filter::Exists(left));
        };
        let right = self.operand("decimal, from_current, from_root, boolean_true, boolean_false, null")?;
        Ok(Filter::Compare(left, operator, right))
    }

    fn operand(&mut self, tokens: &str) -> Result<Operand, Error> {
        if self.accept("@") {
            return self.segments().map(Operand::Current);
        }
        if self.accept("$") {
            return self.segments().map(Operand::Root);
        }
        let words = [("true", Value::Bool(true)), ("false", Value::Bool(false)), ("null", Value::Null)];
        let word = words.into_iter().find_map(|(word, value)| self.accept(word).then_some(value));
        let literal = word.or_else(|| self.string().map(Value::String)).or_else(|| self.number().map(Value::Number));
        literal.map(Operand::Literal).ok_or_else(|| self.expected(tokens))
    }
}

fn count_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}
