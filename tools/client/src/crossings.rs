//! Reports commands whose keys lie in several ranges (*crossings*), which cost more than commands within one range.
//!
//! [`CrossRangeTraffic`] has their share of the traffic, the keys that cause them, and advice. Key names are always escaped for
//! display.

use bytes::Bytes;
use dstore_config::shell;
use dstore_config::terminal::aligned;
use dstore_node::{CommandTraffic, Crossing};
use dstore_resp::Reply;
use dstore_storage::layout::key;
use indicatif::HumanCount;
use serde::Serialize;

/// Maximum number of range pairs that the report lists.
const LISTED_RANGE_PAIRS_MAX: usize = 5;

/// The operator is warned once cross-range commands make up this percentage of all commands, provided that they also reach a minimum rate
/// per second.
const CROSS_RANGE_WARNING_PERCENT: u64 = 20;
const CROSS_RANGE_WARNING_PER_SECOND: u64 = 100;

/// How many of a cluster's commands access several ranges, and which keys those commands use.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct CrossRangeTraffic {
    /// The rate of cross-range commands.
    pub commands_per_second: u64,
    /// Cross-range commands as a percentage of all commands.
    pub percent: u64,
    /// The range pairs with the most cross-range commands. Empty if the user may not read all keys.
    pub causes: Vec<RangePairTraffic>,
}

/// Statistics of the commands that have their lowest key in one given range and their highest key in another.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RangePairTraffic {
    /// The ids of the two ranges that hold the lowest and the highest key of these cross-range commands.
    pub ranges: [u64; 2],
    /// The lowest key of these cross-range commands, truncated if it is long. Bytes other than printable ASCII are escaped.
    pub first: String,
    /// The first bytes of the highest key that these cross-range commands use. Bytes other than printable ASCII are escaped.
    pub last: String,
    /// The rate of commands that span this pair of ranges.
    pub commands_per_second: u64,
    /// The common prefix of `first` and `last`, up to its last colon.
    pub prefix: Option<String>,
    /// The key prefixes `first` and `last` in the storage engine's encoding, for checking whether the user's ACL allows showing them.
    #[serde(skip)]
    keys: [Bytes; 2],
}

impl CrossRangeTraffic {
    /// Summarizes the command traffic that a node has reported.
    pub fn from_traffic(traffic: &CommandTraffic) -> CrossRangeTraffic {
        let percent = traffic.crossing.saturating_mul(100).checked_div(traffic.commands).unwrap_or(0).min(100);
        let causes =
            traffic.crossings.iter().take(LISTED_RANGE_PAIRS_MAX).map(RangePairTraffic::from_crossing).collect();
        CrossRangeTraffic { commands_per_second: traffic.crossing, percent, causes }
    }

    /// Removes the rows of the report that would reveal a key that the user may not see. `may_see` takes a database number and a key name.
    pub fn hide_keys(&mut self, may_see: impl Fn(u32, &Bytes) -> bool) {
        let is_shown = |key: &Bytes| key.get(1).is_some_and(|db| may_see((*db).into(), &key.slice(2..)));
        self.causes.retain(|cause| cause.keys.iter().all(is_shown));
    }

    /// Whether cross-range commands are frequent enough to warn the operator.
    pub fn needs_warning(&self) -> bool {
        self.percent >= CROSS_RANGE_WARNING_PERCENT && self.commands_per_second >= CROSS_RANGE_WARNING_PER_SECOND
    }

    /// One sentence with the share of cross-range commands, and the keys that cause most of them.
    pub fn summary(&self) -> String {
        let most =
            self.causes.first().map(|cause| format!(", most of all on keys from {} to {}", cause.first, cause.last));
        format!("{} % of the commands need several ranges{}.", self.percent, most.unwrap_or_default())
    }

    /// Advice for the operator on how to avoid cross-range commands.
    pub fn advice(&self) -> String {
        let together = match self.causes.first().and_then(|cause| cause.prefix.as_ref()) {
            Some(prefix) => format!(
                "If the keys with the prefix {prefix} fit on one node, keep them in one range: `dstore cluster placement --together {}`.",
                shell::quote(prefix)
            ),
            None => "Give keys that are used together a common prefix, or merge their ranges.".to_owned(),
        };
        format!(
            "They cost about three times as much. {together} If they are pipelines that need no order across keys: `CONFIG SET order-by-key \"*\"`."
        )
    }

    /// Formats the report for the terminal. Empty if no command crosses ranges.
    pub fn format_report(&self) -> String {
        if self.commands_per_second == 0 {
            return String::new();
        }
        let rate = HumanCount(self.commands_per_second);
        let mut text = format!("commands that need several ranges: {} %, {rate} a second\n", self.percent);
        if !self.causes.is_empty() {
            let head = ["ranges", "lowest key", "highest key", "commands/s"].map(str::to_owned);
            text += &format!(
                "\n{}",
                aligned(&Vec::from_iter([head].into_iter().chain(self.causes.iter().map(RangePairTraffic::table_row))))
            );
        }
        text.extend(self.needs_warning().then(|| format!("\n{}\n", self.advice())));
        text
    }
}

impl RangePairTraffic {
    fn from_crossing(Crossing { left, right, first, last, commands, .. }: &Crossing) -> RangePairTraffic {
        let name = |data_key: &[u8]| data_key.get(2..).unwrap_or_default().escape_ascii().to_string();
        let common = &first[..first.iter().zip(last).take_while(|(a, b)| a == b).count()];
        let prefix = common.iter().rposition(|byte| *byte == b':').map(|colon| name(&common[..=colon]));
        // Suggest no prefix with escaped bytes: the operator could not pass it to `--together`.
        let prefix = prefix.filter(|prefix| !prefix.is_empty() && !prefix.contains('\\'));
        let (ranges, keys) = ([*left, *right], [first.clone(), last.clone()]);
        RangePairTraffic { ranges, first: name(first), last: name(last), commands_per_second: *commands, prefix, keys }
    }

    fn table_row(&self) -> [String; 4] {
        let [left, right] = self.ranges;
        [
            format!("{left} and {right}"),
            self.first.clone(),
            self.last.clone(),
            HumanCount(self.commands_per_second).to_string(),
        ]
    }
}

/// Parses the reply to `KV.SHARDING CROSSINGS`. Skips malformed rows.
pub(crate) fn parse_crossings_reply(reply: &Reply) -> Vec<Crossing> {
    let Reply::Array(rows) = reply else { return Vec::new() };
    let number = |reply: &Reply| if let Reply::Integer(number) = reply { u64::try_from(*number).ok() } else { None };
    let data_key = |db: &Reply, name: &Reply| match name {
        Reply::Bulk(name) => Some(key::encode_prefix(number(db)?.try_into().ok()?, name).into()),
        _ => None,
    };
    let crossing = |row: &Reply| {
        let Reply::Array(row) = row else { return None };
        let [left, right, first_db, first, last_db, last, commands, ..] = &row[..] else { return None };
        let (first, last) = (data_key(first_db, first)?, data_key(last_db, last)?);
        Some(Crossing { left: number(left)?, right: number(right)?, first, last, commands: number(commands)?, load: 0 })
    };
    rows.iter().filter_map(crossing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn between(first: &str, last: &str, crossing: u64) -> CrossRangeTraffic {
        let [first, last] = [first, last].map(|name| key::encode_prefix(0, name.as_bytes()).into());
        let crossings = vec![Crossing { left: 1, right: 4, first, last, commands: crossing, load: 0 }];
        CrossRangeTraffic::from_traffic(&CommandTraffic { commands: 1000, crossing, crossings, busy_percent: None })
    }

    fn text(first: &str, last: &str, crossing: u64) -> String {
        between(first, last, crossing).format_report()
    }

    #[test]
    fn a_cause_is_shown_only_to_a_user_who_may_see_both_its_keys() {
        for (last, is_shown) in [("own:z", true), ("secret", false)] {
            let mut crossings = between("own:a", last, 500);
            crossings.hide_keys(|db, name| db == 0 && name.starts_with(b"own:"));
            assert_eq!((crossings.summary().contains("own:a"), crossings.percent), (is_shown, 50));
        }
    }

    #[test]
    fn a_common_prefix_is_suggested_once_many_commands_cross() {
        assert!(text("bull:mail:1", "bull:mail:wait", 500).contains("--together bull:mail:`"));
        assert!(text("$(x):1", "$(x):2", 500).contains("--together '$(x):'`"));
        assert!(text("account:1", "wallet:1", 500).contains("a common prefix"));
        assert!(!text("a\x1b':1", "a\x1b':2", 500).contains(['\x1b']));
        let few = text("bull:mail:1", "bull:mail:wait", 50);
        assert!(few.contains("5 %") && few.contains("bull:mail:wait") && !few.contains("--together"), "{few}");
        assert_eq!(text("a", "b", 0), "");
    }
}
