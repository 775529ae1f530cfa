//! [`RdbTransfers`]: writes an `.rdb` file for each client of `redis-cli --rdb`, and passes it to the loop piece by piece.
//!
//! ```text
//!  thread "rdb":     waits for its turn ──> watches the client and the disk ──> sends the file as the client reads it
//!  thread "export":                         snapshot ──> engine ──> file, all in DIR/rdb-export/
//! ```
//!
//! The file is complete before its first byte is sent, because only until then can the client be told an error. Nothing here may stop the
//! node.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::thread::{self, Builder};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use dstore_backup::SourceCluster;
use dstore_config::{Config, YIELDING, random, space};
use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_node::{RdbClientState, RdbRequest, RdbStep, SessionId};
use dstore_restore::NodeExport;
use dstore_storage::scratch::SPARE_BYTES;

use crate::backups::{own_node, parse_cluster_id};
use crate::exit::one_line;

/// The directory for temporary files, within the data directory.
const SCRATCH: &str = "rdb-export";
/// Maximum transfers, of which one runs and the others wait. Each has a thread.
const TRANSFERS_MAX: usize = 8;
/// The default of `dstore export --rate`.
const READ_BYTES_PER_SECOND: u64 = 64 << 20;
/// Interval at which the client and the free space are checked until the file is written.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
const PIECE_BYTES: u64 = 256 << 10;
/// A slow client is checked again after a tenth of the time that it has been slow, but at least after this.
const SLOW_CLIENT_PAUSE_MIN: Duration = Duration::from_millis(1);
/// A client that stays slow for so long is dropped, because others may wait for their turn. As Redis's `repl-timeout`.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// `redis-cli` reads an error into a buffer of 4 KiB.
const ERROR_BYTES_MAX: usize = 1024;
/// A key's DUMP may be this much larger than the largest value.
const KEY_OVERHEAD_BYTES: usize = 1 << 20;

/// See the [module](self).
pub struct RdbTransfers(Arc<Shared>);

/// What all transfers use. Each holds one reference to it.
struct Shared {
    data_dir: PathBuf,
    space: space::SpaceConfig,
    engine_memory_bytes: usize,
    key_bytes_max: usize,
    /// Held by the transfer that runs.
    turn: Mutex<()>,
}

impl RdbTransfers {
    /// Creates it for a node with these settings.
    pub fn new(config: &Config) -> RdbTransfers {
        let memory_bytes = config.node.memory_bytes_max;
        RdbTransfers(Arc::new(Shared {
            data_dir: config.data_dir.clone(),
            space: config.space,
            // Both come from the quarter of the memory that is for overhead. A key is in memory twice.
            engine_memory_bytes: (memory_bytes / 64).min(256 << 20),
            key_bytes_max: (memory_bytes / 16).max(config.node.value_bytes_max + KEY_OVERHEAD_BYTES),
            turn: Mutex::new(()),
        }))
    }

    /// Starts the thread of a transfer.
    ///
    /// # Errors
    ///
    /// Too many transfers wait, or no thread could be started. The text is for the client.
    pub fn start(&self, request: RdbRequest, mailbox: Mailbox<Mail>) -> Result<(), String> {
        if Arc::strong_count(&self.0) > TRANSFERS_MAX {
            return Err(format!(
                "{TRANSFERS_MAX} clients are waiting for an .rdb file from this node: try again later"
            ));
        }
        let transfer = Transfer { shared: self.0.clone(), request, mailbox };
        let thread = Builder::new().name("rdb".to_owned()).spawn(move || transfer.run());
        thread.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
    }
}

/// Removes the temporary files of a transfer from a data directory, which this process must have locked.
pub fn remove_scratch(data_dir: &Path) {
    let path = data_dir.join(SCRATCH);
    if let Some(error) = fs::remove_dir_all(&path).err().filter(|error| error.kind() != ErrorKind::NotFound) {
        tracing::warn!("cannot remove {}: {error}", path.display());
    }
}

/// The answer to one SYNC.
struct Transfer {
    shared: Arc<Shared>,
    request: RdbRequest,
    mailbox: Mailbox<Mail>,
}

impl Transfer {
    fn run(&self) {
        // The threads that this one starts inherit its priority. If that is refused, the work is done at the usual one.
        let _ = rustix::process::nice(YIELDING);
        let client = self.request.session.client();
        match self.write_and_send() {
            Ok(bytes) => tracing::info!("sent an .rdb file of {bytes} bytes to client {client}"),
            Err(error) => {
                let why = self.fail(&error);
                tracing::warn!("client {client} has got no complete .rdb file: {why}");
            }
        }
    }

    /// Returns the size of the file.
    fn write_and_send(&self) -> anyhow::Result<u64> {
        let _turn = self.wait_for_turn()?;
        let file = self.write_file();
        remove_scratch(&self.shared.data_dir);
        self.send_file(&file?)
    }

    fn wait_for_turn(&self) -> anyhow::Result<MutexGuard<'_, ()>> {
        loop {
            self.advance(RdbStep::Wait)?;
            match self.shared.turn.try_lock() {
                Ok(turn) => return Ok(turn),
                Err(TryLockError::Poisoned(poisoned)) => return Ok(poisoned.into_inner()),
                Err(TryLockError::WouldBlock) => thread::sleep(WATCH_INTERVAL),
            }
        }
    }

    /// Runs the export on another thread. Cancels it if the client leaves or the disk fills up.
    fn write_file(&self) -> anyhow::Result<File> {
        self.check_free_space()?;
        let (is_cancelled, (sender, result)) = (&Arc::new(AtomicBool::new(false)), channel());
        thread::scope(|scope| {
            // Sending fails only after a cancellation, when the result is not needed.
            let export = move || drop(sender.send(self.export(is_cancelled.clone())));
            let thread = Builder::new().name("export".to_owned()).spawn_scoped(scope, export)?;
            let written = loop {
                match result.recv_timeout(WATCH_INTERVAL) {
                    Ok(written) => break written,
                    Err(RecvTimeoutError::Disconnected) => {
                        break Err(anyhow!("the export has panicked: see the node's log"));
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                }
                if let Err(error) = self.advance(RdbStep::Wait).and_then(|_| self.check_free_space()) {
                    is_cancelled.store(true, Ordering::Relaxed);
                    break Err(error);
                }
            };
            // A panic is in `written` already. Without a join, the scope would pass it on.
            let _ = thread.join();
            written
        })
    }

    fn export(&self, is_cancelled: Arc<AtomicBool>) -> anyhow::Result<File> {
        let Shared { data_dir, engine_memory_bytes, key_bytes_max, .. } = &*self.shared;
        let scratch = &data_dir.join(SCRATCH);
        remove_scratch(data_dir);
        fs::create_dir(scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
        let mut cluster = SourceCluster::new(own_node(self.mailbox.clone()), &parse_cluster_id, READ_BYTES_PER_SECOND);
        cluster.is_cancelled = is_cancelled;
        let log = |line: &str| tracing::info!("an .rdb file for a client: {line}");
        let export = NodeExport {
            cluster,
            scratch,
            log,
            engine_memory_bytes: *engine_memory_bytes,
            key_bytes_max: *key_bytes_max,
        };
        if self.request.is_functions_only { export.write_functions() } else { export.write_all() }
    }

    /// Fails before the temporary files become the reason for a refused write.
    fn check_free_space(&self) -> anyhow::Result<()> {
        let (disk_bytes, free_bytes) =
            space::measure(&self.shared.data_dir).context("cannot measure the free space")?;
        ensure!(
            free_bytes >= self.shared.space.floor_of(disk_bytes).saturating_add(SPARE_BYTES),
            "this node's disk has too little free space for the temporary files: run `dstore export` on another machine"
        );
        Ok(())
    }

    /// Sends the file in its framing, and returns its size.
    fn send_file(&self, file: &File) -> anyhow::Result<u64> {
        let file_bytes = file.metadata()?.len();
        // Only after a mark does `redis-cli` truncate an older, longer file of the same name.
        let mark = if self.request.accepts_eof_mark { Some(eof_mark()?) } else { None };
        let header = mark.as_ref().map_or_else(|| format!("${file_bytes}\r\n"), |mark| format!("$EOF:{mark}\r\n"));
        self.send(header.into())?;
        for offset in (0..file_bytes).step_by(PIECE_BYTES as usize) {
            let mut piece = vec![0; PIECE_BYTES.min(file_bytes - offset) as usize];
            file.read_exact_at(&mut piece, offset).context("cannot read the temporary file")?;
            self.send(piece.into())?;
        }
        mark.into_iter().try_for_each(|mark| self.send(mark.into()))?;
        post(&self.mailbox, self.request.session, RdbStep::End);
        Ok(file_bytes)
    }

    /// Sends bytes, and waits until the client has room for more.
    fn send(&self, bytes: Bytes) -> anyhow::Result<()> {
        let (mut state, began) = (self.advance(RdbStep::Data(bytes))?, Instant::now());
        while state == RdbClientState::Slow {
            ensure!(began.elapsed() < SLOW_CLIENT_TIMEOUT, "the client has stopped reading");
            thread::sleep((began.elapsed() / 10).clamp(SLOW_CLIENT_PAUSE_MIN, WATCH_INTERVAL));
            state = self.advance(RdbStep::Wait)?;
        }
        Ok(())
    }

    /// Has the loop carry out a step. Fails if the client is gone.
    fn advance(&self, step: RdbStep) -> anyhow::Result<RdbClientState> {
        match post(&self.mailbox, self.request.session, step) {
            RdbClientState::Gone => bail!("its connection was closed"),
            state => Ok(state),
        }
    }

    /// Ends the transfer with an error, and returns the text of that.
    fn fail(&self, error: &anyhow::Error) -> String {
        let mut why = one_line(error);
        why.truncate(why.floor_char_boundary(ERROR_BYTES_MAX));
        post(&self.mailbox, self.request.session, RdbStep::Fail(why.clone()));
        why
    }
}

/// Passes a step to the loop, and waits for the client's state after it.
fn post(mailbox: &Mailbox<Mail>, session: SessionId, step: RdbStep) -> RdbClientState {
    let (sender, state) = channel();
    let done = Box::new(move |state| sender.send(state).unwrap_or(()));
    // A loop that has ended has closed all connections.
    let posted = mailbox.post(Mail::Rdb(session, Box::new(step), done)).ok();
    posted.and_then(|()| state.recv().ok()).unwrap_or(RdbClientState::Gone)
}

/// The 40 characters that end a file. They are random, so that no value can contain them.
fn eof_mark() -> anyhow::Result<String> {
    Ok(format!("{:040x}", random::nonzero_u128()?))
}
