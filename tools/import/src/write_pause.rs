//! [`WritePause`]: pauses writes on all source servers, for the cutover. A DSTORE can pause those of the selected keys alone.

use std::collections::VecDeque;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use bytes::Bytes;
use dstore_resp_client::{Connection, is_permanent_error};
use dstore_transfer::selection::Selection;

use crate::primaries::Primaries;

/// The duration of one `CLIENT PAUSE`. The import keeps renewing the pause before it ends. If the import dies, the source accepts writes
/// again within this time.
pub(crate) const PAUSE_DURATION: Duration = Duration::from_secs(20);
/// How long the import waits for a primary to confirm `CLIENT PAUSE`. After that, it assumes that the primary is stuck in a MIGRATE to a
/// paused primary, and unpauses the others. The timeout doubles each time it expires.
const PAUSE_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(250);

/// A switch without a pause is ready only after the selected keys were not written for this time.
pub(crate) const QUIET_TIME_MIN: Duration = Duration::from_secs(1);
pub(crate) const NO_PAUSE_MESSAGE: &str = "the switch will pause no writes, because Redis can pause only all of them (--pause all). It will ask you to stop the writers of the selected keys";
pub(crate) const STILL_WRITTEN_MESSAGE: &str = "not ready: keys that are copied are still written";

/// The keys whose writes a pause holds back.
#[derive(Clone)]
pub(crate) enum PauseScope {
    /// By CLIENT PAUSE.
    AllKeys,
    /// By KV.PAUSE, with these arguments.
    SomeKeys(Vec<Bytes>),
}

impl PauseScope {
    pub(crate) fn of(selection: &Selection) -> PauseScope {
        let databases = selection.named_databases().map(|(from, _)| [Bytes::from("DB"), from.to_string().into()]);
        let patterns = selection.patterns().map(|pattern| [Bytes::from("MATCH"), pattern.clone()]);
        let keys = Vec::from_iter(databases.chain(patterns).flatten());
        if keys.is_empty() { PauseScope::AllKeys } else { PauseScope::SomeKeys(keys) }
    }

    /// Sends the form of a command that fits this scope.
    fn call(&self, server: &mut Connection, for_all: &[&str], for_some: &[&str]) -> anyhow::Result<()> {
        let (words, keys) = match self {
            PauseScope::AllKeys => (for_all, &[][..]),
            PauseScope::SomeKeys(keys) => (for_some, &keys[..]),
        };
        let args = Vec::from_iter(words.iter().map(|word| word.as_bytes()).chain(keys.iter().map(|arg| &arg[..])));
        server.run_with_retries(0, |client| client.call(&args).map(drop))
    }

    /// Pauses a server's writes for `duration` from now.
    pub(crate) fn pause_for(&self, server: &mut Connection, duration: Duration) -> anyhow::Result<()> {
        let ms = duration.as_millis().to_string();
        self.call(server, &["CLIENT", "PAUSE", &ms, "WRITE"], &["KV.PAUSE", "BEGIN", &ms])
    }

    /// The same for [`PAUSE_DURATION`].
    pub(crate) fn pause(&self, server: &mut Connection) -> anyhow::Result<()> {
        self.pause_for(server, PAUSE_DURATION)
    }

    pub(crate) fn resume(&self, server: &mut Connection) {
        // If this fails, the pause expires by itself.
        let _ = self.call(server, &["CLIENT", "UNPAUSE"], &["KV.PAUSE", "END"]);
    }

    /// Disconnects the clients of the paused keys. Their waiting writes would otherwise run when the pause ends, and count as stored.
    /// Returns false if the server refuses.
    pub(crate) fn disconnect_clients(&self, server: &mut Connection) -> anyhow::Result<bool> {
        match self.call(server, &["CLIENT", "KILL", "TYPE", "normal"], &["KV.PAUSE", "DISCONNECT"]) {
            Err(error) if is_permanent_error(&error) => Ok(false),
            called => called.map(|()| true),
        }
    }
}

/// Keeps writes paused on the source servers: background threads renew the pause until this value is dropped. The pause can expire
/// while this process is suspended, so only the replication streams show whether the source has accepted a write.
pub(crate) struct WritePause {
    since: Instant,
    pub(crate) scope: PauseScope,
    /// A renewal thread for each server. Dropping the sender ends the thread.
    renewers: Vec<(Sender<()>, JoinHandle<Connection>)>,
}

impl WritePause {
    pub(crate) fn begin(source: &mut Primaries) -> anyhow::Result<WritePause> {
        let servers = source.members().iter().map(|member| member.server.connection(Duration::ZERO));
        WritePause::begin_on(servers.collect(), &PauseScope::AllKeys)
    }

    /// Pauses writes through these connections, which must give up quickly on errors.
    pub(crate) fn begin_on(servers: VecDeque<Connection>, scope: &PauseScope) -> anyhow::Result<WritePause> {
        let mut hold = WritePause { since: Instant::now(), scope: scope.clone(), renewers: Vec::new() };
        for mut server in pause_writes_on_all_servers(servers, scope)? {
            let ((sender, receiver), scope) = (channel(), scope.clone());
            let thread = std::thread::Builder::new().name("hold".to_owned()).spawn(move || {
                while receiver.recv_timeout(PAUSE_DURATION / 4) == Err(RecvTimeoutError::Timeout) {
                    // A failed renewal of the pause is ignored here: the main thread notices if the source is gone.
                    let _ = scope.pause(&mut server);
                }
                server
            })?;
            hold.renewers.push((sender, thread));
        }
        Ok(hold)
    }

    /// Time since the pause began.
    pub(crate) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Ends the pause immediately, instead of letting it expire.
    pub(crate) fn resume_writes(self) {
        for (sender, thread) in self.renewers {
            drop(sender);
            if let Ok(mut server) = thread.join() {
                self.scope.resume(&mut server);
            }
        }
    }
}

/// Pauses writes on all source servers. If that fails for any server, leaves none of them paused.
///
/// Pausing can deadlock: a primary that runs MIGRATE blocks until the receiver accepts the key, which a paused receiver never does. So if a
/// server does not answer in time, the others are unpaused until it has answered.
fn pause_writes_on_all_servers(
    mut waiting: VecDeque<Connection>,
    keys: &PauseScope,
) -> anyhow::Result<Vec<Connection>> {
    let (mut paused, mut patience) = (Vec::new(), PAUSE_CONFIRMATION_TIMEOUT);
    while let Some(mut server) = waiting.pop_front() {
        let (sender, receiver) = channel::<()>();
        let result = std::thread::scope(|scope| {
            let asking = std::thread::Builder::new().name("hold".to_owned()).spawn_scoped(scope, || {
                let result = keys.pause(&mut server);
                drop(sender);
                result
            })?;
            if receiver.recv_timeout(patience) == Err(RecvTimeoutError::Timeout) {
                paused.iter_mut().for_each(|server| keys.resume(server));
                waiting.extend(paused.drain(..));
                patience = patience.saturating_mul(2);
            }
            asking.join().map_err(|_| anyhow!("a thread has panicked"))?
        });
        if let Err(error) = result {
            paused.iter_mut().for_each(|server| keys.resume(server));
            return Err(error);
        }
        paused.push(server);
    }
    Ok(paused)
}
