//! [`Certificates`]: the node's certificates while it runs.
//!
//! A thread reads the files every few seconds and uses them when they have changed. So whatever renews certificates need not tell
//! the node, and no signal is needed. If the new files cannot be used, the previous ones stay in use, and a log line says why.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use dstore_net::TlsServer;
use dstore_node::CertificateExpiry;
use dstore_storage::date::time;

use super::files::{Loaded, Material};
use super::names::{common_name, is_same};
use crate::clock;
use crate::config::{CertificateUser, TlsFiles};

/// Interval between looks at the files.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// From this long before a certificate expires, a log line says so once a day.
const WARN_BEFORE_S: u64 = 30 * DAY_S;
const DAY_S: u64 = 24 * 3600;

/// The node's certificates.
#[derive(Clone)]
pub struct Certificates {
    server: TlsServer,
    expiry: Arc<Mutex<CertificateExpiry>>,
}

impl Certificates {
    /// Reads the files, and starts to watch them.
    ///
    /// # Errors
    ///
    /// The files cannot be used, or no thread could be started.
    pub fn open(files: &TlsFiles) -> anyhow::Result<Certificates> {
        let material = Material::read(files)?;
        let fingerprint = material.fingerprint();
        let Loaded { config, expiry, names } = material.load(files)?;
        let server = match files.user {
            CertificateUser::Off => TlsServer::new(config),
            CertificateUser::CommonName => TlsServer::new(config).with_peer_names(common_name),
        };
        let certificates = Certificates { server, expiry: Arc::new(Mutex::new(expiry)) };
        let mut watch = Watch {
            files: files.clone(),
            certificates: certificates.clone(),
            seen: Ok(fingerprint),
            names,
            warned_at: None,
        };
        let run = move || {
            loop {
                watch.warn_of_expiry();
                std::thread::sleep(LOOK_INTERVAL);
                watch.look();
            }
        };
        std::thread::Builder::new()
            .name("certificates".to_owned())
            .spawn(run)
            .context("cannot start the thread that watches the certificates")?;
        Ok(certificates)
    }

    /// The settings for listeners, which always use the latest certificates.
    pub fn server(&self) -> TlsServer {
        self.server.clone()
    }

    /// When the current certificates expire.
    pub fn expiry(&self) -> CertificateExpiry {
        *self.expiry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same for the node's own, in seconds since 1970.
    fn expires_at(&self) -> u64 {
        self.expiry().node_s()
    }
}

struct Watch {
    files: TlsFiles,
    certificates: Certificates,
    /// The files at the last look, or why they could not be read.
    seen: Result<u64, String>,
    /// The names of the certificate in use.
    names: Vec<String>,
    /// When the last warning of the expiry was logged, in seconds since 1970.
    warned_at: Option<u64>,
}

impl Watch {
    /// Uses the files if they have changed.
    fn look(&mut self) {
        let material = Material::read(&self.files).map_err(|error| format!("{error:#}"));
        let seen = material.as_ref().map(Material::fingerprint).map_err(Clone::clone);
        if std::mem::replace(&mut self.seen, seen.clone()) == seen {
            return;
        }
        let loaded = material.and_then(|material| material.load(&self.files).map_err(|error| format!("{error:#}")));
        match loaded {
            Ok(Loaded { config, expiry, names }) => {
                self.certificates.server.replace(config);
                *self.certificates.expiry.lock().unwrap_or_else(PoisonError::into_inner) = expiry;
                let expires_at = expiry.node_s();
                self.warned_at = None;
                tracing::info!("the TLS certificates were replaced; the new one is valid until {}", date(expires_at));
                let mut lost = std::mem::replace(&mut self.names, names);
                lost.retain(|old| !self.names.iter().any(|new| is_same(old, new)));
                if !lost.is_empty() {
                    let lost = lost.join(", ");
                    tracing::warn!(
                        "the new TLS certificate lacks names of the previous one, so clients may refuse this node as {lost}"
                    );
                }
            }
            Err(why) => {
                tracing::warn!("the TLS certificates have changed and cannot be used, so the previous ones stay: {why}")
            }
        }
    }

    fn warn_of_expiry(&mut self) {
        let (now, expires_at) = (clock::now().wall_ms() / 1000, self.certificates.expires_at());
        if expires_at > now + WARN_BEFORE_S || self.warned_at.is_some_and(|at| now < at + DAY_S) {
            return;
        }
        self.warned_at = Some(now);
        let (path, date) = (self.files.certificate.display(), date(expires_at));
        if expires_at <= now {
            tracing::error!(
                "the TLS certificate {path} expired on {date}, so clients refuse this node: replace the file"
            );
        } else {
            tracing::warn!("the TLS certificate {path} expires on {date}: replace the file before");
        }
    }
}

/// The date of a time in seconds since 1970.
pub(super) fn date(seconds: u64) -> String {
    time(seconds * 1000).split(' ').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::super::issue;
    use super::*;
    use crate::config::AuthClients;

    fn files(dir: &Path) -> TlsFiles {
        TlsFiles {
            is_tls13_only: false,
            certificate: dir.join("node.crt"),
            key: dir.join("node.key"),
            authority: Some(dir.join("ca.crt")),
            auth_clients: AuthClients::Yes,
            user: CertificateUser::Off,
        }
    }

    /// The error of these files, as a node prints it.
    fn refusal(files: &TlsFiles) -> String {
        format!("{:#}", Certificates::open(files).err().expect("they are refused"))
    }

    #[test]
    fn files_that_cannot_be_used_are_refused_with_the_way_out() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        issue::issue(dir, &[], &[]).unwrap();
        Certificates::open(&files(dir)).unwrap();
        let client = dir.join("client.key");
        assert!(refusal(&TlsFiles { key: client, ..files(dir) }).contains("does not belong to the certificate"));
        assert!(refusal(&TlsFiles { certificate: dir.join("node.key"), ..files(dir) }).contains("has no certificate"));
        assert!(
            refusal(&TlsFiles { certificate: dir.join("none"), ..files(dir) }).contains("cannot read the certificate")
        );
        assert!(
            refusal(&TlsFiles { authority: Some(dir.join("ca.key")), ..files(dir) })
                .contains("ca.key has no certificate")
        );
        std::fs::set_permissions(dir.join("node.key"), std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(refusal(&files(dir)).contains("chmod 600"));
        let not_a_key = dir.join("empty");
        std::fs::write(&not_a_key, "").unwrap();
        std::fs::set_permissions(&not_a_key, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert!(refusal(&TlsFiles { key: not_a_key, ..files(dir) }).contains("empty has no key"));
    }

    #[test]
    fn changed_files_are_used_and_bad_ones_are_not() {
        let scratch = tempfile::tempdir().unwrap();
        let files = files(scratch.path());
        issue::issue(scratch.path(), &[], &[]).unwrap();
        let material = Material::read(&files).unwrap();
        let seen = Ok(material.fingerprint());
        let loaded = material.load(&files).unwrap();
        // A marker that a replacement overwrites.
        let expiry = Arc::new(Mutex::new(CertificateExpiry { node_s: Some(7), ..CertificateExpiry::default() }));
        let certificates = Certificates { server: TlsServer::new(loaded.config), expiry };
        let mut watch = Watch { files: files.clone(), certificates, seen, names: loaded.names, warned_at: None };
        watch.look();
        assert_eq!(watch.certificates.expires_at(), 7, "nothing has changed");
        let old_key = std::fs::read(&files.key).unwrap();
        issue::issue(scratch.path(), &[], &[]).unwrap();
        let new_key = std::fs::read(&files.key).unwrap();
        std::fs::write(&files.key, old_key).unwrap();
        watch.look();
        assert_eq!(watch.certificates.expires_at(), 7, "a new certificate with the old key");
        std::fs::write(&files.key, new_key).unwrap();
        watch.look();
        let renewed = Material::read(&files).unwrap().load(&files).unwrap();
        assert_eq!(watch.certificates.expiry(), renewed.expiry);
    }
}
