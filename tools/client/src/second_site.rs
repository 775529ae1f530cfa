//! [`SecondSite`]: how far the nodes in the policy's `far_place` are behind, for the status and the metrics.

use dstore_node::PlacementOverview;
use serde::Serialize;

/// The state of a cluster's second site, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct SecondSite {
    /// The label of the site's nodes.
    pub place: String,
    /// The age of the oldest acknowledged write that the site may lack. None while some range's leader has not reported it.
    pub lag_seconds: Option<u64>,
    /// Whether the site may lack older writes too: it has not been seen to catch up yet, or its lag is unknown.
    pub lag_is_lower_bound: bool,
    /// The number of the site's nodes.
    pub nodes: u64,
    /// The number of those that are down, or out of the reporting node's reach.
    pub nodes_down: u64,
    /// Whether `dstore cluster switch-site` has begun to give the site a copy for each voter.
    pub preparing_switch: bool,
}

impl SecondSite {
    /// None if the cluster has no second site.
    pub(crate) fn from_overview(overview: &PlacementOverview) -> Option<SecondSite> {
        let nodes = overview.nodes.iter().filter(|node| overview.policy.is_far(&node.place));
        (!overview.policy.far_place.is_empty()).then(|| SecondSite {
            place: overview.policy.far_place.clone(),
            lag_seconds: overview.far_lag.map(|lag| lag.seconds),
            lag_is_lower_bound: overview.far_lag.is_none_or(|lag| lag.is_lower_bound),
            nodes: nodes.clone().count() as u64,
            nodes_down: nodes.filter(|node| node.silent_ms.is_some()).count() as u64,
            preparing_switch: overview.policy.is_preparing_switch,
        })
    }

    /// A paragraph for `dstore cluster status`.
    pub(crate) fn format_report(&self) -> String {
        let SecondSite { place, nodes, nodes_down, .. } = self;
        let lag = match self.lag_seconds {
            None => "lag unknown".to_owned(),
            Some(seconds) if self.lag_is_lower_bound => format!("lag at least {seconds} s"),
            Some(seconds) => format!("lag {seconds} s"),
        };
        let state = match (nodes, nodes_down) {
            (0, _) => "no node is there, so it has no copy".to_owned(),
            (_, 0) => lag,
            _ => format!("{lag}; nodes down: {nodes_down} of {nodes}"),
        };
        let mut text = format!("\nsecond site {place}: {state}\n");
        if self.preparing_switch {
            text += "a switch to it has begun: `dstore cluster switch-site` completes it with this label, and cancels it with the main site's\n";
        }
        text
    }
}
