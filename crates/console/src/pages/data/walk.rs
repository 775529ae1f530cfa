//! [`Walk`]: visits the keys that a user may list, in order and in steps.
//!
//! The node lets the console run KV.SIZES on any span, so this module is what keeps other users' keys out. The position of a walk may be
//! the name of such a key, and must never reach the browser.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::literal_prefix;
use dstore_node::Viewer;
use dstore_resp::glob_matches;
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::key::prefix_successor;
use serde::Serialize;

use super::client::{Client, Failure};
use super::excerpt::{Excerpt, Limits};
use crate::pages::text::Text;

/// A key that a walk has found.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Key {
    pub(super) db: u8,
    pub(super) name: Text,
    #[serde(rename = "type")]
    pub(super) kind: &'static str,
    pub(super) bytes: u64,
}

/// The type that TYPE has named.
pub(super) fn kind_of(reply: &Excerpt) -> Option<Kind> {
    Kind::ALL.iter().copied().find(|kind| reply.whole().is_some_and(|name| name == kind.name()))
}

/// Keys that are still to be visited.
#[derive(Clone)]
struct Span {
    db: u8,
    start: Vec<u8>,
    /// None is the end of the database.
    end: Option<Vec<u8>>,
    /// The user's patterns; none if it may list all keys.
    allowed: Option<Arc<[Bytes]>>,
}

/// See the [module](self).
#[derive(Clone)]
pub(super) struct Walk(VecDeque<Span>);

impl Walk {
    /// A walk over the keys with a prefix. It leaves out the spans in which the user's patterns can match nothing.
    pub(super) fn new(viewer: &Viewer, databases: impl Iterator<Item = u8>, prefix: &[u8]) -> Walk {
        let mut spans = VecDeque::new();
        for db in databases {
            let allowed: Option<Arc<[Bytes]>> = viewer.listed_patterns(db).map(Arc::from);
            let mut starts = vec![prefix];
            if let Some(patterns) = &allowed {
                let all = patterns.iter().map(|pattern| literal_prefix(pattern));
                let overlapping = all.filter(|start| start.starts_with(prefix) || prefix.starts_with(start));
                starts = overlapping.map(|start| start.max(prefix)).collect();
            }
            starts.sort_unstable();
            starts.dedup_by(|later, earlier| later.starts_with(earlier));
            for start in starts {
                spans.push_back(Span {
                    db,
                    start: start.to_vec(),
                    end: prefix_successor(start),
                    allowed: allowed.clone(),
                });
            }
        }
        Walk(spans)
    }

    /// The name at which the walk continues; none if it is over.
    pub(super) fn position(&self) -> Option<&[u8]> {
        self.0.front().map(|span| &span.start[..])
    }

    /// Leaves out the keys before a name, or all keys. Only for a walk in one database.
    pub(super) fn skip_to(&mut self, name: Option<&[u8]>) {
        let Some(name) = name else { return self.0.clear() };
        self.0.retain(|span| span.end.as_deref().is_none_or(|end| name < end));
        if let Some(span) = self.0.front_mut().filter(|span| span.start[..] < *name) {
            span.start = name.to_vec();
        }
    }

    /// Visits up to `count` keys, and returns those that the user may list. After a failure, the step can be repeated.
    pub(super) fn step(&mut self, client: &Client, count: u32) -> Result<Vec<Key>, Failure> {
        let Some(span) = self.0.front_mut() else { return Ok(Vec::new()) };
        let client = client.in_database(span.db);
        // Within one range, the leader answers alone, and no values travel between nodes.
        let range_end = client.locate(&span.start)?.end.filter(|it| span.end.as_ref().is_none_or(|end| it < end));
        let end = range_end.as_deref().or(span.end.as_deref()).unwrap_or_default();
        let reply =
            client.call(&[b"KV.SIZES", &span.start, end, b"COUNT", count.to_string().as_bytes()], Limits::NONE)?;
        let is_allowed =
            |name: &&Bytes| span.allowed.as_ref().is_none_or(|all| all.iter().any(|it| glob_matches(it, name)));
        let key = |found: &[Excerpt; 3]| {
            let name = Text(found[0].whole().filter(is_allowed)?.clone());
            Some(Key { db: span.db, name, kind: kind_of(&found[1])?.name(), bytes: found[2].number()? })
        };
        let keys = reply.item(1).items().as_chunks::<3>().0.iter().filter_map(key).collect();
        match reply.item(0).whole().map(|next| next.to_vec()).or(range_end) {
            Some(next) => span.start = next,
            None => drop(self.0.pop_front()),
        }
        Ok(keys)
    }
}
