//! TLS for clients: stock clients, refused certificates, renewed ones, and a middleman that alters what passes.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant, UNIX_EPOCH};

use dstore_testkit::process::{Dstore, PATIENCE, Server, dstore_program, run, run_to_end};
use dstore_testkit::python;
use dstore_testkit::scratch::Scratch;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

/// Makes certificates in a new directory called `name`.
fn certificates(scratch: &Scratch, name: &str) -> PathBuf {
    let dir = scratch.path().join(name);
    run(Command::new(dstore_program()).arg("cert").arg(&dir), b"");
    dir
}

fn start(scratch: &Scratch, certificates: &Path, flags: &[&str]) -> Server {
    let file = |name: &str| certificates.join(name).display().to_string();
    let (cert, key, authority) = (file("node.crt"), file("node.key"), file("ca.crt"));
    let tls = ["--tls-listen", "127.0.0.1:0", "--tls-cert-file", &cert, "--tls-key-file", &key];
    let node = Dstore::on(&scratch.directory("data")).flags(&tls).flags(&["--tls-ca-cert-file", &authority]);
    node.flags(flags).start(scratch).unwrap_or_else(|refused| panic!("{refused:?}"))
}

/// `redis-cli` with TLS. It trusts the authority in `authority`, and has the certificate `own` if there is one.
fn command(port: &str, authority: &Path, own: Option<(&Path, &str)>) -> Command {
    let mut command = Command::new("redis-cli");
    command.args(["-p", port, "--tls", "--cacert"]).arg(authority.join("ca.crt"));
    if let Some((dir, name)) = own {
        command.arg("--cert").arg(dir.join(format!("{name}.crt")));
        command.arg("--key").arg(dir.join(format!("{name}.key")));
    }
    command
}

/// The raw answer of a node to a client with a valid certificate.
fn cli(server: &Server, certificates: &Path, arguments: &[&str]) -> String {
    let mut command = command(&server.port(), certificates, Some((certificates, "client")));
    String::from_utf8(run_to_end(command.args(arguments), b"").stdout).unwrap().trim_end().to_owned()
}

/// Waits until the node has logged `text`.
fn wait_for_line(server: &Server, text: &str) {
    let begun = Instant::now();
    while !server.stderr().contains(text) {
        assert!(begun.elapsed() < PATIENCE, "no line with {text:?} in:\n{}", server.stderr());
        std::thread::sleep(Duration::from_millis(50)); // there is no event outside of the process
    }
}

#[test]
fn tls_1_2_can_be_refused() {
    let script = "import socket, ssl, sys\n\
        context = ssl.create_default_context(cafile=sys.argv[1])\n\
        context.maximum_version = ssl.TLSVersion.TLSv1_2\n\
        context.wrap_socket(socket.create_connection(('127.0.0.1', sys.argv[2])), server_hostname='localhost')";
    for (only, is_accepted) in [("false", true), ("true", false)] {
        let scratch = Scratch::new("tls");
        let dir = certificates(&scratch, "certificates");
        let server = start(&scratch, &dir, &["--tls-auth-clients", "no", "--tls13-only", only]);
        assert_eq!(cli(&server, &dir, &["ping"]), "PONG");
        let old =
            run_to_end(Command::new("python3").args(["-c", script]).arg(dir.join("ca.crt")).arg(server.port()), b"");
        assert_eq!(old.status.success(), is_accepted, "{old:?}");
    }
}

#[test]
fn stock_clients_talk_to_it() {
    let scratch = Scratch::new("tls");
    let dir = certificates(&scratch, "certificates");
    let server = start(&scratch, &dir, &[]);
    assert_eq!(cli(&server, &dir, &["set", "greeting", "hello"]), "OK");
    assert_eq!(cli(&server, &dir, &["get", "greeting"]), "hello");
    assert!(cli(&server, &dir, &["info", "server"]).contains("listener0:name=tls,bind=127.0.0.1"));
    assert_eq!(cli(&server, &dir, &["config", "get", "tls-auth-clients"]), "tls-auth-clients\nyes");
    assert!(cli(&server, &dir, &["client", "list"]).contains(&format!("laddr=127.0.0.1:{} ", server.port())));
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = python::interpreter(&here.join("requirements.txt"));
    run(Command::new(python).arg(here.join("e2e/security/tls.py")).arg(server.port()).arg(&dir), b"");
    let tool = |flags: &[&str]| {
        let mut command = Command::new(dstore_program());
        command.args(["cluster", "status", "--node", &format!("localhost:{}", server.port())]).args(flags);
        run_to_end(&mut command, b"")
    };
    let file = |name: &str| dir.join(name).display().to_string();
    let (authority, cert, key) = (file("ca.crt"), file("client.crt"), file("client.key"));
    let with = tool(&["--tls-ca-cert-file", &authority, "--tls-cert-file", &cert, "--tls-key-file", &key]);
    assert!(with.status.success(), "{with:?}");
    let backup = |flags: &[&str]| {
        let mut command = Command::new(dstore_program());
        command.arg("backup").arg(scratch.path().join("backups"));
        run_to_end(command.args(["--connect", &format!("localhost:{}", server.port())]).args(flags), b"")
    };
    let taken = backup(&["--tls-ca-cert-file", &authority, "--tls-cert-file", &cert, "--tls-key-file", &key]);
    assert!(taken.status.success(), "{taken:?}");
    let without = tool(&[]);
    assert!(String::from_utf8_lossy(&without.stderr).contains("this port is for clients with TLS"), "{without:?}");
}

/// Adds an authority to those in `dir`.
fn add_authority(dir: &Path) -> Issuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "another authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = KeyPair::generate().unwrap();
    let both = [std::fs::read_to_string(dir.join("ca.crt")).unwrap(), params.self_signed(&authority).unwrap().pem()];
    std::fs::write(dir.join("ca.crt"), both.concat()).unwrap();
    Issuer::new(params, authority)
}

#[test]
fn clients_without_a_valid_certificate_are_refused_and_the_reason_is_logged() {
    let scratch = Scratch::new("tls");
    let (dir, other) = (certificates(&scratch, "certificates"), certificates(&scratch, "other"));
    issue(&dir, &add_authority(&dir), ("expired", "client"), 1_600_000_000);
    let server = start(&scratch, &dir, &[]);
    let refused = |command: &mut Command, why: &str| {
        let Output { stdout, .. } = run_to_end(command.args(["set", "k", "v"]), b"");
        assert!(!stdout.starts_with(b"OK"), "{}", String::from_utf8_lossy(&stdout));
        // At most one line a second is logged, so the next case waits for its own.
        let begun = Instant::now();
        while !server.stderr().contains(why) {
            assert!(begun.elapsed() < PATIENCE, "no line with {why:?} in:\n{}", server.stderr());
            std::thread::sleep(Duration::from_millis(50)); // as long as the last line is less than a second old
            run_to_end(command, b"");
        }
    };
    let port = server.port();
    refused(&mut command(&port, &dir, None), "the peer has no certificate");
    refused(&mut command(&port, &dir, Some((&other, "client"))), "the peer's certificate is from an unknown authority");
    refused(&mut command(&port, &dir, Some((&dir, "expired"))), "the peer's certificate has expired");
    refused(&mut command(&port, &other, Some((&dir, "client"))), "the peer does not know the authority of this side");
    let plain = run_to_end(Command::new("redis-cli").args(["-p", &port, "ping"]), b"");
    let told = [plain.stdout, plain.stderr].concat();
    assert!(String::from_utf8_lossy(&told).contains("this port is for clients with TLS"), "{told:?}");
    assert_eq!(cli(&server, &dir, &["dbsize"]), "0");
}

/// Makes `NAME.crt` and `NAME.key` in `dir`, with this common name and valid until this Unix time.
fn issue(dir: &Path, issuer: &Issuer<'_, KeyPair>, (name, common_name): (&str, &str), expires_s: u64) {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.distinguished_name.push(DnType::OrganizationName, "default");
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expires_s);
    std::fs::write(dir.join(format!("{name}.crt")), params.signed_by(&key, issuer).unwrap().pem()).unwrap();
    std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
}

#[test]
fn a_certificate_names_its_user_and_its_sessions_resume_until_it_expires() {
    let now_s = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    for threads in ["0", "1"] {
        let scratch = Scratch::new("tls");
        let dir = certificates(&scratch, "certificates");
        let issuer = add_authority(&dir);
        issue(&dir, &issuer, ("pay", "pay"), now_s() + 86_400);
        let server = start(&scratch, &dir, &["--tls-auth-clients-user", "cn", "--io-threads", threads]);
        assert_eq!(cli(&server, &dir, &["acl", "setuser", "pay", "on", "+acl|whoami"]), "OK");
        assert_eq!(cli(&server, &dir, &["config", "set", "requirepass", "secret"]), "OK");
        assert!(cli(&server, &dir, &["acl", "whoami"]).starts_with("NOAUTH"));
        let script = |name: &str| {
            let mut command = Command::new("python3");
            command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/security/tickets.py"));
            command.arg(server.port()).arg(&dir).arg(name);
            command
        };
        run(&mut script("pay"), b"");
        if threads == "0" {
            // On a busy machine, the certificate may expire before its session was resumed once.
            let mut outputs = [2, 8, 32].into_iter().map(|lifetime_s| {
                let expires_s = now_s() + lifetime_s;
                issue(&dir, &issuer, ("brief", "pay"), expires_s);
                run_to_end(script("brief").arg(expires_s.to_string()), b"")
            });
            let output = outputs.find(|output| output.status.code() != Some(3)).unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    }
}

#[test]
fn new_certificates_are_used_without_a_restart() {
    let scratch = Scratch::new("tls");
    let (dir, new) = (certificates(&scratch, "certificates"), certificates(&scratch, "new"));
    let server = start(&scratch, &dir, &[]);
    assert_eq!(cli(&server, &dir, &["ping"]), "PONG");
    assert_eq!(cli(&server, &new, &["ping"]), "");
    std::fs::copy(new.join("ca.crt"), dir.join("ca.crt")).unwrap();
    std::fs::copy(new.join("node.crt"), dir.join("node.crt")).unwrap();
    wait_for_line(&server, "does not belong to the certificate");
    std::fs::copy(new.join("node.key"), dir.join("node.key")).unwrap();
    wait_for_line(&server, "the TLS certificates were replaced");
    assert_eq!(cli(&server, &new, &["ping"]), "PONG");
}

/// What a middleman does to the client's stream at a place behind the handshake.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Alteration {
    Nothing,
    Change,
    Add,
    Repeat,
    Swap,
    Cut,
}

/// Position of the alteration: behind the handshake, in the middle of the commands.
const ALTERED_AT: usize = 30_000;

fn alter(alteration: Alteration, piece: &mut Vec<u8>) {
    match alteration {
        Alteration::Nothing => {}
        Alteration::Change => piece[100] ^= 1,
        Alteration::Add => piece.insert(100, 23),
        Alteration::Repeat => piece.extend_from_within(..),
        Alteration::Swap => piece.rotate_left(500),
        Alteration::Cut => drop(piece.drain(100..150)),
    }
}

/// Passes one connection on to `server`, and alters 1000 bytes of the client's stream.
fn middleman(server: SocketAddr, alteration: Alteration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        let mut node = TcpStream::connect(server).unwrap();
        let (mut from_node, mut to_client) = (node.try_clone().unwrap(), client.try_clone().unwrap());
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from_node, &mut to_client);
            let _ = to_client.shutdown(std::net::Shutdown::Both);
        });
        let _ = std::io::copy(&mut (&mut client).take(ALTERED_AT as u64), &mut node);
        let mut piece = vec![0; 1000];
        client.read_exact(&mut piece).unwrap();
        alter(alteration, &mut piece);
        let _ = node.write_all(&piece);
        let _ = std::io::copy(&mut client, &mut node);
        let _ = node.shutdown(std::net::Shutdown::Write);
    });
    address
}

#[test]
fn what_a_middleman_alters_closes_the_connection_and_does_nothing_else() {
    let scratch = Scratch::new("tls");
    let dir = certificates(&scratch, "certificates");
    let server = start(&scratch, &dir, &[]);
    let count = 10_000;
    for alteration in [
        Alteration::Nothing,
        Alteration::Change,
        Alteration::Add,
        Alteration::Repeat,
        Alteration::Swap,
        Alteration::Cut,
    ] {
        cli(&server, &dir, &["flushall"]);
        let port = middleman(server.address(), alteration).port().to_string();
        let commands: String = (1..=count).map(|n| format!("RPUSH list {n}\r\n")).collect();
        let mut command = command(&port, &dir, Some((&dir, "client")));
        run_to_end(command.args(["--pipe", "--pipe-timeout", "60"]), commands.as_bytes());
        let list = cli(&server, &dir, &["lrange", "list", "0", "-1"]);
        let done = list.lines().count();
        assert!(list.lines().eq((1..=done).map(|n| n.to_string())), "{alteration:?}: {list}");
        assert_eq!(done == count, alteration == Alteration::Nothing, "{alteration:?}: {done}");
    }
}

#[test]
fn clients_that_never_finish_their_handshake_take_no_places_and_are_sent_away() {
    let scratch = Scratch::new("tls");
    let dir = certificates(&scratch, "certificates");
    let server = start(&scratch, &dir, &["--clients-max", "20"]);
    let mut idle: Vec<TcpStream> = (0..200).map(|_| TcpStream::connect(server.address()).unwrap()).collect();
    for stream in &mut idle {
        // The beginning of a handshake. Those that were replaced already may fail.
        let _ = stream.write_all(&[22, 3, 1]);
    }
    assert_eq!(cli(&server, &dir, &["ping"]), "PONG");
    for mut stream in idle {
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let ended = stream.read(&mut [0; 100]);
        assert!(
            matches!(ended, Ok(0)) || ended.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
        );
    }
}
