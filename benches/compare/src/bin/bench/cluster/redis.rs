//! A Redis with two replicas, all of which sync each write. A write counts when WAITAOF has confirmed it for the primary and one replica.
//!
//! Only the primary takes writes and has the latest data, so all connections go there. No failover is set up.

use anyhow::ensure;
use dstore_bench::servers::connect;
use dstore_testkit::client::Reply;
use dstore_testkit::delays::Delays;
use dstore_testkit::process::{Server, start_redis_like};
use dstore_testkit::python::{redis8_server, requirements};
use dstore_testkit::scratch::Scratch;

use super::load::System;
use super::resp::Connection;
use crate::contender::DURABLE_AOF;

/// The servers, the primary first, each with its files.
pub(crate) struct Nodes(Vec<(Server, Scratch)>);

fn start_one(delays: Delays, flags: &[&str]) -> anyhow::Result<(Server, Scratch)> {
    let scratch = Scratch::new("bench-redis");
    let program = delays.on_slow_disk(&scratch, &redis8_server(&requirements()))?;
    let server = start_redis_like(&program, &scratch, &scratch.directory("data"), &[&DURABLE_AOF[..], flags].concat());
    Ok((server, scratch))
}

impl System for Nodes {
    type Client = Connection;

    fn title() -> String {
        "Redis with WAITAOF".to_owned()
    }

    fn start(delays: Delays) -> anyhow::Result<Nodes> {
        let primary = start_one(delays, &["--repl-diskless-sync-delay", "0"])?;
        let mut client = connect(primary.0.address())?;
        let replica = ["--replicaof", "127.0.0.1", &primary.0.address().port().to_string()];
        let nodes = vec![start_one(delays, &replica)?, start_one(delays, &replica)?];
        client.call(&[b"SET", b"started", b"yes"])?;
        let synced = client.call(&[b"WAITAOF", b"1", b"2", b"0"])?;
        ensure!(synced == Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]), "WAITAOF has answered {synced:?}");
        Ok(Nodes([primary].into_iter().chain(nodes).collect()))
    }

    fn pids(&self) -> Vec<u32> {
        self.0.iter().map(|(server, _)| server.pid()).collect()
    }

    fn leader(&self) -> usize {
        0
    }

    async fn connect(&self, _: usize) -> anyhow::Result<Connection> {
        Connection::to(self.0[0].0.address(), true).await
    }
}
