//! `dstore cluster placement`: turns flags into a change of the replica placement policy, and formats the policy.
//! Settings without a flag keep their values.

use clap::Args;
use dstore_config::terminal::{aligned, printable};
use dstore_config::{ByteSize, Period};
use dstore_node::{Policy, PolicyChange, Prefixes};
use serde_json::{Value, json};

/// Changes to the policy.
#[derive(Args)]
#[command(next_help_heading = "Changes")]
pub(crate) struct PolicyArgs {
    /// Voting copies of each range
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,

    /// The replicas of a node that is silent for so long are copied elsewhere
    #[arg(long, value_name = "TIME")]
    repair_after: Option<Period>,

    /// A larger range is split
    #[arg(long, value_name = "SIZE")]
    range_bytes_max: Option<ByteSize>,

    /// No split for balance makes a smaller range
    #[arg(long, value_name = "SIZE")]
    range_bytes_min: Option<ByteSize>,

    /// Go back to the default sizes, with which ranges are split only when the cluster needs the room
    #[arg(long, conflicts_with_all = ["range_bytes_max", "range_bytes_min"])]
    default_sizes: bool,

    /// Keep the keys that begin with this prefix in one range, such as bull:. Repeat it for more. It replaces all earlier ones; "" for none
    #[arg(long, value_name = "PREFIX")]
    together: Option<Vec<String>>,

    /// Maximum rate at which each node sends ranges to others; 0 for no limit
    #[arg(long, value_name = "SIZE")]
    move_bytes_per_second: Option<ByteSize>,

    /// Keep leaders on the nodes with this label, such as zone=a; "" for anywhere
    #[arg(long, value_name = "LABEL")]
    leader_place: Option<String>,

    /// The nodes with this label hold only copies without a vote; "" for no such nodes
    #[arg(long, value_name = "LABEL")]
    far_place: Option<String>,

    /// Copies of each range in the far place
    #[arg(long, value_name = "N")]
    far_replicas: Option<u32>,

    /// Stop splitting, merging, balancing and repairing. Moves under way and removals of nodes go on
    #[arg(long, conflicts_with = "resume")]
    pause: bool,

    /// End a pause
    #[arg(long)]
    resume: bool,

    /// Make the change even if the data then has fewer copies
    #[arg(long)]
    yes: bool,
}

impl PolicyArgs {
    /// Converts the flags into a request to change the placement policy.
    pub(crate) fn into_policy_change(self) -> PolicyChange {
        let change = PolicyChange {
            replicas: self.replicas,
            is_paused: (self.pause || self.resume).then_some(self.pause),
            repair_after_ms: self.repair_after.map(|period| period.0),
            range_bytes_max: self.range_bytes_max.map(|size| size.0),
            range_bytes_min: self.range_bytes_min.map(|size| size.0),
            move_bytes_per_second: self.move_bytes_per_second.map(|size| size.0),
            leader_place: self.leader_place,
            far_place: self.far_place,
            far_replicas: self.far_replicas,
            accepts_fewer_copies: None,
            together: self
                .together
                .map(|all| Prefixes { all: all.into_iter().filter(|it| !it.is_empty()).map(Into::into).collect() }),
            resets_sizes: self.default_sizes,
            main_site: None,
        };
        // Without flags the request must stay empty: an empty request only reads the policy, and needs fewer
        // permissions.
        PolicyChange { accepts_fewer_copies: (change != PolicyChange::default()).then_some(self.yes), ..change }
    }
}

/// Formats the placement policy as a table whose rows are named like the flags.
pub(crate) fn format_table(policy: &Policy) -> String {
    let label = |label: &str| if label.is_empty() { "-" } else { label }.to_owned();
    let (rate, default) = (policy.move_bytes_per_second, Policy::default());
    let size = |bytes, default, is_set: bool| match ByteSize(bytes) {
        size if is_set || bytes != default => size.to_string(),
        size => format!("{size}, once the cluster needs the room"),
    };
    let rows = [
        ("planner", if policy.is_paused { "paused" } else { "running" }.to_owned()),
        ("sharding", if policy.keeps_one_range { "off" } else { "on" }.to_owned()),
        ("replicas", policy.replicas.to_string()),
        ("repair-after", Period(policy.repair_after_ms).to_string()),
        ("range-bytes-max", size(policy.range_bytes_max, default.range_bytes_max, policy.has_set_bytes_max)),
        ("range-bytes-min", size(policy.range_bytes_min, default.range_bytes_min, policy.has_set_bytes_min)),
        ("together", label(&colocated_prefixes(policy).join(" "))),
        ("move-bytes-per-second", if rate == 0 { "no limit".to_owned() } else { ByteSize(rate).to_string() }),
        ("leader-place", label(&policy.leader_place)),
        ("far-place", label(&policy.far_place)),
        ("far-replicas", policy.far_replicas.to_string()),
    ];
    aligned(&rows.map(|(name, value)| [name.to_owned(), value])).trim_end().to_owned()
}

/// Formats the placement policy as JSON.
pub(crate) fn to_json(policy: &Policy) -> Value {
    let label = |label: &str| (!label.is_empty()).then(|| label.to_owned());
    json!({
        "paused": policy.is_paused,
        "sharding": !policy.keeps_one_range,
        "replicas": policy.replicas,
        "repair_after_ms": policy.repair_after_ms,
        "range_bytes_max": policy.range_bytes_max,
        "range_bytes_min": policy.range_bytes_min,
        "range_bytes_max_is_set": policy.has_set_bytes_max,
        "range_bytes_min_is_set": policy.has_set_bytes_min,
        "move_bytes_per_second": policy.move_bytes_per_second,
        "leader_place": label(&policy.leader_place),
        "far_place": label(&policy.far_place),
        "far_replicas": policy.far_replicas,
        "together": colocated_prefixes(policy),
    })
}

fn colocated_prefixes(policy: &Policy) -> Vec<String> {
    policy.together.iter().map(|prefix| printable(&String::from_utf8_lossy(prefix)).into_owned()).collect()
}
