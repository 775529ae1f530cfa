//! A minimal HTTP/1.1 server for monitoring and the web console: `GET` without a body, and `POST` with a short one. Bounded, keep-alive.

use std::fmt::Write;

use bytes::Bytes;

/// Maximum size of a request's head: browsers with their cookies stay below it.
pub(crate) const HEAD_BYTES_MAX: usize = 8192;

/// Maximum size of a request's body: a name and a password.
pub(crate) const BODY_BYTES_MAX: usize = 4096;

/// The same for a request about data. It holds the longest key, with five characters for each byte.
pub(crate) const DATA_BODY_BYTES_MAX: usize = 384 << 10;

/// The paths of the requests about data.
pub(crate) const DATA_PREFIX: &str = "/console/data/";

/// Where a `POST` may go.
const POST_PREFIX: &str = "/console/";

/// The method of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Method {
    /// Reads something.
    #[default]
    Get,
    /// Logs in or out, or asks for data.
    Post,
}

/// A valid request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Its method.
    pub method: Method,
    /// The requested path, without the query.
    pub path: String,
    /// The query; empty if there is none.
    pub query: String,
    /// Whether the connection stays open for another request.
    pub keep_alive: bool,
    /// The header `Host`.
    pub host: String,
    /// The header `Cookie`.
    pub cookies: String,
    /// Whether a header says that a proxy has passed it on.
    pub is_proxied: bool,
    /// Whether the body is said to be JSON.
    pub is_json: bool,
    /// The body; empty for a `GET`.
    pub body: Bytes,
}

/// Why a request is refused. The connection is closed afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// It is not HTTP/1, or has a body that it should not have.
    Malformed,
    /// It is neither a `GET` nor a `POST` for the console.
    Method,
    /// Its head exceeds [`HEAD_BYTES_MAX`], or its body [`BODY_BYTES_MAX`].
    TooLarge,
}

impl Refusal {
    /// The error response.
    pub(crate) fn response(self) -> Response {
        match self {
            Refusal::Malformed => Response::text(400, "this is no HTTP/1 request that is understood here\n"),
            Refusal::Method => Response::text(405, "only GET\n"),
            Refusal::TooLarge => Response::text(431, "the request is too large\n"),
        }
    }
}

/// Decodes the request at the beginning of `input`. Returns it with its length; `None` if it is incomplete.
///
/// # Errors
///
/// See [`Refusal`].
pub(crate) fn decode(input: &[u8]) -> Result<Option<(Request, usize)>, Refusal> {
    let Some(end) = input.windows(4).position(|window| window == b"\r\n\r\n") else {
        return if input.len() >= HEAD_BYTES_MAX { Err(Refusal::TooLarge) } else { Ok(None) };
    };
    let end = end + 4;
    if end > HEAD_BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    let (mut request, body_bytes) = decode_head(&input[..end])?;
    let Some(body) = input.get(end..end + body_bytes) else { return Ok(None) };
    request.body = Bytes::copy_from_slice(body);
    Ok(Some((request, end + body_bytes)))
}

/// Decodes the head of a request, and the length of its body.
fn decode_head(head: &[u8]) -> Result<(Request, usize), Refusal> {
    let mut headers = vec![httparse::EMPTY_HEADER; head.split(|byte| *byte == b'\n').count()];
    let mut parsed = httparse::Request::new(&mut headers);
    if parsed.parse(head) != Ok(httparse::Status::Complete(head.len())) {
        return Err(Refusal::Malformed);
    }
    let method = parsed.method.ok_or(Refusal::Malformed)?;
    let target = parsed.path.filter(|target| target.starts_with('/')).ok_or(Refusal::Malformed)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let keep_alive = parsed.version != Some(0);
    let mut request = Request { path: path.to_owned(), query: query.to_owned(), keep_alive, ..Request::default() };
    let mut body_bytes = 0;
    for header in parsed.headers.iter() {
        let value = std::str::from_utf8(header.value).map_err(|_| Refusal::Malformed)?.trim();
        match header.name.to_ascii_lowercase().as_str() {
            "connection" if value.eq_ignore_ascii_case("close") => request.keep_alive = false,
            "content-length" => body_bytes = value.parse().map_err(|_| Refusal::Malformed)?,
            "content-type" => request.is_json = value.split(';').next() == Some("application/json"),
            "cookie" => value.clone_into(&mut request.cookies),
            "forwarded" | "via" | "x-forwarded-for" | "x-real-ip" => request.is_proxied = true,
            "host" => value.clone_into(&mut request.host),
            "transfer-encoding" => return Err(Refusal::Malformed),
            _ => {}
        }
    }
    request.method = match method {
        "GET" if body_bytes > 0 => return Err(Refusal::Malformed),
        "GET" => Method::Get,
        "POST" if path.starts_with(POST_PREFIX) => Method::Post,
        _ => return Err(Refusal::Method),
    };
    let bytes_max = if path.starts_with(DATA_PREFIX) { DATA_BODY_BYTES_MAX } else { BODY_BYTES_MAX };
    if body_bytes > bytes_max { Err(Refusal::TooLarge) } else { Ok((request, body_bytes)) }
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The type of the body.
    pub content_type: &'static str,
    /// The body.
    pub body: Bytes,
    /// A cookie to set.
    pub cookie: Option<String>,
}

/// Headers of every response. A browser runs only the scripts that this port serves, shows the page in no frame of another, and keeps
/// nothing.
const SAFETY: &str = "Cache-Control: no-store\r\n\
    Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'\r\n\
    Referrer-Policy: no-referrer\r\n\
    X-Content-Type-Options: nosniff\r\n";

impl Response {
    /// A response.
    pub fn new(status: u16, content_type: &'static str, body: impl Into<Bytes>) -> Response {
        Response { status, content_type, body: body.into(), cookie: None }
    }

    /// A response with a line of text.
    pub fn text(status: u16, body: impl Into<String>) -> Response {
        Response::new(status, "text/plain; charset=utf-8", body.into())
    }

    /// The response head, which is sent before the body.
    pub(crate) fn head(&self, keep_alive: bool) -> Vec<u8> {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            401 => "Unauthorized",
            403 => "Forbidden",
            404 => "Not Found",
            405 => "Method Not Allowed",
            431 => "Request Header Fields Too Large",
            _ => "Service Unavailable",
        };
        let Response { status, content_type, body, cookie } = self;
        let mut head = format!("HTTP/1.1 {status} {reason}\r\nContent-Type: {content_type}\r\n");
        // Writing to a String cannot fail.
        let _ = write!(head, "Content-Length: {}\r\n{SAFETY}", body.len());
        if let Some(cookie) = cookie {
            let _ = write!(head, "Set-Cookie: {cookie}\r\n");
        }
        if *status == 405 {
            head.push_str("Allow: GET\r\n");
        }
        head.push_str(if keep_alive { "Connection: keep-alive\r\n\r\n" } else { "Connection: close\r\n\r\n" });
        head.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(path: &str, keep_alive: bool) -> Request {
        Request { path: path.to_owned(), keep_alive, ..Request::default() }
    }

    #[test]
    fn a_request_is_whole_at_its_empty_line() {
        let input = b"GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\nCookie: b=c\r\n\r\nGET";
        for length in 0..input.len() - 3 {
            assert_eq!(decode(&input[..length]), Ok(None), "{length}");
        }
        let (host, cookies, query) = ("a".to_owned(), "b=c".to_owned(), "x=1".to_owned());
        let expected = Request { host, cookies, query, ..request("/metrics", true) };
        assert_eq!(decode(input), Ok(Some((expected, input.len() - 3))));
        assert_eq!(decode(b"GET / HTTP/1.0\r\n\r\n"), Ok(Some((request("/", false), 18))));
        let closing = b"GET / HTTP/1.1\r\nconnection: Close\r\n\r\n";
        assert_eq!(decode(closing), Ok(Some((request("/", false), closing.len()))));
    }

    #[test]
    fn a_login_has_a_body() {
        let head = "POST /console/login HTTP/1.1\r\nContent-Type: application/json; charset=utf-8\r\nContent-Length: 2\r\n\r\n";
        let whole = format!("{head}{{}}GET");
        assert_eq!(decode(&whole.as_bytes()[..head.len() + 1]), Ok(None));
        let (login, length) = decode(whole.as_bytes()).unwrap().unwrap();
        assert_eq!(
            (login.method, login.is_json, &login.body[..], length),
            (Method::Post, true, &b"{}"[..], head.len() + 2)
        );
        let long = head.replace("Length: 2", "Length: 5000");
        assert_eq!(decode(long.as_bytes()), Err(Refusal::TooLarge));
        let data = long.replace("login", "data/value");
        assert_eq!(decode(data.as_bytes()), Ok(None));
        assert_eq!(decode(data.replace("5000", "500000").as_bytes()), Err(Refusal::TooLarge));
    }

    #[test]
    fn everything_else_is_refused() {
        let malformed = [
            "GET /\r\n\r\n",
            "GET / HTTP/2\r\n\r\n",
            "GET  / HTTP/1.1\r\n\r\n",
            "GET http://localhost/ HTTP/1.1\r\n\r\n",
            "GET / HTTP/1.1\r\nno colon\r\n\r\n",
            "GET / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello",
            "GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
            "GET / HTTP/1.1\n\nHost: a\r\n\r\n",
            "\r\n\r\n",
        ];
        for input in malformed {
            assert_eq!(decode(input.as_bytes()), Err(Refusal::Malformed), "{input:?}");
        }
        assert_eq!(decode(b"GET /\xff HTTP/1.1\r\n\r\n"), Err(Refusal::Malformed));
        assert_eq!(decode(b"DELETE / HTTP/1.1\r\n\r\n"), Err(Refusal::Method));
        let long = |bytes: usize| format!("GET / HTTP/1.1\r\na: {}", "x".repeat(bytes)).into_bytes();
        assert_eq!(decode(&long(HEAD_BYTES_MAX - 100)), Ok(None));
        assert_eq!(decode(&long(HEAD_BYTES_MAX)), Err(Refusal::TooLarge));
        let whole = [long(HEAD_BYTES_MAX), b"\r\n\r\n".to_vec()].concat();
        assert_eq!(decode(&whole), Err(Refusal::TooLarge));
    }

    #[test]
    fn only_the_size_of_the_head_limits_its_headers() {
        let input = format!("GET / HTTP/1.1\r\n{}Cookie: \r\n\r\n", "a: é\r\n".repeat(1000));
        assert_eq!(decode(input.as_bytes()), Ok(Some((request("/", true), input.len()))));
    }
}
