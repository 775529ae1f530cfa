//! The cutover is the last step of a live import, in which the operator switches the applications to the target cluster. During the
//! cutover, this module shows the import's result, and keeps checking that the source Redis accepts no writes.

use std::io::{self, ErrorKind};
use std::time::Instant;

use anyhow::{bail, ensure};
use dstore_resp_client::{Connection, ConnectionClosed, info_field};

use crate::follow::{POLL_INTERVAL, ReplicationFollower};
use crate::layout::{ClusterNodesReply, SlotMap};
use crate::options::Options;
use crate::preflight;
use crate::primaries::{Primaries, Primary};
use crate::progress::{DoubtKind, ImportOperator, ImportPhase, ImportSummary};
use crate::report::ImportReport;
use crate::write_pause::{PAUSE_DURATION, PauseScope, WritePause};

/// The replication state of a source server that has confirmed that its writes are paused.
struct PausedServer {
    /// Why the source might accept writes even though this server is paused, for example because Sentinel could fail over. `None` if no
    /// such risk is known.
    obstacle: Option<String>,
    history: Option<String>,
    offset: u64,
}

/// Keeps writes paused on the source Redis, if `hold` has paused them, until the operator ends the import or shuts the source down. Returns whether the source is still
/// reachable. The connections in `source` must give up quickly on errors, because the pause expires unless this function renews it in time.
pub(crate) fn await_cutover(
    options: &Options,
    source: &mut Primaries,
    follower: &mut ReplicationFollower<'_>,
    hold: Option<&WritePause>,
    summary: &ImportSummary,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<bool> {
    let (mut confirmed_at, mut is_over) = (None::<Instant>, false);
    let (report, is_complete) = (follower.applier().report().clone(), summary.has_all_data());
    loop {
        let asked_at = Instant::now();
        let mut failures = check_source_took_no_writes(source, follower, hold.is_some(), is_over)?;
        if failures.is_empty() {
            if is_over {
                return Ok(true);
            }
            if is_complete && !follower.is_cut_over() {
                // Saving the checkpoint may be slow, so loop to check that the source is still paused before reporting the import as ready.
                follower.record_cutover()?;
                continue;
            }
            confirmed_at = Some(asked_at);
            operator.show(&summary.final_phase(hold.map(WritePause::age)));
        } else if !failures.iter().all(is_server_stopped_error)
            || confirmed_at.is_none_or(|at| at.elapsed() >= PAUSE_DURATION)
        {
            return Err(failures.swap_remove(0).context("the source may have accepted writes again"));
        } else if failures.len() == source.members().len() {
            accept_unreachable_source(options, &report, is_complete)?;
            return Ok(false);
        } else {
            // Only some primaries are down: the operator is stopping them one by one, or one has failed and awaits failover.
            operator
                .show(&ImportPhase::Blocked("some primaries of the source have stopped, and others run".to_owned()));
        }
        std::thread::sleep(POLL_INTERVAL);
        report.check_interrupt()?;
        is_over |= operator.wants_next_step();
    }
}

/// Fails unless the operator takes a source that has become unreachable after the cutover for stopped.
pub(crate) fn accept_unreachable_source(
    options: &Options,
    report: &ImportReport,
    is_complete: bool,
) -> anyhow::Result<()> {
    // The operator has probably stopped the source, but a broken network tunnel gives the same errors.
    let what = format!(
        "the source is unreachable. If it still runs, it accepts writes again within {} seconds, and they would not reach the \
                 cluster{}",
        PAUSE_DURATION.as_secs(),
        if is_complete { ": stop the source now, unless you have" } else { "" }
    );
    ensure!(
        options.accepts_unreachable_source,
        "{what}. If it had stopped, dstore import --restore-deadlines ends the import. Otherwise run this command again, to \
                 compare both sides"
    );
    report.record_doubt(DoubtKind::UnreachableSource, &what);
    Ok(())
}

/// Renews the write pause on every source primary, and fails if any of them may have accepted a write. On success, returns the errors from
/// the primaries that did not answer.
fn check_source_took_no_writes(
    source: &mut Primaries,
    follower: &mut ReplicationFollower<'_>,
    pauses: bool,
    is_over: bool,
) -> anyhow::Result<Vec<anyhow::Error>> {
    let (is_cluster, mut views) = (source.is_cluster(), Vec::new());
    let mut ask = |primary: &mut Primary| {
        if pauses {
            renew_pause(&mut primary.connection, is_over)?;
        }
        inspect_server(primary, pauses, is_cluster.then_some(&mut views))
    };
    let states: Vec<anyhow::Result<PausedServer>> = source.members().iter_mut().map(&mut ask).collect();
    ensure!(
        views.is_empty() || SlotMap::merge(&views).primaries().iter().all(|id| source.index_of_node_id(id).is_some()),
        "the source has a new primary, which may have accepted writes"
    );
    let (mut offsets, mut failures) = (Vec::new(), Vec::new());
    for (state, upstream) in states.into_iter().zip(follower.upstreams().iter()) {
        offsets.push(state.as_ref().map_or(0, |held| held.offset));
        match state {
            Ok(PausedServer { obstacle: Some(obstacle), .. }) => bail!("{obstacle}"),
            Ok(PausedServer { history, .. }) => ensure!(
                history.is_none_or(|history| history == upstream.cursor().position.history),
                "the source was restarted or replaced, and may have accepted writes"
            ),
            Err(error) => failures.push(error),
        }
    }
    // Fail if the source took a write despite the pause. Replaying it could overwrite newer data in the target cluster.
    if let Some(write) = follower.find_unapplied_write(&offsets)? {
        bail!("the source has accepted writes again, and the cluster lacks them. The first one is {write}");
    }
    Ok(failures)
}

/// Renews a source server's write pause. If the switch `is_over`, also disconnects the blocked clients. Otherwise their writes would run
/// when the pause ends, and never reach the cluster.
pub(crate) fn renew_pause(server: &mut Connection, is_over: bool) -> anyhow::Result<()> {
    PauseScope::AllKeys.pause(server)?;
    ensure!(
        !is_over || PauseScope::AllKeys.disconnect_clients(server)?,
        "the source refuses CLIENT KILL, so it executes the waiting writes when the pause ends: stop it now"
    );
    Ok(())
}

/// Reads a source server's state. For a Redis Cluster, adds the primary's CLUSTER NODES reply to `views`.
fn inspect_server(
    primary: &mut Primary,
    pauses: bool,
    views: Option<&mut Vec<ClusterNodesReply>>,
) -> anyhow::Result<PausedServer> {
    if let Some(views) = views {
        views.push(primary.fetch_cluster_nodes()?);
    }
    let server = &mut primary.connection;
    Ok(PausedServer {
        obstacle: preflight::replica_or_sentinel_warning(server, pauses)?,
        history: info_field(&server.info("replication")?, "master_replid").map(str::to_owned),
        offset: preflight::fetch_replication_offset(server)?,
    })
}

/// Whether `error` shows that the server, or a network tunnel to it, has shut down. A timeout does not count, because a server that does
/// not answer the import may still serve other clients.
pub(crate) fn is_server_stopped_error(error: &anyhow::Error) -> bool {
    match error.root_cause().downcast_ref::<io::Error>() {
        Some(error) => matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset),
        // A closed connection counts too: a proxy closes it when its server is down.
        None => error.is::<ConnectionClosed>(),
    }
}
