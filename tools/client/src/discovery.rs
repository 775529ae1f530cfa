//! Discovers and queries all nodes of a cluster, starting from seed addresses.
//!
//! No single node's member list is reliable: a restarted node knows little about the others, and a lagging node has
//! outdated addresses. So every reported member is queried, at every address reported for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_config::ports;

use crate::access::Credentials;
use crate::info::{Member, NodeInfo, NodeQueryResult};

/// Timeout for a node's reply. It is longer than any pause of a healthy node.
const NODE_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The results of querying all discovered nodes.
pub(crate) struct DiscoveredNodes {
    /// The query result of each current or former member of the cluster.
    pub(crate) nodes: Vec<NodeQueryResult>,
    /// One error message for each seed address that did not reply.
    pub(crate) seed_errors: Vec<String>,
    /// The seed addresses at which a node of another cluster has replied.
    pub(crate) foreign_seeds: Vec<String>,
}

/// Queries the nodes at `addresses`, then the cluster members that they report, and so on. Addresses that become known together are queried
/// in parallel, so that their timeouts do not add up.
pub(crate) fn discover_nodes(addresses: &[String], credentials: &Credentials) -> DiscoveredNodes {
    let ask = |address: &str| {
        NodeInfo::fetch(address, credentials, NODE_REPLY_TIMEOUT).map_err(|error| without_errno(&error))
    };
    discover_nodes_with_fetcher(addresses, ask)
}

/// The first of `addresses` that answers.
pub(crate) fn first_reachable_address(addresses: &[String], credentials: &Credentials) -> Option<String> {
    addresses.iter().find(|address| NodeInfo::fetch(address, credentials, NODE_REPLY_TIMEOUT).is_ok()).cloned()
}

fn discover_nodes_with_fetcher(
    addresses: &[String],
    ask: impl Fn(&str) -> Result<NodeInfo, String> + Sync,
) -> DiscoveredNodes {
    let mut answers: BTreeMap<String, Result<NodeInfo, String>> = BTreeMap::new();
    let mut addresses = addresses.to_vec();
    let mut wanted = addresses.clone();
    let mut is_first = true;
    while !wanted.is_empty() {
        let asked = std::thread::scope(|scope| {
            let threads: Vec<_> =
                wanted.iter().map(|address| scope.spawn(|| (address.clone(), ask(address)))).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect::<Vec<_>>()
        });
        answers.extend(asked);
        let mut elsewhere = Vec::new();
        if std::mem::take(&mut is_first) {
            // A seed address may be a peer port. Its error reply names the node's client port, so query that port
            // instead.
            for address in &mut addresses {
                let answer = answers.get(address).and_then(|answer| answer.as_ref().err());
                if let Some(meant) = answer.and_then(|answer| ports::meant(address, answer)) {
                    answers.remove(address);
                    address.clone_from(&meant);
                    elsewhere.push(meant);
                }
            }
        }
        let named = answers.values().flatten().flat_map(|info| &info.members).filter_map(Member::client_address);
        let new = named.chain(elsewhere).filter(|address| !answers.contains_key(address));
        let new: BTreeSet<String> = new.collect();
        wanted = new.into_iter().collect();
    }
    let seed_errors = addresses.iter().filter_map(|address| {
        let why = answers.get(address)?.as_ref().err()?;
        Some(format!("{address}: {why}"))
    });
    let seed_errors = seed_errors.collect();
    // If the seeds belong to several clusters, keep only the cluster of the first seed that replied.
    let mut given = addresses.iter().filter_map(|address| answers.get(address)?.as_ref().ok());
    let cluster = given.next().map(|info| info.cluster.clone());
    let is_foreign =
        |answer: &Result<NodeInfo, String>| answer.as_ref().is_ok_and(|info| Some(&info.cluster) != cluster.as_ref());
    addresses.retain(|address| answers.get(address).is_some_and(is_foreign));
    answers.retain(|_, answer| !is_foreign(answer));
    DiscoveredNodes { nodes: replies_by_node(&answers), seed_errors, foreign_seeds: addresses }
}

/// The answer or error of each node, ordered by id.
fn replies_by_node(answers: &BTreeMap<String, Result<NodeInfo, String>>) -> Vec<NodeQueryResult> {
    let infos = || answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?)));
    let mut nodes: BTreeMap<String, NodeQueryResult> = BTreeMap::new();
    for (address, info) in infos() {
        nodes.insert(
            info.node.clone(),
            NodeQueryResult { node: info.node.clone(), address: address.clone(), answer: Ok(info.clone()) },
        );
    }
    for member in infos().flat_map(|(_, info)| &info.members) {
        if nodes.contains_key(&member.node) {
            continue;
        }
        let (address, why) = match member.client_address() {
            None => (member.peer.clone(), "it has not said yet where clients reach it".to_owned()),
            Some(address) => {
                let why = match answers.get(&address) {
                    Some(Ok(info)) => format!("another node answers there: {}", info.node),
                    Some(Err(why)) => why.clone(),
                    None => "another cluster's node answers there".to_owned(),
                };
                (address, why)
            }
        };
        nodes.insert(member.node.clone(), NodeQueryResult { node: member.node.clone(), address, answer: Err(why) });
    }
    nodes.into_values().collect()
}

/// The error's message without the suffix "(os error N)".
fn without_errno(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    match text.split_once(" (os error") {
        Some((words, _)) => words.to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::tests::sample_info_text;

    /// The answer of node 1, 2 or 3 at h1:7001 to h3:7001, which knows the nodes in `others`.
    fn info_with_members(node: u64, others: &[u64]) -> NodeInfo {
        let mut info = NodeInfo::parse(&sample_info_text(node, "follower", Some(1), 5)).unwrap();
        info.members.retain(|member| others.iter().any(|other| format!("{other:016x}") == member.node));
        info
    }

    fn asked(discovery: &DiscoveredNodes) -> Vec<(&str, Result<(), &str>)> {
        let nodes = discovery.nodes.iter();
        nodes.map(|asked| (&asked.address[..2], asked.answer.as_ref().map(|_| ()).map_err(String::as_str))).collect()
    }

    #[test]
    fn everybody_whom_anybody_names_is_asked() {
        let cluster = |address: &str| match address {
            "h1:7001" => Ok(info_with_members(1, &[1, 2])),
            "h2:7001" => Ok(info_with_members(2, &[2, 3])),
            _ => Err("Connection refused".to_owned()),
        };
        let discovery = discover_nodes_with_fetcher(&["h1:7001".to_owned()], cluster);
        assert_eq!(asked(&discovery), [("h1", Ok(())), ("h2", Ok(())), ("h3", Err("Connection refused"))]);
        // A restarted seed node that knows only itself must not hide the other seeds.
        let returned =
            |address: &str| if address == "h1:7001" { Ok(info_with_members(1, &[1])) } else { cluster(address) };
        assert_eq!(asked(&discover_nodes_with_fetcher(&["h1:7001".to_owned()], returned)).len(), 1);
        let given = ["h1:7001".to_owned(), "h2:7001".to_owned()];
        assert_eq!(asked(&discover_nodes_with_fetcher(&given, returned)).len(), 3);
    }

    #[test]
    fn a_node_that_moved_is_found_where_any_says_that_it_is() {
        let cluster = |address: &str| match address {
            "h1:7001" => {
                let mut info = info_with_members(1, &[1, 2]);
                info.members[1].client = "old:7001".to_owned();
                Ok(info)
            }
            "h3:7001" => Ok(info_with_members(3, &[1, 2, 3])),
            "h2:7001" => Ok(info_with_members(2, &[1, 2, 3])),
            _ => Err("Connection refused".to_owned()),
        };
        let discovery = discover_nodes_with_fetcher(&["h1:7001".to_owned(), "h3:7001".to_owned()], cluster);
        assert_eq!(asked(&discovery), [("h1", Ok(())), ("h2", Ok(())), ("h3", Ok(()))]);
    }

    #[test]
    fn nodes_of_other_clusters_are_left_out_and_silence_has_a_reason() {
        let cluster = |address: &str| match address {
            "h1:7001" => Ok(NodeInfo { cluster: "a".to_owned(), ..info_with_members(1, &[1]) }),
            "h2:7001" => Ok(NodeInfo { cluster: "b".to_owned(), ..info_with_members(2, &[2]) }),
            _ => Err("no reply in time".to_owned()),
        };
        let given = ["h3:7001".to_owned(), "h1:7001".to_owned(), "h2:7001".to_owned()];
        let discovery = discover_nodes_with_fetcher(&given, cluster);
        assert_eq!(asked(&discovery), [("h1", Ok(()))]);
        assert_eq!(discovery.seed_errors, ["h3:7001: no reply in time"]);
        assert_eq!(discovery.foreign_seeds, ["h2:7001"]);
    }

    #[test]
    fn a_node_that_is_named_by_its_port_for_other_nodes_is_found() {
        let cluster = |address: &str| match address {
            "h1:7101" => Err("ERR this port is for the nodes of the cluster; clients connect to port 7001".to_owned()),
            "h1:7001" => Ok(info_with_members(1, &[1, 2])),
            "h2:7001" => Ok(info_with_members(2, &[1, 2])),
            _ => Err("Connection refused".to_owned()),
        };
        let discovery = discover_nodes_with_fetcher(&["h1:7101".to_owned()], cluster);
        assert_eq!(asked(&discovery), [("h1", Ok(())), ("h2", Ok(()))]);
        assert_eq!(discovery.nodes[0].address, "h1:7001");
        // Nodes that refer to each other in circles must not cause a loop.
        let circle = |address: &str| {
            let other = if address.ends_with('1') { 2 } else { 1 };
            Err(format!("ERR this port is for the nodes of the cluster; clients connect to port {other}"))
        };
        assert_eq!(discover_nodes_with_fetcher(&["h1:1".to_owned()], circle).seed_errors.len(), 1);
    }
}
