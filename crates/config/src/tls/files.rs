//! Reads certificates and keys, and makes a configuration for `rustls` from them. Errors name the file and what to do.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use dstore_node::CertificateExpiry;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{Error, InconsistentKeys, RootCertStore, ServerConfig};

use super::provider::provider;
use super::tickets::Tickets;
use super::{names, validity};
use crate::config::{AuthClients, TlsFiles};
use crate::private::read_key;
use crate::secret_text::decode;

/// The contents of the files.
pub(super) struct Material {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Vec<u8>,
}

/// What the files are good for.
pub(super) struct Loaded {
    pub(super) config: ServerConfig,
    pub(super) expiry: CertificateExpiry,
    /// The names and addresses that it is valid for.
    pub(super) names: Vec<String>,
}

impl Material {
    /// Reads the files.
    ///
    /// # Errors
    ///
    /// One cannot be read, or others can read the key.
    pub(super) fn read(files: &TlsFiles) -> anyhow::Result<Material> {
        Ok(Material {
            certificate: read(&files.certificate)?,
            key: read_key(&files.key, "TLS key")?,
            authority: files.authority.as_deref().map(read).transpose()?.unwrap_or_default(),
        })
    }

    /// Differs if a file has changed.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.certificate, &self.key, &self.authority).hash(&mut hasher);
        hasher.finish()
    }

    /// Makes the configuration of a server.
    ///
    /// # Errors
    ///
    /// The files do not contain what they should, or do not fit together.
    pub(super) fn load(self, files: &TlsFiles) -> anyhow::Result<Loaded> {
        let (certificate, key) = (files.certificate.display(), files.key.display());
        let chain = certificates(&self.certificate, &files.certificate)?;
        let expires_at = validity::not_after(&chain[0]).with_context(|| format!("{certificate} is damaged"))?;
        let authority = decode(&self.authority);
        let authorities = CertificateDer::pem_slice_iter(authority.as_bytes()).map_while(Result::ok);
        let expiry = CertificateExpiry {
            node_s: Some(expires_at),
            chain_s: chain[1..].iter().filter_map(|certificate| validity::not_after(certificate)).min(),
            ca_s: authorities.filter_map(|certificate| validity::not_after(&certificate)).max(),
        };
        let names = names::of(&chain[0]).unwrap_or_default();
        let private = private_key(&self.key, &files.key)?;
        let provider = provider();
        let only_newest = [&rustls::version::TLS13];
        let versions = if files.is_tls13_only { &only_newest } else { rustls::DEFAULT_VERSIONS };
        let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions)?;
        let builder = match (&files.authority, files.auth_clients) {
            (Some(path), AuthClients::Optional | AuthClients::Yes) => {
                let roots = Arc::new(roots(&self.authority, path)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
                let is_optional = files.auth_clients == AuthClients::Optional;
                let verifier = if is_optional { verifier.allow_unauthenticated() } else { verifier };
                builder.with_client_cert_verifier(verifier.build().with_context(|| path.display().to_string())?)
            }
            _ => builder.with_no_client_auth(),
        };
        let mut config = builder.with_single_cert(chain, private).map_err(|error| match error {
            Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                anyhow::anyhow!("the key {key} does not belong to the certificate {certificate}: give the two that were made together")
            }
            error => anyhow::Error::new(error).context(format!("the certificate {certificate} with the key {key}")),
        })?;
        // The client keeps its session, in a ticket. Sending it also acknowledges the end of the handshake, for which a client with
        // Nagle's algorithm would wait 40 ms before its first request.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.ticketer = Arc::new(Tickets::new()?);
        config.ignore_client_order = true;
        Ok(Loaded { config, expiry, names })
    }
}

/// Reads a file of certificates. The error names the file.
pub fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read the certificate {}", path.display()))
}

/// The certificates in a file, at least one.
pub fn certificates(pem: &[u8], path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let shown = path.display();
    let found = CertificateDer::pem_slice_iter(decode(pem).as_bytes()).collect::<Result<Vec<_>, _>>();
    let found = found.with_context(|| format!("{shown} is not valid PEM"))?;
    if found.is_empty() {
        bail!("{shown} has no certificate: it must have the PEM format, with a line -----BEGIN CERTIFICATE-----");
    }
    Ok(found)
}

/// The key in a file.
pub fn private_key(pem: &[u8], path: &Path) -> anyhow::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
        anyhow::anyhow!(
            "{} has no key that can be used: it must have the PEM format, without a password (openssl pkey removes one)",
            path.display()
        )
    })
}

/// The authorities in a file.
pub fn roots(pem: &[u8], path: &Path) -> anyhow::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem, path)? {
        roots
            .add(certificate)
            .with_context(|| format!("{} has a certificate that is no authority's", path.display()))?;
    }
    Ok(roots)
}
