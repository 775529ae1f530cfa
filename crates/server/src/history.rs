//! The files by which disks that went back in time are found: see [`History`].
//!
//! ```text
//! STARTS      for each of the latest starts: its incarnation, and the offset of the log when it began
//! WITNESSED   for each peer: its id, and the incarnation and log offset at which it was last seen
//! INODES      the inode numbers and birth times of this file and of WITNESSED; a copy of the directory has others
//! COPIED      only in a copy, until all peers or the operator have vouched for it; it has only the first line
//! ```
//!
//! All are text. The first line names the cluster and the node, each further line has decimal numbers, and the last is a checksum.
//! A file that is missing, damaged or of another node counts as empty. The node then knows less, but nothing wrong.

use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, Thread};
use std::time::UNIX_EPOCH;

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
const INODES: &str = "INODES";
/// The name of the file that marks a copied directory.
pub const COPIED: &str = "COPIED";

/// Reads the history of a directory, and durably adds this start to it.
///
/// # Errors
///
/// A file cannot be read or written.
pub fn begin_start(dir: &DataDir, identity: Identity, log: &dyn Log) -> Result<History, DataDirError> {
    mark_if_copied(dir.path(), identity)?;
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

/// Creates `COPIED` if the files of this node are no longer the ones that its last start saw.
///
/// An inode stays the same when its directory is renamed, given to another user, or mounted from another device. `INODES` is a new file
/// at each start, so an older version shows even if it is written over the present one. `WITNESSED` changes all the time, so a tool that
/// restores only changed files replaces it.
fn mark_if_copied(dir: &Path, identity: Identity) -> Result<(), DataDirError> {
    let at = |name: &str| {
        let path = dir.join(name);
        move |error| DataDirError::Io { path, error }
    };
    let witnessed = open_witnessed(dir).and_then(|file| inode_of(&file)).map_err(at(WITNESSED))?;
    let recorded = read::<2>(&dir.join(INODES), identity)?;
    let present = || File::open(dir.join(INODES)).and_then(|file| inode_of(&file)).map_err(at(INODES));
    if !recorded.is_empty()
        && !recorded.into_iter().zip([present()?, witnessed]).all(|(then, now)| is_same_inode(then, now))
    {
        write_beside(dir, COPIED, heading(identity)).map_err(at(COPIED))?;
    } else if is_mark_of_another_node(&dir.join(COPIED), identity) {
        std::fs::remove_file(dir.join(COPIED)).map_err(at(COPIED))?;
    }
    record_inodes(dir, identity, witnessed).map_err(at(INODES))
}

/// Whether the directory has got another node or cluster since it was marked. An operator's empty mark holds for any node.
fn is_mark_of_another_node(path: &Path, identity: Identity) -> bool {
    std::fs::read_to_string(path)
        .is_ok_and(|text| text.starts_with("cluster ") && !text.starts_with(&heading(identity)))
}

/// Durably replaces `INODES` by a file that names its own inode.
fn record_inodes(dir: &Path, identity: Identity, witnessed: [u64; 2]) -> io::Result<()> {
    let new = dir.join(format!("{INODES}.new"));
    let file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&new)?;
    file.write_all_at(encode(identity, [inode_of(&file)?, witnessed].into_iter()).as_bytes(), 0)?;
    file.sync_all()?;
    std::fs::rename(new, dir.join(INODES))?;
    File::open(dir)?.sync_all()
}

/// The number of a file's inode, and its birth time in nanoseconds; 0 on a filesystem that keeps none.
fn inode_of(file: &File) -> io::Result<[u64; 2]> {
    let metadata = file.metadata()?;
    let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok([metadata.ino(), birth.map_or(0, |since| since.as_nanos() as u64)])
}

/// Birth times decide if both are known: a copy may get the same number, and some filesystems number their inodes anew at each mount.
fn is_same_inode([number, birth]: [u64; 2], [other_number, other_birth]: [u64; 2]) -> bool {
    if birth == 0 || other_birth == 0 { number == other_number } else { birth == other_birth }
}

fn open_witnessed(dir: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(dir.join(WITNESSED))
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
        let file = open_witnessed(dir.path()).map_err(|error| DataDirError::Io { path: path.clone(), error })?;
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
    fn a_copy_is_marked_and_a_renamed_directory_is_not() {
        let scratch = tempfile::tempdir().unwrap();
        let [first, dir, copy] = ["first", "renamed", "copy"].map(|name| scratch.path().join(name));
        let is_marked = |dir: &Path, identity: Identity| {
            mark_if_copied(dir, identity).unwrap();
            // Birth times advance with the kernel's tick, which takes up to 10 ms.
            thread::sleep(std::time::Duration::from_millis(25));
            dir.join(COPIED).exists()
        };
        let copy_files = |from: &Path, to: &Path| {
            std::fs::create_dir_all(to).unwrap();
            for name in [INODES, WITNESSED] {
                std::fs::copy(from.join(name), to.join(name)).unwrap();
            }
        };
        std::fs::create_dir(&first).unwrap();
        assert!(!is_marked(&first, IDENTITY) && !is_marked(&first, IDENTITY));
        std::fs::rename(&first, &dir).unwrap();
        assert!(!is_marked(&dir, IDENTITY));

        copy_files(&dir, &copy);
        assert!(is_marked(&copy, IDENTITY) && is_marked(&copy, IDENTITY), "a restart does not clear the mark");
        assert!(!is_marked(&copy, Identity { cluster: ClusterId(6), ..IDENTITY }), "it was recovered");

        copy_files(&dir, &copy);
        assert!(!is_marked(&dir, IDENTITY));
        copy_files(&copy, &dir);
        assert!(is_marked(&dir, IDENTITY), "older files were written over the present ones");
        std::fs::remove_file(dir.join(COPIED)).unwrap();
        assert!(!is_marked(&dir, IDENTITY));
        std::fs::rename(copy.join(WITNESSED), dir.join(WITNESSED)).unwrap();
        assert!(is_marked(&dir, IDENTITY), "only the changed file was replaced");
    }

    #[test]
    fn inode_numbers_count_only_where_a_birth_time_is_unknown() {
        assert!(is_same_inode([1, 50], [2, 50]), "a mount has renumbered the inodes");
        assert!(is_same_inode([1, 0], [1, 50]) && is_same_inode([1, 50], [1, 0]));
        assert!(!is_same_inode([1, 50], [1, 60]), "a copy has got the same number");
        assert!(!is_same_inode([1, 0], [2, 0]) && !is_same_inode([1, 0], [2, 50]));
    }

    #[test]
    fn a_recovered_directory_forgets_the_history_of_its_old_cluster() {
        let text = encode(IDENTITY, [[1, 2]].into_iter());
        assert_eq!(decode::<2>(&text, Identity { cluster: ClusterId(6), ..IDENTITY }), Some(Vec::new()));
    }
}
