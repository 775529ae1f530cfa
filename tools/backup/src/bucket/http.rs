//! [`HttpClient`]: the blocking HTTP client for S3 and the credential services. Every request has a timeout, and every
//! response a size limit.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring;
use ureq::http::{Request, Response, Uri};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Proxy, RequestExt, Timeout};

use crate::compression::check_file_size_limit;

/// Maximum number of concurrent background requests, and of idle connections to a host.
pub(super) const CONCURRENT_REQUESTS_MAX: usize = 8;
/// Maximum size of an answer that is neither a file nor a listing: an error, or credentials.
pub(super) const SMALL_RESPONSE_BYTES_MAX: u64 = 64 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a single socket read or write.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for a request and its answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// Request timeout for the EC2 and ECS metadata services. It is short, because on other machines no reply ever comes.
const METADATA_SERVICE_TIMEOUT: Duration = Duration::from_secs(2);

/// An HTTP response with its body.
pub(super) type HttpResponse = Response<Vec<u8>>;

/// A blocking HTTP client with a connection pool. Can be used from several threads.
#[derive(Clone, Debug)]
pub(super) struct HttpClient {
    agent: Agent,
    timeout: Duration,
    uses_proxy: bool,
}

/// The CA certificates in a file, or those that this machine trusts.
fn root_certificates(file: Option<&str>) -> io::Result<RootCerts> {
    let found = match file {
        Some(path) => rustls_native_certs::load_certs_from_paths(Some(path.as_ref()), None),
        None => rustls_native_certs::load_native_certs(),
    };
    match found.errors.into_iter().next() {
        Some(error) if found.certs.is_empty() => Err(io::Error::other(error)),
        // Without CA certificates, only plain HTTP works.
        _ => Ok(found.certs.iter().map(|der| Certificate::from_der(der).to_owned()).into()),
    }
}

/// Returns the proxy that the environment variables specify for `uri`. The choice is not left to `ureq`, which would use `HTTPS_PROXY` for
/// plain HTTP too.
fn proxy_for(uri: &Uri) -> Option<Proxy> {
    let proxy = Proxy::try_from_env().filter(|proxy| !proxy.is_no_proxy(uri))?;
    if uri.scheme_str() == Some("https") {
        return Some(proxy);
    }
    let named = |name| Proxy::new(&std::env::var(name).ok()?).ok();
    ["ALL_PROXY", "all_proxy", "HTTP_PROXY", "http_proxy"].into_iter().find_map(named).and_then(|proxy| tunnel(&proxy))
}

/// The same proxy, used through CONNECT. If it forwarded plain HTTP, its own errors and cached answers would pass for the bucket's.
fn tunnel(proxy: &Proxy) -> Option<Proxy> {
    let mut builder = Proxy::builder(proxy.protocol()).host(proxy.host()).port(proxy.port()).force_tunnel(true);
    if let Some(username) = proxy.username() {
        builder = builder.username(username).password(proxy.password().unwrap_or_default());
    }
    builder.resolve_target(proxy.resolve_target()).build().ok()
}

fn http_error_to_io_error(error: ureq::Error) -> io::Error {
    match error {
        ureq::Error::Timeout(Timeout::Resolve | Timeout::Connect) => error.into_io(),
        ureq::Error::Timeout(_) => io::Error::new(ErrorKind::TimedOut, error),
        _ if error.to_string().contains("UnknownIssuer") => {
            io::Error::other(format!("{error} (install the package ca-certificates, or set AWS_CA_BUNDLE)"))
        }
        _ => error.into_io(),
    }
}

impl HttpClient {
    /// Creates an HTTP client that trusts the CA certificates in the file `ca_bundle`, or the system's CA certificates if no file is given.
    pub(super) fn new(ca_bundle: Option<&str>) -> io::Result<HttpClient> {
        #[expect(deprecated, reason = "it has no post-quantum key exchange; providers that do take minutes to compile")]
        let provider = Arc::new(ring::default_provider());
        let tls =
            TlsConfig::builder().unversioned_rustls_crypto_provider(provider).root_certs(root_certificates(ca_bundle)?);
        let agent = Agent::config_builder()
            .tls_config(tls.build())
            .proxy(None)
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_connections_per_host(CONCURRENT_REQUESTS_MAX)
            .user_agent(concat!("dstore/", env!("CARGO_PKG_VERSION")))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(SOCKET_TIMEOUT))
            .timeout_per_write(Some(SOCKET_TIMEOUT));
        Ok(HttpClient { agent: agent.build().new_agent(), timeout: REQUEST_TIMEOUT, uses_proxy: true })
    }

    /// A client for the EC2 or ECS metadata service. It uses no proxy, which would see the credentials or fetch those of its own machine.
    pub(super) fn for_metadata_service(&self) -> HttpClient {
        HttpClient { agent: self.agent.clone(), timeout: METADATA_SERVICE_TIMEOUT, uses_proxy: false }
    }

    /// A client that gives up each request after `timeout`, which includes the time to connect.
    pub(super) fn with_timeout(&self, timeout: Duration) -> HttpClient {
        HttpClient { timeout, ..self.clone() }
    }

    /// Sends a request without retries. Fails with [`ErrorKind::FileTooLarge`] if the body of a successful response exceeds both
    /// `bytes_max` and `SMALL_RESPONSE_BYTES_MAX`. The body of an error response is truncated instead.
    pub(super) fn send(&self, request: Request<&[u8]>, bytes_max: u64) -> io::Result<HttpResponse> {
        let proxy = if self.uses_proxy { proxy_for(request.uri()) } else { None };
        let request = request.with_agent(&self.agent).configure().proxy(proxy).timeout_global(Some(self.timeout));
        let (head, body) = request.run().map_err(http_error_to_io_error)?.into_parts();
        let is_success = head.status.is_success();
        // Even with a success status, the body may be an error document that is larger than the expected file.
        let bytes_max = if is_success { bytes_max.max(SMALL_RESPONSE_BYTES_MAX) } else { SMALL_RESPONSE_BYTES_MAX };
        let check = |bytes| if is_success { check_file_size_limit(bytes, bytes_max) } else { Ok(()) };
        check(body.content_length().unwrap_or(0))?;
        let mut bytes = Vec::new();
        body.into_reader()
            .take(bytes_max + 1)
            .read_to_end(&mut bytes)
            .map_err(|error| http_error_to_io_error(error.into()))?;
        check(bytes.len() as u64)?;
        Ok(Response::from_parts(head, bytes))
    }
}
