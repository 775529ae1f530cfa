//! [`Resumption`]: continues the archive of the newest backup, while a range without a quorum prevents a new one.

use std::sync::atomic::AtomicBool;

use super::points::Points;
use super::{BACKLOG_BYTES_MAX, Followed, Tail, follow_from};
use crate::archive::Archive;
use crate::dialogue::{RETRY_INTERVAL, has_code};
use crate::files::Use;
use crate::follow_ranges::Logs;
use crate::manifest::Manifest;
use crate::place::Place;
use crate::store::Store;
use crate::take::{Cluster, Progress, Taker, point};

/// The end of an earlier run's archive, from which this run goes on during an outage.
#[derive(Debug)]
pub struct Resumption {
    backup: Manifest,
    logs: Logs,
}

impl Resumption {
    /// None unless the cluster says that a range has no quorum, and the newest backup is of its ranges.
    ///
    /// # Errors
    ///
    /// The place has no backups, or cannot be read or written.
    pub fn prepare(place: &Place, cluster: &Cluster<'_>) -> anyhow::Result<Option<Resumption>> {
        let Ok((_, id, mut client)) = Taker::new(cluster, &mut |_| {}).connect() else { return Ok(None) };
        if !point(&mut client).is_err_and(|error| has_code(&error, "NOQUORUM")) {
            return Ok(None);
        }
        let store = Store::open(place, Use::Reads)?;
        let newest = store.names()?.last().map(|name| store.manifest(name)).transpose()?;
        let Some(backup) = newest.filter(|it| it.has_points() && it.cluster_id() == id) else { return Ok(None) };
        let make_room = |archive: &Archive| {
            while archive.stored().backlog_bytes > BACKLOG_BYTES_MAX {
                std::thread::sleep(RETRY_INTERVAL);
            }
        };
        Ok(Some(Resumption { logs: Logs::resume(&store, &backup, make_room)?, backup }))
    }

    /// As [`follow`](crate::follow()), but it also ends when all ranges have caught up.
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
        if let Some(behind) = self.logs.behind() {
            show(&Progress::Behind(behind));
        }
        let mut points = Box::new(Points::new(self.logs));
        points.owes_backup = true;
        follow_from(Taker::new(cluster, show), Tail::Ranges(points), &self.backup, is_over)
    }
}
