//! The monitoring interface of a node and its web console: HTTP on a separate port, `admin_listen`.
//!
//! | path | answer |
//! |---|---|
//! | `/healthz` | 200 while the process works, from its start on; 503 once it must stop |
//! | `/readyz` | 200 when clients can be sent here; 503 with the reason otherwise |
//! | `/metrics` | all metrics, for Prometheus |
//! | `/status` | the status of the node, as JSON |
//! | `/` | the web console, see the module `pages` |
//!
//! The port has its own thread, which starts before the node opens its data. Once the node serves, the thread asks its loop for a
//! [`Snapshot`], at most once per second however many requests there are. So every answer also proves that the loop works, at almost
//! no cost to clients. These paths change nothing and tell no secrets, so they need no password. The
//! console shows keys and values, so it does.

mod http;
mod metrics;
mod pages;
mod snapshot;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_driver::{ClusterOverview, Visit};
use dstore_net::{
    Address, Application, ConnectionConfig, ConnectionId, Context, Decoded, ListenerConfig, LoopConfig, LoopThread,
    Mailbox, Net, Protocol, TimerId, TlsServer,
};
use dstore_node::{Attempt, LogIn, Viewer};

use self::http::{DATA_BODY_BYTES_MAX, HEAD_BYTES_MAX, Refusal, Request, Response};
pub use self::pages::Audience;
use self::pages::{Console, Data, Step};
pub use self::snapshot::Snapshot;
// For the server's tests, which read `/status`.
#[doc(hidden)]
pub use self::snapshot::sample;

/// Maximum number of monitoring connections. Beyond it the oldest is closed; its client can reconnect.
pub const WATCHERS_MAX: usize = 64;

/// Connections accepted per turn. The limit may be exceeded by this many until the oldest are closed.
const ACCEPTS_PER_TURN: usize = 8;

/// Connections without a request for this long are closed. Scrape intervals are seconds to a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a snapshot is used.
const SNAPSHOT_LASTS: Duration = Duration::from_secs(1);

/// If the node's loop does not answer within this time, requests fail with an error.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// A question to the node's loop. The answer is the [`News`] of the same name.
pub enum Question {
    /// How is this node?
    Snapshot,
    /// How are all nodes? With the time after which samples are wanted, and the users to look up.
    Overview(u64, Vec<Bytes>),
    /// Is this password right? Asked for this connection.
    LogIn(ConnectionId, Attempt),
    /// Run these commands. The visit takes its answer itself.
    Visit(Box<Visit>),
}

/// Asks a node's loop, which posts its answer to the mailbox. False if the loop has ended.
pub type Ask = Box<dyn Fn(Question, Mailbox<News>) -> bool + Send>;

/// A message from the rest of the process to the admin thread.
pub enum News {
    /// The node serves from now on; its status can be requested with this function.
    Serves(Ask),
    /// The status of the node.
    Snapshot(Box<Snapshot>),
    /// The status of all nodes.
    Overview(Box<ClusterOverview>),
    /// The answer to an attempt to log in.
    LogIn(ConnectionId, LogIn),
    /// A thread of the console has commands for the node.
    Visit(Box<Visit>),
    /// Such a thread has answered the request of a connection.
    Data(ConnectionId, Box<(Request, Response)>),
}

/// Timers of the admin loop.
#[derive(Clone, Copy)]
enum Timer {
    /// The node has not answered the questions of these requests.
    Timeout(Topic),
    /// An attempt to log in has waited long enough, or the node has not answered it.
    LogIn(ConnectionId),
}

/// Starts the admin thread, listening at `address`, with TLS if `tls` is given. Returns its mailbox and the local address.
/// The console shows data only to `audience`.
///
/// # Errors
///
/// The address cannot be listened on, or no thread could be started.
pub fn open(
    address: SocketAddr,
    tls: Option<TlsServer>,
    audience: Audience,
) -> std::io::Result<(Mailbox<News>, SocketAddr)> {
    let room = LoopConfig { accepts_per_turn_max: ACCEPTS_PER_TURN, ..LoopConfig::default() };
    let (thread, address) = LoopThread::spawn("admin", room, move |net| {
        let connection = ConnectionConfig {
            input_bytes_max: HEAD_BYTES_MAX + DATA_BODY_BYTES_MAX,
            idle_timeout: Some(IDLE_TIMEOUT),
            close_timeout: Duration::from_secs(5),
            ..ConnectionConfig::default()
        };
        let speak_tls = Response::text(400, "this port is for HTTPS\n");
        let has_tls = tls.is_some();
        let tls =
            tls.map(|tls| tls.with_answer_to_plaintext([speak_tls.head(false), speak_tls.body.to_vec()].concat()));
        let config = ListenerConfig { connection, connections_max: WATCHERS_MAX, tls, ..ListenerConfig::default() };
        let id = net.listen(&Address::Tcp(address), config, |_, peer| {
            Some(Watcher { from: peer.tcp().map_or(IpAddr::from([0, 0, 0, 0]), |peer| peer.ip()) })
        })?;
        let address = net.listener_address(id).and_then(Address::tcp).unwrap_or(address);
        let mailbox = net.mailbox();
        let data = Data::new(Arc::new(move |visit| drop(mailbox.post(News::Visit(Box::new(visit))))));
        let desk = Desk {
            mailbox: net.mailbox(),
            node: None,
            known: None,
            console: Console::new(address.port(), has_tls, data, audience),
            waiting: [Line::default(), Line::default()],
            attempts: BTreeMap::new(),
        };
        Ok((desk, address))
    })?;
    // The thread answers until the process ends.
    Ok((thread.mailbox(), address))
}

/// A request and where it comes from.
type Asked = (Request, IpAddr);

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Topic {
    /// The status of this node.
    Snapshot,
    /// The status of all nodes.
    Overview,
}

/// What the node must be asked before a request can be answered.
enum Needs {
    Status(Topic),
    Password(Attempt),
    Data(Option<Viewer>),
}

/// Requests that wait for an answer of the node. It is asked once for all of them.
#[derive(Default)]
struct Line {
    requests: Vec<(ConnectionId, Asked)>,
    /// A timeout that runs while requests wait.
    timeout: Option<TimerId>,
}

/// An attempt to log in.
struct PendingLogIn {
    asked: Asked,
    attempt: Attempt,
    /// Whether it pauses because of wrong passwords. Otherwise it waits for the node.
    is_pausing: bool,
    /// Ends the pause or the wait.
    timer: TimerId,
}

/// The application of the admin loop: what is known of the node, and the requests that wait for more.
struct Desk {
    mailbox: Mailbox<News>,
    /// Asks the node; set once it serves.
    node: Option<Ask>,
    known: Option<Known>,
    console: Console,
    /// By the number of their [`Topic`].
    waiting: [Line; 2],
    attempts: BTreeMap<ConnectionId, PendingLogIn>,
}

/// A snapshot and its encoded metrics.
struct Known {
    at: Instant,
    snapshot: Snapshot,
    /// Encoded at the first request.
    metrics: Option<Bytes>,
}

impl Application for Desk {
    type Mail = News;
    type Timer = Timer;

    fn on_mail(&mut self, net: &mut Net<Self>, news: News) {
        match news {
            News::Serves(node) => self.node = Some(node),
            News::Snapshot(snapshot) => {
                self.known = Some(Known { at: net.now(), snapshot: *snapshot, metrics: None });
                self.answer_waiting(net, Topic::Snapshot, None);
            }
            News::Overview(cluster) => {
                self.console.learn(net.now(), *cluster);
                self.answer_waiting(net, Topic::Overview, None);
            }
            News::LogIn(id, answer) => self.let_in(net, id, answer),
            News::Visit(visit) => _ = self.put(Question::Visit(visit)),
            News::Data(id, answered) => answer_late(net, id, &answered.1, &answered.0),
        }
    }

    fn on_timer(&mut self, net: &mut Net<Self>, _: TimerId, timer: Timer) {
        match timer {
            Timer::Timeout(topic) => {
                self.waiting[topic as usize].timeout = None;
                self.answer_waiting(net, topic, Some(&silent()));
            }
            Timer::LogIn(id) => match self.attempts.remove(&id) {
                Some(PendingLogIn { asked, attempt, is_pausing: true, .. }) => {
                    self.try_log_in(net, id, asked, Attempt { has_waited: true, ..attempt });
                }
                Some(PendingLogIn { asked, .. }) => answer_late(net, id, &silent(), &asked.0),
                None => {}
            },
        }
    }
}

fn silent() -> Response {
    Response::text(503, format!("the node's loop has not answered for {} s\n", ANSWER_WITHIN.as_secs()))
}

impl Desk {
    /// Answers a request, or returns what must be known first.
    fn answer(&mut self, now: Instant, (request, from): &Asked) -> Result<Response, Needs> {
        let step = self.console.begin(now, request, *from);
        match step {
            Some(Step::Answer(response)) => return Ok(response),
            Some(Step::Data(viewer)) => return Err(Needs::Data(viewer)),
            Some(Step::Overview) if self.node.is_some() => return Err(Needs::Status(Topic::Overview)),
            Some(Step::LogIn(attempt)) if self.node.is_some() => return Err(Needs::Password(attempt)),
            _ => {}
        }
        if self.node.is_none() {
            return Ok(match &*request.path {
                "/healthz" => Response::text(200, "ok\n"),
                _ => Response::text(503, "the node is starting and does not serve yet\n"),
            });
        }
        let known = self.known.as_mut().filter(|known| now.saturating_duration_since(known.at) < SNAPSHOT_LASTS);
        known.map(|known| known.answer(&request.path)).ok_or(Needs::Status(Topic::Snapshot))
    }

    /// Holds a request until the node has answered.
    fn ask(&mut self, net: &mut Net<Self>, id: ConnectionId, asked: Asked, topic: Topic) {
        let line = &mut self.waiting[topic as usize];
        line.requests.push((id, asked));
        if line.requests.len() > 1 {
            return;
        }
        let question = match topic {
            Topic::Snapshot => Question::Snapshot,
            Topic::Overview => {
                let (after_s, users) = self.console.question();
                Question::Overview(after_s, users)
            }
        };
        if self.put(question) {
            let timer = net.insert_timer(net.now() + ANSWER_WITHIN, Timer::Timeout(topic));
            self.waiting[topic as usize].timeout = Some(timer);
        } else {
            // The node's loop has ended, so the process is about to end.
            self.answer_waiting(net, topic, Some(&Response::text(503, "the node is stopping\n")));
        }
    }

    /// Asks the node. False if its loop has ended.
    fn put(&self, question: Question) -> bool {
        self.node.as_ref().is_some_and(|ask| ask(question, self.mailbox.clone()))
    }

    /// Answers the waiting requests: from what is known now, or all with `instead`.
    fn answer_waiting(&mut self, net: &mut Net<Self>, topic: Topic, instead: Option<&Response>) {
        let Line { requests, timeout } = std::mem::take(&mut self.waiting[topic as usize]);
        if let Some(timer) = timeout {
            net.remove_timer(timer);
        }
        for (id, (request, from)) in requests {
            let response = match (instead, &mut self.known) {
                (Some(instead), _) => instead.clone(),
                (None, _) if topic == Topic::Overview => self.console.show(net.now(), &request, from),
                (None, Some(known)) => known.answer(&request.path),
                (None, None) => Response::text(503, "nothing is known\n"),
            };
            answer_late(net, id, &response, &request);
        }
    }

    /// Has another thread answer a request about data.
    fn read_data(&self, net: &mut Net<Self>, id: ConnectionId, asked: Asked, viewer: Option<Viewer>) {
        let (mailbox, request) = (self.mailbox.clone(), asked.0.clone());
        let done = move |response| drop(mailbox.post(News::Data(id, Box::new((request, response)))));
        if let Some(refusal) = self.console.data.begin(asked.clone(), viewer, done) {
            answer_late(net, id, &refusal, &asked.0);
        }
    }

    /// Has the node check a password.
    fn try_log_in(&mut self, net: &mut Net<Self>, id: ConnectionId, asked: Asked, attempt: Attempt) {
        if !self.put(Question::LogIn(id, attempt.clone())) {
            return answer_late(net, id, &Response::text(503, "the node is stopping\n"), &asked.0);
        }
        let timer = net.insert_timer(net.now() + ANSWER_WITHIN, Timer::LogIn(id));
        self.attempts.insert(id, PendingLogIn { asked, attempt, is_pausing: false, timer });
    }

    /// The node has checked a password, or wants the client to wait because of wrong ones.
    fn let_in(&mut self, net: &mut Net<Self>, id: ConnectionId, answer: LogIn) {
        let Some(PendingLogIn { asked, attempt, timer, .. }) = self.attempts.remove(&id) else { return };
        net.remove_timer(timer);
        if let LogIn::Wait(pause) = answer {
            let timer = net.insert_timer(net.now() + pause, Timer::LogIn(id));
            self.attempts.insert(id, PendingLogIn { asked, attempt, is_pausing: true, timer });
            return;
        }
        let (request, from) = asked;
        let response = self.console.let_in(net.now(), &request, from, answer);
        answer_late(net, id, &response, &request);
    }
}

/// Answers a request whose connection was paused.
fn answer_late(net: &mut Net<Desk>, id: ConnectionId, response: &Response, request: &Request) {
    respond(net, id, response, request.keep_alive);
    net.resume(id);
}

fn respond(net: &mut Net<Desk>, id: ConnectionId, response: &Response, keep_alive: bool) {
    net.write(id, &response.head(keep_alive));
    net.write_bytes(id, response.body.clone());
    if !keep_alive {
        net.close(id);
    }
}

/// A connection of a monitoring system or a browser.
struct Watcher {
    from: IpAddr,
}

impl Protocol<Desk> for Watcher {
    type Message<'a> = Result<Request, Refusal>;
    type Error = Infallible;

    fn decode(&mut self, input: &[u8]) -> Result<Decoded<Self::Message<'_>>, Infallible> {
        Ok(match http::decode(input) {
            Ok(None) => Decoded::Incomplete { needed: 0 },
            Ok(Some((request, length))) => Decoded::Message(Ok(request), length),
            Err(refusal) => Decoded::Message(Err(refusal), input.len()),
        })
    }

    fn process(&mut self, desk: &mut Desk, cx: &mut Context<'_, Desk>, request: Result<Request, Refusal>) {
        let id = cx.id();
        match request {
            Ok(request) => {
                let asked = (request, self.from);
                match desk.answer(cx.now(), &asked) {
                    Ok(response) => respond(cx.net, id, &response, asked.0.keep_alive),
                    Err(Needs::Password(attempt)) => {
                        cx.pause();
                        desk.try_log_in(cx.net, id, asked, attempt);
                    }
                    Err(Needs::Data(viewer)) => {
                        cx.pause();
                        desk.read_data(cx.net, id, asked, viewer);
                    }
                    Err(Needs::Status(topic)) => {
                        cx.pause();
                        desk.ask(cx.net, id, asked, topic);
                    }
                }
            }
            Err(refusal) => respond(cx.net, id, &refusal.response(), false),
        }
    }
}

impl Known {
    fn answer(&mut self, path: &str) -> Response {
        let snapshot = &self.snapshot;
        let verdict = |healthy: Result<(), String>| match healthy {
            Ok(()) => Response::text(200, "ok\n"),
            Err(why) => Response::text(503, format!("{why}\n")),
        };
        match path {
            "/metrics" => {
                let page = self.metrics.get_or_insert_with(|| metrics::encode(snapshot).into());
                Response::new(200, metrics::CONTENT_TYPE, page.clone())
            }
            "/healthz" => verdict(snapshot.health()),
            "/readyz" => match snapshot.readiness() {
                Ok(()) => {
                    let lines: String = snapshot.remarks().iter().map(|remark| format!("{remark}\n")).collect();
                    Response::text(200, format!("ok\n{lines}"))
                }
                not_ready => verdict(not_ready),
            },
            "/status" => {
                let mut body = serde_json::to_string_pretty(snapshot).expect("plain data has a JSON form");
                body.push('\n');
                Response::new(200, "application/json", body)
            }
            _ => Response::text(404, "there are /, /metrics, /healthz, /readyz and /status\n"),
        }
    }
}

#[cfg(test)]
mod tests;
