//! The recursive-descent parser for boolean operators, words and phrases. Field clauses are in `filters`, and the
//! syntax after `=>` is in `attributes`.
//!
//! From dialect 2 on, `-`, `~` and `@field:` bind most tightly, then intersection, and then `|`.
//!
//! In dialect 1, a run of plain words binds most tightly, then `|`, then `@field:`, and then intersection. `-` applies
//! to the rest of the intersection, up to the next `-`, `~` or quote, and `~` up to the next `~`. So `-a b` means
//! `-(a b)`.
//!
//! A parsing function returns `None` for a subquery of only stop words, which is dropped from the tree.

use bytes::Bytes;

use super::lexer::{Atom, Lexer, Token, unescaped};
use super::{Condition, Node, Proximity, QUERY_DEPTH_MAX, Query, QueryOptions, TermSetQuery};
use crate::budget::Budget;
use crate::error::{Error, excerpt, unsupported};
use crate::index::IndexDefinition;
use crate::numbers::parse_float;
use crate::schema::FieldMask;
use crate::tokenizer::{Language, Pattern, PatternKind, word_ranges};

const FUZZY_EDITS_MAX: usize = 3;
/// The cost of parsing and matching one query leaf. The budget is charged this many units of CPU work, and this many bytes of memory.
pub(super) const QUERY_LEAF_COST: usize = 500;

pub(super) type ParseResult = Result<Option<Node>, Error>;

pub(super) struct Parser<'a> {
    pub(super) index: &'a IndexDefinition,
    pub(super) options: &'a QueryOptions,
    pub(super) lexer: Lexer<'a>,
    pub(super) distance_names: Vec<Bytes>,
    pub(super) budget: &'a dyn Budget,
    probes: Vec<TermSetQuery>,
    depth: usize,
    /// Whether the parser is inside `@field:` of a TEXT field. From dialect 2 on, no other field may be named there.
    in_text_field: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Operator {
    And,
    Or,
}

impl<'a> Parser<'a> {
    pub(super) fn new(
        index: &'a IndexDefinition,
        text: &'a [u8],
        options: &'a QueryOptions,
        budget: &'a dyn Budget,
    ) -> Parser<'a> {
        let lexer = Lexer::new(text, options.dialect);
        Parser {
            index,
            options,
            lexer,
            distance_names: Vec::new(),
            budget,
            probes: Vec::new(),
            depth: 0,
            in_text_field: false,
        }
    }

    pub(super) fn parse_query(mut self) -> Result<Query, Error> {
        let root = if self.accept_match_all()? {
            Some(Condition::Everything.into())
        } else if self.lexer.token == Token::End {
            None
        } else {
            self.parse_expression()?
        };
        let is_filtered = root.as_ref().is_some_and(|root| !matches!(root.condition, Condition::Everything));
        let has_knn = self.lexer.token == Token::Arrow && !self.is_dialect_1();
        let nearest = has_knn.then(|| self.parse_knn_clause(is_filtered)).transpose()?;
        if self.lexer.token != Token::End {
            return Err(self.lexer.syntax_error());
        }
        let root = root.unwrap_or_else(|| if has_knn { Condition::Everything } else { Condition::Nothing }.into());
        let root = self.intersect_with_filter_options(root)?;
        Ok(Query {
            root,
            nearest,
            probes: self.probes,
            options: self.options.clone(),
            distance_names: self.distance_names,
        })
    }

    pub(super) fn is_dialect_1(&self) -> bool {
        self.options.dialect == 1
    }

    /// Charges the budget for a query leaf with `bytes` bytes of text.
    pub(super) fn charge_budget_for_leaf(&self, bytes: usize) -> Result<(), Error> {
        self.budget.spend(QUERY_LEAF_COST + 4 * bytes)?;
        self.budget.hold(QUERY_LEAF_COST + 3 * bytes)
    }

    pub(super) fn parameter(&self, name: &[u8]) -> Result<&'a Bytes, Error> {
        if self.is_dialect_1() {
            return Err(self.lexer.syntax_error());
        }
        self.options.parameter(name).ok_or_else(|| Error::Refused(format!("No such parameter `{}`", excerpt(name))))
    }

    /// Consumes a literal, pattern or `$parameter` token, and returns its text or the parameter's value. Any other
    /// token is a syntax error.
    pub(super) fn take_token_text(&mut self) -> Result<&'a [u8], Error> {
        let (Token::Atom(atom) | Token::Pattern(_, atom)) = self.lexer.token else {
            return Err(self.lexer.syntax_error());
        };
        let text = match atom {
            Atom::Word(text) | Atom::Number(text) | Atom::Quoted(text) => text,
            Atom::Parameter(name) => self.parameter(name)?,
        };
        self.charge_budget_for_leaf(text.len())?;
        self.lexer.advance();
        Ok(text)
    }

    pub(super) fn add_term_set_node(&mut self, probe: TermSetQuery) -> Node {
        self.probes.push(probe);
        Condition::TermSet(self.probes.len() - 1).into()
    }

    pub(super) fn add_term_node(&mut self, kind: PatternKind, text: Vec<u8>, expands: bool) -> Node {
        self.add_term_set_node(TermSetQuery {
            tag_field: None,
            patterns: vec![Pattern { kind, text: self.index.word_folding().fold(text) }],
            expands,
        })
    }

    /// Consumes the match-all query `*` if it is next. From dialect 2 on, it may be in parentheses.
    fn accept_match_all(&mut self) -> Result<bool, Error> {
        let mut ahead = self.lexer.clone();
        let mut parentheses = 0;
        while !self.is_dialect_1() && ahead.accept_punctuation(b'(') {
            parentheses += 1;
        }
        if !ahead.accept_punctuation(b'*') {
            return Ok(false);
        }
        (0..parentheses).try_for_each(|_| ahead.expect_punctuation(b')'))?;
        self.lexer = ahead;
        Ok(true)
    }

    fn parse_expression(&mut self) -> ParseResult {
        if self.is_dialect_1() { self.parse_intersection(b"") } else { self.parse_union() }
    }

    fn parse_union(&mut self) -> ParseResult {
        let mut parts = Vec::new();
        loop {
            parts.extend(if self.is_dialect_1() { self.parse_operand() } else { self.parse_intersection(b"") }?);
            if !self.lexer.accept_punctuation(b'|') {
                return join_operands(Operator::Or, parts);
            }
        }
    }

    /// Parses an implicit AND of operands. Stops at a token that cannot start an operand, or at a punctuation byte in
    /// `ends`.
    fn parse_intersection(&mut self, ends: &[u8]) -> ParseResult {
        let mut parts = Vec::new();
        loop {
            parts.extend(if self.is_dialect_1() { self.parse_union() } else { self.parse_operand() }?);
            match self.lexer.token {
                Token::Atom(_) | Token::Pattern(..) | Token::Field(_) => {}
                Token::Punct(sign) if b"(-~%\"".contains(&sign) && !ends.contains(&sign) => {}
                _ => return join_operands(Operator::And, parts),
            }
        }
    }

    fn parse_operand(&mut self) -> ParseResult {
        check_depth(self.depth)?;
        self.charge_budget_for_leaf(0)?;
        self.depth += 1;
        let parsed = match self.lexer.token {
            Token::Punct(b'(') => self.parse_parenthesized(),
            Token::Punct(b'-') => self.parse_unary(Condition::Not, b"-~\""),
            Token::Punct(b'~') => self.parse_unary(Condition::Optional, b"~"),
            Token::Field(_) if self.is_dialect_1() || !self.in_text_field => self.parse_field_clause(),
            _ => self.parse_leaf(),
        };
        self.depth -= 1;
        self.parse_and_apply_attributes(parsed?)
    }

    fn parse_parenthesized(&mut self) -> ParseResult {
        self.lexer.advance();
        let inner = self.parse_expression()?;
        self.lexer.expect_punctuation(b')')?;
        Ok(inner)
    }

    fn parse_unary(&mut self, condition: fn(Box<Node>) -> Condition, ends_in_dialect_1: &[u8]) -> ParseResult {
        self.lexer.advance();
        let child =
            if self.is_dialect_1() { self.parse_intersection(ends_in_dialect_1) } else { self.parse_operand() }?;
        Ok(child.map(|child| condition(Box::new(child)).into()))
    }

    /// Parses the operand after `@field:`, and restricts it to these TEXT fields.
    pub(super) fn parse_operand_in_fields(&mut self, fields: FieldMask) -> ParseResult {
        self.in_text_field = true;
        let node = if self.is_dialect_1() { self.parse_union() } else { self.parse_operand() }?;
        self.in_text_field = false;
        Ok(node.map(|node| Node { fields: node.fields & fields, ..node }))
    }

    fn parse_leaf(&mut self) -> ParseResult {
        match self.lexer.token {
            Token::Punct(b'%') => self.parse_fuzzy().map(Some),
            Token::Punct(b'"') if self.is_chinese() => self.parse_dialect_1_chinese_phrase().map(Some),
            Token::Punct(b'"') => self.parse_dialect_1_phrase(),
            Token::Atom(Atom::Quoted(_)) => self.parse_phrase().map(Some),
            Token::Pattern(kind, _) => {
                let text = self.take_token_text()?;
                self.build_pattern_node(
                    kind,
                    if kind == PatternKind::Wildcard { text.to_vec() } else { unescaped(text) },
                )
                .map(Some)
            }
            Token::Atom(_) if self.is_dialect_1() => self.parse_consecutive_words(),
            _ if self.lexer.is_at_keyword("ismissing") && self.lexer.peek_second() == Token::Punct(b'(') => {
                self.parse_ismissing().map(Some)
            }
            _ => self.parse_word(true),
        }
    }

    fn parse_word(&mut self, may_expand: bool) -> ParseResult {
        let is_parameter = matches!(self.lexer.token, Token::Atom(Atom::Parameter(_)));
        let text = self.take_token_text()?;
        if self.is_chinese() && !text.is_ascii() {
            return self.unquoted_chinese_node(text);
        }
        let text = self.index.word_folding().fold(unescaped(text));
        if !is_parameter && !self.options.no_stop_words && self.index.vocabulary().stop_words.contains(&text) {
            return Ok(None);
        }
        let expands = may_expand && !text.is_empty() && (self.is_dialect_1() || parse_float(&text).is_none());
        Ok(Some(self.add_term_node(PatternKind::Exact, text, expands)))
    }

    /// Parses a run of consecutive words into one AND node, as DIALECT 1 requires. If the first or second word is a stop word, the run ends
    /// there.
    fn parse_consecutive_words(&mut self) -> ParseResult {
        let mut parts = Vec::new();
        while let Token::Atom(_) = self.lexer.token {
            let before = self.lexer.clone();
            match (self.parse_word(true)?, parts.len()) {
                (None, 0) => break,
                (None, 1) => {
                    self.lexer = before;
                    break;
                }
                (word, _) => parts.extend(word),
            }
        }
        join_operands(Operator::And, parts)
    }

    fn parse_fuzzy(&mut self) -> Result<Node, Error> {
        let edits = (0..FUZZY_EDITS_MAX).take_while(|_| self.lexer.accept_punctuation(b'%')).count();
        let Token::Atom(_) = self.lexer.token else { return Err(self.lexer.syntax_error()) };
        let text = unescaped(self.take_token_text()?);
        (0..edits).try_for_each(|_| self.lexer.expect_punctuation(b'%'))?;
        self.build_pattern_node(PatternKind::Fuzzy(edits), text)
    }

    /// Parses a quoted phrase in dialect 2 or later. Its text is tokenized like a document.
    fn parse_phrase(&mut self) -> Result<Node, Error> {
        let text = self.take_token_text()?;
        if text.is_empty() {
            return Ok(self.add_term_node(PatternKind::Exact, Vec::new(), false));
        }
        if self.is_chinese() {
            return self.chinese_phrase_node(text);
        }
        let mut parts = Vec::new();
        for word in word_ranges(text, Language::default()) {
            self.charge_budget_for_leaf(0)?;
            parts.push(self.add_term_node(PatternKind::Exact, unescaped(&text[word]), false));
        }
        Ok(if parts.is_empty() { Condition::Nothing.into() } else { phrase_node(parts) })
    }

    /// Parses a quoted phrase in dialect 1, where the lexer yields the quotes and words as separate tokens.
    fn parse_dialect_1_phrase(&mut self) -> ParseResult {
        self.lexer.advance();
        let mut parts = Vec::new();
        while let Token::Atom(_) = self.lexer.token {
            let place = self.lexer.location();
            match self.parse_word(false)? {
                None if parts.len() < 2 => return Err(place.error("Syntax error")),
                word => parts.extend(word),
            }
        }
        if parts.is_empty() {
            return Err(self.lexer.syntax_error());
        }
        self.lexer.expect_punctuation(b'"')?;
        Ok(if parts.len() == 1 { parts.pop() } else { Some(phrase_node(parts)) })
    }
}

pub(super) fn phrase_node(words: Vec<Node>) -> Node {
    Condition::And(words, Proximity { is_phrase: true, ..Proximity::default() }).into()
}

/// Joins subqueries with AND or OR. As in Redis, a leading group with the same operator is flattened: `(a b) c` becomes `a b c`. This
/// affects which word distances SLOP measures.
pub(super) fn join_operands(operator: Operator, mut parts: Vec<Node>) -> ParseResult {
    let [first, _, ..] = &mut parts[..] else { return Ok(parts.pop()) };
    if first.fields == FieldMask::MAX
        && first.weight == 1.0
        && first.phonetic.is_none()
        && let (Operator::And, Condition::And(children, Proximity { is_phrase: false, slop: None, in_order: None }))
        | (Operator::Or, Condition::Or(children)) = (operator, &mut first.condition)
    {
        let mut children = std::mem::take(children);
        children.extend(parts.drain(1..));
        parts = children;
    }
    let node = Node::from(match operator {
        Operator::And => Condition::And(parts, Proximity::default()),
        Operator::Or => Condition::Or(parts),
    });
    check_depth(node.height)?;
    Ok(Some(node))
}

fn check_depth(depth: usize) -> Result<(), Error> {
    if depth > QUERY_DEPTH_MAX {
        return unsupported(format!("A query is limited to {QUERY_DEPTH_MAX} levels of nesting"));
    }
    Ok(())
}
