//! Who may do what, and where: files that others could read, and ports that are mixed up.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use dstore_e2e::{ask, connect, exchange};
use dstore_testkit::cluster::{Plan, write_secret};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, Server, dstore_program, run_to_end, wait_for_spare_segment};
use dstore_testkit::scratch::Scratch;

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn the_data_is_its_owners_alone() {
    let scratch = Scratch::new("access");
    let data = scratch.directory("data");
    std::fs::set_permissions(&data, PermissionsExt::from_mode(0o755)).unwrap();
    let server = Dstore::on(&data).flags(&SMALL).start(&scratch).unwrap();
    redis::cmd("SET").arg("k").arg("v").exec(&mut connect(server.address())).unwrap();
    wait_for_spare_segment(&data); // Its file is renamed when it is ready.
    assert_eq!(mode(&data), 0o700);
    let mut rooms = vec![data];
    while let Some(room) = rooms.pop() {
        for entry in std::fs::read_dir(&room).unwrap().map(Result::unwrap) {
            let path = entry.path();
            assert_eq!(mode(&path) & 0o077, 0, "{} can be read by others: {:o}", path.display(), mode(&path));
            if path.is_dir() {
                rooms.push(path);
            }
        }
    }
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn a_password_on_the_command_line_is_not_left_there() {
    let scratch = Scratch::new("access");
    for flags in [&["--requirepass", "hunter2"][..], &["--requirepass=hunter2"]] {
        let server = Dstore::on(&scratch.path().join("data")).flags(&SMALL).flags(flags).start(&scratch).unwrap();
        let arguments = std::fs::read(format!("/proc/{}/cmdline", server.pid())).unwrap();
        let arguments = String::from_utf8_lossy(&arguments);
        assert!(arguments.contains("--requirepass") && !arguments.contains("hunter2"), "{arguments}");
        assert_eq!(exchange(server.address(), b"AUTH hunter2\r\nQUIT\r\n"), "+OK\r\n+OK\r\n");
    }
}

#[test]
fn secrets_that_others_can_read_are_refused_and_others_taken() {
    let scratch = Scratch::new("access");
    let data = scratch.path().join("data");
    let password = write_secret(&scratch, "password", "hunter2\n");
    let secret = write_secret(&scratch, "secret", "as long as it has to be");
    let (password, secret) = (password.to_str().unwrap(), secret.to_str().unwrap());
    let with = |flags: &[&str]| Dstore::on(&data).flags(&SMALL).flags(flags);
    let peer = format!("127.0.0.1:{}", free_ports(1)[0]);
    for (file, flags) in [
        (password, vec!["--requirepass-file", password]),
        (secret, vec!["--peer-listen", &peer, "--cluster-secret-file", secret]),
    ] {
        std::fs::set_permissions(file, PermissionsExt::from_mode(0o666)).unwrap();
        let refused = run_to_end(&mut with(&flags).command(), b"");
        let line = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!(refused.status.code(), Some(1), "{line}");
        assert!(line.contains(&format!("(mode 0666): chmod 600 {file}")), "{line}");
        std::fs::set_permissions(file, PermissionsExt::from_mode(0o600)).unwrap();
    }
    let server = with(&["--requirepass-file", password]).start(&scratch).unwrap();
    assert!(exchange(server.address(), b"GET k\r\nQUIT\r\n").starts_with("-NOAUTH"));
    assert_eq!(exchange(server.address(), b"AUTH hunter2\r\nQUIT\r\n"), "+OK\r\n+OK\r\n");
}

#[test]
fn users_survive_a_restart_and_the_audit_log_tells_what_they_did() {
    let scratch = Scratch::new("access");
    let audit = scratch.path().join("audit.log");
    let start = || {
        let node = Dstore::on(&scratch.path().join("data")).flags(&SMALL);
        node.flags(&["--audit-log", audit.to_str().unwrap()]).start(&scratch).unwrap()
    };
    let server = start();
    assert_eq!(exchange(server.address(), b"ACL SETUSER ann on >hunter2 +get ~*\r\nQUIT\r\n"), "+OK\r\n+OK\r\n");
    assert_eq!(server.stop().code(), Some(0));
    let server = start();
    let replies = exchange(server.address(), b"AUTH ann hunter2\r\nGET k\r\nSET k v\r\nAUTH ann wrong\r\nQUIT\r\n");
    assert!(replies.starts_with("+OK\r\n$-1\r\n-NOPERM") && replies.contains("-WRONGPASS"), "{replies}");
    assert_eq!(server.stop().code(), Some(0));

    let text = std::fs::read_to_string(&audit).unwrap();
    assert_eq!(mode(&audit), 0o600);
    assert!(!text.contains("hunter2"), "{text}");
    let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let told = |line: &serde_json::Value| {
        let field = |name: &str| line[name].as_str().unwrap_or_default().to_owned();
        [field("event"), field("user"), field("what")].join("|")
    };
    assert_eq!(
        lines.iter().map(told).collect::<Vec<_>>(),
        [
            "changed|default|ACL SETUSER ann on >(redacted) +get ~*",
            "stopped||",
            "login|ann|",
            "refused|ann|command set (toplevel)",
            "login refused|ann|as ann",
            "stopped||",
        ]
    );
}

#[test]
fn a_node_listens_on_host_names() {
    let scratch = Scratch::new("access");
    let flags = ["--listen", "localhost:0", "--admin-listen", "localhost:0"];
    let server = Dstore::on(&scratch.path().join("data")).flags(&SMALL).flags(&flags).start(&scratch).unwrap();
    assert!(server.address().ip().is_loopback());
    assert_eq!(exchange(server.address(), b"PING\r\nQUIT\r\n"), "+PONG\r\n+OK\r\n");
}

#[test]
fn the_status_is_shown_to_a_user_right_after_the_quorum_is_lost() {
    let mut cluster = Plan::new("status").in_memory().start();
    let leader = cluster.leader();
    ask(&cluster, leader, &["ACL", "SETUSER", "ann", "on", ">pw", "+@all"]);
    cluster.others(leader).into_iter().for_each(|node| cluster.pause(node));
    let url = format!("redis://ann:pw@{}", cluster.address(leader));
    let output = run_to_end(Command::new(dstore_program()).args(["cluster", "status", "--connect", &url]), b"");
    assert!(!output.status.success() && said(&output).contains("no quorum"), "{}", said(&output));
}

fn said(output: &Output) -> String {
    [&output.stdout[..], &output.stderr[..]].concat().iter().map(|byte| char::from(*byte)).collect()
}

/// Two nodes that began as one, where each is for clients and for the other, and their secret.
struct Pair {
    servers: Vec<Server>,
    peers: Vec<String>,
    secret: String,
    scratch: Scratch,
}

impl Pair {
    fn start() -> Pair {
        let scratch = Scratch::new("access");
        let secret = write_secret(&scratch, "secret", "as long as it has to be").to_str().unwrap().to_owned();
        let peers: Vec<String> = free_ports(2).iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut pair = Pair { servers: Vec::new(), peers, secret, scratch };
        pair.add("first", 0, &[]);
        // A member may be named by the address for its clients here too.
        let first = pair.servers[0].address().to_string();
        pair.add("second", 1, &["--join", &first]);
        pair
    }

    fn add(&mut self, name: &str, place: usize, flags: &[&str]) {
        let dstore = Dstore::on(&self.scratch.path().join(name)).flags(&SMALL).flags(flags);
        let dstore = dstore.flags(&["--peer-listen", &self.peers[place], "--cluster-secret-file", &self.secret]);
        self.servers.push(dstore.start(&self.scratch).unwrap());
    }

    fn cluster(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(dstore_program());
        run_to_end(command.arg("cluster").args(arguments), b"")
    }

    /// `dstore cluster status`, asked at `address`, once both nodes are well.
    fn wait_for_status(&self, address: &str) -> String {
        let begun = Instant::now();
        loop {
            let output = self.cluster(&["status", "--node", address]);
            let text = said(&output);
            if output.status.success() && text.contains("healthy: 2 of 2\n") {
                return text;
            }
            assert!(begun.elapsed() < PATIENCE, "{text}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[test]
fn nodes_are_found_by_any_of_their_addresses_and_names() {
    let pair = Pair::start();
    let clients: Vec<String> = pair.servers.iter().map(|server| server.address().to_string()).collect();
    for address in [&clients[0], &pair.peers[1]] {
        let status = pair.wait_for_status(address);
        assert!(clients.iter().chain(&pair.peers).all(|shown| status.contains(shown.as_str())), "{status}");
    }
    let status = pair.wait_for_status(&clients[0]);
    let follower = status.lines().find(|line| line.contains("follower")).unwrap();
    let id = follower.split_whitespace().next().unwrap();
    let place = clients.iter().position(|address| follower.contains(address)).unwrap();
    let (follower, other) = (&clients[place], &clients[1 - place]);

    // Each protocol at the other's port is told where to go.
    let port = |address: &str| address.rsplit_once(':').unwrap().1.to_owned();
    let answer = exchange(pair.peers[0].parse().unwrap(), b"PING\r\n");
    assert!(answer.ends_with(&format!("clients connect to port {}\r\n", port(&clients[0]))), "{answer}");
    let answer = exchange(clients[0].parse().unwrap(), b"\0dstore\n and the rest of a greeting");
    assert!(answer.ends_with(&format!("connect to port {}\r\n", port(&pair.peers[0]))), "{answer}");

    let govern = |arguments: &[&str], at: &str| {
        let more = ["--peer", at, "--cluster-secret-file", &pair.secret];
        let output = pair.cluster(&[arguments, &more].concat());
        (output.status.code(), said(&output))
    };
    let (code, text) = govern(&["remove", "127.0.0.1:1"], &clients[0]);
    assert!(code == Some(1) && text.contains("there is no node 127.0.0.1:1 in this cluster"), "{text}");
    let (code, text) = govern(&["remove", "node2"], &clients[0]);
    assert!(code == Some(2) && text.contains("or one of its addresses"), "{text}");
    let (code, text) = govern(&["transfer-leader", "--to", &id[..8]], follower);
    assert!(code == Some(0) && text.contains(&format!("to node {id}")), "{text}");
    let (code, text) = govern(&["remove", "--yes", &follower.replace("127.0.0.1", "localhost")], other);
    assert!(code == Some(0) && text.contains(&format!("node {id} is removed\n")), "{text}");
    assert!(text.contains("only 1 of 3 voting copies"), "{text}");
}

#[test]
fn a_node_with_the_id_of_another_is_refused_and_both_say_why() {
    let mut pair = Pair::start();
    pair.wait_for_status(&pair.peers[0]);
    assert_eq!(pair.servers.pop().unwrap().stop().code(), Some(0));
    // Without its key, the directory is anybody's who has seen the id.
    std::fs::remove_file(pair.scratch.path().join("second/KEY")).unwrap();
    // With the cluster's records, the node itself would refuse to start.
    for part in ["second/data", "second/log"] {
        std::fs::remove_dir_all(pair.scratch.path().join(part)).unwrap();
    }
    pair.add("second", 1, &[]);
    let begun = Instant::now();
    let say_why = |server: &Server| server.stderr().contains("has another key than that node");
    while !pair.servers.iter().all(say_why) {
        assert!(begun.elapsed() < PATIENCE, "{}{}", pair.servers[0].stderr(), pair.servers[1].stderr());
        std::thread::sleep(Duration::from_millis(50));
    }
}
