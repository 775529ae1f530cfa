//! [`RedisCluster`]: a real Redis Cluster or Valkey cluster as a source, and a client that follows its redirections.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{PATIENCE, Server, start_redis_like, until};
use dstore_testkit::scratch::Scratch;

use super::call;

pub(super) struct RedisCluster {
    /// The first three begin with a third of the slots each.
    pub(super) nodes: Vec<Server>,
    program: PathBuf,
    scratch: Scratch,
}

impl RedisCluster {
    pub(super) fn start(name: &str, program: PathBuf) -> RedisCluster {
        let scratch = Scratch::new(&format!("import-{name}-source"));
        let mut cluster = RedisCluster { nodes: Vec::new(), program, scratch };
        for slots in ["0 5460", "5461 10922", "10923 16383"] {
            cluster.spawn(Some(slots));
        }
        cluster.wait_agreed();
        cluster
    }

    /// Adds a primary without slots.
    pub(super) fn add_node(&mut self) -> usize {
        self.spawn(None);
        self.wait_agreed();
        self.nodes.len() - 1
    }

    pub(super) fn add_replica(&mut self, primary: usize) -> usize {
        let replica = self.add_node();
        self.call(replica, &format!("CLUSTER REPLICATE {}", self.id(primary)));
        until("the replica follows", || {
            self.call(replica, "INFO replication").contains("link_status:up").then_some(())
        });
        for node in 0..self.nodes.len() {
            let is_replica = |line: &str| line.starts_with(&self.id(replica)) && line.contains("slave");
            until("all know the replica", || self.call(node, "CLUSTER NODES").lines().any(is_replica).then_some(()));
        }
        replica
    }

    fn spawn(&mut self, slots: Option<&str>) {
        let (node, bus_port) = (self.nodes.len(), free_ports(1)[0]);
        // Only a test decides on a failover.
        let flags = format!(
            "--cluster-enabled yes --cluster-port {bus_port} --cluster-node-timeout 600000 --cluster-allow-replica-migration no \
             --repl-diskless-sync-delay 0 --repl-backlog-size 16mb --enable-debug-command yes --save"
        );
        let flags: Vec<&str> = flags.split(' ').chain([""]).collect();
        self.nodes.push(start_redis_like(
            &self.program,
            &self.scratch,
            &self.scratch.directory(&node.to_string()),
            &flags,
        ));
        self.call(node, &format!("CLUSTER SET-CONFIG-EPOCH {}", if slots.is_some() { node + 1 } else { 0 }));
        if let Some(slots) = slots {
            self.call(node, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
        }
        for other in 0..node {
            self.call(other, &format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", self.nodes[node].port()));
        }
    }

    fn wait_agreed(&self) {
        let ids: Vec<String> = (0..self.nodes.len()).map(|node| self.id(node)).collect();
        for node in 0..self.nodes.len() {
            until("the nodes know each other", || {
                let (known, info) = (self.call(node, "CLUSTER NODES"), self.call(node, "CLUSTER INFO"));
                (ids.iter().all(|id| known.contains(id)) && info.contains("cluster_state:ok")).then_some(())
            });
        }
    }

    pub(super) fn call(&self, node: usize, commands: &str) -> String {
        call(self.nodes[node].address(), commands)
    }

    pub(super) fn id(&self, node: usize) -> String {
        self.call(node, "CLUSTER MYID")
    }

    pub(super) fn url(&self, node: usize) -> String {
        format!("redis://{}", self.nodes[node].address())
    }

    pub(super) fn client(&self) -> ClusterClient {
        ClusterClient { addresses: self.nodes.iter().map(Server::address).collect(), clients: Vec::new() }
    }

    /// Makes a replica the primary, and waits until the nodes `others` know that.
    pub(super) fn promote(&self, replica: usize, how: &str, others: &[usize]) {
        self.call(replica, &format!("CLUSTER FAILOVER {how}"));
        let is_primary = |line: &str| line.starts_with(&self.id(replica)) && line.contains("master");
        for node in others.iter().chain([&replica]) {
            until("the replica is promoted", || {
                self.call(*node, "CLUSTER NODES").lines().any(is_primary).then_some(())
            });
        }
    }
}

/// Its calls fail once the source has disconnected it.
pub(super) struct ClusterClient {
    addresses: Vec<SocketAddr>,
    clients: Vec<Client>,
}

impl ClusterClient {
    /// Sends a command to one node.
    pub(super) fn at(&mut self, node: usize, command: &str) -> io::Result<Reply> {
        if self.clients.is_empty() {
            self.clients =
                self.addresses.iter().map(|address| Client::connect(*address, PATIENCE)).collect::<Result<_, _>>()?;
        }
        self.clients[node].call(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    /// Sends a command to the node that has its keys.
    pub(super) fn call(&mut self, command: &str) -> io::Result<Reply> {
        let mut node = 0;
        loop {
            let reply = self.at(node, command)?;
            let Reply::Error(error) = &reply else { return Ok(reply) };
            let [kind @ ("MOVED" | "ASK"), _, address] = error.split(' ').collect::<Vec<_>>()[..] else {
                return Ok(reply);
            };
            node = self.addresses.iter().position(|known| known.to_string() == address).unwrap();
            if kind == "ASK" {
                self.at(node, "ASKING")?;
            }
        }
    }

    pub(super) fn text(&mut self, node: usize, command: &str) -> io::Result<String> {
        match self.at(node, command)? {
            Reply::Bulk(text) => Ok(String::from_utf8(text).unwrap()),
            Reply::Simple(text) => Ok(text),
            Reply::Integer(number) => Ok(number.to_string()),
            other => panic!("{command}: {other:?}"),
        }
    }

    /// Lets keys of a slot move one by one.
    pub(super) fn open_slot(&mut self, slot: &str, from: usize, to: usize) -> io::Result<()> {
        let (from_id, to_id) = (self.text(from, "CLUSTER MYID")?, self.text(to, "CLUSTER MYID")?);
        self.text(to, &format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}"))?;
        self.text(from, &format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}")).map(drop)
    }

    pub(super) fn migrate(&mut self, key: &str, from: usize, to: usize) -> io::Result<()> {
        self.text(from, &format!("MIGRATE 127.0.0.1 {} {key} 0 120000", self.addresses[to].port())).map(drop)
    }

    /// Moves a slot key by key, as `redis-cli --cluster reshard` does.
    pub(super) fn move_slot(&mut self, slot: &str, from: usize, to: usize) -> io::Result<()> {
        self.open_slot(slot, from, to)?;
        while let Reply::Array(keys) = self.at(from, &format!("CLUSTER GETKEYSINSLOT {slot} 1"))?
            && let [Reply::Bulk(key)] = &keys[..]
        {
            self.migrate(str::from_utf8(key).unwrap(), from, to)?;
        }
        let id = self.text(to, "CLUSTER MYID")?;
        for node in [to, from] {
            self.text(node, &format!("CLUSTER SETSLOT {slot} NODE {id}"))?;
        }
        self.wait_owner(slot, to)
    }

    /// Moves a slot at once, as Redis from 8.4 and Valkey from 9 can.
    pub(super) fn move_slot_atomically(&mut self, slot: &str, from: usize, to: usize) -> io::Result<()> {
        if let Reply::Error(_) = self.at(to, &format!("CLUSTER MIGRATION IMPORT {slot} {slot}"))? {
            let id = self.text(to, "CLUSTER MYID")?;
            self.text(from, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}"))?;
        }
        self.wait_owner(slot, to)
    }

    /// Waits until all nodes say that `owner` has a slot.
    fn wait_owner(&mut self, slot: &str, owner: usize) -> io::Result<()> {
        let (id, slot) = (self.text(owner, "CLUSTER MYID")?, slot.parse::<u16>().unwrap());
        let has_slot = |word: &str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            first.parse().is_ok_and(|first: u16| (first..=last.parse().unwrap()).contains(&slot))
        };
        let is_owner = |line: &str| line.starts_with(&id) && line.split(' ').skip(8).any(has_slot);
        for node in 0..self.addresses.len() {
            until("the slot has moved", || match self.text(node, "CLUSTER NODES") {
                Ok(known) => known.lines().any(is_owner).then_some(Ok(())),
                Err(error) => Some(Err(error)),
            })?;
        }
        Ok(())
    }
}
