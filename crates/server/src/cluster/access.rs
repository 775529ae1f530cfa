//! How the tools are let in by a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use dstore_import::{Client, Dial, Login, Target, dial};

use crate::private::read_secret;
use crate::tls::client::{TlsArgs, TlsClient};

/// The arguments of a tool that logs in at nodes as a user.
#[derive(Args)]
pub struct LoginArgs {
    /// User of the cluster [default: the default user]
    #[arg(long, value_name = "NAME", requires = "password_file")]
    user: Option<String>,

    /// File with the user's password
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// How to connect.
    #[command(flatten)]
    pub tls: TlsArgs,
}

impl LoginArgs {
    /// Who logs in.
    ///
    /// # Errors
    ///
    /// The password cannot be read.
    pub fn login(&self) -> anyhow::Result<Login> {
        let password = self.password_file.as_deref().map(|file| read_secret(file, "password")).transpose()?;
        Ok(Login { user: self.user.clone(), password })
    }

    /// The cluster with nodes at these addresses.
    ///
    /// # Errors
    ///
    /// A file cannot be used.
    pub fn target(&self, addresses: Vec<String>) -> anyhow::Result<Target> {
        if let Some(url) = addresses.iter().find(|address| address.contains("://")) {
            bail!("{url} is no address of a node: write HOST:PORT");
        }
        Ok(Target { addresses, login: self.login()?, dial: dialer(self.tls.client()?) })
    }
}

/// Opens connections, with TLS if it is given.
pub fn dialer(tls: Option<TlsClient>) -> Dial {
    let credentials = Credentials { tls, ..Credentials::default() };
    Arc::new(move |address, timeout| credentials.connect(address, timeout))
}

/// What a tool needs to be let in.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// The password for clients.
    pub password: Option<String>,
    /// The password's whole file, if it has more than the password. Nodes below feature level 5 take that for the password.
    pub former_password: Option<String>,
    /// TLS, if nodes are to be reached with it.
    pub tls: Option<TlsClient>,
}

impl Credentials {
    /// Connects to a node. The password is not sent yet.
    ///
    /// # Errors
    ///
    /// The connection failed.
    pub fn connect(&self, address: &str, timeout: Duration) -> anyhow::Result<Client> {
        match &self.tls {
            None => Client::connect(address, timeout),
            Some(tls) => Ok(Client::over(tls.begin(address, dial(address, timeout)?)?)),
        }
    }
}
