//! Parses query attributes (`=>{$name: value; ...}`) and KNN clauses (`=>[KNN ...]`).

use bytes::Bytes;

use super::lexer::{Atom, Token, unescaped};
use super::parser::{ParseResult, Parser};
use super::{Condition, KnnClause, Node, Proximity, VectorClause, VectorFilterPolicy};
use crate::arguments::uppercase_keyword;
use crate::collector::partial_result::VectorSearchKind;
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::numbers::{parse_float, parse_integer};
use crate::schema::{Algorithm, FieldKind};

/// The maximum number of vector distances that a query may return as result fields (with AS or YIELD_DISTANCE_AS). The limit exists because
/// every match stores all of them.
const DISTANCE_ALIASES_MAX: usize = 64;
/// The largest K that a KNN clause accepts, as in Redis. In practice, the search's memory budget allows far fewer neighbours.
const KNN_NEIGHBOURS_MAX: usize = 1 << 58;

#[derive(Clone, Copy)]
struct Attribute<'a> {
    name: &'a [u8],
    value: &'a [u8],
}

impl<'a> Parser<'a> {
    /// Parses zero or more consecutive `=>{$name: value; ...}` blocks.
    fn parse_attributes(&mut self) -> Result<Vec<Attribute<'a>>, Error> {
        let mut attributes = Vec::new();
        while self.lexer.token == Token::Arrow
            && (self.is_dialect_1() || self.lexer.peek_second() != Token::Punct(b'['))
        {
            self.lexer.advance();
            self.lexer.expect_punctuation(b'{')?;
            while let Token::Atom(Atom::Parameter(name)) = self.lexer.token {
                self.lexer.advance();
                self.lexer.expect_punctuation(b':')?;
                attributes.push(Attribute { name, value: self.take_token_text()? });
                if !self.lexer.accept_punctuation(b';') {
                    break;
                }
            }
            self.lexer.expect_punctuation(b'}')?;
        }
        Ok(attributes)
    }

    pub(super) fn parse_and_apply_attributes(&mut self, node: Option<Node>) -> ParseResult {
        let attributes = self.parse_attributes()?;
        let Some(mut node) = node else { return Ok(None) };
        for attribute @ Attribute { name, value } in attributes {
            let invalid = || Error::Refused(format!("Invalid value ({}) for `{}`", excerpt(value), excerpt(name)));
            let truth = || match uppercase_keyword(value).as_str() {
                "TRUE" | "1" => Ok(true),
                "FALSE" | "0" => Ok(false),
                _ => Err(invalid()),
            };
            let proximity = if let Condition::And(_, proximity) = &mut node.condition {
                proximity
            } else {
                &mut Proximity::default()
            };
            match uppercase_keyword(name).as_str() {
                "WEIGHT" => node.weight = parse_float(value).filter(|&weight| weight >= 0.0).ok_or_else(invalid)?,
                "SLOP" => {
                    proximity.slop =
                        parse_integer(value).filter(|&slop| slop >= -1).ok_or_else(invalid)?.try_into().ok()
                }
                "INORDER" => proximity.in_order = Some(truth()?),
                "PHONETIC" => node.phonetic = Some(truth()?),
                _ => match &mut node.condition {
                    Condition::Near { clause, .. } => {
                        self.apply_vector_attribute(clause, VectorSearchKind::Range, attribute)?
                    }
                    _ => return refuse(format!("Invalid attribute {}", excerpt(name))),
                },
            }
        }
        Ok(Some(node))
    }

    /// Parses a KNN clause: `=>[KNN count @field $vector name value ...]`.
    pub(super) fn parse_knn_clause(&mut self, is_filtered: bool) -> Result<KnnClause, Error> {
        self.lexer.advance();
        self.lexer.expect_punctuation(b'[')?;
        if !self.lexer.is_at_keyword("KNN") {
            return Err(self.lexer.location().error("Syntax error: Expecting Vector Similarity command"));
        }
        self.lexer.advance();
        let count = self.parse_number_with(|text| usize::try_from(parse_integer(text)?).ok())?;
        if count > KNN_NEIGHBOURS_MAX {
            return refuse(format!(
                "Error parsing vector similarity query: query KNN K parameter is too large, must not exceed {KNN_NEIGHBOURS_MAX}"
            ));
        }
        let field = self.parse_field_name()?;
        let mut clause = self.parse_vector_clause(field)?;
        let mut attributes = Vec::new();
        while !self.lexer.accept_punctuation(b']') {
            attributes.push(Attribute { name: self.take_token_text()?, value: self.take_token_text()? });
        }
        let search = if is_filtered { VectorSearchKind::FilteredKnn } else { VectorSearchKind::Knn };
        for attribute in attributes.into_iter().chain(self.parse_attributes()?) {
            self.apply_vector_attribute(&mut clause, search, attribute)?;
        }
        if clause.yields.is_none() {
            self.register_distance_alias(&mut clause, &[b"__", field.word, b"_score"].concat())?;
        }
        Ok(KnnClause { count, clause })
    }

    /// Applies one attribute, such as EF_RUNTIME, to a KNN or VECTOR_RANGE clause. SEARCH_BUFFER_CAPACITY, USE_SEARCH_HISTORY,
    /// SHARD_K_RATIO and BATCH_SIZE are validated for compatibility with Redis, but have no effect.
    fn apply_vector_attribute(
        &mut self,
        clause: &mut VectorClause,
        search: VectorSearchKind,
        attribute: Attribute<'_>,
    ) -> Result<(), Error> {
        let Attribute { name, value } = attribute;
        let kind = &self.index.schema.fields[clause.field].kind;
        let uses = |algorithm| matches!(kind, FieldKind::Vector(options) if options.algorithm == algorithm);
        let fail = |reason| refuse(format!("Error parsing vector similarity parameters: {reason}"));
        let positive = parse_integer(value).filter(|&number| number > 0).map(|number| number as usize);
        let is_valid = match uppercase_keyword(name).as_str() {
            "AS" | "YIELD_DISTANCE_AS" => return self.register_distance_alias(clause, value),
            "EF_RUNTIME" if uses(Algorithm::Hnsw) && search != VectorSearchKind::Range => {
                set_if_some(&mut clause.effort, positive)
            }
            "SEARCH_WINDOW_SIZE" if uses(Algorithm::Vamana) => set_if_some(&mut clause.effort, positive),
            "SEARCH_BUFFER_CAPACITY" if uses(Algorithm::Vamana) => positive.is_some(),
            "USE_SEARCH_HISTORY" if uses(Algorithm::Vamana) => {
                matches!(uppercase_keyword(value).as_str(), "ON" | "OFF" | "AUTO")
            }
            "SHARD_K_RATIO" => parse_float(value).is_some_and(|ratio| ratio > 0.0 && ratio <= 1.0),
            "EPSILON" if uses(Algorithm::Flat) => return fail("Invalid option"),
            "EPSILON" if search == VectorSearchKind::Range => {
                set_if_some(&mut clause.epsilon, parse_float(value).filter(|&epsilon| epsilon > 0.0))
            }
            "EPSILON" => return fail("range query attributes were sent for a non-range query"),
            "BATCH_SIZE" | "HYBRID_POLICY" if search != VectorSearchKind::FilteredKnn => {
                return fail("hybrid query attributes were sent for a non-hybrid query");
            }
            "BATCH_SIZE" => positive.is_some(),
            "HYBRID_POLICY" => {
                clause.plan = match uppercase_keyword(value).as_str() {
                    "BATCHES" => Some(VectorFilterPolicy::IvfScan),
                    "ADHOC_BF" => Some(VectorFilterPolicy::BruteForce),
                    _ => return fail("invalid hybrid policy was given"),
                };
                true
            }
            _ => return fail("Invalid option"),
        };
        if is_valid { Ok(()) } else { fail("Invalid value was given") }
    }

    fn register_distance_alias(&mut self, clause: &mut VectorClause, name: &[u8]) -> Result<(), Error> {
        let name = Bytes::from(unescaped(name));
        let shown = excerpt(&name);
        if let Some(earlier) = clause.yields.map(|at| excerpt(&self.distance_names[at])) {
            return refuse(format!("Distance field was specified twice for vector query: {earlier} and {shown}"));
        }
        if self.index.schema.field(&name).is_some() {
            return refuse(format!("Property `{shown}` already exists in schema"));
        }
        if self.distance_names.contains(&name) {
            return refuse(format!("Property `{shown}` specified more than once"));
        }
        if self.distance_names.len() == DISTANCE_ALIASES_MAX {
            return unsupported(format!("A query is limited to {DISTANCE_ALIASES_MAX} named distances"));
        }
        clause.yields = Some(self.distance_names.len());
        self.distance_names.push(name);
        Ok(())
    }
}

/// If `value` is `Some`, assigns its content to `place` and returns true.
fn set_if_some<T>(place: &mut T, value: Option<T>) -> bool {
    value.map(|value| *place = value).is_some()
}
