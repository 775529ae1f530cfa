//! One user cannot keep a node's cursors or backups from the others.

use super::*;

const SMALL: &str = "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1";
/// Fifteen of these cursors fit.
const LARGE: &str = "FT.AGGREGATE i * LOAD 1 p WITHCURSOR COUNT 1";
const ANN: &str = "ACL SETUSER ann on nopass +@all ~*";
const REVOCATIONS: [&str; 4] =
    ["ACL DELUSER ann", "ACL SETUSER ann off", "ACL SETUSER ann -@all", "ACL SETUSER ann resetkeys"];

fn indexed() -> Cluster {
    let mut cluster = Cluster::of_three();
    run(&mut cluster, 1, &format!("FT.CREATE i SCHEMA n TAG; HSET a n 1; HSET b n 2 p {}", "x".repeat(2 << 20)));
    run(&mut cluster, 1, ANN);
    cluster.pass(100);
    cluster
}

/// Asks for so many cursors at node 2. Returns the ids of those that the user gets.
fn open(cluster: &mut Cluster, user: &str, line: &str, count: usize) -> Vec<String> {
    begin(cluster, 2, &format!("AUTH {user} any; {}", [line].repeat(count).join("; ")));
    let granted = replies(cluster, 2, count + 1).into_iter().filter(|reply| reply.starts_with('*'));
    granted.map(|reply| reply.rsplit_once(':').unwrap().1.to_owned()).collect()
}

#[test]
fn a_user_has_all_cursors_until_another_needs_its_share() {
    for (line, capacity) in [(SMALL, 1024), (LARGE, 15)] {
        let cluster = &mut indexed();
        let first = open(cluster, "ann", line, capacity + 1);
        assert_eq!(first.len(), capacity);
        let second = open(cluster, "default", line, capacity / 2 + 2);
        assert_eq!(second.len(), capacity / 2);
        assert_eq!(open(cluster, "ann", line, 1).len(), 0);
        let mut delete = |user: &str, id: &str| run(cluster, 2, &format!("AUTH {user} any; FT.CURSOR DEL i {id}"));
        assert_eq!(delete("ann", &first[0]), "-Cursor does not exist");
        assert_eq!(delete("ann", &first[capacity / 2]), "+OK");
        assert_eq!(delete("default", &second[0]), "+OK");
    }
}

#[test]
fn cursors_are_freed_with_their_user_and_not_with_another() {
    let cluster = &mut indexed();
    let kept = open(cluster, "default", SMALL, 1).remove(0);
    for revocation in REVOCATIONS {
        let id = open(cluster, "ann", SMALL, 1).remove(0);
        run(cluster, 1, revocation);
        run(cluster, 1, ANN);
        assert_eq!(run(cluster, 2, &format!("AUTH ann any; FT.CURSOR READ i {id}")), "-Cursor not found");
    }
    assert_eq!(run(cluster, 2, &format!("FT.CURSOR DEL i {kept}")), "+OK");
    assert_eq!(open(cluster, "ann", SMALL, 100).len(), 100);
    run(cluster, 1, "ACL DELUSER ann");
    assert_eq!(open(cluster, "default", SMALL, 1024).len(), 1024);
}

#[test]
fn backups_are_shared_and_freed_with_their_user() {
    let whole = format!("KV.BACKUP BEGIN {} 0", dstore_node::USER_RANGE.0);
    for (revocation, is_cut) in REVOCATIONS.into_iter().zip([false, true, false, true]) {
        let (mut cluster, line) =
            if is_cut { (cut_cluster(), "KV.BACKUP OPEN") } else { (Cluster::unsplit_of_three(), &*whole) };
        let granted = |cluster: &mut Cluster, user: &str| {
            (0..5).filter(|_| run(cluster, 2, &format!("AUTH {user} any; {line}")).starts_with('*')).count()
        };
        run(&mut cluster, 1, ANN);
        assert_eq!(["ann", "default", "ann"].map(|user| granted(&mut cluster, user)), [4, 2, 0]);
        run(&mut cluster, 1, revocation);
        assert_eq!(granted(&mut cluster, "default"), 2, "{revocation}");
    }
}
