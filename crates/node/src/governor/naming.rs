//! Finds a node by the name an operator gave: an id, the start of an id, or an address.

use dstore_storage::Engine;
use dstore_wire::messages::NodeRecord;

use super::Governor;

impl<E: Engine> Governor<E> {
    /// Finds a node: `id`, or if that is 0, the only node that matches one of `names`. A removed node is found only if
    /// no member matches.
    ///
    /// # Errors
    ///
    /// No node matches, or several do. The text is for the operator.
    pub(crate) fn named(&self, id: u64, names: &[String]) -> Result<u64, String> {
        let Some(shown) = names.first().filter(|_| id == 0) else { return Ok(id) };
        let fits = |record: &&NodeRecord| names.iter().any(|name| is_named(record, name));
        let (gone, mut found): (Vec<_>, Vec<_>) =
            self.roster.all().filter(fits).partition(|record| record.is_removed());
        if found.is_empty() {
            found = gone;
        }
        match found[..] {
            [] => Err(format!("there is no node {shown} in this cluster")),
            [record] => Ok(record.node),
            _ => {
                let all: Vec<String> = found.iter().map(|record| format!("{:016x}", record.node)).collect();
                Err(format!("{shown} may be any of the nodes {}: say which", all.join(", ")))
            }
        }
    }
}

/// Whether a name is the start of a node's id or one of its addresses.
fn is_named(record: &NodeRecord, name: &str) -> bool {
    let NodeRecord { node, peer_address, client_address, announced, announced_tls, .. } = record;
    if !name.contains(':') {
        return !name.is_empty() && format!("{node:016x}").starts_with(name);
    }
    // A node that listens on all addresses is known to clients by the host of its peer address.
    let everywhere = client_address.strip_prefix("0.0.0.0:").or(client_address.strip_prefix("[::]:"));
    let reached = everywhere.and_then(|port| Some(format!("{}:{port}", peer_address.rsplit_once(':')?.0)));
    [peer_address, client_address, announced, announced_tls].into_iter().any(|address| name == address)
        || reached.is_some_and(|reached| name == reached)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_many_names() {
        let record = |client: &str| NodeRecord {
            node: 0x4be1_c97d_0a6f_3328,
            peer_address: "10.0.0.1:7379".to_owned(),
            client_address: client.to_owned(),
            ..NodeRecord::default()
        };
        let fits = |name: &str| is_named(&record("10.0.0.1:6379"), name);
        assert!(["4", "4be1", "4be1c97d0a6f3328", "10.0.0.1:7379", "10.0.0.1:6379"].into_iter().all(fits));
        assert!(!["", "be1", "10.0.0.1", "10.0.0.1:1", "10.0.0.2:6379"].into_iter().any(fits));
        let named = NodeRecord { announced: "n1:7000".to_owned(), ..record("10.0.0.1:6379") };
        assert!(is_named(&named, "n1:7000") && is_named(&named, "10.0.0.1:6379"));
        assert!(is_named(&record("0.0.0.0:6379"), "10.0.0.1:6379"));
        assert!(is_named(&record("[::]:6379"), "10.0.0.1:6379"));
    }
}
