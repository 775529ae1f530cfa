//! What the tools ask a server about itself: its commands, settings, databases and time.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use dstore_resp::{DATABASES, DatabaseCount, Reply};

use crate::client::Client;
use crate::connection::Connection;
use crate::error::{Unusable, is_permanent_error, is_permanent_error_reply, is_redirect};
use crate::reply::{find_named_field, parse_array, parse_number, parse_string, parse_strings, unexpected_reply_error};

impl Connection {
    /// The reply to a command in database 0. None if the server does not know or allow the command.
    pub fn call_if_supported(&mut self, args: &[&str]) -> anyhow::Result<Option<Reply>> {
        self.run_with_retries(0, |client| {
            client.queue_command(args);
            match client.read_reply()? {
                Reply::Error(text) if is_permanent_error_reply(&text) => Ok(None),
                // A redirection proves that the Redis Cluster node supports and permits the command.
                reply if is_redirect(&reply) => Ok(Some(Reply::Null)),
                Reply::Error(text) if text.starts_with(b"CLUSTERDOWN Hash slot not served") => Ok(Some(Reply::Null)),
                reply @ Reply::Error(_) => Err(unexpected_reply_error(&reply)),
                reply => Ok(Some(reply)),
            }
        })
    }

    /// The names of the server's search indexes; empty if the server refuses FT._LIST.
    pub fn fetch_search_index_names(&mut self) -> anyhow::Result<Vec<Bytes>> {
        self.call_if_supported(&["FT._LIST"])?.as_ref().map_or(Ok(Vec::new()), parse_strings)
    }

    /// The code of the server's function libraries, by their names. None if it refuses to list them.
    pub fn fetch_libraries(&mut self) -> anyhow::Result<Option<BTreeMap<Bytes, Bytes>>> {
        let Some(reply) = self.call_if_supported(&["FUNCTION", "LIST", "WITHCODE"])? else { return Ok(None) };
        let field = |library, name| parse_string(find_named_field(library, name)?);
        let read = |library| Ok((field(library, "library_name")?, field(library, "library_code")?));
        parse_array(&reply)?.iter().map(read).collect::<anyhow::Result<_>>().map(Some)
    }

    /// The names of the cluster's search indexes, which an import could replace. Fails if there are some, and the user may not list them.
    pub fn fetch_indexes_at_risk(&mut self) -> anyhow::Result<Vec<Bytes>> {
        if let Some(names) = self.call_if_supported(&["FT._LIST"])? {
            return parse_strings(&names);
        }
        anyhow::ensure!(
            matches!(info_field(&self.info("search")?, "search_number_of_indexes"), None | Some("0")),
            "the cluster has search indexes, and refuses FT._LIST. Its user needs +ft._list after any -@admin"
        );
        Ok(Vec::new())
    }

    /// Fetches one section of INFO, or with `default` the usual ones.
    pub fn info(&mut self, section: &str) -> anyhow::Result<String> {
        // Kvrocks does not know the name `default`.
        let command = if section == "default" { &["INFO"][..] } else { &["INFO", section] };
        self.run_with_retries(0, |client| client.call_text(command))
    }

    /// Reads a setting with CONFIG GET. None if the setting is unknown, or the server refuses the command.
    pub fn config_get(&mut self, name: &str) -> anyhow::Result<Option<Bytes>> {
        let reply = self.call_if_supported(&["CONFIG", "GET", name])?;
        Ok(reply.and_then(|reply| parse_strings(&reply).ok()?.pop()))
    }

    /// The number of the first database from `from` on that the server refuses to select, or 256.
    pub fn count_databases(&mut self, from: u64) -> anyhow::Result<u64> {
        let end = DatabaseCount::MAX.get() as u64;
        for database in from..end {
            match self.run_with_retries(database, |_| Ok(())) {
                Err(error) if is_permanent_error(&error) => return Ok(database),
                selected => selected?,
            }
        }
        Ok(end)
    }

    /// How many databases a DSTORE cluster has. SELECT tells a user who may not run CONFIG GET.
    pub fn count_cluster_databases(&mut self) -> anyhow::Result<u64> {
        match self.config_get("databases")?.and_then(|count| parse_number(&count)) {
            Some(count) => Ok(count),
            None => self.count_databases(DATABASES.into()),
        }
    }

    /// Whether the server deletes keys by itself when it is full.
    pub fn has_eviction_enabled(&mut self) -> anyhow::Result<bool> {
        let [bytes, policy, entries] =
            [self.config_get("maxmemory")?, self.config_get("maxmemory-policy")?, self.config_get("maxmemory-db")?];
        let words = Vec::from_iter(entries.iter().flat_map(|entries| entries.split(|byte| *byte == b' ')));
        let own = words.as_chunks().0.iter().map(|[_, bytes, policy]| (*bytes, *policy));
        let mut quotas = own.chain(bytes.as_deref().zip(policy.as_deref()));
        Ok(quotas.any(|(bytes, policy)| bytes != b"0" && policy != b"noeviction"))
    }

    /// The key count of each non-empty database of a source. Not for the target cluster, whose key counts may lag.
    pub fn fetch_key_counts_by_database(&mut self) -> anyhow::Result<Vec<(u64, u64)>> {
        let line = |line: &str| {
            let (database, about) = line.trim().strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse().ok()?, about.split(',').next()?.parse().ok()?))
        };
        Ok(self.info("keyspace")?.lines().filter_map(line).collect())
    }
}

/// Finds the value of the field `name` in an INFO reply.
pub fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'))
}

/// This machine's time in Unix milliseconds.
pub fn local_time_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64)
}

/// Returns the source's time in Unix milliseconds. Uses INFO, because TIME would need an extra permission. Falls back to the local clock if
/// INFO does not report the time, as before Redis 6.2.
pub fn source_time_ms(client: &mut Client) -> anyhow::Result<i64> {
    let micros = info_field(&client.call_text(&["INFO", "server"])?, "server_time_usec")
        .and_then(|time| time.parse::<i64>().ok());
    Ok(micros.map_or_else(local_time_ms, |micros| micros / 1000))
}

/// A node's time in Unix milliseconds.
pub fn cluster_time_ms(client: &mut Client) -> anyhow::Result<i64> {
    let time = parse_strings(&client.call(&["TIME"])?)?;
    let part = |at: usize| {
        time.get(at)
            .and_then(|text| parse_number::<i64>(text))
            .ok_or_else(|| Unusable::new("TIME was answered in an unknown form"))
    };
    Ok(part(0)? * 1000 + part(1)? / 1000)
}
