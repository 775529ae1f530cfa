//! What an operator sets and sees: addresses, handover, status.

use dstore_gateway::{Attempt, ClientCounts, LogIn, Viewer};
use dstore_range::Applied;
use dstore_storage::{Engine, LogIndex, RangeId};
use dstore_wire::Now;
use dstore_wire::overview::Overview;

use super::Node;
use crate::NodeError;
use crate::cluster::membership::Announced;
use crate::status::overview::overview;
use crate::status::view::NodeView;
use crate::status::{NodeStatus, Stats};

impl<E: Engine> Node<E> {
    /// Sets the address that clients connect to, once it is known.
    pub fn set_client_address(&mut self, address: std::net::SocketAddr) {
        self.cluster.membership.own_record_mut().client_address = address.to_string();
        self.gateway.set_client_address(address);
    }

    /// Sets the addresses that clients are told, once the listeners are open.
    pub fn announce(&mut self, announced: Announced) {
        self.gateway.set_tls_listener(announced.tls.as_ref().map(|(listener, _)| *listener));
        let own = self.cluster.membership.own_record_mut();
        own.announced = announced.address;
        own.announced_tls = announced.tls.map(|(_, address)| address).unwrap_or_default();
    }

    /// Starts to transfer the leadership of every range that this node leads to the best candidate. It completes in later turns, or is given up
    /// after an election timeout. False if there is nothing to wait for.
    pub fn hand_over(&mut self, now: Now) -> bool {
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

    /// How far a range is applied.
    pub fn applied(&self, range: RangeId) -> Option<Applied> {
        self.ranges.get(range).map(|replica| replica.applied())
    }

    /// The last applied entry of a range, and the last entry of its log.
    pub fn reach(&self, range: RangeId) -> Option<(LogIndex, LogIndex)> {
        let replica = self.ranges.get(range)?;
        Some((replica.applied().position.index, replica.last_index()))
    }

    fn view(&self) -> NodeView<'_, E> {
        NodeView {
            ranges: &self.ranges,
            cluster: &self.cluster,
            process: &self.process,
            coordinator: &self.transactions.coordinator,
        }
    }

    /// The node's current status.
    pub fn status(&self) -> Result<NodeStatus, NodeError> {
        let status = self.view().status()?;
        let ClientCounts { connections, commands, errors } = self.gateway.counts();
        let stats = Stats { connections, commands, errors, ..status.stats };
        let (requests_held, clients) = (self.gateway.requests_held(), self.gateway.clients());
        Ok(NodeStatus { requests_held, clients, stats, command_us: *self.gateway.command_times(), ..status })
    }

    /// This node's overview, with the samples that begin after `after_s`.
    pub fn overview(&self, now: Now, after_s: u64) -> Result<Overview, NodeError> {
        let mut overview = overview(&self.view(), now, self.status()?);
        self.gateway.describe_clients(after_s, &mut overview);
        Ok(overview)
    }

    /// The work for which this node keeps data frozen, in words.
    pub fn frozen_for(&self) -> String {
        let mut holders: Vec<String> = self.backups.describe().collect();
        holders.extend(self.cluster.snapshots.sending().map(|(_, to)| format!("the snapshot for node {:016x}", to.0)));
        let summed = self.ranges.iter().filter(|range| range.is_summing());
        holders.extend(summed.map(|range| format!("the checksum of range {}", range.id())));
        if holders.is_empty() { "a long read".to_owned() } else { holders.join(" and ") }
    }

    /// Checks a password for the web console.
    pub fn log_in(&mut self, now: Now, attempt: &Attempt) -> LogIn {
        self.gateway.log_in(now, attempt)
    }

    /// A user of the web console as it is now.
    pub fn viewer(&self, name: &[u8]) -> Option<Viewer> {
        self.gateway.viewer(name)
    }
}
