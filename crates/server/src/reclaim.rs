//! Frees disk space used by deleted data while the disk is nearly full.
//!
//! A node that refuses growth logs so little that nothing would be flushed, cut or compacted any more, and deletes
//! would never free any space. So while space is low, the data is flushed every few seconds, which also allows the log
//! to be cut, and compacted if there is enough space for that. RocksDB itself starts no compaction that might not fit,
//! since a failed compaction stops the node: see `dstore_storage_rocksdb`.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_node::{NodeError, Space};
use dstore_storage_rocksdb::{Limits, Reclaimed, RocksEngine};

use crate::space::measure;
use crate::workers::SharedEngine;

/// Minimum time between attempts: each flush creates a file, which should be worth it.
const INTERVAL: Duration = Duration::from_secs(5);
/// An attempt may use this fraction of the time (a twentieth), since it reads the metadata of every table.
const SHARE: u32 = 20;
/// The interval while there is no space for a compaction: otherwise flushes alone would accumulate files.
const INTERVAL_NO_ROOM: Duration = Duration::from_secs(300);

/// Frees disk space, one attempt at a time, each on its own thread.
pub struct Reclaimer {
    engine: SharedEngine,
    /// The directory with the engine's files.
    path: PathBuf,
    mailbox: Mailbox<Mail>,
    rest: Arc<Mutex<Rest>>,
    /// Those in effect; none before the first measurement.
    limits: Option<Limits>,
}

/// When the next attempt is due.
#[derive(Debug, Default)]
struct Rest {
    /// Whether an attempt is running.
    busy: bool,
    not_before: Option<Instant>,
    /// With this much free space another attempt is due at once.
    needs: Option<u64>,
}

impl Reclaimer {
    /// Creates it for the engine with files at `path`.
    pub fn new(engine: SharedEngine, path: PathBuf, mailbox: Mailbox<Mail>) -> Reclaimer {
        Reclaimer { engine, path, mailbox, rest: Arc::default(), limits: None }
    }

    /// Reacts to the current level of free space, without blocking.
    pub fn note(&mut self, now: Instant, level: Space) {
        let free_bytes = measure(&self.path).map_or(0, |(_, free)| free);
        // If the engine cannot tell, the next flush or compaction will show it.
        let mut limits = self.engine.limits(free_bytes).unwrap_or_default();
        limits.held |= level == Space::Critical;
        // Limits are raised only with room to spare, or they would change all the time.
        let calm = || self.engine.limits(free_bytes / 4 * 3).unwrap_or_default();
        if let Some(before) = self.limits.filter(|before| before.moved < limits.moved) {
            limits.moved = calm().moved.max(before.moved);
        }
        if limits.deletes_slowly && self.limits.is_some_and(|before| !before.deletes_slowly) {
            limits.deletes_slowly = calm().deletes_slowly;
        }
        limits.deletes_slowly &= level == Space::Ample;
        let changed = self.limits != Some(limits);
        let mut rest = lock(&self.rest);
        let has_rested = rest.not_before.is_none_or(|time| now >= time);
        let due = level != Space::Ample && (has_rested || rest.needs.is_some_and(|needs| free_bytes >= needs));
        if rest.busy || !(due || changed) {
            return;
        }
        rest.busy = true;
        self.limits = Some(limits);
        let (engine, mailbox, shared) = (self.engine.clone(), self.mailbox.clone(), self.rest.clone());
        let work = move || {
            if changed {
                engine.limit_compactions(limits);
            }
            if due {
                let next = attempt(&engine, (free_bytes, limits), &mailbox);
                *lock(&shared) = next;
            } else {
                lock(&shared).busy = false;
            }
        };
        if std::thread::Builder::new().name("reclaim".to_owned()).spawn(work).is_err() {
            rest.busy = false;
        }
    }
}

fn lock(rest: &Mutex<Rest>) -> MutexGuard<'_, Rest> {
    rest.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Flushes, and compacts if there is enough space. Returns when to try again.
fn attempt(engine: &RocksEngine, (free_bytes, limits): (u64, Limits), mailbox: &Mailbox<Mail>) -> Rest {
    let begun = Instant::now();
    let result = dstore_driver::flush(engine);
    let failed = result.is_err();
    let _ = mailbox.post(Mail::Flushed(result)); // refused only by a loop that has ended
    if failed {
        return Rest { busy: true, ..Rest::default() };
    }
    let reclaimed = engine.reclaim(free_bytes, limits);
    let ended = Instant::now();
    let again = |interval| Rest { not_before: Some(ended + interval), ..Rest::default() };
    match reclaimed {
        Ok(Reclaimed::NoRoom { needs }) => {
            let (needs_mib, free_mib) = (needs >> 20, free_bytes >> 20);
            tracing::warn!(
                "cannot reclaim the space of removed data: that may need {needs_mib} MiB, and {free_mib} MiB are free"
            );
            Rest { needs: Some(needs), ..again(INTERVAL_NO_ROOM) }
        }
        Ok(reclaimed) => {
            if let Reclaimed::Bytes(bytes) = reclaimed {
                tracing::info!("reclaimed {} MiB of removed data", bytes >> 20);
            }
            again(INTERVAL.max((ended - begun) * SHARE))
        }
        Err(error) => {
            let _ = mailbox.post(Mail::Flushed(Err(NodeError::from(error))));
            Rest { busy: true, ..Rest::default() }
        }
    }
}
