//! A leader's part in `dstore cluster reset-time`, which makes timestamps follow the date again after it was far ahead.
//!
//! Timestamps never fall, so the ranges begin a new [era](Stamp::era). The tool visits all ranges twice:
//!
//! 1. Each range deletes its expired keys, which only its time hides. That time stands still meanwhile, so no further key expires.
//! 2. Each range begins the new era. A transaction may carry it to other ranges sooner, so the first visit must be complete.

use dstore_range::{RangeCommand, ReplicaStatus};
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;
use dstore_wire::dates::{RangeTime, ResetTime};
use dstore_wire::messages::Administered;
use dstore_wire::{NodeLimits, Now};

use super::admin::{Answer, done, key_behind, pending, refuse, served_range};
use super::store::Store;
use crate::level_20;

/// The time of a replica's applied data.
pub(crate) fn time_of(now: Now, replica: &ReplicaStatus<'_>, limits: &NodeLimits) -> RangeTime {
    let stamp = replica.applied.stamp;
    let date_ms = replica.verdict.corrected_wall_clock_ms(now, stamp);
    let ahead_ms = if limits.commands.is_far_ahead(stamp.ms(), date_ms) { stamp.ms() - date_ms } else { 0 };
    RangeTime { era: stamp.era(), ahead_ms }
}

/// Takes one step for one range, at the cluster's feature level `level`.
pub(super) fn step(now: Now, wanted: &ResetTime, level: u32, ranges: &mut impl Store) -> Answer {
    let Some(range) = served_range(RangeId(wanted.range), &wanted.key, ranges)? else { return Ok(pending("")) };
    if let Some(why) = level_20::objection_to_time_reset(level) {
        return refuse(why);
    }
    let Some(first) = Stamp::first_of_era(wanted.era) else {
        return refuse(format!(
            "the time of a cluster can be reset {} times: export its data into a new one",
            Stamp::ERA_MAX
        ));
    };
    let Some(replica) = ranges.status(range) else { return Ok(pending("")) };
    let time = time_of(now, &replica, ranges.limits());
    let span = replica.shape.map(|shape| &shape.span);
    // The key may have moved to another range in the meantime.
    if !wanted.key.is_empty() && !span.is_some_and(|span| span.contains(&wanted.key)) {
        return Ok(pending(""));
    }
    let next_key = span.and_then(|span| key_behind(&span.end)).unwrap_or_default();
    let is_sweeping = wanted.era == 0 && time.ahead_ms > 0;
    if time.era < wanted.era {
        ranges.send(now, range, RangeCommand::AdvanceClock(first));
    } else if !is_sweeping || ranges.allows_new_era(now, range) {
        return Ok(Administered { time: Some(time), next_key, ..done("") });
    }
    Ok(pending(""))
}
