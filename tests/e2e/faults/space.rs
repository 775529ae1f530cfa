//! Nothing that a node starts by itself fills its disk, and the space of removed data returns.
//!
//! The disks are small filesystems in memory. A test says so and is skipped if it may not mount one.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking, as tests do

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dstore_e2e::call;
use dstore_e2e::dataset::{Dataset, name};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, Server, dstore_program, run, run_to_end, until};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::{number, seed};
use dstore_testkit::skipped::skipped;
use dstore_testkit::small_disk::SmallDisk;

const MIB: u64 = 1 << 20;

fn mount(at: &Path) -> Option<SmallDisk> {
    SmallDisk::mount(at, 256 * MIB)
        .inspect_err(|why| skipped(&format!("this machine or user cannot mount: {why}")))
        .ok()
}

pub(crate) fn client(server: &Server) -> Client {
    Client::connect(server.address(), PATIENCE).unwrap()
}

fn ok(client: &mut Client, words: &[&str]) {
    let reply = call(client, words);
    assert!(!matches!(reply, Reply::Error(_)), "{}: {reply:?}", words[0]);
}

/// Begins a backup, which freezes the data, and selects the first range for `KV.BACKUP NEXT`. None if the cluster refuses.
pub(crate) fn begin_backup(client: &mut Client) -> Option<()> {
    let array = |reply: Reply| if let Reply::Array(parts) = reply { Some(parts) } else { None };
    let text = |reply: &Reply| match reply {
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(digits) => String::from_utf8_lossy(digits).into_owned(),
        other => panic!("{other:?} is no number"),
    };
    let opened = array(call(client, &["KV.BACKUP", "OPEN"]))?;
    // A point is a time, and then the id, the first key and the index of each range.
    let point = array(call(client, &["KV.BACKUP", "POINT"]))?;
    let first = point.into_iter().filter_map(array).find(|range| text(&range[0]) == "1").unwrap();
    let [node, connection, index] = [&opened[0], &opened[1], &first[2]].map(text);
    array(call(client, &["KV.BACKUP", "READ", &node, &connection, "1", &index])).map(drop)
}

/// The size of the engine's files in a data directory.
fn data_bytes(dir: &Path) -> u64 {
    fs::read_dir(dir.join("data")).unwrap().filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
}

/// A single node with its data on a small disk. Its log is elsewhere, so that only the engine uses the space.
pub(crate) struct Single {
    pub(crate) disk: SmallDisk,
    pub(crate) dir: PathBuf,
    dstore: Dstore,
    scratch: Scratch,
}

impl Single {
    pub(crate) fn new(name: &str, floor: &str) -> Option<Single> {
        let scratch = Scratch::new(name);
        let dir = scratch.directory("node");
        let disk = mount(&dir)?;
        let dstore = Dstore::on(&dir).flags(&SMALL).flags(&["--free-bytes-floor", floor, "--ballast-bytes", "0"]);
        assert!(dstore.start(&scratch).unwrap().stop().success());
        run(Command::new("mv").arg(dir.join("log")).arg(scratch.path()), b"");
        std::os::unix::fs::symlink(scratch.path().join("log"), dir.join("log")).unwrap();
        Some(Single { disk, dir, dstore, scratch })
    }

    pub(crate) fn start(&self) -> Server {
        self.dstore.start(&self.scratch).unwrap()
    }

    /// Writes so many megabytes, and stops the node.
    fn load(&self, megabytes: usize) -> Dataset {
        let (server, mut dataset) = (self.start(), Dataset::new(seed()));
        let mut client = client(&server);
        (0..5 * megabytes).for_each(|_| dataset.add(&mut client, 100, 2_000).unwrap());
        assert!(server.stop().success());
        dataset
    }
}

#[test]
fn data_that_a_backup_sees_is_kept_after_flushall_and_goes_when_the_backup_ends() {
    let Some(node) = Single::new("space-view", "64MiB") else { return };
    node.load(70);
    let mut server = node.start();
    let mut backup = client(&server);
    ok(&mut backup, &["GET", "k"]);
    until("a backup", || begin_backup(&mut backup));
    ok(&mut client(&server), &["FLUSHALL"]);
    node.disk.leave(45 * MIB).unwrap();
    until("the log names what holds the space", || {
        assert!(server.is_running(), "{}", server.stderr());
        server.stderr().contains("the space of removed data is held by a backup").then_some(())
    });
    let mut bytes = 0;
    while let Reply::Bulk(chunk) = call(&mut backup, &["KV.BACKUP", "NEXT"]) {
        bytes += chunk.len();
    }
    assert!(bytes > 70_000_000, "the backup has {bytes} bytes");
    ok(&mut backup, &["KV.BACKUP", "END"]);
    until("the space returns", || (data_bytes(&node.dir) < MIB).then_some(()));
    assert!(server.stop().success());
}

#[test]
fn flushall_frees_space_above_the_floor_while_compactions_are_held() {
    let Some(node) = Single::new("space-held", "1MiB") else { return };
    node.load(6);
    node.disk.leave(7 * MIB).unwrap();
    let server = node.start();
    ok(&mut client(&server), &["FLUSHALL"]);
    until("the space returns", || (data_bytes(&node.dir) < MIB).then_some(()));
}

#[test]
fn a_few_long_values_free_their_space_on_all_nodes_and_after_a_restart() {
    let mut cluster = Plan::new("space-few").flags(&SMALL).start();
    let leader = cluster.leader();
    let mut client = Client::connect(cluster.address(leader), PATIENCE).unwrap();
    let mut random = Random(seed());
    let value = Vec::from_iter((0..7_500).flat_map(|_| random.next().to_le_bytes()));
    for key in (0..100).map(name) {
        call(&mut client, &[&b"RPUSH"[..], b"list", &value]);
        call(&mut client, &[&b"SET"[..], key.as_bytes(), &value]);
    }
    let sizes = |cluster: &Cluster| Vec::from_iter(cluster.nodes().map(|node| data_bytes(cluster.data(node))));
    cluster.wait("the values are on disk", |cluster| sizes(cluster).iter().all(|bytes| *bytes > 8 * MIB).then_some(()));
    ok(&mut client, &["DEL", "list"]);
    (0..100).for_each(|number| ok(&mut client, &["SET", &name(number), "done"]));
    let follower = cluster.others(leader)[0];
    assert_eq!(cluster.stop(follower), Some(0));
    cluster.restart(follower);
    cluster.wait("the space returns", |cluster| sizes(cluster).iter().all(|bytes| *bytes < 5 * MIB).then_some(()));
}

#[test]
fn a_restart_begins_no_compaction_that_does_not_fit() {
    let Some(node) = Single::new("space-restart", "1MiB") else { return };
    let dataset = node.load(14);
    node.disk.leave(6 * MIB).unwrap();
    // Each stop adds a table to level 0. Four call for a compaction.
    for _ in 0..6 {
        let server = node.start();
        let mut client = client(&server);
        dataset.verify(&mut client);
        ok(&mut client, &["MSET", "a", "1", "z", "1"]);
        ok(&mut client, &["DEL", "a", "z"]);
        assert_eq!(server.stop().code(), Some(0));
    }
}

#[test]
fn many_flushes_force_no_compaction_that_does_not_fit() {
    let Some(node) = Single::new("space-flushes", "1MiB") else { return };
    let dataset = node.load(14);
    let server = node.start();
    let (mut client, zeros) = (client(&server), "0".repeat(1_000_000));
    dataset.verify(&mut client);
    node.disk.leave(7 * MIB).unwrap();
    // Two of these fill enough of the log for a flush, and take next to no space.
    (0..130).for_each(|_| ok(&mut client, &["MSET", "a", &zeros, "z", "1"]));
    ok(&mut client, &["DEL", "a", "z"]);
    dataset.verify(&mut client);
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn a_flush_without_space_waits_and_the_node_still_serves_and_stops() {
    let Some(node) = Single::new("space-flush", "8MiB") else { return };
    let (mut server, mut dataset) = (node.start(), Dataset::new(seed()));
    (0..8).for_each(|_| dataset.add(&mut client(&server), 100, 2_000).unwrap());
    node.disk.leave(3 * MIB / 2).unwrap();
    until("a flush that waits", || {
        assert!(server.is_running(), "{}", server.stderr());
        server.stderr().contains("a flush of the data waits for space").then_some(())
    });
    dataset.verify(&mut client(&server));
    assert_eq!(server.stop().code(), Some(0));
    let server = node.start();
    dataset.verify(&mut client(&server));
    node.disk.empty().unwrap();
    until("writes are accepted", || dataset.add(&mut client(&server), 1, 8).ok());
    assert_eq!(server.stop().code(), Some(0));
    assert!(data_bytes(&node.dir) > 1_600_000);
}

#[test]
fn the_doctor_names_a_ballast_that_reserves_nothing() {
    let scratch = Scratch::new("sparse-ballast");
    let (dir, config) = (scratch.directory("node"), scratch.path().join("dstore.toml"));
    fs::write(&config, format!("data_dir = {dir:?}\nlisten = \"127.0.0.1:0\"\n")).unwrap();
    fs::File::create(dir.join("BALLAST")).unwrap().set_len(64 * MIB).unwrap();
    let output = run_to_end(Command::new(dstore_program()).arg("doctor").arg("--config").arg(&config), b"");
    let text = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains("BALLAST is 64.00 MiB long, but reserves only"), "{text}");
}

/// Three nodes whose disks stay nearly full.
struct Squeeze {
    disks: Vec<SmallDisk>,
    cluster: Cluster,
    dataset: Dataset,
    random: Random,
    /// Connections that keep a frozen view.
    views: Vec<Client>,
}

/// The node that is stopped until it needs a snapshot. It may lack the space for that, so the others must be a quorum.
const ABSENT: usize = 2;
const FLOOR: &str = "32MiB";

type Step = fn(&mut Squeeze);

impl Squeeze {
    const STEPS: [(&str, Step); 9] = [
        ("write", Squeeze::write),
        ("write", Squeeze::write),
        ("delete", Squeeze::delete),
        ("flushall", Squeeze::flush_all),
        ("freeze", Squeeze::freeze),
        ("backup", Squeeze::back_up),
        ("checksum", Squeeze::checksum),
        ("snapshot", Squeeze::fall_behind),
        ("restart", Squeeze::restart),
    ];

    fn client(&self, node: usize) -> Client {
        Client::connect(self.cluster.address(node), PATIENCE).unwrap()
    }

    /// Leaves each disk with so many MiB, or up to `more` beyond.
    fn leave(&mut self, least: u64, more: u64) {
        self.disks.iter().for_each(|disk| disk.leave((least + self.random.below(more + 1)) * MIB).unwrap());
    }

    /// Repeats a command until it succeeds. A quorum may first need space for earlier writes.
    fn insist(&mut self, words: &[impl AsRef<[u8]>]) {
        until("a quorum", || match call(&mut self.client(0), words) {
            Reply::Error(_) => {
                self.leave(24, 0);
                None
            }
            _ => Some(()),
        });
    }

    fn delete_keys(&mut self, keys: &[u64]) {
        for keys in keys.chunks(500) {
            self.insist(&["DEL".to_owned()].into_iter().chain(keys.iter().copied().map(name)).collect::<Vec<_>>());
        }
    }

    /// Writes until the disks refuse more.
    fn write(&mut self) {
        let (count, bytes) = if self.random.one_in(3) { (10, 20_000) } else { (100, 2_000) };
        let has_room =
            |cluster: &Cluster, node| cluster.info(node, "persistence", "dstore_disk_space").unwrap() == "ample";
        until("space is measured", || {
            self.leave(41, 12);
            (0..ABSENT).all(|node| has_room(&self.cluster, node)).then_some(())
        });
        let mut client = self.client(0);
        for _ in 0..60 {
            if let Err((_, keys)) = self.dataset.add(&mut client, count, bytes) {
                self.delete_keys(&keys);
            }
        }
    }

    fn delete(&mut self) {
        let (is_scattered, bound) = (self.random.one_in(2), self.random.next());
        let keys = self.dataset.remove(|key| if is_scattered { key % 3 == bound % 3 } else { key < bound });
        self.delete_keys(&keys);
    }

    fn flush_all(&mut self) {
        self.verify();
        self.dataset.remove(|_| true);
        self.insist(&["FLUSHALL"]);
    }

    fn freeze(&mut self) {
        self.views = (0..ABSENT).map(|node| self.client(node)).collect();
        for node in 0..ABSENT {
            // A point needs a quorum, which may first need space.
            until("a view", || {
                let begun = begin_backup(&mut self.views[node]);
                if begun.is_none() {
                    self.leave(24, 0);
                }
                begun
            });
        }
    }

    fn back_up(&mut self) {
        self.insist(&["DEL", "none"]);
        let (place, node) = (self.cluster.scratch().path().join("backups"), self.cluster.address(0).to_string());
        // No time limit: a backup has a low priority, and crawls on a busy machine.
        let output =
            Command::new(dstore_program()).arg("backup").arg(place).args(["--connect", &node]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// All replicas take part, so those that are behind get more space until they have caught up.
    fn checksum(&mut self) {
        self.insist(&["DEL", "none"]);
        let commit = self.cluster.raft(self.cluster.leader()).unwrap().commit;
        for node in self.cluster.nodes() {
            until("a replica that has caught up", || {
                let is_behind = self.cluster.raft(node).is_none_or(|raft| raft.applied < commit);
                self.disks[node].leave(if is_behind { 90 } else { 24 } * MIB).unwrap();
                (!is_behind).then_some(())
            });
        }
        self.cluster.check();
    }

    /// Stops a node until the log that it lacks is cut.
    fn fall_behind(&mut self) {
        assert_eq!(self.cluster.stop(ABSENT), Some(0));
        self.write();
        self.insist(&["DEL", "none"]);
        let commit = self.cluster.raft(self.cluster.leader()).unwrap().commit;
        until("the log is cut", || {
            self.leave(24, 0);
            let is_cut = |node| self.cluster.raft(node).is_some_and(|raft| raft.begin >= commit);
            (0..ABSENT).all(is_cut).then_some(())
        });
        self.disks[ABSENT].leave((24 + self.random.below(50)) * MIB).unwrap();
        let outcomes = |cluster: &Cluster| {
            let log = cluster.stderr(ABSENT);
            log.matches("range 1: installed a snapshot").count() + log.matches("snapshot does not fit").count()
        };
        let before = outcomes(&self.cluster);
        self.cluster.restart(ABSENT);
        self.cluster.wait("a snapshot", |cluster| (outcomes(cluster) > before).then_some(()));
    }

    fn restart(&mut self) {
        let node = self.random.below(3) as usize;
        if self.random.one_in(2) {
            self.cluster.kill(node);
        } else {
            assert_eq!(self.cluster.stop(node), Some(0));
        }
        self.cluster.restart(node);
    }

    fn verify(&mut self) {
        self.insist(&["DEL", "none"]);
        self.dataset.verify(&mut self.client(0));
    }

    /// Takes each step once in a round, in random order.
    fn round(&mut self) {
        let mut steps = Squeeze::STEPS.to_vec();
        while !steps.is_empty() {
            let (name, step) = steps.swap_remove(self.random.below(steps.len() as u64) as usize);
            self.leave(6, 30);
            println!("{name}, with {} MiB of data", data_bytes(self.cluster.data(0)) / MIB);
            step(self);
            self.cluster.nodes().for_each(|node| ok(&mut self.client(node), &["PING"]));
        }
    }

    fn finish(mut self) {
        self.views.clear();
        self.flush_all();
        until("the space returns", || {
            self.leave(24, 0);
            self.cluster.nodes().all(|node| data_bytes(self.cluster.data(node)) < 2 * MIB).then_some(())
        });
        self.checksum();
        self.verify();
        let logs: String = self.cluster.nodes().map(|node| self.cluster.stderr(node)).collect();
        let events =
            ["reclaimed", "cannot reclaim", "is held by", "was aborted", "installed a snapshot", "does not fit"];
        println!("{:?}", events.map(|event| (event, logs.matches(event).count())));
        self.cluster.nodes().for_each(|node| assert_eq!(self.cluster.stop(node), Some(0)));
    }
}

#[test]
fn disks_that_stay_nearly_full_stop_no_node_and_lose_nothing() {
    for seed in (seed()..).take(number("SPACE_SEEDS", 1)) {
        println!("seed {seed}");
        let marks = ["--free-bytes-floor", FLOOR, "--ballast-bytes", "0"];
        let mut cluster = Plan::new("squeeze").flags(&SMALL).flags(&marks).prepare();
        let Some(disks) = cluster.nodes().map(|node| mount(cluster.data(node))).collect() else { return };
        cluster.start_all();
        let (dataset, random) = (Dataset::new(!seed), Random(seed));
        let mut squeeze = Squeeze { disks, cluster, dataset, random, views: Vec::new() };
        squeeze.write();
        (0..number("SPACE_ROUNDS", 1)).for_each(|_| squeeze.round());
        squeeze.finish();
    }
}
