//! The last step of a live export: it pauses the cluster's writes, copies the last changes, and keeps checking that no write gets through
//! while the operator moves the applications.
//!
//! The pause holds back only the writes of the selected keys. With `--pause none` there is none, and the operator stops their writers.
//!
//! A node that restarts or is cut off may miss the pause. So only the log shows that the cluster has accepted no write.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_resp_client::Connection;

use super::mirror::{Mirror, PAUSE_SETTLE_TIME};
use super::options::ExportOptions;
use super::preflight::target_clock_ahead_warning;
use super::progress::{ExportPhase, LiveExportSummary};
use crate::follow::POLL_INTERVAL;
use crate::write_pause::{PAUSE_DURATION, QUIET_TIME_MIN, STILL_WRITTEN_MESSAGE, WritePause};

/// The last comparison is repeated at most so often, if writes that began before the pause end during it.
const FINAL_COMPARISONS_MAX: usize = 10;
/// The export gives up after so many pauses that have failed.
const SWITCH_ATTEMPTS_MAX: usize = 3;
/// The time between two attempts at a blocked switch.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Performs the switch, and returns when the operator ends the export. The cluster's writes stay paused for some seconds more.
pub(super) fn switch(options: &ExportOptions, mirror: &mut Mirror<'_>) -> anyhow::Result<LiveExportSummary> {
    let mut cluster = Connection::to_cluster(&options.cluster).fail_fast();
    if !options.pauses {
        let summary = verify_after_writers_stop(mirror)?;
        return await_operator(mirror, &mut cluster, None, summary);
    }
    let mut attempts = 0;
    loop {
        let pause = verify_and_pause(options, mirror, &mut cluster)?;
        mirror.set_paused(true);
        let error = match verify_during_pause(mirror, &pause) {
            Ok(summary) => return await_operator(mirror, &mut cluster, Some(&pause), summary),
            Err(error) => error,
        };
        // Applications must not wait while a side is away, or all keys are copied.
        pause.resume_writes();
        mirror.set_paused(false);
        attempts += 1;
        if attempts == SWITCH_ATTEMPTS_MAX {
            return Err(error);
        }
        mirror.operator.tell(&format!("not ready: {error:#}. The cluster accepts writes again"));
        mirror.start_over();
    }
}

/// Compares all keys while the cluster serves.
fn verify_everything(mirror: &mut Mirror<'_>) -> anyhow::Result<()> {
    // The clocks come first, because a key that expires early after its comparison would stay lost.
    while let Some(obstacle) = target_clock_ahead_warning(&mut mirror.sides.cluster, &mut mirror.sides.target)? {
        wait_while_blocked(mirror, obstacle)?;
    }
    mirror.verify_everything()
}

/// Compares all keys, and then asks the operator to stop their writers, until none is written during the last comparison.
fn verify_after_writers_stop(mirror: &mut Mirror<'_>) -> anyhow::Result<LiveExportSummary> {
    verify_everything(mirror)?;
    loop {
        mirror.follow_until_writers_stop()?;
        let summary = mirror.verify_remaining_keys()?;
        std::thread::sleep(QUIET_TIME_MIN);
        mirror.changes.catch_up()?;
        if summary.exact_at_ms.is_some() && !mirror.lacks_writes()? {
            return Ok(summary);
        }
        mirror.operator.tell(STILL_WRITTEN_MESSAGE);
    }
}

/// Compares all keys while the cluster serves, and then pauses its writes.
fn verify_and_pause(
    options: &ExportOptions,
    mirror: &mut Mirror<'_>,
    cluster: &mut Connection,
) -> anyhow::Result<WritePause> {
    verify_everything(mirror)?;
    let scope = options.pause_scope();
    loop {
        let error = match WritePause::begin_on([Connection::to_cluster(&options.cluster).fail_fast()].into(), &scope) {
            Ok(pause) => return Ok(pause),
            Err(error) => error,
        };
        // The nodes that have confirmed the pause would stay paused.
        scope.resume(cluster);
        wait_while_blocked(mirror, format!("writes cannot be paused: {error:#}"))?;
        mirror.verify_remaining_keys()?;
    }
}

/// Shows why the switch is blocked, and copies changes for a while. Fails if the operator gives up.
fn wait_while_blocked(mirror: &mut Mirror<'_>, obstacle: String) -> anyhow::Result<()> {
    mirror.operator.show(&ExportPhase::Blocked(obstacle.clone()));
    std::thread::sleep(RETRY_INTERVAL);
    ensure!(!mirror.operator.wants_next_step(), "the export has ended without a switch: {obstacle}");
    mirror.copy_collected_changes()
}

fn verify_during_pause(mirror: &mut Mirror<'_>, pause: &WritePause) -> anyhow::Result<LiveExportSummary> {
    for _ in 0..FINAL_COMPARISONS_MAX {
        let summary = mirror.verify_remaining_keys()?;
        std::thread::sleep(PAUSE_SETTLE_TIME.saturating_sub(pause.age()));
        mirror.changes.catch_up()?;
        if summary.exact_at_ms.is_some() && !mirror.lacks_writes()? {
            return Ok(summary);
        }
    }
    bail!("the cluster accepts writes although it was told to hold them back")
}

/// Shows the result until the operator ends the export. Fails if the cluster accepts a write meanwhile. That write is not copied, because
/// applications may have given the target a newer value.
fn await_operator(
    mirror: &mut Mirror<'_>,
    cluster: &mut Connection,
    pause: Option<&WritePause>,
    mut summary: LiveExportSummary,
) -> anyhow::Result<LiveExportSummary> {
    let (mut confirmed_at, mut is_over) = (Instant::now(), false);
    loop {
        let caught_up = match pause {
            Some(pause) => renew_pause(mirror, cluster, pause, is_over, &mut summary),
            None => mirror.changes.catch_up_within(Duration::ZERO),
        };
        let has_target_restarted = caught_up.and_then(|()| mirror.has_target_restarted());
        if mirror.lacks_writes()? {
            let first = mirror.changes.take_listing()?.lines.into_iter().next().unwrap_or_default();
            bail!("the cluster has accepted writes again, and the target lacks them. They changed {first}");
        }
        match has_target_restarted {
            Ok(true) => bail!("the target has restarted after the last comparison, and may have lost keys"),
            Ok(false) if is_over => return Ok(summary),
            Ok(false) => {
                confirmed_at = Instant::now();
                mirror.operator.show(&match summary.different.count {
                    0 => ExportPhase::Ready { held: pause.map(WritePause::age) },
                    different => ExportPhase::Incomplete { different },
                });
            }
            Err(error) if confirmed_at.elapsed() >= PAUSE_DURATION => {
                return Err(error.context("the two sides may no longer be equal"));
            }
            Err(error) => mirror.operator.show(&ExportPhase::Blocked(format!("{error:#}"))),
        }
        std::thread::sleep(POLL_INTERVAL);
        is_over |= mirror.operator.wants_next_step();
    }
}

/// Renews the pause, and reads the log to its end.
fn renew_pause(
    mirror: &mut Mirror<'_>,
    cluster: &mut Connection,
    pause: &WritePause,
    is_over: bool,
    summary: &mut LiveExportSummary,
) -> anyhow::Result<()> {
    pause.scope.pause(cluster)?;
    if !is_over {
        return mirror.changes.catch_up_within(Duration::ZERO);
    }
    summary.keeps_waiting_writes = !pause.scope.disconnect_clients(cluster)?;
    // This needs several attempts, because the log's connection may have been closed too.
    mirror.changes.catch_up_within(PAUSE_DURATION)
}
