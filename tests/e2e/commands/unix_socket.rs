//! Clients and tools at a node's Unix socket, the file of that socket, and a `redis.conf` that asks for one.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::write_secret;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{PATIENCE, SMALL, Server, Starting, dstore_program, run, run_to_end};
use dstore_testkit::python::oracle;
use dstore_testkit::scratch::Scratch;

/// The program, in the scratch directory.
fn dstore(scratch: &Scratch, line: &str) -> Command {
    let mut command = Command::new(dstore_program());
    command.current_dir(scratch.path()).args(line.split(' '));
    command
}

/// Starts a server, and waits for the line that says that it is ready. Its address is its first port, if it has one.
fn start(command: Command, scratch: &Scratch) -> Server {
    let ready = |line: &str| {
        let rest = line.split_once(" listens on ").or(line.split_once("eady to accept connections"))?.1;
        Some(rest.split(' ').next()?.parse().unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0))))
    };
    Server::start(command, scratch, "server.stderr", ready).unwrap()
}

fn node(scratch: &Scratch, flags: &str) -> Command {
    let mut command = dstore(scratch, &format!("start {flags}"));
    command.args(SMALL);
    command
}

fn cli(socket: &Path, line: &str) -> String {
    run(Command::new("redis-cli").arg("-s").arg(socket).args(line.split(' ')), b"").trim_end().to_owned()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// The number of TCP ports that a process listens on.
fn ports_of(pid: u32) -> usize {
    let links = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flat_map(|entry| fs::read_link(entry?.path()));
    let own = Vec::from_iter(links.map(|link| link.display().to_string()));
    let tables =
        ["tcp", "tcp6"].map(|table| fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines()).map(|row| Vec::from_iter(row.split_whitespace()));
    rows.filter(|row| row[3] == "0A" && own.contains(&format!("socket:[{}]", row[9]))).count()
}

#[test]
fn a_converted_configuration_listens_on_the_socket_alone_as_redis_does() {
    let scratch = Scratch::in_memory("socket");
    let socket = scratch.directory("run").join("a b.sock");
    fs::create_dir(scratch.path().join("run/conf.d")).unwrap();
    fs::write(scratch.path().join("run/conf.d/1.conf"), "\"Port\"\t'0'\r\nUNIXSOCKETPERM 0660\r\n").unwrap();
    fs::write(scratch.path().join("run/conf.d/.hidden.conf"), "maxclients 3\n").unwrap();
    let text = b"port 1\r\nmaxclients 77\r\ndir run\r\ninclude c*.d/*.conf\r\ninclude none/*\r\n# f\xfcr\rport 2\r\n\
        unixsocket other\r\nunixsocket \"a\\x20b.sock\"\r\nproto-max-bulk-len 2M\r\nsave ''\r\n";
    fs::write(scratch.path().join("redis.conf"), text).unwrap();
    let look = |server: Server| {
        let names = ["port", "unixsocketperm", "maxclients", "proto-max-bulk-len"];
        let seen =
            (names.map(|name| cli(&socket, &format!("CONFIG GET {name}"))), mode(&socket), ports_of(server.pid()));
        assert_eq!(server.stop().code(), Some(0));
        assert!(!socket.exists(), "a server that stops removes its socket");
        seen
    };
    let mut redis = Command::new(oracle());
    redis.current_dir(scratch.path()).arg("redis.conf");
    let expected = look(start(redis, &scratch));
    assert_eq!((expected.1, expected.2), (0o660, 0));

    let lacking = run_to_end(&mut dstore(&scratch, "convert redis.conf"), b"");
    let why = String::from_utf8_lossy(&lacking.stderr);
    assert!(lacking.status.code() == Some(1) && why.contains("say: include. --skip-directives"), "{why}");
    let toml = run(&mut dstore(&scratch, "convert redis.conf --skip-directives"), b"");
    assert!(toml.contains("unixsocket = ") && !toml.contains("listen = "), "{toml}");
    fs::write(scratch.path().join("dstore.toml"), toml).unwrap();
    assert_eq!(look(start(dstore(&scratch, "start --config dstore.toml"), &scratch)), expected);
}

#[test]
fn a_client_of_the_socket_is_shown_and_trusted_as_in_redis() {
    for threads in [0, 2] {
        let scratch = Scratch::in_memory("socket");
        let flags = format!("--data-dir data --unixsocket s --listen 127.0.0.1:0 --io-threads {threads}");
        let (server, socket) = (start(node(&scratch, &flags), &scratch), scratch.path().join("s"));
        let path = socket.display();
        assert_eq!((mode(&socket), ports_of(server.pid())), (0o700, 1));
        assert_eq!(cli(&socket, "SET a 1"), "OK");
        let mut by_port = connect(server.address());
        assert_eq!(redis::cmd("GET").arg("a").query::<u8>(&mut by_port).unwrap(), 1);
        let of_port: String = redis::cmd("CLIENT").arg("INFO").query(&mut by_port).unwrap();
        assert!(of_port.contains(" addr=127.0.0.1:") && of_port.contains(" flags=N "), "{of_port}");
        let own = cli(&socket, "CLIENT INFO");
        assert!(own.contains(&format!(" addr={path}:0 laddr={path}:0 ")) && own.contains(" flags=U "), "{own}");
        assert_eq!(cli(&socket, "CONFIG GET unixsocket*"), format!("unixsocket\n{path}\nunixsocketperm\n0"));
        assert!(cli(&socket, "INFO server").contains(&format!("listener1:name=unix,bind={path}")));

        let mut monitor = UnixStream::connect(&socket).unwrap();
        monitor.set_read_timeout(Some(PATIENCE)).unwrap();
        monitor.write_all(b"MONITOR\r\n").unwrap();
        let mut lines = BufReader::new(monitor).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "+OK");
        assert_eq!(cli(&socket, "GET a"), "1");
        assert!(lines.any(|line| line.ends_with(&format!("[0 unix:{path}] \"GET\" \"a\""))));

        assert_eq!(cli(&socket, "CONFIG SET protected-mode yes"), "OK");
        assert_eq!(cli(&socket, "GET a"), "1");
        assert_eq!(cli(&socket, "CONFIG SET requirepass secret"), "OK");
        assert!(cli(&socket, "GET a").starts_with("NOAUTH"));
        assert_eq!(cli(&socket, "--no-auth-warning -a secret GET a"), "1");
    }
}

#[test]
fn only_the_socket_of_a_dead_process_is_replaced() {
    let scratch = Scratch::in_memory("socket");
    let (socket, flags) = (scratch.path().join("s"), "--data-dir data --unixsocket s --unixsocketperm 666");
    let mut first = start(node(&scratch, flags), &scratch);
    assert_eq!(cli(&socket, "SET a 1"), "OK");
    let second = |path| run_to_end(&mut node(&scratch, &format!("--data-dir other --unixsocket {path}")), b"");
    refused(&second("s"), "another process listens there");
    assert_eq!(cli(&socket, "GET a"), "1");
    fs::write(scratch.path().join("file"), "kept").unwrap();
    refused(&second("file"), "no socket");
    assert_eq!(fs::read_to_string(scratch.path().join("file")).unwrap(), "kept");
    refused(&second("absent/s"), "No such file");

    first.kill();
    assert!(socket.exists());
    let _again = start(node(&scratch, flags), &scratch);
    assert_eq!((cli(&socket, "GET a"), mode(&socket)), ("1".to_owned(), 0o666));
}

#[test]
fn the_tools_reach_nodes_that_have_only_sockets() {
    let scratch = Scratch::in_memory("socket");
    write_secret(&scratch, "secret", "a secret of the cluster of sockets");
    let peers = Vec::from_iter(free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")));
    let spawn = |(at, peer)| {
        let cluster = format!("--peers {} --peer-listen {peer} --cluster-secret-file secret", peers.join(","));
        let command = node(&scratch, &format!("--data-dir data{at} --unixsocket s{at} {cluster}"));
        Starting::spawn(command, &scratch, &format!("{at}.stderr"))
    };
    let _nodes = Vec::from_iter(peers.iter().enumerate().map(spawn));
    let tool = |line: &str| run(&mut dstore(&scratch, line), b"");
    let status = tool("cluster status --wait=60 --connect ./s0");
    assert!(status.contains("3 of 3"), "{status}");
    for at in 0..3 {
        let socket = scratch.path().join(format!("s{at}"));
        assert_eq!(cli(&socket, &format!("SET key{at} 1")), "OK");
        // No client can be sent to the socket of another node.
        assert!(cli(&socket, "ROLE").starts_with("master"));
        assert!(cli(&socket, "CLUSTER INFO").contains("cluster_state:ok"));
    }
    let url = format!("unix://{}/s1", scratch.path().display());
    assert!(tool(&format!("export dump.rdb --connect {url}")).contains("3 keys"));
    assert_eq!(cli(&scratch.path().join("s0"), "DEL key0 key1 key2"), "3");
    tool(&format!("import dump.rdb --existing delete --connect {url}"));
    assert_eq!(cli(&scratch.path().join("s2"), "EXISTS key0 key1 key2"), "3");
    tool("cluster check --connect unix:./s2");
}
