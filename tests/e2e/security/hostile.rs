//! Clients that mean harm, or behave as if they did, against a real process: garbage, absurd lengths, thousands of idle
//! connections, one that never reads, slow senders. Others are served meanwhile, and memory stays bounded; the figures are
//! printed.
//!
//! `HOSTILE_IDLE=10000` opens that many idle connections, 500 otherwise (each takes two descriptors of this machine).

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use dstore_e2e::connect;
use dstore_testkit::process::{self, Dstore, PATIENCE, Refused, Server};
use dstore_testkit::scratch::Scratch;

/// Bounds that a test meets within its time.
const SMALL: [&str; 6] =
    ["--value-bytes-max", "1MiB", "--request-bytes-max", "2MiB", "--output-bytes-high-water", "64KiB"];

fn start(scratch: &Scratch) -> Server {
    Dstore::on(&scratch.directory("data")).flags(&SMALL).start(scratch).unwrap_or_else(|refused| panic!("{refused:?}"))
}

/// Resident memory of the server, in bytes.
fn resident(server: &Server) -> u64 {
    memory(server, "VmRSS:")
}

fn memory(server: &Server, which: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with(which)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10
}

/// The most that was ever resident.
fn peak(server: &Server) -> u64 {
    memory(server, "VmHWM:")
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn open(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// A client that behaves, through the `redis` crate.
fn assert_served(server: &Server) {
    let mut connection = connect(server.address());
    redis::cmd("SET").arg("fair").arg("play").exec(&mut connection).unwrap();
    assert_eq!(redis::cmd("GET").arg("fair").query::<String>(&mut connection).unwrap(), "play");
}

/// Writes until the server takes no more, or `most` bytes are gone. How many went.
fn push(stream: &mut TcpStream, bytes: &[u8], most: usize) -> usize {
    stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let mut written = 0;
    while written < most {
        match stream.write(bytes) {
            Ok(0) => break,
            Ok(some) => written += some,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => break,
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => break,
            Err(error) => panic!("{error}"),
        }
    }
    written
}

#[test]
fn garbage_and_absurd_lengths_end_their_connection_and_nothing_else() {
    let scratch = Scratch::new("garbage");
    let server = start(&scratch);
    let before = resident(&server);
    let hostile: [&[u8]; 8] = [
        b"*2147483647\r\n",
        b"*1000000000000\r\n",
        b"*1\r\n$2000000000\r\n",
        b"*1\r\n$-7\r\n",
        b"*-2147483649\r\n$1\r\n",
        b"\x00\xff\xfe\x16\x03\x01\x02\x00\r\n",
        b"POST / HTTP/1.1\r\nHost: a\r\n\r\nFLUSHALL\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    ];
    for bytes in hostile.iter().cycle().take(400) {
        let mut stream = open(&server);
        // The server may have closed before all is sent: that is what is wanted.
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        assert!(answer.len() < 1000, "{bytes:?}: {}", answer.len());
    }
    // A line without an end.
    let mut endless = open(&server);
    push(&mut endless, &[b'x'; 4096], 64 << 20);
    // However much the server read to throw it away: it has hung up, and what it kept is judged below.
    let mut answer = Vec::new();
    match endless.read_to_end(&mut answer) {
        Ok(_) => assert!(answer.starts_with(b"-ERR Protocol error"), "{}", String::from_utf8_lossy(&answer)),
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}"),
    }
    assert_served(&server);
    let after = resident(&server);
    println!("garbage: resident {:.1} MiB before, {:.1} MiB after", mib(before), mib(after));
    assert!(after < before + (64 << 20));
}

#[test]
fn idle_connections_cost_little() {
    let scratch = Scratch::new("idle");
    let count: usize = std::env::var("HOSTILE_IDLE").map_or(500, |text| text.parse().unwrap());
    let server = start(&scratch);
    assert_served(&server);
    let before = resident(&server);
    let mut idle: Vec<TcpStream> = Vec::with_capacity(count);
    while idle.len() + 10 < count {
        let mut stream = open(&server);
        stream.write_all(b"PING\r\n").unwrap();
        idle.push(stream);
    }
    for stream in &mut idle {
        let mut answer = [0; 7];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"+PONG\r\n");
    }
    assert_served(&server);
    let after = resident(&server);
    let each = after.saturating_sub(before) / idle.len() as u64;
    println!(
        "{} idle: resident {:.1} MiB before, {:.1} MiB with them, {each} bytes each",
        idle.len(),
        mib(before),
        mib(after)
    );
    assert!(each < 64 << 10, "{each} bytes for an idle connection");
}

#[test]
fn one_that_never_reads_is_made_to_wait() {
    let scratch = Scratch::new("deaf");
    let server = start(&scratch);
    let mut connection = connect(server.address());
    redis::cmd("SET").arg("big").arg(vec![b'x'; 900 << 10]).exec(&mut connection).unwrap();
    let before = resident(&server);
    let mut deaf: Vec<TcpStream> = (0..8).map(|_| open(&server)).collect();
    let requests = b"GET big\r\n".repeat(4096);
    let went: usize = deaf.iter_mut().map(|stream| push(stream, &requests, 16 << 20)).sum();
    assert_served(&server);
    let after = resident(&server);
    println!(
        "8 that never read: {:.1} MiB of requests for 0.9 MiB each went, resident {:.1} MiB before, {:.1} MiB after",
        mib(went as u64),
        mib(before),
        mib(after)
    );
    assert!(after < before + (256 << 20), "{after} bytes are resident");
}

#[test]
fn slow_senders_hold_up_nobody() {
    let scratch = Scratch::new("slow");
    let server = start(&scratch);
    let before = resident(&server);
    let mut slow: Vec<TcpStream> = (0..100).map(|_| open(&server)).collect();
    let request = b"*3\r\n$3\r\nSET\r\n$4\r\nslow\r\n$4\r\ndone\r\n";
    for byte in request {
        for stream in &mut slow {
            stream.write_all(&[*byte]).unwrap();
        }
        if byte.is_ascii_uppercase() {
            assert_served(&server);
        }
    }
    for stream in &mut slow {
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"+OK\r\n");
    }
    println!("slow senders: resident {:.1} MiB before, {:.1} MiB after", mib(before), mib(resident(&server)));
}

#[test]
fn one_client_too_many_is_told_so() {
    let scratch = Scratch::new("many");
    let flags = ["--clients-max", "5"];
    let server = Dstore::on(&scratch.directory("data")).flags(&flags).start(&scratch);
    let server = server.unwrap_or_else(|refused| panic!("{refused:?}"));
    let ping = |stream: &mut TcpStream| {
        // One that was refused may be gone before it has said anything.
        let _ = stream.write_all(b"PING\r\n");
        let mut answer = [0; 100];
        let count = stream.read(&mut answer).unwrap();
        String::from_utf8_lossy(&answer[..count]).into_owned()
    };
    let mut five: Vec<TcpStream> = (0..5).map(|_| open(&server)).collect();
    assert!(five.iter_mut().all(|stream| ping(stream) == "+PONG\r\n"));
    assert_eq!(ping(&mut open(&server)), "-ERR max number of clients reached\r\n");
    drop(five.pop());
    while ping(&mut open(&server)) != "+PONG\r\n" {}
    assert!(five.iter_mut().all(|stream| ping(stream) == "+PONG\r\n"));
}

/// A node whose process may open so many files: `ulimit` is the words behind that command. Its own files are so small that a
/// few megabytes of writes make new ones.
fn start_with_limit(scratch: &Scratch, ulimit: &str) -> Result<Server, Refused> {
    let node = Dstore::on(&scratch.directory("data")).flags(&process::SMALL);
    node.start_through(&["sh", "-c", &format!("ulimit {ulimit}; exec \"$@\""), "sh"], scratch)
}

/// Writes as much as makes the node open new files of every kind.
fn write_much(writer: &mut redis::Connection) {
    for number in 0..40 {
        redis::cmd("SET").arg(number).arg(vec![b'x'; 1 << 20]).exec(writer).unwrap();
    }
}

#[test]
fn idle_connections_leave_the_node_the_files_it_needs() {
    // The soft limit is no limit: it is raised to the hard one.
    let scratch = Scratch::new("descriptors");
    let server = start_with_limit(&scratch, "-S -n 300").unwrap();
    let mut writer = connect(server.address());
    let idle: Vec<TcpStream> = (0..400).map(|_| open(&server)).collect();
    write_much(&mut writer);
    drop(idle);
    assert_eq!(server.stop().code(), Some(0));

    // The hard one is: clients get what the files leave over, and are told so.
    let scratch = Scratch::new("descriptors");
    let server = start_with_limit(&scratch, "-n 500").unwrap();
    let warning = server.stderr();
    assert!(warning.contains("clients_max is 10000") && warning.contains("500 open files"), "{warning}");
    let mut writer = connect(server.address());
    let idle: Vec<TcpStream> = (0..600).map(|_| open(&server)).collect();
    write_much(&mut writer);
    drop(idle);
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn a_node_that_may_open_too_few_files_says_so_and_does_not_start() {
    let scratch = Scratch::new("descriptors");
    let refused = start_with_limit(&scratch, "-n 200").unwrap_err();
    assert_eq!(refused.status.code(), Some(1), "{}", refused.stderr);
    assert!(refused.stderr.contains("may open 200 files; a node needs "), "{}", refused.stderr);
}

/// A node with a password.
fn start_closed(scratch: &Scratch, flags: &[&str]) -> Server {
    Dstore::on(&scratch.directory("data")).flags(&["--requirepass", "open"]).flags(flags).start(scratch).unwrap()
}

#[test]
fn a_stranger_costs_kilobytes_until_it_tells_the_password() {
    let scratch = Scratch::new("strangers");
    let server = start_closed(&scratch, &[]);
    let before = peak(&server);
    let mut strangers: Vec<TcpStream> = (0..60).map(|_| open(&server)).collect();
    let piece = vec![b'x'; 1 << 20];
    for (number, stranger) in strangers.iter_mut().enumerate() {
        if number % 3 == 0 {
            // Replies that nobody reads.
            push(stranger, &b"GET x\r\n".repeat(4096), 8 << 20);
        } else if stranger.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$60000000\r\n").is_ok() {
            push(stranger, &piece, 10 << 20);
        }
    }
    let after = peak(&server);
    println!("60 strangers: at most {:.1} MiB before, {:.1} MiB after", mib(before), mib(after));
    assert!(after < before + (30 << 20), "{after} bytes were resident");

    // What follows the password in the same breath is no stranger's.
    let mut friend = open(&server);
    let value = "v".repeat(1 << 20);
    write!(friend, "AUTH open\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\nSTRLEN k\r\n", value.len()).unwrap();
    let expected = b"+OK\r\n+OK\r\n:1048576\r\n";
    let mut answer = vec![0; expected.len()];
    friend.read_exact(&mut answer).unwrap();
    assert_eq!(String::from_utf8_lossy(&answer), String::from_utf8_lossy(expected));
}

#[test]
fn strangers_keep_nobody_out_and_are_sent_away() {
    let scratch = Scratch::new("silent");
    let server = start_closed(&scratch, &["--clients-max", "5"]);
    let mut silent: Vec<TcpStream> = (0..5).map(|_| open(&server)).collect();
    let hello = |stream: &mut TcpStream| {
        stream.write_all(b"AUTH open\r\nPING\r\n").unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"+OK\r\n+PONG\r\n");
    };
    let mut friends: Vec<TcpStream> = (0..3).map(|_| open(&server)).collect();
    friends.iter_mut().for_each(hello);
    let mut answer = String::new();
    silent.remove(4).read_to_string(&mut answer).unwrap();
    assert_eq!(answer, "-ERR no authentication within 10 s\r\n");
    friends.iter_mut().for_each(hello);
}

/// A node whose clients may take 16 MiB together.
fn start_small(scratch: &Scratch) -> Server {
    Dstore::on(&scratch.directory("data")).flags(&process::SMALL).start(scratch).unwrap()
}

/// The node says that it closed clients, and one that takes little is still served.
fn assert_bounded(server: &Server, modest: &mut redis::Connection, before: u64) {
    redis::cmd("SET").arg("fair").arg("play").exec(modest).unwrap();
    let after = peak(server);
    assert!(after < before + (80 << 20), "at most {:.1} MiB before, {:.1} MiB after", mib(before), mib(after));
    let begun = Instant::now();
    while !server.stderr().contains("WARN closed client 127.0.0.1:") {
        assert!(begun.elapsed() < PATIENCE, "{}", server.stderr());
    }
}

#[test]
fn those_who_do_not_read_are_bounded_together() {
    let scratch = Scratch::new("deaf");
    let server = start_small(&scratch);
    let mut modest = connect(server.address());
    redis::cmd("SET").arg("big").arg(vec![b'x'; 1 << 20]).exec(&mut modest).unwrap();
    let before = peak(&server);
    let mut deaf: Vec<TcpStream> = (0..200).map(|_| open(&server)).collect();
    for stream in &mut deaf {
        // Enough for what the kernel's buffers take, and more.
        let _ = stream.write_all(&b"GET big\r\n".repeat(20));
    }
    assert_bounded(&server, &mut modest, before);
}

#[test]
fn transactions_that_are_only_queued_are_bounded_together() {
    let scratch = Scratch::new("queued");
    let server = start_small(&scratch);
    let mut modest = connect(server.address());
    redis::cmd("PING").exec(&mut modest).unwrap();
    let before = peak(&server);
    let mut hoarders: Vec<TcpStream> = (0..80).map(|_| open(&server)).collect();
    let request = [&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\n"[..], &vec![b'x'; 1_000_000], b"\r\n"].concat();
    for stream in &mut hoarders {
        let _ = stream.write_all(b"MULTI\r\n");
        // Whoever was closed cannot go on: that is what is wanted.
        let _ = stream.write_all(&request.repeat(3));
    }
    assert_bounded(&server, &mut modest, before);
}
