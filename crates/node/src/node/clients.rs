//! Events from clients' connections, and when the driver should stop reading them.

use bytes::Bytes;
use dstore_gateway::{ClientAddress, PlainCommand, RdbClientState, RdbStep};
use dstore_resp::Reply;
use dstore_storage::Engine;
use dstore_wire::{Now, ReplyBudget, SessionId};

use super::Node;
use crate::NodeError;

impl<E: Engine> Node<E> {
    /// A client connected.
    pub fn connect(&mut self, now: Now, address: ClientAddress) -> SessionId {
        let session = self.gateway.connect(now, address);
        self.drain_gateway(now);
        session
    }

    /// A client that has just connected has a valid certificate that names a user.
    pub fn present_certificate(&mut self, now: Now, session: SessionId, name: Bytes) {
        self.gateway.present_certificate(now, session, name);
    }

    /// Opens a session with all rights for a thread of this node's own process. [`Node::disconnect`] ends it.
    pub fn connect_internal(&mut self, now: Now) -> SessionId {
        self.gateway.connect_internal(now)
    }

    /// A client disconnected. Its requests in flight are still executed.
    pub fn disconnect(&mut self, session: SessionId) {
        self.gateway.disconnect(session);
        self.backups.end(session);
        self.drain_gateway(self.now);
    }

    /// Handles a request of a session. Replies come from [`Node::poll_output`] in request order: now, or after [`Node::end_turn`].
    pub fn handle_request(&mut self, now: Now, id: SessionId, args: Vec<Bytes>) -> Result<(), NodeError> {
        self.gateway.handle_request(at!(self, now), id, args);
        self.drain_gateway(now);
        self.process.take_failure()
    }

    /// Handles consecutive requests of a session, as [`Node::handle_request`] would handle each.
    pub fn handle_run(&mut self, now: Now, id: SessionId, commands: Vec<PlainCommand>) -> Result<(), NodeError> {
        self.gateway.handle_run(at!(self, now), id, commands);
        self.drain_gateway(now);
        self.process.take_failure()
    }

    /// Answers input that is not a valid request, after the replies still owed, then closes the session.
    pub fn refuse(&mut self, id: SessionId, reply: Reply) {
        self.gateway.refuse(id, reply);
        self.drain_gateway(self.now);
    }

    /// The first step before a stop: answers what is in flight, and passes the role of the primary on. [`Node::hang_up_all`] follows after its end.
    pub fn hand_over_clients(&mut self, now: Now) {
        self.gateway.begin_handover(at!(self, now), false);
    }

    /// Whether [`Node::hand_over_clients`] is still under way. It ends within five seconds.
    pub fn is_handing_over_clients(&self) -> bool {
        self.gateway.is_handing_over()
    }

    /// Closes every session after its last reply and takes no further requests: this node is about to stop.
    pub fn hang_up_all(&mut self) {
        self.gateway.hang_up_all(at!(self, self.now));
        self.drain_gateway(self.now);
    }

    /// The last step before a stop: tells the other nodes that their subscribers have missed nothing, if that is so. Returns whether
    /// there are messages to send.
    pub fn finish_messages(&mut self) -> bool {
        if self.leads() {
            return false;
        }
        self.gateway.finish_messages();
        let before = self.outputs.len();
        self.drain_gateway(self.now);
        self.outputs.len() > before
    }

    /// A message for a peer was dropped, because the peer is away or slow.
    pub fn handle_unsent(&mut self, peer: dstore_raft::NodeId, method: u32) {
        self.gateway.handle_unsent(peer, method);
    }

    /// Closes the session after its last reply and takes no further requests from it.
    pub fn hang_up(&mut self, id: SessionId) {
        self.gateway.hang_up(id);
        self.drain_gateway(self.now);
    }

    /// The client has closed its sending side, behind requests that are not read yet.
    pub fn announce_end_of_input(&mut self, id: SessionId) {
        self.gateway.announce_end_of_input(id);
        self.drain_gateway(self.now);
    }

    /// The client has closed its sending side, and all its requests were read.
    pub fn end_of_input(&mut self, id: SessionId) {
        self.gateway.end_of_input(id);
        self.drain_gateway(self.now);
    }

    /// The client reads too slowly: its requests wait until [`Node::go_on`].
    pub fn stall(&mut self, id: SessionId) {
        self.gateway.stall(id);
    }

    /// The client has caught up with its replies.
    pub fn go_on(&mut self, now: Now, id: SessionId) {
        self.gateway.go_on(now, id);
    }

    /// Carries out a step in answering an [`Output::Rdb`](crate::Output::Rdb).
    pub fn advance_rdb(&mut self, id: SessionId, step: RdbStep) {
        self.gateway.advance_rdb(id, step);
        self.drain_gateway(self.now);
    }

    /// Whether a client takes more of its `.rdb` file. The outputs of the last step must have been carried out.
    pub fn rdb_client_state(&self, id: SessionId) -> RdbClientState {
        self.gateway.rdb_client_state(id)
    }

    /// Whether the client may send commands: it has authenticated, or no password is required.
    pub fn is_authenticated(&self, id: SessionId) -> bool {
        self.gateway.is_authenticated(id)
    }

    /// Whether the gateway reads nothing more from a client for now: too many of its requests wait.
    pub fn is_paused(&self, id: SessionId) -> bool {
        self.gateway.is_paused(id)
    }

    /// Approximate memory held for a client: waiting and queued requests, unsent replies, watched keys.
    pub fn client_bytes(&self, id: SessionId) -> usize {
        self.gateway.client_bytes(id)
    }

    /// Whether the client asked to be evicted last when clients use too much memory.
    pub fn goes_last(&self, id: SessionId) -> bool {
        self.gateway.goes_last(id)
    }

    /// Whether the driver, which has read so many requests in this turn, should end the turn.
    pub fn is_turn_full(&self, requests: usize) -> bool {
        requests >= crate::group_commit::TURN_REQUESTS_MAX
    }

    /// Whether the driver should read no further request of this client for now.
    ///
    /// A log or engine that lags holds back everybody, and soon catches up. Unanswered requests may wait for long, so they hold back only
    /// the clients that have some. Each other client can add one request, as it could at the end of the congestion.
    #[inline]
    pub fn throttles(&self, id: SessionId) -> bool {
        let bytes_max = self.ranges.resources().limits.inflight_bytes_max;
        self.ranges.is_congested()
            || (self.gateway.waiting_bytes() > bytes_max && self.gateway.owes_replies(id))
            || self.quota_left(id) == Some(0)
    }

    /// How many more commands the client may send before it is throttled for their number; none if there is no such limit now.
    #[inline]
    pub fn quota_left(&self, id: SessionId) -> Option<usize> {
        self.gateway.quota_left(id)
    }

    /// Tells whether an I/O thread lags behind its replies. Messages for subscribers wait meanwhile.
    pub fn set_threads_lag(&mut self, lag: bool) {
        self.gateway.set_threads_lag(lag);
    }

    /// The memory of replies.
    pub fn replies(&self) -> &ReplyBudget {
        &self.ranges.resources().pool.replies
    }

    /// Whether committed entries wait because the engine is busy.
    pub fn is_behind(&self) -> bool {
        self.ranges.is_behind()
    }
}
