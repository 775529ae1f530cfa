//! Passwords, certificates and secrets are changed while nodes and tools run; settings last over a restart.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;

use dstore_e2e::{call, refused};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::write_secret;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, Server, Signal, dstore_program, run, run_to_end, send, until};
use dstore_testkit::scratch::Scratch;

use crate::backup::ranges::Following;

fn tool(scratch: &Scratch, line: &str) -> Command {
    let mut command = Command::new(dstore_program());
    command.current_dir(scratch.path()).args(line.split(' '));
    command
}

fn log_in(address: SocketAddr, password: &str) -> Option<Client> {
    let mut client = Client::connect(address, PATIENCE).unwrap();
    matches!(call(&mut client, &["AUTH", password]), Reply::Simple(_)).then_some(client)
}

fn wait_for_line(server: &Server, text: &str) {
    until(text, || server.stderr().contains(text).then_some(()));
}

/// `dstore backup --follow`, which prints into a file.
struct Archiver<'a> {
    following: Following,
    scratch: &'a Scratch,
}

impl<'a> Archiver<'a> {
    fn start(scratch: &'a Scratch, flags: &str) -> Archiver<'a> {
        let printed = File::create(scratch.path().join("printed")).unwrap();
        let mut command = tool(scratch, &format!("backup backups --follow {flags}"));
        let child = command.stdout(printed.try_clone().unwrap()).stderr(printed).spawn().unwrap();
        let mut archiver = Archiver { following: Following(child), scratch };
        archiver.wait_for("archiving");
        archiver
    }

    fn printed(&self) -> String {
        fs::read_to_string(self.scratch.path().join("printed")).unwrap()
    }

    fn wait_for(&mut self, text: &str) {
        until(text, || {
            assert!(self.following.0.try_wait().unwrap().is_none(), "{}", self.printed());
            self.printed().contains(text).then_some(())
        });
    }

    /// Stops it, and checks that it has archived everything behind its only backup.
    fn stop(mut self) {
        send(Signal::TERM, self.following.0.id());
        assert!(self.following.0.wait().unwrap().success(), "{}", self.printed());
        assert!(!self.printed().contains("a new backup follows"), "{}", self.printed());
    }
}

#[test]
fn a_backup_goes_on_whether_the_password_or_its_file_changes_first() {
    let (scratch, listen) = (Scratch::new("rotate-backup"), format!("127.0.0.1:{}", free_ports(1)[0]));
    let node =
        Dstore::on(&scratch.directory("data")).flags(&SMALL).flags(&["--listen", &listen, "--requirepass", "one"]);
    let mut server = node.start(&scratch).unwrap();
    write_secret(&scratch, "password", "one");
    let mut archiver = Archiver::start(&scratch, &format!("--connect {listen} --password-file password"));
    let say = |password: &str, words: &[&str]| {
        let mut client = until("the node knows the password", || log_in(listen.parse().unwrap(), password));
        call(&mut client, words)
    };
    let wait_for_backup = |password: &str, archiver: &mut Archiver<'_>| {
        until("the backup is connected", || {
            archiver.wait_for("archiving");
            let Reply::Bulk(list) = say(password, &["CLIENT", "LIST"]) else { return None };
            String::from_utf8_lossy(&list).contains("cmd=kv.").then_some(())
        });
    };
    say("one", &["CONFIG", "SET", "requirepass", "two"]);
    server.kill();
    server = node.start(&scratch).unwrap();
    archiver.wait_for("write the new one into password");
    write_secret(&scratch, "password", "two");
    wait_for_backup("two", &mut archiver);

    write_secret(&scratch, "password", "three");
    say("two", &["CLIENT", "KILL", "TYPE", "normal"]);
    wait_for_backup("two", &mut archiver);
    say("two", &["SET", "last", "write"]);
    archiver.stop();

    drop(server);
    let restored = scratch.path().join("restored");
    run(tool(&scratch, "restore backups --data-dir").arg(&restored), b"");
    let _server = Dstore::on(&restored).flags(&SMALL).flags(&["--listen", &listen]).start(&scratch).unwrap();
    assert_eq!(say("two", &["GET", "last"]), Reply::Bulk(b"write".to_vec()));
    // A password that was never right is a mistake in the setup.
    let mut wrong = tool(&scratch, &format!("backup other --follow --connect {listen} --password-file password"));
    refused(&run_to_end(&mut wrong, b""), "WRONGPASS");
}

#[test]
fn a_node_takes_a_new_password_from_its_file() {
    let scratch = Scratch::new("rotate-node");
    let file = write_secret(&scratch, "password", "one");
    let node =
        Dstore::on(&scratch.directory("data")).flags(&SMALL).flags(&["--requirepass-file", file.to_str().unwrap()]);
    let server = node.start(&scratch).unwrap();
    let (address, ok) = (server.address(), Reply::Simple("OK".to_owned()));
    let mut before = until("the node knows its users", || log_in(address, "one"));
    let open = call(&mut before, &["KV.LOADUSERS", "user default on nopass ~* &* +@all"]);
    assert!(matches!(&open, Reply::Error(why) if why.contains("without a password")), "{open:?}");
    write_secret(&scratch, "password", "");
    wait_for_line(&server, "the password stays as it is");
    assert!(log_in(address, "one").is_some() && log_in(address, "").is_none());
    write_secret(&scratch, "password", "two\n");
    wait_for_line(&server, "the password for clients has changed");
    assert!(log_in(address, "two").is_some() && log_in(address, "one").is_none());
    assert_eq!(call(&mut before, &["ACL", "SETUSER", "default", "-flushall"]), ok);
    write_secret(&scratch, "password", "three");
    until("the stored user has the new password", || log_in(address, "three"));
    assert!(log_in(address, "one").is_none() && log_in(address, "two").is_none());
}

#[test]
fn a_start_applies_a_password_that_has_changed_or_is_lacking() {
    let scratch = Scratch::new("rotate-start");
    let (file, ok) = (scratch.path().join("password"), Reply::Simple("OK".to_owned()));
    let node = || Dstore::on(&scratch.path().join("data")).flags(&SMALL);
    let server = node().start(&scratch).unwrap();
    let mut client = Client::connect(server.address(), PATIENCE).unwrap();
    assert_eq!(call(&mut client, &["ACL", "SETUSER", "default", "-flushall"]), ok);
    assert!(matches!(call(&mut client, &["ACL", "LOAD"]), Reply::Error(why) if why.contains("KV.LOADUSERS")));
    drop(server);
    // The file's password, the one that counts, and the one that CONFIG SET leaves behind.
    for (in_file, valid, next) in [("one", "one", "two"), ("one", "two", "two"), ("three", "three", "one")] {
        write_secret(&scratch, "password", in_file);
        let server = node().flags(&["--requirepass-file", file.to_str().unwrap()]).start(&scratch).unwrap();
        let mut client = until("the node knows its users", || log_in(server.address(), valid));
        for other in ["one", "two", "three"].into_iter().filter(|other| *other != valid) {
            assert!(log_in(server.address(), other).is_none(), "{other} with {in_file} in the file");
        }
        assert_eq!(call(&mut client, &["CONFIG", "SET", "requirepass", next]), ok);
    }
}

#[test]
fn a_renewed_certificate_keeps_its_names() {
    let scratch = Scratch::new("rotate-names");
    let cert = |flags: &str| run(&mut tool(&scratch, &format!("cert tls{flags}")), b"");
    cert(" --name db.example --name 10.0.0.1 --name fd00:0::1");
    let text = cert("");
    assert!(text.contains("reached as localhost, 127.0.0.1, ::1, db.example, 10.0.0.1, fd00::1\n"), "{text}");
    refused(&run_to_end(&mut tool(&scratch, "cert tls --drop-name db.exampel"), b""), "does not have that name");
    let server = with_tls(&scratch, "127.0.0.1:0").start(&scratch).unwrap();
    let text = cert(" --name new.example --drop-name DB.example");
    assert!(text.contains("::1, 10.0.0.1, fd00::1, new.example\n"), "{text}");
    wait_for_line(&server, "clients may refuse this node as db.example");
    fs::write(scratch.path().join("tls/node.crt"), "damaged").unwrap();
    refused(&run_to_end(&mut tool(&scratch, "cert tls"), b""), "give all names with --name");
}

/// A node with the certificates in the directory `tls`.
fn with_tls(scratch: &Scratch, listen: &str) -> Dstore {
    let [ca, cert, key] =
        ["ca.crt", "node.crt", "node.key"].map(|name| format!("{}/tls/{name}", scratch.path().display()));
    let node = Dstore::on(&scratch.directory("data")).flags(&SMALL).flags(&["--tls-listen", listen]);
    node.flags(&["--tls-ca-cert-file", &ca, "--tls-cert-file", &cert, "--tls-key-file", &key])
}

#[test]
fn a_backup_goes_on_with_the_certificates_of_another_authority() {
    let (scratch, listen) = (Scratch::new("rotate-authority"), format!("127.0.0.1:{}", free_ports(1)[0]));
    run(&mut tool(&scratch, "cert tls"), b"");
    let node = with_tls(&scratch, &listen);
    let mut server = node.start(&scratch).unwrap();
    let flags = format!(
        "--connect {listen} --tls-ca-cert-file tls/ca.crt --tls-cert-file tls/client.crt --tls-key-file tls/client.key"
    );
    let archiver = Archiver::start(&scratch, &flags);
    server.kill();
    fs::remove_dir_all(scratch.path().join("tls")).unwrap();
    run(&mut tool(&scratch, "cert tls"), b"");
    let _server = node.start(&scratch).unwrap();
    run(&mut tool(&scratch, &format!("cluster status --wait=60 {flags}")), b"");
    archiver.stop();
}

#[test]
fn a_node_starts_with_the_values_of_config_set() {
    let scratch = Scratch::new("config-set");
    let file = scratch.path().join("dstore.toml");
    let node = Dstore::on(&scratch.directory("data")).flags(&SMALL).flags(&["--config", file.to_str().unwrap()]);
    let start = |entries: &str| {
        fs::write(&file, format!("config_set = [{entries}]")).unwrap();
        node.start(&scratch)
    };
    for (entry, why) in [
        ("'timeout soon'", "timeout: argument couldn't be parsed"),
        ("'timeout'", "has no value"),
        ("'timeot 5'", "cannot change a setting of this name"),
        ("'maxmemory 1gb'", "lasts by itself"),
        ("'requirepass hunter2'", "lasts by itself"),
    ] {
        let stderr = start(entry).map(drop).unwrap_err().stderr;
        assert!(stderr.contains(why) && !stderr.contains("hunter2"), "{stderr}");
    }
    let server = start("'timeout 300', 'slowlog_log_slower_than=0', 'save \"60 5\"'").unwrap();
    let mut client = Client::connect(server.address(), PATIENCE).unwrap();
    let values = ["save", "60 5", "slowlog-log-slower-than", "0", "timeout", "300"];
    let expected = Reply::Array(values.map(|word| Reply::Bulk(word.into())).into());
    assert_eq!(call(&mut client, &["CONFIG", "GET", "timeout", "slowlog-log-*", "save"]), expected);
    assert!(matches!(call(&mut client, &["SLOWLOG", "LEN"]), Reply::Integer(1..)));
}
