//! CLUSTER: shows the nodes as a Redis Cluster of one shard.
//!
//! Clients run SCAN, KEYS and DBSIZE on every primary and add up the results. Every node answers these for all keys, so there must be only
//! one primary. No node redirects: a client with an old map gets right answers.
//!
//! A node that is cut off gives no map, so that libraries ask the next node of their list.
//!
//! With the setting `cluster-commands no`, the gateway answers [`DISABLED`] instead of calling [`answer`].

use bytes::Bytes;
use dstore_resp::{CommandId, HASH_SLOTS as SLOTS, Reply, hash_slot, help};

use super::topology::{Endpoint, Roles, id_of, text};
use crate::reply::{OrError, fail, one_line};
use crate::session::Client;

/// What a single Redis answers to the commands of Redis Cluster.
pub(crate) const DISABLED: &str = "ERR This instance has cluster support disabled";

/// Answers a subcommand. `shard` is the cluster's id.
pub(crate) fn answer(roles: &Roles, shard: u128, client: &Client, command: CommandId, args: &[Bytes]) -> OrError {
    let all_slots = [0, SLOTS - 1].map(|slot| Reply::Integer(slot.into()));
    let named = || {
        let node = roles.all().find(|node| id_of(node.node) == args[2]);
        node.ok_or_else(|| Reply::error(format!("ERR Unknown node {}", one_line(&args[2]))))
    };
    Ok(match command {
        CommandId::ClusterKeySlot => Reply::Integer(hash_slot(&args[2]).into()),
        _ if client.library.probes_for_cluster() => return fail(DISABLED),
        CommandId::ClusterMyId => text(id_of(roles.me)),
        CommandId::ClusterMyShardId => text(format!("{shard:040x}")),
        CommandId::ClusterSlots | CommandId::ClusterShards if roles.is_cut_off => {
            return fail("CLUSTERDOWN This node is cut off from its cluster; ask another node");
        }
        CommandId::ClusterSlots => {
            Reply::Array(vec![Reply::Array(all_slots.into_iter().chain(roles.all().map(in_slots)).collect())])
        }
        CommandId::ClusterShards => Reply::Array(vec![Reply::Map(vec![
            (text("slots"), Reply::Array(all_slots.into())),
            (text("nodes"), Reply::Array(roles.all().map(|node| in_shard(roles, node)).collect())),
        ])]),
        CommandId::ClusterNodes => {
            Reply::Text(roles.all().map(|node| line(roles, node) + "\n").collect::<String>().into())
        }
        CommandId::ClusterInfo => Reply::Text(info(roles).into()),
        CommandId::ClusterReplicas | CommandId::ClusterSlaves => {
            if named()?.node != roles.primary.node {
                return fail("ERR The specified node is not a master");
            }
            Reply::Array(roles.replicas.iter().map(|node| text(line(roles, node))).collect())
        }
        // There is no cluster bus, and nodes that fail are not listed.
        CommandId::ClusterLinks => Reply::Array(Vec::new()),
        CommandId::ClusterCountFailureReports => named().map(|_| Reply::Integer(0))?,
        _ => help(CommandId::Cluster),
    })
}

fn in_slots(node: &Endpoint) -> Reply {
    Reply::Array(vec![
        text(node.host.clone()),
        Reply::Integer(node.port.into()),
        text(id_of(node.node)),
        Reply::Map(Vec::new()),
    ])
}

fn in_shard(roles: &Roles, node: &Endpoint) -> Reply {
    Reply::Map(vec![
        (text("id"), text(id_of(node.node))),
        (text("port"), Reply::Integer(node.port.into())),
        (text("ip"), text(node.host.clone())),
        (text("endpoint"), text(node.host.clone())),
        (text("role"), text(if node.node == roles.primary.node { "master" } else { "replica" })),
        (text("replication-offset"), Reply::Integer(roles.offset.cast_signed())),
        (text("health"), text("online")),
    ])
}

/// One line of CLUSTER NODES.
fn line(roles: &Roles, Endpoint { node, host, port }: &Endpoint) -> String {
    let start = format!("{} {host}:{port}@0 {}", id_of(*node), if *node == roles.me { "myself," } else { "" });
    if *node == roles.primary.node && roles.is_cut_off {
        format!("{start}master,fail - 0 0 1 disconnected 0-{}", SLOTS - 1)
    } else if *node == roles.primary.node {
        format!("{start}master - 0 0 1 connected 0-{}", SLOTS - 1)
    } else {
        format!("{start}slave {} 0 0 1 connected", id_of(roles.primary.node))
    }
}

fn info(roles: &Roles) -> String {
    let (state, ok, failed) = if roles.is_cut_off { ("fail", 0, SLOTS) } else { ("ok", SLOTS, 0) };
    let nodes = roles.all().count();
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:0\r\n\
         cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:1\r\ncluster_current_epoch:1\r\n\
         cluster_my_epoch:1\r\n"
    )
}
