//! `dstore cluster` asks before it leaves the data with fewer copies, and says "no quorum" only when the nodes do.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Output;

use dstore_e2e::{ask, call, refused};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, SMALL, run_to_end, until};
use dstore_testkit::ranges::command;

fn attempt(cluster: &Cluster, via: usize, line: &str) -> Output {
    run_to_end(&mut command(&[cluster.address(via)], &Vec::from_iter(line.split(' '))), b"")
}

/// Standard output and error of a command that succeeds.
fn said(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn a_removal_that_costs_a_copy_needs_consent() {
    for sharding in ["true", "false"] {
        let mut cluster = Plan::new("fewer-nodes").flags(&SMALL).flags(&["--sharding", sharding]).start();
        for (node, loss) in [(2, "from 3 to 2, so one failed node stops"), (1, "from 2 to 1, so one lost disk loses")] {
            said(attempt(&cluster, 0, "status --wait=60"));
            let remove = format!("remove {}", cluster.id(node));
            refused(&attempt(&cluster, 0, &remove), loss);
            let text = said(attempt(&cluster, 0, &format!("{remove} --yes")));
            assert!(text.contains(&format!("only {node} of 3 voting copies")), "{text}");
            assert_eq!(cluster.wait_ended(node), Some(4));
        }
        let text = said(attempt(&cluster, 0, "status --wait=60"));
        assert!(text.contains("only 1 of 3 voting copies"), "{text}");
    }
}

#[test]
fn a_policy_with_fewer_copies_needs_consent_but_the_removal_of_a_dead_node_does_not() {
    let mut cluster = Plan::new("fewer-copies").flags(&SMALL).prepare();
    cluster.add_flags(2, &["--place", "site=b"]);
    cluster.start_all();
    said(attempt(&cluster, 0, "status --wait=60"));
    refused(&attempt(&cluster, 0, "placement --replicas 1"), "from 3 to 1, so one lost disk loses data");
    refused(&attempt(&cluster, 0, "placement --far-place site=b"), "from 3 to 2");
    assert!(said(attempt(&cluster, 0, "placement --json")).contains("\"replicas\": 3"));
    // Three nodes hold three copies in either case.
    for line in ["placement --replicas 5", "placement --replicas 3"] {
        said(attempt(&cluster, 0, line));
    }
    let id = cluster.id(2);
    cluster.kill(2);
    let text = said(attempt(&cluster, 0, &format!("remove {id}")));
    assert!(text.contains("only 2 of 3 voting copies"), "{text}");
    assert!(said(attempt(&cluster, 0, "placement --replicas 1 --yes --json")).contains("\"replicas\": 1"));
}

#[test]
fn a_leader_that_takes_no_more_clients_is_no_loss_of_the_quorum() {
    let mut cluster = Plan::new("full-leader").flags(&SMALL).flags(&["--clients-max", "8"]).start();
    said(attempt(&cluster, 0, "status --wait=60"));
    let (ids, mut held) = (Vec::from_iter(cluster.nodes().map(|node| cluster.id(node))), Vec::new());
    // On a slow machine, leadership may move meanwhile.
    let (text, other) = until("the leader is full", || {
        held.clear();
        let leader = cluster.leader();
        let other = cluster.others(leader)[0];
        let is_admitted = |client: &mut Client| matches!(client.call(&[b"PING"]), Ok(Reply::Simple(_)));
        let admitted = || {
            Client::connect(cluster.address(leader), PATIENCE)
                .ok()
                .and_then(|mut it| is_admitted(&mut it).then_some(it))
        };
        held.extend(std::iter::from_fn(admitted));
        let status = attempt(&cluster, other, "status");
        let text = String::from_utf8(status.stdout).unwrap();
        let leads = matches!(call(held.first_mut()?, &["INFO", "raft"]), Reply::Bulk(info) if String::from_utf8_lossy(&info).contains("raft_role:leader"));
        (leads && !status.status.success()).then(|| (text.replace(&ids[leader], "L"), other))
    });
    assert!(
        text.contains("degraded: cannot reach node L at") && text.contains("the others say that node L leads"),
        "{text}"
    );
    assert_eq!(ask(&cluster, other, &["SET", "k", "v"]), Reply::Simple("OK".to_owned()));

    cluster.kill_all();
    cluster.restart(other);
    until("the node says that it has no quorum", || {
        String::from_utf8_lossy(&attempt(&cluster, other, "status").stdout).contains("no quorum: 1 of 3").then_some(())
    });
}
