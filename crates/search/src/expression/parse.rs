//! Parses an expression by precedence climbing.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::functions::{Function, Implementation};
use super::lexer::{Lexer, Token, unescaped};
use super::{EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX, Expression, MATCHED_TERMS_PROPERTY, Node, Operator, Value};
use crate::error::{Error, excerpt, refuse, unsupported};

/// How tightly operators bind. As in Redis, `&&` binds no tighter than `||`, and `!` negates a whole comparison.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Logic,
    Comparison,
    Sum,
    Product,
    Power,
    Sign,
}

impl Operator {
    /// The operator's precedence, and the minimum precedence with which its right operand is parsed.
    fn precedences(self) -> (Precedence, Precedence) {
        use Operator::*;
        match self {
            And | Or => (Precedence::Logic, Precedence::Comparison),
            Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual => {
                (Precedence::Comparison, Precedence::Sum)
            }
            Add | Subtract => (Precedence::Sum, Precedence::Product),
            Multiply | Divide | Remainder => (Precedence::Product, Precedence::Power),
            Power => (Precedence::Power, Precedence::Power),
        }
    }
}

impl Expression {
    pub(crate) fn parse(text: &[u8]) -> Result<Expression, Error> {
        if text.len() > EXPRESSION_BYTES_MAX {
            return unsupported(format!("An expression is limited to {EXPRESSION_BYTES_MAX} bytes"));
        }
        let mut parser =
            Parser { lexer: Lexer::new(text), depth: 0, properties: Vec::new(), positions: BTreeMap::new() };
        let root = parser.parse_with_precedence(Precedence::Logic)?;
        parser.lexer.require(Token::End)?;
        Ok(Expression { root, properties: parser.properties })
    }
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    depth: usize,
    properties: Vec<Bytes>,
    /// Maps each `@name` seen so far to its index in `properties`.
    positions: BTreeMap<Bytes, usize>,
}

impl Parser<'_> {
    /// Parses an operand and all following operators of precedence `lowest` or higher. All recursion goes through this
    /// function, so it enforces the depth limit.
    fn parse_with_precedence(&mut self, lowest: Precedence) -> Result<Node, Error> {
        if self.depth > EXPRESSION_DEPTH_MAX {
            return unsupported(format!("An expression is limited to a depth of {EXPRESSION_DEPTH_MAX}"));
        }
        self.depth += 1;
        let first = self.parse_operand()?;
        let mut rest = Vec::new();
        while let Token::Operator(operator) = self.lexer.token {
            let (own, right) = operator.precedences();
            if own < lowest {
                break;
            }
            self.lexer.advance();
            rest.push((operator, self.parse_with_precedence(right)?));
        }
        self.depth -= 1;
        Ok(if rest.is_empty() { first } else { Node::Chain(Box::new(first), rest) })
    }

    fn parse_operand(&mut self) -> Result<Node, Error> {
        let leaf = match self.lexer.token {
            Token::Number(number) => Node::Literal(Value::Number(number)),
            Token::Quoted(text) => Node::Literal(Value::Text(unescaped(text).into())),
            Token::Property(name) => self.intern_property(unescaped(name).into()),
            Token::Symbol(b"NULL") => Node::Literal(Value::Null),
            Token::Symbol(b"inf") => Node::Literal(Value::Number(f64::INFINITY)),
            Token::Symbol(name) => return self.parse_call(name),
            Token::Operator(sign @ (Operator::Add | Operator::Subtract)) => {
                self.lexer.advance();
                let zero = Box::new(Node::Literal(Value::Number(0.0)));
                return Ok(Node::Chain(zero, vec![(sign, self.parse_with_precedence(Precedence::Sign)?)]));
            }
            Token::Punct(b'!') => {
                self.lexer.advance();
                return Ok(Node::Not(Box::new(self.parse_with_precedence(Precedence::Comparison)?)));
            }
            Token::Punct(b'(') => {
                self.lexer.advance();
                let inside = self.parse_with_precedence(Precedence::Logic)?;
                return self.lexer.require(Token::Punct(b')')).map(|()| inside);
            }
            Token::Operator(_) | Token::Punct(_) | Token::End => return Err(self.lexer.syntax_error()),
        };
        self.lexer.advance();
        Ok(leaf)
    }

    fn intern_property(&mut self, name: Bytes) -> Node {
        Node::Property(*self.positions.entry(name).or_insert_with_key(|name| {
            self.properties.push(name.clone());
            self.properties.len() - 1
        }))
    }

    fn parse_call(&mut self, name: &[u8]) -> Result<Node, Error> {
        self.lexer.advance();
        if !self.lexer.accept(Token::Punct(b'(')) {
            return refuse(format!("Unknown symbol '{}'", excerpt(name)));
        }
        let mut arguments = Vec::new();
        while !self.lexer.accept(Token::Punct(b')')) {
            if !arguments.is_empty() {
                self.lexer.require(Token::Punct(b','))?;
            }
            arguments.push(self.parse_with_precedence(Precedence::Logic)?);
        }
        let function = Function::find(name, arguments.len())?;
        if matches!(function.body, Implementation::MatchedTerms) {
            arguments.insert(0, self.intern_property(Bytes::from_static(MATCHED_TERMS_PROPERTY)));
        }
        Ok(Node::Call(function, arguments))
    }
}
