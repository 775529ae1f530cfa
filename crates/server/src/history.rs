//! The files by which disks that went back in time are found: see [`History`].
//!
//! ```text
//! STARTS      for each of the latest starts: its incarnation, and the offset of the log when it began
//! WITNESSED   for each peer: its id, and the incarnation and log offset at which it was last seen
//! ```
//!
//! Both are text. The first line names the cluster and the node, each further line has decimal numbers, and the last is a checksum.
//! A file that is missing, damaged or of another node counts as empty. The node then knows less, but nothing wrong.

use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, Thread};

use anyhow::Context;
use dstore_config::data_dir::{DataDir, DataDirError, write_beside};
use dstore_config::identity::node_text;
use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_node::{DiskPoint, History, Witnessed};
use dstore_rpc::Identity;
use dstore_storage::{Log, LogError};

const STARTS: &str = "STARTS";
const WITNESSED: &str = "WITNESSED";

/// Reads the history of a directory, and durably adds this start to it.
///
/// # Errors
///
/// A file cannot be read or written.
pub fn begin_start(dir: &DataDir, identity: Identity, log: &dyn Log) -> Result<History, DataDirError> {
    let point = |incarnation, log_offset| DiskPoint { incarnation, log_offset };
    let starts = read(&dir.path().join(STARTS), identity)?.into_iter();
    let witnessed = read(&dir.path().join(WITNESSED), identity)?.into_iter();
    let mut history = History {
        starts: starts.map(|[incarnation, offset]| point(incarnation, offset)).collect(),
        witnessed: witnessed.map(|[node, incarnation, offset]| (node, point(incarnation, offset))).collect(),
    };
    history.add_start(identity.incarnation, log);
    let text = encode(identity, history.starts.iter().map(|start| [start.incarnation, start.log_offset]));
    write_beside(dir.path(), STARTS, text)
        .map_err(|error| DataDirError::Io { path: dir.path().join(STARTS), error })?;
    Ok(history)
}

/// A table to write, and where to report a failure.
type Order = (Witnessed, Mailbox<Mail>);

/// Writes `WITNESSED` on a thread of its own.
///
/// The file is overwritten in place and never synced: a sync up to a hundred times a second would delay those of the log. It survives
/// the end of the process. After a power loss it is as old as the kernel's last writeback.
pub struct WitnessFile {
    /// The table that the thread has not written yet.
    unwritten: Arc<Mutex<Option<Order>>>,
    thread: Thread,
}

impl WitnessFile {
    /// Opens the file and starts the thread.
    ///
    /// # Errors
    ///
    /// One of the two fails.
    pub fn open(dir: &DataDir, identity: Identity) -> anyhow::Result<WitnessFile> {
        let path = dir.path().join(WITNESSED);
        let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path);
        let file = file.map_err(|error| DataDirError::Io { path: path.clone(), error })?;
        let unwritten = Arc::default();
        let shared = Arc::downgrade(&unwritten);
        let thread =
            thread::Builder::new().name("witness".to_owned()).spawn(move || keep(&file, &path, identity, &shared));
        let thread = thread.with_context(|| format!("cannot start the thread that writes {WITNESSED}"))?;
        Ok(WitnessFile { unwritten, thread: thread.thread().clone() })
    }

    /// Has a table written, in place of one that still waits. Does not block.
    pub fn store(&self, witnessed: Witnessed, mailbox: Mailbox<Mail>) {
        *self.unwritten.lock().unwrap_or_else(PoisonError::into_inner) = Some((witnessed, mailbox));
        self.thread.unpark();
    }
}

fn keep(file: &File, path: &Path, identity: Identity, unwritten: &Weak<Mutex<Option<Order>>>) {
    while let Some(order) = unwritten.upgrade().map(|it| it.lock().unwrap_or_else(PoisonError::into_inner).take()) {
        let Some((table, mailbox)) = order else {
            thread::park();
            continue;
        };
        let text = encode(identity, table.iter().map(|(node, seen)| [*node, seen.incarnation, seen.log_offset]));
        // No acknowledged write depends on this file, so a lack of space is no reason to stop. The next table is tried again.
        if let Err(error) = file.write_all_at(text.as_bytes(), 0)
            && !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        {
            let error = LogError::Io { action: "write", path: path.to_path_buf(), error: Arc::new(error) };
            // Mail is refused only by a loop that has ended.
            let _ = mailbox.post(Mail::Durable(Vec::new(), Err(error)));
        }
    }
}

fn heading(identity: Identity) -> String {
    format!("cluster {} node {}\n", identity.cluster, node_text(identity.node))
}

fn checksum_line(text: &str) -> String {
    let hash = dstore_backup::sha256(text.as_bytes());
    format!("checksum {:016x}\n", u64::from_be_bytes(std::array::from_fn(|at| hash[at])))
}

fn encode<const N: usize>(identity: Identity, rows: impl Iterator<Item = [u64; N]>) -> String {
    let mut text = heading(identity);
    text.reserve(256);
    for (at, number) in rows.flatten().enumerate() {
        // Writing to a string cannot fail.
        _ = write!(text, "{number}");
        text.push(if at % N == N - 1 { '\n' } else { ' ' });
    }
    let checksum = checksum_line(&text);
    text + &checksum
}

/// The rows of a file; none if it is damaged. The rest of a longer table may follow the checksum.
fn decode<const N: usize>(text: &str, identity: Identity) -> Option<Vec<[u64; N]>> {
    let (content, rest) = text.split_at(text.find("checksum ")?);
    if !rest.starts_with(&checksum_line(content)) {
        return None;
    }
    let row =
        |line: &str| line.split(' ').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok();
    content.strip_prefix(&heading(identity)).unwrap_or_default().lines().map(row).collect()
}

fn read<const N: usize>(path: &Path, identity: Identity) -> Result<Vec<[u64; N]>, DataDirError> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        bytes => bytes.map_err(|error| DataDirError::Io { path: path.to_path_buf(), error })?,
    };
    let rows = decode(&String::from_utf8_lossy(&bytes), identity);
    if rows.is_none() && !bytes.is_empty() {
        tracing::warn!("{} is damaged, and is begun anew", path.display());
    }
    Ok(rows.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use dstore_rpc::{ClusterId, Incarnation, NodeId};

    use super::*;

    const IDENTITY: Identity = Identity { cluster: ClusterId(5), node: NodeId(7), incarnation: Incarnation(1) };

    #[test]
    fn a_table_is_read_whole_or_not_at_all() {
        let rows = vec![[1, u64::MAX], [30, 4]];
        let text = encode(IDENTITY, rows.iter().copied());
        assert_eq!(decode(&text, IDENTITY), Some(rows.clone()));
        assert_eq!(decode(&format!("{text}6 7\nchecksum 0\n"), IDENTITY), Some(rows), "it replaced a longer one");
        assert!((0..text.len()).all(|length| decode::<2>(&text[..length], IDENTITY).is_none()));
        assert_eq!(decode::<2>(&text.replace("30 4", "30 5"), IDENTITY), None);
    }

    #[test]
    fn a_recovered_directory_forgets_the_history_of_its_old_cluster() {
        let text = encode(IDENTITY, [[1, 2]].into_iter());
        assert_eq!(decode::<2>(&text, Identity { cluster: ClusterId(6), ..IDENTITY }), Some(Vec::new()));
    }
}
