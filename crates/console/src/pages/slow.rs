//! [`SlowRequests`]: the slow requests of the last hour, a few at a time, and what they have waited for.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_config::identity::node_text;
use dstore_driver::ClusterOverview;
use dstore_node::{SlowCommand, Viewer, Wait, WaitCause};
use dstore_rpc::NodeId;
use serde::Serialize;

use super::history::History;
use super::key_names::{HIDDEN, text};

/// The requests in one answer.
const ROWS_MAX: usize = 8;

/// The minutes that are shown, the current one included.
const MINUTES: usize = 60;

/// Which requests the page asks for.
#[derive(Clone, Copy)]
pub(super) struct Choice {
    /// Whether the slowest come first, instead of the newest.
    pub(super) is_by_duration: bool,
    /// Only those of the minute that begins at this second.
    pub(super) minute_s: Option<u64>,
    pub(super) skipped: u64,
}

/// See the [module](self).
#[derive(Serialize)]
pub(super) struct SlowRequests {
    slow: Vec<Row>,
    slow_summary: Summary,
}

#[derive(Serialize)]
struct Summary {
    /// The number of slow requests in each minute, and the second at which the first of these minutes begins.
    minutes: Vec<u64>,
    first_minute_s: u64,
    /// The slow requests of the chosen time, and those of them that can be listed.
    count: u64,
    kept: usize,
    /// The kept requests before the first row, and the rows of a full page.
    skipped: usize,
    rows_max: usize,
    /// The waits of all slow requests of the chosen time.
    waits: Vec<Part>,
}

#[derive(Serialize)]
struct Row {
    at_s: u64,
    took_us: u64,
    command: String,
    key: Option<String>,
    client: String,
    /// The client's node.
    node: String,
    /// They add up to `took_us`.
    waits: Vec<Part>,
}

#[derive(Serialize)]
struct Part {
    cause: &'static str,
    node: Option<String>,
    us: u64,
}

impl SlowRequests {
    pub(super) fn new(cluster: &ClusterOverview, history: &History, viewer: &Viewer, choice: Choice) -> SlowRequests {
        let first_minute_s = (cluster.now_s / 60).saturating_sub(MINUTES as u64 - 1) * 60;
        let (mut minutes, mut count) = (vec![0_u64; MINUTES], 0_u64);
        // Counts requests, and tells whether they are of the chosen time.
        let mut tally = |at_s: u64, more: u64| {
            let minute = &mut minutes[((at_s - first_minute_s) / 60).min(MINUTES as u64 - 1) as usize];
            *minute = minute.saturating_add(more);
            let is_chosen = choice.minute_s.is_none_or(|minute_s| minute_s / 60 == at_s / 60);
            count = count.saturating_add(if is_chosen { more } else { 0 });
            is_chosen
        };
        let (mut kept, mut waits) = (Vec::new(), Vec::new());
        for sample in history.since(first_minute_s) {
            if tally(sample.at_s, sample.slow_count) {
                kept.extend(sample.slowest.iter().map(|slow| (NodeId(sample.node), slow)));
                waits.extend_from_slice(&sample.slow_waits);
            }
        }
        kept.sort_by_key(|(_, slow)| Reverse((if choice.is_by_duration { 0 } else { slow.at_s }, slow.took_us)));
        let last_page = kept.len().saturating_sub(1) / ROWS_MAX * ROWS_MAX;
        let skipped = choice.skipped.min(last_page as u64) as usize;
        SlowRequests {
            slow: kept[skipped..].iter().take(ROWS_MAX).map(|(node, slow)| row(*node, slow, viewer)).collect(),
            slow_summary: Summary {
                minutes,
                first_minute_s,
                count,
                kept: kept.len(),
                skipped,
                rows_max: ROWS_MAX,
                waits: parts(&waits),
            },
        }
    }
}

fn row(node: NodeId, slow: &SlowCommand, viewer: &Viewer) -> Row {
    let may_see = |key: &Bytes| slow.db.map_or_else(|| viewer.may_see_anywhere(key), |db| viewer.may_see(db, key));
    Row {
        at_s: slow.at_s,
        took_us: slow.took_us,
        command: slow.command.clone(),
        key: slow.key.as_ref().map(|key| if may_see(key) { text(key) } else { HIDDEN.to_owned() }),
        client: slow.client.clone(),
        node: node_text(node),
        waits: parts(&slow.waits),
    }
}

/// The sums by cause and node, longest first. Only the longest few keep their nodes.
fn parts(waits: &[Wait]) -> Vec<Part> {
    let mut sums: BTreeMap<_, Wait> = BTreeMap::new();
    for wait in waits {
        sums.entry((wait.cause(), wait.node))
            .and_modify(|sum| sum.us = sum.us.saturating_add(wait.us))
            .or_insert(*wait);
    }
    let mut sums = Vec::from_iter(sums.into_values());
    sums.sort_by_key(|sum| Reverse(sum.us));
    let mut few = Vec::new();
    for sum in sums {
        sum.add_to(&mut few);
    }
    few.sort_by_key(|sum| Reverse(sum.us));
    few.iter().map(part).collect()
}

fn part(wait: &Wait) -> Part {
    let cause = match wait.cause() {
        WaitCause::Work => "work",
        WaitCause::Connection => "connection",
        WaitCause::Lock => "lock",
        WaitCause::Sync => "sync",
        WaitCause::Read => "read",
        WaitCause::Flush => "flush",
        WaitCause::Peer => "peer",
        WaitCause::Leader => "leader",
    };
    Part { cause, node: (wait.node != 0).then(|| node_text(NodeId(wait.node))), us: wait.us }
}
