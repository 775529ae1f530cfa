//! How far back the cluster can go, and archives in trouble.

use super::*;

/// The page of three nodes that report these lines of INFO; node 2 also the others.
fn page_of(lines: &[&str], of_second: &[&str]) -> Value {
    watch(&[0, 2000], "", |_| {
        changed(|node, overview| {
            let own = if node == 2 { of_second } else { &[] };
            overview.backup_fields = lines.iter().chain(own).map(|line| format!("dstore_{line}")).collect();
        })
    })
}

fn rows(page: &Value) -> Vec<String> {
    let text = |row: &Value| format!("{}: {}", row["what"].as_str().unwrap(), row["state"].as_str().unwrap());
    page["ages"].as_array().unwrap().iter().map(text).collect()
}

#[test]
fn a_cluster_without_a_backup_is_told_so_unless_its_nodes_are_too_old_to_know() {
    let page = page_of(&["backup_to:"], &[]);
    assert!(rows(&page)[0].starts_with("Can go back to: no backup, so") && warned(&page).is_empty(), "{page}");
    assert!(rows(&page_of(&[], &[]))[0].starts_with("Last backup"));
    let page = page_of(&["backup_to:/b"], &[]);
    assert_eq!(rows(&page)[..2], ["Can go back to: no backup is complete yet", "Backups to /b: no node runs them yet"]);
    assert_eq!(warned(&page), ["No node runs the backups to /b."]);
}

#[test]
fn a_failing_archive_shows_its_node_its_failure_and_the_time_that_the_log_has_left() {
    let mut lines = vec![
        "backup_to:s3://b/x",
        "archive0_target:s3://b/x",
        "archive0_node:abcd000000000001",
        "archive0_earliest_ms:1000",
        "archive_log_left_seconds:3000",
    ];
    let page = page_of(&lines, &[]);
    assert!(rows(&page)[0].starts_with("Can go back to: 1970-01-01 00:00:01.000 UTC, "), "{page}");
    assert_eq!((&*rows(&page)[1], warned(&page).len()), ("Backups to s3://b/x: node abcd runs them", 0));

    lines.extend(["archive0_failure:503: away", "archive_until_ms:2000"]);
    let page = page_of(&lines, &[]);
    assert_eq!(rows(&page)[2], "Log kept for the archive: has room for 50 minutes at this rate of writes");
    assert_eq!(warned(&page), ["Backups to s3://b/x fail: 503: away."]);
    let page = page_of(&lines, &["archive_log_left_seconds:300"]);
    assert_eq!(warned(&page)[0], "The nodes can keep their logs for the archive for only 5 minutes.");
    let page = page_of(&lines, &["archive0_given_up_since_ms:2000", "archive0_given_up_reason:it is full"]);
    assert!(
        warned(&page)[0].ends_with("00:00:02.000 UTC: node 0000 no longer keeps its log, since it is full."),
        "{page}"
    );
}
