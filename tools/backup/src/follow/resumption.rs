//! [`Resumption`]: continues the archive of an earlier run, in place of a new backup.
//!
//! The files alone say where the archive ends. Whether the nodes still have the log from there shows only when they are asked for it.

use std::sync::atomic::AtomicBool;

use super::only_range::Log;
use super::points::Points;
use super::{BACKLOG_BYTES_MAX, CatchUp, Followed, Tail, Watch, follow_from};
use crate::archive::Archive;
use crate::dialogue::RETRY_INTERVAL;
use crate::follow_ranges::Logs;
use crate::gaps::Gaps;
use crate::manifest::Manifest;
use crate::reporter::Reporter;
use crate::store::Store;
use crate::take::{Cluster, PATIENCE, Progress, Taker};

/// Of the backups after the end of the archive, only this many of the newest are tried. Nodes are unlikely to have the log of older backups.
const LATER_BACKUPS_MAX: usize = 3;

/// The end of a backup's archive, from which this run goes on.
pub struct Resumption {
    backup: Manifest,
    tail: Tail,
    /// The gaps that remain if the resumption succeeds.
    gaps: Option<Gaps>,
}

impl Resumption {
    /// The names of the backups to try, in order: this cluster's last one with an archive, and then later ones.
    ///
    /// # Errors
    ///
    /// The store cannot be read, the user is refused, or no node answers for a minute.
    pub fn candidates(
        store: &Store,
        cluster: &Cluster<'_>,
        show: &mut dyn FnMut(&Progress<'_>),
    ) -> anyhow::Result<Vec<String>> {
        let (_, id, _) = Taker::new(cluster, show).persist(PATIENCE, Taker::connect)?;
        let mut names = Vec::new();
        for found in store.backups_of(&id)?.rev() {
            let (name, backup) = found?;
            let is_archived = backup.begins_archive || store.archive_end(&backup)?.is_some();
            if is_archived || names.len() < LATER_BACKUPS_MAX {
                names.insert(0, name);
            }
            if is_archived {
                break;
            }
        }
        Ok(names)
    }

    /// Finds the end of a candidate's archive. During an outage, only the last candidate goes on without a range whose log is gone.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    pub fn prepare(store: &Store, name: &str, is_last: bool) -> anyhow::Result<Resumption> {
        let backup = store.manifest(name)?;
        // Damage to an older part of the archive must not stop the resumption.
        let mut gaps = store.gaps(backup.cluster_id()).ok();
        if let Some(Gaps { permanent, trailing, .. }) = &mut gaps {
            permanent.extend(trailing.drain(..).filter(|gap| *gap.backup <= *name));
        }
        let make_room = |archive: &Archive| {
            while archive.stored().backlog_bytes > BACKLOG_BYTES_MAX {
                std::thread::sleep(RETRY_INTERVAL);
            }
        };
        let tail = if backup.has_points() {
            Tail::Ranges(Box::new(Points::resume(Logs::resume(store, &backup, make_room)?, !is_last)))
        } else {
            Tail::Range(Log::resume(store, &backup)?)
        };
        Ok(Resumption { backup, tail, gaps })
    }

    /// As [`follow`](crate::follow()). It shows [`Progress::Resumed`] when it has caught up.
    ///
    /// # Errors
    ///
    /// A directory cannot be written, or the user may not read the log.
    pub fn follow(
        self,
        cluster: &Cluster<'_>,
        is_over: &AtomicBool,
        show: &mut dyn FnMut(&Progress<'_>),
    ) -> anyhow::Result<Followed> {
        if let Tail::Ranges(points) = &self.tail
            && let Some(behind) = points.logs.behind()
        {
            show(&Progress::Behind(behind));
        }
        let reporter = Reporter::new(cluster, &self.backup, self.gaps.as_ref());
        let watch = Watch { is_over, shown_failure: None, reporter, catch_up: CatchUp::Reading };
        follow_from(Taker::new(cluster, show), self.tail, &self.backup, watch)
    }
}
