//! [`Endpoint`]: parses a server's address or URL from user input.

use std::net::Ipv6Addr;
use std::str::FromStr;

use anyhow::{Context, bail, ensure};
use http::uri::{Authority, Uri};
use percent_encoding::percent_decode_str;

use crate::client::{Login, parse_unix_socket_path};

const DEFAULT_PORT: u16 = 6379;
/// The error message for a malformed address. Errors never repeat the input, which may contain a password.
const ADDRESS_SYNTAX_ERROR: &str = "write HOST:PORT or redis://[USER[:PASSWORD]@]HOST:PORT, with %2C for a comma in a password; \
    the path of a Unix socket begins with / or ./";

/// A parsed server address. The accepted forms are `host[:port]`, the path of a Unix socket, and the URLs
/// `redis[s]://[user[:password]@]host[:port][/database]` and `unix://[user[:password]@]/path`.
pub struct Endpoint {
    /// The address to connect to: `host:port` for TCP, or `unix:path` for a Unix socket. [`parse_unix_socket_path`] extracts the path.
    pub address: String,
    /// The user and the password, as far as they are given.
    pub login: Login,
    /// Whether the URL asks for TLS; none without a URL.
    pub has_tls: Option<bool>,
    /// The database that the URL names.
    pub database: Option<u64>,
}

impl FromStr for Endpoint {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Endpoint> {
        let Some((scheme, rest)) = text.trim().split_once("://") else {
            let text = text.trim();
            let path =
                parse_unix_socket_path(text).or((text.starts_with(['/', '.']) && text.contains('/')).then_some(text));
            let address = path.map_or_else(|| parse_host_port(text), |path| Ok(format!("unix:{path}")))?;
            return Ok(Endpoint { address, login: Login::default(), has_tls: None, database: None });
        };
        let (has_tls, is_socket) = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => (Some(false), false),
            "rediss" | "valkeys" => (Some(true), false),
            "unix" | "redis+unix" | "valkey+unix" => (Some(false), true),
            _ => bail!("a URL begins with redis://, with rediss:// for TLS, or with unix://"),
        };
        // A password may contain unescaped slashes, as base64 does, so the login is cut off before the URL is parsed. The path of a socket
        // may contain an @.
        let with_login = rest.rsplit_once('@').filter(|_| !(is_socket && rest.starts_with('/')));
        let (login, rest) = with_login.unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let login = Login {
            user: (!user.is_empty()).then(|| percent_decode_str(user).decode_utf8_lossy().into_owned()),
            password: (!password.is_empty()).then(|| percent_decode_str(password).collect()),
        };
        ensure!(!rest.contains('?'), "the options after ? in a URL belong to a client library: remove them");
        if is_socket {
            ensure!(rest.starts_with('/'), "write unix:///PATH or unix://USER:PASSWORD@/PATH");
            let address = format!("unix:{}", percent_decode_str(rest).decode_utf8_lossy());
            return Ok(Endpoint { address, login, has_tls, database: None });
        }
        // `Uri` would silently drop all that follows a `#`, such as the database.
        let uri = format!("redis://{rest}")
            .parse::<Uri>()
            .ok()
            .filter(|_| !rest.contains('#'))
            .context(ADDRESS_SYNTAX_ERROR)?;
        let path = uri.path().trim_matches('/');
        let database = (!path.is_empty()).then(|| path.parse().ok().context(ADDRESS_SYNTAX_ERROR)).transpose()?;
        let address = parse_host_port(uri.authority().map_or("", Authority::as_str))?;
        Ok(Endpoint { address, login, has_tls, database })
    }
}

fn parse_host_port(text: &str) -> anyhow::Result<String> {
    if let Some((host, port)) = text.rsplit_once(':')
        && let (Ok(host), Ok(port)) = (host.parse::<Ipv6Addr>(), port.parse::<u16>())
    {
        return Ok(format!("[{host}]:{port}"));
    }
    ensure!(text.parse::<Ipv6Addr>().is_err(), "write an IPv6 address as [ADDRESS]:PORT");
    let authority = text.parse::<Authority>().ok().filter(|_| !text.contains('@')).context(ADDRESS_SYNTAX_ERROR)?;
    let host = authority.host();
    let port = if host == text { DEFAULT_PORT } else { authority.port_u16().context(ADDRESS_SYNTAX_ERROR)? };
    // Reject a bare port, which would be resolved as an IP address.
    ensure!(!host.bytes().all(|byte| byte.is_ascii_digit()), ADDRESS_SYNTAX_ERROR);
    Ok(format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_urls_are_read() {
        for (text, expected) in [
            (" db ", "db:6379 / None"),
            ("[::1]", "[::1]:6379 / None"),
            ("::1:7001", "[::1]:7001 / None"),
            ("unix:7001", "unix:7001 / None"),
            ("/run/a.sock", "unix:/run/a.sock / None"),
            ("unix:./a", "unix:./a / None"),
            ("unix:///run/a@b%2C", "unix:/run/a@b, / Some(false)"),
            ("redis+unix://me:p@/a", "unix:/a me/p Some(false)"),
            ("[fe80::1%2]:1", "[fe80::1%2]:1 / None"),
            ("redis://u:12/a+b=@my_db", "my_db:6379 u/12/a+b= Some(false)"),
            ("redis://db:1/", "db:1 / Some(false)"),
            ("REDISS://:a%2Cb@[::1]:2/0", "[::1]:2 /a,b Some(true)"),
            ("valkey://me%40work:p@s:/?@db", "db:6379 me@work/p@s:/? Some(false)"),
        ] {
            let Endpoint { address, login, has_tls, .. } = text.parse().unwrap();
            let (user, password) = (login.user.unwrap_or_default(), login.password.unwrap_or_default());
            assert_eq!(format!("{address} {user}/{} {has_tls:?}", password.escape_ascii()), expected);
        }
    }

    #[test]
    fn an_error_does_not_repeat_a_password() {
        for text in
            ["", "7001", "::1", "db:70000", "hunter@db", "redis://:hunter", "http://:hunter@db", "redis://db?p=hunter"]
        {
            assert!(!format!("{:#}", text.parse::<Endpoint>().err().expect(text)).contains("hunter"));
        }
        for text in ["db:", "db/3", "a b", "[::1", "redis://", "redis://db:70000", "redis://db/x", "redis://db#/3"] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }
}
