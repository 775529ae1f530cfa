//! Turns the Chinese words of a query into the character bigrams under which documents are indexed.

use super::lexer::{Token, unescaped};
use super::parser::{Operator, ParseResult, Parser, join_operands, phrase_node};
use super::{Condition, Node};
use crate::error::{Error, unsupported};
use crate::tokenizer::{Language, Pattern, PatternKind, is_han, word_ranges};

fn count_han_characters(word: &[u8]) -> usize {
    word.utf8_chunks().flat_map(|chunk| chunk.valid().chars()).filter(|&character| is_han(character)).count()
}

impl Parser<'_> {
    pub(super) fn is_chinese(&self) -> bool {
        self.options.language.unwrap_or(self.index.options.language) == Language::Chinese
    }

    /// Tokenizes a text in the same way as a Chinese document.
    fn tokenize_chinese<'t>(&self, text: &'t [u8]) -> Result<Vec<&'t [u8]>, Error> {
        // A bigram may be used twice, so it costs two terms of the query budget.
        word_ranges(text, Language::Chinese)
            .map(|word| self.charge_budget_for_leaf(0).and(self.charge_budget_for_leaf(0)).map(|()| &text[word]))
            .collect()
    }

    /// Builds a term query for each token that is not a stop word. Chinese text is indexed as character pairs, so a single Han character
    /// becomes a prefix query.
    fn chinese_term_nodes(&mut self, words: &[&[u8]], expands: bool) -> Vec<Node> {
        let mut leaves = Vec::new();
        for word in words {
            let word = self.index.word_folding().fold(unescaped(word));
            let kind = if count_han_characters(&word) == 1 { PatternKind::Prefix } else { PatternKind::Exact };
            if self.options.no_stop_words || !self.index.vocabulary().stop_words.contains(&word) {
                leaves.push(self.add_term_node(kind, word, expands));
            }
        }
        leaves
    }

    /// Builds the query for unquoted Chinese text, whose word boundaries are unknown. For each character, a document must contain the
    /// bigram that the character forms with its left or its right neighbour. The words of the text can therefore match at different places
    /// in the document.
    pub(super) fn unquoted_chinese_node(&mut self, text: &[u8]) -> ParseResult {
        let mut parts = Vec::new();
        for run in self.tokenize_chinese(text)?.split_inclusive(|word| count_han_characters(word) < 2) {
            parts.extend(self.chinese_term_nodes(&run[..1], true));
            if let [_, inner @ .., last_pair, _] = run {
                for pairs in inner.windows(2) {
                    parts.extend(join_operands(Operator::Or, self.chinese_term_nodes(pairs, false))?);
                }
                parts.extend(self.chinese_term_nodes(&[last_pair], true));
            }
        }
        join_operands(Operator::And, parts)
    }

    pub(super) fn chinese_phrase_node(&mut self, text: &[u8]) -> Result<Node, Error> {
        let mut words = self.tokenize_chinese(text)?;
        if matches!(words[..], [.., pair, _] if count_han_characters(pair) == 2) {
            words.pop();
        }
        let leaves = self.chinese_term_nodes(&words, false);
        Ok(if leaves.is_empty() { Condition::Nothing.into() } else { phrase_node(leaves) })
    }

    /// Parses a quoted Chinese phrase in dialect 1, where the lexer yields the quotes and words as separate tokens.
    pub(super) fn parse_dialect_1_chinese_phrase(&mut self) -> Result<Node, Error> {
        self.lexer.advance();
        let mut texts = Vec::new();
        while let Token::Atom(_) = self.lexer.token {
            texts.push(self.take_token_text()?);
        }
        self.lexer.expect_punctuation(b'"')?;
        self.chinese_phrase_node(&texts.join(&b' '))
    }

    /// Builds the query node for a prefix, suffix, infix, wildcard or fuzzy pattern. Chinese text has no marked word boundaries, so a
    /// Chinese prefix or suffix matches anywhere in the text.
    pub(super) fn build_pattern_node(&mut self, kind: PatternKind, text: Vec<u8>) -> Result<Node, Error> {
        if !self.is_chinese() || count_han_characters(&text) == 0 {
            return Ok(match self.options.apply_min_prefix(Pattern { kind, text }) {
                Some(Pattern { kind, text }) => self.add_term_node(kind, text, false),
                None => Condition::Nothing.into(),
            });
        }
        if matches!(kind, PatternKind::Wildcard | PatternKind::Fuzzy(_)) || text.iter().any(u8::is_ascii) {
            return unsupported("A Chinese pattern must be a prefix, suffix or infix of only Chinese characters");
        }
        self.chinese_phrase_node(&text)
    }
}
