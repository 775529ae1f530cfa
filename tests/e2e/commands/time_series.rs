//! Time series whose keys, rules and index are in different ranges: their replies, rights and events.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking

use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::{PATIENCE, SMALL, until};

fn flat(reply: Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text,
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(text) => String::from_utf8_lossy(&text).into_owned(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) => Vec::from_iter(items.into_iter().map(flat).filter(|text| !text.is_empty())).join(" "),
    }
}

fn said(client: &mut Client, line: &str) -> String {
    flat(client.call(&Vec::from_iter(line.split(' ').map(str::as_bytes))).unwrap())
}

/// Runs lines of the form `request => start of the reply`.
fn converse(client: &mut Client, lines: &str) {
    for (request, expected) in lines.lines().map(|line| line.trim().split_once(" => ").unwrap()) {
        let reply = said(client, request);
        assert!(reply.starts_with(expected), "{request}: {reply}");
    }
}

#[test]
fn rules_filters_rights_and_events_work_across_ranges() {
    let cluster = Plan::new("time-series").flags(&SMALL).cuts("b,h,p").start();
    let [mut admin, mut listener, mut tenant] =
        [0, 1, 2].map(|node| Client::connect(cluster.address(node), PATIENCE).unwrap());
    until("the feature level", || (said(&mut admin, "CONFIG SET ts-duplicate-policy sum") == "OK").then_some(()));
    converse(
        &mut admin,
        "TS.CREATE cpu LABELS kind load => OK
        TS.CREATE mem LABELS kind load => OK
        TS.CREATE sums LABELS kind total => OK
        TS.CREATERULE cpu sums AGGREGATION sum 10 => OK
        TS.MADD cpu 1 2 mem 1 5 cpu 1 1 => 1 1 1
        TS.MRANGE - + FILTER kind=load GROUPBY kind REDUCE sum => kind=load 1 8
        EVAL return(redis.call('TS.MGET','LATEST','FILTER','kind=total')) 0 => sums 0 3
        ACL SETUSER tenant on nopass ~cpu ~sums +@timeseries +eval => OK
        CONFIG SET notify-keyspace-events Ed => OK",
    );
    converse(&mut listener, "PSUBSCRIBE __keyevent@0__:* => psubscribe");
    converse(
        &mut tenant,
        "AUTH tenant any => OK
        TS.ADD cpu 11 7 => 11
        TS.MGET FILTER kind=total => sums 0 3
        TS.MGET FILTER kind=load => NOPERM TSDB
        TS.MRANGE - + FILTER kind=load => NOPERM TSDB
        EVAL return(redis.call('TS.MGET','FILTER','kind=load')) 0 => NOPERM TSDB
        TS.CREATERULE cpu mem AGGREGATION sum 10 => NOPERM",
    );
    for event in ["ts.add:dest sums", "ts.add cpu"] {
        assert_eq!(flat(listener.receive().unwrap()), format!("pmessage __keyevent@0__:* __keyevent@0__:{event}"));
    }
    converse(
        &mut admin,
        "RENAME sums all => OK
        DEL mem => 1
        TS.ADD cpu 25 1 => 25
        TS.MRANGE - + FILTER kind=(load,total) => all 0 3 10 7 cpu 1 3 11 7 25 1
        DBSIZE => 2
        KEYS * => all cpu",
    );
}

#[test]
fn a_pipeline_whose_rules_reach_into_another_range_shares_its_transactions() {
    const SERIES: usize = 400;
    let cluster = Plan::new("series-pipeline").nodes(1).flags(&SMALL).cuts("h,p").start();
    let client = &mut Client::connect(cluster.address(0), PATIENCE).unwrap();
    until("the feature level", || (said(client, "TS.CREATE first") == "OK").then_some(()));
    let entries = || cluster.info(0, "stats", "dstore_log_entries").unwrap().parse::<u64>().unwrap();
    for (line, expected) in [
        ("TS.CREATE sums:#", "OK"),
        ("TS.CREATE load:# DUPLICATE_POLICY SUM LABELS kind load", "OK"),
        ("TS.CREATERULE load:# sums:# AGGREGATION sum 10", "OK"),
        ("TS.ADD load:# 1 5", "1"),
        ("TS.ADD load:# 11 7", "11"),
        ("TS.RANGE sums:# - + LATEST", "0 5 10 7"),
        ("DEL load:#", "1"),
    ] {
        let (mut requests, before) = (Vec::new(), entries());
        for line in (0..SERIES).map(|number| line.replace('#', &number.to_string())) {
            pack(&mut requests, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        }
        client.send(&requests).unwrap();
        (0..SERIES).for_each(|_| assert_eq!(flat(client.receive().unwrap()), expected, "{line}"));
        assert!(entries() - before < SERIES as u64 / 3, "{line}: {} log entries", entries() - before);
    }
    assert_eq!(said(client, "TS.QUERYINDEX kind=load"), "");
}
