//! Encrypted backups: every command works with the key, none works without it, and no stored file shows the data.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dstore_e2e::refused;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{Dstore, dstore_program, run, run_to_end};
use dstore_testkit::scratch::Scratch;

use crate::backup::ranges::{Following, PATIENT, path, query};
use crate::backup::{FILES, dstore};

pub(super) const KEY: &str = "e0e1e2e3e4e5e6e7e8e9eaebecedeeeff0f1f2f3f4f5f6f7f8f9fafbfcfdfeff\n";
/// The same key, as a Windows editor saves it in base64.
const KEY_IN_BASE64: &str = "\u{feff}4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8=\r\n";

pub(super) fn key_file(scratch: &Scratch, name: &str, text: &str) -> String {
    let file = scratch.path().join(name);
    fs::write(&file, text).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    file.to_str().unwrap().to_owned()
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

fn start_archive(cluster: &Cluster, key: &str) -> Following {
    let mut command = dstore(&["backup", &path(cluster, "backups"), "--follow", "--key-file", key]);
    command.args(["--connect", &cluster.address(0).to_string()]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut following = Following(command.spawn().unwrap());
    let mut lines = BufReader::new(following.0.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("archiving")));
    following
}

/// Checks that no file of a place has one of these texts, plain JSON, or data that Zstandard could unpack.
fn assert_hidden(place: &str, texts: &[&str]) {
    let marks = texts.iter().map(|text| text.as_bytes()).chain([&b"\"ranges\""[..], b"\x28\xb5\x2f\xfd"]);
    for (file, content) in files(Path::new(place)) {
        assert!(!marks.clone().any(|mark| content.windows(mark.len()).any(|it| it == mark)), "{}", file.display());
    }
}

#[test]
fn every_command_works_with_the_key() {
    let cluster = Plan::new("encrypted").nodes(1).flags(&FILES).flags(&PATIENT).cuts("m").start();
    let (node, place) = (cluster.address(0), path(&cluster, "backups"));
    let key = key_file(cluster.scratch(), "it's the key", KEY);
    let with_key = |arguments: &[&str]| run(dstore(arguments).args(["--key-file", &key]), b"");
    query::<()>(node, &["SET", "card", "in the backup"]);
    let following = start_archive(&cluster, &key);
    query::<()>(node, &["MSET", "address", "in the log", "zip", "in the log too"]);
    following.stop();
    query::<()>(node, &["FLUSHALL"]);
    start_archive(&cluster, &key_file(cluster.scratch(), "windows", KEY_IN_BASE64)).stop();
    assert_hidden(&place, &["card", "address", "in the"]);

    let listed = with_key(&["backup", "list", &place]);
    assert!(listed.lines().count() == 1 && listed.contains("restorable from"), "{listed}");
    assert!(
        with_key(&["backup", "history", &place, "zip", "--allow-unarchived"])
            .contains("created: string \"in the log too\"")
    );
    assert!(with_key(&["restore", &place, "--nodes", "2"]).contains(&format!(" --key-file \"{key}\"")));
    let events = with_key(&["backup", "events", &place, "--connect", &node.to_string(), "--allow-unarchived"]);
    let undo = events.lines().find_map(|line| line.strip_prefix("  dstore ")).unwrap();
    run(Command::new("bash").arg("-c").arg(format!("\"$0\" {undo} --allow-unarchived")).arg(dstore_program()), b"");
    assert_eq!(query::<[String; 2]>(node, &["MGET", "card", "address"]), ["in the backup", "in the log"]);

    let back_up = || with_key(&["backup", &place, "--connect", &node.to_string(), "--keep", "1"]);
    assert!(back_up().contains("removed: "));
    assert!(with_key(&["export", &place, &path(&cluster, "export.rdb")]).contains(": 3 keys"));
    let verified = run(dstore(&["backup", "verify", &place]).env("DSTORE_BACKUP_KEY_FILE", &key), b"");
    assert!(verified.starts_with("complete and undamaged"), "{verified}");
    let listed = with_key(&["backup", "list", &place]);
    assert!(with_key(&["backup", "remove", &place, listed.split(' ').next().unwrap()]).contains("is removed"));
}

#[test]
fn a_wrong_or_missing_key_is_named_and_changes_nothing() {
    let cluster = Plan::new("encrypted-refused").nodes(1).flags(&FILES).start();
    let (node, scratch) = (cluster.address(0).to_string(), cluster.scratch());
    let [encrypted, plain, out] = ["encrypted", "plain", "out"].map(|name| path(&cluster, name));
    let [key, other, short] = [("key", KEY), ("other", &KEY.replace('e', "a")), ("short", &KEY[..32])]
        .map(|(name, text)| key_file(scratch, name, text));
    run(&mut dstore(&["backup", &encrypted, "--connect", &node, "--key-file", &key]), b"");
    run(&mut dstore(&["backup", &plain, "--connect", &node]), b"");
    for (place, flags, error) in [
        (&encrypted, &[][..], "are encrypted: name their key with --key-file"),
        (&encrypted, &["--key-file", &other], "wrong key"),
        (&encrypted, &["--key-file", &short], "it encodes 16 bytes, and a key needs 32; make a new one with"),
        (&plain, &["--key-file", &key], "are not encrypted"),
    ] {
        let before = files(Path::new(place));
        let manifest = before.keys().find(|file| file.parent().unwrap().ends_with("backups")).unwrap();
        let name = manifest.file_name().unwrap().to_str().unwrap();
        for command in [
            &["backup", place, "--connect", &node, "--keep", "1"][..],
            &["backup", place, "--connect", &node, "--follow"],
            &["backup", "list", place],
            &["backup", "verify", place],
            &["backup", "remove", place, name],
            &["backup", "events", place],
            &["backup", "history", place, "k"],
            &["restore", place, "--data-dir", &out],
            &["export", place, &out],
            &["undo", place, "--connect", &node, "--at", name],
        ] {
            refused(&run_to_end(dstore(command).args(flags), b""), error);
        }
        assert!(files(Path::new(place)) == before && !Path::new(&out).exists(), "{error}");
    }
    for (file, content) in files(Path::new(&encrypted)).into_iter().filter(|(_, content)| !content.is_empty()) {
        let mut damaged = content.clone();
        damaged[40] ^= 1;
        fs::write(&file, damaged).unwrap();
        let verified = run_to_end(&mut dstore(&["backup", "verify", &encrypted, "--key-file", &key]), b"");
        refused(&verified, &format!("{} is damaged", file.display()));
        fs::write(&file, content).unwrap();
    }
}

/// Never write `encrypted.tar.xz` anew: users have backups like it.
#[test]
fn a_stored_encrypted_backup_stays_readable() {
    let scratch = Scratch::new("encrypted-stored");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/backup/encrypted.tar.xz");
    run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(scratch.path()), b"");
    let (key, data) = (key_file(&scratch, "key", KEY), scratch.path().join("data"));
    let mut restore = dstore(&["restore", "--key-file", &key, "--data-dir", data.to_str().unwrap()]);
    run(restore.arg(scratch.path().join("backups")), b"");
    let restored = Dstore::on(&data).flags(&FILES).start(&scratch).unwrap();
    assert_eq!(query::<[String; 2]>(restored.address(), &["MGET", "card", "address"]), ["in the backup", "in the log"]);
}
