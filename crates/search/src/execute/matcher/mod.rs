//! [`Matcher`]: evaluates a query against one document's field values. It serves both indexed and not yet indexed documents, so that
//! indexing a document does not change whether it matches.

mod analyzer;
mod proximity;
mod terms;
mod unions;

use smallvec::{SmallVec, smallvec};

pub(crate) use analyzer::Analyzer;
pub(crate) use proximity::SlopConstraint;
pub(crate) use terms::{TermId, TermTable};

use self::unions::UnionIndexes;
use crate::budget::Budget;
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::index::field_values::{FieldValue, FieldValues};
use crate::query::{Condition, Node, Proximity, Query, VectorClause};
use crate::schema::{FieldMask, TextOptions};
use crate::tokenizer::{Folding, Language, PatternKind};

/// The cost of evaluating one node of a query, in budget units.
const NODE_COST: usize = 20;

/// A document's vector distances, in the order of `Query::distance_aliases`.
pub(crate) type VectorDistances = SmallVec<[Option<f64>; 1]>;

/// The tree of subqueries and terms that a document matched. The score is computed from this tree later, without the document.
#[derive(Debug)]
pub(crate) enum HitTree {
    Term {
        term: TermId,
        frequency: u32,
    },
    /// A match of `*`.
    Everything,
    /// A match of a NUMERIC or GEO condition.
    Value,
    /// A match of a condition that adds nothing to any score.
    Unscored,
    Group {
        kind: HitGroupKind,
        weight: f64,
        hits: Vec<HitTree>,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum HitGroupKind {
    Intersection,
    Union,
    /// The terms that match one prefix, wildcard or fuzzy pattern. As in Redis, only one of these terms contributes to the score.
    Pattern,
}

impl HitTree {
    pub(crate) fn for_each_term(&self, each: &mut impl FnMut(TermId)) {
        match self {
            HitTree::Term { term, .. } => each(*term),
            HitTree::Group { hits, .. } => hits.iter().for_each(|hit| hit.for_each_term(each)),
            HitTree::Everything | HitTree::Value | HitTree::Unscored => {}
        }
    }

    pub(crate) fn bytes_len(&self) -> usize {
        let HitTree::Group { hits, .. } = self else { return 0 };
        hits.capacity() * size_of::<HitTree>() + hits.iter().map(HitTree::bytes_len).sum::<usize>()
    }
}

/// How much term information is collected for each document. Each level costs more, and includes the earlier levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TermDetail {
    /// Only whether the document matches.
    Verdict,
    /// Also collect the document's length, and how often each of the query's terms occurs in it.
    Frequencies,
    /// Also collect the word positions at which the query's terms occur.
    Positions,
    /// Also collect the frequency of every term in the document, not just of the query's terms.
    AllTerms,
    /// Also collect the word positions of every term in the document. Only building a segment needs this.
    AllPositions,
}

pub(crate) struct Matcher<'a> {
    index: &'a IndexDefinition,
    query: &'a Query,
    budget: &'a dyn Budget,
    analyzer: Analyzer<'a>,
    pub(crate) terms: TermTable<'a>,
    unions: UnionIndexes,
    tag_fields: Vec<usize>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(
        index: &'a IndexDefinition,
        query: &'a Query,
        mut detail: TermDetail,
        budget: &'a dyn Budget,
    ) -> Result<Matcher<'a>, Error> {
        let mut searched: FieldMask = 0;
        query.root.walk(&mut |node| match node.condition {
            Condition::TermSet(probe) if query.probes[probe].tag_field.is_none() => searched |= node.fields,
            _ if slop_constraint_of(node, query).is_some() => {
                detail = detail.max(TermDetail::Positions);
            }
            _ => {}
        });
        // As in Redis, frequencies and positions are counted across all TEXT fields, not only the searched ones.
        let needed = if detail == TermDetail::Verdict { searched } else { FieldMask::MAX };
        let terms = TermTable::new(&query.probes, detail, budget)?;
        let tag_fields = terms.tag_fields().collect();
        let mut unions = UnionIndexes::default();
        unions.add_subtree(&query.root, budget)?;
        Ok(Matcher { index, query, budget, analyzer: Analyzer::new(index, needed, budget), terms, unions, tag_fields })
    }

    /// Makes a document the current one, and finds the query's terms and tags in it. Returns its length: the word count, weighted by field.
    pub(crate) fn analyze_document(&mut self, field_values: &FieldValues<'_>) -> Result<u32, Error> {
        self.analyze_tags(field_values)?;
        self.analyzer.analyze_text_fields(field_values, &mut self.terms)
    }

    /// Makes a document the current one, and finds only the query's tags in it.
    pub(crate) fn analyze_tags(&mut self, field_values: &FieldValues<'_>) -> Result<(), Error> {
        self.terms.clear_postings();
        for &field in &self.tag_fields {
            field_values
                .for_each_tag(self.index, field, Folding::Case, self.budget, |tag| self.terms.record_tag(field, tag))?;
        }
        Ok(())
    }

    /// The query terms that a document's word matches, directly or by stem, phonetic code or synonym. `None` for a stop
    /// word.
    pub(crate) fn query_terms_for_word(
        &mut self,
        word: &[u8],
        language: Language,
        options: TextOptions,
    ) -> Result<Option<impl Iterator<Item = TermId>>, Error> {
        let forms = self.analyzer.analyze_word(word, language, options, &mut self.terms)?;
        Ok(forms.map(|forms| forms.iter().map(|form| form.term)))
    }

    /// Matches the query against the current document. For a KNN query it only computes the document's vector distance, and the caller
    /// picks the nearest documents. The result's memory is charged to `scope`.
    pub(crate) fn match_current_document(
        &self,
        field_values: &FieldValues<'_>,
        scope: &dyn Budget,
    ) -> Result<Option<(HitTree, VectorDistances)>, Error> {
        let mut test = self.evaluation(field_values, scope);
        let Some(hit) = test.match_node(&self.query.root)? else { return Ok(None) };
        let Some(nearest) = &self.query.nearest else { return Ok(Some((hit, test.distances))) };
        let hit = if let HitTree::Everything = hit { HitTree::Unscored } else { hit };
        Ok(test.match_vector_clause(&nearest.clause, None)?.then_some((hit, test.distances)))
    }

    /// Evaluates the query on the current document, ignoring the KNN clause. The document must be a candidate row of a segment that
    /// indexes shapes, or the query must have no shapes: see [`Evaluation::match_required_node`].
    pub(crate) fn match_without_knn(
        &self,
        field_values: &FieldValues<'_>,
        scope: &dyn Budget,
    ) -> Result<Option<(HitTree, VectorDistances)>, Error> {
        let mut test = self.evaluation(field_values, scope);
        Ok(test.match_required_node(&self.query.root)?.map(|hit| (hit, test.distances)))
    }

    fn evaluation<'s, 'd>(&'s self, field_values: &'s FieldValues<'d>, budget: &'s dyn Budget) -> Evaluation<'s, 'd> {
        let distances = smallvec![None; self.query.distance_aliases().len()];
        Evaluation { query: self.query, terms: &self.terms, unions: &self.unions, field_values, budget, distances }
    }

    /// The proximity penalty of the current document: how far apart its matched terms are. At least 1.
    pub(crate) fn proximity_penalty(&self, hit: &HitTree) -> Result<u32, Error> {
        let HitTree::Group { kind: HitGroupKind::Intersection | HitGroupKind::Union, hits, .. } = hit else {
            return Ok(1);
        };
        proximity::proximity_penalty(hits, &self.terms, self.budget)
    }
}

/// The slop and order constraint of a node, if it is a phrase or another intersection that needs word positions.
pub(crate) fn slop_constraint_of(node: &Node, query: &Query) -> Option<SlopConstraint> {
    if let Condition::And(_, own) = node.condition {
        proximity::effective_slop_constraint(own, query.options.proximity)
    } else {
        None
    }
}

/// The hit of a node whose operands have these hits; `None` if there are none.
fn group_hits(node: &Node, kind: HitGroupKind, hits: Vec<HitTree>) -> Option<HitTree> {
    (!hits.is_empty()).then_some(HitTree::Group { kind, weight: node.weight, hits })
}

/// The state of evaluating the query tree against one document.
struct Evaluation<'a, 'd> {
    query: &'a Query,
    terms: &'a TermTable<'a>,
    unions: &'a UnionIndexes,
    field_values: &'a FieldValues<'d>,
    budget: &'a dyn Budget,
    distances: VectorDistances,
}

impl Evaluation<'_, '_> {
    /// Matches the root or one of its conjuncts against a candidate row. Each candidate has passed the shape clauses among these, so
    /// they are not tested again.
    fn match_required_node(&mut self, node: &Node) -> Result<Option<HitTree>, Error> {
        match &node.condition {
            Condition::Shape { .. } => Ok(Some(HitTree::Unscored)),
            Condition::And(children, proximity) => {
                self.budget.spend(NODE_COST)?;
                let hits = self.match_intersection(children, *proximity, Self::match_required_node)?;
                Ok(group_hits(node, HitGroupKind::Intersection, hits))
            }
            _ => self.match_node(node),
        }
    }

    fn match_node(&mut self, node: &Node) -> Result<Option<HitTree>, Error> {
        self.budget.spend(NODE_COST)?;
        let group = |kind, hits| group_hits(node, kind, hits);
        Ok(match &node.condition {
            Condition::Everything => Some(HitTree::Everything),
            Condition::Nothing => None,
            Condition::TermSet(probe) => self.match_term_set(*probe, node)?,
            Condition::Numeric { field, interval } => self.match_any_value(
                *field,
                2,
                |item| matches!(item, FieldValue::Number(number) if interval.contains(*number)),
            )?,
            Condition::Geo { field, circle } => self.match_any_value(
                *field,
                100,
                |item| matches!(item, FieldValue::Point(point) if circle.contains(*point)),
            )?,
            Condition::Shape { field, clause } => {
                clause.matches_any_wkt(self.field_values.texts(*field), self.budget)?.then_some(HitTree::Unscored)
            }
            Condition::Near { clause, radius } => {
                self.match_vector_clause(clause, Some(*radius))?.then_some(HitTree::Unscored)
            }
            Condition::Missing { field } => self.field_values.is_missing(*field).then_some(HitTree::Unscored),
            Condition::And(children, proximity) => {
                group(HitGroupKind::Intersection, self.match_intersection(children, *proximity, Self::match_node)?)
            }
            Condition::Or(children) => group(HitGroupKind::Union, self.match_union(node, children)?),
            Condition::Not(child) => self.match_node(child)?.is_none().then_some(HitTree::Unscored),
            Condition::Optional(child) => {
                group(HitGroupKind::Union, Vec::from_iter(self.match_node(child)?)).or(Some(HitTree::Unscored))
            }
        })
    }

    fn match_term_set(&self, probe: usize, node: &Node) -> Result<Option<HitTree>, Error> {
        // A group of one unweighted term would score like that term.
        if node.weight == 1.0
            && let Some(hit) = self.terms.only_hit_for_query_leaf(probe, node.fields)
        {
            return Ok(Some(hit));
        }
        let mut hits = self.terms.hits_for_query_leaf(probe, node.fields, self.budget)?;
        if hits.is_empty() {
            return Ok(None);
        }
        let term_set = &self.query.probes[probe];
        let is_pattern = matches!(&term_set.patterns[..], [pattern] if pattern.kind != PatternKind::Exact);
        let kind = if is_pattern { HitGroupKind::Pattern } else { HitGroupKind::Union };
        let Some(word) = term_set.expanded_word().filter(|_| node.weight != 1.0) else {
            return Ok(Some(HitTree::Group { kind, weight: node.weight, hits }));
        };
        // As in Redis, a word's weight does not apply to its stem, phonetic code or synonyms.
        for hit in &mut hits {
            if let HitTree::Term { term, frequency } = *hit
                && self.terms.get(term).text[..] == *word
            {
                *hit = HitTree::Group { kind, weight: node.weight, hits: vec![HitTree::Term { term, frequency }] };
            }
        }
        Ok(Some(HitTree::Group { kind, weight: 1.0, hits }))
    }

    /// Matches an AND node against the current document, and returns one hit for each child. Returns an empty list if a child does not
    /// match, or if the slop and order constraint is not met.
    fn match_intersection(
        &mut self,
        children: &[Node],
        proximity: Proximity,
        match_child: fn(&mut Self, &Node) -> Result<Option<HitTree>, Error>,
    ) -> Result<Vec<HitTree>, Error> {
        let distances = self.distances.clone();
        let mut hits = Vec::new();
        for child in children {
            let Some(hit) = match_child(self, child)? else { break };
            hits.push(hit);
        }
        let limit = proximity::effective_slop_constraint(proximity, self.query.options.proximity);
        if hits.len() < children.len()
            || !limit.map_or(Ok(true), |limit| limit.matches_hits(&hits, self.terms, self.budget))?
        {
            self.distances = distances;
            hits.clear();
        }
        Ok(hits)
    }

    fn match_union(&mut self, node: &Node, children: &[Node]) -> Result<Vec<HitTree>, Error> {
        let mut hits = Vec::new();
        // The index takes one lookup for each of the document's terms, also those of other parts of the query.
        if let Some(index) = self.unions.get(node).filter(|_| self.terms.present_count() < children.len()) {
            for at in index.possible_operands(self.terms, self.budget)? {
                hits.extend(self.match_node(&children[at])?);
            }
        } else {
            for child in children {
                hits.extend(self.match_node(child)?);
            }
        }
        Ok(hits)
    }

    fn match_any_value(
        &self,
        field: usize,
        work: usize,
        test: impl Fn(&FieldValue<'_>) -> bool,
    ) -> Result<Option<HitTree>, Error> {
        let items = self.field_values.values(field);
        self.budget.spend(work * items.len())?;
        Ok(items.iter().any(test).then_some(HitTree::Value))
    }

    /// Whether the document has a vector within `radius` of the query vector, or any vector if `radius` is `None`. Also records the
    /// smallest distance if the query returns that distance as a result field.
    fn match_vector_clause(&mut self, clause: &VectorClause, radius: Option<f64>) -> Result<bool, Error> {
        let items = self.field_values.values(clause.field);
        self.budget.spend(clause.origin.distance_cost() * items.len())?;
        let least = items.iter().filter_map(|item| item.distance_from(&clause.origin)).reduce(f64::min);
        let distance =
            least.filter(|&distance| radius.is_none_or(|radius| clause.origin.is_within_radius(distance, radius)));
        if let Some(name) = clause.yields {
            self.distances[name] = distance;
        }
        Ok(distance.is_some())
    }
}
