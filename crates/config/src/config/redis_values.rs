//! Translates single values between Redis's forms and ours, for the parts `get` and `convert` of the settings' rows.

use std::net::SocketAddr;
use std::path::PathBuf;

use toml::Value;

use super::redis_directives::Directives;

/// How `dstore convert` makes one setting from one directive.
pub(super) struct Conversion {
    /// The key in the TOML file.
    pub(super) key: &'static str,
    /// The name in `redis.conf`.
    pub(super) directive: &'static str,
    /// Takes the named directive. Returns the setting's value, or `None` to keep its default.
    pub(super) convert: fn(&mut Directives, &str) -> anyhow::Result<Option<Value>>,
}

/// Converts a count that means the same here.
pub(super) fn count(directives: &mut Directives, name: &str) -> anyhow::Result<Option<Value>> {
    Ok(directives.take_number::<u32>(name)?.map(Value::from))
}

/// Converts a number of threads that includes Redis's main thread.
pub(super) fn threads(directives: &mut Directives, name: &str) -> anyhow::Result<Option<Value>> {
    let threads = directives.take_number::<u32>(name)?.filter(|threads| *threads >= 2);
    Ok(threads.map(|threads| (threads - 1).min(64).into()))
}

/// Converts a log level to the nearest of ours.
pub(super) fn log_level(directives: &mut Directives, name: &str) -> anyhow::Result<Option<Value>> {
    Ok(match &*directives.take_text(name).unwrap_or_default().to_ascii_lowercase() {
        "debug" | "verbose" => Some("debug".into()),
        "warning" => Some("warn".into()),
        "nothing" => Some("error".into()),
        _ => None,
    })
}

/// A listener's port as CONFIG GET shows it: 0 if there is no listener.
pub(super) fn port(address: Option<SocketAddr>) -> u16 {
    address.map_or(0, |address| address.port())
}

/// A path as CONFIG GET shows it: empty if there is none.
pub(super) fn path(path: Option<&PathBuf>) -> String {
    path.map(|path| path.display().to_string()).unwrap_or_default()
}
