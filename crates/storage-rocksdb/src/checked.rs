//! [`Checked`]: a data directory whose files were checked, and that is still unchanged.
//!
//! When RocksDB opens a database for writing, it replaces the manifest and deletes every table that the manifest does not name. If the
//! manifest has lost its end, those are the newest tables. So a database is first opened read-only, and the caller can refuse it.

use std::path::{Path, PathBuf};

use dstore_storage::EngineError;

use crate::database::Database;
use crate::engine::RocksEngine;
use crate::options::RocksOptions;
use crate::view::RocksView;
use crate::{manifest, place};

/// A data directory that has every table and blob file of its manifest, each with the right size. Nothing in it changes until
/// [`Checked::open`].
#[derive(Debug)]
pub struct Checked {
    path: PathBuf,
    options: RocksOptions,
    view: Option<RocksView>,
    /// Where the complete records of the manifest end, if a torn one follows.
    torn_at: Option<u64>,
}

impl Checked {
    /// Checks the database at `path`, if there is one.
    ///
    /// # Errors
    /// As [`RocksEngine::open`].
    pub fn new(path: &Path, options: &RocksOptions) -> Result<Checked, EngineError> {
        let mut checked = Checked { path: path.to_owned(), options: options.clone(), view: None, torn_at: None };
        if place::inspect(path)? == place::Found::Nothing {
            return Ok(checked);
        }
        let mut view = RocksView::open_up_to(path, options, None);
        if matches!(view, Err(EngineError::Corrupt(_)))
            && let Some(whole) = manifest::torn_at(path)
        {
            checked.torn_at = Some(whole);
            view = RocksView::open_up_to(path, options, checked.torn_at);
        }
        checked.view = Some(view?);
        Ok(checked)
    }

    /// The data that the engine will have; none if there is no database yet.
    #[must_use]
    pub fn view(&self) -> Option<&RocksView> {
        self.view.as_ref()
    }

    /// The path of the manifest, if there is one.
    #[must_use]
    pub fn manifest(&self) -> Option<PathBuf> {
        manifest::current(&self.path).ok()
    }

    /// Opens the database for writing, or creates it.
    ///
    /// # Errors
    /// As [`RocksEngine::open`].
    pub fn open(self) -> Result<RocksEngine, EngineError> {
        drop(self.view);
        Ok(RocksEngine::over(Database::open(&self.path, &self.options, self.torn_at)?))
    }
}

impl RocksEngine {
    /// Opens the database at `path`, or creates one if nothing is there. Only the engine may use the directory. Files of
    /// snapshots that a crash left uncommitted are removed.
    ///
    /// The database stays open and locked until the engine and everything created from it (frozen views, stages) are dropped.
    ///
    /// # Errors
    /// [`EngineError::Locked`] if it is open elsewhere, [`EngineError::UnknownFormat`] if the directory is not empty and not a
    /// DSTORE database; [`EngineError::Corrupt`], [`EngineError::Io`] and [`EngineError::Full`] as documented there.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<RocksEngine, EngineError> {
        Checked::new(path, options)?.open()
    }
}
