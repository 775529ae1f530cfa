//! [`WritePause`]: pauses writes on all source servers with `CLIENT PAUSE WRITE`, for the cutover.

use std::collections::VecDeque;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use dstore_resp_client::Connection;

use crate::primaries::Primaries;

/// The duration of one `CLIENT PAUSE`. The import keeps renewing the pause before it ends. If the import dies, the source accepts writes
/// again within this time.
pub(crate) const PAUSE_DURATION: Duration = Duration::from_secs(20);
/// How long the import waits for a primary to confirm `CLIENT PAUSE`. After that, it assumes that the primary is stuck in a MIGRATE to a
/// paused primary, and unpauses the others. The timeout doubles each time it expires.
const PAUSE_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(250);

/// A switch without a pause is ready only after the selected keys were not written for this time.
pub(crate) const QUIET_TIME_MIN: Duration = Duration::from_secs(1);
pub(crate) const NO_PAUSE_MESSAGE: &str = "the switch will pause no writes, because a server can pause only all of them (--pause all). It will ask you to stop the writers of the selected keys";
pub(crate) const STILL_WRITTEN_MESSAGE: &str = "not ready: keys that are copied are still written";

/// Keeps writes paused on the source servers: background threads renew `CLIENT PAUSE` until this value is dropped. The pause can expire
/// while this process is suspended, so only the replication streams show whether the source has accepted a write.
pub(crate) struct WritePause {
    since: Instant,
    /// A renewal thread for each server. Dropping the sender ends the thread.
    renewers: Vec<(Sender<()>, JoinHandle<Connection>)>,
}

impl WritePause {
    pub(crate) fn begin(source: &mut Primaries) -> anyhow::Result<WritePause> {
        let servers = source.members().iter().map(|member| member.server.connection(Duration::ZERO));
        WritePause::begin_on(servers.collect())
    }

    /// Pauses writes through these connections, which must give up quickly on errors.
    pub(crate) fn begin_on(servers: VecDeque<Connection>) -> anyhow::Result<WritePause> {
        let mut hold = WritePause { since: Instant::now(), renewers: Vec::new() };
        for mut server in pause_writes_on_all_servers(servers)? {
            let (sender, receiver) = channel();
            let thread = std::thread::Builder::new().name("hold".to_owned()).spawn(move || {
                while receiver.recv_timeout(PAUSE_DURATION / 4) == Err(RecvTimeoutError::Timeout) {
                    // A failed renewal of the pause is ignored here: the main thread notices if the source is gone.
                    let _ = pause_server_writes(&mut server);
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

    /// Ends the pause immediately with `CLIENT UNPAUSE`, instead of letting it expire.
    pub(crate) fn resume_writes(self) {
        for (sender, thread) in self.renewers {
            drop(sender);
            if let Ok(mut server) = thread.join() {
                resume_server_writes(&mut server);
            }
        }
    }
}

/// Pauses writes on all source servers. If that fails for any server, leaves none of them paused.
///
/// Pausing can deadlock: a primary that runs MIGRATE blocks until the receiver accepts the key, which a paused receiver never does. So if a
/// server does not answer in time, the others are unpaused until it has answered.
fn pause_writes_on_all_servers(mut waiting: VecDeque<Connection>) -> anyhow::Result<Vec<Connection>> {
    let (mut paused, mut patience) = (Vec::new(), PAUSE_CONFIRMATION_TIMEOUT);
    while let Some(mut server) = waiting.pop_front() {
        let (sender, receiver) = channel::<()>();
        let result = std::thread::scope(|scope| {
            let asking = std::thread::Builder::new().name("hold".to_owned()).spawn_scoped(scope, || {
                let result = pause_server_writes(&mut server);
                drop(sender);
                result
            })?;
            if receiver.recv_timeout(patience) == Err(RecvTimeoutError::Timeout) {
                paused.iter_mut().for_each(resume_server_writes);
                waiting.extend(paused.drain(..));
                patience = patience.saturating_mul(2);
            }
            asking.join().map_err(|_| anyhow!("a thread has panicked"))?
        });
        if let Err(error) = result {
            paused.iter_mut().for_each(resume_server_writes);
            return Err(error);
        }
        paused.push(server);
    }
    Ok(paused)
}

/// Pauses a server's writes for [`PAUSE_DURATION`] from now.
pub(crate) fn pause_server_writes(source: &mut Connection) -> anyhow::Result<()> {
    source.run_with_retries(0, |client| {
        client.call(&["CLIENT", "PAUSE", &PAUSE_DURATION.as_millis().to_string(), "WRITE"]).map(drop)
    })
}

pub(crate) fn resume_server_writes(source: &mut Connection) {
    // If UNPAUSE fails, the pause expires by itself.
    let _ = source.call_if_supported(&["CLIENT", "UNPAUSE"]);
}
