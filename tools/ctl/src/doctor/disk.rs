//! Checks the data directory's disk: fsync latency, free space and the type of file system.
//!
//! A hung disk must not hang the latency test, so the test runs on its own thread with a timeout.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use dstore_config::{Config, space};
use dstore_load::Histogram;
use dstore_storage::log::scheduling::{ThreadScheduling, Timing};
use indicatif::{HumanBytes, HumanCount};

use super::CheckResult;

/// How long fsync latency is measured.
const FSYNC_MEASUREMENT_DURATION: Duration = Duration::from_millis(2000);
/// The disk is reported as hung if the measurement has not finished within this time.
const FSYNC_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The measurement ends early after this many fsyncs, which are enough for the percentiles.
const FSYNC_SAMPLES_MAX: u64 = 5000;
/// The size of each test write, which resembles a small append to the Raft log.
const FSYNC_PROBE_WRITE_BYTES: usize = 4096;
/// The size of the test file, in blocks.
const FSYNC_PROBE_FILE_BLOCKS: u64 = 256;
/// The lowest median fsync latency that a real disk can reach. A lower result means that fsync does not make writes durable.
const PLAUSIBLE_FSYNC_MS_MIN: f64 = 0.005;
/// A p99 fsync latency above this threshold causes a warning.
const FSYNC_P99_WARNING_MS: f64 = 20.0;

/// Returns `dir` if it exists, or else its nearest existing ancestor.
fn nearest_existing_dir(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_path_buf());
    let found = dir.ancestors().find(|path| path.is_dir());
    found.map_or_else(|| "/".into(), Path::to_path_buf)
}

/// The durations of the measured fsyncs.
#[derive(Default)]
struct Syncs {
    /// Without the waits for a processor, which a better disk would not shorten.
    disk: Histogram,
    run_delays: Histogram,
}

impl Syncs {
    fn add(&mut self, Timing { elapsed, run_delay }: Timing) {
        self.disk.add(elapsed - run_delay, 1);
        self.run_delays.add(run_delay, 1);
    }
}

/// A measurement of fsync latency that runs on a background thread.
pub(super) struct FsyncProbe {
    dir: PathBuf,
    result: Receiver<io::Result<Syncs>>,
}

impl FsyncProbe {
    pub(super) fn start(dir: &Path) -> FsyncProbe {
        let dir = nearest_existing_dir(dir);
        let (done, result) = channel();
        let at = dir.clone();
        // Never join the thread: it blocks forever if the disk hangs.
        let _ = std::thread::Builder::new()
            .name("syncs".to_owned())
            .spawn(move || _ = done.send(measure_fsync_latency(&at)));
        FsyncProbe { dir, result }
    }

    pub(super) fn finish(self, stall: Duration) -> CheckResult {
        let dir = self.dir.display();
        match self.result.recv_timeout(FSYNC_PROBE_TIMEOUT) {
            Ok(Ok(syncs)) => check_fsync_latency(&syncs, stall),
            Ok(Err(error)) => CheckResult::critical(
                "disk speed",
                format!("cannot write to {dir}: {error}"),
                "run this as the node's user, or as root; or give a directory that this user can write to",
            ),
            Err(_) => CheckResult::critical(
                "disk speed",
                format!("no answer within {} s", FSYNC_PROBE_TIMEOUT.as_secs()),
                format!("the disk of {dir} hangs: look at the kernel's log (dmesg), and replace it"),
            ),
        }
    }
}

/// Measures fsync latency by overwriting small blocks of a preallocated file, as the Raft log does.
fn measure_fsync_latency(dir: &Path) -> io::Result<Syncs> {
    // The file has no name, so it disappears even if this process is killed.
    let mut file = tempfile::tempfile_in(dir)?;
    let block = [0x5a; FSYNC_PROBE_WRITE_BYTES];
    (0..FSYNC_PROBE_FILE_BLOCKS).try_for_each(|_| file.write_all(&block))?;
    file.sync_all()?;
    let mut syncs = Syncs::default();
    let scheduling = ThreadScheduling::of_this_thread();
    let begun = Instant::now();
    while begun.elapsed() < FSYNC_MEASUREMENT_DURATION && syncs.disk.sample_count() < FSYNC_SAMPLES_MAX {
        let block_number = syncs.disk.sample_count() % FSYNC_PROBE_FILE_BLOCKS;
        file.write_all_at(&block, block_number * FSYNC_PROBE_WRITE_BYTES as u64)?;
        let (synced, timing) = ThreadScheduling::time(scheduling.as_ref(), || file.sync_data());
        synced?;
        syncs.add(timing);
    }
    Ok(syncs)
}

fn check_fsync_latency(syncs: &Syncs, stall: Duration) -> CheckResult {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|part| syncs.disk.quantile_ms(part));
    let run_delay_p99 = syncs.run_delays.quantile_ms(0.99);
    let rate = HumanCount((1000.0 / p50.max(0.001)) as u64);
    let found = format!(
        "a synced write takes {p50:.2} ms, 99 of 100 at most {p99:.2}, the longest {max:.2}: up to {rate} writes a second for one client"
    );
    if max > stall.as_secs_f64() * 1000.0 {
        let advice = format!(
            "a leader with this disk hands leadership over whenever a write takes more than {} ms (disk_stall_ms): use an SSD that \
             nothing else writes to",
            stall.as_millis()
        );
        CheckResult::critical("disk speed", found, advice)
    } else if p50 < PLAUSIBLE_FSYNC_MS_MIN {
        let advice = "no disk is this fast: data is in memory, or something ignores syncs. Acknowledged writes may be lost when the power fails";
        CheckResult::critical("disk speed", found, advice)
    } else if p99 > FSYNC_P99_WARNING_MS {
        let advice = "every write waits for a sync: use an SSD, best one with power-loss protection, that nothing else writes to";
        CheckResult::warning("disk speed", found, advice)
    } else if run_delay_p99 > FSYNC_P99_WARNING_MS {
        let found = format!("{found}; but 1 of 100 also waits {run_delay_p99:.0} ms for a processor");
        let advice = "the disk is fast, but processor time is short: stop other programs, or raise the limit of the control group";
        CheckResult::warning("disk speed", found, advice)
    } else {
        CheckResult::good("disk speed", found)
    }
}

/// Checks the data directory's free space, ballast file and file system.
pub(super) fn run_checks(config: &Config) -> Vec<CheckResult> {
    let dir = nearest_existing_dir(&config.data_dir);
    let mut results = Vec::new();
    if let Ok((total, free)) = space::measure(&dir) {
        results.push(check_free_disk_space(total, free, config.space.floor_of(total)));
    }
    results.extend(check_ballast(&config.data_dir.join(space::BALLAST)));
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    results.extend(mount_of(&mounts, &dir).map(|mount| check_mount(&mount)));
    results
}

/// Checks that the ballast file, which reserves emergency disk space, is not sparse. None if the file does not exist.
fn check_ballast(path: &Path) -> Option<CheckResult> {
    let file = fs::metadata(path).ok()?;
    let (length, reserved) = (file.len(), file.blocks() * 512);
    if reserved >= length / 2 {
        return Some(CheckResult::good("ballast", format!("reserves {}", HumanBytes(reserved))));
    }
    let found =
        format!("{} is {} long, but reserves only {}", path.display(), HumanBytes(length), HumanBytes(reserved));
    let advice = "deleting it frees too little when the disk is full: restart the node, which writes it anew";
    Some(CheckResult::warning("ballast", found, advice))
}

fn check_free_disk_space(total: u64, free: u64, floor: u64) -> CheckResult {
    let found = format!("{} of {} are free", HumanBytes(free), HumanBytes(total));
    if free < floor {
        let advice = format!(
            "below {} (free_bytes_floor) the node refuses writes that add data: delete other files, or enlarge the disk",
            HumanBytes(floor)
        );
        CheckResult::critical("disk space", found, advice)
    } else if free < total / 10 {
        let advice = "compactions need room for the data that they rewrite: keep a tenth of the disk free";
        CheckResult::warning("disk space", found, advice)
    } else {
        CheckResult::good("disk space", found)
    }
}

/// A mounted file system.
#[derive(Debug, PartialEq)]
struct Mount {
    kind: String,
    /// The mount options, separated by commas.
    options: String,
}

/// Finds the mount that contains `path`. `mounts` is the text of `/proc/self/mountinfo`.
fn mount_of(mounts: &str, path: &Path) -> Option<Mount> {
    let parse = |line: &str| {
        let (head, tail) = line.split_once(" - ")?;
        let at = head.split(' ').nth(4)?.replace("\\040", " ");
        let options = head.split(' ').nth(5)?;
        let mut tail = tail.split(' ');
        let mount = Mount { kind: tail.next()?.to_owned(), options: format!("{options},{}", tail.nth(1)?) };
        path.starts_with(&at).then_some((at.len(), mount))
    };
    // The longest mount point wins. On a tie, the later mount hides the earlier one.
    mounts.lines().filter_map(parse).max_by_key(|(length, _)| *length).map(|(_, mount)| mount)
}

fn check_mount(mount: &Mount) -> CheckResult {
    const CHECK_NAME: &str = "file system";
    let kind = &*mount.kind;
    if let Some(option) = mount.options.split(',').find(|option| matches!(*option, "nobarrier" | "barrier=0")) {
        let found = format!("{kind}, mounted with {option}");
        return CheckResult::critical(
            CHECK_NAME,
            found,
            format!("remove {option}: with it, synced writes may be lost when the power fails"),
        );
    }
    match kind {
        "ext4" | "xfs" => CheckResult::good(CHECK_NAME, kind),
        "tmpfs" | "ramfs" => CheckResult::critical(
            CHECK_NAME,
            kind,
            "it is in memory: a restart of the machine deletes all data. Use ext4 or xfs",
        ),
        "overlay" => CheckResult::critical(
            CHECK_NAME,
            kind,
            "it belongs to a container, and is deleted with it: mount a volume for the data",
        ),
        "btrfs" | "zfs" | "bcachefs" | "f2fs" => CheckResult::warning(
            CHECK_NAME,
            kind,
            "it copies on each write, so syncs take longer and files scatter. ext4 and xfs do not",
        ),
        _ if ["nfs", "cifs", "smb", "9p", "fuse", "ceph", "virtiofs"].iter().any(|net| kind.starts_with(net)) => {
            CheckResult::critical(
                CHECK_NAME,
                kind,
                "syncs and locks are not reliable on it: use a disk of this machine, with ext4 or xfs",
            )
        }
        _ => CheckResult::warning(CHECK_NAME, kind, "dstore was never tried on it: ext4 and xfs are safe choices"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    fn syncs(ms: &[f64]) -> CheckResult {
        delayed_syncs(ms, Duration::ZERO)
    }

    fn delayed_syncs(disk_ms: &[f64], run_delay: Duration) -> CheckResult {
        let mut syncs = Syncs::default();
        for ms in disk_ms {
            syncs.add(Timing { elapsed: Duration::from_secs_f64(ms / 1000.0) + run_delay, run_delay });
        }
        check_fsync_latency(&syncs, Duration::from_millis(300))
    }

    #[test]
    fn a_wait_for_a_processor_is_not_blamed_on_the_disk() {
        let starved = delayed_syncs(&[0.5; 100], Duration::from_millis(400));
        assert!(starved.verdict == Severity::Warning && starved.advice.contains("processor time"), "{starved:?}");
        assert!(delayed_syncs(&[25.0; 100], Duration::from_millis(400)).advice.contains("use an SSD"));
    }

    #[test]
    fn slow_stalled_and_pretended_syncs_are_told_apart() {
        let fast = syncs(&[0.5; 1000]);
        assert!(fast.verdict == Severity::Good && fast.found.contains("up to 1,99"), "{fast:?}");
        assert_eq!(syncs(&[25.0; 1000]).verdict, Severity::Warning);
        let mut once = [0.5; 1000];
        once[7] = 301.0;
        assert!(syncs(&once).advice.contains("300 ms (disk_stall_ms)"));
        assert!(syncs(&[0.0005; 1000]).advice.contains("no disk is this fast"));
    }

    #[test]
    fn a_measurement_leaves_nothing_behind() {
        let scratch = tempfile::tempdir().unwrap();
        assert!(measure_fsync_latency(scratch.path()).unwrap().disk.sample_count() > 0);
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
        assert_eq!(nearest_existing_dir(&scratch.path().join("a/b")), scratch.path());
    }

    #[test]
    fn the_innermost_mount_counts() {
        let mounts = "21 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
                      30 21 0:25 / /var\\040lib rw,noatime shared:1 - xfs /dev/vdb rw,nobarrier\n\
                      31 21 0:26 / /var rw - tmpfs tmpfs rw\n";
        let kind = |path: &str| mount_of(mounts, Path::new(path)).unwrap().kind;
        assert_eq!(
            (kind("/var lib/dstore"), kind("/variable"), kind("/var/x")),
            ("xfs".into(), "ext4".into(), "tmpfs".into())
        );
        let check = |path: &str| check_mount(&mount_of(mounts, Path::new(path)).unwrap());
        assert!(check("/var lib").advice.starts_with("remove nobarrier"));
        assert_eq!((check("/").verdict, check("/var").verdict), (Severity::Good, Severity::Critical));
    }

    #[test]
    fn space_is_short_long_before_it_ends() {
        let gib = 1 << 30;
        let verdict = |free| check_free_disk_space(100 * gib, free, gib / 4).verdict;
        assert_eq!(
            [verdict(50 * gib), verdict(5 * gib), verdict(gib / 8)],
            [Severity::Good, Severity::Warning, Severity::Critical]
        );
    }
}
