//! Certificates for the nodes and their clients, for runs with TLS.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use redis::{ClientTlsConfig, TlsCertificates};

/// The certificates of a run.
#[derive(Debug)]
pub struct Certificates {
    directory: PathBuf,
    /// What clients need.
    pub clients: TlsCertificates,
}

impl Certificates {
    /// Makes certificates for nodes at these addresses, with `dstore cert`.
    ///
    /// # Errors
    ///
    /// If that fails.
    pub fn make(program: &Path, directory: &Path, addresses: &[SocketAddr]) -> Result<Certificates> {
        let directory = directory.join("certificates");
        let mut command = Command::new(program);
        command.arg("cert").arg(&directory);
        for address in addresses {
            command.arg("--name").arg(address.ip().to_string());
        }
        let made = command.output().context("cannot run dstore cert")?;
        ensure!(made.status.success(), "dstore cert: {}", String::from_utf8_lossy(&made.stderr));
        let read = |name: &str| std::fs::read(directory.join(name)).with_context(|| format!("no {name}"));
        let own = ClientTlsConfig { client_cert: read("client.crt")?, client_key: read("client.key")? };
        let clients = TlsCertificates { client_tls: Some(own), root_cert: Some(read("ca.crt")?) };
        Ok(Certificates { directory, clients })
    }

    /// Tells a node to use TLS with them.
    pub fn flags(&self, node: &mut Command) {
        self.add_flags(node, "node.crt", "node.key");
    }

    /// Tells a command of the operator to use TLS with them.
    pub fn client_flags(&self, command: &mut Command) {
        self.add_flags(command, "client.crt", "client.key");
    }

    fn add_flags(&self, command: &mut Command, certificate: &str, key: &str) {
        for (flag, name) in
            [("--tls-cert-file", certificate), ("--tls-key-file", key), ("--tls-ca-cert-file", "ca.crt")]
        {
            command.arg(flag).arg(self.directory.join(name));
        }
    }
}
