//! Tests of the health verdict for given INFO replies.

use super::backup_health::BACKUPS_TIMEOUT;
use super::*;
use crate::info::tests::sample_info_text;

/// A node's answer as (role, leader, applied); None if it does not answer.
type NodeReply = Option<(&'static str, Option<u64>, u64)>;

/// The answers of nodes 1 to 3.
fn cluster(nodes: [NodeReply; 3]) -> Vec<NodeQueryResult> {
    let asked = |(place, node): (usize, NodeReply)| {
        let id = place as u64 + 1;
        let answer = match node {
            Some((role, leader, applied)) => Ok(NodeInfo::parse(&sample_info_text(id, role, leader, applied)).unwrap()),
            None => Err("Connection refused".to_owned()),
        };
        NodeQueryResult { node: format!("{id:016x}"), address: format!("h{id}:7001"), answer }
    };
    nodes.into_iter().enumerate().map(asked).collect()
}

const LEADER: NodeReply = Some(("leader", Some(1), 5000));
const FOLLOWER: NodeReply = Some(("follower", Some(1), 4999));
const CANDIDATE: NodeReply = Some(("candidate", None, 5000));

#[test]
fn three_of_three_are_healthy() {
    let status = evaluate_health(&cluster([LEADER, FOLLOWER, FOLLOWER]));
    assert_eq!(status.verdict, HealthVerdict::Healthy);
    let expected = "\
node              address  peers    part   role      term  commit  applied  lag  state
0000000000000001  h1:7001  h1:7101  voter  leader    3     5000    5000     0    ok
0000000000000002  h2:7001  h2:7101  voter  follower  3     4999    4999     1    ok
0000000000000003  h3:7001  h3:7101  voter  follower  3     4999    4999     1    ok

healthy: 3 of 3
";
    assert_eq!(status.format_report(), expected);
}

#[test]
fn a_range_that_comes_or_goes_is_no_trouble_but_one_that_a_node_lacks_is() {
    // All nodes have ranges 1 and 9; the first node also has `range`.
    let verdict = |range: u64, state: &str| {
        let mut asked = cluster([LEADER, FOLLOWER, FOLLOWER]);
        for (place, asked) in asked.iter_mut().enumerate() {
            let info = asked.answer.as_mut().unwrap();
            let (role, leader, state) = (info.role.clone(), info.leader.clone(), state.to_owned());
            let replica = RangeInfo { role, leader, term: 3, state, ..RangeInfo::default() };
            let ids = [1, 9].into_iter().chain((place == 0).then_some(range));
            info.ranges = ids.map(|range| RangeInfo { range, ..replica.clone() }).collect();
        }
        evaluate_health(&asked).verdict
    };
    assert_eq!([verdict(10, "splitting"), verdict(5, "merging")], [HealthVerdict::Healthy; 2]);
    assert_eq!([verdict(5, "active"), verdict(10, "active")], [HealthVerdict::NoQuorum; 2]);
}

#[test]
fn a_range_may_wait_for_its_nodes_to_join() {
    let mut asked = cluster([LEADER, FOLLOWER, FOLLOWER]);
    let ranges = vec![PlacedRange { range: 3, voters: vec![9], ..PlacedRange::default() }];
    asked[0].answer.as_mut().unwrap().placement =
        Some(PlacementOverview { ranges, copies: 1, ..PlacementOverview::default() });
    let status = evaluate_health(&asked);
    assert_eq!(status.summary, "no quorum: the range's nodes have not joined, or are unknown (range 3)");
    assert!(status.format_report().contains("has no live copy; the nodes of range 3 have not joined"));
}

#[test]
fn the_worst_range_decides() {
    let with_leaders = |leaders: [&str; 3]| {
        let mut asked = cluster([LEADER, FOLLOWER, FOLLOWER]);
        for (asked, leader) in asked.iter_mut().zip(leaders) {
            let role = if asked.node == leader { "leader" } else { "follower" }.to_owned();
            let leader = Some(leader.to_owned()).filter(|leader| !leader.is_empty());
            asked.answer.as_mut().unwrap().ranges.push(RangeInfo { range: 3, role, leader, ..RangeInfo::default() });
        }
        evaluate_health(&asked)
    };
    let second = "0000000000000002";
    assert_eq!(with_leaders([second; 3]).verdict, HealthVerdict::Healthy);
    assert_eq!(with_leaders([second, second, ""]).nodes[2].state, "knows no leader in range 3");
    assert_eq!(with_leaders([""; 3]).verdict, HealthVerdict::NoQuorum);
}

#[test]
fn a_majority_that_works_is_degraded() {
    let status = evaluate_health(&cluster([LEADER, FOLLOWER, None]));
    assert_eq!(status.verdict, HealthVerdict::Degraded);
    assert_eq!(status.summary, "degraded: 2 of 3 nodes are well; the cluster serves");
    assert_eq!(status.nodes[2].state, "does not answer: Connection refused");
    let slow = evaluate_health(&cluster([LEADER, FOLLOWER, Some(("follower", Some(1), 100))]));
    assert_eq!(
        (slow.verdict, &*slow.nodes[2].state, slow.nodes[2].lag),
        (HealthVerdict::Degraded, "catching up", Some(4900))
    );
    let lost = evaluate_health(&cluster([LEADER, FOLLOWER, Some(("candidate", None, 5000))]));
    assert_eq!((lost.verdict, &*lost.nodes[2].state), (HealthVerdict::Degraded, "knows no leader"));
}

#[test]
fn a_node_whose_disk_is_not_well_is_not_well() {
    let with = |change: fn(&mut NodeInfo)| {
        let mut asked = cluster([LEADER, FOLLOWER, FOLLOWER]);
        change(asked[1].answer.as_mut().unwrap());
        let status = evaluate_health(&asked);
        (status.verdict, status.nodes[1].state.clone())
    };
    let degraded = |state: &str| (HealthVerdict::Degraded, state.to_owned());
    assert_eq!(with(|info| info.disk_space = "ample".to_owned()), (HealthVerdict::Healthy, "ok".to_owned()));
    assert_eq!(with(|info| info.disk_space = "low".to_owned()), degraded("disk nearly full"));
    assert_eq!(with(|info| info.disk_space = "critical".to_owned()), degraded("disk full"));
    assert_eq!(with(|info| info.disk_stalled = true), degraded("disk does not respond"));
    assert_eq!(
        with(|info| (info.disk_stalled, info.is_writer_starved) = (true, true)),
        degraded("lacks processor time")
    );
}

/// The status when the leader reports `is` as the role of node 3, and `removed` as removed nodes.
fn with_third(third: NodeReply, is: &str, removed: &str) -> ClusterStatus {
    let said = sample_info_text(1, "leader", Some(1), 5000).replace("client=h3:7001", &format!("client=h3:7001{is}"));
    let mut asked = cluster([LEADER, FOLLOWER, third]);
    asked[0].answer = NodeInfo::parse(&format!("{said}raft_removed:{removed}\r\n")).map_err(|error| error.to_string());
    evaluate_health(&asked)
}

#[test]
fn learners_stand_by_and_do_not_count_for_a_majority() {
    let well = with_third(FOLLOWER, ",part=learner", "");
    assert_eq!((well.verdict, &*well.summary), (HealthVerdict::Healthy, "healthy: 3 of 3, 2 of them vote"));
    assert_eq!((&*well.nodes[2].part, &*well.nodes[2].state), ("learner", "ok"));
    assert!(well.may_promote_learner_soon() && !with_third(FOLLOWER, "", "").may_promote_learner_soon());
    let mut asked = cluster([LEADER, None, FOLLOWER]);
    // The learner still names the leader, which has stepped down.
    let said = sample_info_text(1, "candidate", None, 5000).replace("client=h3:7001", "client=h3:7001,part=learner");
    asked[0].answer = NodeInfo::parse(&said).map_err(|error| error.to_string());
    assert_eq!(evaluate_health(&asked).summary, "no quorum: 1 of 2 voters answer, 2 are needed");
}

#[test]
fn a_node_that_votes_in_any_range_is_shown_as_a_voter() {
    let mut asked = cluster([LEADER, FOLLOWER, FOLLOWER]);
    let third = asked[2].node.clone();
    LEARNER_ROLE_NAME.clone_into(&mut asked[0].answer.as_mut().unwrap().members[2].part);
    assert_eq!(evaluate_health(&asked).nodes[2].overall_part, LEARNER_ROLE_NAME);
    let (role, leader, voters) = ("leader".to_owned(), Some(third.clone()), vec![third]);
    asked[2].answer.as_mut().unwrap().ranges =
        vec![RangeInfo { range: 3, role, leader, voters, ..RangeInfo::default() }];
    let status = evaluate_health(&asked);
    assert!(status.format_report().contains("h3:7101  voter"), "{}", status.format_report());
    let json = &serde_json::to_value(&status).unwrap()["nodes"][2];
    assert_eq!((&json["part"], &json["overall_part"]), (&LEARNER_ROLE_NAME.into(), &VOTER_ROLE_NAME.into()));
}

#[test]
fn who_comes_and_who_goes_is_seen() {
    let state = |status: &ClusterStatus| (status.verdict, status.nodes[2].state.clone());
    let degraded = |state: &str| (HealthVerdict::Degraded, state.to_owned());
    assert_eq!(state(&with_third(FOLLOWER, ",part=none", "")), degraded("joining"));
    let snapshot = with_third(FOLLOWER, ",part=learner,snapshot=1", "");
    assert_eq!(state(&snapshot), degraded("catching up by snapshot"));
    assert_eq!(state(&with_third(FOLLOWER, ",part=voter,leaving=1", "")), degraded("leaving"));
    let dead = "leaving; does not answer: Connection refused";
    assert_eq!(state(&with_third(None, ",part=voter,leaving=1", "")), degraded(dead));
}

#[test]
fn a_removed_node_is_shown_only_while_it_runs() {
    let gone = |third| {
        let mut asked = cluster([LEADER, FOLLOWER, third]);
        let info = asked[0].answer.as_mut().unwrap();
        info.members.pop();
        info.removed = vec!["0000000000000003".to_owned()];
        evaluate_health(&asked)
    };
    assert_eq!(gone(None).summary, "healthy: 2 of 2");
    assert_eq!(gone(FOLLOWER).nodes[2].state, "removed");
}

#[test]
fn a_replica_that_lacks_one_entry_for_good_is_not_healthy() {
    let mut status = evaluate_health(&cluster([LEADER, Some(("follower", Some(1), 5000)), FOLLOWER]));
    assert_eq!((status.verdict, status.laggards.len()), (HealthVerdict::Healthy, 1));
    let (mut stalls, now) = (StallDetector::default(), Instant::now());
    status.mark_stuck_replicas(now, &mut stalls);
    assert_eq!(status.verdict, HealthVerdict::Healthy);
    status.mark_stuck_replicas(now + Duration::from_secs(2), &mut stalls);
    assert_eq!(status.summary, "degraded: 2 of 3 nodes are well; the cluster serves");
    assert_eq!(status.nodes[2].state, "gets no entries");
}

#[test]
fn missing_backups_only_delay_a_wait_and_hide_no_problem_of_a_node() {
    let without_backups = |nodes| {
        let mut asked = cluster(nodes);
        let backups = BackupSummary { backup_to: Some("/b".to_owned()), ..BackupSummary::default() };
        asked[0].answer.as_mut().unwrap().backups = Some(backups);
        evaluate_health(&asked)
    };
    assert!(!without_backups([LEADER, None, FOLLOWER]).is_ready_after(BACKUPS_TIMEOUT));

    let mut status = without_backups([LEADER, Some(("follower", Some(1), 5000)), FOLLOWER]);
    assert_eq!(status.summary, "degraded: no backup has lately been seen in /b; the cluster serves");
    assert!(!status.is_ready_after(Duration::ZERO) && status.is_ready_after(BACKUPS_TIMEOUT));
    let (mut stalls, now) = (StallDetector::default(), Instant::now());
    status.mark_stuck_replicas(now, &mut stalls);
    status.mark_stuck_replicas(now + Duration::from_secs(2), &mut stalls);
    assert_eq!(status.summary, "degraded: 2 of 3 nodes are well; the cluster serves");
    assert!(!status.is_ready_after(BACKUPS_TIMEOUT));
}

#[test]
fn a_node_that_cannot_be_reached_does_not_count_against_the_word_of_the_others() {
    let status = evaluate_health(&cluster([None, FOLLOWER, FOLLOWER]));
    assert_eq!(
        status.summary,
        "degraded: cannot reach node 0000000000000001 at h1:7001; the others say that node 0000000000000001 leads"
    );
    for nodes in [[LEADER, None, None], [None, FOLLOWER, None], [None, FOLLOWER, CANDIDATE]] {
        let status = evaluate_health(&cluster(nodes));
        assert_eq!((status.verdict, status.is_inferred), (HealthVerdict::Degraded, true), "{nodes:?}");
    }
    // The only reachable node may itself be partitioned from the others.
    let mut asked = cluster([None, None, CANDIDATE]);
    asked[0].answer = Err("ERR max number of clients reached".to_owned());
    assert_eq!(evaluate_health(&asked).verdict, HealthVerdict::NoQuorum);
    asked[1].answer = Err("the TLS handshake failed: invalid peer certificate".to_owned());
    assert_eq!(evaluate_health(&asked).verdict, HealthVerdict::Unknown);
}

#[test]
fn without_a_majority_behind_a_leader_there_is_no_quorum() {
    let status = evaluate_health(&cluster([CANDIDATE, None, None]));
    assert_eq!(status.summary, "no quorum: 1 of 3 nodes answer, 2 are needed");
    let headless = evaluate_health(&cluster([None, CANDIDATE, CANDIDATE]));
    assert_eq!(headless.verdict, HealthVerdict::NoQuorum);
    assert_eq!(headless.summary, "no quorum: 2 of 3 nodes answer, but no majority follows one leader");
    // A node believes that it leads, but the others do not follow it.
    let deposed = evaluate_health(&cluster([LEADER, Some(("candidate", None, 1)), Some(("candidate", None, 1))]));
    assert_eq!((deposed.verdict, deposed.leader), (HealthVerdict::NoQuorum, None));
}

#[test]
fn the_json_says_what_the_table_says() {
    let status = evaluate_health(&cluster([LEADER, FOLLOWER, None]));
    let json: serde_json::Value = serde_json::to_value(&status).unwrap();
    assert_eq!(json["verdict"], "degraded");
    assert_eq!(json["leader"], "0000000000000001");
    assert_eq!(json["nodes"][1]["info"]["role"], "follower");
    assert_eq!(json["nodes"][2]["info"], serde_json::Value::Null);
}

#[test]
fn an_outage_leads_to_the_surviving_copy_and_to_a_command_that_can_be_pasted() {
    let mut asked = cluster([None, None, CANDIDATE]);
    let advise = |asked: &[NodeQueryResult]| RecoveryAdvice::of(&evaluate_health(asked), 100_000).unwrap();
    assert!(advise(&asked).format_command().contains("secret as FILE"));
    let info = asked[2].answer.as_mut().unwrap();
    info.cluster_secret_file = Some("/etc/my secret".to_owned());
    let mut overview = PlacementOverview { far_lag: Some(Default::default()), ..PlacementOverview::default() };
    overview.policy.far_place = "site=b".to_owned();
    overview.nodes.push(dstore_node::PlacedNode { node: 3, place: vec!["site=b".to_owned()], ..Default::default() });
    overview.ranges.push(PlacedRange { range: 3, voters: vec![1, 2], ..PlacedRange::default() });
    info.placement = Some(overview);
    let advice = advise(&asked);
    assert_eq!(
        advice.command,
        "dstore cluster recover 0000000000000001 0000000000000002 --connect h3:7101 --cluster-secret-file '/etc/my secret'"
    );
    assert_eq!((advice.survivors, advice.ranges_without_copy), (vec!["h3:7001".to_owned()], vec![3]));
    assert_eq!(advice.complete_before_ms, Some(96_000));
    assert!(!advise(&asked).format_report().contains("COPIED"));
    asked[2].answer.as_mut().unwrap().is_unconfirmed_copy = true;
    assert!(advise(&asked).format_report().contains("the data directory of h3:7001 is a copy"));

    let overview = asked[2].answer.as_mut().unwrap().placement.as_mut().unwrap();
    overview.far_lag.as_mut().unwrap().is_lower_bound = true;
    assert_eq!(advise(&asked).complete_before_ms, None, "a site that has never caught up has no such date");
    assert!(!advise(&asked).format_report().contains("start all nodes of the second site"));
    asked[2].answer.as_mut().unwrap().placement.as_mut().unwrap().nodes[0].silent_ms = Some(0);
    assert!(advise(&asked).format_report().contains("start all nodes of the second site"));
    assert_eq!(RecoveryAdvice::of(&evaluate_health(&cluster([LEADER, FOLLOWER, None])), 0), None);
}
