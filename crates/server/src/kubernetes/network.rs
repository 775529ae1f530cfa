//! What a pod learns from its network: its address families, and whether its Service still exists.

use std::net::{Ipv4Addr, Ipv6Addr, ToSocketAddrs};

use dstore_config::{Config, PodConfig};

/// The Service of the API server. Every Kubernetes cluster has it, and a pod's search path completes the name.
const ALWAYS_THERE: &str = "kubernetes.default.svc";

/// In a pod, `[::]` stands for all its addresses. Without IPv6 that is `0.0.0.0`: the kernel may even lack IPv6 sockets.
pub fn fit_listeners(config: &mut Config) {
    if config.cluster.pod.is_none() || has_ipv6(&std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default()) {
        return;
    }
    let with_tls = config.tls.as_mut().and_then(|tls| tls.listen.as_mut());
    for address in [config.listen.as_mut(), config.admin_listen.as_mut(), with_tls].into_iter().flatten() {
        if address.ip() == Ipv6Addr::UNSPECIFIED {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
    }
}

/// Whether the kernel's table has an address that other pods can reach. Its fourth column is the scope, and 0 is global.
fn has_ipv6(table: &str) -> bool {
    table.lines().any(|line| line.split_whitespace().nth(3) == Some("00"))
}

/// Whether the DNS works, but no longer has the pods' Service. Blocks during the lookups.
pub(super) fn has_lost_service(pod: &PodConfig) -> bool {
    let resolves = |name: &str| (name, 0).to_socket_addrs().is_ok();
    resolves(ALWAYS_THERE) && !resolves(pod.service())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_link_local_addresses_are_no_ipv6() {
        let local = "00000000000000000000000000000001 01 80 10 80       lo\n\
                     fe800000000000000000000000000001 02 40 20 80     eth0\n";
        assert!(!has_ipv6("") && !has_ipv6(local));
        assert!(has_ipv6(&format!("{local}fd000000000000000000000000000002 02 40 00 82     eth0\n")));
    }
}
