//! TLS for the command line tools, as clients of a node.
//!
//! Certificates may be rotated while a tool runs, so each new connection checks the files for changes. Invalid files
//! never replace a working configuration.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use dstore_config::private::read_key;
use dstore_config::tls::files::{certificates, private_key, read, roots};
use dstore_config::tls::provider::provider;
use dstore_resp_client::Stream;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// The arguments of a tool that connects to nodes with TLS.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsArgs {
    /// Connect with TLS, to nodes whose certificate is from an authority in this file [env: DSTORE_TLS_CA_CERT_FILE] [default: for rediss://, those that this machine trusts]
    #[arg(long, value_name = "FILE")]
    pub tls_ca_cert_file: Option<PathBuf>,

    /// Certificate for nodes that want one from their clients [env: DSTORE_TLS_CERT_FILE]
    #[arg(long, value_name = "FILE", requires = "tls_key_file")]
    pub tls_cert_file: Option<PathBuf>,

    /// Its key [env: DSTORE_TLS_KEY_FILE]
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub tls_key_file: Option<PathBuf>,
}

/// Makes connections with TLS.
#[derive(Clone, Debug)]
pub struct TlsClient {
    args: TlsArgs,
    loaded: Arc<Mutex<LastGoodTlsConfig>>,
}

/// The last TLS configuration that loaded successfully, with a hash of its files.
#[derive(Debug)]
struct LastGoodTlsConfig {
    fingerprint: Option<u64>,
    config: Arc<ClientConfig>,
}

impl TlsArgs {
    /// Builds a TLS client if a CA file is configured.
    ///
    /// # Errors
    ///
    /// A certificate or key file is missing, unreadable or invalid.
    pub fn build_client_if_configured(&self) -> anyhow::Result<Option<TlsClient>> {
        if self.tls_ca_cert_file.is_none() && self.tls_cert_file.is_some() {
            bail!("a client's certificate needs TLS: use rediss://, or name the file with the CA's certificate");
        }
        self.tls_ca_cert_file.as_ref().map(|_| self.build_tls_client()).transpose()
    }

    /// Builds a TLS client, as `rediss://` requires. Without a CA file, the client trusts the system's CAs.
    ///
    /// # Errors
    ///
    /// A certificate or key file is missing, unreadable or invalid.
    pub fn build_tls_client(&self) -> anyhow::Result<TlsClient> {
        let loaded = LastGoodTlsConfig { fingerprint: self.hash_tls_files(), config: self.load_client_config()? };
        Ok(TlsClient { args: self.clone(), loaded: Arc::new(Mutex::new(loaded)) })
    }

    /// Hashes the TLS files, to detect changes. None if a file is unreadable, or is a pipe, which can be read only
    /// once.
    fn hash_tls_files(&self) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        for path in [&self.tls_ca_cert_file, &self.tls_cert_file, &self.tls_key_file].into_iter().flatten() {
            path.is_file().then(|| read(path))?.ok()?.hash(&mut hasher);
        }
        Some(hasher.finish())
    }

    fn load_client_config(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let trusted = match &self.tls_ca_cert_file {
            Some(authority) => roots(&read(authority)?, authority)?,
            None => {
                let mut trusted = RootCertStore::empty();
                trusted.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                trusted
            }
        };
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let builder = builder.with_root_certificates(trusted);
        let config = match (&self.tls_cert_file, &self.tls_key_file) {
            (Some(certificate), Some(key)) => {
                let chain = certificates(&read(certificate)?, certificate)?;
                let private = private_key(&read_key(key, "TLS key")?, key)?;
                builder.with_client_auth_cert(chain, private).with_context(|| {
                    format!("the certificate {} with the key {}", certificate.display(), key.display())
                })?
            }
            (None, None) => builder.with_no_client_auth(),
            _ => bail!("a certificate needs its key: give both --tls-cert-file and --tls-key-file"),
        };
        Ok(Arc::new(config))
    }
}

/// A connection with TLS.
pub struct TlsStream(StreamOwned<ClientConnection, TcpStream>);

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Stream for TlsStream {
    fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.0.get_ref().set_read_timeout(Some(timeout))
    }
}

impl TlsClient {
    /// Returns the TLS configuration for a new connection, and reloads it if the certificate or key files have changed. If the files are
    /// invalid, as in the middle of a rotation, returns the previous configuration.
    pub fn reload_config_if_changed(&self) -> Arc<ClientConfig> {
        let fingerprint = self.args.hash_tls_files();
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if fingerprint.is_some()
            && fingerprint != loaded.fingerprint
            && let Ok(config) = self.args.load_client_config()
        {
            *loaded = LastGoodTlsConfig { fingerprint, config };
        }
        loaded.config.clone()
    }

    /// Starts TLS on a connection to `address`, `host:port`.
    ///
    /// # Errors
    ///
    /// The handshake fails.
    pub fn handshake(&self, address: &str, mut stream: TcpStream) -> anyhow::Result<TlsStream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).with_context(|| format!("`{host}` is no name of a host"))?;
        let mut connection = ClientConnection::new(self.reload_config_if_changed(), name)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream).map_err(explain_handshake_error)?;
        }
        Ok(TlsStream(StreamOwned::new(connection, stream)))
    }
}

fn explain_handshake_error(error: io::Error) -> anyhow::Error {
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            "its CA is not trusted: name it with --tls-ca-cert-file, or --source-tls-ca-cert-file for the source of an import, \
             or --target-tls-ca-cert-file for the target of an export"
        }
        Some(rustls::Error::InvalidMessage(_)) | None => "no TLS handshake: is this a port with TLS?",
        Some(_) => "the TLS handshake failed",
    };
    anyhow::Error::new(error).context(cause)
}
