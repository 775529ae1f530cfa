//! The console's view of the data. It only reads, and only what its user may read.
//!
//! Each request is a `POST` of JSON with the number of a database, `db`:
//!
//! | `/console/data/` | answer |
//! |---|---|
//! | `start` | the user, its databases, the indexes, and the labels of the types |
//! | `keys` | a [`listing`] as far as it has come; the browser repeats the request until it is counted |
//! | `forget` | nothing: the user's listings begin again |
//! | `value` | a page of a key's [`value`], or of a stream's [`groups`] |
//! | `search` | a page of a [`search`] |
//!
//! A request runs on a thread of its own, which sends commands to the node's loop and waits for them. So the admin thread stays free for
//! metrics and health checks.

mod client;
mod excerpt;
mod groups;
mod indent;
mod largest;
mod listing;
mod listings;
mod search;
mod sketches;
mod table;
mod tally;
mod threads;
mod time_series;
mod value;
mod walk;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dstore_node::{Viewer, Visitor};
use serde::Deserialize;
use serde_json::json;

pub(crate) use self::client::SendVisit;
use self::client::{BUSY, Client, Failure};
pub(crate) use self::largest::Largest;
use self::largest::{LargestByUser, USERS_MAX};
use self::listing::Scope;
use self::listings::Listings;
use self::threads::{Threads, lock};
use super::text::Text;
use super::{JSON, error};
use crate::http::{DATA_PREFIX, Request, Response};

/// Requests that run at a time. Further ones of the same users are refused, and the page repeats them.
const REQUESTS_MAX: usize = 8;
/// How long a request waits for work on a listing before it answers with what there is.
const LISTING_WAIT: Duration = Duration::from_millis(300);

const MAY_NOT_LIST: &str = "You may not list these keys. That needs the right to read keys, and to run KV.SIZES, \
                            SCAN, TYPE and MEMORY USAGE, which are part of @read.";

/// The type and the content of the page's file at a path.
pub(crate) fn file(path: &str) -> Option<(&'static str, &'static str)> {
    const SCRIPT: &str = "text/javascript; charset=utf-8";
    Some(match path {
        "/data" => ("text/html; charset=utf-8", include_str!("../web/data/data.html")),
        "/data/data.css" => ("text/css; charset=utf-8", include_str!("../web/data/data.css")),
        "/data/ask.js" => (SCRIPT, include_str!("../web/data/ask.js")),
        "/data/format.js" => (SCRIPT, include_str!("../web/data/format.js")),
        "/data/largest.js" => (SCRIPT, include_str!("../web/data/largest.js")),
        "/data/main.js" => (SCRIPT, include_str!("../web/data/main.js")),
        "/data/summary.js" => (SCRIPT, include_str!("../web/data/summary.js")),
        "/data/tree.js" => (SCRIPT, include_str!("../web/data/tree.js")),
        "/data/series.js" => (SCRIPT, include_str!("../web/data/series.js")),
        "/data/value.js" => (SCRIPT, include_str!("../web/data/value.js")),
        _ => return None,
    })
}

/// See the [module](self).
pub(crate) struct Data {
    send: SendVisit,
    listings: Arc<Listings>,
    largest: Arc<Mutex<LargestByUser>>,
    requests: Threads,
    background: Threads,
}

impl Data {
    /// A view that reaches the node through `send`.
    pub(crate) fn new(send: SendVisit) -> Data {
        let (requests, background) = (Threads::default(), Threads::default());
        Data { send, listings: Arc::default(), largest: Arc::default(), requests, background }
    }

    /// Begins to answer a request, and calls `done` from another thread. If it cannot, it returns the response instead.
    pub(crate) fn begin(
        &self,
        (request, from): (Request, IpAddr),
        viewer: Option<Viewer>,
        done: impl FnOnce(Response) + Send + 'static,
    ) -> Option<Response> {
        let user = viewer.as_ref().map_or_else(|| "default".into(), |viewer| viewer.name().clone());
        let (client, listings) = (self.client(viewer, from), self.listings.clone());
        let work = move || {
            done(match answer(client, &request, &listings) {
                Ok(answer) => Response::new(200, JSON, answer.to_string()),
                Err(Failure(status, text)) => error(status, &text),
            });
        };
        (!self.requests.spawn(user, REQUESTS_MAX, work)).then(|| error(503, BUSY))
    }

    /// The largest keys and prefixes of a user, as far as they are known. The count goes on for as long as this is called.
    pub(crate) fn largest(&self, viewer: &Viewer, from: IpAddr) -> Largest {
        if !viewer.databases().all().any(|db| may_list(viewer, db)) {
            return Largest::refused(MAY_NOT_LIST);
        }
        lock(&self.largest).get(viewer, || {
            let (client, viewer) = (self.client(Some(viewer.clone()), from), viewer.clone());
            let (listings, by_user) = (self.listings.clone(), self.largest.clone());
            self.background.spawn(viewer.name().clone(), USERS_MAX, move || {
                let listed = listings.advance(&client, Scope::default(), Duration::MAX);
                lock(&by_user).report(&viewer, listed);
            })
        })
    }

    fn client(&self, viewer: Option<Viewer>, from: IpAddr) -> Client {
        let visitor = Visitor { viewer, address: SocketAddr::new(from, 0).to_string(), db: 0 };
        Client { send: self.send.clone(), visitor }
    }
}

#[derive(Deserialize)]
struct Database {
    db: u8,
}

fn answer(mut client: Client, request: &Request, listings: &Listings) -> Result<serde_json::Value, Failure> {
    let viewer = client.viewer()?;
    // From here on, a change of `default` also ends the request of a browser without a login.
    let has_session = client.visitor.viewer.replace(viewer.clone()).is_some();
    let Database { db } = parse(request)?;
    if viewer.databases().database(db).is_none() {
        return Err(Failure::new(400, "There is no such database."));
    }
    Ok(match request.path.strip_prefix(DATA_PREFIX).unwrap_or_default() {
        "start" => json!({
            "user": Text::of(viewer.name()),
            "has_session": has_session,
            "databases": Vec::from_iter(viewer.databases().all().filter(|db| may_list(&viewer, *db))),
            "indexes": search::indexes(&client),
            "types": value::labels_by_type(),
        }),
        "keys" if !may_list(&viewer, db) => return Err(Failure::new(403, MAY_NOT_LIST)),
        "keys" => {
            let scope: Scope = parse(request)?;
            if scope.pattern.as_ref().is_some_and(|it| it.len() > dstore_kv::Limits::default().pattern_bytes_max) {
                return Err(Failure::new(400, "The pattern is too long."));
            }
            let listed = listings.advance(&client, scope, LISTING_WAIT)?;
            json!(listed)
        }
        "forget" => {
            listings.forget(&viewer);
            json!({})
        }
        "value" => json!(value::read(&client.in_database(db), &parse(request)?)?),
        "search" => json!(search::search(&client, &parse(request)?)?),
        _ => return Err(Failure::new(404, "There is no such request.")),
    })
}

fn may_list(viewer: &Viewer, db: u8) -> bool {
    viewer.listed_patterns(db).is_none_or(|patterns| !patterns.is_empty())
}

fn parse<'a, T: Deserialize<'a>>(request: &'a Request) -> Result<T, Failure> {
    serde_json::from_slice(&request.body).map_err(|_| Failure::new(400, "The request is not understood."))
}
