//! Connects to the source of an import. [`SourceServer`] describes the source, and a replication link writes everything that the source
//! sends to a queue on disk.
//!
//! ```text
//! us                                      source
//!  | PSYNC ? -1                              |      or PSYNC id offset, to go on where an earlier link ended
//!  | ------------------------------------->  |
//!  |   +FULLRESYNC id offset, $length, RDB   |      or +CONTINUE
//!  | <-------------------------------------  |
//!  |                    commands, for ever   |      each of their bytes counts for the offset
//!  | <-------------------------------------  |
//!  | REPLCONF ACK offset, every second       |      without it the source closes the link after `repl-timeout`
//!  | ------------------------------------->  |
//! ```
//!
//! The handshake announces as little as possible:
//!
//! - No listening port, so that Sentinel never tries to promote the import.
//! - No diskless replication (`capa eof`), because the RDB's length would be unknown.
//! - No version, because Valkey makes CLUSTER SETSLOT wait for every replica that has announced one.
//!
//! If that handshake fails, as when the source cannot write to its disk, a second one announces `capa eof` and a version.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dstore_resp::encode_request;
use dstore_resp_client::{Client, Connection, Dial, Endpoint, Login, Stream, is_permanent_error_reply};

use crate::spool::{SpoolReader, SpoolWriter, create_spool};

/// Maximum time for connecting and for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the import reports its replication offset to the source with `REPLCONF ACK`.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter interval between `REPLCONF ACK` messages when the import has applied more of the replication stream. The source may be
/// waiting for that acknowledgement.
const PROGRESS_ACK_INTERVAL: Duration = Duration::from_millis(100);
/// The read timeout of the replication connection. It wakes the receiving thread, so that the thread can send `REPLCONF ACK` even when the
/// source is idle.
const READ_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the import keeps trying to reconnect after it loses the replication connection to the source.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(300);
const READ_CHUNK_BYTES: usize = 256 << 10;
/// The maximum size of a reply from the source, chosen to fit a SCAN page of the longest keys. Values are read in pieces, so this does not
/// limit their size.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// Length of the delimiter after an RDB of unknown length.
pub(crate) const RDB_EOF_MARK_BYTES: usize = 40;

/// The REPLCONF options that the import sends before PSYNC. If the initial handshake fails with these, the import tries
/// `REPLCONF_DISKLESS`.
const REPLCONF_DEFAULT: &[[&str; 2]] = &[["capa", "psync2"]];
/// The REPLCONF options for diskless replication. They announce the newest Valkey version whose RDB format the import can read. Without a
/// version, Valkey cannot include the expiry times of hash fields in a diskless RDB.
const REPLCONF_DISKLESS: &[[&str; 2]] = &[["capa", "psync2"], ["capa", "eof"], ["version", "9.2.0"]];

/// A Redis or Valkey server.
#[derive(Clone)]
pub struct SourceServer {
    /// The server's address, as `host:port`.
    pub address: String,
    /// The credentials for the server.
    pub login: Login,
    /// Whether connections must use TLS.
    pub has_tls: bool,
    /// The function that opens a connection to the server, with or without TLS.
    pub dial: Dial,
}

impl SourceServer {
    /// Parses `redis://[user@]host[:port]`, or the same with `rediss://` for TLS. To actually use TLS, the caller must replace `dial`,
    /// whose default opens unencrypted connections.
    ///
    /// # Errors
    ///
    /// The URL is malformed, or has a password or a database. The message names the accepted form.
    pub fn parse(url: &str) -> anyhow::Result<SourceServer> {
        const URL_SYNTAX_ERROR: &str = "a source is written redis://host:port";
        let Endpoint { address, login, has_tls, database } = url.parse().context(URL_SYNTAX_ERROR)?;
        let has_tls = has_tls.context(URL_SYNTAX_ERROR)?;
        if login.password.is_some() {
            bail!(
                "nothing was imported: other users of this machine can read a password on the command line: use --source-password-file"
            );
        }
        if database.is_some() {
            bail!("{URL_SYNTAX_ERROR}: select a database with --db");
        }
        Ok(SourceServer { address, login, has_tls, dial: Arc::new(Client::connect) })
    }

    /// Opens a connection for commands.
    ///
    /// # Errors
    ///
    /// The server is unreachable, or refuses the password.
    pub fn connect(&self) -> anyhow::Result<Client> {
        let context = || format!("the source {}", self.address);
        let mut client = (self.dial)(&self.address, REPLY_TIMEOUT).with_context(context)?;
        client.set_reply_bytes_max(REPLY_BYTES_MAX);
        client.log_in(&self.login).with_context(context)?;
        Ok(client)
    }

    /// A connection that retries a failing command for the time `patience`, and at least once.
    pub(crate) fn connection(&self, patience: Duration) -> Connection {
        let server = self.clone();
        Connection::to_source(move || server.connect(), patience)
    }
}

/// A position in a source's replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicationPosition {
    /// The replication id (`master_replid`), which this crate calls a *history*.
    pub(crate) history: String,
    /// The replication offset, in bytes.
    pub(crate) offset: u64,
}

/// What a source sends after a PSYNC.
pub(crate) enum PsyncReply {
    /// A full resynchronization: an RDB, then the commands from `position` on.
    Snapshot { end: RdbTransferEnd, position: ReplicationPosition },
    /// A partial resynchronization: the source sends no RDB, only the commands from the requested position on. After a failover, `history`
    /// is the new replication id.
    Commands { history: Option<String> },
}

/// How to recognize the end of the RDB in a replication stream.
#[derive(Clone, PartialEq)]
pub(crate) enum RdbTransferEnd {
    /// The RDB ends after this many more bytes.
    After(u64),
    /// The RDB ends with a delimiter, as in diskless replication. The source sends nothing after it until it gets an acknowledgement.
    Delimiter { delimiter: Vec<u8>, last_bytes: Vec<u8> },
}

impl RdbTransferEnd {
    const REACHED: RdbTransferEnd = RdbTransferEnd::After(0);

    /// Tracks the progress towards the end of the RDB as `bytes` arrive. Returns how many of these bytes come after the RDB, and so belong
    /// to the command stream.
    fn count_bytes_after_rdb(&mut self, bytes: &[u8]) -> u64 {
        match self {
            RdbTransferEnd::After(left) => {
                let of_snapshot = (*left).min(bytes.len() as u64);
                *left -= of_snapshot;
                bytes.len() as u64 - of_snapshot
            }
            RdbTransferEnd::Delimiter { delimiter, last_bytes } => {
                last_bytes.extend_from_slice(&bytes[bytes.len().saturating_sub(RDB_EOF_MARK_BYTES)..]);
                last_bytes.drain(..last_bytes.len().saturating_sub(RDB_EOF_MARK_BYTES));
                if last_bytes == delimiter {
                    *self = RdbTransferEnd::REACHED;
                }
                0
            }
        }
    }
}

/// A connection to a source server as its replica, together with the thread that receives the replication stream.
pub(crate) struct ReplicationLink {
    /// The replication stream: the RDB without its length header, then commands.
    pub(crate) stream: SpoolReader,
    shared: Arc<SharedLinkState>,
    thread: Option<JoinHandle<()>>,
}

struct SharedLinkState {
    /// The replication offset up to which all changes are applied to the cluster.
    applied: AtomicU64,
    history: Mutex<String>,
    is_over: AtomicBool,
}

impl ReplicationLink {
    /// Connects to `server` as a replica, and resumes at `from` if the server's replication backlog still includes that position. The
    /// received data is buffered in temporary files in `directory`.
    ///
    /// # Errors
    ///
    /// The server is unreachable, or does not allow replicas; or the directory cannot be written to.
    pub(crate) fn open(
        server: &SourceServer,
        from: Option<&ReplicationPosition>,
        directory: &Path,
    ) -> anyhow::Result<(ReplicationLink, PsyncReply)> {
        let queue = create_spool(directory);
        let (writer, stream) = queue?;
        let (connection, begin) = psync_handshake(server, from, REPLCONF_DEFAULT)
            .or_else(|_| psync_handshake(server, from, REPLCONF_DISKLESS))?;
        let (position, snapshot_end) = match (&begin, from) {
            (PsyncReply::Snapshot { end, position }, _) => (position.clone(), end.clone()),
            (PsyncReply::Commands { history }, Some(from)) => {
                let history = history.as_ref().unwrap_or(&from.history).clone();
                (ReplicationPosition { history, offset: from.offset }, RdbTransferEnd::REACHED)
            }
            (PsyncReply::Commands { .. }, None) => bail!("the source continues a replication that was not begun"),
        };
        let shared = Arc::new(SharedLinkState {
            applied: position.offset.into(),
            history: position.history.clone().into(),
            is_over: false.into(),
        });
        let receiver = ReplicationReceiver {
            server: server.clone(),
            connection,
            snapshot_end,
            acknowledged: position.offset,
            received: position,
            acknowledged_at: Instant::now(),
            shared: shared.clone(),
        };
        let thread = std::thread::Builder::new().name("source".to_owned()).spawn(move || receiver.run(writer))?;
        Ok((ReplicationLink { stream, shared, thread: Some(thread) }, begin))
    }

    /// Tells the source that the cluster has everything up to this offset.
    pub(crate) fn acknowledge_offset(&self, offset: u64) {
        self.shared.applied.store(offset, Ordering::Relaxed);
    }

    /// The source's current replication id.
    pub(crate) fn replication_id(&self) -> String {
        self.shared.history.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for ReplicationLink {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// The state of the thread that receives a source's replication stream. The thread buffers the stream on disk, acknowledges offsets, and
/// reconnects if the connection is lost.
struct ReplicationReceiver {
    server: SourceServer,
    connection: BufReader<Box<dyn Stream>>,
    snapshot_end: RdbTransferEnd,
    received: ReplicationPosition,
    acknowledged: u64,
    acknowledged_at: Instant,
    shared: Arc<SharedLinkState>,
}

impl ReplicationReceiver {
    fn run(mut self, mut writer: SpoolWriter) {
        let why = loop {
            let Err(lost) = self.receive(&mut writer) else { break "stopped".to_owned() };
            if self.snapshot_end != RdbTransferEnd::REACHED || lost.is::<SpoolWriteError>() {
                break format!("{lost:#}");
            }
            if let Err(error) = self.reconnect() {
                break format!("{error:#}, after the link was lost ({lost:#})");
            }
        };
        writer.close_with_error(why);
    }

    /// Copies the replication stream to the disk queue and sends acknowledgements, until the `ReplicationLink` value is dropped. Fails if
    /// the connection is lost or the queue cannot be written.
    fn receive(&mut self, writer: &mut SpoolWriter) -> anyhow::Result<()> {
        let mut chunk = vec![0; READ_CHUNK_BYTES];
        self.connection.get_ref().set_read_timeout(READ_TIMEOUT)?;
        while !self.shared.is_over.load(Ordering::Relaxed) {
            let applied = self.shared.applied.load(Ordering::Relaxed);
            let interval = if applied > self.acknowledged { PROGRESS_ACK_INTERVAL } else { ACK_INTERVAL };
            if self.acknowledged_at.elapsed() >= interval && matches!(self.snapshot_end, RdbTransferEnd::After(_)) {
                (self.acknowledged, self.acknowledged_at) = (applied, Instant::now());
                let mut ack = Vec::new();
                encode_request(&["REPLCONF", "ACK", &applied.to_string()], &mut ack);
                self.connection.get_mut().write_all(&ack).context("the source has left")?;
            }
            match self.connection.read(&mut chunk) {
                Ok(0) => bail!("the source has closed the link"),
                Ok(count) => {
                    writer.write(&chunk[..count]).map_err(SpoolWriteError)?;
                    self.received.offset += self.snapshot_end.count_bytes_after_rdb(&chunk[..count]);
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) => return Err(error).context("the link to the source was lost"),
            }
        }
        Ok(())
    }

    fn reconnect(&mut self) -> anyhow::Result<()> {
        let until = Instant::now() + RECONNECT_TIMEOUT;
        loop {
            match psync_handshake(&self.server, Some(&self.received), REPLCONF_DEFAULT) {
                Ok((connection, PsyncReply::Commands { history })) => {
                    self.connection = connection;
                    if let Some(history) = history {
                        self.received.history.clone_from(&history);
                        *self.shared.history.lock().unwrap_or_else(PoisonError::into_inner) = history;
                    }
                    return Ok(());
                }
                Ok((_, PsyncReply::Snapshot { .. })) => {
                    bail!(
                        "the source no longer has what it sent meanwhile: start again, with a larger repl-backlog-size there"
                    )
                }
                Err(error) if Instant::now() >= until || self.shared.is_over.load(Ordering::Relaxed) => {
                    return Err(error);
                }
                Err(_) => std::thread::sleep(ACK_INTERVAL),
            }
        }
    }
}

/// The source will never accept the import as a replica.
#[derive(Debug, thiserror::Error)]
#[error("the source {address} does not allow replicas: {answer}")]
pub(crate) struct PsyncRefused {
    address: String,
    answer: String,
}

/// The disk queue for the replication stream cannot be written.
#[derive(Debug)]
struct SpoolWriteError(std::io::Error);

impl std::error::Error for SpoolWriteError {}

impl std::fmt::Display for SpoolWriteError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "what the source sends cannot be kept on disk until the cluster has it: {}", self.0)
    }
}

/// Connects to `server` as a replica, using REPLCONF and PSYNC. The next byte on the returned connection starts the RDB or, after a partial
/// resynchronization, the command stream.
fn psync_handshake(
    server: &SourceServer,
    from: Option<&ReplicationPosition>,
    options: &[[&str; 2]],
) -> anyhow::Result<(BufReader<Box<dyn Stream>>, PsyncReply)> {
    let context = || format!("the source {}", server.address);
    let stream = server.connect()?.into_stream()?;
    let mut connection = BufReader::with_capacity(READ_CHUNK_BYTES, stream);
    // Error replies are ignored: a source rejects the options that it does not know.
    for [name, value] in options {
        call_handshake_command(&mut connection, &["REPLCONF", name, value]).with_context(context)?;
    }
    let answer = match from {
        // PSYNC takes the offset of the first byte not yet received.
        Some(from) => {
            call_handshake_command(&mut connection, &["PSYNC", &from.history, &(from.offset + 1).to_string()])
        }
        None => call_handshake_command(&mut connection, &["PSYNC", "?", "-1"]),
    };
    let answer = answer.with_context(context)?;
    let words: Vec<&str> = answer.split_ascii_whitespace().collect();
    let position = match words[..] {
        ["+CONTINUE", ref rest @ ..] => {
            let history = rest.first().map(|history| (*history).to_owned());
            return Ok((connection, PsyncReply::Commands { history }));
        }
        ["+FULLRESYNC", history, offset] => {
            ReplicationPosition { history: history.to_owned(), offset: offset.parse::<i64>()?.try_into()? }
        }
        _ if answer.strip_prefix('-').is_some_and(|error| is_permanent_error_reply(error.as_bytes())) => {
            bail!(PsyncRefused { address: server.address.clone(), answer })
        }
        _ => bail!("the source {} takes no replica now: {answer}", server.address),
    };
    let announced = read_nonempty_line(&mut connection).with_context(context)?;
    let end = match announced.strip_prefix("$EOF:").filter(|delimiter| delimiter.len() == RDB_EOF_MARK_BYTES) {
        Some(delimiter) => Some(RdbTransferEnd::Delimiter { delimiter: delimiter.into(), last_bytes: Vec::new() }),
        None => announced.strip_prefix('$').and_then(|bytes| bytes.parse().ok()).map(RdbTransferEnd::After),
    };
    let end = end.with_context(|| format!("the source announced `{announced}` instead of an RDB"))?;
    Ok((connection, PsyncReply::Snapshot { end, position }))
}

fn call_handshake_command(connection: &mut BufReader<Box<dyn Stream>>, args: &[&str]) -> anyhow::Result<String> {
    let mut request = Vec::new();
    encode_request(args, &mut request);
    connection.get_mut().write_all(&request)?;
    read_nonempty_line(connection)
}

/// The next line that is not empty. A source sends newlines while it works on its answer.
fn read_nonempty_line(connection: &mut BufReader<Box<dyn Stream>>) -> anyhow::Result<String> {
    loop {
        let mut line = Vec::new();
        if connection.by_ref().take(1024).read_until(b'\n', &mut line)? == 0 {
            bail!("the source has closed the link");
        }
        let line = line.trim_ascii();
        if !line.is_empty() {
            return Ok(String::from_utf8_lossy(line).into_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_read_from_urls() {
        let read = |url| SourceServer::parse(url).map(|server| (server.login.user, server.address));
        assert_eq!(read("redis://cache").unwrap(), (None, "cache:6379".to_owned()));
        assert_eq!(read("valkey://me@10.0.0.1:7000/").unwrap(), (Some("me".to_owned()), "10.0.0.1:7000".to_owned()));
        assert_eq!(read("redis://[::1]:7000").unwrap().1, "[::1]:7000");
        assert_eq!(read("redis://[::1]").unwrap().1, "[::1]:6379");
        assert!(read("redis://me:secret@cache").unwrap_err().to_string().contains("file"));
        for wrong in ["cache:6379", "redis://", "redis://cache/3"] {
            assert!(read(wrong).unwrap_err().to_string().contains("redis://host:port"), "{wrong}");
        }
    }
}
