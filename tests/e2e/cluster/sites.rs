//! Clusters with a second site. `cli/manual.rs` runs the whole procedure of the manual.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Command;
use std::time::{Duration, Instant};

use dstore_e2e::dataset::Dataset;
use dstore_e2e::recorder::Recorder;
use dstore_e2e::{ask, call, refused};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::delays::Delays;
use dstore_testkit::process::{PATIENCE, SMALL, dstore_program, run, run_to_end, until};
use dstore_testkit::ranges::{command, split};
use dstore_testkit::seed::seed;
use dstore_testkit::spread::{self, administer};
use serde_json::Value;

/// A cluster that has not started, with so many nodes in `site=a`, and then as many in `site=b`.
fn prepare(name: &str, each: usize) -> Cluster {
    let plan = Plan::new(name).in_memory().flags(&SMALL).flags(&["--replicas", &each.to_string()]);
    let mut cluster = plan.nodes(2 * each).prepare();
    for node in cluster.nodes() {
        cluster.add_flags(node, &["--place", if node < each { "site=a" } else { "site=b" }]);
    }
    cluster
}

/// Starts the cluster, cuts it, and waits until `site=b` is its second site.
fn start(cluster: &mut Cluster, cuts: &str) {
    cluster.start_all();
    split(cluster.address(0), cuts);
    administer(cluster, 0, &["placement", "--far-place", "site=b", "--yes"]);
    administer(cluster, 0, &["switch-site", "site=a"]);
}

fn status(cluster: &Cluster, via: usize, flags: &[&str]) -> String {
    String::from_utf8(run_to_end(command(&[cluster.address(via)], &["status"]).args(flags), b"").stdout).unwrap()
}

#[test]
fn after_the_loss_of_the_main_site_the_status_gives_a_command_that_recovers_the_far_copies() {
    let mut cluster = prepare("sites lost", 1);
    start(&mut cluster, "m");
    assert!(matches!(ask(&cluster, 0, &["MSET", "a", "1", "z", "2"]), Reply::Simple(_)));
    refused(&run_to_end(&mut command(&[cluster.address(0)], &["switch-site", "site=c"]), b""), "no node is in site=c");
    until("the second site has caught up", || {
        let status: Value = serde_json::from_str(&status(&cluster, 0, &["--json"])).unwrap();
        let site = &status["placement"]["second_site"];
        let is_applied = status["nodes"].as_array().unwrap().iter().all(|node| node["lag"] == 0);
        (is_applied && site["lag_seconds"] == 0 && site["lag_is_lower_bound"] == false).then_some(())
    });
    for field in ["dstore_second_site_lag_seconds", "dstore_second_site_lag_is_lower_bound"] {
        assert_eq!(cluster.info(0, "replication", field).unwrap(), "0");
    }

    cluster.kill(0);
    let text = until("the outage is seen", || Some(status(&cluster, 1, &[])).filter(|it| it.contains("\nno quorum")));
    let survivor = format!("copies of them survive on {}\n", cluster.address(1));
    assert!(["0 voting, 1 far", &survivor].iter().all(|part| text.contains(part)), "{text}");
    refused(&run_to_end(&mut command(&[cluster.address(1)], &["switch-site", "site=b"]), b""), "shows how to recover");
    let suggested = text.lines().find_map(|line| line.strip_prefix("  dstore ")).unwrap();
    let pasted = format!("\"$0\" {suggested} --yes");
    let recovery = run(Command::new("sh").args(["-c", &pasted]).arg(dstore_program()), b"");
    assert!(recovery.contains("site=b becomes the main site"), "{recovery}");

    let values = ["1", "2"].map(|value| Reply::Bulk(value.into()));
    assert_eq!(ask(&cluster, 1, &["MGET", "a", "z"]), Reply::Array(values.into()));
    let is_told = |text: &String| text.contains("second site site=a: no node is there") && text.contains("\nhealthy");
    let text = until("the lost site is the second one", || Some(status(&cluster, 1, &[])).filter(is_told));
    assert!(!text.contains("voting copies") && !text.contains("ANOTHER CLUSTER"), "{text}");

    // The lost site is rebuilt without `join`, and so founds a cluster of its own.
    let rebuilt = Plan::new("sites rebuilt").in_memory().flags(&SMALL).nodes(1).start();
    let both = run_to_end(&mut command(&[rebuilt.address(0), cluster.address(1)], &["status"]), b"");
    let text = String::from_utf8(both.stdout).unwrap();
    assert!(text.contains(&format!("ANOTHER CLUSTER, with other data, answers at {};", cluster.address(1))), "{text}");
    assert!(!both.status.success() && text.contains("\ndegraded: another cluster"), "{text}");
}

#[test]
fn a_site_that_has_lost_its_disks_founds_no_cluster_while_the_other_site_calls_it() {
    let plan = Plan::new("sites emptied").in_memory().flags(&SMALL).flags(&["--place", "site=a"]);
    let mut cluster = plan.nodes(1).start();
    cluster.join(0);
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data(0)).unwrap();
    let ended = cluster.try_restart(0).unwrap_err();
    assert_eq!(ended.status.code(), Some(4), "{ended:?}");
    let refusal = ended.stderr;
    assert!(refusal.contains("no new cluster is founded") && refusal.contains("--join"), "{refusal}");
}

#[test]
#[ignore = "measures time: make test-sites"]
fn a_switch_of_distant_sites_and_back_loses_nothing_and_pauses_writes_briefly() {
    const ROUND_TRIP: Duration = Duration::from_millis(40);
    let mut cluster = prepare("sites-switch", 3);
    let delays = Delays { round_trip: ROUND_TRIP, ..Delays::default() };
    delays.impose_between(&mut cluster, &dstore_program(), &[0, 0, 0, 1, 1, 1]).unwrap();
    start(&mut cluster, "list:0:3,list:0:6,1/k4,1/k8,1/kc");
    let (ids, mut data) = (spread::ids(&cluster), Dataset::new(seed()));
    let mut client = Client::connect(cluster.address(0), PATIENCE).unwrap();
    // The data set counts the keys of its database, and the recorder writes to the first.
    call(&mut client, &["SELECT", "1"]);
    (0..50).for_each(|_| data.add(&mut client, 100, 1000).unwrap());

    let (recorder, nodes) = (Recorder::start(&cluster, 2, seed()), Vec::from_iter(cluster.nodes()));
    let mut switches = Vec::new();
    for (site, main, far) in [("site=b", &ids[3..], 0), ("site=a", &ids[..3], 3)] {
        recorder.wait_for_writes(&nodes, 50);
        let began = recorder.now();
        print!("{}", run(&mut command(&[cluster.address(0)], &["switch-site", site]), b""));
        let took = Duration::from_nanos(recorder.now() - began);
        for range in spread::list(&cluster, 0) {
            assert!(range.voters.len() == 3 && range.voters.iter().all(|id| main.contains(id)), "{range:?}");
        }
        recorder.wait_for_writes(&nodes, 20);
        switches.push((site, took, began..recorder.now()));
        let sent = Instant::now();
        ask(&cluster, far, &["SET", "far", "1"]);
        assert!(sent.elapsed() >= ROUND_TRIP, "the second site is not distant");
    }
    let verdict = recorder.finish(&cluster);
    verdict.assert_clean();
    data.verify(&mut client);
    cluster.check();
    println!("{verdict}");
    for (site, took, period) in switches {
        let pause = nodes.iter().map(|node| verdict.gap_through(*node, period.start, period.end)).max().unwrap();
        println!("switch to {site}: {took:.1?}; longest pause of writes at any node: {pause:.2?}");
        assert!(pause <= Duration::from_secs(5));
    }
}
