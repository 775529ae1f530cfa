//! [`StoreLocation`] parses the location of a backup store: a local path or an `s3://` URL. Any other URL is refused, never
//! treated as a path.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::encryption::{BackupKey, EncryptedBackend};
use crate::error::{StoreError, io_error_context};
use crate::files::StorageBackend;

const BUCKET_SCHEME: &str = "s3://";

/// Where backups are kept, and the key that encrypts them. Its text form has no key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreLocation {
    place: Place,
    key: Option<BackupKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    /// A directory in the local file system.
    Directory(PathBuf),
    /// `s3://BUCKET/PREFIX`: a bucket of Amazon S3, or of a service that speaks its protocol.
    Bucket {
        /// The bucket's name.
        name: String,
        /// The common prefix of all object names. It is empty, or ends with `/`.
        prefix: String,
    },
}

impl FromStr for StoreLocation {
    type Err = String;

    fn from_str(text: &str) -> Result<StoreLocation, String> {
        let Some(rest) = text.strip_prefix(BUCKET_SCHEME) else {
            // Refuse other URLs: they would be taken for local paths, and the backups would stay on this machine.
            let is_elsewhere = text.contains("://") || text.starts_with("s3:");
            return if is_elsewhere {
                Err("backups are kept in a directory, or in s3://BUCKET/PREFIX".to_owned())
            } else {
                Ok(StoreLocation::directory(text))
            };
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = prefix.trim_matches('/');
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(StoreLocation { place: Place::Bucket { name: name.to_owned(), prefix }, key: None })
    }
}

impl fmt::Display for StoreLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Place::Directory(path) => path.display().fmt(f),
            Place::Bucket { name, prefix } => write!(f, "{BUCKET_SCHEME}{name}/{prefix}"),
        }
    }
}

impl StoreLocation {
    /// A directory in the local file system, without a key.
    pub fn directory(path: impl Into<PathBuf>) -> StoreLocation {
        StoreLocation { place: Place::Directory(path.into()), key: None }
    }

    /// Sets the key. A new store is encrypted if it has one, and an existing store opens only with the key that it was made with.
    #[must_use]
    pub fn with_key(self, key: Option<BackupKey>) -> StoreLocation {
        StoreLocation { key, ..self }
    }

    /// The key that encrypts the backups.
    pub fn key(&self) -> Option<&BackupKey> {
        self.key.as_ref()
    }

    /// The path of the directory, or `None` for a bucket.
    pub fn as_directory(&self) -> Option<&Path> {
        match &self.place {
            Place::Directory(path) => Some(path),
            Place::Bucket { .. } => None,
        }
    }

    /// Whether the backups are in a bucket.
    pub fn is_bucket(&self) -> bool {
        self.as_directory().is_none()
    }

    /// Opens the storage backend, which encrypts if there is a key. It does not check the key: [`Store::open`](crate::Store::open) does.
    pub(crate) fn open(&self, creates: bool) -> Result<Arc<dyn StorageBackend>, StoreError> {
        Ok(self.encrypt(self.open_raw(creates)?))
    }

    /// Opens the storage backend without encryption. With `creates`, makes a directory that does not exist.
    pub(crate) fn open_raw(&self, creates: bool) -> Result<Arc<dyn StorageBackend>, StoreError> {
        match &self.place {
            Place::Directory(path) => Ok(Arc::new(Directory::open(path, creates)?)),
            Place::Bucket { name, prefix } => {
                let bucket = Bucket::new(name, prefix);
                Ok(Arc::new(bucket.map_err(io_error_context("use", Path::new(&self.to_string())))?))
            }
        }
    }

    /// Wraps a backend from [`StoreLocation::open_raw`] so that it encrypts, if there is a key.
    pub(crate) fn encrypt(&self, files: Arc<dyn StorageBackend>) -> Arc<dyn StorageBackend> {
        match &self.key {
            Some(key) => Arc::new(EncryptedBackend::new(files, key.clone())),
            None => files,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_places_are_refused() {
        for text in ["gs://b/x", "s3:/b", "file:///backup"] {
            assert!(text.parse::<StoreLocation>().unwrap_err().contains("s3://BUCKET"), "{text}");
        }
    }

    #[test]
    fn a_place_is_a_directory_or_a_bucket() {
        let bucket = |name: &str, prefix: &str| StoreLocation {
            place: Place::Bucket { name: name.to_owned(), prefix: prefix.to_owned() },
            key: None,
        };
        for (text, place) in [
            ("/backup", StoreLocation::directory("/backup")),
            ("s3://b", bucket("b", "")),
            ("s3://b/", bucket("b", "")),
            ("s3://b/a/c/", bucket("b", "a/c/")),
        ] {
            assert_eq!(text.parse::<StoreLocation>().unwrap(), place);
            assert_eq!(place.to_string().parse::<StoreLocation>().unwrap(), place);
        }
    }
}
