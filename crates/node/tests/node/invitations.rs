//! Nodes that join by an invitation, without the cluster's secret.

use dstore_node::{Administer, Administered, Invite, SYSTEM_RANGE, TOKEN_BYTES};
use dstore_rpc::Secret;

use crate::driver::cluster::Cluster;

const TOKEN: [u8; TOKEN_BYTES] = [7; TOKEN_BYTES];
const HOUR_MS: u64 = 60 * 60 * 1000;

fn invite(cluster: &mut Cluster, token: &[u8], valid_ms: u64) -> Administered {
    let invite = Invite { token: token.to_vec().into(), valid_ms };
    cluster.have(&Administer { invite: Some(invite), ..Administer::default() })
}

/// Three voters, which have invited a node.
fn with_invitation(valid_ms: u64) -> Cluster {
    let mut cluster = Cluster::of_three();
    assert_eq!(invite(&mut cluster, &TOKEN, valid_ms).error, "");
    let token = Secret::new(&TOKEN).unwrap();
    let know_it = |cluster: &Cluster| cluster.machines.values().all(|machine| machine.invitations == [token.clone()]);
    cluster.until("every node lets the guest in", know_it);
    cluster
}

#[test]
fn a_token_is_good_for_one_node() {
    let mut cluster = with_invitation(HOUR_MS);
    // The first answers can be lost, so the node may ask again.
    for _ in 0..2 {
        let answer = cluster.ask_to_join_with(4, "four:1", &TOKEN);
        assert_eq!((&*answer.error, answer.secrets.len(), answer.members.len()), ("", 1, 4));
    }
    let late = cluster.ask_to_join_with(5, "five:1", &TOKEN);
    assert_eq!(late.error, "its token was used by node 0000000000000004");
    assert!(late.secrets.is_empty() && late.pass.is_empty());
    assert_eq!(cluster.remove(4, true).error, "");
    let removed = cluster.ask_to_join_with(4, "four:1", &TOKEN);
    assert!(removed.error.contains("was removed") && removed.secrets.is_empty(), "{removed:?}");
    let knows_secret = cluster.ask_to_join(6, "six:1");
    assert!(knows_secret.error.is_empty() && knows_secret.secrets.is_empty(), "{knows_secret:?}");
}

#[test]
fn a_token_expires_or_is_withdrawn() {
    let mut cluster = with_invitation(1000);
    cluster.pass(200);
    assert_eq!(cluster.ask_to_join_with(4, "four:1", &TOKEN).error, "its token has expired");

    let mut cluster = with_invitation(HOUR_MS);
    assert_eq!(invite(&mut cluster, &[], 0).done, "invitations withdrawn: 1");
    cluster.until("no node lets the guest in", |cluster| {
        cluster.machines.values().all(|machine| machine.invitations.is_empty())
    });
    let withdrawn = "its token was withdrawn, or has expired long ago";
    assert_eq!(cluster.ask_to_join_with(4, "four:1", &TOKEN).error, withdrawn);
    assert_eq!(cluster.ask_to_join_with(4, "four:1", &TOKEN[1..]).error, "its token has another length");
}

#[test]
fn an_invitation_outlives_the_leader_that_wrote_it_down() {
    let mut cluster = with_invitation(HOUR_MS);
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    cluster.machine(leader).away = true;
    cluster.until("another leads", |cluster| cluster.leader(SYSTEM_RANGE).is_some_and(|now| now != leader));
    assert_eq!(cluster.ask_to_join_with(4, "four:1", &TOKEN).error, "");
}

#[test]
fn absurd_invitations_are_refused() {
    let mut cluster = Cluster::of_three();
    assert!(invite(&mut cluster, &TOKEN[1..], HOUR_MS).error.contains("length"));
    for valid_ms in [0, u64::MAX] {
        assert!(invite(&mut cluster, &TOKEN, valid_ms).error.contains("seven days"));
    }
    let answers: Vec<Administered> = (0..65).map(|id| invite(&mut cluster, &[id; TOKEN_BYTES], HOUR_MS)).collect();
    assert!(answers[..64].iter().all(|answer| answer.error.is_empty()));
    assert!(answers[64].error.contains("too many"));
}
