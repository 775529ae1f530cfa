//! Backups go on in a bucket that protects its objects or moves them to cold storage, and after a process has left its claim there.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use dstore_e2e::refused;
use dstore_testkit::process::{Server, run, run_to_end, until};
use dstore_testkit::scratch::Scratch;

use super::http::{answer, error, serve};
use super::program::{Following, dstore, node, restore};
use super::service::Service;
use super::{keys, write};

fn take(endpoint: &str, place: &str, server: &Server, more: &[&str]) -> String {
    let said = run(dstore(endpoint, &["backup", place, "--connect", &server.address().to_string()]).args(more), b"");
    said.split_once(": ").unwrap().0.to_owned()
}

fn names(endpoint: &str, place: &str) -> Vec<String> {
    let listed = run(&mut dstore(endpoint, &["backup", "list", place]), b"");
    listed.lines().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn the_archive_goes_on_at_once_after_a_removal_was_killed() {
    let (scratch, service, place) = (Scratch::new("bucket-killed"), Service::shared(), "s3://backups/killed");
    let (server, port) = (node(&scratch, "node"), service.port());
    let old = take(&service.url(), place, &server, &[]);
    take(&service.url(), place, &server, &[]);
    // The removal gets no further than its claim. No listing gives the claim's age, so it never expires.
    let is_removing = Arc::new(Mutex::new(false));
    let flag = is_removing.clone();
    let proxy = serve(move |request| {
        if request.is("DELETE", "") {
            *flag.lock().unwrap() = true;
            return error(503, "SlowDown");
        }
        String::from_utf8(request.forward(port))
            .map_or_else(|binary| binary.into_bytes(), |text| text.replace("LastModified", "LastModifies").into_bytes())
    });
    let mut removal = dstore(&proxy, &["backup", "remove", place, &old]).spawn().unwrap();
    until("the removal begins", || is_removing.lock().unwrap().then_some(()));
    removal.kill().and_then(|()| removal.wait()).unwrap();

    write(&server, 0..10);
    Following::start(&scratch, &mut dstore(&proxy, &["backup", place]), server.address()).stop().unwrap();
    assert_eq!(keys(&restore(&scratch, &service.url(), &[place]).0), 10);
}

#[test]
fn backups_go_on_in_a_bucket_that_neither_replaces_nor_deletes_young_objects() {
    let (scratch, service, place) = (Scratch::new("bucket-young"), Service::shared(), "s3://backups/young");
    let (server, port) = (node(&scratch, "node"), service.port());
    write(&server, 0..10);
    let old = take(&service.url(), place, &server, &[]);
    let young = Mutex::new(HashSet::new());
    let proxy = serve(move |request| {
        let is_young = young.lock().unwrap().contains(&request.target);
        if is_young && request.method != "GET" {
            return error(403, "AccessDenied");
        }
        let answer = request.forward(port);
        // The answer to each upload is lost.
        if request.method == "PUT" && young.lock().unwrap().insert(request.target.clone()) {
            Vec::new()
        } else {
            answer
        }
    });
    let mut taken = Vec::new();
    for round in 1..4 {
        write(&server, 10 * round..10 * round + 10);
        taken.push(take(&proxy, place, &server, &["--keep", "1"]));
    }
    assert!(!taken.contains(&old) && names(&proxy, place) == taken);
    refused(&run_to_end(&mut dstore(&proxy, &["backup", "remove", place, &taken[0]]), b""), "AccessDenied");

    let following = Following::start(&scratch, &mut dstore(&proxy, &["backup", place]), server.address());
    write(&server, 40..50);
    following.stop().unwrap();
    assert!(run(&mut dstore(&proxy, &["backup", "verify", place]), b"").starts_with("complete and undamaged"));
    assert_eq!(keys(&restore(&scratch, &proxy, &[place, "--at", &taken[0]]).0), 20);
    assert_eq!(keys(&restore(&scratch, &proxy, &[place]).0), 50);
}

#[test]
fn a_manifest_in_cold_storage_stops_nothing_and_keeps_its_chunks() {
    let (scratch, service, place) = (Scratch::new("bucket-cold"), Service::shared(), "s3://backups/cold");
    let (server, port) = (node(&scratch, "node"), service.port());
    let [_, cold, _] = [0, 10, 20].map(|first| {
        write(&server, first..first + 10);
        take(&service.url(), place, &server, &[])
    });
    let name = cold.clone();
    let proxy = serve(move |request| {
        let is_cold = request.is("GET", &format!("/backups/{name}")) || request.is("GET", "/FORMAT");
        if is_cold { error(403, "InvalidObjectState") } else { request.forward(port) }
    });
    let listed = run(&mut dstore(&proxy, &["backup", "list", place]), b"");
    assert!(listed.lines().count() == 3 && listed.lines().nth(1).unwrap().contains("cold storage"), "{listed}");
    refused(&run_to_end(&mut dstore(&proxy, &["backup", "verify", place]), b""), "was not checked");
    assert_eq!(keys(&restore(&scratch, &proxy, &[place]).0), 30);

    take(&proxy, place, &server, &["--keep-for", "1ms"]);
    let left = names(&proxy, place);
    assert_eq!((left.len(), &left[0]), (3, &cold));
    assert_eq!(keys(&restore(&scratch, &service.url(), &[place, "--at", &cold]).0), 20);
    let newest = take(&proxy, place, &server, &["--keep", "1"]);
    assert_eq!(names(&proxy, place), [newest]);
}

#[test]
fn a_bucket_without_the_last_files_of_the_log_is_not_restored() {
    let (scratch, service, place) = (Scratch::new("bucket-tail"), Service::shared(), "s3://backups/tail");
    let (server, port) = (node(&scratch, "node"), service.port());
    let following = Following::start(&scratch, &mut service.dstore(&["backup", place]), server.address());
    write(&server, 0..10);
    following.stop().unwrap();
    let proxy = serve(move |request| match request.is("GET", "%2Fpoints") {
        true => answer(200, "<ListBucketResult/>"),
        false => request.forward(port),
    });
    refused(&run_to_end(&mut dstore(&proxy, &["backup", "verify", place]), b""), "has lost files");
    let mut restore = dstore(&proxy, &["restore", place, "--data-dir"]);
    refused(&run_to_end(restore.arg(scratch.path().join("refused")), b""), "has lost files");
}
