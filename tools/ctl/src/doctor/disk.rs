//! The disk: how long syncs take, free space, and the file system.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use dstore_config::{Config, space};
use dstore_load::Histogram;
use indicatif::{HumanBytes, HumanCount};

use super::Finding;

/// Time for measuring.
const MEASURE_FOR: Duration = Duration::from_millis(2000);
/// The disk is given up after this time.
const TIMEOUT: Duration = Duration::from_secs(5);
/// More syncs would tell nothing new.
const SYNCS_MAX: u64 = 5000;
/// A small entry of the log.
const BLOCK_BYTES: usize = 4096;
/// Blocks of the file that is written.
const BLOCKS: u64 = 256;
/// No disk is faster than this.
const SYNC_MS_MIN: f64 = 0.005;
/// With slower syncs, clients notice the disk.
const SYNC_MS_SLOW: f64 = 20.0;

/// The directory, or the part of its path that exists.
fn existing(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_path_buf());
    let found = dir.ancestors().find(|path| path.is_dir());
    found.map_or_else(|| "/".into(), Path::to_path_buf)
}

/// A measurement of syncs, on a thread of its own.
pub(super) struct Measurement {
    dir: PathBuf,
    result: Receiver<io::Result<Histogram>>,
}

impl Measurement {
    pub(super) fn start(dir: &Path) -> Measurement {
        let dir = existing(dir);
        let (done, result) = channel();
        let at = dir.clone();
        // The thread may hang with the disk; it ends with the process.
        let _ = std::thread::Builder::new().name("syncs".to_owned()).spawn(move || done.send(measure(&at)));
        Measurement { dir, result }
    }

    pub(super) fn judge(self, stall: Duration) -> Finding {
        let dir = self.dir.display();
        match self.result.recv_timeout(TIMEOUT) {
            Ok(Ok(syncs)) => judge_syncs(&syncs, stall),
            Ok(Err(error)) => Finding::wrong(
                "disk speed",
                format!("cannot write to {dir}: {error}"),
                "run this as the node's user, or as root; or give a directory that this user can write to",
            ),
            Err(_) => Finding::wrong(
                "disk speed",
                format!("no answer within {} s", TIMEOUT.as_secs()),
                format!("the disk of {dir} hangs: look at the kernel's log (dmesg), and replace it"),
            ),
        }
    }
}

/// Writes small blocks into a file that exists already, as the log does, and syncs each.
fn measure(dir: &Path) -> io::Result<Histogram> {
    let path = dir.join(format!(".dstore-doctor-{}", std::process::id()));
    let mut file: File = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
    // Without a name, nothing is left of it, however this process ends.
    fs::remove_file(&path)?;
    let block = [0x5a; BLOCK_BYTES];
    (0..BLOCKS).try_for_each(|_| file.write_all(&block))?;
    file.sync_all()?;
    let mut syncs = Histogram::default();
    let begun = Instant::now();
    while begun.elapsed() < MEASURE_FOR && syncs.total() < SYNCS_MAX {
        file.write_all_at(&block, syncs.total() % BLOCKS * BLOCK_BYTES as u64)?;
        let before = Instant::now();
        file.sync_data()?;
        syncs.add(before.elapsed(), 1);
    }
    Ok(syncs)
}

fn judge_syncs(syncs: &Histogram, stall: Duration) -> Finding {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|part| syncs.at(part));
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
        Finding::wrong("disk speed", found, advice)
    } else if p50 < SYNC_MS_MIN {
        let advice = "no disk is this fast: data is in memory, or something ignores syncs. Acknowledged writes may be lost when the power fails";
        Finding::wrong("disk speed", found, advice)
    } else if p99 > SYNC_MS_SLOW {
        let advice = "every write waits for a sync: use an SSD, best one with power-loss protection, that nothing else writes to";
        Finding::fair("disk speed", found, advice)
    } else {
        Finding::good("disk speed", found)
    }
}

/// Free space, and the file system.
pub(super) fn look(config: &Config) -> Vec<Finding> {
    let dir = existing(&config.data_dir);
    let mut findings = Vec::new();
    if let Ok((total, free)) = space::measure(&dir) {
        findings.push(judge_space(total, free, config.space.floor_of(total)));
    }
    findings.extend(judge_ballast(&config.data_dir.join(space::BALLAST)));
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    findings.extend(mount_of(&mounts, &dir).map(|mount| judge_mount(&mount)));
    findings
}

/// None if there is no ballast.
fn judge_ballast(path: &Path) -> Option<Finding> {
    let file = fs::metadata(path).ok()?;
    let (length, reserved) = (file.len(), file.blocks() * 512);
    if reserved >= length / 2 {
        return Some(Finding::good("ballast", format!("reserves {}", HumanBytes(reserved))));
    }
    let found =
        format!("{} is {} long, but reserves only {}", path.display(), HumanBytes(length), HumanBytes(reserved));
    let advice = "deleting it frees too little when the disk is full: restart the node, which writes it anew";
    Some(Finding::fair("ballast", found, advice))
}

fn judge_space(total: u64, free: u64, floor: u64) -> Finding {
    let found = format!("{} of {} are free", HumanBytes(free), HumanBytes(total));
    if free < floor {
        let advice = format!(
            "below {} (free_bytes_floor) the node refuses writes that add data: delete other files, or enlarge the disk",
            HumanBytes(floor)
        );
        Finding::wrong("disk space", found, advice)
    } else if free < total / 10 {
        let advice = "compactions need room for the data that they rewrite: keep a tenth of the disk free";
        Finding::fair("disk space", found, advice)
    } else {
        Finding::good("disk space", found)
    }
}

/// A mounted file system.
#[derive(Debug, PartialEq)]
struct Mount {
    kind: String,
    /// Its options, separated by commas.
    options: String,
}

/// The mount that has `path`, among the lines of `/proc/self/mountinfo`.
fn mount_of(mounts: &str, path: &Path) -> Option<Mount> {
    let parse = |line: &str| {
        let (head, tail) = line.split_once(" - ")?;
        let at = head.split(' ').nth(4)?.replace("\\040", " ");
        let options = head.split(' ').nth(5)?;
        let mut tail = tail.split(' ');
        let mount = Mount { kind: tail.next()?.to_owned(), options: format!("{options},{}", tail.nth(1)?) };
        path.starts_with(&at).then_some((at.len(), mount))
    };
    // Of two mounts at one place, the later one is seen.
    mounts.lines().filter_map(parse).max_by_key(|(length, _)| *length).map(|(_, mount)| mount)
}

fn judge_mount(mount: &Mount) -> Finding {
    const WHAT: &str = "file system";
    let kind = &*mount.kind;
    if let Some(option) = mount.options.split(',').find(|option| matches!(*option, "nobarrier" | "barrier=0")) {
        let found = format!("{kind}, mounted with {option}");
        return Finding::wrong(
            WHAT,
            found,
            format!("remove {option}: with it, synced writes may be lost when the power fails"),
        );
    }
    match kind {
        "ext4" | "xfs" => Finding::good(WHAT, kind),
        "tmpfs" | "ramfs" => {
            Finding::wrong(WHAT, kind, "it is in memory: a restart of the machine deletes all data. Use ext4 or xfs")
        }
        "overlay" => {
            Finding::wrong(WHAT, kind, "it belongs to a container, and is deleted with it: mount a volume for the data")
        }
        "btrfs" | "zfs" | "bcachefs" | "f2fs" => Finding::fair(
            WHAT,
            kind,
            "it copies on each write, so syncs take longer and files scatter. ext4 and xfs do not",
        ),
        _ if ["nfs", "cifs", "smb", "9p", "fuse", "ceph", "virtiofs"].iter().any(|net| kind.starts_with(net)) => {
            Finding::wrong(
                WHAT,
                kind,
                "syncs and locks are not reliable on it: use a disk of this machine, with ext4 or xfs",
            )
        }
        _ => Finding::fair(WHAT, kind, "dstore was never tried on it: ext4 and xfs are safe choices"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    fn syncs(ms: &[f64]) -> Finding {
        let mut histogram = Histogram::default();
        ms.iter().for_each(|ms| histogram.add(Duration::from_secs_f64(ms / 1000.0), 1));
        judge_syncs(&histogram, Duration::from_millis(300))
    }

    #[test]
    fn slow_stalled_and_pretended_syncs_are_told_apart() {
        let fast = syncs(&[0.5; 1000]);
        assert!(fast.verdict == Verdict::Good && fast.found.contains("up to 1,99"), "{fast:?}");
        assert_eq!(syncs(&[25.0; 1000]).verdict, Verdict::Fair);
        let mut once = [0.5; 1000];
        once[7] = 301.0;
        assert!(syncs(&once).advice.contains("300 ms (disk_stall_ms)"));
        assert!(syncs(&[0.0005; 1000]).advice.contains("no disk is this fast"));
    }

    #[test]
    fn a_measurement_leaves_nothing_behind() {
        let scratch = tempfile::tempdir().unwrap();
        assert!(measure(scratch.path()).unwrap().total() > 0);
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
        assert_eq!(existing(&scratch.path().join("a/b")), scratch.path());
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
        let judge = |path: &str| judge_mount(&mount_of(mounts, Path::new(path)).unwrap());
        assert!(judge("/var lib").advice.starts_with("remove nobarrier"));
        assert_eq!((judge("/").verdict, judge("/var").verdict), (Verdict::Good, Verdict::Wrong));
    }

    #[test]
    fn space_is_short_long_before_it_ends() {
        let gib = 1 << 30;
        let verdict = |free| judge_space(100 * gib, free, gib / 4).verdict;
        assert_eq!(
            [verdict(50 * gib), verdict(5 * gib), verdict(gib / 8)],
            [Verdict::Good, Verdict::Fair, Verdict::Wrong]
        );
    }
}
