//! The settings for TLS towards clients.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, bail};

use super::settings::{AuthClients, CertificateUser, Settings};

/// TLS towards clients.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsConfig {
    /// The address for Redis clients with TLS.
    pub listen: Option<SocketAddr>,
    /// Whether the admin port uses TLS too.
    pub admin: bool,
    /// The node's certificate, and how clients prove who they are.
    pub files: TlsFiles,
}

/// The files that TLS needs, in PEM format.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsFiles {
    /// The node's certificate, followed by those of intermediate authorities.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The authorities whose certificates clients may have.
    pub authority: Option<PathBuf>,
    /// Whether clients need certificates.
    pub auth_clients: AuthClients,
    /// The field of a client's certificate that names its user.
    pub user: CertificateUser,
    /// Whether TLS 1.2 is refused.
    pub is_tls13_only: bool,
}

impl TlsConfig {
    pub(super) fn resolve(settings: &Settings) -> anyhow::Result<Option<TlsConfig>> {
        let listen = settings.tls_listen.as_ref().map(|address| address.look_up("tls_listen")).transpose()?;
        let admin = settings.admin_tls()?;
        if admin && settings.admin_listen.is_none() {
            bail!("admin_tls has no effect without admin_listen");
        }
        let given = [&settings.tls_cert_file, &settings.tls_key_file, &settings.tls_ca_cert_file];
        if listen.is_none() && !admin {
            if given.into_iter().any(Option::is_some)
                || settings.tls_auth_clients.is_some()
                || settings.tls_auth_clients_user.is_some()
                || settings.tls13_only.is_some()
            {
                bail!("there are settings for TLS, but no port uses it: give --tls-listen HOST:PORT");
            }
            return Ok(None);
        }
        let missing = |name| format!("TLS needs {name}; `dstore cert DIR` makes certificates for those who have none");
        let authority = settings.tls_ca_cert_file.clone();
        let auth_clients = settings.tls_auth_clients()?;
        if authority.is_none() && auth_clients != AuthClients::No {
            bail!(
                "clients need certificates, and no authority for them is given: give --tls-ca-cert-file FILE, or let \
                 clients without certificates in with --tls-auth-clients no"
            );
        }
        let user = settings.tls_auth_clients_user()?;
        if user != CertificateUser::Off && auth_clients == AuthClients::No {
            bail!(
                "tls_auth_clients_user has no effect while clients are not asked for certificates: give --tls-auth-clients yes"
            );
        }
        let files = TlsFiles {
            certificate: settings.tls_cert_file.clone().with_context(|| missing("--tls-cert-file FILE"))?,
            key: settings.tls_key_file.clone().with_context(|| missing("--tls-key-file FILE"))?,
            authority,
            auth_clients,
            user,
            is_tls13_only: settings.tls13_only()?,
        };
        Ok(Some(TlsConfig { listen, admin, files }))
    }

    /// Whether only clients with a certificate can reach the data through this port.
    pub fn authenticates_clients(&self) -> bool {
        self.files.auth_clients == AuthClients::Yes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> Result<super::super::Config, String> {
        let settings: Settings = toml::from_str(&format!("data_dir = \"d\"\n{text}")).unwrap();
        settings.resolve().map_err(|error| error.to_string())
    }

    const FILES: &str = "tls_cert_file = \"c\"\ntls_key_file = \"k\"\n";

    #[test]
    fn the_port_with_tls_is_beside_the_plain_one_only_on_request() {
        let alone = resolve(&format!("tls_listen = \"127.0.0.1:1\"\ntls_ca_cert_file = \"a\"\n{FILES}")).unwrap();
        assert_eq!(alone.listen, None);
        let tls = alone.tls.unwrap();
        assert_eq!((tls.listen.unwrap().port(), tls.files.auth_clients), (1, AuthClients::Yes));
        let no = "tls_auth_clients = \"no\"";
        let both = resolve(&format!("listen = \"127.0.0.1:2\"\ntls_listen = \"127.0.0.1:1\"\n{no}\n{FILES}")).unwrap();
        assert_eq!(both.listen.unwrap().port(), 2);
        let admin = resolve(&format!("admin_listen = \"127.0.0.1:3\"\nadmin_tls = true\n{no}\n{FILES}")).unwrap();
        assert_eq!((admin.listen.unwrap().port(), admin.tls.unwrap().listen), (6379, None));
    }

    #[test]
    fn what_is_missing_or_has_no_effect_is_told() {
        let refused = |text: &str, why: &str| {
            let error = resolve(text).unwrap_err();
            assert!(error.contains(why), "{error}");
        };
        let listen = "tls_listen = \"127.0.0.1:1\"\n";
        refused(FILES, "no port uses it");
        refused("tls_auth_clients = \"no\"", "no port uses it");
        refused(&format!("{listen}{FILES}tls_auth_clients = \"no\"\ntls_auth_clients_user = \"CN\""), "has no effect");
        refused("admin_tls = true", "without admin_listen");
        refused(&format!("{listen}{FILES}"), "--tls-auth-clients no");
        refused(&format!("{listen}tls_auth_clients = \"no\""), "dstore cert");
        refused(&format!("{listen}tls_auth_clients = \"no\"\ntls_cert_file = \"c\""), "--tls-key-file");
    }

    #[test]
    fn a_required_certificate_replaces_a_password_on_public_addresses() {
        let public = format!("tls_listen = \"0.0.0.0:1\"\ntls_ca_cert_file = \"a\"\n{FILES}");
        resolve(&public).unwrap();
        for weaker in ["no", "optional"] {
            let error = resolve(&format!("tls_auth_clients = \"{weaker}\"\n{public}")).unwrap_err();
            assert!(error.contains("requirepass"), "{error}");
        }
    }
}
