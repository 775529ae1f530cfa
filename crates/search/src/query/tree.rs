//! The syntax tree of a query.

use bytes::Bytes;

use crate::distance::QueryVector;
use crate::error::{Error, excerpt};
use crate::geo::Circle;
use crate::geo::shape::ShapeClause;
use crate::numbers::parse_float;
use crate::schema::FieldMask;
use crate::tokenizer::Pattern;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) condition: Condition,
    /// The multiplier of the node's score.
    pub(crate) weight: f64,
    /// The TEXT fields that this query node searches. Query expansion narrows them to the fields that the parent node also searches.
    pub(crate) fields: FieldMask,
    /// The `$phonetic` attribute, which turns phonetic matching on or off. `None` uses the fields' setting.
    pub(super) phonetic: Option<bool>,
    /// The height of the subtree; 0 for a leaf.
    pub(super) height: usize,
}

/// The predicate of a query node. In each variant, `field` is the index of a schema field whose type suits that predicate.
#[derive(Debug)]
pub(crate) enum Condition {
    Everything,
    Nothing,
    /// Matches terms in TEXT or TAG fields. The value is the index of those terms in `Query::probes`.
    TermSet(usize),
    Numeric {
        field: usize,
        interval: Interval,
    },
    Geo {
        field: usize,
        circle: Box<Circle>,
    },
    Shape {
        field: usize,
        clause: Box<ShapeClause>,
    },
    Near {
        clause: Box<VectorClause>,
        radius: f64,
    },
    Missing {
        field: usize,
    },
    And(Vec<Node>, Proximity),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// `~child`: matches every document. A document that also matches the child gets the child's score added.
    Optional(Box<Node>),
}

impl From<Condition> for Node {
    fn from(condition: Condition) -> Node {
        let mut node = Node { condition, weight: 1.0, fields: FieldMask::MAX, phonetic: None, height: 0 };
        node.height = node.children().iter().map(|child| child.height + 1).max().unwrap_or(0);
        node
    }
}

impl Node {
    pub(crate) fn children(&self) -> &[Node] {
        match &self.condition {
            Condition::And(children, _) | Condition::Or(children) => children,
            Condition::Not(child) | Condition::Optional(child) => std::slice::from_ref(child),
            _ => &[],
        }
    }

    /// Visits this node and all its descendants, in pre-order.
    pub(crate) fn walk(&self, visit: &mut impl FnMut(&Node)) {
        visit(self);
        for child in self.children() {
            child.walk(visit);
        }
    }
}

/// How near to each other the words of an intersection must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// Whether the words are a quoted phrase, and so must be adjacent and in order.
    pub(crate) is_phrase: bool,
    /// The maximum number of other words between the operands.
    pub(crate) slop: Option<u32>,
    pub(crate) in_order: Option<bool>,
}

/// One query leaf's terms, tags or patterns. A document matches if it has any of them.
#[derive(Debug)]
pub(crate) struct TermSetQuery {
    /// The TAG field, or none for terms of TEXT fields.
    pub(crate) tag_field: Option<usize>,
    /// The alternatives that the leaf matches. For a plain word: the word itself, followed by its synonyms, phonetic
    /// code and stem.
    pub(crate) patterns: Vec<Pattern>,
    /// Whether query expansion adds the word's stem, phonetic code and synonyms.
    pub(super) expands: bool,
}

impl TermSetQuery {
    /// The word as the query has it, if query expansion has added other terms to it.
    pub(crate) fn expanded_word(&self) -> Option<&[u8]> {
        (self.expands && self.patterns.len() > 1).then(|| &self.patterns[0].text[..])
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    pub(crate) number: f64,
    pub(crate) inclusive: bool,
}

impl Bound {
    pub(super) fn inclusive(number: f64) -> Bound {
        Bound { number, inclusive: true }
    }

    /// Parses a range bound; a leading `(` makes it exclusive. `side` is "lower" or "upper", for the error message.
    pub(super) fn parse(text: &[u8], side: &str) -> Result<Bound, Error> {
        let digits = text.strip_prefix(b"(").unwrap_or(text);
        let number =
            parse_float(digits).ok_or_else(|| Error::Refused(format!("Bad {side} range: {}", excerpt(digits))))?;
        Ok(Bound { number, inclusive: digits.len() == text.len() })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Interval {
    pub(crate) low: Bound,
    pub(crate) high: Bound,
}

impl Interval {
    pub(crate) fn contains(&self, number: f64) -> bool {
        let Interval { low, high } = self;
        (low.number < number || low.inclusive && low.number == number)
            && (number < high.number || high.inclusive && high.number == number)
    }
}

/// The field, query vector and search parameters of a KNN or VECTOR_RANGE clause.
#[derive(Debug)]
pub(crate) struct VectorClause {
    pub(crate) field: usize,
    pub(crate) origin: QueryVector,
    /// The name of the PARAMS entry that holds the query vector.
    pub(crate) parameter: Bytes,
    /// If the query returns this clause's distance under a name, this is the index of that name in `Query::distance_aliases`.
    pub(crate) yields: Option<usize>,
    /// EF_RUNTIME or SEARCH_WINDOW_SIZE: a higher value makes KNN probe more IVF lists.
    pub(crate) effort: usize,
    /// EPSILON: a higher value makes VECTOR_RANGE probe more IVF lists.
    pub(crate) epsilon: f64,
    /// The way of applying the filter that the query chose with HYBRID_POLICY, if any.
    pub(crate) plan: Option<VectorFilterPolicy>,
}

/// How a filtered vector search runs: by comparing every document that passes the filter, or by scanning the IVF index and filtering its
/// entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VectorFilterPolicy {
    BruteForce,
    IvfScan,
}

#[derive(Debug)]
pub(crate) struct KnnClause {
    pub(crate) count: usize,
    pub(crate) clause: VectorClause,
}
