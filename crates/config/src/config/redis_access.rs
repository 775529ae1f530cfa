//! [`Access`]: who could reach a Redis, and the settings that let nobody else reach the node.
//!
//! Where a node cannot do the same as Redis, it gets the narrower choice, and a note says so.

use std::net::IpAddr;
use std::path::Path;

use anyhow::ensure;
use dstore_resp::CommandSpec;
use toml::Value;

use super::redis_directives::{Directives, lines};
use super::socket::SocketMode;

const PASSWORD_FILE: &str = "/etc/dstore/password";

/// The translation of the directives about listeners, passwords and users.
#[derive(Default)]
pub(super) struct Access {
    /// Keys of the TOML file, and their values.
    pub(super) settings: Vec<(String, Value)>,
    /// What the operator must know or do.
    pub(super) notes: Vec<String>,
    /// The directives that the settings lack, wholly or in part.
    pub(super) left_out: Vec<&'static str>,
}

/// What Redis asked of its clients.
struct Rights {
    /// Whether the user `default` is known to need a password. Otherwise protected mode keeps other machines out.
    has_password: bool,
    /// Whether there are users, or renamed commands. No setting brings these along.
    has_rules: bool,
}

impl Access {
    /// Takes these directives.
    ///
    /// # Errors
    ///
    /// Redis would refuse one, or listen nowhere.
    pub(super) fn translate(directives: &mut Directives) -> anyhow::Result<Access> {
        let mut access = Access::default();
        let rights = access.translate_rights(directives)?;
        let is_protected = directives.take_choice("protected-mode", &["yes", "no"])? != Some("no");
        let serves_others = rights.has_password || !is_protected;
        let host = access.translate_ports(directives, serves_others)?;
        let has_socket = access.translate_socket(directives)?;
        ensure!(host.is_some() || has_socket, "Redis would listen nowhere: there is no port, tls-port or unixsocket");
        let denies_all = !serves_others && host.is_some_and(|host| !is_loopback(&host));
        if denies_all {
            access.note("bind: protected mode denies all clients of this address, unless Redis is older than 7");
        }
        if rights.has_password || rights.has_rules || denies_all {
            access.set("requirepass_file", PASSWORD_FILE);
            access.note(if rights.has_rules {
                format!(
                    "Write a NEW password into {PASSWORD_FILE}, and chmod 600 it. It gives all rights: keep it from clients until \
                    the users are set"
                )
            } else {
                format!("Write the password of the user default into {PASSWORD_FILE}, and chmod 600 it")
            });
        } else if !is_protected {
            access.set("protected_mode", false);
        }
        Ok(access)
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.settings.push((key.to_owned(), value.into()));
    }

    fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    fn translate_rights(&mut self, directives: &mut Directives) -> anyhow::Result<Rights> {
        let has_requirepass = directives.take_as("requirepass", "", |_| Some(()))?.is_some();
        let (file, mut users) = (directives.take_path("aclfile")?, directives.take_all("user"));
        let has_users = file.is_some() || users.iter().any(|user| !is_stock_default(user));
        if has_users {
            self.left_out.push(if file.is_some() { "aclfile" } else { "user" });
            self.note("aclfile, user: the cluster stores its users. Convert and load their lines once:");
            self.note("  dstore convert --users users.acl | redis-cli -h NODE -x KV.LOADUSERS");
        }
        if let Some(file) = &file {
            let read = lines(Path::new(file)).inspect_err(|error| self.note(format!("aclfile: {error:#}")));
            let words = |(line, _): (String, usize)| line.split_whitespace().skip(1).map(str::to_owned).collect();
            users = read.unwrap_or_default().into_iter().map(words).collect();
        }
        // A line for this user replaces requirepass, and so does a file of users.
        let has_password = match users.iter().rfind(|user| user.first().is_some_and(|name| name == "default")) {
            Some(user) => !is_nopass(&user[1..]),
            None => has_requirepass && file.is_none(),
        };
        let renamed = directives.take_all("rename-command");
        // A name that is no command is a secret name of an earlier line.
        let known = renamed.iter().filter_map(|args| CommandSpec::lookup(args.first()?.as_bytes()));
        let rules = Vec::from_iter(known.map(|spec| format!("-{}", spec.full_name)));
        if !rules.is_empty() {
            self.left_out.push("rename-command");
            self.note("rename-command: NOT in effect. Forbid these commands to each user of your clients:");
            self.note(format!("  redis-cli ACL SETUSER NAME {}", rules.join(" ")));
        }
        // A requirepass that is overridden was still meant to keep clients out.
        let is_overridden = has_requirepass && !has_password;
        Ok(Rights { has_password, has_rules: has_users || !rules.is_empty() || is_overridden })
    }

    /// Returns the host that is listened on, if there is a port.
    fn translate_ports(&mut self, directives: &mut Directives, serves_others: bool) -> anyhow::Result<Option<String>> {
        let port: u16 = directives.take_number("port")?.unwrap_or(6379);
        let tls_port: u16 = directives.take_number("tls-port")?.unwrap_or(0);
        let bind = directives.take_all("bind").pop().map(|args| args.join(" "));
        let host = (port != 0 || tls_port != 0).then(|| self.choose_host(bind.as_deref(), serves_others));
        let Some(host) = host.flatten() else { return Ok(None) };
        if port != 0 {
            self.set("listen", format!("{}:{port}", bracketed(&host)));
        }
        if tls_port != 0 {
            self.set("tls_listen", format!("{}:{tls_port}", bracketed(&host)));
            for name in ["tls-cert-file", "tls-key-file", "tls-ca-cert-file"] {
                if let Some(path) = directives.take_path(name)? {
                    self.set(&name.replace('-', "_"), path);
                }
            }
            let whether = directives.take_choice("tls-auth-clients", &["yes", "no", "optional"])?;
            if let Some(whether) = whether {
                self.set("tls_auth_clients", whether);
            }
            let field = directives.take_choice("tls-auth-clients-user", &["CN", "off"])?;
            if let Some(field) = field.filter(|_| whether != Some("no")) {
                self.set("tls_auth_clients_user", field);
            }
            let versions = directives.take_text("tls-protocols").map(|versions| versions.to_ascii_lowercase());
            if versions.is_some_and(|versions| !versions.contains("tlsv1.2")) {
                self.set("tls13_only", true);
            }
        }
        let hosts = ["cluster-announce-hostname", "cluster-announce-ip", "replica-announce-ip"];
        if let Some(host) = hosts.iter().find_map(|name| directives.take_text(name)) {
            let ports = ["cluster-announce-port", "replica-announce-port"];
            let port = ports.iter().find_map(|name| directives.take_text(name).filter(|port| port != "0"));
            self.set("announce", bracketed(&host) + &port.map(|port| format!(":{port}")).unwrap_or_default());
        }
        Ok(Some(host))
    }

    /// The one address to listen on, of the several that Redis has. None if `bind` is empty.
    fn choose_host(&mut self, bind: Option<&str>, serves_others: bool) -> Option<String> {
        let mut words = Vec::from_iter(bind.unwrap_or("*").split_whitespace());
        // Redis passes over an address with a minus sign if the machine lacks it, and a node does not.
        words.sort_by_key(|word| word.starts_with('-'));
        let hosts = Vec::from_iter(words.iter().map(|word| match word.trim_start_matches('-') {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        }));
        let everywhere = |host: &str| host.parse().ok().filter(IpAddr::is_unspecified);
        let local = hosts.iter().find_map(|host| match everywhere(host) {
            Some(IpAddr::V4(_)) => Some("127.0.0.1"),
            Some(IpAddr::V6(_)) => Some("::1"),
            None => is_loopback(host).then_some(*host),
        });
        // On `::` a node serves IPv4 too, and Redis does not.
        let public =
            hosts.iter().copied().find(|host| !is_loopback(host) && !everywhere(host).is_some_and(|ip| ip.is_ipv6()));
        let host = if serves_others { public.or(local) } else { local.or(public) }?;
        if let Some(bind) = bind.filter(|_| hosts != [host]) {
            let lacks_address = serves_others || hosts.iter().all(|host| is_loopback(host));
            self.left_out.extend(lacks_address.then_some("bind"));
            self.note(if lacks_address {
                format!("bind {bind}: a node listens on one address; 0.0.0.0 stands for all of IPv4, and [::] for both families")
            } else {
                format!("bind {bind}: protected mode keeps other machines out while default has no password, so the node listens on {host}")
            });
        }
        Some(host.to_owned())
    }

    /// Returns whether there is a socket.
    fn translate_socket(&mut self, directives: &mut Directives) -> anyhow::Result<bool> {
        let mut mode =
            directives.take_as("unixsocketperm", "octal, up to 777", |text| text.parse::<SocketMode>().ok())?;
        let Some(path) = directives.take_path("unixsocket")? else { return Ok(false) };
        self.set("unixsocket", path);
        self.note("unixsocket: the node's user must be able to write to its directory. The socket gets that user and its group");
        if let Some(group) = directives.take_text("unixsocketgroup") {
            self.left_out.push("unixsocketgroup");
            mode = mode.map(|SocketMode(mode)| SocketMode(mode & 0o707));
            self.note(format!(
                "unixsocketgroup: NOT in effect, so the group has no rights. Give the directory the group {group} and chmod g+s it; \
                then restore them in unixsocketperm"
            ));
        }
        if let Some(mode) = mode.filter(|mode| mode.0 != 0) {
            self.set("unixsocketperm", mode.to_string());
        }
        Ok(true)
    }
}

/// Whether a user with these rules needs no password. The last rule about passwords decides.
fn is_nopass(rules: &[String]) -> bool {
    let about_passwords = |rule: &&String| {
        rule.starts_with(['>', '#']) || ["nopass", "resetpass", "reset"].iter().any(|it| rule.eq_ignore_ascii_case(it))
    };
    rules.iter().rfind(about_passwords).is_some_and(|rule| rule.eq_ignore_ascii_case("nopass"))
}

/// Whether this is the line that CONFIG REWRITE writes for a user `default` that nobody has changed.
fn is_stock_default(user: &[String]) -> bool {
    let words = user.iter().filter(|word| !matches!(word.as_str(), "sanitize-payload" | "alldbs"));
    words.eq(["default", "on", "nopass", "~*", "&*", "+@all"])
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}
