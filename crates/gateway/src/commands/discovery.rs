//! SENTINEL: every node answers as a Sentinel that watches the cluster, under any name of a primary.
//!
//! A node that is cut off gives no address and calls the primary down. Libraries then ask the next node of their list.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply, help};

use super::sentinel::{PRIMARY, Sentinel};
use super::topology::{Endpoint, Roles, id_of, text};

/// Answers a subcommand. Publish the changes first: the next event must start from what this client is told.
pub(crate) fn answer(roles: &Roles, sentinel: &mut Sentinel, command: CommandId, args: &[Bytes]) -> Reply {
    let name = args.get(2).map_or(PRIMARY.into(), |name| String::from_utf8_lossy(name));
    let mut primary = || {
        sentinel.note_answer(&name, roles.is_stand_in.then_some(roles.me));
        &roles.primary
    };
    match command {
        CommandId::SentinelGetMasterAddrByName | CommandId::SentinelGetPrimaryAddrByName => {
            let Endpoint { host, port, .. } = primary();
            let address = Reply::Array(vec![text(host.clone()), text(port.to_string())]);
            if roles.is_cut_off { Reply::NullArray } else { address }
        }
        CommandId::SentinelMaster | CommandId::SentinelPrimary => describe(roles, primary(), &name, "master"),
        CommandId::SentinelMasters | CommandId::SentinelPrimaries => {
            Reply::Array(vec![describe(roles, primary(), &name, "master")])
        }
        CommandId::SentinelReplicas | CommandId::SentinelSlaves => {
            let replica = |node: &Endpoint| describe(roles, node, &format!("{}:{}", node.host, node.port), "slave");
            Reply::Array(roles.replicas.iter().filter(|_| !roles.is_cut_off).map(replica).collect())
        }
        CommandId::SentinelSentinels => {
            let others = roles.all().filter(|node| node.node != roles.me);
            Reply::Array(others.map(|node| describe(roles, node, &id_of(node.node), "sentinel")).collect())
        }
        CommandId::SentinelCkQuorum if roles.is_cut_off => {
            Reply::error("NOQUORUM 0 usable Sentinels. This node knows no leader that it can reach")
        }
        CommandId::SentinelCkQuorum => {
            let usable = format!("{} usable Sentinels", roles.all().count());
            if roles.has_leader {
                Reply::Status(format!("OK {usable}. Quorum and failover authorization can be reached").into())
            } else {
                Reply::error(format!("NOQUORUM {usable}. This node knows no leader"))
            }
        }
        CommandId::SentinelMyId => text(id_of(roles.me)),
        _ => help(CommandId::Sentinel),
    }
}

/// A node in the format of Sentinel. Libraries parse the times too, so these are there, as constants.
fn describe(roles: &Roles, node: &Endpoint, name: &str, role: &str) -> Reply {
    let others = roles.replicas.len().to_string();
    let flags = if roles.is_cut_off && role == "master" { "s_down,master,disconnected" } else { role };
    let common = [
        ("name", name),
        ("ip", &node.host),
        ("port", &node.port.to_string()),
        ("runid", &id_of(node.node)),
        ("flags", flags),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", "30000"),
        ("info-refresh", "0"),
        ("role-reported", role),
        ("role-reported-time", "0"),
        ("config-epoch", "1"),
        ("num-slaves", &others),
        ("num-other-sentinels", &others),
        ("quorum", "1"),
    ];
    let own: &[(&str, &str)] = match role {
        "master" => &[("failover-timeout", "180000"), ("parallel-syncs", "1")],
        "slave" => &[
            ("master-link-down-time", "0"),
            ("master-link-status", "ok"),
            ("master-host", &roles.primary.host),
            ("master-port", &roles.primary.port.to_string()),
            ("slave-priority", "100"),
            ("slave-repl-offset", &roles.offset.to_string()),
            ("replica-announced", "1"),
        ],
        _ => &[("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")],
    };
    Reply::Map(common.iter().chain(own).map(|&(name, value)| (text(name), text(value.to_owned()))).collect())
}
