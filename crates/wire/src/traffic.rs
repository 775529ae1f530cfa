//! [`Traffic`]: how busy a node is, and which of its commands need several ranges. The planner and operators learn it from this.

use bytes::Bytes;
use dstore_rpc::service::MessageMethod;

/// Every node sends it to all others once a second.
pub const TRAFFIC: MessageMethod<Traffic> = MessageMethod::new(35, "traffic");

/// A report lists so many crossings.
pub const CROSSINGS_MAX: usize = 16;

/// The means of the last seconds: of one node, or of all.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Traffic {
    /// Commands of clients a second.
    #[prost(uint64, tag = "1")]
    pub commands: u64,
    /// Commands a second in requests that need several ranges.
    #[prost(uint64, tag = "2")]
    pub crossing: u64,
    /// The most frequent kinds of those, the most frequent first.
    #[prost(message, repeated, tag = "3")]
    pub crossings: Vec<Crossing>,
    /// The share of the time in which a node's loop was not idle, if that is known.
    #[prost(uint32, optional, tag = "4")]
    pub busy_percent: Option<u32>,
}

/// The requests whose lowest key is in one range, and whose highest key is in a later one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Crossing {
    /// The first of these ranges.
    #[prost(uint64, tag = "1")]
    pub left: u64,
    /// The other.
    #[prost(uint64, tag = "2")]
    pub right: u64,
    /// The lowest key of any such request, as a [prefix](dstore_storage::layout::key::encode_prefix). A long one is shortened.
    #[prost(bytes = "bytes", tag = "3")]
    pub first: Bytes,
    /// The same for the highest.
    #[prost(bytes = "bytes", tag = "4")]
    pub last: Bytes,
    /// Their commands.
    #[prost(uint64, tag = "5")]
    pub commands: u64,
    /// What they add to the reads and writes of their ranges, which count the part of a transaction once for each key.
    #[prost(uint64, tag = "6")]
    pub load: u64,
}

impl Crossing {
    /// Adds requests between the same ranges.
    pub fn add(&mut self, other: &Crossing) {
        (self.first, self.last) = ((&self.first).min(&other.first).clone(), (&self.last).max(&other.last).clone());
        self.commands = self.commands.saturating_add(other.commands);
        self.load = self.load.saturating_add(other.load);
    }
}

impl Traffic {
    /// The crossing between two ranges.
    pub fn between(&self, left: u64, right: u64) -> Option<&Crossing> {
        self.crossings.iter().find(|crossing| (crossing.left, crossing.right) == (left, right))
    }

    /// The sum of several reports, divided by a number. The reports may come from peers, so their numbers may be anything.
    pub fn sum<'a>(reports: impl IntoIterator<Item = &'a Traffic>, divisor: u64) -> Traffic {
        let (mut sum, mut crossings) = (Traffic::default(), std::collections::BTreeMap::new());
        for report in reports {
            sum.commands = sum.commands.saturating_add(report.commands);
            sum.crossing = sum.crossing.saturating_add(report.crossing);
            for crossing in &report.crossings {
                let known = crossings.entry((crossing.left, crossing.right));
                known.and_modify(|known: &mut Crossing| known.add(crossing)).or_insert_with(|| crossing.clone());
            }
        }
        let divided = crossings.into_values().map(|it| Crossing {
            commands: it.commands / divisor,
            load: it.load / divisor,
            ..it
        });
        sum.crossings = divided.filter(|crossing| crossing.commands > 0).collect();
        sum.crossings.sort_by_key(|crossing| std::cmp::Reverse(crossing.commands));
        Traffic { commands: sum.commands / divisor, crossing: sum.crossing / divisor, ..sum }
    }
}
