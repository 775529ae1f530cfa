//! Queries all nodes of a cluster, starting from some of them.
//!
//! No single node is reliable: one that has just returned knows little about the others, and one that lags has outdated
//! addresses. So every node that any node names is asked, at every address given for it, and the answers are combined.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_config::ports;

use crate::access::Credentials;
use crate::info::{Asked, Member, NodeInfo};

/// Time for a node to answer. Longer than any pause of a healthy node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The combined answers.
pub(crate) struct Survey {
    /// The current and former members.
    pub(crate) nodes: Vec<Asked>,
    /// Errors of the given addresses that did not answer.
    pub(crate) silent: Vec<String>,
}

/// Queries `addresses`, then the nodes that they name, and so on. Each group is queried in parallel, so one that hangs delays no other.
pub(crate) fn gather(addresses: &[String], credentials: &Credentials) -> Survey {
    let ask = |address: &str| NodeInfo::ask(address, credentials, TIMEOUT).map_err(|error| brief(&error));
    gather_with(addresses, ask)
}

/// The first of `addresses` that answers.
pub(crate) fn first(addresses: &[String], credentials: &Credentials) -> Option<String> {
    addresses.iter().find(|address| NodeInfo::ask(address, credentials, TIMEOUT).is_ok()).cloned()
}

fn gather_with(addresses: &[String], ask: impl Fn(&str) -> Result<NodeInfo, String> + Sync) -> Survey {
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
            // Some may be addresses for peers: ask those for their address for clients.
            for address in &mut addresses {
                let answer = answers.get(address).and_then(|answer| answer.as_ref().err());
                if let Some(meant) = answer.and_then(|answer| ports::meant(address, answer)) {
                    answers.remove(address);
                    address.clone_from(&meant);
                    elsewhere.push(meant);
                }
            }
        }
        let named = answers.values().flatten().flat_map(|info| &info.members).filter_map(Member::address);
        let new = named.chain(elsewhere).filter(|address| !answers.contains_key(address));
        let new: BTreeSet<String> = new.collect();
        wanted = new.into_iter().collect();
    }
    let silent = addresses.iter().filter_map(|address| {
        let why = answers.get(address)?.as_ref().err()?;
        Some(format!("{address}: {why}"))
    });
    let silent = silent.collect();
    // If the answers are from several clusters, use the cluster of the first one.
    let mut given = addresses.iter().filter_map(|address| answers.get(address)?.as_ref().ok());
    let cluster = given.next().map(|info| info.cluster.clone());
    answers.retain(|_, answer| answer.as_ref().map_or(true, |info| Some(&info.cluster) == cluster.as_ref()));
    Survey { nodes: by_node(&answers), silent }
}

/// The answer or error of each node, ordered by id.
fn by_node(answers: &BTreeMap<String, Result<NodeInfo, String>>) -> Vec<Asked> {
    let infos = || answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?)));
    let mut nodes: BTreeMap<String, Asked> = BTreeMap::new();
    for (address, info) in infos() {
        nodes.insert(
            info.node.clone(),
            Asked { node: info.node.clone(), address: address.clone(), answer: Ok(info.clone()) },
        );
    }
    for member in infos().flat_map(|(_, info)| &info.members) {
        if nodes.contains_key(&member.node) {
            continue;
        }
        let (address, why) = match member.address() {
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
        let unknown = member.address().is_none();
        // Prefer records with a known address.
        let better = nodes.get(&member.node).is_none_or(|_| !unknown);
        if better {
            nodes.insert(member.node.clone(), Asked { node: member.node.clone(), address, answer: Err(why) });
        }
    }
    nodes.into_values().collect()
}

/// An error without the system's error number.
fn brief(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    match text.split_once(" (os error") {
        Some((words, _)) => words.to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::tests::text;

    /// The answer of node 1, 2 or 3 at h1:7001 to h3:7001, which knows the nodes in `others`.
    fn knows(node: u64, others: &[u64]) -> NodeInfo {
        let mut info = NodeInfo::parse(&text(node, "follower", Some(1), 5)).unwrap();
        info.members.retain(|member| others.iter().any(|other| format!("{other:016x}") == member.node));
        info
    }

    fn asked(survey: &Survey) -> Vec<(&str, Result<(), &str>)> {
        let nodes = survey.nodes.iter();
        nodes.map(|asked| (&asked.address[..2], asked.answer.as_ref().map(|_| ()).map_err(String::as_str))).collect()
    }

    #[test]
    fn everybody_whom_anybody_names_is_asked() {
        let cluster = |address: &str| match address {
            "h1:7001" => Ok(knows(1, &[1, 2])),
            "h2:7001" => Ok(knows(2, &[2, 3])),
            _ => Err("Connection refused".to_owned()),
        };
        let survey = gather_with(&["h1:7001".to_owned()], cluster);
        assert_eq!(asked(&survey), [("h1", Ok(())), ("h2", Ok(())), ("h3", Err("Connection refused"))]);
        // A node that has just returned and knows only itself does not hide the others that were given.
        let returned = |address: &str| if address == "h1:7001" { Ok(knows(1, &[1])) } else { cluster(address) };
        assert_eq!(asked(&gather_with(&["h1:7001".to_owned()], returned)).len(), 1);
        let given = ["h1:7001".to_owned(), "h2:7001".to_owned()];
        assert_eq!(asked(&gather_with(&given, returned)).len(), 3);
    }

    #[test]
    fn a_node_that_moved_is_found_where_any_says_that_it_is() {
        let cluster = |address: &str| match address {
            "h1:7001" => {
                let mut info = knows(1, &[1, 2]);
                info.members[1].client = "old:7001".to_owned();
                Ok(info)
            }
            "h3:7001" => Ok(knows(3, &[1, 2, 3])),
            "h2:7001" => Ok(knows(2, &[1, 2, 3])),
            _ => Err("Connection refused".to_owned()),
        };
        let survey = gather_with(&["h1:7001".to_owned(), "h3:7001".to_owned()], cluster);
        assert_eq!(asked(&survey), [("h1", Ok(())), ("h2", Ok(())), ("h3", Ok(()))]);
    }

    #[test]
    fn nodes_of_other_clusters_are_left_out_and_silence_has_a_reason() {
        let cluster = |address: &str| match address {
            "h1:7001" => Ok(NodeInfo { cluster: "a".to_owned(), ..knows(1, &[1]) }),
            "h2:7001" => Ok(NodeInfo { cluster: "b".to_owned(), ..knows(2, &[2]) }),
            _ => Err("no reply in time".to_owned()),
        };
        let given = ["h3:7001".to_owned(), "h1:7001".to_owned(), "h2:7001".to_owned()];
        let survey = gather_with(&given, cluster);
        assert_eq!(asked(&survey), [("h1", Ok(()))]);
        assert_eq!(survey.silent, ["h3:7001: no reply in time"]);
    }

    #[test]
    fn a_node_that_is_named_by_its_port_for_other_nodes_is_found() {
        let cluster = |address: &str| match address {
            "h1:7101" => Err("ERR this port is for the nodes of the cluster; clients connect to port 7001".to_owned()),
            "h1:7001" => Ok(knows(1, &[1, 2])),
            "h2:7001" => Ok(knows(2, &[1, 2])),
            _ => Err("Connection refused".to_owned()),
        };
        let survey = gather_with(&["h1:7101".to_owned()], cluster);
        assert_eq!(asked(&survey), [("h1", Ok(())), ("h2", Ok(()))]);
        assert_eq!(survey.nodes[0].address, "h1:7001");
        // Nodes that refer to each other in circles must not cause a loop.
        let circle = |address: &str| {
            let other = if address.ends_with('1') { 2 } else { 1 };
            Err(format!("ERR this port is for the nodes of the cluster; clients connect to port {other}"))
        };
        assert_eq!(gather_with(&["h1:1".to_owned()], circle).silent.len(), 1);
    }
}
