//! [`Connection`] is a client connection that reconnects and retries after failures. A command may therefore run twice, so callers must
//! send only idempotent commands.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::Client;
use crate::error::is_permanent_error;
use crate::target::{RETRY_INTERVAL, RETRY_TIMEOUT, Target};

/// A failure that is retried is announced after this time, so that an election or a lost connection goes unmentioned.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// A function that prints a message for the operator.
pub type Messenger = Arc<dyn Fn(&str) + Send + Sync>;

/// An error context that says whether the source or the target cluster has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedSide {
    /// The server that an import reads.
    Source,
    /// The DSTORE cluster.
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
pub struct Connection {
    side: FailedSide,
    open: Arc<dyn Fn() -> anyhow::Result<Client> + Send + Sync>,
    patience: Duration,
    /// The open connection, if any, and its selected database. A connection is stored here only after all its replies have been read.
    client: Option<(Client, u64)>,
    messenger: Option<Messenger>,
}

impl Connection {
    /// A connection to a source server, which `open` makes. A failing command is retried for the duration `patience`, and at least once.
    pub fn to_source(
        open: impl Fn() -> anyhow::Result<Client> + Send + Sync + 'static,
        patience: Duration,
    ) -> Connection {
        Connection { side: FailedSide::Source, open: Arc::new(open), patience, client: None, messenger: None }
    }

    /// A connection to any node of a cluster. It is opened at its first use.
    pub fn to_cluster(target: &Target) -> Connection {
        let target = target.clone();
        let open = Arc::new(move || target.connect_within(Duration::ZERO));
        Connection { side: FailedSide::Cluster, open, patience: RETRY_TIMEOUT, client: None, messenger: None }
    }

    /// A connection to the server that an export writes to.
    pub fn to_export_target(target: &Target) -> Connection {
        Connection { side: FailedSide::ExportTarget, ..Connection::to_cluster(target) }
    }

    /// Another connection to the same server, with the same patience. It is opened at its first use.
    pub fn another(&self) -> Connection {
        Connection { open: self.open.clone(), client: None, messenger: self.messenger.clone(), ..*self }
    }

    /// Makes the connection retry a failing command only once.
    pub fn fail_fast(self) -> Connection {
        Connection { patience: Duration::ZERO, ..self }
    }

    /// Makes the connection say why it waits, once for each command that keeps failing.
    pub fn with_wait_notices(self, messenger: Messenger) -> Connection {
        Connection { messenger: Some(messenger), ..self }
    }

    /// Sets for how long a failing command is retried.
    pub fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// Runs `dialogue` with `database` selected, and reconnects and retries after transient errors. `dialogue` must read the replies to all
    /// its commands.
    pub fn run_with_retries<T>(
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
}
