//! Polls one of the other founders.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use dstore_config::identity::Founder;
use dstore_config::non_member::Silence;
use dstore_config::{PeerAddress, random};
use dstore_net::Mailbox;
use dstore_rpc::blocking::Client;
use dstore_rpc::service::Caller;
use dstore_rpc::{CallOptions, CloseReason, ClusterId, Config};

use super::agreement::Heard;
use super::wire::{Tell, founders};

/// Time for one request, including the connection.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between requests to a peer. A bootstrap takes two or three rounds.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// The thread that polls one peer.
pub(super) struct Asker {
    pub(super) place: usize,
    pub(super) peer: PeerAddress,
    pub(super) config: Config,
    pub(super) mailbox: Mailbox<(usize, Heard)>,
    /// Receives new information to send at once. Closes with the end of the bootstrap.
    pub(super) woken: Receiver<Tell>,
    /// This node's current message.
    pub(super) tell: Tell,
}

impl Asker {
    /// Polls the peer until the bootstrap is over.
    pub(super) fn run(mut self) {
        self.config.timeouts.handshake = ASK_TIMEOUT;
        let mut client = None;
        loop {
            let heard = self.ask(&mut client);
            if self.mailbox.post((self.place, heard)).is_err() {
                return;
            }
            match self.woken.recv_timeout(ASK_AGAIN) {
                Ok(tell) => self.tell = tell,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Sends a request over the previous connection, if that still works.
    pub(super) fn ask(&self, kept: &mut Option<Client>) -> Heard {
        let mut client = match kept.take() {
            Some(client) => client,
            None => match self.client(self.config.clone()) {
                Ok(client) => client,
                Err(error) => return Heard::Away(format!("cannot be looked up: {error:#}")),
            },
        };
        let told = client.connect().and_then(|peer| {
            let options = CallOptions::deadline(Instant::now() + ASK_TIMEOUT);
            Ok((peer.identity.node, client.call(founders::ASK, &self.tell, options)?))
        });
        match told {
            Ok((node, tell)) => {
                *kept = Some(client);
                tell.heard(node)
            }
            Err(status) => self.explain(client.refused(), &status.to_string()),
        }
    }

    /// Asks a member of `cluster` for its founders, as if this node were a member too. An empty result means that they are unknown.
    fn ask_member(&self, cluster: ClusterId) -> Vec<Founder> {
        let mut config = self.config.clone();
        config.identity.cluster = cluster;
        let tell = self.client(config).ok().and_then(|mut client| {
            let options = CallOptions::deadline(Instant::now() + ASK_TIMEOUT);
            let node = client.connect().ok()?.identity.node;
            Some(client.call(founders::ASK, &self.tell, options).ok()?.heard_at_any_level(node))
        });
        match tell {
            Some(Heard::Founder { plan: Some(plan), .. }) if plan.cluster == cluster => plan.founders,
            _ => Vec::new(),
        }
    }

    /// The name may resolve to another address next time, so each client starts with a lookup.
    fn client(&self, config: Config) -> anyhow::Result<Client> {
        Ok(Client::new(self.peer.address_to_dial()?, config, None, random::bytes()?))
    }

    /// Describes why there was no answer; or derives the answer from a refusal.
    fn explain(&self, refused: Option<&CloseReason>, status: &str) -> Heard {
        match Silence::of(refused, status) {
            Silence::OtherCluster(theirs) => Heard::Member { cluster: theirs, founders: self.ask_member(theirs) },
            silence => Heard::Away(silence.to_string()),
        }
    }
}
