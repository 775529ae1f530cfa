//! A gateway by itself: it answers every command that the table gives it, and tells leaders which clients are gone.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_dispatch::{Dispatcher, LocalRanges, Route};
use dstore_gateway::{
    ClientAddress, ClientStats, ClusterNode, Env, Gateway, GatewayParts, LocalNode, Output, Replication, ServerInfo,
};
use dstore_kv::Shared;
use dstore_raft::Time;
use dstore_range::{NodeResources, Range};
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion, Reply, encode};
use dstore_rpc::{ClusterId, Code, Execution, Identity, Incarnation, NodeId, Status};
use dstore_storage::{RangeId, Term};
use dstore_wire::channels::RangeTold;
use dstore_wire::messages::{Awaited, FORGET};
use dstore_wire::{NodeLimits, Now, ReplyBudget};

/// A node that has one range, and nothing in it.
struct Alone;

impl LocalNode for Alone {
    fn describe(&self, _: Now, _: CommandId, _: &[Bytes], _: &ClientStats<'_>) -> Reply {
        Reply::OK
    }

    fn refuses(&self, _: RangeId, _: &CommandSpec, _: u8) -> Option<String> {
        None
    }

    fn cluster_nodes(&self, _: bool) -> Vec<ClusterNode> {
        vec![ClusterNode { node: 7, client_address: "10.0.0.1:6379".to_owned(), leads: true }]
    }

    fn feature_level(&self) -> u32 {
        u32::MAX
    }

    fn shared(&self) -> Shared {
        Shared::default()
    }

    fn user_changes(&self) -> Option<u64> {
        Some(0)
    }

    fn logged_shared(&self) -> Shared {
        Shared::default()
    }

    fn metadata_contact(&self, _: Now) -> Option<dstore_gateway::MetadataContact> {
        Some(dstore_gateway::MetadataContact::Leads { certain_until: Time::FAR_FUTURE, until: Time::FAR_FUTURE })
    }

    fn has_metadata_entry(&self, _: dstore_storage::LogIndex) -> bool {
        true
    }

    fn users_witness(&self, _: Now, _: usize) -> Option<dstore_gateway::Witness> {
        None
    }

    fn vouch_for_users(&self, _: Now, _: RangeId) -> Option<u64> {
        Some(0)
    }

    fn replication(&self, _: RangeId) -> Replication {
        Replication { matched: Some(Vec::new()), ..Replication::default() }
    }

    fn lacking_figures(&self) -> BTreeMap<RangeId, u64> {
        BTreeMap::new()
    }

    fn figures(&self, _: Now, _: &[u64], _: bool) -> Vec<RangeTold> {
        Vec::new()
    }

    fn declares_no_writes(&self, _: CommandId, _: &[u8]) -> bool {
        false
    }

    fn long_work(&self) -> Vec<&dstore_wire::Batch> {
        Vec::new()
    }

    fn working_on(&self, _: Now, _: &Awaited) -> Awaited {
        Awaited::default()
    }

    fn processor_us(&self) -> [u64; 2] {
        [0, 0]
    }
}

fn words(line: &'static str) -> Vec<Bytes> {
    line.split(' ').map(Bytes::from).collect()
}

const NOW: Now = Now { wall_us: 1_000_000_000, mono: Time::from_millis(1) };

fn gateway() -> Gateway {
    let identity = Identity { cluster: ClusterId(1), node: NodeId(7), incarnation: Incarnation(1) };
    let (facts, limits) = (ServerInfo::default(), NodeLimits::default());
    let replies = ReplyBudget::new(&limits);
    let dispatcher = Dispatcher::new(identity, RangeId(1), &limits, &NodeResources::new(&limits, replies.clone()), 0);
    Gateway::new(GatewayParts { identity, replies, facts, limits, dispatcher }, NOW)
}

impl LocalRanges for Alone {
    type Engine = dstore_storage::MemoryEngine;

    fn replica(&mut self, _: RangeId) -> Option<&mut Range<Self::Engine>> {
        None
    }

    fn readable(&self) -> impl Iterator<Item = &Range<Self::Engine>> + Clone {
        std::iter::empty()
    }

    fn followed_term(&self, _: RangeId) -> Option<Term> {
        None
    }

    fn is_merged(&self, _: RangeId) -> bool {
        false
    }

    fn is_member(&self) -> bool {
        true
    }

    fn lags(&self) -> bool {
        false
    }
}

fn tells_leader_to_forget(gateway: &mut Gateway) -> bool {
    let mut sent = std::collections::VecDeque::new();
    gateway.dispatcher.flush_sender_output(NOW, &mut Alone, &mut sent).unwrap();
    sent.iter().any(|output| matches!(output, &dstore_dispatch::Output::Send { to: NodeId(9), method, .. } if method == FORGET.number))
}

/// What a new client is told that gives this command alone.
fn replies(spec: &CommandSpec) -> Vec<String> {
    let (now, env) = (NOW, Env { now: NOW, node: &Alone });
    let mut gateway = gateway();
    let client = gateway.connect(now, ClientAddress::default());
    let mut args: Vec<Bytes> = spec.full_name.split('|').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    args.resize(args.len().max(usize::from(spec.arity.unsigned_abs())), Bytes::from_static(b"1"));
    gateway.handle_request(env, client, args);
    gateway.end_turn(env);
    let mut replies = Vec::new();
    while let Some(output) = gateway.poll_output() {
        if let Output::Reply { reply, .. } = output {
            let mut text = Vec::new();
            encode(&reply, ProtocolVersion::Resp2, &mut text);
            replies.push(String::from_utf8_lossy(&text).into_owned());
        }
    }
    replies
}

#[test]
fn every_command_that_a_gateway_answers_is_answered() {
    for spec in CommandSpec::all().iter().filter(|spec| !spec.is_container() && !spec.is_evaluated()) {
        let nobody = format!("-ERR {} is not supported\r\n", spec.full_name);
        assert!(!replies(spec).contains(&nobody), "{}", spec.full_name);
    }
}

#[test]
fn what_a_browser_sends_is_not_answered_and_closes_its_connection() {
    for line in ["POST / HTTP/1.1", "host: a"] {
        let (mut gateway, env) = (gateway(), Env { now: NOW, node: &Alone });
        let client = gateway.connect(NOW, ClientAddress::default());
        gateway.handle_request(env, client, words(line));
        gateway.handle_request(env, client, words("PING"));
        gateway.end_turn(env);
        let outputs: Vec<Output> = std::iter::from_fn(|| gateway.poll_output()).collect();
        assert!(outputs.iter().any(|output| matches!(output, Output::Close { .. })), "{line}");
        assert!(!outputs.iter().any(|output| matches!(output, Output::Reply { .. })), "{line}");
    }
}

#[test]
fn a_leader_learns_that_a_client_is_gone_that_only_reads_and_was_blocked_there() {
    let (mut gateway, env) = (gateway(), Env { now: NOW, node: &Alone });
    gateway.dispatcher.set_route(
        NOW.mono,
        RangeId(1),
        Route { leader: Some((NodeId(9), Term(1))), is_served_here: false, ..Route::default() },
    );
    let client = gateway.connect(NOW, ClientAddress::default());
    gateway.handle_request(env, client, words("XREAD BLOCK 0 STREAMS s 0"));
    gateway.begin_turn(env);
    assert!(gateway.poll_request(env).is_none(), "it is sent to the other node");
    gateway.disconnect(client);
    gateway.begin_turn(env);
    assert!(tells_leader_to_forget(&mut gateway));
}

#[test]
fn an_answer_that_is_late_for_one_command_does_not_end_the_next() {
    let (mut gateway, mut env) = (gateway(), Env { now: NOW, node: &Alone });
    gateway.handle_link(NOW, NodeId(9), true);
    let client = gateway.connect(NOW, ClientAddress::default());
    let mut calls = Vec::new();
    let mut replies = |gateway: &mut Gateway| {
        let mut count = 0;
        while let Some(output) = gateway.poll_output() {
            match output {
                Output::Call { token, .. } => calls.push(token),
                Output::Reply { .. } => count += 1,
                _ => {}
            }
        }
        (count, calls.clone())
    };
    gateway.handle_request(env, client, words("CLIENT LIST"));
    assert_eq!(replies(&mut gateway).0, 0);
    env.now.mono = env.now.mono + std::time::Duration::from_secs(1);
    gateway.handle_timeout(env);
    assert_eq!(replies(&mut gateway).0, 1, "the other node did not answer");
    gateway.handle_request(env, client, words("CLIENT LIST"));
    let (_, calls) = replies(&mut gateway);
    for (token, expected) in calls.into_iter().zip([0, 1]) {
        let late = Status::new(Code::Unavailable, Execution::NotExecuted, "gone");
        gateway.handle_reply(env, token, Err(late));
        assert_eq!(replies(&mut gateway).0, expected);
    }
}

#[test]
fn a_killed_client_no_longer_waits_at_another_node() {
    let (mut gateway, env) = (gateway(), Env { now: NOW, node: &Alone });
    gateway.dispatcher.set_route(
        NOW.mono,
        RangeId(1),
        Route { leader: Some((NodeId(9), Term(1))), is_served_here: false, ..Route::default() },
    );
    let (waiting, other) =
        (gateway.connect(NOW, ClientAddress::default()), gateway.connect(NOW, ClientAddress::default()));
    gateway.handle_request(env, waiting, words("BLPOP queue 0"));
    gateway.begin_turn(env);
    assert!(gateway.poll_request(env).is_none(), "it is sent to the other node");
    gateway.handle_request(env, other, words("CLIENT KILL TYPE normal"));
    gateway.begin_turn(env);
    assert!(tells_leader_to_forget(&mut gateway), "before its connection is closed");
}

/// The replies to requests that come while an earlier one still waits for another node.
fn replies_behind(requests: &[&'static str], is_refused: bool) -> Vec<String> {
    let (mut gateway, mut env) = (gateway(), Env { now: NOW, node: &Alone });
    gateway.handle_link(NOW, NodeId(9), true);
    let client = gateway.connect(NOW, ClientAddress::default());
    gateway.handle_request(env, client, words("CLIENT LIST"));
    requests.iter().for_each(|request| gateway.handle_request(env, client, words(request)));
    if is_refused {
        gateway.refuse(client, Reply::error("ERR Protocol error"));
    }
    env.now.mono = env.now.mono + std::time::Duration::from_secs(1);
    gateway.handle_timeout(env);
    let outputs = std::iter::from_fn(|| gateway.poll_output());
    let replies = outputs.filter_map(|output| match output {
        Output::Reply { reply: Reply::Text(_), .. } => Some("the list".to_owned()),
        Output::Reply { reply, .. } => Some(format!("{reply:?}")),
        _ => None,
    });
    replies.collect()
}

#[test]
fn waiting_requests_are_answered_before_invalid_input() {
    let replies = replies_behind(&["PING"], true);
    assert!(
        matches!(&replies[..], [list, pong, error] if list == "the list" && pong.contains("PONG") && error.contains("Protocol")),
        "{replies:?}"
    );
}

#[test]
fn nothing_is_executed_behind_quit() {
    let replies = replies_behind(&["QUIT", "PING"], false);
    assert!(matches!(&replies[..], [list, ok] if list == "the list" && ok.contains("OK")), "{replies:?}");
}
