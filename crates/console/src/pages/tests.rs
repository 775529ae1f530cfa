//! The console with answers of nodes that are made up.

use std::collections::BTreeMap;
use std::sync::Arc;

use dstore_acl::User;
use dstore_node::{
    DatabaseCounts, DatabaseOverview, IndexOverview, KeyFigure, MemberOverview, Overview, QuotaOverview, RangeOverview,
    Sample, SlowCommand,
};
use dstore_rpc::{ClusterId, Identity, Incarnation, NodeId};
use serde_json::Value;

use super::*;

mod archives;
mod data;
mod events;
mod explanations;

const SOMEBODY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 9));
const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

pub(crate) fn user(name: &'static str, rules: &[&'static str]) -> Viewer {
    let mut user = User::new(Bytes::from_static(name.as_bytes()));
    let rules: Vec<Bytes> = rules.iter().map(|rule| Bytes::from_static(rule.as_bytes())).collect();
    user.apply_all(&rules, false).unwrap();
    Arc::new(user).into()
}

/// A user who may look, but only see the keys of an application.
pub(crate) fn ann() -> Viewer {
    user("ann", &["on", ">secret", "+@read", "+info", "%R~app:*"])
}

/// Node 3 of three does not answer.
pub(crate) fn cluster() -> ClusterOverview {
    let member = |node: u64| MemberOverview {
        node,
        peer_address: format!("10.0.0.{node}:7379"),
        client_address: format!("10.0.0.{node}:6379"),
        part: "voter".to_owned(),
        ..MemberOverview::default()
    };
    let overview = |node: u64| {
        let role = if node == 1 { "leader" } else { "follower" };
        let range = |range| RangeOverview {
            range,
            role: role.to_owned(),
            term: 3,
            leader: 1,
            commit: 90,
            applied: 89 + node % 2,
            ..RangeOverview::default()
        };
        let key = |name: &'static str, figure| KeyFigure { db: 0, name: Bytes::from_static(name.as_bytes()), figure };
        Overview {
            version: "0.1.0".to_owned(),
            clients: node,
            disk_space: "ample".to_owned(),
            ranges: vec![range(0), range(1)],
            members: (1..=3).map(member).collect(),
            samples: vec![Sample {
                at_s: 1000,
                reads: vec![0, 20],
                slow_count: 1,
                slowest: vec![SlowCommand {
                    command: "GET".to_owned(),
                    key: Some("other".into()),
                    ..SlowCommand::default()
                }],
                ..Sample::default()
            }],
            busy_keys: vec![key("app:<b>\u{202e}", 7), key("other", 9)],
            ..Overview::default()
        }
    };
    let nodes = BTreeMap::from([
        (NodeId(1), Ok(overview(1))),
        (NodeId(2), Ok(overview(2))),
        (NodeId(3), Err("no connection".to_owned())),
    ]);
    let identity = Identity { cluster: ClusterId(7), node: NodeId(2), incarnation: Incarnation(1) };
    ClusterOverview {
        identity,
        nodes,
        history: Vec::new(),
        events: Vec::new(),
        now_s: 1010,
        are_users_confirmed: true,
        users: users([ann(), user("default", &["on", ">other", "+@all", "~*"])]),
    }
}

fn users<const N: usize>(users: [Viewer; N]) -> BTreeMap<Bytes, Option<Viewer>> {
    users.map(|user| (user.name().clone(), Some(user))).into()
}

/// Like a node, lets `ann` in with her password, but only after a pause.
pub(crate) fn log_in(attempt: &Attempt) -> LogIn {
    match (&attempt.name[..], &attempt.password[..]) {
        _ if !attempt.has_waited => LogIn::Wait(Duration::from_millis(8)),
        (b"ann", b"secret") => LogIn::Granted(ann()),
        _ => LogIn::Refused,
    }
}

fn console(cluster: ClusterOverview) -> (Console, Instant) {
    let (mut console, now) = (Console::new(7201, true, Data::new(Arc::new(drop)), Audience::default()), Instant::now());
    console.learn(now, cluster);
    (console, now)
}

/// The last page for `ann`, after looks at these milliseconds.
fn watch(looks_ms: &[u64], query: &str, cluster_at: impl Fn(u64) -> ClusterOverview) -> Value {
    let (mut console, now) = console(cluster_at(0));
    let request = Request { query: query.to_owned(), ..session(&mut console, now, ann()) };
    let mut page = Value::Null;
    for ms in looks_ms {
        let at = now + Duration::from_millis(*ms);
        console.learn(at, cluster_at(*ms));
        page = json(&console.show(at, &request, SOMEBODY));
    }
    page
}

/// Three nodes that answer and are well, apart from the change.
fn changed(change: impl Fn(u64, &mut Overview)) -> ClusterOverview {
    let mut cluster = cluster();
    cluster.nodes.insert(NodeId(3), cluster.nodes[&NodeId(2)].clone());
    for (node, answer) in &mut cluster.nodes {
        let overview = answer.as_mut().unwrap();
        overview.ranges.iter_mut().for_each(|range| range.applied = range.commit);
        change(node.0, overview);
    }
    cluster
}

fn json(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap()
}

/// Logs in, and returns a request of the session.
fn session(console: &mut Console, now: Instant, viewer: Viewer) -> Request {
    let response = console.let_in(now, &Request::default(), SOMEBODY, LogIn::Granted(viewer));
    let cookie = response.cookie.expect("the user may look");
    assert!(cookie.ends_with("; Path=/; HttpOnly; SameSite=Strict; Secure"), "{cookie}");
    let cookies = format!("dstore-7202=1; {}", cookie.split(';').next().unwrap());
    Request { path: "/console/state".to_owned(), cookies, ..Request::default() }
}

#[test]
fn a_page_tells_of_all_nodes_and_shows_the_keys_that_its_user_may_read() {
    let page = watch(&[0, 2000], "", |_| cluster());
    assert_eq!((&page["user"], &page["verdict"], &page["clients"]), (&"ann".into(), &"degraded".into(), &3.into()));
    assert_eq!(page["nodes"][2]["state"], "does not answer: no connection");
    assert_eq!((&page["nodes"][0]["leads"], &page["nodes"][1]["lag"]), (&2.into(), &1.into()));
    let advice = page["warnings"][0]["advice"].as_str().unwrap();
    assert!(
        page["warnings"].as_array().unwrap().len() == 1 && advice.contains("dstore cluster remove 00000000"),
        "{page}"
    );
    assert_eq!(page["points"], serde_json::json!([[1000, 4.0, 0.0, 2, null]]));
    let keys = serde_json::json!([{ "db": 0, "name": r"app:<b>\xe2\x80\xae", "figure": 14 }]);
    assert_eq!(page["busy_keys"], keys);
    assert_eq!(page["slow"][0]["key"], HIDDEN_KEY);
    assert_eq!(watch(&[0], "after=1000", |_| cluster())["points"], serde_json::json!([]));
}

#[test]
fn replicas_that_differ_are_one_urgent_warning_and_a_lost_node_is_removed_before_another_joins() {
    let page = watch(&[0, 2000], "", |_| {
        let mut cluster = cluster();
        cluster.nodes.values_mut().flatten().for_each(|overview| overview.ranges[1].suspects = vec![2]);
        cluster
    });
    let [differ, lost] = &page["warnings"].as_array().unwrap()[..] else { panic!("{page}") };
    assert_eq!(differ["what"], "Replicas of range 1 differ. Suspect nodes: 0000000000000002.");
    assert_eq!(differ["is_urgent"], true);
    assert!(lost["advice"].as_str().unwrap().ends_with("remove 00000000`, and then let a new node join."), "{lost}");
}

#[test]
fn without_a_quorum_the_page_leads_to_a_recovery_and_advises_no_removal() {
    let page = watch(&[0, 2000], "", |_| {
        let mut cluster = cluster();
        cluster.nodes.insert(NodeId(1), Err("no connection".to_owned()));
        for range in cluster.nodes.values_mut().flatten().flat_map(|overview| &mut overview.ranges) {
            range.leader = 0;
        }
        cluster
    });
    let warnings = page["warnings"].to_string();
    assert_eq!(page["verdict"], "no-quorum");
    assert!(warnings.contains("how to recover") && !warnings.contains("cluster remove"), "{warnings}");
}

/// The page of a cluster whose three nodes answer, after surveys at these seconds.
fn page_after(seconds: &[u64], change: impl Fn(&mut Overview)) -> Value {
    let mut nodes = cluster().nodes;
    nodes.insert(NodeId(3), nodes[&NodeId(2)].clone());
    nodes.values_mut().flatten().for_each(change);
    let (mut console, now) = console(cluster());
    let request = session(&mut console, now, ann());
    let mut page = Value::Null;
    for at in seconds.iter().map(|second| now + Duration::from_secs(*second)) {
        console.learn(at, ClusterOverview { nodes: nodes.clone(), ..cluster() });
        page = json(&console.show(at, &request, SOMEBODY));
    }
    page
}

fn warned(page: &Value) -> Vec<&str> {
    page["warnings"].as_array().unwrap().iter().map(|warning| warning["what"].as_str().unwrap()).collect()
}

#[test]
fn a_replica_that_stays_behind_is_a_warning() {
    assert_eq!(warned(&page_after(&[0, 1], |_| {})), [""; 0]);
    let page = page_after(&[0, 2], |_| {});
    assert_eq!(
        (&page["verdict"], warned(&page)[0]),
        (&"degraded".into(), "Node 0000 (10.0.0.2:6379) gets no entries.")
    );
}

#[test]
fn databases_are_summed_up_and_those_in_trouble_are_warnings() {
    let database = |db, bytes, policy: &str| DatabaseOverview {
        db,
        keys: 10,
        bytes: Some(bytes),
        quota: QuotaOverview { bytes: Some(bytes), bytes_max: 1000, policy: policy.to_owned(), is_full: bytes > 1000 },
        is_shared: db == 0,
        counts: DatabaseCounts { hits: 3, ..DatabaseCounts::default() },
        evicts_keys_in_use: db == 1,
        ..DatabaseOverview::default()
    };
    let all = [(0, 950, "noeviction"), (1, 990, "allkeys-lru"), (2, 1010, "noeviction"), (3, 50, "noeviction")];
    let page = watch(&[0, 2000], "", |_| {
        changed(|_, it| it.databases = all.map(|(db, bytes, policy)| database(db, bytes, policy)).into())
    });
    let expected = [
        "Database 2 is full: writes that add data are refused.",
        "The space that databases share is 95 % full, and evicts nothing.",
        "Database 1 evicts keys that are in use.",
    ];
    assert_eq!(warned(&page), expected);
    let sums = ["keys", "bytes", "hits"].map(|name| page["databases"][4][name].as_u64());
    assert_eq!(sums, [40, 3000, 12].map(Some));
}

#[test]
fn an_index_is_shown_with_a_name_of_any_bytes_to_a_user_that_reads_all_keys() {
    let index = || IndexOverview { name: b"<b>\xff"[..].into(), documents: 7, ..IndexOverview::default() };
    assert!(page_after(&[0], |it| it.indexes = vec![index()])["indexes"][0].is_null());
    let (mut console, now) = console(changed(|_, it| it.indexes = vec![index()]));
    let request = session(&mut console, now, user("bob", &["on", ">secret", "+info", "%R~*"]));
    let page = json(&console.show(now, &request, SOMEBODY));
    assert_eq!(page["indexes"][0]["name"], r"<b>\xff");
    assert_eq!(page["indexes"][0]["documents"], 7);
    let unconfirmed = ClusterOverview { are_users_confirmed: false, ..changed(|_, it| it.indexes = vec![index()]) };
    console.learn(now, unconfirmed);
    let page = json(&console.show(now, &request, SOMEBODY));
    assert!(page["user"] == "bob" && page["indexes"][0].is_null(), "bob may have lost his rights: {page}");
}

const HIDDEN_KEY: &str = "(hidden from you)";

#[test]
fn a_session_ends_when_its_user_is_changed_or_logs_out() {
    let (mut console, now) = console(cluster());
    let request = session(&mut console, now, ann());
    let changed = user("ann", &["on", ">new", "+@read", "+info", "%R~app:*"]);
    console.learn(now, ClusterOverview { users: users([changed]), ..cluster() });
    assert_eq!(console.show(now, &request, SOMEBODY).status, 401);
    console.learn(now, ClusterOverview { users: BTreeMap::from([(ann().name().clone(), None)]), ..cluster() });
    assert_eq!(console.show(now, &request, SOMEBODY).status, 401, "deleted");
    console.learn(now, ClusterOverview { users: BTreeMap::new(), ..cluster() });
    assert_eq!(console.show(now, &request, SOMEBODY).status, 200, "the overview began before the login");
    let logout = Request { method: Method::Post, path: "/console/logout".to_owned(), ..request.clone() };
    assert!(console.begin(now, &logout, SOMEBODY).is_none(), "a form of another site cannot send JSON");
    assert!(console.begin(now, &Request { is_json: true, ..logout }, SOMEBODY).is_some());
    assert_eq!(console.show(now, &request, SOMEBODY).status, 401);
}

#[test]
fn nobody_looks_without_a_password_except_on_the_machine_of_a_node_that_wants_none() {
    let (mut console, now) = console(cluster());
    let at = |host: &str| Request { host: host.to_owned(), ..Request::default() };
    assert_eq!(console.show(now, &at("127.0.0.1:7201"), HERE).status, 401);
    let refusal = |answer| console.let_in(now, &at("10.0.0.1:7201"), SOMEBODY, answer);
    let mut refusal = refusal;
    let open = || user("default", &["on", "nopass", "+@all", "~*"]);
    let powerless = user("bob", &["on", ">x", "+get", "~*"]);
    for answer in [LogIn::Refused, LogIn::Granted(open()), LogIn::Granted(powerless)] {
        let response = refusal(answer);
        assert_eq!((response.status, response.cookie), (403, None));
    }
    console.learn(now, ClusterOverview { users: users([open()]), ..cluster() });
    for host in ["127.0.0.1:7201", "localhost:7201", "[::1]:7201", "[::1]"] {
        assert_eq!(console.show(now, &at(host), HERE).status, 200, "{host}");
    }
    assert_eq!(console.show(now, &at("evil.example:7201"), HERE).status, 401, "a name that was pointed here");
    assert_eq!(console.show(now, &Request { is_proxied: true, ..at("127.0.0.1:7201") }, HERE).status, 401);
    let response = console.show(now, &at("10.0.0.1:7201"), SOMEBODY);
    assert!(response.status == 401 && json(&response)["error"].as_str().unwrap().contains("own machine"));
}

#[test]
fn each_problem_that_lasts_is_a_warning_with_advice_and_urgent_ones_come_first() {
    let change = |node: u64, change: fn(&mut Overview)| {
        let troubled = |is_on: bool| {
            changed(|own, overview| {
                if is_on && own == node {
                    change(overview)
                }
            })
        };
        let first_load: &[u64] = &[0];
        for looks_ms in [first_load, &[0, 1000], &[0, 1000, 1500, 2000, 3000], &[0, 60_000]] {
            let page = watch(looks_ms, "", |ms| troubled(ms != 1500));
            assert_eq!(warned(&page), [""; 0], "{looks_ms:?}");
            assert_eq!(page["is_settled"], page["verdict"] == "healthy");
        }
        let page = watch(&[0, 1000, 2000], "", |_| troubled(true));
        assert_eq!(page["is_settled"], true);
        let warnings = page["warnings"].as_array().unwrap().clone();
        assert!(warnings.iter().all(|warning| !warning["advice"].as_str().unwrap().is_empty()), "{page}");
        assert!(warnings.is_sorted_by_key(|warning| warning["is_urgent"] == false), "{page}");
        warnings.iter().map(|warning| warning["what"].as_str().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(change(1, |_| {}), "");
    assert!(change(1, |it| it.disk_stalled = true).contains("does not respond"));
    let starved = change(1, |it| (it.disk_stalled, it.is_writer_starved) = (true, true));
    assert_eq!(starved, "Node 0000 lacks processor time: writes to its log stand still.");
    assert!(change(2, |it| it.requests_held = 5).contains("5 requests at node 0000 wait for a leader."));
    assert!(change(2, |it| "0.2.0".clone_into(&mut it.version)).contains("different versions: 0.1.0, 0.2.0"));
    assert!(change(1, |it| it.members.truncate(2)).contains("Only 2 of 3 nodes vote"));
    let lost = change(1, |it| it.ranges.iter_mut().for_each(|range| "candidate".clone_into(&mut range.role)));
    assert!(lost.starts_with("The cluster does not serve clients."), "{lost}");
}
