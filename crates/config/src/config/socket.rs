//! The settings for the Unix socket of clients.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, ensure};
use serde::Deserialize;

use super::settings::Settings;

/// The kernel has 108 bytes for a path and the zero that ends it.
const PATH_BYTES_MAX: usize = 107;

/// The permissions of a file, written in octal as for `chmod`.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(try_from = "String")]
pub struct SocketMode(pub u32);

impl FromStr for SocketMode {
    type Err = String;

    fn from_str(text: &str) -> Result<SocketMode, String> {
        let mode = u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8).ok().filter(|mode| *mode <= 0o777);
        mode.map(SocketMode).ok_or_else(|| format!("`{text}` is no mode: write three octal digits, such as 660"))
    }
}

impl TryFrom<String> for SocketMode {
    type Error = String;

    fn try_from(text: String) -> Result<SocketMode, String> {
        text.parse()
    }
}

impl fmt::Display for SocketMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:o}", self.0)
    }
}

/// The Unix socket for clients.
#[derive(Clone, Debug, PartialEq)]
pub struct SocketConfig {
    /// Its absolute path, which is text without control characters.
    pub path: PathBuf,
    /// Its permissions. As in Redis, 0 leaves those of a new file, which here only its owner may use.
    pub mode: SocketMode,
}

impl SocketConfig {
    pub(super) fn resolve(settings: &Settings) -> anyhow::Result<Option<SocketConfig>> {
        let Some(given) = &settings.unixsocket else {
            ensure!(settings.unixsocketperm.is_none(), "unixsocketperm has no effect without unixsocket");
            return Ok(None);
        };
        ensure!(!given.as_os_str().is_empty(), "unixsocket is empty: leave it out for no socket");
        // Tools learn the path from the node, and have other working directories.
        let path = std::path::absolute(given).context("unixsocket")?;
        let text = path.to_str().filter(|text| !text.contains(char::is_control));
        let text = text.context("unixsocket must be text in UTF-8, without control characters")?;
        ensure!(
            text.len() <= PATH_BYTES_MAX,
            "unixsocket {text} has {} bytes; the path of a socket may have {PATH_BYTES_MAX}",
            text.len()
        );
        Ok(Some(SocketConfig { path, mode: settings.unixsocketperm.unwrap_or_default() }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::super::file::parse;
    use super::*;

    fn resolve(text: &str) -> Result<Config, String> {
        parse::<Settings>(&format!("data_dir = 'd'\n{text}"))?.resolve().map_err(|error| error.to_string())
    }

    #[test]
    fn a_port_is_beside_the_socket_only_on_request() {
        assert_eq!(resolve("unixsocket = '/s'").unwrap().listen, None);
        assert_eq!(resolve("unixsocket = '/s'\nlisten = '127.0.0.1:2'").unwrap().listen.unwrap().port(), 2);
    }

    #[test]
    fn a_mode_is_octal_however_it_is_written() {
        for mode in ["660", "'660'", "\"0660\"", "0o660", " 660 # rw"] {
            let config = resolve(&format!("unixsocket = '/s'\nunixsocketperm ={mode}")).unwrap();
            assert_eq!(config.socket.unwrap().mode, SocketMode(0o660), "{mode}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, cause) in [
            ("unixsocketperm = 660", "without unixsocket"),
            ("unixsocket = ''", "is empty"),
            ("unixsocket = \"/a\\nb\"", "control characters"),
            (&format!("unixsocket = '/{}'", "a".repeat(PATH_BYTES_MAX)), "may have 107"),
            ("unixsocket = '/s'\nunixsocketperm = 668", "octal digits"),
            ("unixsocket = '/s'\nunixsocketperm = 1777", "octal digits"),
            ("unixsocket = '/s'\nunixsocketperm = 0x1b0", "octal digits"),
            ("unixsocket = '/s'\nunixsocketperm = 'rw'", "octal digits"),
        ] {
            assert!(resolve(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
