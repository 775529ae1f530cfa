//! The archive of an unsplit cluster, and how it goes on across the conversion. This file goes with level 20.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; the programs' output is printed

use std::path::Path;
use std::process::Command;

use dstore_e2e::{connect, refused};
use dstore_testkit::process::{Dstore, Server, run, run_to_end, until};
use dstore_testkit::scratch::Scratch;

use crate::backup::ranges::{Following, query};
use crate::backup::{FILES, dstore, follow, next_millisecond};

/// A cluster of one node, and the place of its backups.
pub(super) struct Site {
    node: Option<Server>,
    place: String,
    scratch: Scratch,
}

impl Site {
    /// An empty cluster at level 20. Only a restore of the release's backup gives one without the release's program.
    pub(super) fn unsplit(name: &str) -> Site {
        let scratch = Scratch::new(name);
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/c7e4a0b6/backup.tar.xz");
        run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(scratch.path()), b"");
        let [backup, data, place] = ["backup", "node", "place"].map(|name| scratch.path().join(name));
        run(dstore(&["restore"]).arg(backup).arg("--data-dir").arg(data), b"");
        let mut site = Site { node: None, place: place.display().to_string(), scratch };
        site.restart();
        site.call(&["FLUSHALL"]);
        site.call(&["CONFIG", "SET", "maxmemory", "0", "maxmemory-db", ""]);
        site.call(&["KV.BACKUP", "RANGES"]);
        site
    }

    /// Kills the node if it runs, and starts it.
    fn restart(&mut self) {
        self.node = None;
        self.node = Some(Dstore::on(&self.scratch.path().join("node")).flags(&FILES).start(&self.scratch).unwrap());
    }

    pub(super) fn address(&self) -> std::net::SocketAddr {
        self.node.as_ref().unwrap().address()
    }

    fn call(&self, words: &[&str]) {
        query::<redis::Value>(self.address(), words);
    }

    /// Runs the program. PLACE stands for the backups, and NODE for the node.
    fn command(&self, words: &str) -> Command {
        let mut command = dstore(&[]);
        command.args(words.split(' ').map(|word| match word {
            "PLACE" => self.place.clone(),
            "NODE" => format!("--connect={}", self.address()),
            word => word.to_owned(),
        }));
        command
    }

    fn tool(&self, words: &str, more: &[&str]) -> String {
        let said = run(self.command(words).args(more), b"");
        println!("{said}");
        said
    }

    fn follow(&self) -> Following {
        Following(follow(&self.place, &self.address().to_string()))
    }

    /// Sets a key, and returns a time after that.
    fn set(&self, key: &str) -> String {
        self.call(&["SET", key, "1", "EX", "5000"]);
        next_millisecond(&mut connect(self.address()))
    }

    fn convert(&self) {
        until("the upgrade is finalized", || {
            run_to_end(&mut self.command("cluster upgrade --finalize NODE"), b"").status.success().then_some(())
        });
        let is_final = || query::<String>(self.address(), &["INFO", "raft"]).contains("raft_feature_level:21");
        until("the level has risen", || is_final().then_some(()));
    }

    /// Restores with these flags, and checks that exactly these keys are there.
    fn restore(&self, flags: &[&str], expected: &[&str]) -> Server {
        let data = self.scratch.path().join(format!("restored{}{}", flags.concat(), expected.len()));
        self.tool("restore PLACE --data-dir", &[&[data.to_str().unwrap()], flags].concat());
        let node = Dstore::on(&data).flags(&FILES).start(&self.scratch).unwrap();
        assert_eq!(query::<Vec<String>>(node.address(), &["KEYS", "*"]), expected);
        assert_eq!(query::<usize>(node.address(), &["DBSIZE"]), expected.len());
        assert!(expected.iter().all(|key| query::<i64>(node.address(), &["TTL", key]) > 4000));
        node
    }

    fn assert_complete(&self, backups: usize) {
        assert!(self.tool("backup verify PLACE", &[]).starts_with("complete and undamaged"));
        assert_eq!(self.tool("backup list PLACE", &[]).lines().count(), backups);
    }
}

#[test]
fn a_conversion_and_restarts_without_an_archiver_leave_no_gap() {
    let mut site = Site::unsplit("conversion-stopped");
    let following = site.follow();
    let archived = site.set("a");
    following.stop();
    let before = site.set("b");
    site.convert();
    site.restart();
    site.call(&["ACL", "SETUSER", "late", "on", ">secret"]);
    let after = site.set("c");
    site.call(&["FLUSHALL"]);
    // The archive must go on from the split, not from this backup.
    site.tool("backup PLACE NODE", &[]);
    site.restart();
    site.follow().stop();
    // This run begins at the continuation.
    site.follow().stop();

    site.assert_complete(2);
    site.restore(&["--to", &archived], &["a"]);
    site.restore(&["--to", &before], &["a", "b"]);
    let restored = site.restore(&["--to", &after], &["a", "b", "c"]);
    query::<()>(restored.address(), &["AUTH", "late", "secret"]);
    let events = site.tool("backup events PLACE --allow-unarchived", &[]);
    assert!(events.matches("FLUSHALL removed 3 keys").count() == 1 && !events.contains("GAP"));
    for (time, keys) in [(&before, 2), (&after, 3)] {
        site.tool("undo PLACE NODE --allow-unarchived --to", &[time]);
        assert_eq!(query::<u64>(site.address(), &["DBSIZE"]), keys);
    }
}

#[test]
fn a_running_archiver_needs_no_backup_at_the_conversion() {
    let site = Site::unsplit("conversion-running");
    let following = site.follow();
    let before = site.set("a");
    site.convert();
    site.set("b");
    until("the archive has restore points", || Path::new(&site.place).join("points").is_dir().then_some(()));
    site.set("c");
    assert!(!following.stop().contains("a new backup follows"));

    site.assert_complete(1);
    site.restore(&["--to", &before], &["a"]);
    site.restore(&[], &["a", "b", "c"]);

    // Without the continuation, the archive must not seem to end at the split.
    let found = run(Command::new("find").args([&site.place, "-name", "split"]), b"");
    let (file, hidden) = (Path::new(found.trim()), site.scratch.path().join("hidden"));
    std::fs::rename(file, &hidden).unwrap();
    refused(&run_to_end(&mut site.command("backup verify PLACE"), b""), "the backup that it continues is missing");
    std::fs::rename(&hidden, file).unwrap();

    // It goes with the last backup that leads to it.
    site.tool("backup PLACE NODE --keep 1", &[]);
    assert!(!file.exists());
    site.assert_complete(1);
}

#[test]
fn an_older_copy_of_the_disk_takes_no_backup_that_the_old_log_would_follow() {
    // With writes, the older log ends before the first archived entry.
    for writes_before_backup in [0, 50] {
        let mut site = Site::unsplit("unsplit-older");
        let [data, image] = ["node", "image"].map(|name| site.scratch.path().join(name));
        site.node = None;
        run(Command::new("cp").arg("-a").arg(&data).arg(&image), b"");
        site.restart();
        for _ in 0..writes_before_backup {
            site.call(&["INCR", "a"]);
        }
        let following = site.follow();
        for _ in 0..50 {
            site.call(&["INCR", "a"]);
        }
        following.stop();
        site.node = None;
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(image, data).unwrap();
        site.restart();
        refused(&run_to_end(&mut site.command("backup PLACE NODE"), b""), "use a new place");
    }
}

#[test]
fn a_lost_log_is_noticed_before_and_after_the_conversion() {
    let site = Site::unsplit("unsplit-lost");
    let (log, hidden) = (Path::new(&site.place).join("log"), site.scratch.path().join("hidden"));
    for why in ["has lost files", "the backup that it continues is missing"] {
        let following = site.follow();
        site.set("a");
        following.stop();
        std::fs::rename(&log, &hidden).unwrap();
        refused(&run_to_end(&mut site.command("backup verify PLACE"), b""), why);
        let mut restore = site.command("restore PLACE --data-dir");
        refused(&run_to_end(restore.arg(site.scratch.path().join("refused")), b""), why);
        std::fs::rename(&hidden, &log).unwrap();
        if why == "has lost files" {
            site.convert();
        }
    }
}
