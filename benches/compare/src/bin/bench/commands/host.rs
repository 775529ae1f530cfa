//! [`Host`]: the process of one server, and connections to it.
//!
//! The oracle has no network. So dstore is also reached by a Unix socket when it runs beside the oracle.

use std::io::{BufReader, Write};
use std::net::TcpStream;

use anyhow::{bail, ensure};
use dstore_bench::servers::call;
use dstore_testkit::client::{Reply, pack, read_reply};
use dstore_testkit::process::{PATIENCE, Server};
use dstore_testkit::scratch::Scratch;
use tempfile::TempDir;

use super::table::Dataset;
use crate::contender::{Contender, Setup, UNPRIVILEGED};
use crate::search::side::{self as search, Socket, shared_directory};

/// A rewrite would charge one row for all earlier ones, in dstore's favour.
pub(crate) const NO_REWRITES: &str = "CONFIG SET auto-aof-rewrite-percentage 0";

/// By default, the oracle cuts an answer short after half a second, and a pattern after 200 terms.
pub(crate) const COMPLETE_ANSWERS: [&str; 2] = ["FT.CONFIG SET TIMEOUT 0", "FT.CONFIG SET MAXPREFIXEXPANSIONS 1000000"];

/// See the [module](self).
pub(super) enum Host {
    Tcp(Contender),
    /// The server comes before its directories, since it must end before its files go.
    Unix {
        name: &'static str,
        socket: search::Side,
        server: Server,
        _scratch: Scratch,
        _shared: Option<TempDir>,
    },
}

impl Host {
    pub(super) fn dstore(dataset: &Dataset) -> anyhow::Result<Host> {
        let flags = ["--io-threads", "0", "--memory-bytes-max", dataset.memory];
        if !dataset.needs_oracle {
            let flags = [&UNPRIVILEGED[..], &flags].concat();
            return Ok(Host::Tcp(Contender::dstore("dstore", None, Setup::Plain, &flags)?));
        }
        let scratch = Scratch::new("bench-commands");
        let (socket, server) = search::Side::dstore(&scratch, &flags)?;
        Ok(Host::Unix { name: "dstore", socket, server, _scratch: scratch, _shared: None })
    }

    pub(super) fn redis(dataset: &Dataset) -> anyhow::Result<Host> {
        if !dataset.needs_oracle {
            let redis = Contender::redis(Setup::Plain, 1)?;
            call(&mut redis.connect()?, NO_REWRITES)?;
            return Ok(Host::Tcp(redis));
        }
        let scratch = Scratch::new("bench-commands");
        let shared = shared_directory(&scratch)?;
        let (socket, server) = search::Side::redis(&scratch, shared.path())?;
        for setting in COMPLETE_ANSWERS.into_iter().chain([NO_REWRITES]) {
            socket.call(setting)?;
        }
        Ok(Host::Unix { name: "redis", socket, server, _scratch: scratch, _shared: Some(shared) })
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Host::Tcp(contender) => contender.name(),
            Host::Unix { name, .. } => name,
        }
    }

    pub(super) fn pid(&self) -> u32 {
        match self {
            Host::Tcp(contender) => contender.pids()[0],
            Host::Unix { server, .. } => server.pid(),
        }
    }

    pub(super) fn connect(&self) -> anyhow::Result<Connection> {
        let socket: Box<dyn Socket> = match self {
            Host::Tcp(contender) => {
                let socket = TcpStream::connect(contender.addresses()[0])?;
                socket.set_nodelay(true)?;
                socket.set_read_timeout(Some(PATIENCE))?;
                socket.set_write_timeout(Some(PATIENCE))?;
                Box::new(socket)
            }
            Host::Unix { socket, .. } => socket.connect(0)?,
        };
        Ok(Connection(BufReader::new(socket)))
    }

    /// Shuts the server down in order. Dropping it would kill it.
    pub(super) fn stop(self) -> anyhow::Result<()> {
        match self {
            Host::Tcp(contender) => contender.stop(),
            Host::Unix { name, server, .. } => {
                let status = server.stop();
                ensure!(status.success(), "{name} ended with {status}");
                Ok(())
            }
        }
    }
}

/// A connection over either kind of socket.
pub(super) struct Connection(BufReader<Box<dyn Socket>>);

impl Connection {
    pub(super) fn send(&mut self, requests: &[u8]) -> std::io::Result<()> {
        self.0.get_mut().write_all(requests)
    }

    /// Sends a command whose words have no spaces.
    pub(super) fn send_line(&mut self, line: &str) -> std::io::Result<()> {
        let mut request = Vec::new();
        pack(&mut request, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        self.send(&request)
    }

    pub(super) fn receive(&mut self) -> std::io::Result<Reply> {
        read_reply(&mut self.0)
    }

    /// Sends a command, and fails on an error reply.
    pub(super) fn call(&mut self, line: &str) -> anyhow::Result<Reply> {
        self.send_line(line)?;
        match self.receive()? {
            Reply::Error(error) => bail!("{line}: {error}"),
            reply => Ok(reply),
        }
    }
}
