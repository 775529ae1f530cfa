//! Removes backups, and garbage-collects the data files (chunks) and log files that no other backup needs.
//!
//! Manifests are removed first, so an interrupted removal never leaves a backup with missing chunks.
//!
//! A *standalone* backup keeps its chunks, but no part of the archive. A file marks it, since a manifest never changes. Without the
//! mark, the removed files of the log would look like damage. The mark contains the backup's name, so that it needs the key of an encrypted store.

use std::collections::BTreeSet;

use crate::chunk::{CHUNKS_DIR, ChunkId};
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::store::{MANIFESTS_DIR, Store, directory_name_set, manifest_path};

const STANDALONE_DIR: &str = "standalone";
const MARK_BYTES_MAX: u64 = 4096;

impl Store {
    /// The names of the backups that no longer need the archive after them.
    pub(crate) fn standalone_backup_names(&self) -> Result<BTreeSet<String>, StoreError> {
        let mut names = BTreeSet::new();
        for mark in self.backend().list(STANDALONE_DIR)? {
            let content = match self.backend().read(&mark.name, MARK_BYTES_MAX) {
                Err(StoreError::Damaged { .. }) => None,
                content => content?,
            };
            if content.as_deref() == Some(mark.file_name().as_bytes()) {
                names.insert(mark.file_name().to_owned());
            }
        }
        Ok(names)
    }

    /// Lets the next removal delete the parts of the archive that only these backups need.
    pub(crate) fn mark_standalone(&self, names: &[String]) -> Result<(), StoreError> {
        for name in names {
            self.backend().write(&format!("{STANDALONE_DIR}/{name}"), name.clone().into_bytes())?;
        }
        if names.is_empty() { Ok(()) } else { self.backend().sync(&directory_name_set([STANDALONE_DIR, ""])) }
    }

    /// Of these backups with these names, those that are not standalone.
    pub(crate) fn backups_with_archive(
        &self,
        names: &[String],
        backups: &[Manifest],
    ) -> Result<Vec<Manifest>, StoreError> {
        let standalone = self.standalone_backup_names()?;
        Ok(names
            .iter()
            .zip(backups)
            .filter(|(name, _)| !standalone.contains(*name))
            .map(|(_, it)| it.clone())
            .collect())
    }

    /// Removes backups, and all chunks that no other one needs. Returns the bytes that this frees. The store must be open for
    /// [`AccessMode::Removes`](crate::AccessMode::Removes).
    ///
    /// # Errors
    ///
    /// A named backup does not exist, or the manifest of a remaining backup cannot be read.
    pub fn remove_backups(&self, names: &[String]) -> Result<u64, StoreError> {
        let all = self.list_backup_names()?;
        // Only the names are checked, so that a damaged backup can be removed too.
        if let Some(name) = names.iter().find(|name| !all.contains(name)) {
            return Err(StoreError::NoBackup { name: name.clone(), path: self.backend().display_path("") });
        }
        let other_names = Vec::from_iter(all.into_iter().filter(|other| !names.contains(other)));
        let others = other_names.iter().map(|other| self.read_manifest(other)).collect::<Result<Vec<_>, _>>()?;
        let needed: BTreeSet<String> = others.iter().flat_map(Manifest::chunks).map(ChunkId::file_path).collect();
        names.iter().try_for_each(|name| self.backend().remove(&manifest_path(name)))?;
        self.backend().sync(&directory_name_set([MANIFESTS_DIR]))?;
        for name in self.standalone_backup_names()?.iter().filter(|name| !other_names.contains(name)) {
            self.backend().remove(&format!("{STANDALONE_DIR}/{name}"))?;
        }
        self.prune_log(&self.backups_with_archive(&other_names, &others)?)?;
        self.backend().remove_temp_files()?;
        let mut freed = 0;
        for file in self.backend().list_recursive(CHUNKS_DIR)?.iter().filter(|file| !needed.contains(&file.name)) {
            self.check_lock()?;
            self.backend().remove(&file.name)?;
            freed += file.bytes;
        }
        self.backend().sync(&BTreeSet::new())?;
        Ok(freed)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::files::AccessMode;
    use crate::location::StoreLocation;
    use crate::manifest::RangeBackup;

    fn manifest(chunks: &[ChunkId]) -> Manifest {
        let range = RangeBackup { range: 1, index: 1, chunks: chunks.to_vec(), ..RangeBackup::default() };
        Manifest { format: 1, began_ms: 0, cluster: "c".to_owned(), ranges: vec![range], ..Manifest::default() }
    }

    fn open(path: &Path, purpose: AccessMode) -> Result<Store, StoreError> {
        Store::open(&StoreLocation::directory(path), purpose)
    }

    fn remove(path: &Path, name: &str) -> Result<u64, StoreError> {
        open(path, AccessMode::Removes)?.remove_backups(&[name.to_owned()])
    }

    fn chunks(store: &Store) -> usize {
        let directories = store.backend().list(CHUNKS_DIR).unwrap();
        directories.iter().map(|directory| store.backend().list(&directory.name).unwrap().len()).sum()
    }

    #[test]
    fn removing_a_backup_leaves_what_others_need() {
        let scratch = tempfile::tempdir().unwrap();
        let store = open(scratch.path(), AccessMode::Adds).unwrap();
        let [one, both, other] = ["one", "both", "other"].map(|text| store.put_chunk(text.as_bytes()).unwrap().0);
        store.put_chunk(b"of an interrupted backup").unwrap();
        let unfinished = scratch.path().join(CHUNKS_DIR).join("ab.0123456789abcdef.new");
        fs::write(&unfinished, "").unwrap();
        store.commit_backup("1", &manifest(&[one, both])).unwrap();
        store.commit_backup("2", &manifest(&[both, other])).unwrap();
        assert_eq!((store.list_backup_names().unwrap(), chunks(&store)), (vec!["1".to_owned(), "2".to_owned()], 4));
        drop(store);
        assert!(matches!(remove(scratch.path(), "3"), Err(StoreError::NoBackup { .. })));
        assert!(remove(scratch.path(), "1").unwrap() > 0);
        assert!(!unfinished.exists());
        let store = open(scratch.path(), AccessMode::Reads).unwrap();
        assert_eq!((store.list_backup_names().unwrap(), chunks(&store)), (vec!["2".to_owned()], 2));
        assert_eq!(store.get_chunk(&both).unwrap(), b"both");
    }

    #[test]
    fn a_stray_file_makes_no_backup_standalone() {
        let scratch = tempfile::tempdir().unwrap();
        let store = open(scratch.path(), AccessMode::Adds).unwrap();
        store.mark_standalone(&["1".to_owned()]).unwrap();
        fs::write(scratch.path().join(STANDALONE_DIR).join("2"), "").unwrap();
        assert_eq!(Vec::from_iter(store.standalone_backup_names().unwrap()), ["1"]);
    }

    #[test]
    fn backups_in_use_are_not_removed_and_those_being_removed_not_used() {
        let scratch = tempfile::tempdir().unwrap();
        open(scratch.path(), AccessMode::Adds).unwrap().commit_backup("1", &manifest(&[])).unwrap();
        for purpose in [AccessMode::Reads, AccessMode::Adds] {
            let user = open(scratch.path(), purpose).unwrap();
            assert!(matches!(remove(scratch.path(), "1"), Err(StoreError::InUse { .. })));
            drop(user);
            let _remover = open(scratch.path(), AccessMode::Removes).unwrap();
            assert!(matches!(open(scratch.path(), purpose), Err(StoreError::InUse { .. })));
        }
        remove(scratch.path(), "1").unwrap();
    }
}
