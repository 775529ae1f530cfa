//! A proxy before the service answers wrongly, one kind of fault at a time.

use std::collections::HashSet;
use std::io::Write;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::RaftInfo;
use dstore_testkit::process::{Dstore, SMALL, Signal, run, run_to_end};
use dstore_testkit::scratch::Scratch;

use super::http::{answer, error, serve, serve_stream};
use super::program::{Following, dstore, node, restore};
use super::service::Service;
use super::{keys, write};

/// Stores ten keys in a backup, and ten more in the log behind it.
fn archive(scratch: &Scratch, endpoint: &str, place: &str) {
    let server = node(scratch, "node");
    write(&server, 0..10);
    let following = Following::start(scratch, &mut dstore(endpoint, &["backup", place]), server.address());
    write(&server, 10..20);
    following.stop().unwrap();
}

/// A proxy that answers each of these requests wrongly, the first time.
fn once(service: &Service, method: &'static str, part: &'static str, wrong: Vec<u8>) -> String {
    let (port, seen) = (service.port(), Mutex::new(HashSet::new()));
    serve(move |request| {
        let fails = request.is(method, part) && seen.lock().unwrap().insert(request.target.clone());
        if fails { wrong.clone() } else { request.forward(port) }
    })
}

/// A proxy that answers 503 while the flag is set.
fn switched(service: &Service) -> (String, Arc<AtomicBool>) {
    let (port, is_down) = (service.port(), Arc::new(AtomicBool::new(false)));
    let flag = is_down.clone();
    (serve(move |request| if flag.load(SeqCst) { error(503, "SlowDown") } else { request.forward(port) }), is_down)
}

#[test]
fn an_upload_is_repeated_if_200_does_not_confirm_it() {
    let service = Service::shared();
    for (name, wrong) in [("error", error(200, "InternalError")), ("page", answer(200, "<html>Log in</html>"))] {
        let (scratch, place) = (Scratch::new("bucket-put"), format!("s3://backups/put-{name}"));
        archive(&scratch, &once(&service, "PUT", "", wrong), &place);
        assert_eq!(keys(&restore(&scratch, &service.url(), &[&place]).0), 20);
    }
}

#[test]
fn a_wrong_answer_never_shortens_a_restore() {
    let (scratch, service, place) = (Scratch::new("bucket-get"), Service::shared(), "s3://backups/get");
    archive(&scratch, &service.url(), place);
    let internal = || error(200, "InternalError");
    for (part, wrong) in [("%2Fpoints", internal()), ("%2Fpoints", answer(200, "<html/>")), ("/get/", internal())] {
        assert_eq!(keys(&restore(&scratch, &once(&service, "GET", part, wrong), &[place]).0), 20, "{part}");
    }
    for (wrong, why) in [(error(404, "NoSuchKey"), "No such file"), (answer(200, ""), "is damaged")] {
        let mut command = dstore(&once(&service, "GET", "/points/", wrong), &["restore", place, "--data-dir"]);
        refused(&run_to_end(command.arg(scratch.path().join("refused")), b""), why);
    }
    // A manifest does not stay behind without its chunks.
    let list = || run(&mut service.dstore(&["backup", "list", place]), b"");
    let proxy = once(&service, "DELETE", "", answer(200, "<html/>"));
    run(&mut dstore(&proxy, &["backup", "remove", place, list().split(' ').next().unwrap()]), b"");
    assert_eq!(list(), "there are no backups yet\n");
}

#[test]
fn a_backup_counts_on_no_chunk_that_is_lost_or_in_cold_storage() {
    let (scratch, service, place) = (Scratch::new("bucket-lost"), Service::shared(), "s3://backups/lost");
    let (server, port) = (node(&scratch, "node"), service.port());
    write(&server, 0..10);
    let take = |endpoint: &str| dstore(endpoint, &["backup", place, "--connect", &server.address().to_string()]);
    let confirmed = b"HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: 0\r\nconnection: close\r\n\r\n".to_vec();
    refused(&run_to_end(&mut take(&once(&service, "PUT", "/chunks/", confirmed)), b""), "No such file");
    assert_eq!(run(&mut service.dstore(&["backup", "list", place]), b""), "there are no backups yet\n");
    run(&mut take(&service.url()), b"");
    let cold = serve(move |request| match request.forward(port) {
        listing if request.is("GET", "list-type") => String::from_utf8(listing)
            .unwrap()
            .replace("STANDARD</StorageClass>", "GLACIER</StorageClass> ")
            .into_bytes(),
        other => other,
    });
    assert!(!run(&mut take(&cold), b"").contains("grew by 0 B"));
}

#[test]
fn a_backup_is_not_taken_again_if_only_reading_its_manifest_back_has_failed() {
    let (scratch, service, place) = (Scratch::new("bucket-again"), Service::shared(), "s3://backups/again");
    let (server, port, reads) = (node(&scratch, "node"), service.port(), AtomicUsize::new(0));
    let proxy = serve(move |request| {
        let fails = request.is("GET", "/again/backups/") && reads.fetch_add(1, SeqCst) < 2;
        if fails { error(503, "SlowDown") } else { request.forward(port) }
    });
    let mut command = dstore(&proxy, &["backup", place]);
    let said = Following::start(&scratch, command.env("AWS_MAX_ATTEMPTS", "2"), server.address()).stop().unwrap();
    assert!(said.contains("trying again"), "{said}");
    assert_eq!(run(&mut service.dstore(&["backup", "list", place]), b"").lines().count(), 1);
}

#[test]
fn each_byte_of_the_log_is_uploaded_once() {
    let (scratch, service) = (Scratch::new("bucket-once"), Service::shared());
    let (server, port, uploads) = (node(&scratch, "node"), service.port(), Arc::new(Mutex::new(Vec::new())));
    let seen = uploads.clone();
    let proxy = serve(move |request| {
        let answer = request.forward(port);
        if request.is("PUT", "/points/") && answer.starts_with(b"HTTP/1.1 200") {
            seen.lock().unwrap().push((request.target.clone(), request.body.len()));
        }
        answer
    });
    let mut following =
        Following::start(&scratch, &mut dstore(&proxy, &["backup", "s3://backups/once"]), server.address());
    write(&server, 0..1000);
    following.wait("the keys are uploaded", |_| uploads.lock().unwrap().iter().any(|upload| upload.1 > 1000));
    following.stop().unwrap();
    let uploads = uploads.lock().unwrap();
    assert_eq!(uploads.iter().map(|upload| &upload.0).collect::<HashSet<_>>().len(), uploads.len(), "{uploads:?}");
}

#[test]
fn uploads_have_the_checksum_that_object_lock_demands() {
    let (scratch, service) = (Scratch::new("bucket-lock"), Service::shared());
    let port = service.port();
    // The service checks the value.
    let proxy = serve(move |request| {
        let lacks = request.method == "PUT" && request.header("content-md5").is_empty();
        if lacks { error(400, "InvalidRequest") } else { request.forward(port) }
    });
    archive(&scratch, &proxy, "s3://backups/lock");
}

#[test]
fn an_endpoint_may_have_a_path() {
    let (scratch, service, place) = (Scratch::new("bucket-path"), Service::shared(), "s3://backups/path");
    let port = service.port();
    let gateway = serve(move |request| {
        let mut request = request.clone();
        request.target = request.target.strip_prefix("/storage/s3").unwrap().to_owned();
        request.headers.push(("x-forwarded-prefix".to_owned(), "/storage/s3".to_owned()));
        request.forward(port)
    }) + "/storage/s3/";
    archive(&scratch, &gateway, place);
    assert_eq!(keys(&restore(&scratch, &gateway, &[place]).0), 20);
}

#[test]
fn endless_answers_are_cut_off() {
    const FLOOD_MIB: usize = 128;
    let (scratch, service, place) = (Scratch::new("bucket-flood"), Service::shared(), "s3://backups/flood");
    archive(&scratch, &service.url(), place);
    let files = ["FORMAT", "list-type", "/flood/backups/", "/chunks/", "/points/"].map(|part| (part, 200, "more than"));
    for (part, status, why) in files.into_iter().chain([("FORMAT", 403, "403")]) {
        let (port, is_all_read) = (service.port(), Arc::new(AtomicBool::new(false)));
        let flag = is_all_read.clone();
        let proxy = serve_stream(move |request, stream| {
            if !request.is("GET", part) {
                return stream.write_all(&request.forward(port));
            }
            write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n")?;
            (0..FLOOD_MIB).try_for_each(|_| stream.write_all(&vec![0; 1 << 20])).map(|()| flag.store(true, SeqCst))
        });
        let output = run_to_end(&mut dstore(&proxy, &["backup", "verify", place]), b"");
        assert!(!is_all_read.load(SeqCst), "{part}");
        refused(&output, why);
    }
    let pages = AtomicUsize::new(0);
    let looping = serve(move |request| {
        let token = format!("<NextContinuationToken>{}</NextContinuationToken>", pages.fetch_add(1, SeqCst));
        let page =
            format!("<ListBucketResult><Contents><Key>flood/backups/a</Key></Contents>{token}</ListBucketResult>");
        answer(200, if request.is("GET", "FORMAT") { "dstore backup 1\n" } else { &page })
    });
    refused(&run_to_end(&mut dstore(&looping, &["backup", "list", place]), b""), "listing does not end");
}

#[test]
fn a_stop_during_an_outage_says_what_is_missing() {
    let (scratch, service) = (Scratch::new("bucket-stop"), Service::shared());
    let (server, (proxy, is_down)) = (node(&scratch, "node"), switched(&service));
    let mut command = dstore(&proxy, &["backup", "s3://backups/stop"]);
    let following = Following::start(&scratch, command.env("AWS_MAX_ATTEMPTS", "1"), server.address());
    is_down.store(true, SeqCst);
    write(&server, 0..10);
    let said = following.stop().unwrap_err();
    assert!(said.contains("503 SlowDown") && said.contains("stopped without the last writes"), "{said}");
}

#[test]
fn a_new_backup_after_a_truncated_log_waits_for_the_bucket() {
    let (scratch, service, place) = (Scratch::new("bucket-gone"), Service::shared(), "s3://backups/gone");
    let node = Dstore::on(&scratch.path().join("node")).flags(&SMALL).flags(&["--archive-log-bytes-max", "1MiB"]);
    let (server, port, refusals) = (node.start(&scratch).unwrap(), service.port(), Arc::new(AtomicUsize::new(0)));
    let left = refusals.clone();
    let proxy = serve(move |request| {
        let fails = request.is("GET", "FORMAT") && left.swap(0, SeqCst) > 0;
        if fails { error(403, "AccessDenied") } else { request.forward(port) }
    });
    let mut following = Following::start(&scratch, &mut dstore(&proxy, &["backup", place]), server.address());
    following.signal(Signal::STOP);
    refusals.store(1, SeqCst);
    let mut connection = connect(server.address());
    let info: String = redis::cmd("INFO").arg("raft").query(&mut connection).unwrap();
    let applied = RaftInfo::parse(&info).unwrap().applied;
    let mut value = Vec::new();
    following.wait("the log is truncated", |_| {
        value = vec![value.first().map_or(0, |byte: &u8| byte.wrapping_add(1)); 500_000];
        redis::cmd("SET").arg("large").arg(&value).exec(&mut connection).unwrap();
        let read = redis::cmd("KV.BACKUP").arg("ENTRIES").arg(1).arg(applied + 3).exec(&mut connection);
        read.is_err_and(|error| error.code() == Some("GONE"))
    });
    following.signal(Signal::CONT);
    following.wait("it archives again", |said| said.matches("archiving").count() == 2);
    write(&server, 0..10);
    let said = following.stop().unwrap_err();
    assert!(said.contains("AccessDenied") && said.contains("the archive has a gap from"), "{said}");
    assert_eq!(keys(&restore(&scratch, &service.url(), &[place]).0), 11);
}
