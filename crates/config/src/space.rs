//! Disk space: measures it, and keeps a ballast file that is deleted when the disk is nearly full.
//!
//! A thread measures the free space once per second, or more often if there is little, since a filesystem may be slow
//! to answer. It reports the level to the loop ([`Mail::Space`]), and the core reacts to it (`dstore_node::Space`).
//!
//! ```text
//!  free bytes, the ballast's own room not counted:
//!  0        floor / 4            floor       floor + a quarter
//!  |-- critical --|----- low -----|......?......|---- ample ---->
//!         ^ ballast given up                        ^ ballast made again
//! ```
//!
//! - The ballast's space counts as used whether the file exists or not, so neither deleting nor recreating it changes
//!   the level. A level improves only when free space is a quarter above its threshold. So levels do not flap.
//! - By default both are small fractions of a small filesystem. Configured values are used as given; 0 disables them.
//! - If the log cannot allocate its next file, the level counts as critical, whatever the numbers say, until it can.
//! - A ballast that cannot be made stops the node only if the disk has failed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_node::Space;
use dstore_storage::{EngineError, Log};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

/// File name of the ballast, in the data directory.
pub const BALLAST: &str = "BALLAST";

/// Interval between measurements.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while space is so low that it may run out within a second.
const INTERVAL_NEAR: Duration = Duration::from_millis(100);
/// "So low" means less than this many times the threshold for low.
const NEAR: u64 = 8;

/// For so long after a burst of writes, the log keeps the files that it needed, unless space is short.
const SURPLUS_KEPT_FOR: Duration = Duration::from_secs(60);

/// Delay before another attempt to allocate the log's next file, while space is short.
const PREPARE_AGAIN: Duration = Duration::from_secs(2);

/// Delay before another attempt to create the ballast.
const BALLAST_AGAIN: Duration = Duration::from_secs(60);

/// Default threshold for low: two log files, and running compactions.
const FLOOR_BYTES: u64 = 256 << 20;
/// At most this fraction of a filesystem: a twentieth.
const FLOOR_SHARE: u64 = 20;
/// Default size of the ballast: the minimum for a flush of everything in memory, and a compaction.
const BALLAST_BYTES: u64 = 64 << 20;
/// At most this fraction of a filesystem: a fiftieth.
const BALLAST_SHARE: u64 = 50;
/// Filesystems allocate whole blocks and need some for themselves; a smaller ballast would be useless.
const ROUNDING_BYTES: u64 = 1 << 20;
/// With less free space, a node could not even store its start count.
const START_BYTES: u64 = 4 << 20;

/// The configured sizes in bytes; absent ones depend on the filesystem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceConfig {
    /// Free space below which the data must not grow.
    pub floor: Option<u64>,
    /// Size of the ballast.
    pub ballast: Option<u64>,
}

impl SpaceConfig {
    /// Free bytes below which the data may not grow, on a filesystem of this size.
    pub fn floor_of(self, total: u64) -> u64 {
        Marks::of(self, total).low
    }

    /// Free bytes that compactions and received snapshots leave for flushes and the log.
    pub fn reserve_of(self, total: u64) -> u64 {
        (self.floor_of(total) / 2).max(START_BYTES)
    }
}

/// The thresholds of the levels, in free bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Marks {
    low: u64,
    critical: u64,
}

impl Marks {
    fn of(config: SpaceConfig, total: u64) -> Marks {
        let low = config.floor.unwrap_or_else(|| FLOOR_BYTES.min(total / FLOOR_SHARE));
        Marks { low, critical: low / 4 }
    }

    /// The level for `free` bytes, if it was `before`.
    fn level(self, before: Space, free: u64) -> Space {
        let is_below = |mark: u64, was_below: bool| free < if was_below { mark + mark / 4 } else { mark };
        if is_below(self.critical, before == Space::Critical) {
            Space::Critical
        } else if is_below(self.low, before != Space::Ample) {
            Space::Low
        } else {
            Space::Ample
        }
    }
}

/// A file that reserves space and can be deleted.
#[derive(Debug)]
struct Ballast {
    path: PathBuf,
    /// Its target size.
    bytes: u64,
    held: u64,
    not_before: Option<Instant>,
    /// A failure of the disk that is not reported yet.
    disk_error: Option<EngineError>,
}

impl Ballast {
    fn find(dir: &Path, bytes: u64) -> Ballast {
        let path = dir.join(BALLAST);
        // Use the allocated space, not the file's nominal length.
        let held = fs::metadata(&path).map_or(0, |file| file.blocks() * 512);
        Ballast { path, bytes, held, not_before: None, disk_error: None }
    }

    fn is_right(&self) -> bool {
        self.held.abs_diff(self.bytes) < ROUNDING_BYTES
    }

    /// Space that counts as used although the ballast does not occupy it.
    fn missing(&self) -> u64 {
        if self.is_right() { 0 } else { self.bytes.saturating_sub(self.held) }
    }

    fn give_up(&mut self) {
        if self.held == 0 {
            return;
        }
        match fs::remove_file(&self.path) {
            Ok(()) => tracing::warn!("gave up the ballast of {} MiB", self.held >> 20),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return tracing::error!("cannot give up the ballast {}: {error}", self.path.display()),
        }
        self.held = 0;
    }

    /// Creates the ballast at its target size, unless that has just failed.
    fn make(&mut self, now: Instant) {
        if self.is_right() || self.not_before.is_some_and(|time| now < time) {
            return;
        }
        if self.bytes == 0 {
            return self.give_up();
        }
        match make_file(&self.path, self.bytes) {
            Ok(()) => self.held = self.bytes,
            Err(error) => {
                let _ = fs::remove_file(&self.path);
                self.held = 0;
                self.not_before = Some(now + BALLAST_AGAIN);
                tracing::warn!("cannot make a ballast of {} MiB at {}: {error}", self.bytes >> 20, self.path.display());
                if matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::ROFS)) {
                    self.disk_error = Some(EngineError::Io(format!("write {}: {error}", self.path.display())));
                }
            }
        }
    }
}

/// Creates a file that occupies this much space. Not with zeros, since some filesystems do not store them.
fn make_file(path: &Path, bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP) => fill_if_sparse(file, bytes),
        Err(error) => Err(error.into()),
    }
}

/// Writes random bytes, unless the file has its blocks. On ZFS, `fallocate` succeeds and reserves nothing.
fn fill_if_sparse(mut file: File, bytes: u64) -> io::Result<()> {
    if file.metadata()?.blocks() * 512 >= bytes {
        return Ok(());
    }
    let (mut random, mut piece) = (ChaCha8Rng::seed_from_u64(crate::clock::random_u64()), vec![0; 1 << 20]);
    let mut left = bytes;
    while left > 0 {
        let count = left.min(piece.len() as u64);
        random.fill_bytes(&mut piece);
        file.write_all(&piece[..count as usize])?;
        // In pieces: one large sync would delay those of the log.
        file.sync_data()?;
        left -= count;
    }
    Ok(())
}

/// A filesystem with files of the node.
#[derive(Debug)]
struct Place {
    path: PathBuf,
    marks: Marks,
    level: Space,
    /// Whether it has the ballast.
    has_ballast: bool,
}

/// Measures the free space.
pub struct Watch {
    places: Vec<Place>,
    ballast: Ballast,
    log: Arc<dyn Log>,
    prepare_not_before: Option<Instant>,
    complained: bool,
}

impl Watch {
    /// Watches the data directory `dir`, and `rooms` that may be on other filesystems.
    ///
    /// # Errors
    ///
    /// The size of a filesystem cannot be read.
    pub fn new(dir: &Path, rooms: &[PathBuf], config: SpaceConfig, log: Arc<dyn Log>) -> io::Result<Watch> {
        let mut places: Vec<(u64, Place)> = Vec::new();
        let at_dir = fs::metadata(dir)?.dev();
        for path in rooms {
            let device = fs::metadata(path)?.dev();
            if places.iter().any(|(known, _)| *known == device) {
                continue;
            }
            let (total, _) = measure(path)?;
            let marks = Marks::of(config, total);
            let place = Place { path: path.clone(), marks, level: Space::Ample, has_ballast: device == at_dir };
            places.push((device, place));
        }
        let (total, _) = measure(dir)?;
        let bytes = config.ballast.unwrap_or_else(|| BALLAST_BYTES.min(total / BALLAST_SHARE));
        let places = places.into_iter().map(|(_, place)| place).collect();
        let ballast = Ballast::find(dir, bytes);
        Ok(Watch { places, ballast, log, prepare_not_before: None, complained: false })
    }

    /// Whether space may run out within a second.
    fn is_near(&self, free_bytes: u64) -> bool {
        self.places.iter().any(|place| free_bytes / NEAR < place.marks.low)
    }

    /// Measures the free space and manages ballast and spare log files. Returns the level, and the free bytes of the fullest filesystem.
    pub fn look(&mut self, now: Instant) -> (Space, u64) {
        let mut least = u64::MAX;
        for place in &mut self.places {
            let free = match measure(&place.path) {
                Ok((_, free)) => free,
                Err(error) => {
                    if !std::mem::replace(&mut self.complained, true) {
                        tracing::error!("cannot tell how much room there is at {}: {error}", place.path.display());
                    }
                    continue;
                }
            };
            let usable = if place.has_ballast { free.saturating_sub(self.ballast.missing()) } else { free };
            place.level = place.marks.level(place.level, usable);
            least = least.min(usable);
        }
        let mut level = self.places.iter().map(|place| place.level).max().unwrap_or_default();
        match level {
            Space::Critical => self.ballast.give_up(),
            // Without a floor, space is ample even if the ballast would take the last of it.
            Space::Ample if least < START_BYTES && self.ballast.missing() > 0 => {}
            Space::Ample => self.ballast.make(now),
            Space::Low => {}
        }
        self.log.drop_surplus(if level == Space::Ample { SURPLUS_KEPT_FOR } else { Duration::ZERO });
        let stats = self.log.stats();
        if stats.prepare_error.is_some() {
            let has_next = stats.segments_spare > 0;
            if level == Space::Ample || (!has_next && self.prepare_not_before.is_none_or(|time| now >= time)) {
                self.prepare_not_before = Some(now + PREPARE_AGAIN);
                self.log.prepare_again();
            }
            // At low, a follower still accepts all entries, and would stop at the end of its file.
            level = level.max(if has_next { Space::Low } else { Space::Critical });
        }
        (level, least)
    }
}

/// The size of a filesystem, and how much this process may still write there.
///
/// # Errors
///
/// They cannot be read.
pub fn measure(path: &Path) -> io::Result<(u64, u64)> {
    let figures = statvfs(path)?;
    Ok((figures.f_blocks.saturating_mul(figures.f_frsize), figures.f_bavail.saturating_mul(figures.f_frsize)))
}

/// Deletes the ballast of a node whose disk is too full for it to start.
pub fn make_way(dir: &Path) {
    let mut ballast = Ballast::find(dir, 0);
    if ballast.held > 0 && measure(dir).is_ok_and(|(_, free)| free < START_BYTES) {
        ballast.give_up();
    }
}

/// The measuring thread. It ends soon after this is dropped; it is not joined, since the disk may not answer.
pub struct Watcher {
    _alive: SyncSender<()>,
}

impl Watcher {
    /// Starts the thread. It calls `note` with the level after each measurement.
    ///
    /// # Errors
    ///
    /// No thread could be started.
    pub fn start(
        watch: Watch,
        note: impl FnMut(Instant, Space) + Send + 'static,
        mailbox: Mailbox<Mail>,
    ) -> io::Result<Watcher> {
        let (alive, end) = sync_channel(0);
        let work = move || watch_until(watch, note, &end, &mailbox);
        std::thread::Builder::new().name("space".to_owned()).spawn(work)?;
        Ok(Watcher { _alive: alive })
    }
}

fn watch_until(mut watch: Watch, mut note: impl FnMut(Instant, Space), end: &Receiver<()>, mailbox: &Mailbox<Mail>) {
    loop {
        let now = Instant::now();
        let (level, free_bytes) = watch.look(now);
        note(now, level);
        let mail = match watch.ballast.disk_error.take() {
            Some(error) => Mail::Flushed(Err(error.into())),
            None => Mail::Space(level, free_bytes),
        };
        if mailbox.post(mail).is_err() {
            return;
        }
        let interval = if watch.is_near(free_bytes) { INTERVAL_NEAR } else { INTERVAL };
        if !matches!(end.recv_timeout(interval), Err(RecvTimeoutError::Timeout)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::MemoryLog;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_level_is_left_upward_only_well_above_its_mark() {
        let marks = Marks { low: 400, critical: 100 };
        let story = [
            (1000, Space::Ample),
            (400, Space::Ample),
            (399, Space::Low),
            (401, Space::Low),
            (499, Space::Low),
            (500, Space::Ample),
            (450, Space::Ample),
            (99, Space::Critical),
            (100, Space::Critical),
            (124, Space::Critical),
            (125, Space::Low),
            (100, Space::Low),
            (50, Space::Critical),
            (900, Space::Ample),
        ];
        let mut level = Space::Ample;
        for (free, expected) in story {
            level = marks.level(level, free);
            assert_eq!(level, expected, "with {free} free");
        }
    }

    #[test]
    fn marks_are_small_shares_of_small_filesystems_and_what_the_user_says() {
        let of = |floor, total| Marks::of(SpaceConfig { floor, ballast: None }, total).low;
        assert_eq!(of(None, 1 << 40), 256 * MIB);
        assert_eq!(of(None, 1000 * MIB), 50 * MIB);
        assert_eq!(of(Some(300 * MIB), 1000 * MIB), 300 * MIB);
        let off = Marks::of(SpaceConfig { floor: Some(0), ballast: None }, 1 << 40);
        assert_eq!(off.level(Space::Ample, 0), Space::Ample);
    }

    fn watch(dir: &Path, ballast: u64) -> Watch {
        let config = SpaceConfig { floor: Some(0), ballast: Some(ballast) };
        Watch::new(dir, &[dir.to_path_buf()], config, Arc::new(MemoryLog::new())).unwrap()
    }

    fn ballast_bytes(dir: &Path) -> u64 {
        fs::metadata(dir.join(BALLAST)).map_or(0, |file| file.blocks() * 512)
    }

    #[test]
    fn the_ballast_is_made_given_up_and_made_again_and_its_room_always_counts_as_taken() {
        let dir = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut watch = watch(dir.path(), 8 * MIB);
        assert_eq!(watch.ballast.missing(), 8 * MIB);
        assert_eq!(watch.look(now).0, Space::Ample);
        assert_eq!((watch.ballast.missing(), ballast_bytes(dir.path()) / MIB), (0, 8));
        let full = Marks { low: u64::MAX / 2, critical: u64::MAX / 2 };
        let roomy = std::mem::replace(&mut watch.places[0].marks, full);
        assert_eq!(watch.look(now).0, Space::Critical);
        assert_eq!((watch.ballast.missing(), ballast_bytes(dir.path())), (8 * MIB, 0));
        watch.places[0].marks = roomy;
        assert_eq!(watch.look(now).0, Space::Ample);
        assert_eq!(ballast_bytes(dir.path()) / MIB, 8);
    }

    #[test]
    fn a_ballast_that_fallocate_leaves_sparse_gets_bytes_that_do_not_compress() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join(BALLAST)).unwrap();
        file.set_len(2 * MIB).unwrap();
        fill_if_sparse(file, 2 * MIB).unwrap();
        let bytes = fs::read(dir.path().join(BALLAST)).unwrap();
        let different: std::collections::BTreeSet<&[u8]> = bytes.chunks(512).collect();
        assert_eq!((ballast_bytes(dir.path()) / MIB, different.len()), (2, 4096));
    }

    #[test]
    fn a_ballast_of_another_size_is_made_anew_and_one_that_is_not_wanted_goes() {
        let dir = tempfile::tempdir().unwrap();
        let now = Instant::now();
        for (wanted, found) in [(8, 8), (3, 3), (5, 5), (0, 0)] {
            watch(dir.path(), wanted * MIB).look(now);
            assert_eq!(ballast_bytes(dir.path()) / MIB, found);
        }
        assert!(!dir.path().join(BALLAST).exists());
    }

    #[test]
    fn a_ballast_that_cannot_be_made_is_no_reason_to_stop_and_is_not_tried_all_the_time() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(BALLAST)).unwrap();
        let mut watch = watch(dir.path(), 64 * MIB);
        let now = Instant::now();
        assert_eq!(watch.look(now).0, Space::Ample);
        assert_eq!(watch.ballast.missing(), 64 * MIB);
        fs::remove_dir(dir.path().join(BALLAST)).unwrap();
        watch.look(now + INTERVAL);
        assert_eq!(ballast_bytes(dir.path()), 0, "too soon");
        watch.look(now + BALLAST_AGAIN);
        assert_eq!(ballast_bytes(dir.path()) / MIB, 64);
    }
}
