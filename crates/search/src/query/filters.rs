//! Parses the query clauses of the form `@field:...`: tag lists, numeric ranges, geo radii, shapes and vector ranges.

use bytes::Bytes;

use super::expand::NEEDS_INDEXEMPTY_MESSAGE;
use super::lexer::{Atom, Token, TokenLocation, unescaped};
use super::parser::{ParseResult, Parser};
use super::tree::Bound;
use super::{Condition, Interval, Node, Proximity, TermSetQuery, VectorClause};
use crate::distance::QueryVector;
use crate::error::{Error, excerpt, refuse};
use crate::geo::shape::{Relation, ShapeClause};
use crate::geo::{Circle, Point};
use crate::numbers::{format_significant, parse_float};
use crate::schema::FieldKind;
use crate::tokenizer::{Folding, Pattern, PatternKind};

impl<'a> Parser<'a> {
    /// Consumes an `@name` token, and returns the name with its offset for error messages.
    pub(super) fn parse_field_name(&mut self) -> Result<TokenLocation<'a>, Error> {
        let Token::Field(_) = self.lexer.token else { return Err(self.lexer.syntax_error()) };
        let name = self.lexer.location();
        self.lexer.advance();
        Ok(name)
    }

    fn require_field_position(&self, name: TokenLocation<'_>) -> Result<usize, Error> {
        self.index.schema.field_position(&unescaped(name.word)).ok_or_else(|| name.error("Unknown field"))
    }

    /// Looks up a field's position in the schema, and checks that its type is `kind`. In dialect 1, an unknown or
    /// mistyped field gives `None`, and the clause matches nothing.
    fn resolve_field_of_type(&self, name: TokenLocation<'_>, kind: &str) -> Result<Option<usize>, Error> {
        match self.require_field_position(name) {
            Ok(field) if self.index.schema.fields[field].kind.name() == kind => Ok(Some(field)),
            _ if self.is_dialect_1() => Ok(None),
            Ok(_) => Err(name.error(&format!("Expected a {kind} field"))),
            Err(unknown) => Err(unknown),
        }
    }

    pub(super) fn parse_field_clause(&mut self) -> ParseResult {
        let mut names = vec![self.parse_field_name()?];
        if let Token::Comparison(sign) = self.lexer.token {
            return self.parse_comparison(names[0], sign).map(Some);
        }
        while self.lexer.accept_punctuation(b'|') {
            names.push(self.lexer.location());
            self.take_token_text()?;
        }
        self.lexer.expect_punctuation(b':')?;
        match names[..] {
            [name] if self.lexer.accept_punctuation(b'{') => self.parse_tag_list(name).map(Some),
            [name] if self.lexer.accept_punctuation(b'[') => self.parse_bracket_clause(name).map(Some),
            _ => {
                // Parse the operand before reporting a wrong field type, because a syntax error takes precedence.
                let mask = |name| {
                    Ok(self
                        .resolve_field_of_type(name, "TEXT")?
                        .map_or(0, |field| self.index.schema.fields[field].mask))
                };
                let fields = names.into_iter().try_fold(0, |fields, name| mask(name).map(|mask| fields | mask));
                let node = self.parse_operand_in_fields(*fields.as_ref().unwrap_or(&0))?;
                fields.and(Ok(node))
            }
        }
    }

    /// Parses `ismissing(@name)`.
    pub(super) fn parse_ismissing(&mut self) -> Result<Node, Error> {
        self.lexer.advance();
        self.lexer.expect_punctuation(b'(')?;
        let name = self.parse_field_name()?;
        self.lexer.expect_punctuation(b')')?;
        let field = self.require_field_position(name)?;
        if !self.index.schema.fields[field].indexes_missing {
            return refuse(format!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                excerpt(name.word)
            ));
        }
        Ok(Condition::Missing { field }.into())
    }

    fn parse_tag_list(&mut self, name: TokenLocation<'_>) -> Result<Node, Error> {
        let mut patterns = vec![self.parse_tag()?];
        while self.lexer.accept_punctuation(b'|') {
            patterns.push(self.parse_tag()?);
        }
        self.lexer.expect_punctuation(b'}')?;
        let Some(position) = self.resolve_field_of_type(name, "TAG")? else { return Ok(Condition::Nothing.into()) };
        let field = &self.index.schema.fields[position];
        for pattern in &mut patterns {
            if pattern.text.is_empty() && pattern.kind == PatternKind::Exact && !field.indexes_empty {
                return refuse(NEEDS_INDEXEMPTY_MESSAGE);
            }
            if matches!(field.kind, FieldKind::Tag(options) if !options.case_sensitive) {
                Folding::Case.apply(&mut pattern.text);
            }
        }
        let patterns =
            Vec::from_iter(patterns.into_iter().filter_map(|pattern| self.options.apply_min_prefix(pattern)));
        if patterns.is_empty() {
            return Ok(Condition::Nothing.into());
        }
        Ok(self.add_term_set_node(TermSetQuery { tag_field: Some(position), patterns, expands: false }))
    }

    /// Parses one tag of `{a | b}`. Consecutive words are joined with spaces into one tag.
    fn parse_tag(&mut self) -> Result<Pattern, Error> {
        let kind = if let Token::Pattern(kind, _) = self.lexer.token { kind } else { PatternKind::Exact };
        let first = self.take_token_text()?;
        let mut text = if kind == PatternKind::Wildcard { first.to_vec() } else { unescaped(first) };
        while let (PatternKind::Exact, Token::Atom(_)) = (kind, self.lexer.token) {
            text.push(b' ');
            text.extend(unescaped(self.take_token_text()?));
        }
        Ok(Pattern { kind, text })
    }

    /// Parses a clause in square brackets: a numeric range, a geo radius, a shape relation or VECTOR_RANGE.
    fn parse_bracket_clause(&mut self, name: TokenLocation<'_>) -> Result<Node, Error> {
        let condition = if self.lexer.is_at_keyword("VECTOR_RANGE") && !self.is_dialect_1() {
            self.lexer.advance();
            let radius = self.parse_number()?;
            let clause = Box::new(self.parse_vector_clause(name)?);
            if radius < 0.0 {
                let radius = format_significant(radius, 6);
                return refuse(format!(
                    "Error parsing vector similarity query: negative radius ({radius}) given in a range query"
                ));
            }
            Condition::Near { clause, radius }
        } else if let Some((_, relation)) =
            Relation::BY_KEYWORD.into_iter().find(|(word, _)| self.lexer.is_at_keyword(word))
            && !self.is_dialect_1()
        {
            self.parse_shape_clause(name, relation)?
        } else {
            let low = self.parse_bound("lower")?;
            let is_single = low.inclusive && !self.is_dialect_1() && self.lexer.token == Token::Punct(b']');
            let high = if is_single { low } else { self.parse_bound("upper")? };
            if self.lexer.token == Token::Punct(b']') {
                numeric_condition(self.resolve_field_of_type(name, "NUMERIC")?, Interval { low, high })
            } else {
                let circle = Circle::new(
                    Point { longitude: low.number, latitude: high.number },
                    self.parse_number()?,
                    self.take_token_text()?,
                )?;
                geo_condition(self.resolve_field_of_type(name, "GEO")?, circle)
            }
        };
        self.lexer.expect_punctuation(b']')?;
        Ok(condition.into())
    }

    fn parse_shape_clause(&mut self, name: TokenLocation<'_>, relation: Relation) -> Result<Condition, Error> {
        self.lexer.advance();
        let Token::Atom(Atom::Parameter(_)) = self.lexer.token else { return Err(self.lexer.syntax_error()) };
        let field = self.require_field_position(name)?;
        let FieldKind::Shape(coordinates) = self.index.schema.fields[field].kind else {
            return Err(name.error("Expected a GEOSHAPE field"));
        };
        let clause = Box::new(ShapeClause::new(relation, self.take_token_text()?, coordinates, self.budget)?);
        Ok(Condition::Shape { field, clause })
    }

    fn parse_comparison(&mut self, name: TokenLocation<'_>, sign: &str) -> Result<Node, Error> {
        self.lexer.advance();
        let number = self.parse_bound(if sign.starts_with('<') { "upper" } else { "lower" })?.number;
        let bound = Bound { number, inclusive: sign.ends_with('=') };
        let low = if sign.starts_with('<') { Bound::inclusive(f64::NEG_INFINITY) } else { bound };
        let high = if sign.starts_with('>') { Bound::inclusive(f64::INFINITY) } else { bound };
        let node = numeric_condition(self.resolve_field_of_type(name, "NUMERIC")?, Interval { low, high }).into();
        Ok(if sign == "!=" { Condition::Not(Box::new(node)).into() } else { node })
    }

    fn parse_bound(&mut self, side: &str) -> Result<Bound, Error> {
        let exclusive = self.lexer.accept_punctuation(b'(');
        let sign = if self.lexer.accept_punctuation(b'-') { -1.0 } else { 1.0 };
        let Token::Atom(Atom::Number(_) | Atom::Parameter(_)) = self.lexer.token else {
            return Err(self.lexer.syntax_error());
        };
        let bound = Bound::parse(self.take_token_text()?, side)?;
        Ok(Bound { number: sign * bound.number, inclusive: bound.inclusive && !exclusive })
    }

    fn parse_number(&mut self) -> Result<f64, Error> {
        self.parse_number_with(parse_float)
    }

    /// Consumes a numeric literal or a `$parameter`, and converts it with `parse`.
    pub(super) fn parse_number_with<T>(&mut self, parse: fn(&[u8]) -> Option<T>) -> Result<T, Error> {
        let number = match self.lexer.token {
            Token::Atom(Atom::Number(text)) => parse(text).ok_or_else(|| self.lexer.syntax_error()),
            Token::Atom(Atom::Parameter(name)) => {
                let value = self.parameter(name)?;
                parse(value).ok_or_else(|| {
                    Error::Refused(format!(
                        "Invalid numeric value ({}) for parameter `{}`",
                        excerpt(value),
                        excerpt(name)
                    ))
                })
            }
            _ => Err(self.lexer.syntax_error()),
        };
        self.lexer.advance();
        number
    }

    /// Consumes the `$parameter` that holds the query vector, and validates it against the VECTOR field `name`.
    pub(super) fn parse_vector_clause(&mut self, name: TokenLocation<'_>) -> Result<VectorClause, Error> {
        let Token::Atom(Atom::Parameter(parameter)) = self.lexer.token else { return Err(self.lexer.syntax_error()) };
        let field = self.require_field_position(name)?;
        let FieldKind::Vector(options) = &self.index.schema.fields[field].kind else {
            return Err(name.error("Expected a VECTOR field"));
        };
        let blob = self.take_token_text()?;
        if blob.len() != options.blob_bytes() {
            return refuse(format!(
                "Error parsing vector similarity query: query vector blob size ({}) does not match index's expected size ({}).",
                blob.len(),
                options.blob_bytes()
            ));
        }
        let origin = QueryVector::new(options.element, options.metric, Bytes::copy_from_slice(blob));
        if !origin.is_finite() {
            return refuse("Error parsing vector similarity query: the query vector contains NaN or infinity");
        }
        Ok(VectorClause {
            field,
            origin,
            parameter: Bytes::copy_from_slice(parameter),
            yields: None,
            effort: options.effort,
            epsilon: options.epsilon,
            plan: None,
        })
    }

    /// Intersects `root` with the conditions of FT.SEARCH's FILTER and GEOFILTER options.
    pub(super) fn intersect_with_filter_options(&self, root: Node) -> Result<Node, Error> {
        let schema = &self.index.schema;
        let field = |name, kind| schema.field_position(name).filter(|&field| schema.fields[field].kind.name() == kind);
        let intervals = self
            .options
            .numeric_filters
            .iter()
            .map(|(name, interval)| numeric_condition(field(name, "NUMERIC"), *interval));
        let circles = self.options.geo_filters.iter().map(|(name, circle)| geo_condition(field(name, "GEO"), *circle));
        let mut parts = Vec::new();
        for condition in intervals.chain(circles) {
            self.charge_budget_for_leaf(0)?;
            parts.push(condition.into());
        }
        if parts.is_empty() {
            return Ok(root);
        }
        parts.push(root);
        Ok(Condition::And(parts, Proximity::default()).into())
    }
}

fn numeric_condition(field: Option<usize>, interval: Interval) -> Condition {
    field.map_or(Condition::Nothing, |field| Condition::Numeric { field, interval })
}

fn geo_condition(field: Option<usize>, circle: Circle) -> Condition {
    field.map_or(Condition::Nothing, |field| Condition::Geo { field, circle: Box::new(circle) })
}
