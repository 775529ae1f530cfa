//! Files with secrets and passwords, as editors and people write them.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Command;

use dstore_e2e::{call, refused};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Plan, write_secret};
use dstore_testkit::process::{Dstore, PATIENCE, dstore_program, run, run_to_end};
use dstore_testkit::scratch::Scratch;

#[test]
fn a_comment_in_the_secret_file_gets_no_invitation() {
    let (comment, secret) = ("# DSTORE cluster secret", "0123456789abcdef0123456789abcdef");
    let mut cluster = Plan::new("comment").prepare();
    write_secret(cluster.scratch(), "secret", &format!("{comment}\n#the-secret-of-last-year\n{secret}\n"));
    cluster.start_all();
    let peer = cluster.peer(cluster.leader()).to_string();
    let invite = |text: &str| {
        let mut command = Command::new(dstore_program());
        command.args(["cluster", "invite", "--peer", &peer, "--cluster-secret-file"]);
        run_to_end(command.arg(write_secret(cluster.scratch(), "other", text)), b"")
    };
    refused(&invite(comment), "has only comments");
    // Alone in its file, this word is a secret to the tool. So it is the node that refuses it.
    refused(&invite("#the-secret-of-last-year"), "another cluster secret");
    let invited = invite(&format!("\u{feff}{secret} # production\r\n"));
    assert!(invited.status.success(), "{invited:?}");
}

#[test]
fn a_password_is_one_line_of_its_file() {
    let scratch = Scratch::new("password-file");
    let file = |text: &str| write_secret(&scratch, "password", text).display().to_string();
    let node = Dstore::on(&scratch.directory("data"));
    let start = |flag: &str, value: &str| node.clone().flags(&[flag, value]).start(&scratch);
    let text = "\u{feff}# of the shop\r\n; since May\r\n=====\r\n\r\nhunter2";
    let server = start("--requirepass-file", &file(text)).unwrap();
    let mut client = Client::connect(server.address(), PATIENCE).unwrap();
    assert_eq!(call(&mut client, &["AUTH", "hunter2"]), Reply::Simple("OK".to_owned()));
    let status =
        ["cluster", "status", "--wait=30", "--node", &server.address().to_string(), "--password-file", &file(text)];
    run(Command::new(dstore_program()).args(status), b"");
    drop(server);
    for (text, why) in [
        ("hunter2\n\nEOF\n", "line 1 or line 3"),
        ("hunter2 # new", "a comment follows"),
        ("hunter2 #prod", "a comment follows"),
        ("# none yet", "only comments"),
        ("; none yet", "only comments"),
        ("hunter2\0", "line 1 is no text"),
    ] {
        let stderr = start("--requirepass-file", &file(text)).map(drop).unwrap_err().stderr;
        assert!(stderr.contains(why) && !stderr.contains("hunter2"), "{stderr}");
    }
}
