//! `dstore cluster reset-time`: has all ranges delete their expired keys, and then begin a new era of timestamps at the date.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dstore_node::{Administer, RangeTime, ResetTime, SYSTEM_RANGE, USER_RANGE};
use indicatif::HumanDuration;

use super::administer::AdminClient;

/// The command gives up on a range after this time. A second run goes on where that range is.
const RANGE_TIMEOUT: Duration = Duration::from_secs(300);

/// Resets the cluster's time if it is far ahead, or completes an interrupted reset. Returns the result in words.
pub(super) fn reset_time(cluster: &mut AdminClient) -> anyhow::Result<String> {
    let times = visit_ranges(cluster, 0)?;
    let newest = times.iter().map(|time| time.era).max().unwrap_or(0);
    let era = newest + u64::from(times.iter().any(|time| time.era == newest && time.ahead_ms > 0));
    if times.iter().all(|time| time.era == era) {
        return Ok("the cluster's time is not ahead of the date: nothing was changed".to_owned());
    }
    let is_right = visit_ranges(cluster, era)?.iter().all(|time| time.ahead_ms == 0);
    ensure!(is_right, "the cluster's time is ahead again: correct the clocks of all nodes, and run this command again");
    let ahead = HumanDuration(Duration::from_millis(times.iter().map(|time| time.ahead_ms).max().unwrap_or(0)));
    Ok(format!(
        "the cluster's time was {ahead} ahead, and follows the date again\n\
         if you take backups, give them a new place now: the old one has writes with the wrong date"
    ))
}

/// Takes one step at each range, and returns their times. Ranges may split and merge meanwhile, so it advances by key.
fn visit_ranges(cluster: &mut AdminClient, era: u64) -> anyhow::Result<Vec<RangeTime>> {
    let first = |range: u64| ResetTime { range, era, ..ResetTime::default() };
    let (mut steps, mut times) = (vec![first(USER_RANGE.0), first(SYSTEM_RANGE.0)], Vec::new());
    while let Some(step) = steps.pop() {
        let (began, request) = (Instant::now(), Administer { reset_time: Some(step.clone()), ..Administer::default() });
        let answer = cluster.poll_until_done(request, |_, _| {
            ensure!(
                began.elapsed() < RANGE_TIMEOUT,
                "a range is not ready: see `dstore cluster status`, and run this command again"
            );
            Ok(())
        })?;
        ensure!(answer.error.is_empty(), "{}", answer.error);
        times.push(answer.time.context("the node's answer is malformed")?);
        steps.extend((!answer.next_key.is_empty()).then_some(ResetTime { key: answer.next_key, ..step }));
    }
    Ok(times)
}
