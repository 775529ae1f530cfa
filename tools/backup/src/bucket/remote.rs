//! [`S3Client`]: the S3 requests GET, PUT, DELETE and LIST. Each is signed, checked, and retried after transient failures.
//!
//! HTTP status 200 alone is never trusted: the body may be an S3 error, or come from a server that is not S3.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use backon::{BlockingRetryable, ExponentialBuilder};
use futures_executor::block_on;
use md5::{Digest, Md5};
use reqsign_aws_v4::RequestSigner;
use reqsign_core::hash::base64_encode;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, SignRequest};
use ureq::http::{Method, Request};

use super::credentials::CredentialCache;
use super::endpoint::{Endpoint, percent_encode};
use super::host;
use super::http::{HttpClient, HttpResponse};
use super::providers::CredentialProviderChain;
use super::xml::{ListObjectsPage, Listing, PAGE_BYTES_MAX, S3Error};
use crate::error::{StoreError, io_error_context};
use crate::files::{DirEntry, lock};
use crate::hash::sha256;

/// A failing request is retried for at most this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds of the exponential backoff. Jitter can double a pause.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(3);
/// The S3 error codes that renewed credentials may fix.
const CREDENTIAL_ERROR_CODES: [&str; 5] =
    ["ExpiredToken", "InvalidAccessKeyId", "InvalidToken", "SignatureDoesNotMatch", "TokenRefreshRequired"];
/// Transient errors that have a status of 4xx.
const TRANSIENT_S3_ERROR_CODES: [&str; 5] =
    ["BadDigest", "IncompleteBody", "OperationAborted", "RequestTimeout", "XAmzContentSHA256Mismatch"];

/// The kind of error that stands for an object in an archival storage class.
const COLD_OBJECT: ErrorKind = ErrorKind::ResourceBusy;

/// The error of one attempt at an S3 request, and whether a retry may succeed.
#[derive(Debug)]
struct RequestFailure {
    error: io::Error,
    is_transient: bool,
}

impl RequestFailure {
    fn transient(why: &str) -> RequestFailure {
        RequestFailure { error: io::Error::other(why), is_transient: true }
    }
}

/// A blocking S3 client for one bucket and prefix. Can be used from several threads.
pub(super) struct S3Client {
    http: HttpClient,
    endpoint: Endpoint,
    bucket: String,
    prefix: String,
    context: Context,
    providers: CredentialProviderChain,
    credentials: Mutex<CredentialCache>,
    backoff: ExponentialBuilder,
    /// Whether the S3 service has ever responded to this client. Before the first response, a wrong address or access key is more likely
    /// than an outage, so the client reports such failures without retrying.
    is_reached: AtomicBool,
}

/// Prints only the endpoint: the context holds the environment variables, including the secret key.
impl std::fmt::Debug for S3Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remote").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl S3Client {
    pub(super) fn new(bucket: &str, prefix: &str) -> anyhow::Result<S3Client> {
        S3Client::with_env_vars(bucket, prefix, host::non_empty_env_vars())
    }

    fn with_env_vars(bucket: &str, prefix: &str, variables: HashMap<String, String>) -> anyhow::Result<S3Client> {
        let context = host::signing_context(variables);
        let endpoint = Endpoint::resolve(&context, bucket)?;
        let http = HttpClient::new(endpoint.ca_bundle.as_deref())?;
        let attempts = context.env_var("AWS_MAX_ATTEMPTS").map_or(Ok(usize::MAX), |text| text.parse());
        let retries = attempts.context("AWS_MAX_ATTEMPTS")?.saturating_sub(1);
        let backoff = ExponentialBuilder::new().with_min_delay(BACKOFF_MIN).with_max_delay(BACKOFF_MAX);
        Ok(S3Client {
            providers: CredentialProviderChain::new(&context, &http, &endpoint.region),
            http,
            endpoint,
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            context,
            credentials: Mutex::default(),
            backoff: backoff.with_jitter().with_max_times(retries),
            is_reached: AtomicBool::new(false),
        })
    }

    /// The `s3://` URL of a file, for messages.
    pub(super) fn display_path(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("s3://{}/{}{name}", self.bucket, self.prefix))
    }

    /// The content of a file. None if the file does not exist.
    pub(super) fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.retry(("read", name), &|_| {}, || self.get_once(name, bytes_max))
    }

    fn get_once(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, RequestFailure> {
        Ok(none_if_missing(self.send(Method::GET, &self.url(name), &[], bytes_max))?.map(HttpResponse::into_body))
    }

    /// Uploads a file to the bucket, retrying after transient errors. Passes the reason for each retry to `warn`.
    pub(super) fn put(&self, name: &str, bytes: &[u8], warn: &dyn Fn(String)) -> Result<(), StoreError> {
        let mut is_repeated = false;
        self.retry(("write", name), warn, || {
            let may_exist = std::mem::replace(&mut is_repeated, true);
            let answer = match self.send(Method::PUT, &self.url(name), bytes, 0) {
                // A bucket may refuse to replace an object that another thread has just stored, or an attempt whose answer was lost.
                Err(failure) if !failure.is_transient => {
                    return match self.get_once(name, bytes.len() as u64) {
                        Ok(stored) if stored.as_deref() == Some(bytes) => Ok(()),
                        Err(unread) if unread.is_transient && may_exist => Err(unread),
                        _ => Err(failure),
                    };
                }
                answer => answer?,
            };
            // S3 confirms a PUT with an ETag and an empty body. Otherwise, verify the upload by reading it back.
            let is_confirmed = answer.headers().contains_key("etag") && answer.body().is_empty();
            if is_confirmed || self.get_once(name, bytes.len() as u64)?.as_deref() == Some(bytes) {
                return Ok(());
            }
            Err(RequestFailure::transient("the service has accepted the file, but does not have it"))
        })
    }

    /// Deletes a file. Each attempt is limited to the time that is left of the claim, if `claim_time_left` returns one.
    pub(super) fn delete(&self, name: &str, claim_time_left: &dyn Fn() -> Option<Duration>) -> Result<(), StoreError> {
        let is_deleted = self.retry(("remove", name), &|_| {}, || {
            // Signing comes first, since it may wait for credentials until the claim has lapsed.
            let request = self.sign(Method::DELETE, &self.url(name), &[]);
            let http = match claim_time_left() {
                Some(left) if left.is_zero() => return Ok(false),
                Some(left) => self.http.with_timeout(left),
                None => self.http.clone(),
            };
            // Make sure that the file is gone, or a manifest could remain after its chunks are deleted.
            let is_confirmed = self.send_signed(&http, request, 0).map(|answer| answer.status() == 204);
            if none_if_missing(is_confirmed)? == Some(true) || self.fetch_listing_page(name, "")?.lacks_file(name) {
                return Ok(true);
            }
            Err(RequestFailure::transient("the service has kept the file"))
        })?;
        if is_deleted { Ok(()) } else { Err(StoreError::LeaseExpired { path: self.display_path("") }) }
    }

    /// Lists the files below a directory: recursively, or with `is_flat` only its own files and subdirectories.
    pub(super) fn list(&self, directory: &str, is_flat: bool) -> Result<Vec<DirEntry>, StoreError> {
        let beginning = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let delimiter = if is_flat { "delimiter=%2F&" } else { "" };
        let (mut listing, mut query) = (Listing::default(), delimiter.to_owned());
        loop {
            let page = self.retry(("read", directory), &|_| {}, || self.fetch_listing_page(&beginning, &query))?;
            match listing
                .add(page)
                .map_err(io::Error::other)
                .map_err(io_error_context("read", &self.display_path(directory)))?
            {
                Some(token) => query = format!("continuation-token={}&{delimiter}", percent_encode(&token)),
                None => return Ok(listing.finish()),
            }
        }
    }

    fn fetch_listing_page(&self, beginning: &str, query: &str) -> Result<ListObjectsPage, RequestFailure> {
        let (url, prefix) = (&self.endpoint.url, percent_encode(&format!("{}{beginning}", self.prefix)));
        // A virtual-hosted URL, whose host names the bucket, has no path yet.
        let root = if url.matches('/').count() == 2 { "/" } else { "" };
        let answer =
            self.send(Method::GET, &format!("{url}{root}?{query}list-type=2&prefix={prefix}"), &[], PAGE_BYTES_MAX)?;
        ListObjectsPage::parse(answer.body(), &self.prefix, beginning).map_err(RequestFailure::transient)
    }

    fn url(&self, name: &str) -> String {
        format!("{}/{}", self.endpoint.url, percent_encode(&format!("{}{name}", self.prefix)).replace("%2F", "/"))
    }

    fn retry<T>(
        &self,
        (verb, name): (&'static str, &str),
        warn: &dyn Fn(String),
        attempt: impl FnMut() -> Result<T, RequestFailure>,
    ) -> Result<T, StoreError> {
        let (began, path) = (Instant::now(), self.display_path(name));
        let result = attempt
            .retry(self.backoff)
            .when(|failure| failure.is_transient && began.elapsed() < RETRY_TIMEOUT)
            .notify(|failure, _| warn(format!("cannot {verb} {}: {}", path.display(), failure.error)))
            .call();
        result.map_err(|RequestFailure { error, is_transient }| {
            if is_transient {
                StoreError::Unavailable { verb, path, error }
            } else if error.kind() == COLD_OBJECT {
                StoreError::Cold { path }
            } else {
                StoreError::Io { verb, path, error }
            }
        })
    }

    /// Signs and sends a request without retries. Fails with [`ErrorKind::NotFound`] if the file does not exist.
    fn send(&self, method: Method, url: &str, body: &[u8], bytes_max: u64) -> Result<HttpResponse, RequestFailure> {
        self.send_signed(&self.http, self.sign(method, url, body), bytes_max)
    }

    /// Sends the result of [`S3Client::sign`]. A failure to sign counts like a failure to connect.
    fn send_signed(
        &self,
        http: &HttpClient,
        request: anyhow::Result<Request<&[u8]>>,
        bytes_max: u64,
    ) -> Result<HttpResponse, RequestFailure> {
        use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, FileTooLarge, TimedOut, UnexpectedEof};
        let was_reached = self.is_reached.load(Ordering::Relaxed);
        let request = request.map_err(|error| io::Error::other(format!("{error:#}")));
        let answer = request.and_then(|request| http.send(request, bytes_max)).map_err(|error| {
            let is_transient = match error.kind() {
                BrokenPipe | ConnectionAborted | ConnectionReset | TimedOut | UnexpectedEof => true,
                FileTooLarge => false,
                _ => was_reached,
            };
            // S3 may reject credentials by disconnecting mid-upload, with no readable error. Renew them in case.
            if matches!(error.kind(), BrokenPipe | ConnectionReset) {
                lock(&self.credentials).mark_credentials_refused();
            }
            RequestFailure { error, is_transient }
        })?;
        self.is_reached.store(true, Ordering::Relaxed);
        match S3Error::parse(answer.body()) {
            None if answer.status().is_success() => Ok(answer),
            refusal => Err(self.classify_error_response(&answer, refusal.unwrap_or_default(), was_reached)),
        }
    }

    fn sign<'a>(&self, method: Method, url: &str, body: &'a [u8]) -> anyhow::Result<Request<&'a [u8]>> {
        let mut request = Request::builder().uri(url).header("x-amz-content-sha256", hex::encode(sha256(body)));
        if method == Method::PUT {
            // Object Lock demands a checksum. More services support `Content-MD5` than `x-amz-checksum-*`.
            request = request.header("content-md5", base64_encode(&Md5::digest(body)));
        }
        let (mut head, body) = request.method(method).body(body)?.into_parts();
        let credential =
            lock(&self.credentials).get_or_renew(Timestamp::now(), || self.providers.load_credentials())?;
        let signer = RequestSigner::new("s3", &self.endpoint.region);
        block_on(signer.sign_request(&self.context, &mut head, Some(&credential), None))?;
        Ok(Request::from_parts(head, body))
    }

    fn classify_error_response(
        &self,
        answer: &HttpResponse,
        S3Error { code, message }: S3Error,
        was_reached: bool,
    ) -> RequestFailure {
        let (status, is_about_key) = (answer.status().as_u16(), CREDENTIAL_ERROR_CODES.contains(&&code[..]));
        if code == "InvalidObjectState" {
            return RequestFailure { error: COLD_OBJECT.into(), is_transient: false };
        }
        if is_about_key || matches!(status, 401 | 403) {
            lock(&self.credentials).mark_credentials_refused();
        }
        let is_transient = matches!(status, 200..300 | 408 | 429 | 500 | 502..)
            || TRANSIENT_S3_ERROR_CODES.contains(&&code[..])
            || is_about_key && was_reached;
        let advice = match answer.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok()) {
            Some(region) if region != self.endpoint.region => {
                format!(" (the bucket is in another region: set AWS_REGION={region})")
            }
            _ => String::new(),
        };
        let kind = if status == 404 && code != "NoSuchBucket" { ErrorKind::NotFound } else { ErrorKind::Other };
        RequestFailure {
            error: io::Error::new(kind, format!("{status} {code} {message}{advice}").trim_end()),
            is_transient,
        }
    }
}

/// Turns a `NotFound` failure into None.
fn none_if_missing<T>(result: Result<T, RequestFailure>) -> Result<Option<T>, RequestFailure> {
    match result {
        Err(failure) if failure.error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Write;
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    #[test]
    fn a_deletion_checks_its_claim_after_signing_and_ends_with_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // The service confirms the deletion only to a client that waits far beyond its claim.
        thread::spawn(move || -> io::Result<()> {
            let (mut stream, _) = listener.accept()?;
            stream.set_read_timeout(Some(Duration::from_secs(20)))?;
            let _ = io::copy(&mut stream, &mut io::sink()); // it ends with the connection, or with the timeout
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        });
        let variables = [
            ("AWS_ENDPOINT_URL", url.as_str()),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str()),
            ("AWS_ACCESS_KEY_ID", "backup"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ];
        let variables = HashMap::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let mut client = S3Client::with_env_vars("bucket", "", variables).unwrap();
        // This client ignores the proxy of the test's environment.
        client.http = client.http.for_metadata_service().with_timeout(RETRY_TIMEOUT);
        let left = Cell::new(Duration::from_millis(200));
        let result = client.delete("chunk", &|| {
            let cached = lock(&client.credentials).get_or_renew(Timestamp::now(), || Err(anyhow::anyhow!("none")));
            assert!(cached.is_ok(), "the claim is checked before the credentials are loaded");
            Some(left.take())
        });
        assert!(matches!(result, Err(StoreError::LeaseExpired { .. })), "{result:?}");
    }
}
