//! Resolves the addresses and credentials with which a tool connects to a cluster.
//!
//! A flag takes precedence over the URL, and the URL over an environment variable.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use dstore_config::private::{hide_password, read_secret};
use dstore_resp_client::{Client, Dial, Endpoint, Login, Target, dial, has_error_code, parse_unix_socket_path};

use crate::password_file::PasswordFile;
use crate::tls::{TlsArgs, TlsClient};

/// The address of a node with default settings.
const DEFAULT_NODE_ADDRESS: &str = "127.0.0.1:6379";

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

/// A function that looks up an environment variable. Tests pass their own.
type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<OsString>;

fn env_var(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

impl ConnectArgs {
    /// Returns the configured node addresses, which may be empty, and the credentials for these nodes.
    ///
    /// # Errors
    ///
    /// An address is malformed, or a password or TLS file is unusable.
    pub fn addresses_and_credentials(&self) -> anyhow::Result<(Vec<String>, Credentials)> {
        self.resolve_with_env(&env_var)
    }

    /// Returns the connection settings for the configured cluster, or by default for the local node. Each connection opened with these
    /// settings is authenticated.
    ///
    /// # Errors
    ///
    /// An address is malformed, or a password or TLS file is unusable.
    pub fn target(&self) -> anyhow::Result<Target> {
        let (addresses, credentials) = self.addresses_and_credentials()?;
        Ok(Target {
            addresses: addresses_or_local_node(addresses),
            login: Login::default(),
            dial: credentials.dialer(),
        })
    }

    /// Returns the connection settings for the configured cluster, or by default for the local node. A connection stays open even if AUTH
    /// fails with LOADING, which means that the node lacks a quorum to confirm its ACL users. `dstore cluster` then retries its request.
    pub fn target_ignoring_loading_error(&self) -> anyhow::Result<Target> {
        let (addresses, credentials) = self.addresses_and_credentials()?;
        let dial = credentials.dialer_with_error_handler(ignore_loading_error);
        Ok(Target { addresses: addresses_or_local_node(addresses), login: Login::default(), dial })
    }

    /// Returns the configured addresses, for a tool that speaks the node-to-node protocol. Returns `None` if any address is a Unix socket
    /// or uses TLS, because such connections accept only RESP.
    ///
    /// # Errors
    ///
    /// An address is malformed.
    pub fn peer_addresses(&self) -> anyhow::Result<Option<Vec<String>>> {
        let endpoints = self.endpoints(&env_var)?;
        let has_tls = self.tls.tls_ca_cert_file.is_some() || endpoints.iter().any(|it| it.has_tls == Some(true));
        let has_socket = endpoints.iter().any(|it| parse_unix_socket_path(&it.address).is_some());
        Ok((!has_tls && !has_socket)
            .then(|| addresses_or_local_node(endpoints.into_iter().map(|it| it.address).collect())))
    }

    /// Returns the flags, with their values, that make another command in the same shell connect as this one does. They are meant to be
    /// printed, so the passwords in URLs are left out.
    pub fn flags_without_passwords(&self) -> Vec<(&'static str, Vec<u8>)> {
        self.flags_with_env(&env_var)
    }

    /// Whether a flag or a variable names a node, so that the default address is not used.
    pub fn has_address(&self) -> bool {
        !self.connect.is_empty() || env_var("DSTORE_CONNECT").is_some()
    }

    fn flags_with_env(&self, environment: EnvLookup<'_>) -> Vec<(&'static str, Vec<u8>)> {
        let addresses = if self.connect.is_empty() {
            // A flag would override the variable, and so drop the login in it.
            environment("DSTORE_CONNECT").filter(|list| !list.to_string_lossy().contains('@'))
        } else {
            Some(Vec::from_iter(self.connect.join(",").split(',').map(without_password)).join(",").into())
        };
        let path = |path: &Option<PathBuf>| path.clone().map(PathBuf::into_os_string);
        let flags = [
            ("--connect", addresses),
            ("--user", self.user.clone().map(OsString::from)),
            ("--password-file", path(&self.password_file)),
            ("--tls-ca-cert-file", path(&self.tls.tls_ca_cert_file)),
            ("--tls-cert-file", path(&self.tls.tls_cert_file)),
            ("--tls-key-file", path(&self.tls.tls_key_file)),
        ];
        flags.into_iter().filter_map(|(flag, value)| Some((flag, value?.into_vec()))).collect()
    }

    fn endpoints(&self, environment: EnvLookup<'_>) -> anyhow::Result<Vec<Endpoint>> {
        let (origin, list) = match environment("DSTORE_CONNECT") {
            _ if !self.connect.is_empty() => ("--connect", self.connect.join(",")),
            Some(list) => ("DSTORE_CONNECT", list.to_string_lossy().into_owned()),
            None => return Ok(Vec::new()),
        };
        if list.contains('@') {
            // Hiding the password from the process list is best effort: the OS may forbid it.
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

    fn resolve_with_env(&self, environment: EnvLookup<'_>) -> anyhow::Result<(Vec<String>, Credentials)> {
        let endpoints = self.endpoints(environment)?;
        let path = |flag: &Option<PathBuf>, name| flag.clone().or_else(|| environment(name).map(PathBuf::from));
        let tls = TlsArgs {
            tls_ca_cert_file: path(&self.tls.tls_ca_cert_file, "DSTORE_TLS_CA_CERT_FILE"),
            tls_cert_file: path(&self.tls.tls_cert_file, "DSTORE_TLS_CERT_FILE"),
            tls_key_file: path(&self.tls.tls_key_file, "DSTORE_TLS_KEY_FILE"),
        };
        let wants_tls = url_component_shared_by_nodes(&endpoints, "TLS", |it| it.has_tls)? == Some(true);
        let tls = if wants_tls { Some(tls.build_tls_client()?) } else { tls.build_client_if_configured()? };

        let user =
            self.user.clone().or(url_component_shared_by_nodes(&endpoints, "the user", |it| it.login.user.clone())?);
        let user = user.or_else(|| Some(environment("DSTORE_USER")?.to_string_lossy().into_owned()));
        let in_url = url_component_shared_by_nodes(&endpoints, "the password", |it| it.login.password.clone())?;
        let (password, password_file) = match path(&self.password_file, "DSTORE_PASSWORD_FILE") {
            Some(file) if self.password_file.is_some() || in_url.is_none() => {
                let password = read_secret(&file, "password")?;
                (Some(password.clone()), Some(Arc::new(PasswordFile::new(file, password))))
            }
            // Trim `DSTORE_PASSWORD`: a secret that was created from a file often ends with a newline.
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

/// Removes the password from an address that is a URL.
fn without_password(address: &str) -> String {
    let Some((start, host)) = address.rsplit_once('@') else { return address.to_owned() };
    let (scheme, login) = start.split_at(start.find("://").map_or(0, |at| at + "://".len()));
    match login.split(':').next().unwrap_or_default() {
        "" => format!("{scheme}{host}"),
        user => format!("{scheme}{user}@{host}"),
    }
}

fn addresses_or_local_node(addresses: Vec<String>) -> Vec<String> {
    if addresses.is_empty() { vec![DEFAULT_NODE_ADDRESS.to_owned()] } else { addresses }
}

/// Returns a URL component, such as the user, that applies to all nodes. Fails if two URLs disagree on it.
fn url_component_shared_by_nodes<T: PartialEq>(
    all: &[Endpoint],
    what: &str,
    part: fn(&Endpoint) -> Option<T>,
) -> anyhow::Result<Option<T>> {
    let mut parts = all.iter().filter_map(part);
    let first = parts.next();
    ensure!(
        parts.all(|other| Some(other) == first),
        "the URLs differ in {what}: all nodes are reached in the same way"
    );
    Ok(first)
}

/// Returns a function that opens unauthenticated connections, over TLS if `tls` is given.
pub fn dialer(tls: Option<TlsClient>) -> Dial {
    Credentials { tls, ..Credentials::default() }.dialer()
}

/// The login and TLS settings with which a tool authenticates to a node.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The user name and password.
    pub login: Login,
    /// The file that the password is from. It is read again for each connection.
    pub password_file: Option<Arc<PasswordFile>>,
    /// The TLS client; none for plain connections.
    pub tls: Option<TlsClient>,
}

impl Credentials {
    /// Returns a function that opens and authenticates connections.
    pub fn dialer(self) -> Dial {
        self.dialer_with_error_handler(Err)
    }

    /// Returns a function that opens and authenticates connections. A login error goes to `on_login_error`, which may ignore the error.
    fn dialer_with_error_handler(self, on_login_error: fn(anyhow::Error) -> anyhow::Result<()>) -> Dial {
        Arc::new(move |address, timeout| {
            let mut client = self.connect(address, timeout)?;
            self.log_in(&mut client).or_else(on_login_error)?;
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
        match self.tls.as_ref().filter(|_| parse_unix_socket_path(address).is_none()) {
            None => Client::connect(address, timeout),
            Some(tls) => Ok(Client::from_stream(tls.handshake(address, dial(address, timeout)?)?)),
        }
    }

    /// Sends AUTH, if a password is configured.
    ///
    /// # Errors
    ///
    /// The node rejects the password.
    pub fn log_in(&self, client: &mut Client) -> anyhow::Result<()> {
        match &self.password_file {
            Some(file) => file.log_in(self.login.user.as_deref(), client),
            None => client.log_in(&self.login),
        }
    }
}

/// Ignores a LOADING error from AUTH, and returns any other error. LOADING means that the node lacks a quorum to
/// confirm its ACL users; such a node still reports its status.
pub(crate) fn ignore_loading_error(error: anyhow::Error) -> anyhow::Result<()> {
    if has_error_code(&error, "LOADING") { Ok(()) } else { Err(error) }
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
        match args.unwrap().resolve_with_env(&environment) {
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
    fn printed_flags_connect_in_the_same_way_and_have_no_password() {
        for (flags, variable, expected) in [
            ("", None, ""),
            ("", Some("a:1,b:2"), "--connect a:1,b:2"),
            ("--password-file p", Some("redis://u:secret@a"), "--password-file p"),
            ("--connect redis://u:secret@a,rediss://:secret@b", Some("c"), "--connect redis://u@a,rediss://b"),
            ("--node a --user u --tls-ca-cert-file ca", None, "--connect a --user u --tls-ca-cert-file ca"),
        ] {
            let command = ConnectArgs::augment_args(clap::Command::new("tool")).no_binary_name(true);
            let args = ConnectArgs::from_arg_matches(&command.get_matches_from(flags.split_whitespace())).unwrap();
            let printed = args.flags_with_env(&|_| variable.map(OsString::from));
            let printed = printed.iter().map(|(flag, value)| format!("{flag} {}", value.escape_ascii()));
            assert_eq!(Vec::from_iter(printed).join(" "), expected);
        }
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
