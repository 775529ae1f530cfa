//! [`Primaries`] holds the servers that an import copies from: either a single server or all primaries of a Redis Cluster. It sends each
//! read to the server that has the key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use dstore_resp::{HASH_SLOTS, hash_slot};
use dstore_resp_client::{Client, Connection, FailedSide, RETRY_INTERVAL, RETRY_TIMEOUT, info_field};
use dstore_transfer::command::format_key_name;
use dstore_transfer::compare::KeyReadBatch;

use crate::layout::{ClusterNodesReply, SlotMap};
use crate::preflight::fetch_replication_offset;
use crate::slots::Slots;
use crate::source::SourceServer;

/// How long the import retries a failing Redis Cluster primary before it looks for the primary's replacement.
const PRIMARY_RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of attempts to read a key that the source keeps redirecting. The first two retries run without a delay, since a slot
/// migration can cause one MOVED and one ASK.
const REDIRECTS_MAX: usize = 50;

/// The source servers that an import replicates from. `ReplicationFollower` holds their replication streams in the same order.
pub(crate) struct Primaries {
    /// The server that the operator gave as the import's source.
    named: SourceServer,
    members: Vec<Primary>,
    /// The slot map of a Redis Cluster; none for a single server.
    layout: Option<SlotMap>,
}

pub(crate) struct Primary {
    /// The node id in a Redis Cluster; empty for a single server.
    pub(crate) id: String,
    pub(crate) server: SourceServer,
    pub(crate) connection: Connection,
}

/// The primary to read a key from, and whether the read needs ASKING.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeyReadRoute {
    member: usize,
    is_asking: bool,
}

impl Primary {
    fn new(id: &str, server: &SourceServer, patience: Duration) -> Primary {
        Primary { id: id.to_owned(), server: server.clone(), connection: server.connection(patience) }
    }

    pub(crate) fn fetch_cluster_nodes(&mut self) -> anyhow::Result<ClusterNodesReply> {
        self.connection.run_with_retries(0, query_cluster_nodes)
    }
}

impl Primaries {
    /// Finds the servers to copy from: all primaries if `named` is a node of a Redis Cluster, or else only `named` itself.
    pub(crate) fn from_seed_server(named: &SourceServer) -> anyhow::Result<Primaries> {
        // Do not retry here, so that a wrong address or password fails fast.
        named.connect()?.call(&["PING"]).with_context(|| format!("the source {}", named.address))?;
        let mut single = Primary::new("", named, RETRY_TIMEOUT);
        if info_field(&single.connection.info("default")?, "cluster_enabled") != Some("1") {
            return Ok(Primaries { named: named.clone(), members: vec![single], layout: None });
        }
        for command in [&["CLUSTER", "NODES"][..], &["ASKING"]] {
            let is_allowed = single.connection.call_if_supported(command)?.is_some();
            ensure!(is_allowed, "the source refuses {}, which the import of a Redis Cluster needs", command.join(" "));
        }
        Primaries { named: named.clone(), members: Vec::new(), layout: None }.discover_from(named)
    }

    /// The primaries that the same Redis Cluster has now, according to the first of its nodes that answers.
    pub(crate) fn rediscover(&self) -> anyhow::Result<Primaries> {
        let nodes = self.layout.as_ref().map(SlotMap::nodes).unwrap_or_default();
        let mut starts: Vec<SourceServer> = self.members.iter().map(|member| member.server.clone()).collect();
        if let Some(layout) = &self.layout {
            starts.extend(nodes.iter().flat_map(|id| layout.addresses(id)).map(|address| self.server_at(address)));
        }
        let mut first_error = None;
        for start in starts {
            match self.discover_from(&start) {
                // A node that has left may belong to another cluster by now.
                Ok(found) if found.members.iter().any(|member| nodes.contains(&member.id[..])) => return Ok(found),
                Ok(_) => {}
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| anyhow!("no node of the Redis Cluster is left")))
    }

    /// Sends CLUSTER NODES to `start`, and then to each primary that a reply names.
    fn discover_from(&self, start: &SourceServer) -> anyhow::Result<Primaries> {
        let view =
            query_cluster_nodes(&mut start.connect()?).with_context(|| format!("the source {}", start.address))?;
        let (mut servers, mut views) = (BTreeMap::from([(view.id.clone(), start.clone())]), vec![view]);
        loop {
            let layout = SlotMap::merge(&views);
            let ids = layout.primaries();
            if let Some(id) = ids.iter().find(|id| !servers.contains_key(**id)) {
                let (server, view) = self.query_node(id, layout.addresses(id))?;
                servers.insert(view.id.clone(), server);
                views.push(view);
                continue;
            }
            ensure!(!ids.is_empty(), "the source {} is a node of a Redis Cluster without slots", start.address);
            let members = ids.into_iter().map(|id| Primary::new(id, &servers[id], PRIMARY_RETRY_TIMEOUT)).collect();
            return Ok(Primaries { named: self.named.clone(), members, layout: Some(layout) });
        }
    }

    /// Fetches CLUSTER NODES from the node `id`, at the first address where that node answers.
    fn query_node(&self, id: &str, addresses: &[String]) -> anyhow::Result<(SourceServer, ClusterNodesReply)> {
        let known = self.members.iter().find(|member| member.id == id).map(|member| &member.server.address);
        let mut last = anyhow!("it has no address");
        for server in known.into_iter().chain(addresses).map(|address| self.server_at(address)) {
            match server.connect().and_then(|mut client| query_cluster_nodes(&mut client)) {
                Ok(view) if view.id == id => return Ok((server, view)),
                Ok(_) => last = anyhow!("another node answers at {}", server.address),
                Err(error) => last = error,
            }
        }
        Err(last.context(format!("cannot reach the primary {id} of the Redis Cluster")))
    }

    fn server_at(&self, address: &str) -> SourceServer {
        SourceServer { address: address.to_owned(), ..self.named.clone() }
    }

    /// Returns the same primaries with new connections that retry only once, and so fail quickly if a server is down.
    pub(crate) fn clone_fail_fast(&self) -> Primaries {
        let members = self.members.iter().map(|member| Primary::new(&member.id, &member.server, Duration::ZERO));
        Primaries { named: self.named.clone(), members: members.collect(), layout: self.layout.clone() }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.layout.is_some()
    }

    /// The primaries. Never empty.
    pub(crate) fn members(&mut self) -> &mut [Primary] {
        &mut self.members
    }

    pub(crate) fn index_of_node_id(&self, id: &str) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    pub(crate) fn has_same_members(&self, other: &Primaries) -> bool {
        self.members.len() == other.members.len()
            && other.members.iter().all(|member| self.index_of_node_id(&member.id).is_some())
    }

    /// Sorts the primaries into the order of the node ids in `ids`.
    pub(crate) fn sort_by_ids<'i>(&mut self, ids: impl Iterator<Item = &'i String>) {
        let ids: Vec<&String> = ids.collect();
        self.members.sort_by_key(|member| ids.iter().position(|id| **id == member.id));
    }

    /// The primaries' addresses, for a message.
    pub(crate) fn format_addresses(&self) -> String {
        self.members.iter().map(|member| &member.server.address[..]).collect::<Vec<_>>().join(", ")
    }

    /// The index of the primary that serves a hash slot.
    pub(crate) fn slot_owner_index(&self, slot: u16) -> Option<usize> {
        self.index_of_node_id(self.layout.as_ref()?.owner(slot)?)
    }

    /// The hash slots that the primary `id` owns or is importing.
    pub(crate) fn slots_of(&self, id: &str) -> Slots {
        let Some(layout) = &self.layout else { return Slots::new() };
        (0..HASH_SLOTS)
            .filter(|slot| [layout.owner(*slot), layout.migration_target(*slot)].contains(&Some(id)))
            .collect()
    }

    /// Calls `ask` for each primary, and returns the first result that is not none.
    pub(crate) fn find_map<T>(
        &mut self,
        mut ask: impl FnMut(&mut Connection) -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<Option<T>> {
        self.members.iter_mut().find_map(|member| ask(&mut member.connection).transpose()).transpose()
    }

    /// The current replication offset of each primary.
    pub(crate) fn fetch_replication_offsets(&mut self) -> anyhow::Result<Vec<u64>> {
        self.members.iter_mut().map(|member| fetch_replication_offset(&mut member.connection)).collect()
    }

    /// Reloads the slot map. Fails with [`FailedSide::Source`] if the set of primaries has changed.
    pub(crate) fn refresh_slot_map(&mut self) -> anyhow::Result<()> {
        if !self.is_cluster() {
            return Ok(());
        }
        let views: anyhow::Result<Vec<ClusterNodesReply>> =
            self.members.iter_mut().map(Primary::fetch_cluster_nodes).collect();
        let layout = SlotMap::merge(&views?);
        if layout.primaries() != self.members.iter().map(|member| &member.id[..]).collect::<BTreeSet<_>>() {
            return Err(anyhow!("its primaries have changed").context(FailedSide::Source));
        }
        self.layout = Some(layout);
        Ok(())
    }

    /// Reads each key from the primary that has it, following redirections. The callback `dialogue` reads a batch of keys from one primary,
    /// and returns one result per key, with `None` for a key that was redirected.
    pub(crate) fn read_keys_with_redirects<T>(
        &mut self,
        database: u64,
        names: &[Bytes],
        mut dialogue: impl FnMut(&mut Client, KeyReadBatch<'_>) -> anyhow::Result<Vec<Option<T>>>,
    ) -> anyhow::Result<Vec<T>> {
        let mut found: Vec<Option<T>> = names.iter().map(|_| None).collect();
        let (mut routes, mut attempts) = (vec![None; names.len()], 0);
        loop {
            let mut groups: BTreeMap<KeyReadRoute, Vec<usize>> = BTreeMap::new();
            for at in (0..names.len()).filter(|at| found[*at].is_none()) {
                routes[at] = self.choose_key_read_route(&names[at], routes[at]);
                if let Some(route) = routes[at] {
                    groups.entry(route).or_default().push(at);
                }
            }
            for (KeyReadRoute { member, is_asking }, places) in groups {
                let names: Vec<Bytes> = places.iter().map(|at| names[*at].clone()).collect();
                let lookup = KeyReadBatch { names: &names, is_asking };
                let answers =
                    self.members[member].connection.run_with_retries(database, |client| dialogue(client, lookup))?;
                for (at, answer) in places.into_iter().zip(answers) {
                    found[at] = answer;
                }
            }
            let Some(missing) = found.iter().position(Option::is_none) else {
                return Ok(found.into_iter().flatten().collect());
            };
            attempts += 1;
            if attempts == REDIRECTS_MAX {
                return Err(anyhow!("no primary serves the key {}", format_key_name(&names[missing]))
                    .context(FailedSide::Source));
            } else if attempts > 2 {
                std::thread::sleep(RETRY_INTERVAL);
            }
            self.refresh_slot_map()?;
        }
    }

    /// Chooses the primary for the next attempt to read a key. During a slot migration both nodes may have the key, so the migration's
    /// target is chosen only after the slot's owner has redirected the read.
    fn choose_key_read_route(&self, name: &[u8], redirected_by: Option<KeyReadRoute>) -> Option<KeyReadRoute> {
        let Some(layout) = &self.layout else { return Some(KeyReadRoute { member: 0, is_asking: false }) };
        let slot = hash_slot(name);
        let owner = KeyReadRoute { member: self.slot_owner_index(slot)?, is_asking: false };
        match layout.migration_target(slot) {
            Some(target) if redirected_by == Some(owner) => {
                Some(KeyReadRoute { member: self.index_of_node_id(target)?, is_asking: true })
            }
            _ => Some(owner),
        }
    }
}

fn query_cluster_nodes(client: &mut Client) -> anyhow::Result<ClusterNodesReply> {
    ClusterNodesReply::parse(&client.call_text(&["CLUSTER", "NODES"])?)
}
