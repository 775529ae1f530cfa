//! [`BackupSupervisor`]: the thread that competes for the lease, and starts and stops the workers.
//!
//! The workers go on while the lease cannot be renewed, because the archive matters most during an outage. Two archivers may overlap without
//! harm. The workers stop when the cluster names another holder. If they fail, the node gives the lease up, so that another one can try.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use dstore_backup::{ArchiveReporter, BackupTask};

use super::eligibility::Eligibility;
use super::lease::{Lease, LeaseClient};
use super::workers::{BackupWorkers, catch_panic};
use super::{BackupJob, StopSignal};

/// The interval at which the lease is renewed or asked for. It also bounds the delay of BGSAVE.
const LEASE_INTERVAL: Duration = Duration::from_secs(1);
/// After a failure, the node leaves the lease to the others for this time.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
/// A holder that cannot reach the place for this long lets another node try, since the fault may be in its own network.
const STORE_FAILURE_TIMEOUT: Duration = Duration::from_secs(60);
/// Refusals are not logged for this time after the start, since the cluster may have no leader yet.
const QUIET_START: Duration = Duration::from_secs(5);
/// The interval at which an eligible node checks that it still is.
const ELIGIBILITY_INTERVAL: Duration = Duration::from_secs(30);
/// At a shutdown, the node waits this long for its archiver. The rest of the driver's time is for giving up the lease.
const STOP_TIMEOUT: Duration = Duration::from_millis(2500);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// See the [module](self).
pub(super) struct BackupSupervisor {
    job: Arc<BackupJob>,
    signal: Arc<StopSignal>,
    lease: LeaseClient,
    workers: Option<BackupWorkers>,
    /// The node does not ask for the lease before this time.
    paused_until: Instant,
    check_eligibility_at: Instant,
    /// The last failure that was logged, so that a lasting one is logged once.
    logged_failure: Option<String>,
}

impl BackupSupervisor {
    pub(super) fn new(job: BackupJob, signal: Arc<StopSignal>) -> BackupSupervisor {
        BackupSupervisor {
            lease: LeaseClient::new(job.node.clone(), job.config.to.clone()),
            job: Arc::new(job),
            signal,
            workers: None,
            paused_until: Instant::now(),
            check_eligibility_at: Instant::now(),
            logged_failure: None,
        }
    }

    /// Runs until the sender of `stop` is dropped at the node's shutdown. Then waits briefly for the last writes to be archived.
    pub(super) fn run(mut self, stop: &Receiver<()>) {
        let started = Instant::now();
        loop {
            match catch_panic(|| self.poll()).map_err(|error| format!("{error:#}")) {
                // A refusal lasts, as during an upgrade. Other errors come with every election.
                Err(why) if why.starts_with("ERR ") && started.elapsed() >= QUIET_START => self.log_failure(why),
                Err(why) => tracing::debug!("backups: no lease: {why}"),
                Ok(()) => {}
            }
            if stop.recv_timeout(LEASE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        let Some(workers) = &self.workers else { return };
        workers.stop();
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !workers.has_archiver_ended() && Instant::now() < deadline {
            std::thread::sleep(STOP_POLL_INTERVAL);
        }
        self.lease.release();
    }

    fn poll(&mut self) -> anyhow::Result<()> {
        if let Some(workers) = self.workers.take_if(|workers| workers.have_ended()) {
            self.signal.watch(None);
            match workers.into_failure() {
                Some(why) => self.give_up(why),
                None => self.logged_failure = None,
            }
        }
        match &self.workers {
            Some(workers) if workers.is_stopping() => Ok(()),
            Some(_) => self.renew_lease(),
            None if Instant::now() < self.paused_until => Ok(()),
            None => self.compete_for_lease(),
        }
    }

    fn compete_for_lease(&mut self) -> anyhow::Result<()> {
        // This check also writes the marker by which the other nodes see that this one shares the directory.
        if self.check_eligibility_if_due()? == Some(Eligibility::OtherNode) {
            self.paused_until = Instant::now() + FAILURE_PAUSE;
            return Ok(());
        }
        // A misconfigured node asks too: only while it holds the lease does it know that no other node runs the backups.
        let Lease::Held { request_ms } = self.lease.acquire()? else { return Ok(()) };
        match Eligibility::check(&self.job, &self.lease.members()?) {
            Eligibility::Eligible => self.start_workers(request_ms),
            Eligibility::OtherNode => self.lease.release(),
            Eligibility::Misconfigured(why) => self.report_and_give_up(why),
        }
        Ok(())
    }

    fn start_workers(&mut self, request_ms: u64) {
        match BackupWorkers::start(&self.job, request_ms) {
            Ok(workers) => {
                if self.logged_failure.is_none() {
                    tracing::info!("backups: this node runs them, into {}", self.job.config.to);
                }
                self.signal.watch(Some(workers.state.should_stop.clone()));
                self.workers = Some(workers);
            }
            Err(error) => self.report_and_give_up(format!("cannot start a thread: {error}")),
        }
    }

    fn renew_lease(&mut self) -> anyhow::Result<()> {
        let (lease, eligibility) = (self.lease.acquire()?, self.check_eligibility_if_due()?);
        let Some(workers) = &self.workers else { return Ok(()) };
        match lease {
            Lease::Held { request_ms } => workers.state.request_ms.store(request_ms, Ordering::Relaxed),
            Lease::Taken => {
                tracing::info!("backups: another node runs them now");
                workers.hand_over();
            }
            Lease::Vacant => {}
        }
        // The archive stays whole while this node goes on, but no node could take over. So the status must warn.
        match eligibility {
            Some(Eligibility::Misconfigured(why)) => {
                workers.state.reporter.set_failure(BackupTask::Directory, Some(&why))
            }
            Some(Eligibility::Eligible | Eligibility::OtherNode) => {
                workers.state.reporter.set_failure(BackupTask::Directory, None);
            }
            None => {}
        }
        self.hand_over_if_store_fails()
    }

    /// Nothing is lost by a handover, since the nodes keep the log that is not stored.
    fn hand_over_if_store_fails(&mut self) -> anyhow::Result<()> {
        let Some(workers) = &self.workers else { return Ok(()) };
        if let Some(why) = workers.state.reporter.lasting_failure(BackupTask::Store, STORE_FAILURE_TIMEOUT)
            && self.job.config.node.is_none()
            && self.lease.members()?.len() > 1
        {
            workers.hand_over();
            self.give_up(format!("{why}: another node tries"));
        }
        Ok(())
    }

    fn check_eligibility_if_due(&mut self) -> anyhow::Result<Option<Eligibility>> {
        if Instant::now() < self.check_eligibility_at {
            return Ok(None);
        }
        let eligibility = Eligibility::check(&self.job, &self.lease.members()?);
        if eligibility == Eligibility::Eligible {
            self.check_eligibility_at = Instant::now() + ELIGIBILITY_INTERVAL;
        }
        Ok(Some(eligibility))
    }

    /// Tells the cluster why this node cannot start the workers, and gives the lease up.
    fn report_and_give_up(&mut self, why: String) {
        if let Ok(reporter) = ArchiveReporter::start(self.job.node.clone(), &self.job.place) {
            reporter.set_failure(BackupTask::Directory, Some(&why));
            reporter.report_now();
        }
        self.give_up(why);
    }

    fn log_failure(&mut self, why: String) {
        if self.logged_failure.as_ref() != Some(&why) {
            tracing::warn!("backups: {why}");
        }
        self.logged_failure = Some(why);
    }

    fn give_up(&mut self, why: String) {
        self.log_failure(why);
        self.lease.release();
        self.paused_until = Instant::now() + FAILURE_PAUSE;
    }
}
