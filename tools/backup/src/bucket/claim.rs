//! [`Claim`]: a process's lease on a store in a bucket. It keeps removals apart from each other, and from new backups.
//!
//! ```text
//! claims/KIND-ID-N     the N-th renewal of the claim ID, whose KIND is `adds` or `removes`
//! claims/released-ID   that claim has ended, but the bucket has refused to delete it
//! claims/KIND-ID       a claim of release 0.2.0 or earlier
//! ```
//!
//! Each renewal has a new name, so a claim needs no right to replace or delete an object. Ages are taken from the bucket's own dates.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::remote::S3Client;
use crate::error::StoreError;
use crate::files::{AccessMode, CLAIMS_DIR, DirEntry, now_ms, random_id};

/// Other processes respect a claim for this time after its last renewal. So a killed process delays them no longer.
pub const CLAIM_TTL: Duration = Duration::from_secs(30);
/// The same for a claim without a renewal number, which its process rewrites only once a minute.
const UNNUMBERED_CLAIM_TTL: Duration = Duration::from_secs(600);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4);
/// The holder gives up its removals this long after a renewal. The rest of [`CLAIM_TTL`] is for requests that it has already sent.
const HELD_MS: u64 = 20_000;

const ADDS: &str = "adds";
const REMOVES: &str = "removes";
const RELEASED: &str = "released";

/// The time, in Unix milliseconds, until which the holder may rely on its claim. A claim that has lapsed is never renewed.
#[derive(Debug)]
pub(super) struct ClaimDeadline(AtomicU64);

impl ClaimDeadline {
    pub(super) fn is_held(&self) -> bool {
        !self.time_left().is_zero()
    }

    pub(super) fn time_left(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed).saturating_sub(now_ms()))
    }
}

/// See the [module](self). A thread renews the claim, and releases it when this value is dropped.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) deadline: Arc<ClaimDeadline>,
    /// Dropping this sender stops the thread.
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Claim {
    /// Writes this process's claim before listing the others. So if two processes race, at least one sees the conflict. Also returns
    /// the objects of the claims that have ended.
    pub(super) fn acquire(remote: &Arc<S3Client>, purpose: AccessMode) -> Result<(Claim, Vec<String>), StoreError> {
        let kind = if purpose == AccessMode::Removes { REMOVES } else { ADDS };
        let (id, deadline) = (format!("{:016x}", random_id()), Arc::new(ClaimDeadline((now_ms() + HELD_MS).into())));
        let renewer = Renewer { remote: remote.clone(), kind, id: id.clone(), deadline: deadline.clone() };
        remote.put(&renewer.name(0), &[], &|_| {})?;
        let (stop, stopped) = mpsc::channel();
        let claim = Claim { deadline, stop: Some(stop), thread: Some(thread::spawn(move || renewer.run(&stopped))) };
        let objects = remote.list(CLAIMS_DIR, true)?;
        let (live, ended) = partition_other_claims(&objects, &id);
        if live.iter().any(|other| kind == REMOVES || other.file_name().starts_with(REMOVES)) {
            return Err(StoreError::InUse { path: remote.display_path(""), may_be_dead: true });
        }
        Ok((claim, ended.into_iter().map(|object| object.name.clone()).collect()))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // it does not panic
        }
    }
}

fn claim_id(object: &DirEntry) -> &str {
    object.file_name().split('-').nth(1).unwrap_or_default()
}

/// Returns the objects of other processes' live claims, and the objects that are too old to matter.
fn partition_other_claims<'a>(objects: &'a [DirEntry], own_id: &str) -> (Vec<&'a DirEntry>, Vec<&'a DirEntry>) {
    let (own, others): (Vec<_>, Vec<_>) = objects.iter().partition(|object| claim_id(object) == own_id);
    let now_ms = own.iter().map(|object| object.changed_ms).min().unwrap_or(0);
    let released = others.iter().filter(|object| object.file_name().starts_with(RELEASED));
    let released: HashSet<&str> = released.map(|object| claim_id(object)).collect();
    let (mut live, ended): (Vec<_>, Vec<_>) = others.into_iter().partition(|object| {
        let ttl = if object.file_name().matches('-').count() == 1 { UNNUMBERED_CLAIM_TTL } else { CLAIM_TTL };
        object.changed_ms + ttl.as_millis() as u64 > now_ms
    });
    live.retain(|object| !released.contains(claim_id(object)));
    (live, ended)
}

/// The thread that renews a claim.
struct Renewer {
    remote: Arc<S3Client>,
    kind: &'static str,
    id: String,
    deadline: Arc<ClaimDeadline>,
}

impl Renewer {
    fn name(&self, renewal: u64) -> String {
        format!("{CLAIMS_DIR}/{}-{}-{renewal:08}", self.kind, self.id)
    }

    fn run(self, stopped: &Receiver<()>) {
        // The last renewal that is stored, and whether all earlier ones are deleted.
        let (mut current, mut is_tidy) = (0, true);
        while stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let begun_ms = now_ms();
            if !self.deadline.is_held() {
                continue;
            }
            if self.remote.put(&self.name(current + 1), &[], &|_| {}).is_err() {
                // The object may exist all the same.
                is_tidy = false;
                continue;
            }
            if self.deadline.is_held() {
                self.deadline.0.store(begun_ms + HELD_MS, Ordering::Relaxed);
            }
            is_tidy = is_tidy && self.remote.delete(&self.name(current), &|| None).is_ok();
            current += 1;
        }
        if !(is_tidy && self.remote.delete(&self.name(current), &|| None).is_ok()) {
            // If this fails too, the claim expires.
            let _ = self.remote.put(&format!("{CLAIMS_DIR}/{RELEASED}-{}", self.id), &[], &|_| {});
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_ends_when_it_is_released_or_no_longer_renewed() {
        let object = |(name, age_s): (&str, u64)| DirEntry {
            name: format!("{CLAIMS_DIR}/{name}"),
            bytes: 0,
            is_directory: false,
            is_cold: false,
            changed_ms: (1000 - age_s) * 1000,
        };
        let objects = [
            ("adds-own-00000000", 0),
            ("adds-renewed-00000001", 40),
            ("adds-renewed-00000009", 5),
            ("removes-killed-00000000", 31),
            ("removes-locked-00000000", 2),
            ("released-locked", 1),
            ("removes-older", 599),
            ("removes-oldest", 601),
        ]
        .map(object);
        let (live, ended) = partition_other_claims(&objects, "own");
        assert_eq!(live, [&objects[2], &objects[6]]);
        assert_eq!(ended, [&objects[1], &objects[3], &objects[7]]);
    }
}
