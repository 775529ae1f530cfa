//! [`Narrow`]: restricts a seed to a part of its events, to find the smallest part that still fails.

use std::collections::BTreeSet;

use crate::nemesis::Kind;
use crate::time::{Moment, SECOND};

/// The restrictions of a seed; by default there are none. What is left out changes the rest as little as possible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Narrow {
    /// Kinds of faults to leave out.
    pub without: BTreeSet<Kind>,
    /// The only faults to keep, by number; all if not set.
    pub only: Option<BTreeSet<u64>>,
    /// Maximum number of clients.
    pub clients_max: usize,
    /// Number of transactions that clients begin before they only have to show that they can succeed.
    pub transactions_max: usize,
    /// Maximum duration of faults and work.
    pub faults_max: Moment,
    /// Whether the cluster is founded with cuts; the seed decides if not set.
    pub cuts: Option<bool>,
    /// Whether an operator splits and merges ranges. If not set: never if `cuts` is set, and otherwise the seed decides.
    pub churn: Option<bool>,
    /// Whether an operator also moves replicas, among more nodes. If not set: never if one of those two is set, and otherwise the seed decides.
    pub moves: Option<bool>,
    /// Whether one long outage replaces the other faults. If not set: never if one of those three is set, and otherwise the seed decides.
    pub outage: Option<bool>,
    /// Whether some clients use indexes; the seed decides if not set.
    pub searchers: Option<bool>,
    /// The same for clients that search for near vectors.
    pub seekers: Option<bool>,
    /// The same for an archiver.
    pub archiver: Option<bool>,
    /// The same for clients that repeat their writes with KV.ONCE.
    pub retriers: Option<bool>,
    /// Whether the clients that exchange jobs send pipelines; the seed decides if not set.
    pub pipelines: Option<bool>,
    /// Number of I/O threads of each node; the seed decides if not set.
    pub io_threads: Option<usize>,
}

impl Default for Narrow {
    fn default() -> Narrow {
        Narrow {
            without: BTreeSet::new(),
            only: None,
            clients_max: usize::MAX,
            transactions_max: usize::MAX,
            faults_max: Moment::MAX,
            cuts: None,
            churn: None,
            moves: None,
            outage: None,
            searchers: None,
            seekers: None,
            archiver: None,
            retriers: None,
            pipelines: None,
            io_threads: None,
        }
    }
}

impl Narrow {
    /// Whether a fault is kept.
    pub fn lets(&self, number: u64, kind: Kind) -> bool {
        !self.without.contains(&kind) && self.only.as_ref().is_none_or(|only| only.contains(&number))
    }

    /// The equivalent command line arguments.
    pub fn arguments(&self) -> String {
        let mut text = String::new();
        if !self.without.is_empty() {
            let names: Vec<String> = self.without.iter().map(|kind| kind.name()).collect();
            text += &format!(" --without {}", names.join(","));
        }
        if let Some(only) = &self.only {
            let numbers: Vec<String> = only.iter().map(u64::to_string).collect();
            text += &format!(" --only {}", if numbers.is_empty() { "none".to_owned() } else { numbers.join(",") });
        }
        if self.clients_max != usize::MAX {
            text += &format!(" --clients {}", self.clients_max);
        }
        if self.transactions_max != usize::MAX {
            text += &format!(" --transactions {}", self.transactions_max);
        }
        if self.faults_max != Moment::MAX {
            text += &format!(" --seconds {}", self.faults_max.div_ceil(SECOND));
        }
        for (name, choice) in [
            ("cuts", self.cuts),
            ("churn", self.churn),
            ("moves", self.moves),
            ("outage", self.outage),
            ("searchers", self.searchers),
            ("seekers", self.seekers),
            ("archiver", self.archiver),
            ("retriers", self.retriers),
            ("pipelines", self.pipelines),
        ] {
            text.extend(choice.map(|is_on| format!(" --{name} {}", if is_on { "always" } else { "never" })));
        }
        text.extend(self.io_threads.map(|count| format!(" --io-threads {count}")));
        text
    }
}
