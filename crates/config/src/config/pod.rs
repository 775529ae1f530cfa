//! [`PodConfig`]: the settings of a node that is a pod of a StatefulSet.

use anyhow::{Context, ensure};

use super::peer::PeerAddress;
use super::settings::Settings;

/// Pod N of the StatefulSet `set` has the address `set-N.domain:port`.
#[derive(Clone, Debug, PartialEq)]
pub struct PodConfig {
    set: String,
    ordinal: usize,
    domain: String,
    own: PeerAddress,
    machine: Option<String>,
}

impl PodConfig {
    pub(super) fn resolve(settings: &Settings) -> anyhow::Result<Option<PodConfig>> {
        let Settings { peers, join, join_token, kubernetes_node: machine, .. } = settings;
        let Some(set) = settings.stateful_set.clone() else {
            ensure!(machine.is_none(), "kubernetes_node has no effect without stateful_set");
            return Ok(None);
        };
        ensure!(
            peers.is_none() && join.is_none() && join_token.is_none(),
            "stateful_set contradicts peers, join and join_token: a pod finds its cluster by itself"
        );
        ensure!(machine.is_none() || settings.place.is_none(), "kubernetes_node and place contradict each other");
        ensure!(
            settings.admin_listen.is_some() && settings.admin_tls != Some(true),
            "stateful_set needs admin_listen, without admin_tls: pods read each other's status there"
        );
        let form = || format!("stateful_set needs the pod's name in the DNS: --peer-listen {set}-0.SERVICE:7379");
        let own: PeerAddress = settings.peer_listen.as_deref().with_context(form)?.parse()?;
        let (ordinal, domain) = split(&set, own.host()).with_context(form)?;
        Ok(Some(PodConfig { ordinal, domain: domain.to_owned(), set, own, machine: machine.clone() }))
    }

    /// The name of the StatefulSet.
    pub fn set(&self) -> &str {
        &self.set
    }

    /// The name of the pods' headless Service in the DNS.
    pub fn service(&self) -> &str {
        &self.domain
    }

    /// This pod's number, from 0.
    pub fn ordinal(&self) -> usize {
        self.ordinal
    }

    /// The Kubernetes node that gives this pod its place, if any.
    pub fn machine(&self) -> Option<&str> {
        self.machine.as_deref()
    }

    /// The peer address of a pod.
    pub fn address(&self, ordinal: usize) -> PeerAddress {
        self.own.with_host(format!("{}-{ordinal}.{}", self.set, self.domain))
    }

    /// The number of the pod with this peer address; none for a node outside of the StatefulSet.
    pub fn ordinal_of(&self, address: &str) -> Option<usize> {
        let (ordinal, _) = split(&self.set, address)?;
        (self.address(ordinal).to_string() == address).then_some(ordinal)
    }
}

/// The ordinal in a pod's name, and what follows its dot.
fn split<'a>(set: &str, name: &'a str) -> Option<(usize, &'a str)> {
    let (ordinal, rest) = name.strip_prefix(set)?.strip_prefix('-')?.split_once('.')?;
    Some((ordinal.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> anyhow::Result<Option<PodConfig>> {
        PodConfig::resolve(&toml::from_str(&format!("stateful_set = 'db-1'\nadmin_listen = 'a:1'\n{text}")).unwrap())
    }

    #[test]
    fn a_pod_knows_the_others_from_its_own_name() {
        let pod = resolve("peer_listen = 'db-1-2.peers.shop:7'").unwrap().unwrap();
        assert_eq!((pod.ordinal(), &*pod.address(10).to_string()), (2, "db-1-10.peers.shop:7"));
        assert_eq!(pod.ordinal_of("db-1-10.peers.shop:7"), Some(10));
        for outside in ["db-1-3.peers.other:7", "db-1-3.peers.shop:8", "db-1-1-3.peers.shop:7", ""] {
            assert_eq!(pod.ordinal_of(outside), None);
        }
    }

    #[test]
    fn settings_that_a_pod_cannot_use_are_refused() {
        for (text, why) in [
            ("", "--peer-listen db-1-0."),
            ("peer_listen = 'db-2.peers:7'", "--peer-listen db-1-0."),
            ("join = ['a:1']", "contradicts"),
            ("admin_tls = true", "without admin_tls"),
            ("kubernetes_node = 'm'\nplace = ['a=b']", "contradict"),
        ] {
            assert!(resolve(text).unwrap_err().to_string().contains(why), "{text}");
        }
    }
}
