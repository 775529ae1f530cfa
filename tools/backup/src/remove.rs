//! Removes backups, and garbage-collects the data files (chunks) and log files that no other backup needs.
//!
//! Manifests are removed first, so an interrupted removal never leaves a backup with missing chunks. A backup whose manifest the
//! bucket refuses to delete stays whole.
//!
//! A *standalone* backup keeps its chunks, but no part of the archive. A file marks it, since a manifest never changes. Without the
//! mark, the removed files of the log would look like damage. The mark contains the backup's name, so that it needs the key of an encrypted store.

use std::collections::{BTreeMap, BTreeSet};

use crate::chunk::{CHUNKS_DIR, ChunkId};
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::store::{MANIFESTS_DIR, Store, directory_name_set, manifest_path};
use crate::take::BackupProgress;

const STANDALONE_DIR: &str = "standalone";
const MARK_BYTES_MAX: u64 = 4096;

/// What a removal has done, and what the bucket's rules have put off until a later one.
#[derive(Debug, Default)]
pub struct Removal {
    /// The backups that are removed.
    pub names: Vec<String>,
    /// The size of the removed chunks.
    pub freed_bytes: u64,
    /// The bucket's answer for each backup that it has refused to remove.
    pub refused: Vec<StoreError>,
    /// The size of the unneeded chunks that the bucket has refused to remove.
    protected_bytes: u64,
    /// A remaining backup whose manifest is in cold storage. It may need any chunk or log file, so none was removed.
    cold: Option<String>,
}

impl Removal {
    /// Passes the removed backups to `show`, and a warning if files stay.
    pub fn show(&self, show: &mut dyn FnMut(&BackupProgress<'_>)) {
        if !self.names.is_empty() {
            show(&BackupProgress::Removed(&self.names));
        }
        if let Some(text) = self.describe_leftovers() {
            show(&BackupProgress::Warning(&text));
        }
    }

    /// Tells the operator why files stay that are no longer wanted. `None` if none do.
    pub fn describe_leftovers(&self) -> Option<String> {
        if let Some(error) = self.refused.first() {
            Some(format!(
                "{} of the old backups stay until the bucket allows their removal: {error}",
                self.refused.len()
            ))
        } else if let Some(name) = &self.cold {
            Some(format!(
                "no space is freed while the manifest of {name} is in cold storage: retrieve it, or remove that backup"
            ))
        } else {
            let bytes = Some(self.protected_bytes).filter(|bytes| *bytes > 0)?;
            Some(format!("{bytes} bytes of unneeded chunks stay until the bucket allows their removal"))
        }
    }
}

impl Store {
    /// The names of the backups that no longer need the archive after them.
    pub(crate) fn standalone_backup_names(&self) -> Result<BTreeSet<String>, StoreError> {
        let mut names = BTreeSet::new();
        for mark in self.backend().list(STANDALONE_DIR)? {
            let content = match self.backend().read(&mark.name, MARK_BYTES_MAX) {
                Err(StoreError::Damaged { .. }) => None,
                Err(StoreError::Cold { .. }) => Some(mark.file_name().into()),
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
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn backups_with_archive(&self, names: &[String], backups: &[Manifest]) -> Result<Vec<Manifest>, StoreError> {
        let standalone = self.standalone_backup_names()?;
        Ok(names
            .iter()
            .zip(backups)
            .filter(|(name, _)| !standalone.contains(*name))
            .map(|(_, it)| it.clone())
            .collect())
    }

    /// Removes backups, and all chunks that no other one needs. The store must be open for
    /// [`AccessMode::Removes`](crate::AccessMode::Removes).
    ///
    /// # Errors
    ///
    /// A named backup does not exist, or the manifest of a remaining backup is damaged.
    pub fn remove_backups(&self, names: &[String]) -> Result<Removal, StoreError> {
        let all = self.list_backup_names()?;
        // Only the names are checked, so that a damaged backup can be removed too.
        if let Some(name) = names.iter().find(|name| !all.contains(name)) {
            return Err(StoreError::NoBackup { name: name.clone(), path: self.backend().display_path("") });
        }
        let mut staying = BTreeMap::new();
        for name in all.iter().filter(|name| !names.contains(name)) {
            staying.insert(name.clone(), self.read_manifest_unless_cold(name)?);
        }
        self.check_lock()?;
        names.iter().try_for_each(|name| self.backend().remove(&manifest_path(name)))?;
        self.backend().sync(&directory_name_set([MANIFESTS_DIR]))?;
        let (mut refused, mut removal) =
            (BTreeMap::from_iter(self.backend().take_refused_removals()), Removal::default());
        for name in names {
            if let Some(error) = refused.remove(&manifest_path(name)) {
                removal.refused.push(error);
                staying.insert(name.clone(), self.read_manifest_unless_cold(name)?);
            } else {
                removal.names.push(name.clone());
            }
        }
        removal.cold = staying.iter().find(|(_, backup)| backup.is_none()).map(|(name, _)| name.clone());
        if removal.cold.is_none() {
            let (names, backups): (Vec<_>, Vec<_>) =
                staying.into_iter().filter_map(|(name, backup)| Some((name, backup?))).unzip();
            self.remove_unneeded_files((&names, &backups), &mut removal)?;
        }
        Ok(removal)
    }

    fn read_manifest_unless_cold(&self, name: &str) -> Result<Option<Manifest>, StoreError> {
        match self.read_manifest(name) {
            Err(StoreError::Cold { .. }) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Removes the files that none of these backups needs, and counts them in `removal`.
    fn remove_unneeded_files(
        &self,
        (names, backups): (&[String], &[Manifest]),
        removal: &mut Removal,
    ) -> Result<(), StoreError> {
        for name in self.standalone_backup_names()?.iter().filter(|name| !names.contains(name)) {
            self.backend().remove(&format!("{STANDALONE_DIR}/{name}"))?;
        }
        self.prune_log(&self.backups_with_archive(names, backups)?)?;
        self.backend().remove_temp_files()?;
        let needed: BTreeSet<String> = backups.iter().flat_map(Manifest::chunks).map(ChunkId::file_path).collect();
        let mut chunks = self.backend().list_recursive(CHUNKS_DIR)?;
        chunks.retain(|file| !needed.contains(&file.name));
        for file in &chunks {
            self.check_lock()?;
            self.backend().remove(&file.name)?;
        }
        self.backend().sync(&BTreeSet::new())?;
        let refused = BTreeMap::from_iter(self.backend().take_refused_removals());
        let (kept, freed): (Vec<_>, Vec<_>) = chunks.iter().partition(|file| refused.contains_key(&file.name));
        removal.freed_bytes = freed.iter().map(|file| file.bytes).sum();
        removal.protected_bytes = kept.iter().map(|file| file.bytes).sum();
        Ok(())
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
        Ok(open(path, AccessMode::Removes)?.remove_backups(&[name.to_owned()])?.freed_bytes)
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
