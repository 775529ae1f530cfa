//! Slow requests, slow syncs, and advice that waits.

use dstore_node::{BackupAges, CertificateExpiry, Wait, WaitCause};

use super::*;

/// Ten seconds in which node 3 had a hundred slow requests, which waited for the disk of node 1.
fn slow_sample(at_s: u64, took_us: u64, key: &'static str) -> Arc<Sample> {
    let waits = |us| vec![Wait { cause: WaitCause::Sync.into(), node: 1, us }];
    let slow = SlowCommand {
        at_s,
        took_us,
        key: Some(key.into()),
        db: Some(0),
        waits: waits(took_us),
        ..SlowCommand::default()
    };
    let slow_waits = waits(100 * took_us);
    Arc::new(Sample { at_s, node: 3, slow_count: 100, slow_waits, slowest: vec![slow], ..Sample::default() })
}

#[test]
fn the_hour_of_a_dead_node_is_counted_and_listed_in_small_pages() {
    let hour = |_| {
        let sample = |at_s| {
            if at_s == 3700 { slow_sample(at_s, 900_000, "app:worst") } else { slow_sample(at_s, 20_000, "secret") }
        };
        ClusterOverview { now_s: 7199, history: (3000..7200).step_by(10).map(sample).collect(), ..cluster() }
    };
    let page = watch(&[0], "after=7170", hour);
    assert!(page.to_string().len() < 5000 && !page.to_string().contains("secret"), "{page}");
    assert_eq!(["count", "kept"].map(|name| page["slow_summary"][name].as_u64()), [36_000, 360].map(Some));
    assert_eq!(page["slow"][0]["at_s"], 7190);
    assert_eq!(
        page["slow"][0]["waits"],
        serde_json::json!([{ "cause": "sync", "node": "0000000000000001", "us": 20_000 }])
    );
    assert_eq!(watch(&[0], "slow=slowest", hour)["slow"][0]["key"], "app:worst");
    assert_eq!(watch(&[0], "minute=3660", hour)["slow_summary"]["count"], 600);
    assert_eq!(watch(&[0], "minute=x&skip=18446744073709551615", hour)["slow"][7]["at_s"], 3600);
}

#[test]
fn a_slow_disk_is_named_and_is_urgent_if_writes_wait_for_it() {
    let disks = |own_us, others_us| {
        changed(|node, overview| {
            overview.data_dir = "/data".to_owned();
            overview.sync_us = Some(if node == 1 { own_us } else { others_us });
        })
    };
    for (own_us, others_us, count) in [(9000, 100, 0), (30_000, 20_000, 0), (12_000, 900, 1), (60_000, 60_000, 3)] {
        let page = watch(&[0], "", |_| disks(own_us, others_us));
        assert!(warned(&page).len() == count && page["warnings"][0]["is_urgent"] != true, "{page}");
    }
    let page =
        watch(&[0], "", |_| ClusterOverview { history: vec![slow_sample(1000, 80_000, "k")], ..disks(80_000, 900) });
    let expected = "The disk of node 0000 (10.0.0.1:6379) is slow: a sync in /data takes 80 ms, and 0.9 ms on the other nodes. Writes wait for it.";
    assert_eq!(warned(&page), [expected]);
    for field in ["is_disk_slow", "is_disk_awaited"] {
        assert_eq!([0, 1, 2].map(|node| page["nodes"][node][field] == true), [true, false, false]);
    }
    let page = watch(&[0], "", |_| {
        let mut two = ClusterOverview { history: vec![slow_sample(1000, 80_000, "k")], ..disks(80_000, 900) };
        two.nodes.remove(&NodeId(3));
        two.nodes.values_mut().flatten().for_each(|overview| overview.members.truncate(2));
        two
    });
    assert!(warned(&page)[0].ends_with("Writes wait for it, because the data has only two copies."), "{page}");
}

#[test]
fn a_wait_for_a_processor_is_not_blamed_on_the_disk() {
    let page_of = |disk_us: u64, run_delay_us: u64, used_millicores| {
        watch(&[0], "", |_| {
            changed(|node, overview| {
                overview.sync_us = Some(if node == 1 { disk_us + run_delay_us } else { 900 });
                if node == 1 {
                    overview.sync_run_delay_us = run_delay_us;
                    overview.used_millicores = Some(used_millicores);
                    overview.allowed_millicores = Some(500);
                }
            })
        })
    };
    for (disk_us, run_delay_us, expected) in [
        (900, 5000, [false, false]),
        (900, 80_000, [false, true]),
        (80_000, 5000, [true, false]),
        (80_000, 60_000, [true, true]),
        (4000, 8000, [false, true]),
    ] {
        let page = page_of(disk_us, run_delay_us, 100);
        assert_eq!(["is_disk_slow", "is_starved"].map(|name| page["nodes"][0][name] == true), expected, "{page}");
        assert_eq!(warned(&page).len(), expected.iter().filter(|is_slow| **is_slow).count());
    }
    let expected = "Node 0000 (10.0.0.1:6379) lacks processor time: a sync of its log waits 80 ms for a core, and 0.0 ms on the other nodes.";
    for (used_millicores, advice) in [(100, "what else runs"), (490, "Give it more cores")] {
        let page = page_of(900, 80_000, used_millicores);
        let warning = page["warnings"][0].to_string();
        assert!(warned(&page) == [expected] && warning.contains(advice) && !warning.contains("disk"), "{warning}");
        assert_eq!([0, 1].map(|node| page["nodes"][node]["used_millicores"].as_u64()), [Some(used_millicores), None]);
    }
}

#[test]
fn rare_looks_show_a_problem_that_three_in_a_row_have_found() {
    let stalled = |ms| changed(|node, overview| overview.disk_stalled = node == 1 && ms != 7000);
    let count = |looks_ms: &[u64]| warned(&watch(looks_ms, "", stalled)).len();
    assert_eq!(count(&[0, 5500, 11_000]), 1);
    assert_eq!(count(&[0, 60_000, 120_000, 180_000]), 1);
    assert_eq!(count(&[0, 60_000, 60_500, 61_000]), 0, "two passing problems");
    assert_eq!(count(&[0, 7000, 14_000, 21_000]), 0, "one look has found nothing");
}

#[test]
fn full_disks_ages_and_certificates_show_at_the_first_look_with_urgent_ones_first() {
    let page = watch(&[0], "", |_| {
        changed(|node, overview| match node {
            1 => overview.disk_space = "low".to_owned(),
            2 => overview.disk_space = "critical".to_owned(),
            _ => {
                overview.backup_ages =
                    Some(BackupAges { backup_s: Some(200_000), archive_s: Some(400), ..BackupAges::default() });
                overview.certificates = Some(CertificateExpiry { node_s: Some(1), chain_s: None, ca_s: None });
            }
        })
    });
    let expected = [
        "The disk of node 0000 is full.",
        "The archive is more than 5 minutes behind.",
        "TLS certificate at 0000 expired on 1970-01-01.",
        "The disk of node 0000 is nearly full.",
        "The last backup is more than 36 hours old.",
    ];
    assert_eq!(warned(&page), expected);
}

#[test]
fn a_silent_node_shows_at_once_but_without_advice() {
    let page = watch(&[0], "", |_| cluster());
    assert_eq!(warned(&page), ["Node 0000 (10.0.0.3:6379) does not answer."]);
    assert!(page["warnings"][0]["advice"] == "" && page["is_settled"] == true, "{page}");
}

#[test]
fn a_problem_lasts_while_its_figures_change() {
    let filling = |ms| {
        changed(|_, overview| {
            overview.disk_space = "low".to_owned();
            overview.disk_free_bytes = Some((5000 - ms) << 20);
            overview.requests_held = 1 + ms;
        })
    };
    assert_eq!(warned(&watch(&[0, 1000, 2000], "", filling)).len(), 2 * 3);
}

#[test]
fn only_a_cluster_of_two_is_told_that_it_has_two_nodes() {
    let moving_votes = |_| {
        changed(|_, overview| {
            overview.members[2].part = "learner".to_owned();
            overview.transactions = Some(Default::default());
            overview.ranges[1].voters = vec![1, 2, 3];
        })
    };
    assert_eq!(warned(&watch(&[0, 2000], "", moving_votes)), [""; 0]);
    let two = |_| {
        let mut cluster = changed(|_, overview| overview.members.truncate(2));
        cluster.nodes.remove(&NodeId(3));
        cluster
    };
    assert_eq!(warned(&watch(&[0, 2000], "", two)), ["With two nodes, the cluster stops when either fails."]);
}
