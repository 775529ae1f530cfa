//! Keeps the nodes of a site that has lost its disks from founding a new cluster in place of the one that lives on in another site.
//!
//! Founders ask only each other, and all of them may be in the lost site. But the other members still dial their addresses. So a founder
//! that has a place listens for such calls first. A cluster without places has no sites, and is founded at once.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dstore_config::data_dir::DataDir;
use dstore_config::identity::plan_alone;
use dstore_config::{ClusterConfig, random};
use dstore_net::{Address, Application, EventLoop, LoopConfig, Net, TimerId};
use dstore_rpc::driver::{self, Host, LinkEvent, Rpc, RpcTimer};
use dstore_rpc::service::{Incoming, Origin};
use dstore_rpc::{Admission, CloseCode, CloseReason, Config, Identity};

use super::meeting::{ASKERS_MAX, NO_CLUSTER};
use super::outdated::CannotRejoin;
use super::place::{listen_at_name, own_address, own_place, read_secrets};

/// Time for a handshake, beyond the longest pause between two attempts of a member.
const HANDSHAKE_TIME: Duration = Duration::from_secs(1);

/// Checks that no member of a cluster dials the peer address of this node, which is about to found one.
///
/// # Errors
///
/// A member has called, then the error is a [`CannotRejoin`]; or the address cannot be listened on.
pub fn check_no_member_calls(dir: &DataDir, config: &ClusterConfig) -> anyhow::Result<()> {
    let own = match &config.peer_listen {
        _ if config.place.is_empty() => return Ok(()),
        Some(own) => own,
        None if config.peers.is_empty() => return Ok(()),
        None => &config.peers[own_place(&config.peers, None)?],
    };
    // The directory gets no id, since the node may be refused.
    let (node, _) = plan_alone("")?;
    let identity = Identity { cluster: NO_CLUSTER, node, incarnation: dir.incarnation() };
    let rpc_config = Config::new(identity, read_secrets(config)?, dir.key().clone());
    let patience = rpc_config.timeouts.backoff_max + HANDSHAKE_TIME;
    let rpc = Rpc::new(rpc_config, Admission::default(), random::bytes()?, Instant::now());
    let listener = Listener { rpc, patience, is_called: false };
    let mut event_loop = EventLoop::new(LoopConfig::default(), listener).context("cannot make the event loop")?;
    listen_at_name(&own.to_string(), own_address(own, config)?, |address| {
        driver::listen(event_loop.net(), &Address::Tcp(address), ASKERS_MAX).map(drop)
    })?;
    if event_loop.run().context("the loop that listens for members broke")?.is_called {
        let finding = format!(
            "no new cluster is founded, because one with this secret still has a member at {own}, whose data directory seems lost"
        );
        let advice = "Remove that member, or recover from the other site, and start this node with --join. A separate cluster \
                      needs another secret";
        // This error's exit code keeps systemd from trying again. A later try would succeed once a recovery has ended the calls.
        bail!(CannotRejoin { finding, obstacle: advice.to_owned() });
    }
    Ok(())
}

/// The application of the loop. It refuses every request.
struct Listener {
    rpc: Rpc<Listener>,
    patience: Duration,
    /// Whether a member of a cluster has called.
    is_called: bool,
}

enum Timer {
    Rpc(RpcTimer),
    End,
}

impl From<RpcTimer> for Timer {
    fn from(timer: RpcTimer) -> Timer {
        Timer::Rpc(timer)
    }
}

impl Application for Listener {
    type Mail = ();
    type Timer = Timer;

    fn on_start(&mut self, net: &mut Net<Self>) {
        net.insert_timer(net.now() + self.patience, Timer::End);
    }

    fn on_mail(&mut self, _: &mut Net<Self>, (): ()) {}

    fn on_timer(&mut self, net: &mut Net<Self>, _: TimerId, timer: Timer) {
        match timer {
            Timer::Rpc(RpcTimer) => driver::on_timer(self, net),
            Timer::End => net.stop(Duration::ZERO),
        }
    }

    fn end_of_turn(&mut self, net: &mut Net<Self>) {
        driver::end_of_turn(self, net);
    }
}

impl Host for Listener {
    fn rpc(&mut self) -> &mut Rpc<Self> {
        &mut self.rpc
    }

    fn on_incoming(&mut self, net: &mut Net<Self>, _: &Origin, incoming: Incoming) {
        self.rpc.finish(net.now(), incoming.unknown());
    }

    fn on_link(&mut self, net: &mut Net<Self>, event: &LinkEvent) {
        // A member ends the handshake when it sees that this node has no cluster. It has proved the secret by then. Other founders and
        // operators have no cluster either, and complete the handshake.
        if let LinkEvent::Down { node: None, reason: CloseReason::Peer { code: CloseCode::Refused, .. }, .. } = event {
            self.is_called = true;
            net.stop(Duration::ZERO);
        }
    }
}
