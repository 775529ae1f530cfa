//! The data directory: its identity and format, and the lock that lets only one process use it at a time.
//!
//! ```text
//! DIR/IDENTITY      which node of which cluster this is, and the feature level that it needs; see crate::identity
//! DIR/KEY           the node's private key, in hexadecimal digits
//! DIR/INCARNATION   the number of the last process that used the directory, in decimal; see next_incarnation
//! DIR/STARTS        the latest starts; see the server's history.rs
//! DIR/WITNESSED     how far the logs of its peers were seen
//! DIR/INODES        which files the last start saw, to notice a copy of the directory
//! DIR/COPIED        only in a copy, until the other nodes or the operator have vouched for it
//! DIR/OUTDATED      only if the directory went back in time or was declared lost, until its node has joined again
//! DIR/outdated-ID/  the data directory of that former node, after it has joined again
//! DIR/SECRET        the cluster's secret, if the node was invited and no other file was named for it
//! DIR/PASSWORD      the digest of the password for clients that the node saw last; see the server's password_file.rs
//! DIR/ZONE          in a pod: its zone at the last start
//! DIR/LOCK          locked while a process uses the directory
//! DIR/log/          segment files of the log
//! DIR/data/         RocksDB
//! DIR/rdb-export/   temporary files for `redis-cli --rdb`; removed at each start
//! ```
//!
//! The small files are written to a temporary name, synced and renamed, so each is always complete.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dstore_node::{LEVEL_MAX, next_incarnation};
use dstore_rpc::{Incarnation, KeyPair, NodeId};
use hex::FromHex;

use crate::identity::{Identity, IdentityError, Membership};
use crate::{clock, random};

const IDENTITY: &str = "IDENTITY";
const INCARNATION: &str = "INCARNATION";
/// The name of the file with the node's private key.
pub const KEY: &str = "KEY";
const LOCK: &str = "LOCK";
/// See the [module](self).
pub(crate) const SECRET: &str = "SECRET";
/// The name of the file with the node's zone.
pub const ZONE: &str = "ZONE";

/// Files that an interrupted first start may leave, and that file systems create in their root.
const NO_TRACES: &[&str] = &[LOCK, INCARNATION, "INCARNATION.new", "IDENTITY.new", KEY, "KEY.new", "lost+found"];

/// An open and locked data directory.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// None until the first start has set it.
    identity: Option<Identity>,
    /// Higher than that of every earlier process that used the directory; durable before it is used.
    incarnation: Incarnation,
    /// The node's key pair, created at the first start.
    key: KeyPair,
    /// The previous mode of the directory, if it gave access to other users.
    was_open: Option<u32>,
    /// Held until the process ends; the kernel then releases it.
    _lock: File,
}

/// A process that was killed ends within this time.
const ENDS_WITHIN: Duration = Duration::from_secs(2);

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory, or a file in it, cannot be created or read.
    #[error("data directory {path}: {error}", path = path.display())]
    Io {
        /// The affected path.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// Other users have access to it, and this process cannot change that.
    #[error(
        "other users can read data directory {path} (mode {mode:04o}), which belongs to somebody else: chmod 700 {path}, or \
         give a directory within it",
        path = path.display()
    )]
    Open {
        /// The directory.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// Another process uses it.
    #[error("data directory {path} is in use by another process", path = path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// It contains files of another program.
    #[error("{path} is not empty and not a dstore data directory: it has no {IDENTITY} file", path = path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
    },
    /// Its identity file is damaged.
    #[error("{path} is damaged: {why}", path = path.display())]
    Damaged {
        /// The identity file.
        path: PathBuf,
        /// The error.
        why: String,
    },
    /// It has an older or newer format than this version supports.
    #[error("data directory {path} has format {found}; this binary reads only format 2 and format 3", path = path.display())]
    UnknownFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: i64,
    },
    /// A newer version has finalized an upgrade on it.
    #[error(
        "data directory {path} needs feature level {found}, and this binary knows no more than level {LEVEL_MAX}: run the version that the \
         cluster was upgraded to",
        path = path.display()
    )]
    UnknownLevel {
        /// The directory.
        path: PathBuf,
        /// Its level.
        found: i64,
    },
}

impl DataDirError {
    /// Whether the disk is the cause, not a wrong directory name.
    pub fn is_of_disk(&self) -> bool {
        use io::ErrorKind::{
            AlreadyExists, InvalidFilename, NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem,
        };
        match self {
            DataDirError::Io { error, .. } => !matches!(
                error.kind(),
                AlreadyExists | InvalidFilename | NotADirectory | NotFound | PermissionDenied | ReadOnlyFilesystem
            ),
            // The damaged file is a text file, which a user may have edited.
            DataDirError::Damaged { .. }
            | DataDirError::Open { .. }
            | DataDirError::Locked { .. }
            | DataDirError::Foreign { .. }
            | DataDirError::UnknownLevel { .. }
            | DataDirError::UnknownFormat { .. } => false,
        }
    }
}

impl DataDir {
    /// Opens the directory at `path`, creates it if it does not exist, and counts this use.
    ///
    /// # Errors
    ///
    /// See [`DataDirError`]. A refused directory is left unchanged.
    pub fn open(path: &Path) -> Result<DataDir, DataDirError> {
        let at = |path: &Path| {
            let path = path.to_path_buf();
            move |error| DataDirError::Io { path, error }
        };
        let existed = path.exists();
        fs::create_dir_all(path).map_err(at(path))?;
        if !existed {
            sync_parent(path).map_err(at(path))?;
        }
        let names = fs::read_dir(path).map_err(at(path))?.filter_map(|entry| Some(entry.ok()?.file_name()));
        let names: Vec<_> = names.collect();
        let known = names.iter().any(|name| name == IDENTITY);
        if !known && names.iter().any(|name| NO_TRACES.iter().all(|trace| name != trace)) {
            return Err(DataDirError::Foreign { path: path.to_path_buf() });
        }
        let lock = Self::lock_soon(path)?;
        // Another process may have initialized the directory before we locked it. Only now its content is stable.
        let identity = read_identity(path)?.map(|(identity, _)| identity);
        let was_open = close_to_others(path)?;
        let previous = read_incarnation(path, identity.is_some())?;
        let incarnation = next_incarnation(previous, clock::now().wall_us, clock::random_u64());
        write_beside(path, INCARNATION, format!("{}\n", incarnation.0)).map_err(at(&path.join(INCARNATION)))?;
        let key = read_key(path)?;
        let dir = DataDir { path: path.to_path_buf(), identity, incarnation, key, was_open, _lock: lock };
        if dir.identity.is_some() {
            dir.make_rooms()?;
        }
        Ok(dir)
    }

    /// Durably sets the identity of the directory. Its [fence](DataDir::fence) stays, unless it begins anew.
    ///
    /// # Errors
    ///
    /// The write failed; the stored identity is then unknown.
    pub fn set_identity(&mut self, identity: Identity) -> Result<(), DataDirError> {
        let is_empty = matches!(identity.membership, Membership::New | Membership::Restoring);
        write_identity(&self.path, &identity, if is_empty { 0 } else { read_level(&self.path)? })?;
        self.identity = Some(identity);
        self.make_rooms()
    }

    /// Durably makes programs below a feature level refuse the directory at `path`, which this process has open. Returns the level that
    /// the directory needs now.
    ///
    /// # Errors
    ///
    /// The identity cannot be read or written.
    pub fn fence(path: &Path, level: u32) -> Result<u32, DataDirError> {
        let (identity, before) =
            read_identity(path)?.ok_or_else(|| DataDirError::Foreign { path: path.to_path_buf() })?;
        if level > before {
            write_identity(path, &identity, level)?;
        }
        Ok(level.max(before))
    }

    /// Reads the identity of the directory at `path` and its [fence](DataDir::fence), without the lock. None if it has no identity.
    ///
    /// # Errors
    ///
    /// The identity cannot be read.
    pub fn peek(path: &Path) -> Result<Option<(Identity, u32)>, DataDirError> {
        read_identity(path)
    }

    /// The node's id, which is drawn if there is none.
    pub fn node_or_new(&mut self) -> anyhow::Result<NodeId> {
        self.identity().map(|identity| identity.node).map_or_else(|| self.draw_node(), Ok)
    }

    /// Durably makes this the directory of a new node without a cluster.
    pub fn draw_node(&mut self) -> anyhow::Result<NodeId> {
        let node = NodeId(random::nonzero_u64()?);
        self.set_identity(Identity { node, membership: Membership::New })?;
        Ok(node)
    }

    /// Durably deletes the log and the data, before they are opened. The identity stays until it is set again.
    ///
    /// # Errors
    ///
    /// A file cannot be deleted.
    pub fn delete_data(&mut self) -> Result<(), DataDirError> {
        for room in [self.log_dir(), self.engine_dir()] {
            fs::remove_dir_all(&room).map_err(|error| DataDirError::Io { path: room, error })?;
        }
        self.make_rooms()
    }

    /// Durably moves the log and the data into the directory `name`, before they are opened. It gets a copy of the identity, so
    /// that `dstore debug` takes it for a data directory. Returns its path.
    ///
    /// # Errors
    ///
    /// They cannot be moved.
    pub fn set_data_aside(&mut self, name: &str) -> Result<PathBuf, DataDirError> {
        let aside = self.path.join(name);
        let io = |error| DataDirError::Io { path: aside.clone(), error };
        fs::create_dir_all(&aside).map_err(io)?;
        for file in [IDENTITY, INCARNATION] {
            fs::read_to_string(self.path.join(file)).and_then(|text| write_beside(&aside, file, text)).map_err(io)?;
        }
        for room in ["log", "data"] {
            // An interrupted start may have moved it already. This one is then new and empty.
            if !aside.join(room).exists() {
                fs::rename(self.path.join(room), aside.join(room)).map_err(io)?;
            }
        }
        sync_dir(&aside).map_err(io)?;
        self.make_rooms().map(|()| aside)
    }

    fn make_rooms(&self) -> Result<(), DataDirError> {
        for room in [self.log_dir(), self.engine_dir()] {
            fs::create_dir_all(&room).map_err(|error| DataDirError::Io { path: room, error })?;
        }
        sync_dir(&self.path).map_err(|error| DataDirError::Io { path: self.path.clone(), error })
    }

    /// Whether a process is using the directory at `path`.
    pub fn is_in_use(path: &Path) -> bool {
        path.join(LOCK).exists() && matches!(Self::lock(path), Err(DataDirError::Locked { .. }))
    }

    fn lock(path: &Path) -> Result<File, DataDirError> {
        try_lock(path, open_lock(path)?)
    }

    /// As [`DataDir::lock`], but waits a little: a process that was killed has the lock until it has freed its memory.
    fn lock_soon(path: &Path) -> Result<File, DataDirError> {
        let locked = match Self::lock(path) {
            Err(locked @ DataDirError::Locked { .. }) => locked,
            result => return result,
        };
        let (file, (sender, receiver)) = (open_lock(path)?, mpsc::channel());
        // If it waits in vain, this process ends, and the thread with it.
        thread::spawn(move || file.lock().map(|()| sender.send(file)));
        receiver.recv_timeout(ENDS_WITHIN).map_err(|_| locked)
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Its identity; none before the first start has set it.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The number of this use.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The node's key pair. Other nodes know its id by this key.
    pub fn key(&self) -> &KeyPair {
        &self.key
    }

    /// The previous mode of the directory, if it gave access to other users.
    pub fn was_open(&self) -> Option<u32> {
        self.was_open
    }

    /// The directory with the log files.
    pub fn log_dir(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The directory with the engine's files.
    pub fn engine_dir(&self) -> PathBuf {
        self.path.join("data")
    }
}

/// A data directory opened for inspection. It is not changed, and no node can start on it in the meantime.
#[derive(Debug)]
pub struct Look {
    path: PathBuf,
    /// None if the directory was never locked.
    _lock: Option<File>,
}

impl DataDir {
    /// Opens the directory at `path` for inspection.
    ///
    /// # Errors
    ///
    /// It does not exist, or a process is using it.
    pub fn look(path: &Path) -> Result<Look, DataDirError> {
        let io = |path: PathBuf| move |error| DataDirError::Io { path, error };
        fs::read_dir(path).map_err(io(path.to_path_buf()))?;
        let lock_path = path.join(LOCK);
        let lock = match File::open(&lock_path) {
            Ok(file) => Some(try_lock(path, file)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io(lock_path)(error)),
        };
        Ok(Look { path: path.to_path_buf(), _lock: lock })
    }
}

impl Look {
    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Its identity, if it has one.
    ///
    /// # Errors
    ///
    /// It is damaged or has another format.
    pub fn identity(&self) -> Result<Option<Identity>, DataDirError> {
        Ok(read_identity(&self.path)?.map(|(identity, _)| identity))
    }

    /// The feature level that its identity demands of a program; 0 for none.
    ///
    /// # Errors
    ///
    /// As for [`Look::identity`].
    pub fn level(&self) -> Result<u32, DataDirError> {
        read_level(&self.path)
    }

    /// The number of its last use.
    ///
    /// # Errors
    ///
    /// It is damaged.
    pub fn incarnation(&self) -> Result<Incarnation, DataDirError> {
        read_incarnation(&self.path, true)
    }

    /// The directory with the log files.
    pub fn log_dir(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The directory with the engine's files.
    pub fn engine_dir(&self) -> PathBuf {
        self.path.join("data")
    }
}

/// Restricts a directory to its owner. Returns the previous mode if it gave access to others.
fn close_to_others(path: &Path) -> Result<Option<u32>, DataDirError> {
    let io = |error| DataDirError::Io { path: path.to_path_buf(), error };
    let mut permissions = fs::metadata(path).map_err(io)?.permissions();
    let mode = permissions.mode() & 0o7777;
    if mode & 0o077 == 0 {
        return Ok(None);
    }
    permissions.set_mode(mode & !0o077);
    match fs::set_permissions(path, permissions) {
        Ok(()) => Ok(Some(mode)),
        // Kubernetes and OpenShift give a volume to a group, by the setgid bit, and the pod may get any user id.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && mode & 0o2007 == 0o2000 => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(DataDirError::Open { path: path.to_path_buf(), mode })
        }
        Err(error) => Err(io(error)),
    }
}

fn open_lock(path: &Path) -> Result<File, DataDirError> {
    let path = path.join(LOCK);
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    file.map_err(|error| DataDirError::Io { path, error })
}

fn try_lock(path: &Path, file: File) -> Result<File, DataDirError> {
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DataDirError::Locked { path: path.to_path_buf() }),
        Err(TryLockError::Error(error)) => Err(DataDirError::Io { path: path.join(LOCK), error }),
    }
}

fn read_if_there(path: &Path) -> Result<Option<String>, DataDirError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DataDirError::Io { path: path.to_path_buf(), error }),
    }
}

fn write_identity(dir: &Path, identity: &Identity, level: u32) -> Result<(), DataDirError> {
    write_beside(dir, IDENTITY, identity.encode(level))
        .map_err(|error| DataDirError::Io { path: dir.join(IDENTITY), error })
}

fn read_level(dir: &Path) -> Result<u32, DataDirError> {
    Ok(read_identity(dir)?.map_or(0, |(_, level)| level))
}

/// The identity, and the feature level that the directory needs.
fn read_identity(dir: &Path) -> Result<Option<(Identity, u32)>, DataDirError> {
    let path = dir.join(IDENTITY);
    let Some(text) = read_if_there(&path)? else { return Ok(None) };
    match Identity::decode(&text) {
        Ok(identity) => Ok(Some(identity)),
        Err(IdentityError::Format(found)) => Err(DataDirError::UnknownFormat { path: dir.to_path_buf(), found }),
        Err(IdentityError::Level(found)) => Err(DataDirError::UnknownLevel { path: dir.to_path_buf(), found }),
        Err(IdentityError::Damaged(why)) => Err(DataDirError::Damaged { path, why }),
    }
}

/// The number of the directory's last use. This is written before the identity, so only a new directory may lack
/// it: a node that restarted its count would be mistaken for an earlier start of itself.
fn read_incarnation(dir: &Path, has_identity: bool) -> Result<Incarnation, DataDirError> {
    let path = dir.join(INCARNATION);
    match read_if_there(&path)? {
        // Without the end of its line, the number may have lost digits.
        Some(text) => match text.trim().parse().ok().filter(|count| *count < u64::MAX && text.ends_with('\n')) {
            Some(count) => Ok(Incarnation(count)),
            None => Err(DataDirError::Damaged { path, why: "it is no number of starts".to_owned() }),
        },
        None if has_identity => Err(DataDirError::Damaged { path, why: "it is missing".to_owned() }),
        None => Ok(Incarnation(0)),
    }
}

/// The node's key, which is created if there is none.
fn read_key(dir: &Path) -> Result<KeyPair, DataDirError> {
    let path = dir.join(KEY);
    if let Some(text) = read_if_there(&path)? {
        let key = FromHex::from_hex(text.trim_ascii_end()).ok().map(KeyPair::new);
        return key.ok_or_else(|| DataDirError::Damaged { path, why: "it is no key".to_owned() });
    }
    let io = |error| DataDirError::Io { path, error };
    let key = match random::bytes() {
        Ok(private) => KeyPair::new(private),
        Err(error) => return Err(io(io::Error::other(error))),
    };
    write_beside(dir, KEY, hex::encode(key.private()) + "\n").map_err(io)?;
    Ok(key)
}

/// Replaces a file of the directory durably and atomically. Only its owner can read it.
pub fn write_beside(dir: &Path, name: &str, content: impl AsRef<[u8]>) -> io::Result<()> {
    let beside = dir.join(format!("{name}.new"));
    let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&beside)?;
    file.write_all(content.as_ref())?;
    file.sync_all()?;
    fs::rename(&beside, dir.join(name))?;
    sync_dir(dir)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes the name of a file or directory durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => sync_dir(Path::new(".")),
        Some(parent) => sync_dir(parent),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Membership;

    fn starts(dir: &DataDir) -> u64 {
        dstore_node::start_count(dir.incarnation().0)
    }

    fn new(node: u64) -> Identity {
        Identity { node: NodeId(node), membership: Membership::New }
    }

    #[test]
    fn a_directory_keeps_its_identity_and_counts_its_uses() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("a/b");
        let mut first = DataDir::open(&path).unwrap();
        assert_eq!((first.identity(), starts(&first)), (None, 1));
        first.set_identity(new(7)).unwrap();
        drop(first);
        for uses in 2..5 {
            let again = DataDir::open(&path).unwrap();
            assert_eq!((again.identity(), starts(&again)), (Some(&new(7)), uses));
        }
    }

    #[test]
    fn a_directory_keeps_its_key_and_shows_it_to_nobody() {
        let scratch = tempfile::tempdir().unwrap();
        let open = || DataDir::open(scratch.path()).map(|dir| dir.key().public());
        let key = open().unwrap();
        assert_eq!(open().unwrap(), key);
        let file = scratch.path().join(KEY);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let text = fs::read_to_string(&file).unwrap();
        for damaged in ["", "x", &text[2..], &text.replace(&text[..1], "g"), &format!("00{text}")] {
            fs::write(&file, damaged).unwrap();
            assert!(matches!(open(), Err(DataDirError::Damaged { .. })), "{damaged:?}");
        }
        fs::remove_file(&file).unwrap();
        assert_ne!(open().unwrap(), key, "another directory has another key");
    }

    #[test]
    fn other_users_cannot_look_into_a_directory_in_use() {
        let scratch = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(DataDir::open(scratch.path()).unwrap().was_open(), Some(0o755));
        assert_eq!(mode(scratch.path()), 0o700);
        assert_eq!(DataDir::open(scratch.path()).unwrap().was_open(), None);
        fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(scratch.path().join("thesis.txt"), "years of work").unwrap();
        fs::remove_file(scratch.path().join(INCARNATION)).unwrap();
        assert!(DataDir::open(scratch.path()).is_err());
        assert_eq!(mode(scratch.path()), 0o755, "what is not ours is left as it was");
    }

    #[test]
    fn a_disk_that_fails_is_told_from_a_directory_that_cannot_be_one() {
        let of = |error: io::Error| DataDirError::Io { path: "d".into(), error }.is_of_disk();
        assert!(of(io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error())));
        assert!(of(io::ErrorKind::StorageFull.into()));
        assert!(!of(io::ErrorKind::PermissionDenied.into()));
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("file");
        fs::write(&file, "").unwrap();
        for path in [&file, &file.join("within")] {
            assert!(!DataDir::open(path).unwrap_err().is_of_disk());
        }
        fs::write(scratch.path().join(IDENTITY), "no identity").unwrap();
        assert!(DataDir::open(scratch.path()).is_err_and(|error| !error.is_of_disk()));
    }

    #[test]
    fn a_directory_in_use_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let held = DataDir::open(scratch.path()).unwrap();
        assert!(matches!(DataDir::open(scratch.path()), Err(DataDirError::Locked { .. })));
        drop(held);
        assert_eq!(starts(&DataDir::open(scratch.path()).unwrap()), 2, "a refusal is no use");
    }

    #[test]
    fn a_foreign_directory_is_refused_and_left_alone() {
        let scratch = tempfile::tempdir().unwrap();
        fs::write(scratch.path().join("thesis.txt"), "years of work").unwrap();
        assert!(matches!(DataDir::open(scratch.path()), Err(DataDirError::Foreign { .. })));
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_first_start_that_was_cut_short_can_be_repeated() {
        let scratch = tempfile::tempdir().unwrap();
        fs::write(scratch.path().join("IDENTITY.new"), "form").unwrap();
        fs::write(scratch.path().join("INCARNATION.new"), "").unwrap();
        fs::write(scratch.path().join(INCARNATION), "3\n").unwrap();
        fs::write(scratch.path().join(LOCK), "").unwrap();
        assert_eq!(starts(&DataDir::open(scratch.path()).unwrap()), 4);
    }

    #[test]
    fn other_formats_and_damage_are_refused() {
        let scratch = tempfile::tempdir().unwrap();
        for (text, format) in [("format = 1\nnode_id = \"0123456789abcdef\"\n", 1), ("format = 99\nmore = true\n", 99)]
        {
            fs::write(scratch.path().join(IDENTITY), text).unwrap();
            let error = DataDir::open(scratch.path()).unwrap_err();
            assert!(matches!(error, DataDirError::UnknownFormat { found, .. } if found == format), "{error}");
        }
        fs::write(scratch.path().join(IDENTITY), "form").unwrap();
        assert!(matches!(DataDir::open(scratch.path()), Err(DataDirError::Damaged { .. })));
        // A node that restarted its count would be mistaken for an earlier start of itself.
        fs::write(scratch.path().join(IDENTITY), new(7).encode(0)).unwrap();
        assert!(matches!(DataDir::open(scratch.path()), Err(DataDirError::Damaged { .. })));
        fs::write(scratch.path().join(INCARNATION), "many").unwrap();
        assert!(matches!(DataDir::open(scratch.path()), Err(DataDirError::Damaged { .. })));
    }
}
