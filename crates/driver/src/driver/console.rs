//! The web console's logins and overviews. Both wait until a leader has confirmed the node's users, as the commands do that reach no leader.

use std::time::{Duration, Instant};

use dstore_net::Net;
use dstore_node::{Attempt, LogIn, OVERVIEW, OverviewAsked};
use dstore_rpc::CallOptions;

use super::Driver;
use crate::platform::Platform;
use crate::status::{Callback, ClusterOverview, OVERVIEW_TIMEOUT, OverviewRequest};

/// Without a confirmation in this time, a login is refused.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(2);
/// Without a confirmation in this time, an overview is collected for a page that names no keys.
const OVERVIEW_WAIT_MAX: Duration = Duration::from_millis(500);

/// What the console asks of the node on behalf of its users.
pub(super) enum ConsoleRequest {
    LogIn(Box<Attempt>, Callback<LogIn>),
    Overview(Box<OverviewRequest>),
}

/// A request that waits for the answer to a question about the users.
pub(super) struct HeldRequest {
    question: u64,
    until: Instant,
    request: ConsoleRequest,
}

impl<P: Platform> Driver<P> {
    pub(super) fn hold_console_request(&mut self, net: &mut Net<Self>, request: ConsoleRequest) {
        let wait_max = match request {
            ConsoleRequest::LogIn(..) => LOGIN_WAIT_MAX,
            ConsoleRequest::Overview(_) => OVERVIEW_WAIT_MAX,
        };
        let question = self.node.want_users_confirmed();
        self.console_requests.push(HeldRequest { question, until: net.now() + wait_max, request });
        // The node asks its question at the end of the turn.
        self.drive(net, |_| ());
    }

    /// Serves the requests whose question is answered, or will not be in time.
    #[cold]
    pub(super) fn release_console_requests(&mut self, now: Instant) {
        for held in std::mem::take(&mut self.console_requests) {
            let verdict = self.node.are_users_confirmed(self.platform.now(), held.question);
            let Some(is_confirmed) = verdict.or((now >= held.until).then_some(false)) else {
                self.console_requests.push(held);
                continue;
            };
            match held.request {
                ConsoleRequest::LogIn(attempt, done) if is_confirmed => {
                    done(self.node.log_in(self.platform.now(), &attempt));
                }
                ConsoleRequest::LogIn(_, done) => done(LogIn::TooEarly),
                ConsoleRequest::Overview(request) => self.collect_overviews(now, *request, is_confirmed),
            }
        }
    }

    /// Asks the core and all connected peers for their overviews.
    fn collect_overviews(&mut self, now: Instant, request: OverviewRequest, are_users_confirmed: bool) {
        let OverviewRequest { after_s, users, done } = request;
        let (identity, peers) = (self.peers.identity(), self.peers.connected());
        let own = self.node.overview(self.platform.now(), after_s).map_err(|error| error.to_string());
        let users = users.iter().map(|name| (name.clone(), self.node.viewer(name))).collect();
        let history = self.node.samples().iter().cloned().collect();
        let events = self.node.cluster_events().iter().cloned().collect();
        let now_s = self.platform.now().wall_ms() / 1000;
        let own = ClusterOverview {
            identity,
            nodes: [(identity.node, own)].into(),
            users,
            are_users_confirmed,
            history,
            events,
            now_s,
        };
        let round = self.overviews.begin(own, peers.len(), done);
        for node in peers {
            let options = CallOptions::deadline(now + OVERVIEW_TIMEOUT);
            self.peers.rpc().call(
                now,
                node,
                OVERVIEW,
                &OverviewAsked { after_s },
                options,
                move |driver, _, answer| {
                    driver.overviews.handle_answer(round, node, answer);
                },
            );
        }
    }
}
