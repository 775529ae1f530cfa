//! Incomplete copies of a data directory: a node refuses one and names the file, or serves all data. A refusal destroys nothing.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking, as tests do

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dstore_e2e::dataset::Dataset;
use dstore_e2e::{ask, call};
use dstore_testkit::client::Reply;
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::{Dstore, SMALL, dstore_program, run, until};
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::{number, seed};

use crate::faults::space::{Single, begin_backup, client};

/// The files of a data directory, as relative paths, with their lengths.
fn files(dir: &Path) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for room in ["", "data/", "log/"] {
        let paths = fs::read_dir(dir.join(room)).unwrap().map(|file| file.unwrap().path());
        for (path, file) in
            paths.filter_map(|path| Some((path.clone(), fs::metadata(path).ok().filter(fs::Metadata::is_file)?)))
        {
            found.insert(format!("{room}{}", path.file_name().unwrap().display()), file.len());
        }
    }
    found
}

fn named(dir: &Path, part: &str) -> Vec<String> {
    files(dir).into_keys().filter(|name| name.contains(part)).collect()
}

/// A sound data directory, and the place for its damaged copies.
struct Original {
    dir: PathBuf,
    dataset: Dataset,
    scratch: Scratch,
}

impl Original {
    /// Starts a node on a copy in which a file has other bytes, or is missing. True if it refuses.
    fn try_with(&self, name: &str, bytes: Option<&[u8]>, puts_back: bool) -> bool {
        let copy = self.dir.join("copy");
        ["data", "log"].iter().for_each(|room| fs::create_dir_all(copy.join(room)).unwrap());
        for other in files(&self.dir).keys().filter(|other| *other != name) {
            fs::copy(self.dir.join(other), copy.join(other)).unwrap();
        }
        bytes.iter().for_each(|bytes| fs::write(copy.join(name), bytes).unwrap());
        println!("{name} with {:?} bytes", bytes.map(<[u8]>::len));
        let dstore = Dstore::on(&copy).flags(&SMALL).flags(&["--ballast-bytes", "0"]);
        let data = || files(&copy).into_iter().filter(|(name, _)| name.starts_with("data/")).collect::<Vec<_>>();
        let before = data();
        let refused = dstore.start(&self.scratch).map(|server| self.dataset.verify(&mut client(&server))).err();
        if let Some(refused) = &refused {
            let last = refused.stderr.lines().last().unwrap();
            println!("  {last}");
            assert_eq!(data(), before, "a refusal changes nothing");
            assert!(matches!(refused.status.code(), Some(1 | 3)) && last.contains(name.rsplit('/').next().unwrap()));
            if puts_back {
                fs::copy(self.dir.join(name), copy.join(name)).unwrap();
                self.dataset.verify(&mut client(&dstore.start(&self.scratch).unwrap()));
            }
        }
        fs::remove_dir_all(copy).unwrap();
        refused.is_some()
    }
}

/// A node that was killed with so many tables, about as many blob files, and writes that are only in a new file of its log.
fn killed_with(tables: usize) -> Option<(Single, Original)> {
    let node = Single::new("damage", "1MiB")?;
    let (mut server, mut dataset) = (node.start(), Dataset::new(seed()));
    let mut view = client(&server);
    call(&mut view, &["GET", "k"]);
    until("a view", || begin_backup(&mut view));
    let mut client = client(&server);
    let mut write = || {
        // With a view and so little space there are no compactions, so each flush adds a table.
        node.disk.leave(9 << 20).unwrap();
        for (count, bytes) in [(60, 3_000), (1, 8_000)] {
            let refusal = dataset.add(&mut client, count, bytes).err();
            assert!(refusal.iter().all(|(text, _)| text.starts_with("OOM")), "{refusal:?}");
        }
    };
    while named(&node.dir, ".sst").len() < tables {
        write();
    }
    let newest = named(&node.dir, "log/0").pop();
    while named(&node.dir, "log/0").pop() == newest {
        write();
    }
    server.kill();
    node.disk.empty().unwrap();
    let original = Original { dir: node.dir.clone(), dataset, scratch: Scratch::new("damaged") };
    Some((node, original))
}

#[test]
fn a_copy_with_a_missing_or_short_file_is_refused_or_has_all_data() {
    let Some((_node, original)) = killed_with(22) else { return };
    let mut names = named(&original.dir, "");
    println!("{} files", names.len());
    let is_full = number("DAMAGE_ALL", 0) > 0;
    if !is_full {
        let kinds = [".blob", "CURRENT", "FORMAT", "INCARNATION"];
        names = kinds.map(|kind| named(&original.dir, kind).remove(0)).to_vec();
        // RocksDB itself checks only the newest tables, and a start reads the oldest.
        names.insert(0, named(&original.dir, ".sst").remove(3));
    }
    let mut refusals = 0;
    for name in &names {
        let bytes = fs::read(original.dir.join(name)).unwrap();
        for left in [None, Some(&bytes[..bytes.len() / 2])] {
            refusals += usize::from(original.try_with(name, left, is_full));
        }
    }
    println!("{refusals} of {} copies were refused; the others had all data", 2 * names.len());
    assert!(refusals > names.len());
}

#[test]
fn a_copy_without_the_newest_file_of_its_log_is_refused() {
    let Some((_node, original)) = killed_with(0) else { return };
    assert!(original.try_with(&named(&original.dir, "log/0").pop().unwrap(), None, true));
}

#[test]
fn a_damaged_manifest_costs_no_table() {
    let Some((_node, original)) = killed_with(9) else { return };
    let name = named(&original.dir, "MANIFEST").pop().unwrap();
    let mut bytes = fs::read(original.dir.join(&name)).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    for left in [Some(&bytes[..]), Some(&bytes[..middle]), None] {
        original.try_with(&name, left, true);
    }
}

#[test]
fn restored_data_with_a_short_manifest_is_refused_or_complete() {
    let (scratch, mut dataset) = (Scratch::new("damage-restored"), Dataset::new(seed()));
    let server = Dstore::on(&scratch.directory("source")).flags(&SMALL).start(&scratch).unwrap();
    dataset.add(&mut client(&server), 100, 100).unwrap();
    let (place, dir) = (scratch.path().join("backups"), scratch.path().join("restored"));
    run(
        Command::new(dstore_program()).arg("backup").arg(&place).arg("--connect").arg(server.address().to_string()),
        b"",
    );
    run(Command::new(dstore_program()).arg("restore").arg(&place).arg("--data-dir").arg(&dir), b"");
    let name = named(&dir, "MANIFEST").pop().unwrap();
    let bytes = fs::read(dir.join(&name)).unwrap();
    let original = Original { dir, dataset, scratch };
    for tenths in 0..10 {
        original.try_with(&name, Some(&bytes[..bytes.len() * tenths / 10]), false);
    }
}

#[test]
fn a_member_without_its_key_or_its_log_is_refused_until_they_are_back() {
    let mut cluster = Plan::new("damage-member").in_memory().flags(&SMALL).start();
    cluster.wait_members(3);
    assert_eq!(ask(&cluster, 0, &["SET", "k", "v"]), Reply::Simple("OK".to_owned()));
    cluster.wait("a node that has its own record", |cluster| {
        let has_address = |file: fs::DirEntry| {
            let bytes = fs::read(file.path()).unwrap_or_default();
            String::from_utf8_lossy(&bytes).contains(&cluster.address(0).to_string())
        };
        fs::read_dir(cluster.data(0).join("log")).unwrap().flatten().any(has_address).then_some(())
    });
    cluster.check();
    // After the kill, the records of the nodes are only in the log.
    for (name, is_killed) in [("KEY", true), ("KEY", false), ("log", false)] {
        if is_killed {
            cluster.kill(0)
        } else {
            assert_eq!(cluster.stop(0), Some(0))
        }
        let (path, away) = (cluster.data(0).join(name), cluster.scratch().path().join("away"));
        fs::rename(&path, &away).unwrap();
        let refused = cluster.try_restart(0).unwrap_err();
        assert!(refused.stderr.lines().last().unwrap().contains(path.to_str().unwrap()), "{}", refused.stderr);
        fs::rename(&away, &path).unwrap();
        cluster.restart(0);
        cluster.wait_caught_up(0);
    }
    assert_eq!(ask(&cluster, 0, &["GET", "k"]), Reply::Bulk(b"v".to_vec()));
}
