//! How the tools name a cluster, and are let in by its nodes.
//!
//! A flag wins over a part of the URL, and that over a variable of the environment.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use dstore_config::private::{hide_password, read_secret};
use dstore_import::{Client, Dial, Endpoint, Login, Target, dial, socket_path};

use crate::password_file::PasswordFile;
use crate::tls::{TlsArgs, TlsClient};

/// The address of a node with default settings.
const LOCAL_NODE: &str = "127.0.0.1:6379";

/// The arguments of every tool that talks to a cluster.
#[derive(Args)]
pub struct ConnectArgs {
    /// Nodes of the cluster, each as HOST:PORT, as the path of a Unix socket, or as a redis:// or rediss:// URL, which may have USER:PASSWORD@ [env: DSTORE_CONNECT]
    /// [default: 127.0.0.1:6379]
    #[arg(long, aliases = ["node", "peer"], value_name = "ADDRESS,...")]
    connect: Vec<String>,

    /// User of the cluster [env: DSTORE_USER] [default: the default user]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,

    /// File with the user's password [env: DSTORE_PASSWORD_FILE, or the password itself in DSTORE_PASSWORD]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    #[command(flatten)]
    tls: TlsArgs,
}

/// Looks up a variable of the environment.
type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

impl ConnectArgs {
    /// The addresses that are named, which may be none, and how to be let in there.
    ///
    /// # Errors
    ///
    /// An address or a file cannot be used.
    pub fn resolve(&self) -> anyhow::Result<(Vec<String>, Credentials)> {
        self.resolve_in(&variable)
    }

    /// The cluster that is named, or else the local node. Its connections are logged in when they are opened.
    ///
    /// # Errors
    ///
    /// An address or a file cannot be used.
    pub fn target(&self) -> anyhow::Result<Target> {
        let (addresses, credentials) = self.resolve()?;
        Ok(Target { addresses: or_local(addresses), login: Login::default(), dial: credentials.dialer() })
    }

    /// The same for `dstore cluster`, which stays connected to a node that cannot confirm its users yet, and asks it again.
    pub fn patient_target(&self) -> anyhow::Result<Target> {
        let (addresses, credentials) = self.resolve()?;
        let dial = credentials.dialer_with(unless_unconfirmed);
        Ok(Target { addresses: or_local(addresses), login: Login::default(), dial })
    }

    /// The addresses for the protocol between nodes. None if they are Unix sockets or ports with TLS, where nodes do not speak it.
    ///
    /// # Errors
    ///
    /// An address is malformed.
    pub fn peers(&self) -> anyhow::Result<Option<Vec<String>>> {
        let endpoints = self.endpoints(&variable)?;
        let has_tls = self.tls.tls_ca_cert_file.is_some() || endpoints.iter().any(|it| it.has_tls == Some(true));
        let has_socket = endpoints.iter().any(|it| socket_path(&it.address).is_some());
        Ok((!has_tls && !has_socket).then(|| or_local(endpoints.into_iter().map(|it| it.address).collect())))
    }

    fn endpoints(&self, environment: Environment<'_>) -> anyhow::Result<Vec<Endpoint>> {
        let (origin, list) = match environment("DSTORE_CONNECT") {
            _ if !self.connect.is_empty() => ("--connect", self.connect.join(",")),
            Some(list) => ("DSTORE_CONNECT", list.to_string_lossy().into_owned()),
            None => return Ok(Vec::new()),
        };
        if list.contains('@') {
            // The tool works also where the system does not allow it.
            let _ = hide_password();
        }
        let parse =
            |(text, number): (&str, usize)| text.parse().with_context(|| format!("address {number} of {origin}"));
        let endpoints: Vec<Endpoint> =
            list.trim_end_matches(',').split(',').zip(1..).map(parse).collect::<Result<_, _>>()?;
        ensure!(
            endpoints.iter().all(|it| it.database.unwrap_or(0) == 0),
            "{origin} names a whole cluster: remove the number of the database from the URL"
        );
        Ok(endpoints)
    }

    fn resolve_in(&self, environment: Environment<'_>) -> anyhow::Result<(Vec<String>, Credentials)> {
        let endpoints = self.endpoints(environment)?;
        let path = |flag: &Option<PathBuf>, name| flag.clone().or_else(|| environment(name).map(PathBuf::from));
        let tls = TlsArgs {
            tls_ca_cert_file: path(&self.tls.tls_ca_cert_file, "DSTORE_TLS_CA_CERT_FILE"),
            tls_cert_file: path(&self.tls.tls_cert_file, "DSTORE_TLS_CERT_FILE"),
            tls_key_file: path(&self.tls.tls_key_file, "DSTORE_TLS_KEY_FILE"),
        };
        let wants_tls = common(&endpoints, "TLS", |it| it.has_tls)? == Some(true);
        let tls = if wants_tls { Some(tls.required_client()?) } else { tls.client()? };

        let user = self.user.clone().or(common(&endpoints, "the user", |it| it.login.user.clone())?);
        let user = user.or_else(|| Some(environment("DSTORE_USER")?.to_string_lossy().into_owned()));
        let in_url = common(&endpoints, "the password", |it| it.login.password.clone())?;
        let (password, password_file) = match path(&self.password_file, "DSTORE_PASSWORD_FILE") {
            Some(file) if self.password_file.is_some() || in_url.is_none() => {
                let password = read_secret(&file, "password")?;
                (Some(password.clone()), Some(Arc::new(PasswordFile::new(file, password))))
            }
            // A secret that was made from a file often ends with a line break.
            _ => (in_url.or_else(|| Some(environment("DSTORE_PASSWORD")?.into_vec().trim_ascii().to_vec())), None),
        };
        ensure!(
            user.is_none() || password.is_some(),
            "a user needs a password: give --password-file FILE, DSTORE_PASSWORD, or redis://USER:PASSWORD@HOST:PORT"
        );
        let credentials = Credentials { login: Login { user, password }, password_file, tls };
        Ok((endpoints.into_iter().map(|it| it.address).collect(), credentials))
    }
}

fn or_local(addresses: Vec<String>) -> Vec<String> {
    if addresses.is_empty() { vec![LOCAL_NODE.to_owned()] } else { addresses }
}

/// A part of one URL holds for all nodes.
fn common<T: PartialEq>(all: &[Endpoint], what: &str, part: fn(&Endpoint) -> Option<T>) -> anyhow::Result<Option<T>> {
    let mut parts = all.iter().filter_map(part);
    let first = parts.next();
    ensure!(
        parts.all(|other| Some(other) == first),
        "the URLs differ in {what}: all nodes are reached in the same way"
    );
    Ok(first)
}

/// Opens connections, with TLS if it is given.
pub fn dialer(tls: Option<TlsClient>) -> Dial {
    Credentials { tls, ..Credentials::default() }.dialer()
}

/// What a tool needs to be let in.
#[derive(Clone, Default)]
pub struct Credentials {
    /// Who logs in.
    pub login: Login,
    /// The file that the password is from. It is read again for each connection.
    pub password_file: Option<Arc<PasswordFile>>,
    /// TLS, if nodes are to be reached with it.
    pub tls: Option<TlsClient>,
}

impl Credentials {
    /// Opens connections, and logs in on them.
    pub fn dialer(self) -> Dial {
        self.dialer_with(Err)
    }

    /// The same; `excuse` decides whether a failed login is an error.
    fn dialer_with(self, excuse: fn(anyhow::Error) -> anyhow::Result<()>) -> Dial {
        Arc::new(move |address, timeout| {
            let mut client = self.connect(address, timeout)?;
            self.log_in(&mut client).or_else(excuse)?;
            Ok(client)
        })
    }

    /// Connects to a node. The password is not sent yet.
    ///
    /// # Errors
    ///
    /// The connection failed.
    pub fn connect(&self, address: &str, timeout: Duration) -> anyhow::Result<Client> {
        // A Unix socket never has TLS.
        match self.tls.as_ref().filter(|_| socket_path(address).is_none()) {
            None => Client::connect(address, timeout),
            Some(tls) => Ok(Client::over(tls.begin(address, dial(address, timeout)?)?)),
        }
    }

    /// Sends the password, if there is one.
    ///
    /// # Errors
    ///
    /// The node refuses it.
    pub fn log_in(&self, client: &mut Client) -> anyhow::Result<()> {
        match &self.password_file {
            Some(file) => file.log_in(self.login.user.as_deref(), client),
            None => client.log_in(&self.login),
        }
    }
}

/// Passes on the error of a login, unless the node only lacks a quorum to confirm its users. Such a node still tells its status.
pub(crate) fn unless_unconfirmed(error: anyhow::Error) -> anyhow::Result<()> {
    if error.to_string().starts_with("LOADING") { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    fn resolved(flags: &str, variables: &str) -> String {
        let command = ConnectArgs::augment_args(clap::Command::new("tool")).no_binary_name(true);
        let args = ConnectArgs::from_arg_matches(&command.try_get_matches_from(flags.split_whitespace()).unwrap());
        let environment = |name: &str| {
            variables.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('=')).map(OsString::from)
        };
        match args.unwrap().resolve_in(&environment) {
            Ok((addresses, Credentials { login: Login { user, password }, .. })) => {
                format!(
                    "{}:{}@{}",
                    user.unwrap_or_default(),
                    password.unwrap_or_default().escape_ascii(),
                    addresses.join(",")
                )
            }
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn a_flag_wins_over_the_url_and_that_over_the_environment() {
        let variables = "DSTORE_CONNECT=e DSTORE_USER=eve DSTORE_PASSWORD=ep\n";
        assert_eq!(resolved("", ""), ":@");
        assert_eq!(resolved("", variables), "eve:ep@e:6379");
        assert_eq!(resolved("--node a:1 --peer b:2", variables), "eve:ep@a:1,b:2");
        assert_eq!(resolved("--connect redis://u:up@a/0,b", variables), "u:up@a:6379,b:6379");
        assert_eq!(resolved("--connect redis://u:up@a --user f", "DSTORE_PASSWORD_FILE=/absent"), "f:up@a:6379");
        assert_eq!(resolved("--connect a", "DSTORE_CONNECT=redis://u:up@e"), ":@a:6379");
    }

    #[test]
    fn mistakes_are_named() {
        for (flags, cause) in [
            ("--connect redis://a,rediss://b", "differ in TLS"),
            ("--connect redis://:x@a,redis://:y@b", "differ in the password"),
            ("--connect redis://a/3", "number of the database"),
            ("--connect a,7001", "address 2 of --connect: write HOST:PORT"),
            ("--connect=", "address 1"),
            ("--user u", "needs a password"),
            ("--tls-cert-file c --tls-key-file k", "needs TLS"),
        ] {
            assert!(resolved(flags, "").contains(cause), "{flags}: {}", resolved(flags, ""));
        }
    }
}
