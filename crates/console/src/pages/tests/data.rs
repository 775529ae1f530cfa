//! Who gets data, and how listings go on while a range is unavailable. The node is made up.

use std::sync::mpsc;

use dstore_config::Settings;
use dstore_driver::{Visit, Visited};
use dstore_node::KeyLocation;
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_testkit::process::{PATIENCE, until};
use serde_json::json;

use super::*;

fn audience(settings: &str) -> Audience {
    let text = format!("data_dir='d' protected_mode=false {settings}").replace(' ', "\n");
    Audience::of(&toml::from_str::<Settings>(&text).unwrap().resolve().unwrap())
}

/// A node with two keys below one long prefix in each span. It does not answer about `app:down`, and passes those visits on.
fn node() -> (Data, mpsc::Receiver<Visit>) {
    let (sender, unanswered) = mpsc::channel();
    let send = move |visit: Visit| {
        if visit.commands.iter().any(|words| words[1].starts_with(b"app:down")) {
            drop(sender.send(visit));
            return;
        }
        let sizes = |words: &Vec<Bytes>| {
            let name = |end: u8| Reply::Bulk([&words[1][..], &[b'x'; 300], &[b':', end]].concat().into());
            let keys = [1, 2].into_iter().flat_map(|end| [name(end), Reply::Bulk("string".into()), Reply::Integer(9)]);
            Reply::Array(vec![Reply::Null, Reply::Array(keys.collect())])
        };
        let location = KeyLocation { range: RangeId(1), leader: None, end: None };
        let replies = visit.commands.iter().map(sizes).collect();
        (visit.done)(Ok(Visited { viewer: visit.visitor.viewer.unwrap(), location, replies }));
    };
    (Data::new(Arc::new(send)), unanswered)
}

fn list(data: &Data, prefix: &str) -> Value {
    until("a thread is free", || {
        let body = json!({ "db": 0, "prefix": prefix }).to_string().into();
        let request = Request { path: "/console/data/keys".to_owned(), body, ..Request::default() };
        let (sender, answers) = mpsc::channel();
        let refusal = data.begin((request, HERE), Some(ann()), move |response| drop(sender.send(response)));
        refusal.is_none().then(|| json(&answers.recv_timeout(PATIENCE).unwrap()))
    })
}

fn counted(data: &Data) -> Value {
    until("the count", || Some(json!(data.largest(&ann(), HERE))).filter(|it| it["large_count"]["is_counted"] == true))
}

#[test]
fn a_browser_is_admitted_only_from_where_it_could_be_a_client() {
    let tls = "tls_cert_file='c' tls_key_file='k' tls_ca_cert_file='a' tls_listen";
    for (settings, here, elsewhere) in [
        ("listen='127.0.0.1:1'", true, false),
        ("listen='0.0.0.0:1'", true, true),
        ("listen='10.0.0.1:1'", true, true),
        ("listen='192.168.0.1:1'", true, false),
        ("TLS='0.0.0.0:2'", false, false),
        ("TLS='0.0.0.0:2' listen='127.0.0.1:1'", true, false),
        ("TLS='0.0.0.0:2' listen='127.0.0.1:1' admin_tls=true", true, true),
        ("TLS='0.0.0.0:2' tls_auth_clients='optional'", true, true),
        ("TLS='127.0.0.1:2' admin_tls=true", true, false),
    ] {
        let audience = audience(&format!("admin_listen='10.0.0.1:3' {}", settings.replace("TLS", tls)));
        assert_eq!((audience.admits(HERE), audience.admits(SOMEBODY)), (here, elsewhere), "{settings}");
    }
    let audience = audience("listen='0.0.0.0:1' admin_listen='[::]:3'");
    assert_eq!(["::ffff:10.0.0.9", "fd00::9"].map(|from| audience.admits(from.parse().unwrap())), [true, false]);
}

#[test]
fn the_largest_keys_are_cut_and_shown_only_to_those_who_may_list_them() {
    let (mut console, now) = console(cluster());
    console.data = node().0;
    console.audience = audience("listen='127.0.0.1:1' admin_listen='0.0.0.0:3'");
    counted(&console.data);
    let request = Request { is_json: true, ..session(&mut console, now, ann()) };
    let [here, elsewhere] = [HERE, SOMEBODY].map(|from| json(&console.show(now, &request, from)));
    for list in ["large_keys", "large_prefixes"] {
        assert!(here[list][0]["name"].as_str().unwrap().len() == 256 && here[list][0]["is_cut"] == true, "{list}");
        assert_eq!(elsewhere[list], json!([]));
    }
    assert_eq!(elsewhere["large_count"]["refusal"], NO_DATA);
    assert!(matches!(console.admit_to_data(now, &request, HERE), Step::Data(_)));
    assert!(matches!(console.admit_to_data(now, &request, SOMEBODY), Step::Answer(Response { status: 403, .. })));

    let request = session(&mut console, now, user("bob", &["on", ">secret", "+@all", "-kv.sizes", "~*"]));
    let page = json(&console.show(now, &request, HERE));
    assert!(page["large_count"]["refusal"].as_str().unwrap().contains("KV.SIZES"));
}

#[test]
fn an_unavailable_range_stops_only_the_listings_that_need_it() {
    let (data, unanswered) = node();
    let bob = user("bob", &["on", ">secret", "+@all", "~app:down*"]);
    for _ in 0..100 {
        data.largest(&bob, HERE);
    }
    for _ in 0..3 {
        assert_eq!(list(&data, "app:down")["is_counted"], false);
    }
    let waiting = [(); 2].map(|()| unanswered.recv_timeout(PATIENCE).unwrap());
    until("the other listing", || (list(&data, "app:up")["keys"] == 2).then_some(()));
    counted(&data);
    assert!(unanswered.try_recv().is_err(), "each listing waits only once");
    drop(waiting);
    until("the failure is shown", || list(&data, "app:down")["error"].is_string().then_some(()));
    until("the overview shows it too", || {
        unanswered.try_iter().for_each(drop);
        json!(data.largest(&bob, HERE))["large_count"]["error"].is_string().then_some(())
    });
}
