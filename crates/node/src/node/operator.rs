//! What an operator sets and sees: addresses, handover, ranges, status.

use bytes::Bytes;
use dstore_gateway::{ClientCounts, OperatorRequest};
use dstore_range::{AppliedState, SYSTEM_RANGE};
use dstore_resp::Reply;
use dstore_rpc::{NodeId, Status};
use dstore_storage::{Engine, LogIndex, RangeId};
use dstore_wire::history::Samples;
use dstore_wire::messages::{ADMINISTER, Administer, Administered};
use dstore_wire::operations::Inspect;
use dstore_wire::overview::{Cut, OVERVIEW, Overview, PlacedRange, PlacementOverview, Sample};
use dstore_wire::traffic::Crossing;
use dstore_wire::{Now, SessionId};
use prost::Message as _;

use super::Node;
use crate::NodeError;
use crate::cluster::membership::Announced;
use crate::cluster::store::Store;
use crate::descriptors::cut;
use crate::operator_calls::{NO_LEADER, progress, row};
use crate::status::overview::overview;
use crate::status::placement::{placed_ranges, placement};
use crate::status::totals::Totals;
use crate::status::view::NodeView;
use crate::status::{NodeStatus, Stats};

impl<E: Engine> Node<E> {
    /// Sets the address that clients connect to, once it is known.
    pub fn set_client_address(&mut self, address: std::net::SocketAddr) {
        self.cluster.membership.change_own_record(|own| own.client_address = address.to_string());
        self.gateway.set_client_address(address);
    }

    /// Whether a recovery has gone on without this node. Its data may then have writes that the cluster has lost.
    pub fn is_lost(&self) -> bool {
        let registry = self.cluster.membership.registry();
        registry.is_lost(registry.own().id())
    }

    /// Sets the Unix socket that clients connect to, on a node that has no port for them. Tools on its machine find it by this.
    pub fn set_client_socket(&mut self, path: &str) {
        self.cluster.membership.change_own_record(|own| own.client_address = format!("unix:{path}"));
    }

    /// Sets the addresses that clients are told, once the listeners are open.
    pub fn announce(&mut self, announced: Announced) {
        self.gateway.set_tls_listener(announced.tls.as_ref().map(|(listener, _)| *listener));
        self.cluster.membership.change_own_record(|own| {
            own.announced = announced.address;
            own.announced_tls = announced.tls.map(|(_, address)| address).unwrap_or_default();
        });
    }

    /// Whether the cluster has committed this node's addresses, so that its peers find it after any restart.
    pub fn is_recorded(&self) -> Result<bool, NodeError> {
        self.cluster.membership.is_recorded(&self.ranges)
    }

    /// Starts to transfer the leadership of every range that this node leads to the best candidate. It completes in later turns, or is given up
    /// after an election timeout. False if there is nothing to wait for.
    pub fn hand_over(&mut self, now: Now) -> bool {
        self.cluster.health.retire(now, &self.ranges, &mut self.outputs);
        let mut begun = false;
        for range in self.ranges.led() {
            let Ok(to) = self.ranges.hand_over(now, range, None) else { continue };
            tracing::info!("range {range}: transferring leadership to node {to:016x}");
            begun = true;
        }
        begun
    }

    /// Whether this node leads any range or is still handing one over.
    pub fn leads(&self) -> bool {
        !self.ranges.led().is_empty()
    }

    /// Carries out a client's KV.SHARDING, or passes it on to the system range's leader.
    pub(super) fn handle_operator_request(&mut self, now: Now, session: SessionId, request: OperatorRequest) {
        let reply = match (self.ranges.leader(SYSTEM_RANGE), request) {
            (_, OperatorRequest::Administer(request)) => return self.relay(now, session, request),
            (_, OperatorRequest::Crossings) => Ok(self.list_crossings()),
            (Some(leader), request) if leader != self.ranges.me() => {
                return self.outputs.push_back(self.operator_calls.begin(session, request, leader));
            }
            (_, OperatorRequest::List) => self.list_ranges(Vec::new()),
            (None, OperatorRequest::Reshape(_)) => Ok(Reply::error(NO_LEADER)),
            (Some(me), OperatorRequest::Reshape(reshape)) => {
                let (plan, request) = (reshape.plan, Administer { reshape: Some(*reshape), ..Administer::default() });
                self.administer(now, me, &request).map(|answer| progress(answer, plan))
            }
        };
        self.answer_operator(now, session, reply);
    }

    /// Handles a request from an operator, or from a node that joins.
    pub(super) fn administer(
        &mut self,
        now: Now,
        from: NodeId,
        request: &Administer,
    ) -> Result<Administered, NodeError> {
        let answer =
            self.cluster.administer(now, from, request, self.process.host(), &mut self.ranges, &mut self.outputs);
        self.invalidate_lost_writes();
        answer
    }

    /// Answers another node's request about this node's replicas.
    pub(super) fn inspect(&mut self, now: Now, request: &Inspect) -> Result<Bytes, NodeError> {
        let report = self.cluster.inspect(now, request, &mut self.ranges, &mut self.outputs)?;
        self.invalidate_lost_writes();
        Ok(report.encode_to_vec().into())
    }

    /// Clients may have cached values that a recovery loses.
    fn invalidate_lost_writes(&mut self) {
        if self.cluster.inspections.take_recovered() {
            self.streams.forget_passed();
            self.drop_caches_if(true);
        }
    }

    /// The reply to KV.SHARDING CROSSINGS.
    fn list_crossings(&self) -> Reply {
        let number = |number: u64| Reply::Integer(number.try_into().unwrap_or(i64::MAX));
        let row = |Crossing { left, right, first, last, commands, .. }| {
            let keys = [first, last].map(|key| cut(&key).unwrap_or_default());
            let keys = keys.into_iter().flat_map(|Cut { db, name }| [number(db.into()), Reply::Bulk(name)]);
            Reply::Array([number(left), number(right)].into_iter().chain(keys).chain([number(commands)]).collect())
        };
        Reply::Array(self.cluster.traffic.of_cluster().crossings.into_iter().map(row).collect())
    }

    /// Carries out a client's KV.CLUSTER, or passes it on to the node that is responsible.
    pub(super) fn relay(&mut self, now: Now, session: SessionId, mut request: Box<Administer>) {
        if let Some(archive) = &mut request.archive {
            self.complete_archive_request(archive);
        }
        let me = self.ranges.me();
        let answer = match self.administer(now, me, &request) {
            Ok(answer) => answer,
            Err(error) => return self.process.fail(error),
        };
        // A node that leaves may still lead, and a new one may have taken the address of one that is gone.
        let others = self.cluster.registry().all().filter(|it| it.node != me.0 && !it.peer_address.is_empty());
        let named = others.filter(|it| it.peer_address == answer.peer_address);
        match named.max_by_key(|it| (!it.is_removed(), it.removed_at_ms)).map(|it| NodeId(it.node)) {
            Some(leader) => {
                self.outputs.push_back(self.operator_calls.begin(session, OperatorRequest::Administer(request), leader))
            }
            None => self.answer_relayed(now, session, request, Some(answer)),
        }
    }

    /// The call to a leader has ended.
    pub(super) fn handle_operator_reply(&mut self, now: Now, call: u64, result: Result<Bytes, Status>) {
        let Some((session, request)) = self.operator_calls.end(call) else { return };
        let reply = match request {
            OperatorRequest::List => {
                let told = OVERVIEW.decode_reply(result).ok().and_then(|told| told.placement);
                self.list_ranges(told.map(|placement| placement.ranges).unwrap_or_default())
            }
            OperatorRequest::Crossings => Ok(self.list_crossings()),
            OperatorRequest::Administer(request) => {
                return self.answer_relayed(now, session, request, ADMINISTER.decode_reply(result).ok());
            }
            OperatorRequest::Reshape(asked) => {
                let answer = ADMINISTER.decode_reply(result);
                Ok(answer.map_or_else(|_| Reply::error(NO_LEADER), |answer| progress(answer, asked.plan)))
            }
        };
        self.answer_operator(now, session, reply);
    }

    fn answer_operator(&mut self, now: Now, session: SessionId, reply: Result<Reply, NodeError>) {
        match reply {
            Ok(reply) => self.gateway.answer_operator(at!(self, now), session, reply),
            Err(error) => self.process.fail(error),
        }
    }

    /// Lists the ranges that the system range's leader has `told`, or else those that this node knows.
    fn list_ranges(&self, told: Vec<PlacedRange>) -> Result<Reply, NodeError> {
        let placed = if told.is_empty() { placed_ranges(&self.ranges)? } else { told };
        let rows = self.rows_without_placement(&placed)?.unwrap_or_else(|| placed.iter().map(row).collect());
        Ok(Reply::Array(rows.into_iter().map(Reply::Array).collect()))
    }

    /// How far a range is applied.
    pub fn applied(&self, range: RangeId) -> Option<AppliedState> {
        self.ranges.get(range).map(|replica| replica.applied_state())
    }

    /// The last applied entry of a range, and the last entry of its log.
    pub fn reach(&self, range: RangeId) -> Option<(LogIndex, LogIndex)> {
        let replica = self.ranges.get(range)?;
        Some((replica.applied_state().position.index, replica.status().last.index))
    }

    fn view(&self) -> NodeView<'_, E> {
        NodeView { ranges: &self.ranges, cluster: &self.cluster, process: &self.process }
    }

    /// The node's current status.
    pub fn status(&self) -> Result<NodeStatus, NodeError> {
        let ClientCounts { connections, commands, errors, replays, lookups, .. } = self.gateway.counts();
        let status = self.view().status(&self.gateway.dispatcher, self.now, &lookups, &Totals::of(&self.ranges)?)?;
        let stats = Stats { connections, commands, errors, replays, ..status.stats };
        let (requests_held, clients) = (self.gateway.requests_held(), self.gateway.clients());
        let are_users_unconfirmed = self.gateway.are_users_unconfirmed(self.now);
        Ok(NodeStatus {
            are_users_unconfirmed,
            requests_held,
            is_cut_off: self.gateway.is_cut_off(),
            clients,
            stats,
            command_us: *self.gateway.command_times(),
            ..status
        })
    }

    /// What the clients of all nodes have done in the last hour, as far as this node has heard.
    pub fn samples(&self) -> &Samples {
        self.history.samples()
    }

    /// This node's overview, with the samples that begin after `after_s`.
    pub fn overview(&self, now: Now, after_s: u64) -> Result<Overview, NodeError> {
        let mut overview = overview(&self.view(), now, self.status()?);
        self.gateway.describe_clients(now, &mut overview);
        let recent = self.samples().iter().rev().take_while(|sample| sample.at_s > after_s);
        let own = recent.filter(|sample| sample.node == self.ranges.me().0 && !sample.is_partial);
        overview.samples = own.map(|sample| Sample::clone(sample)).collect();
        overview.samples.reverse();
        let sync = self.sync_times.median();
        overview.sync_us = sync.map(|sync| sync.us);
        overview.sync_run_delay_us = sync.map_or(0, |sync| sync.run_delay_us);
        overview.used_millicores = self.processor_use.millicores();
        overview.allowed_millicores = self.process.host().allowed_millicores();
        // A few nodes are enough to tell of all ranges.
        let system = self.ranges.get(SYSTEM_RANGE).filter(|system| system.leader().is_some());
        if system.is_none_or(|system| system.is_leader() || system.status().members.is_voter(self.ranges.me())) {
            overview.placement = self.placement(now)?;
        }
        Ok(overview)
    }

    /// Where the ranges of the cluster are, as far as this node knows. None before the cluster has a plan record.
    pub fn placement(&self, now: Now) -> Result<Option<PlacementOverview>, NodeError> {
        placement(&self.view(), now)
    }

    /// The work for which this node keeps data frozen, in words.
    pub fn frozen_for(&self) -> String {
        let mut holders: Vec<String> = self.backups.describe().collect();
        holders.extend(self.cluster.snapshots.sending().map(|(_, to)| format!("the snapshot for node {:016x}", to.0)));
        let summed = self.ranges.iter().filter(|range| range.status().is_checksumming);
        holders.extend(summed.map(|range| format!("the checksum of range {}", range.id())));
        if holders.is_empty() { "a long read".to_owned() } else { holders.join(" and ") }
    }

    /// Replaces the passwords of `default`: at this node at once, and then in the cluster.
    pub fn set_password(&mut self, password: &[u8]) {
        self.gateway.set_password(password);
    }
}
