//! [`Connection`] is a client connection that reconnects and retries after failures. A command may therefore run twice, so callers must
//! send only idempotent commands.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_rdb::RdbError;
use dstore_resp::{DATABASES, DatabaseCount, Reply, ReplyError};
use dstore_transfer::command::{Command, parse_number};
use dstore_transfer::pages::PageSource;
use dstore_transfer::reply::{parse_scan_page, parse_strings, unexpected_reply_error};

use crate::client::Client;
use crate::source::SourceServer;
use crate::target::{RETRY_INTERVAL, RETRY_TIMEOUT, Target, is_permanent_error_reply};

/// A failure that is retried is announced after this time, so that an election or a lost connection goes unmentioned.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// A function that prints a message for the operator.
pub type Messenger = Arc<dyn Fn(&str) + Send + Sync>;

/// An error context that says whether the source or the target cluster has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailedSide {
    Source,
    Cluster,
    /// The server that an export writes to.
    ExportTarget,
}

impl std::fmt::Display for FailedSide {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            FailedSide::Source => "the source",
            FailedSide::Cluster => "the cluster",
            FailedSide::ExportTarget => "the target",
        })
    }
}

/// A connection to a source Redis server or to the target cluster, which reconnects after failures.
pub(crate) struct Connection {
    side: FailedSide,
    open: Box<dyn Fn() -> anyhow::Result<Client> + Send>,
    patience: Duration,
    /// The open connection, if any, and its selected database. A connection is stored here only after all its replies have been read.
    client: Option<(Client, u64)>,
    messenger: Option<Messenger>,
}

impl Connection {
    /// A connection to a source server. A failing command is retried for the duration `patience`, and at least once.
    pub(crate) fn to_source(server: &SourceServer, patience: Duration) -> Connection {
        let server = server.clone();
        Connection {
            side: FailedSide::Source,
            open: Box::new(move || server.connect()),
            patience,
            client: None,
            messenger: None,
        }
    }

    pub(crate) fn to_cluster(target: &Target) -> Connection {
        let target = target.clone();
        let open = Box::new(move || target.connect_within(Duration::ZERO));
        Connection { side: FailedSide::Cluster, open, patience: RETRY_TIMEOUT, client: None, messenger: None }
    }

    pub(crate) fn to_export_target(target: &Target) -> Connection {
        Connection { side: FailedSide::ExportTarget, ..Connection::to_cluster(target) }
    }

    /// Makes the connection retry a failing command only once.
    pub(crate) fn fail_fast(self) -> Connection {
        Connection { patience: Duration::ZERO, ..self }
    }

    /// Makes the connection say why it waits, once for each command that keeps failing.
    pub(crate) fn with_wait_notices(self, messenger: Messenger) -> Connection {
        Connection { messenger: Some(messenger), ..self }
    }

    /// Sets for how long a failing command is retried.
    pub(crate) fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// Runs `dialogue` with `database` selected, and reconnects and retries after transient errors. `dialogue` must read the replies to all
    /// its commands.
    pub(crate) fn run_with_retries<T>(
        &mut self,
        database: u64,
        mut dialogue: impl FnMut(&mut Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut failed_at: Option<Instant> = None;
        let mut has_told = false;
        loop {
            let attempt = self.take_client(database).and_then(|mut client| Ok((dialogue(&mut client)?, client)));
            match attempt {
                Ok((result, client)) => {
                    self.client = Some((client, database));
                    return Ok(result);
                }
                Err(error)
                    if is_permanent_error(&error) || failed_at.is_some_and(|at| at.elapsed() >= self.patience) =>
                {
                    return Err(error.context(self.side));
                }
                Err(error) => {
                    let is_lasting = failed_at.get_or_insert_with(Instant::now).elapsed() >= WAIT_NOTICE_DELAY;
                    if let Some(tell) = self.messenger.as_ref().filter(|_| is_lasting && !has_told) {
                        tell(&format!("waiting up to {} s for {}: {error:#}", self.patience.as_secs(), self.side));
                        has_told = true;
                    }
                }
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn take_client(&mut self, database: u64) -> anyhow::Result<Client> {
        let (mut client, selected) = match self.client.take() {
            Some(client) => client,
            None => ((self.open)()?, 0),
        };
        if selected != database {
            client.call(&["SELECT", &database.to_string()])?;
        }
        Ok(client)
    }

    /// The reply to a command in database 0. None if the server does not know or allow the command.
    pub(crate) fn call_if_supported(&mut self, args: &[&str]) -> anyhow::Result<Option<Reply>> {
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
    pub(crate) fn fetch_search_index_names(&mut self) -> anyhow::Result<Vec<Bytes>> {
        self.call_if_supported(&["FT._LIST"])?.as_ref().map_or(Ok(Vec::new()), parse_strings)
    }

    /// The names of the cluster's search indexes, which an import could replace. Fails if there are some, and the user may not list them.
    pub(crate) fn fetch_indexes_at_risk(&mut self) -> anyhow::Result<Vec<Bytes>> {
        if let Some(names) = self.call_if_supported(&["FT._LIST"])? {
            return parse_strings(&names);
        }
        anyhow::ensure!(
            matches!(info_field(&self.info("search")?, "search_number_of_indexes"), None | Some("0")),
            "the cluster has search indexes, and refuses FT._LIST. Its user needs +ft._list after any -@admin"
        );
        Ok(Vec::new())
    }

    /// Fetches one section of INFO.
    pub(crate) fn info(&mut self, section: &str) -> anyhow::Result<String> {
        self.run_with_retries(0, |client| client.call_text(&["INFO", section]))
    }

    /// Reads a setting with CONFIG GET. None if the setting is unknown, or the server refuses the command.
    pub(crate) fn config_get(&mut self, name: &str) -> anyhow::Result<Option<Bytes>> {
        let reply = self.call_if_supported(&["CONFIG", "GET", name])?;
        Ok(reply.and_then(|reply| parse_strings(&reply).ok()?.pop()))
    }

    /// The number of the first database from `from` on that the server refuses to select, or 256.
    pub(crate) fn count_databases(&mut self, from: u64) -> anyhow::Result<u64> {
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
    pub(crate) fn count_cluster_databases(&mut self) -> anyhow::Result<u64> {
        match self.config_get("databases")?.and_then(|count| parse_number(&count)) {
            Some(count) => Ok(count),
            None => self.count_databases(DATABASES.into()),
        }
    }

    /// Whether the server deletes keys by itself when it is full.
    pub(crate) fn has_eviction_enabled(&mut self) -> anyhow::Result<bool> {
        let [bytes, policy, entries] =
            [self.config_get("maxmemory")?, self.config_get("maxmemory-policy")?, self.config_get("maxmemory-db")?];
        let words = Vec::from_iter(entries.iter().flat_map(|entries| entries.split(|byte| *byte == b' ')));
        let own = words.as_chunks().0.iter().map(|[_, bytes, policy]| (*bytes, *policy));
        let mut quotas = own.chain(bytes.as_deref().zip(policy.as_deref()));
        Ok(quotas.any(|(bytes, policy)| bytes != b"0" && policy != b"noeviction"))
    }

    /// The key count of each non-empty database of a source. Not for the target cluster, whose key counts may lag.
    pub(crate) fn fetch_key_counts_by_database(&mut self) -> anyhow::Result<Vec<(u64, u64)>> {
        let line = |line: &str| {
            let (database, about) = line.trim().strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse().ok()?, about.split(',').next()?.parse().ok()?))
        };
        Ok(self.info("keyspace")?.lines().filter_map(line).collect())
    }
}

impl PageSource for Connection {
    fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.run_with_retries(command.database, |client| client.call(&command.args))
    }

    fn call_unchecked(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.run_with_retries(command.database, |client| {
            client.queue_command(&command.args);
            client.read_reply()
        })
    }
}

/// A SCAN over all keys of several databases.
pub(crate) struct KeyspaceScan {
    /// The databases that are not fully scanned yet. The scan works on the last one in the list.
    /// None until the first page of a scan of all databases.
    databases: Option<Vec<u64>>,
    cursor: Bytes,
}

impl KeyspaceScan {
    pub(crate) fn new(databases: impl IntoIterator<Item = u64>) -> KeyspaceScan {
        KeyspaceScan { databases: Some(databases.into_iter().collect()), cursor: Bytes::from_static(b"0") }
    }

    /// A scan of all databases of the target cluster. INFO is not used to skip empty ones, because a follower's key counts may lag.
    pub(crate) fn of_all_target_databases() -> KeyspaceScan {
        KeyspaceScan { databases: None, cursor: Bytes::from_static(b"0") }
    }

    /// Fetches the next page of the scan, and returns its database and keys. Returns `None` once all databases are scanned.
    pub(crate) fn next_key_page(&mut self, connection: &mut Connection) -> anyhow::Result<Option<(u64, Vec<Bytes>)>> {
        let databases = match &mut self.databases {
            Some(databases) => databases,
            unknown => unknown.insert(Vec::from_iter(0..connection.count_cluster_databases()?)),
        };
        let Some(&database) = databases.last() else { return Ok(None) };
        let command = [&b"SCAN"[..], &self.cursor, b"COUNT", b"500"];
        let (cursor, keys) =
            connection.run_with_retries(database, |client| parse_scan_page(&client.call(&command)?))?;
        if cursor == "0" {
            databases.pop();
        }
        self.cursor = cursor;
        Ok(Some((database, keys)))
    }
}

/// Whether `error` is permanent, so that retrying the command would fail in the same way.
pub(crate) fn is_permanent_error(error: &anyhow::Error) -> bool {
    error.is::<RdbError>()
        || error.is::<ReplyError>()
        || is_permanent_error_reply(error.root_cause().to_string().as_bytes())
}

/// Whether a reply is a MOVED or ASK redirection of a Redis Cluster.
pub(crate) fn is_redirect(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"MOVED ") || text.starts_with(b"ASK "))
}

/// Finds the value of the field `name` in an INFO reply.
pub(crate) fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'))
}
