//! [`Audience`]: the browsers that may see data. The console must not be a way around the addresses on which the node listens for clients,
//! around their certificates, or around the permissions of a Unix socket.

use std::net::IpAddr;

use dstore_config::Config;

/// The visitors to whom the web console may show data. The default admits nobody.
#[derive(Default)]
pub struct Audience {
    /// The addresses of the ports for clients that ask for no more than the admin port does.
    for_clients: Vec<IpAddr>,
    admin: Option<IpAddr>,
}

impl Audience {
    /// The audience of a node with this configuration.
    pub fn of(config: &Config) -> Audience {
        let tls = config.tls.as_ref().filter(|tls| tls.admin || !tls.authenticates_clients());
        let ports = config.listen.into_iter().chain(tls.and_then(|tls| tls.listen));
        Audience {
            for_clients: ports.map(|port| port.ip().to_canonical()).collect(),
            admin: config.admin_listen.map(|port| port.ip().to_canonical()),
        }
    }

    /// Whether a browser at this address could also connect as a client.
    pub(super) fn admits(&self, from: IpAddr) -> bool {
        let from = from.to_canonical();
        let is_on_this_machine = from.is_loopback() || Some(from) == self.admin;
        self.for_clients.iter().any(|address| {
            let is_everywhere = address.is_unspecified() && (address.is_ipv6() || from.is_ipv4());
            is_on_this_machine || is_everywhere || Some(*address) == self.admin
        })
    }
}
