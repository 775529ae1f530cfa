//! The web console: a page about the whole cluster, served by any node.
//!
//! | path | answer |
//! |---|---|
//! | `/` | the page; `/console.css`, the scripts and `/icon.svg` belong to it |
//! | `/console/state?after=S` | everything on it as JSON, with the points of its charts after this second; `slow=slowest`, `minute=S` and `skip=N` choose the slow requests, and `events_skip=N` the events |
//! | `/data` | the page that shows keys and values; the files below `/data/` belong to it |
//! | `/console/data/...` | `POST`: what that page asks, see [`data`] |
//! | `/console/login` | `POST` of `{"name": ..., "password": ...}`: begins a session |
//! | `/console/logout` | `POST`: ends it |
//!
//! A user may look who may run INFO, and sees the keys that EXISTS would tell. Where clients need no password, the page needs none
//! either, but only on the node's own machine.
//!
//! Against other web sites in the same browser: the session's cookie is `SameSite=Strict`; a `POST` must contain JSON, which no form can
//! send; a page without a login is only served under a numeric address or `localhost`, so no name can be pointed at it later.

mod ages;
mod archives;
mod audience;
mod data;
mod databases;
mod events;
mod history;
mod key_names;
mod page;
mod second_site;
mod sessions;
mod slow;
mod slow_syncs;
mod text;
mod warnings;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_config::random;
use dstore_driver::ClusterOverview;
use dstore_node::{Attempt, LogIn, Viewer};
use serde::{Deserialize, Serialize};

pub use self::audience::Audience;
pub(super) use self::data::Data;
use self::data::Largest;
use self::page::{Observations, Page, Visit};
use self::sessions::Sessions;
use super::http::{DATA_PREFIX, Method, Request, Response};

/// How long the answers of the nodes are used. The page asks once a second, and must learn of a dead node within two.
const SURVEY_LASTS: Duration = Duration::from_millis(500);

const JSON: &str = "application/json";

const NO_PASSWORD: &str = "Clients need no password here, so this page is only shown on the node's own machine. \
                           Give the user a password to look from elsewhere.";

const NO_USERS: &str = "This node does not know the users yet. Try again.";

const NO_DATA: &str = "This console shows you no data, because clients of this node need another address, a certificate or its Unix \
                       socket. Give admin_listen the IP address of the port for clients. With certificates, also set admin_tls.";

/// The answer to `/console/state`.
#[derive(Serialize)]
struct State {
    #[serde(flatten)]
    page: Page,
    #[serde(flatten)]
    largest: Largest,
}

/// What to do with a request.
pub(super) enum Step {
    /// Send this.
    Answer(Response),
    /// Ask all nodes, then call [`Console::show`].
    Overview,
    /// Check this password, then call [`Console::let_in`].
    LogIn(Attempt),
    /// Call [`Data::begin`] with the user of the session, if there is one.
    Data(Option<Viewer>),
}

/// The body of a login.
#[derive(Deserialize)]
struct Credentials {
    name: String,
    password: String,
}

/// The state of the web console of this node.
pub(super) struct Console {
    /// Browsers do not tell ports apart, so each node on a machine has a cookie of its own.
    cookie: String,
    has_tls: bool,
    pub(super) data: Data,
    audience: Audience,
    sessions: Sessions,
    observations: Observations,
    cluster: Option<(Instant, ClusterOverview)>,
}

impl Console {
    /// A console on this port.
    pub(super) fn new(port: u16, has_tls: bool, data: Data, audience: Audience) -> Console {
        let cookie = format!("dstore-{port}");
        Console {
            cookie,
            has_tls,
            data,
            audience,
            sessions: Sessions::default(),
            observations: Observations::default(),
            cluster: None,
        }
    }

    /// Begins to answer a request; none if it is not for the console.
    pub(super) fn begin(&mut self, now: Instant, request: &Request, from: IpAddr) -> Option<Step> {
        let file = |content_type, text: &'static str| {
            Some(Step::Answer(Response::new(200, content_type, Bytes::from_static(text.as_bytes()))))
        };
        match (request.method, &*request.path) {
            (Method::Get, "/") => file("text/html; charset=utf-8", include_str!("web/console.html")),
            (Method::Get, "/console.css") => file("text/css; charset=utf-8", include_str!("web/console.css")),
            (Method::Get, "/console.js") => file("text/javascript; charset=utf-8", include_str!("web/console.js")),
            (Method::Get, "/chart.js") => file("text/javascript; charset=utf-8", include_str!("web/chart.js")),
            (Method::Get, "/events.js") => file("text/javascript; charset=utf-8", include_str!("web/events.js")),
            (Method::Get, "/slow.js") => file("text/javascript; charset=utf-8", include_str!("web/slow.js")),
            (Method::Get, "/elements.js") => file("text/javascript; charset=utf-8", include_str!("web/elements.js")),
            (Method::Get, "/icon.svg") => file("image/svg+xml", include_str!("web/icon.svg")),
            (Method::Get, "/console/state") => {
                let is_fresh = |at: Instant| now.saturating_duration_since(at) < SURVEY_LASTS;
                let is_known = self.cluster.as_ref().is_some_and(|(at, _)| is_fresh(*at));
                Some(if is_known { Step::Answer(self.show(now, request, from)) } else { Step::Overview })
            }
            (Method::Post, "/console/login") => Some(match serde_json::from_slice(&request.body) {
                Ok(Credentials { name, password }) if request.is_json => Step::LogIn(Attempt {
                    address: std::net::SocketAddr::new(from, 0).to_string(),
                    name: name.into(),
                    password: password.into(),
                    has_waited: false,
                }),
                _ => Step::Answer(error(400, "a login is JSON with name and password")),
            }),
            (Method::Post, "/console/logout") if request.is_json => {
                self.token(request).into_iter().for_each(|token| self.sessions.end(token));
                Some(Step::Answer(Response::new(200, JSON, "{}")))
            }
            (Method::Post, path) if path.starts_with(DATA_PREFIX) => Some(self.admit_to_data(now, request, from)),
            (Method::Get, path) => data::file(path).and_then(|(content_type, text)| file(content_type, text)),
            _ => None,
        }
    }

    /// Checks where a request about data comes from. The node checks its user, for each command.
    fn admit_to_data(&mut self, now: Instant, request: &Request, from: IpAddr) -> Step {
        match self.token(request).and_then(|token| self.sessions.look_up(now, token)) {
            _ if !request.is_json => Step::Answer(error(400, "a request about data is JSON")),
            _ if !self.audience.admits(from) => Step::Answer(error(403, NO_DATA)),
            viewer if viewer.is_none_or(Viewer::is_open) && !is_local(request, from) => Step::Answer(error(401, "")),
            viewer => Step::Data(viewer.cloned()),
        }
    }

    /// What to ask the nodes for: the time after which samples are missing, and the users who look.
    pub(super) fn question(&self) -> (u64, Vec<Bytes>) {
        let mut users: Vec<Bytes> = self.sessions.names().map(Bytes::copy_from_slice).collect();
        users.push(Bytes::from_static(b"default"));
        users.sort_unstable();
        users.dedup();
        (self.observations.history.known_s(), users)
    }

    /// All nodes have answered, or did not in time.
    pub(super) fn learn(&mut self, now: Instant, mut cluster: ClusterOverview) {
        self.observations.history.learn(&mut cluster);
        self.cluster = Some((now, cluster));
    }

    /// The state as JSON, if the user may look.
    pub(super) fn show(&mut self, now: Instant, request: &Request, from: IpAddr) -> Response {
        let token = self.token(request);
        let Some((surveyed_at, cluster)) = &self.cluster else { return error(503, "nothing is known yet") };
        if are_users_in_doubt(cluster) {
            return error(503, NO_USERS);
        }
        let session = token.and_then(|token| self.sessions.look_up(now, token));
        let has_session = session.is_some();
        let viewer = match session {
            Some(viewer) => is_unchanged(viewer, cluster).then_some(viewer),
            None => cluster.users.get(&b"default"[..]).and_then(Option::as_ref).filter(|user| user.is_open()),
        };
        match viewer {
            Some(viewer) if viewer.is_open() && !is_local(request, from) => error(401, NO_PASSWORD),
            Some(viewer) if viewer.may_look() => {
                // The user may have lost its rights without this node's knowing.
                let limited = (!cluster.are_users_confirmed).then(|| viewer.without_keys());
                let visit = Visit { viewer: limited.as_ref().unwrap_or(viewer), has_session, query: &request.query };
                let page = Page::new(cluster, *surveyed_at, &mut self.observations, visit);
                let largest = if !self.audience.admits(from) {
                    Largest::refused(NO_DATA)
                } else if cluster.are_users_confirmed {
                    self.data.largest(viewer, from)
                } else {
                    Largest::refused(NO_USERS)
                };
                let state = State { page, largest };
                Response::new(200, JSON, serde_json::to_vec(&state).expect("plain data has a JSON form"))
            }
            _ => error(401, ""),
        }
    }

    /// The node has checked a password.
    pub(super) fn let_in(&mut self, now: Instant, request: &Request, from: IpAddr, answer: LogIn) -> Response {
        let viewer: Viewer = match answer {
            LogIn::Granted(viewer) if viewer.is_open() && !is_local(request, from) => return error(403, NO_PASSWORD),
            LogIn::Granted(viewer) if viewer.may_look() => viewer,
            LogIn::Granted(_) => return error(403, "This user may not look: it needs the right to run INFO."),
            LogIn::Refused => return error(403, "Name or password is wrong."),
            LogIn::Wait(_) | LogIn::TooEarly => return error(503, NO_USERS),
        };
        let Ok(token) = random::nonzero_u128() else { return error(503, "no random numbers") };
        if let Some((_, cluster)) = &self.cluster
            && !are_users_in_doubt(cluster)
        {
            self.sessions.make_room(|viewer| is_unchanged(viewer, cluster));
        }
        self.sessions.begin(now, token, viewer);
        let secure = if self.has_tls { "; Secure" } else { "" };
        let cookie = format!("{}={token:032x}; Path=/; HttpOnly; SameSite=Strict{secure}", self.cookie);
        Response { cookie: Some(cookie), ..Response::new(200, JSON, "{}") }
    }

    /// The random number in the session's cookie.
    fn token(&self, request: &Request) -> Option<u128> {
        let mut cookies = request.cookies.split(';').filter_map(|cookie| cookie.trim().split_once('='));
        let (_, token) = cookies.find(|(name, _)| *name == self.cookie)?;
        u128::from_str_radix(token, 16).ok()
    }
}

/// Whether a request comes from this machine: not through a proxy, and not from the page of a web site whose name was pointed here.
fn is_local(request: &Request, from: IpAddr) -> bool {
    let host = match request.host.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => host,
        _ => &*request.host,
    };
    let is_number = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    from.to_canonical().is_loopback() && !request.is_proxied && (is_number || host.eq_ignore_ascii_case("localhost"))
}

/// An error, whose text the page shows.
fn error(status: u16, text: &str) -> Response {
    Response::new(status, JSON, serde_json::json!({ "error": text }).to_string())
}

/// `default` always exists, so it is missing only while the node's users may be stale.
fn are_users_in_doubt(cluster: &ClusterOverview) -> bool {
    matches!(cluster.users.get(&b"default"[..]), Some(None))
}

/// A user that was changed in any way must log in again. One that has logged in since the overview was not looked up in it.
fn is_unchanged(viewer: &Viewer, cluster: &ClusterOverview) -> bool {
    cluster.users.get(viewer.name()).is_none_or(|user| user.as_ref() == Some(viewer))
}

#[cfg(test)]
pub(super) mod tests;
