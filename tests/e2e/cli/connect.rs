//! Every tool reaches a cluster in the same way, and with a user's rights.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Command;

use dstore_e2e::connect;
use dstore_testkit::cluster::Plan;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, SMALL, dstore_program, run, run_to_end, until};
use dstore_testkit::scratch::Scratch;
use dstore_testkit::spread;

fn tool(scratch: &Scratch, url: &str, line: &str) -> Command {
    let mut command = Command::new(dstore_program());
    command.current_dir(scratch.path()).env("DSTORE_CONNECT", url).args(line.split(' '));
    command
}

#[track_caller]
fn assert_refused(command: &mut Command, cause: &str) {
    let output = run_to_end(command, b"");
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
}

#[test]
fn every_tool_takes_a_url_with_tls_and_a_password() {
    let (scratch, address) = (Scratch::new("connect-tls"), format!("localhost:{}", free_ports(1)[0]));
    let url = format!("rediss://default:p%40ss@{address}/0");
    run(&mut tool(&scratch, &url, "cert tls"), b"");
    let [ca, cert, key] =
        ["ca.crt", "node.crt", "node.key"].map(|name| format!("{}/tls/{name}", scratch.path().display()));
    let node = Dstore::on(&scratch.directory("data")).flags(&SMALL).flags(&[
        "--tls-listen",
        &address,
        "--requirepass",
        "p@ss",
    ]);
    let _node = node
        .flags(&["--tls-ca-cert-file", &ca, "--tls-cert-file", &cert, "--tls-key-file", &key])
        .start(&scratch)
        .unwrap();
    let client = [("DSTORE_TLS_CERT_FILE", "tls/client.crt"), ("DSTORE_TLS_KEY_FILE", "tls/client.key")];
    let lines = "cluster status --wait=30; cluster split m; cluster ranges; cluster check; cluster placement --pause; cluster invite; \
        backup backups; backup list backups; export live.rdb; export backups --for valkey old.rdb; import live.rdb";
    for line in lines.split("; ") {
        run(tool(&scratch, &url, line).envs(client).env("DSTORE_TLS_CA_CERT_FILE", &ca), b"");
    }
    // Without a CA file, the machine's certificates count.
    assert_refused(tool(&scratch, &url, "cluster ranges").envs(client), "--tls-ca-cert-file");
    run(tool(&scratch, &url, "cluster ranges").envs(client).env("SSL_CERT_FILE", &ca), b"");
}

#[test]
fn a_user_manages_the_cluster_through_any_node() {
    let mut cluster = spread::start(Plan::new("connect-user").nodes(4).flags(&SMALL), "m");
    let ids = spread::ids(&cluster);
    let by = |node: usize, line: &str| {
        run(
            &mut tool(cluster.scratch(), &format!("redis://{}", cluster.address(node)), &format!("cluster {line}")),
            b"",
        )
    };
    for node in cluster.nodes() {
        assert!(by(node, "placement --json").contains("replicas"));
    }
    let ranges = spread::list(&cluster, 0);
    let node_that = |has| cluster.nodes().find(|node| ranges[0].has(&ids[*node]) == has).unwrap();
    let (from, to) = (node_that(true), node_that(false));
    assert!(by(to, "check").ends_with("all replicas agree\n"));
    by(to, &format!("move {} --from {} --to {}", ranges[0].id, ids[from], ids[to]));
    assert!(spread::list(&cluster, 0)[0].has(&ids[to]));
    until("the node hands over", || {
        let mut transfer = tool(cluster.scratch(), &cluster.address(to).to_string(), "cluster transfer-leader");
        run_to_end(&mut transfer, b"").status.success().then_some(())
    });
    assert!(by(to, &format!("remove {}", ids[to])).ends_with("is removed\n"));
    assert_eq!(cluster.wait_ended(to), Some(4));
}

#[test]
fn an_operator_needs_its_rights_and_is_audited() {
    let scratch = Scratch::new("connect-rights");
    let audit = scratch.path().join("audit");
    let node = Dstore::on(&scratch.directory("data")).flags(&SMALL).flags(&["--audit-log", audit.to_str().unwrap()]);
    let node = node.start(&scratch).unwrap();
    let mut client = connect(node.address());
    for words in [["JOIN", ""], ["REMOVE", "junk"]] {
        redis::cmd("KV.CLUSTER").arg(&words).exec(&mut client).unwrap_err();
    }
    assert_refused(
        &mut tool(&scratch, &node.address().to_string(), "cluster invite"),
        "a password, or use --cluster-secret-file",
    );
    let users = "user operator on >p ~* +kv.cluster +info +set\nuser checker on >p %R~* +kv.cluster|check\nuser tenant on >p ~app:* +@all\n\
        user reader on >p ~* +@all -@write\nuser viewer on >p %R~* +@all\n\
        user application on >p ~* +@all -@admin\nuser default on >p ~* &* +@all";
    redis::cmd("KV.LOADUSERS").arg(users).exec(&mut client).unwrap();
    let by = |user: &str, line: &str| tool(&scratch, &format!("redis://{user}:p@{}", node.address()), line);
    for user in ["tenant", "application", "checker"] {
        assert_refused(&mut by(user, "cluster placement --pause"), "NOPERM");
        assert_refused(&mut by(user, "cluster operations"), "NOPERM");
    }
    for user in ["reader", "viewer"] {
        for line in
            ["remove abcd --force", "move 1 --from abcd --to dcba", "placement --pause", "transfer-leader", "cancel 1"]
        {
            assert_refused(&mut by(user, &format!("cluster {line}")), "may write all keys");
        }
    }
    assert_refused(&mut by("operator", "cluster invite"), "a user with all rights");
    assert_refused(&mut by("operator", "cluster remove 0123456789abcdef --force"), "no node");
    assert_refused(&mut tool(&scratch, &node.address().to_string(), "cluster check"), "wants a password");
    run(&mut by("checker", "cluster check"), b"");
    for line in ["cluster status --wait=30", "cluster placement --pause"] {
        run(&mut by("operator", line), b"");
    }
    run(&mut by("reader", "cluster placement"), b"");
    // The first answer to an invitation is "pending", so the tool repeats it.
    for line in ["cluster invite", "cluster invite --withdraw"] {
        run(&mut by("default", line), b"");
    }
    let text = until("the last change is audited", || {
        std::fs::read_to_string(&audit).ok().filter(|text| text.contains("INVITE, withdrawn"))
    });
    let audited: Vec<&str> = text.split('"').filter_map(|field| field.strip_prefix("KV.CLUSTER ")).collect();
    assert_eq!(audited, ["REMOVE 0123456789abcdef, forced", "PLACEMENT", "INVITE", "INVITE, withdrawn"], "{text}");
}
