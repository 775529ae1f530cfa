//! A snapshot that replaces the data of a follower.

use dstore_node::{LOG_RETENTION_FLUSHES_MAX, Output, USER_RANGE};

use crate::driver::cluster::Cluster;

/// Node 3 has committed entries that wait for its engine. The engine takes writes again in the middle of a snapshot's install.
fn install_over_waiting_entries(mut cluster: Cluster) {
    let client = cluster.connect(1);
    cluster.machine(3).engine_stands_still = true;
    for number in 0..40 {
        cluster.request(1, client, &format!("SET k{number} old"));
    }
    cluster.pass(10);
    let status = cluster.machines[&3].node.status().unwrap();
    assert!(status.ranges.iter().any(|it| it.range == USER_RANGE && it.applied + 10 < it.commit));

    cluster.machine(3).away = true;
    for _ in 0..=LOG_RETENTION_FLUSHES_MAX + 1 {
        (0..40).for_each(|number| _ = cluster.request(1, client, &format!("SET k{number} new")));
        cluster.pass(150);
        (1..=2).for_each(|node| cluster.flush_all(node));
    }
    cluster.back(3);
    let is_install = |job: &Output| matches!(job, Output::Install { range: USER_RANGE, .. });
    cluster.until("it accepts a snapshot", |cluster| cluster.machines[&3].engine_jobs.iter().any(is_install));
    let Some(Output::Install { range, install }) =
        cluster.machine(3).engine_jobs.extract_if(.., |job| is_install(job)).next()
    else {
        unreachable!("it was found")
    };
    install.finish(&[]).unwrap();
    cluster.resume_engine(3);
    cluster.pass(10);
    cluster.machine(3).node.handle_installed(range, Ok(())).unwrap();

    cluster.request(1, client, "SET last 1");
    cluster.pass(100);
    assert_eq!(cluster.differing(USER_RANGE), [].into());
}

#[test]
fn entries_that_have_waited_for_the_engine_are_not_applied_over_a_snapshot() {
    install_over_waiting_entries(Cluster::of_three());
    #[cfg(feature = "planted")]
    {
        let mut cluster = Cluster::of_three();
        cluster.machine(3).node.plant(dstore_node::Planted::ApplyDuringInstall);
        let scenario = std::panic::AssertUnwindSafe(|| install_over_waiting_entries(cluster));
        assert!(std::panic::catch_unwind(scenario).is_err(), "the bug goes unnoticed");
    }
}
