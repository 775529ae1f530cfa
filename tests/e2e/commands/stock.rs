//! What stock clients rely on: cursors that fit a double, Sentinel's events, names that match certificates, and WAITAOF.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use dstore_e2e::{ask, call};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan, write_secret};
use dstore_testkit::namespaces::{Cut, Network};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, STEADY, dstore_program, run};
use dstore_testkit::scratch::Scratch;
use dstore_testkit::skipped::skipped;
use dstore_testkit::{npm, python};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

pub(super) fn script(name: &str) -> Command {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = here.join("e2e/commands/stock").join(name);
    if name.ends_with(".js") {
        return npm::node(&path);
    }
    let mut command = Command::new(python::interpreter(&here.join("requirements.txt")));
    command.arg(path);
    command
}

/// All parts of a node's reply, with spaces between them.
fn told(cluster: &Cluster, node: usize, request: &str) -> String {
    flat(&ask(cluster, node, &request.split(' ').collect::<Vec<_>>()))
}

fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(parts) => parts.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Simple(text) | Reply::Error(text) => text.clone(),
        Reply::Null => String::new(),
    }
}

#[test]
fn a_scan_finds_all_keys_with_its_cursor_in_a_double() {
    for (follower_reads, scripts) in [("false", &["scan.js", "scan.py"][..]), ("true", &["scan.js"])] {
        let cluster = Plan::new("scan").flags(&STEADY).flags(&["--follower-reads", follower_reads]).start();
        let port = cluster.address(cluster.others(cluster.leader())[0]).port().to_string();
        for name in scripts {
            run(script(name).arg(&port), b"");
        }
    }
}

fn clients_follow_the_leader_after(fault: fn(&mut Cluster, usize)) {
    let scripts = [("shop", script("failover.js")), ("mymaster", script("failover.py"))];
    let mut cluster = Plan::new("sentinel").flags(&STEADY).start();
    let ports: Vec<u16> = cluster.nodes().map(|node| cluster.address(node).port()).collect();
    let old = cluster.wait("all nodes name the leader", |cluster| {
        let leader = cluster.leader();
        let address = format!("127.0.0.1 {}", ports[leader]);
        cluster
            .nodes()
            .all(|node| told(cluster, node, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == address)
            .then_some(leader)
    });
    let mut clients = Vec::new();
    for ((name, mut command), follower) in scripts.into_iter().zip(cluster.others(old)) {
        let mut child = command.arg(ports[follower].to_string()).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "ready");
        clients.push((name, child, lines));
    }
    fault(&mut cluster, old);
    let (old, new) = (ports[old], ports[cluster.leader_besides(old)]);
    for (name, mut child, lines) in clients {
        assert_eq!(lines.collect::<Vec<_>>(), [format!("{name} 127.0.0.1 {old} 127.0.0.1 {new}"), new.to_string()]);
        assert!(child.wait().unwrap().success());
    }
}

#[test]
fn sentinel_clients_leave_a_leader_that_is_killed() {
    clients_follow_the_leader_after(Cluster::kill);
}

#[test]
fn sentinel_clients_leave_a_leader_that_hangs() {
    clients_follow_the_leader_after(Cluster::pause);
}

/// redis-py and ioredis write in Sentinel and in cluster mode, before and after the first node of their list loses its peers.
fn clients_go_on_writing_without(choose: fn(&Cluster) -> usize) {
    let network = match Network::new(3) {
        Ok(network) => Arc::new(network),
        Err(why) => return skipped(&format!("this machine or user cannot make network namespaces: {why}")),
    };
    let scripts = [("py", script("cut_off.py")), ("js", script("cut_off.js"))];
    let plan = Plan::new("cut-off").in_memory().in_network(network.clone());
    let cluster = plan.flags(&SMALL).flags(&["--request-timeout-ms", "1000"]).start();
    let first = choose(&cluster);
    let others = cluster.others(first);
    let list = cluster.addresses([first, others[0], others[1]]);
    let clients = scripts.map(|(key, script)| {
        let mut command = network.beside_clients(&script);
        command.args(list.iter().map(ToString::to_string)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "ready");
        (key, child, lines)
    });
    network.cut(first, Cut::Peers).unwrap();
    cluster.wait("the node knows no leader", |cluster| (cluster.raft(first)?.role == "candidate").then_some(()));
    clients.iter().for_each(|(_, child, _)| writeln!(child.stdin.as_ref().unwrap(), "go").unwrap());
    let ends = clients.map(|(key, mut child, lines)| (key, lines.collect::<Vec<_>>(), child.wait().unwrap()));
    for (key, lines, status) in ends {
        assert!(status.success() && lines == ["60"], "{key}: {lines:?}");
        let stored = cluster.wait("the majority answers", |cluster| {
            let mut client = cluster.dialer().connect(list[1], PATIENCE).ok()?;
            flat(&client.call(&[b"GET", key.as_bytes()]).ok()?).parse::<u64>().ok()
        });
        assert!(stored >= 60, "{key}: {stored}");
    }
}

#[test]
fn clients_go_on_writing_when_the_first_node_is_a_follower_that_is_cut_off() {
    clients_go_on_writing_without(|cluster| cluster.others(cluster.leader())[0]);
}

#[test]
fn clients_go_on_writing_when_the_first_node_is_the_leader_and_is_cut_off() {
    clients_go_on_writing_without(Cluster::leader);
}

#[test]
fn every_command_tells_the_announced_names_and_ports() {
    let mut cluster = Plan::new("announce").flags(&STEADY).prepare();
    cluster.nodes().for_each(|node| {
        cluster.add_flags(node, &["--behind-proxy", "--announce", &format!("n{node}.invalid:900{node}")])
    });
    cluster.start_all();
    let requests = [
        ("CLUSTER SLOTS", "H P", 3),
        ("CLUSTER SHARDS", "port P ip H endpoint H", 3),
        ("CLUSTER NODES", "H:P@", 3),
        ("INFO raft", "client=H:P,", 3),
        ("INFO replication", "ip=H,port=P,", 2),
        ("ROLE", "H P", 2),
        ("SENTINEL SENTINELS mymaster", "ip H port P", 2),
        ("SENTINEL REPLICAS mymaster", "ip H port P", 2),
        ("SENTINEL MASTERS", "ip H port P", 1),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "H P", 1),
    ];
    for (request, form, count) in requests {
        let names = [0, 1, 2].map(|n| form.replace('H', &format!("n{n}.invalid")).replace('P', &format!("900{n}")));
        let is_right = |text: String| names.iter().filter(|name| text.contains(*name)).count() == count;
        cluster
            .wait(request, |cluster| cluster.nodes().all(|node| is_right(told(cluster, node, request))).then_some(()));
    }
}

#[test]
fn a_node_tells_its_zone_as_valkey_does() {
    for (place, zone) in [("region=eu,zone=a", "a"), ("rack=1", "")] {
        let cluster = Plan::new("zone").nodes(1).flags(&["--place", place]).start();
        assert!(told(&cluster, 0, "INFO server").contains(&format!("\navailability_zone:{zone}\r")));
        assert_eq!(told(&cluster, 0, "CONFIG GET availability-zone"), format!("availability-zone {zone}"));
        let hello = told(&cluster, 0, "HELLO");
        assert_eq!(hello.split(" availability_zone ").nth(1), (!zone.is_empty()).then_some(zone));
    }
}

/// A CA, and a certificate for the name `localhost` alone with its key. The last two begin with `mark`.
fn certificates(scratch: &Scratch, mark: &str) -> [String; 3] {
    let (ca_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "CA of a test");
    (ca.is_ca, ca.key_usages) = (IsCa::Ca(BasicConstraints::Unconstrained), vec![KeyUsagePurpose::KeyCertSign]);
    let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
    let mut node = CertificateParams::new(["localhost".to_owned()]).unwrap();
    node.use_authority_key_identifier_extension = true;
    let pem = node.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap().pem();
    [("ca.crt", ca_pem), ("node.crt", format!("{mark}{pem}")), ("node.key", format!("{mark}{}", key.serialize_pem()))]
        .map(|(name, text)| write_secret(scratch, name, &text).display().to_string())
}

#[test]
fn clients_that_verify_certificates_are_sent_to_names() {
    let scratch = Scratch::new("names");
    let secret = write_secret(&scratch, "secret", "a secret for the nodes of one test").display().to_string();
    for (plain, mark) in [(&[][..], ""), (&["--listen", "127.0.0.1:0"], "\u{feff}")] {
        let [ca, certificate, key] = certificates(&scratch, mark);
        let ports = free_ports(6);
        let (name, peer) = (
            |node: usize| format!("localhost:{}", ports[node]),
            |node: usize| format!("127.0.0.1:{}", ports[3 + node]),
        );
        let _nodes = [0, 1, 2].map(|node| {
            let dstore = Dstore::on(&scratch.directory(&format!("data{}", ports[node])))
                .flags(&["--tls-listen", &name(node), "--tls-auth-clients", "no"])
                .flags(&["--tls-cert-file", &certificate, "--tls-key-file", &key])
                .flags(&["--peer-listen", &peer(node), "--cluster-secret-file", &secret])
                .flags(plain);
            let dstore = if node == 0 { dstore } else { dstore.flags(&["--join", &peer(0)]) };
            dstore.start(&scratch).unwrap()
        });
        let status = ["cluster", "status", "--wait=30", "--tls-ca-cert-file", &ca, "--node", &name(0)];
        let table = run(Command::new(dstore_program()).args(status), b"");
        assert!(table.contains("healthy: 3 of 3") && (0..3).all(|node| table.contains(&name(node))), "{table}");
        run(script("verifying.py").arg(&ca).args(ports[..3].iter().map(u16::to_string)), b"");
    }
}

#[test]
fn waitaof_counts_the_disks_that_have_a_write() {
    let mut cluster = Plan::new("waitaof").flags(&STEADY).start();
    let leader = cluster.leader();
    let follower = cluster.others(leader)[0];
    assert_eq!(told(&cluster, follower, "SET k 1"), "OK");
    assert_eq!(ask(&cluster, follower, &["WAITAOF", "0", "0", "0"]), Reply::Array(vec![Reply::Integer(1); 2]));
    assert_eq!(told(&cluster, follower, "WAITAOF 1 2 0"), "1 2");
    cluster.wait_all_equal();
    let mut client = Client::connect(cluster.address(leader), PATIENCE).unwrap();
    let mut say = |request: &str| flat(&call(&mut client, &request.split(' ').collect::<Vec<_>>()));
    assert_eq!(["SET k 2", "WAITAOF 1 2 0"].map(&mut say), ["OK", "1 2"]);
    assert_eq!(say("WAITAOF 2 0 0"), "ERR value is out of range, value must between 0 and 1");
    assert_eq!(say("WAITAOF 0 -1 0"), "ERR value is out of range, must be positive");
    assert_eq!(say("WAITAOF 0 0 -1"), "ERR timeout is negative");
    cluster.kill(follower);
    assert_eq!(["SET k 3", "WAITAOF 1 2 50"].map(&mut say), ["OK", "1 1"]);
    assert_eq!(["MULTI", "WAITAOF 1 2 0", "EXEC"].map(&mut say), ["OK", "QUEUED", "1 1"]);
    let unblock = format!("CLIENT UNBLOCK {}", say("CLIENT ID"));
    client.send(b"WAITAOF 1 2 0\r\n").unwrap();
    cluster.wait("the client waits", |cluster| (told(cluster, leader, &unblock) == "1").then_some(()));
    assert_eq!(flat(&client.receive().unwrap()), "1 1");
}
