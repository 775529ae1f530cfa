//! [`Narrow`]: restricts a seed to a part of its events, to find the smallest part that still fails.

use std::collections::BTreeSet;

use crate::feature::{Feature, Forced, names};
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
    /// The features that are on or off, whatever the seed draws.
    pub features: Forced,
}

impl Default for Narrow {
    fn default() -> Narrow {
        Narrow {
            without: BTreeSet::new(),
            only: None,
            clients_max: usize::MAX,
            transactions_max: usize::MAX,
            faults_max: Moment::MAX,
            features: Forced::new(),
        }
    }
}

impl Narrow {
    /// No restriction, except that some features are `always` on, and others `never`.
    pub fn forcing(always: &[Feature], never: &[Feature]) -> Narrow {
        let features = always.iter().chain(never).map(|feature| (*feature, always.contains(feature))).collect();
        Narrow { features, ..Narrow::default() }
    }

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
        for (option, wanted) in [("always", true), ("never", false)] {
            let names = names(self.features.iter().filter(|(_, is_on)| **is_on == wanted).map(|(feature, _)| *feature));
            if !names.is_empty() {
                text += &format!(" --{option} {names}");
            }
        }
        text
    }
}
