//! [`Path`]: selects values of a document.
//!
//! Redis has two dialects, and neither is RFC 9535. A path that is `$`, or begins with `$.` or `$[`, is a *JSONPath*. Any other is a *legacy*
//! path, and means the JSONPath with `$` or `$.` before it. The dialects select the same values; commands reply to them differently.

mod parse;
mod pattern;
mod select;
mod syntax;

use std::ops::ControlFlow;

pub use self::parse::FILTER_DEPTH_MAX;
pub use self::pattern::PATTERN_BYTES_MAX;
use self::select::Selection;
use self::syntax::Segment;
use crate::budget::{Budget, Stopped};
use crate::error::{Error, utf8};
use crate::node::{Node, Step};

/// Longest path. Its parsed form takes up to fifty times as much memory.
pub const PATH_BYTES_MAX: usize = 64 << 10;

/// A parsed path.
#[derive(Clone, Debug, PartialEq)]
pub struct Path {
    text: String,
    is_legacy: bool,
    segments: Vec<Segment>,
}

impl Path {
    /// Parses a path of either dialect, in linear time.
    ///
    /// # Errors
    /// If it is invalid, longer than [`PATH_BYTES_MAX`] or deeper than [`FILTER_DEPTH_MAX`].
    pub fn parse(text: &[u8]) -> Result<Path, Error> {
        if text.len() > PATH_BYTES_MAX {
            return Err(Error::Limit(format!("ERR JSON path is longer than {PATH_BYTES_MAX} bytes")));
        }
        let is_legacy = Path::is_legacy_text(text);
        let text = match utf8(text)? {
            text if !is_legacy => text.to_owned(),
            "." => "$".to_owned(),
            text => ["$.", text.strip_prefix('.').unwrap_or(text)].concat(),
        };
        Ok(Path { segments: parse::segments(&text)?, text, is_legacy })
    }

    /// Whether a text, valid or not, is in the legacy dialect.
    pub fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// Whether it was written in the legacy dialect.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Its text as a JSONPath.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether it names the whole document.
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether it has only single names and indexes, and so selects at most one value.
    pub fn is_single(&self) -> bool {
        self.segments.iter().all(|segment| matches!(segment, Segment::Name(_) | Segment::Index(_)))
    }

    /// For a path that ends with one name: the path to the objects with that member, and the name. Both paths have the same text.
    pub fn split_name(&self) -> Option<(Path, &str)> {
        let (Segment::Name(name), before) = self.segments.split_last()? else { return None };
        Some((Path { text: self.text.clone(), is_legacy: self.is_legacy, segments: before.to_vec() }, name))
    }

    /// The selected values. A value may be selected more than once.
    ///
    /// # Errors
    /// If the budget ends, if the document cannot be read, or if a regular expression is too large.
    pub fn select<'a, N: Node<'a>>(&self, root: N, budget: &dyn Budget) -> Result<Vec<N>, Error> {
        let mut found = Vec::new();
        Selection::new(root, budget).walk(root, &self.segments, None, &mut |node, _| {
            budget.hold(2 * size_of::<N>())?;
            found.push(node);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Visits each selected value, with the steps from the root to it.
    ///
    /// # Errors
    /// As [`Path::select`], and if `visit` fails.
    pub fn locate<'a, N: Node<'a>>(
        &self,
        root: N,
        budget: &dyn Budget,
        mut visit: impl FnMut(N, &[Step<'_>]) -> Result<(), Stopped>,
    ) -> Result<(), Error> {
        let visit = &mut |node, steps: &[Step<'_>]| visit(node, steps).map(ControlFlow::Continue);
        Selection::new(root, budget).walk(root, &self.segments, Some(Vec::new()), visit)
    }
}
