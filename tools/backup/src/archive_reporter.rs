//! [`ArchiveReporter`] tells the cluster where the durable archive ends, so that the nodes keep the later log. It also reports the earliest
//! restorable time, and the current failure.
//!
//! A thread with its own connection repeats the report every few seconds, so an unresponsive cluster never delays the archiver. Reports are
//! advisory: the archive's files alone decide where an archiver resumes. Older nodes reject them, which is no error.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_config::private::without_logins;
use dstore_config::terminal::printable;
use dstore_resp::Reply;
use dstore_resp_client::{Client, RETRY_INTERVAL, Target, has_error_code};

use crate::connection::dial;
use crate::files::lock;
use crate::location::StoreLocation;
use crate::point::RestorePoint;

const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// How long a caller waits for a report that it has asked for.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A request is repeated at most so often while the system range has not committed it.
const COMMIT_POLLS_MAX: usize = 50;
/// The earliest restorable time is reported for so long after the place was last read.
const EARLIEST_VALID_FOR: Duration = Duration::from_secs(50);
/// The loss of files is reported for so long. A new backup may follow within a second, but an alert needs minutes.
const LOSS_SHOWN_FOR: Duration = Duration::from_secs(300);
/// The text of a failure is cut off after so many characters, since it must fit a line of the status.
const FAILURE_CHARS_MAX: usize = 240;

/// The tasks that can fail independently. The cluster is told the failure of the first one that has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupTask {
    /// Reaching the directory or bucket, for the archive.
    Store,
    /// Reading the log, or the backup with which an archive begins.
    Archive,
    /// Ending a gap by a new backup.
    Gap,
    /// Taking a scheduled backup, and removing old ones.
    Schedule,
    /// Checking that the nodes share the directory.
    Directory,
    /// Reading the place, to see that its files are still there.
    Watch,
}

/// A handle to the reporting thread, which ends with the last clone. `ArchiveReporter::default()` reports nothing.
#[derive(Clone, Debug, Default)]
pub struct ArchiveReporter {
    report: Arc<Mutex<Report>>,
    /// Asks the thread to report at once, and to answer on the given channel.
    requests: Option<Sender<Sender<()>>>,
}

#[derive(Clone, Debug, Default)]
struct Report {
    /// Only nodes of this cluster get the report. Empty until the archiver has connected.
    cluster_id: String,
    /// The addresses that the cluster has named, beside those that the user gave.
    nodes: Vec<String>,
    /// The range, log index and term at which each range's durable archive ends.
    position: Vec<[u64; 3]>,
    /// The earliest restorable time in Unix milliseconds or 0, and when it was read from the store. `None` until then.
    earliest: Option<(u64, Instant)>,
    /// The latest loss of files, and when it was noticed.
    loss: Option<(String, Instant)>,
    /// Why the latest removal of old backups has left files.
    leftovers: Option<String>,
    /// The latest failure of each task, and since when the task has failed without a break.
    failures: BTreeMap<BackupTask, (String, Instant)>,
    is_muted: bool,
}

impl ArchiveReporter {
    /// Starts the thread that reports about the archive in `place`.
    ///
    /// # Errors
    ///
    /// No thread could be started.
    pub fn start(target: Target, place: &StoreLocation) -> std::io::Result<ArchiveReporter> {
        let (report, (sender, requests)) = (Arc::<Mutex<Report>>::default(), channel());
        let connection = ReportConnection { target, place: absolute_place(place), client: None, failures: 0 };
        let shared = report.clone();
        std::thread::Builder::new().name("reporter".to_owned()).spawn(move || connection.run(&shared, &requests))?;
        Ok(ArchiveReporter { report, requests: Some(sender) })
    }

    /// Sends the report now, and waits a moment for the cluster to store it.
    pub fn report_now(&self) {
        let (done, wait) = channel();
        if self.requests.as_ref().is_some_and(|requests| requests.send(done).is_ok()) {
            // A report that is late or has failed is repeated anyway.
            let _ = wait.recv_timeout(REPORT_TIMEOUT);
        }
    }

    /// Has the thread send the report now, and does not wait for it.
    fn report_soon(&self) {
        // Sending fails only if the thread has ended.
        let _ = self.requests.as_ref().map(|requests| requests.send(channel().0));
    }

    /// Sets the earliest restorable time, in Unix milliseconds, as it was just read from the store. 0 means that nothing can be restored.
    pub fn set_earliest_ms(&self, earliest_ms: u64) {
        if lock(&self.report).earliest.replace((earliest_ms, Instant::now())).is_none_or(|(ms, _)| ms != earliest_ms) {
            self.report_soon();
        }
    }

    /// Reports that the store has lost files, and that nothing can be restored until the next backup.
    pub(crate) fn set_loss(&self, what: &str) {
        lock(&self.report).loss = Some((what.to_owned(), Instant::now()));
        self.set_earliest_ms(0);
    }

    /// Sets why the latest removal of old backups has left files, or that it has left none. Failures and losses take precedence in the report.
    pub fn set_leftovers(&self, why: Option<String>) {
        lock(&self.report).leftovers = why;
    }

    /// Sets why a task fails at present, or that it works. The end of a failure is reported at once.
    pub fn set_failure(&self, task: BackupTask, why: Option<&str>) {
        let failures = &mut lock(&self.report).failures;
        match why {
            Some(why) => why.clone_into(&mut failures.entry(task).or_insert_with(|| (String::new(), Instant::now())).0),
            None if failures.remove(&task).is_some() => self.report_soon(),
            None => {}
        }
    }

    /// The failure of a task that has failed without a break for at least `duration`.
    pub fn lasting_failure(&self, task: BackupTask, duration: Duration) -> Option<String> {
        lock(&self.report)
            .failures
            .get(&task)
            .filter(|(_, since)| since.elapsed() >= duration)
            .map(|(why, _)| why.clone())
    }

    /// Ends the reports, which would contradict those of the archiver that takes over.
    pub fn mute(&self) {
        lock(&self.report).is_muted = true;
    }

    pub(crate) fn set_cluster(&self, cluster_id: &str, nodes: &[String]) {
        let mut report = lock(&self.report);
        cluster_id.clone_into(&mut report.cluster_id);
        nodes.clone_into(&mut report.nodes);
    }

    /// Sets the complete restore point after which the nodes must keep their logs.
    pub(crate) fn set_position(&self, point: &RestorePoint) {
        let term = |range| point.terms.get(range).map_or(0, |last| last.term);
        lock(&self.report).position =
            point.indexes.iter().map(|(range, index)| [*range, *index, term(range)]).collect();
    }
}

/// The place as the cluster knows it. A relative path would name the same archive differently in each working directory.
fn absolute_place(place: &StoreLocation) -> String {
    match place.as_directory().map(std::path::absolute) {
        Some(Ok(path)) => std::path::PathBuf::from_iter(path.components()).display().to_string(),
        Some(Err(_)) | None => place.to_string(),
    }
}

/// The reporting thread's connection. After a failure, the next report goes to another node.
struct ReportConnection {
    target: Target,
    place: String,
    /// The open connection, with the id that its cluster was checked against.
    client: Option<(Client, String)>,
    failures: usize,
}

impl ReportConnection {
    fn run(mut self, report: &Mutex<Report>, requests: &Receiver<Sender<()>>) {
        loop {
            let waiting = match requests.recv_timeout(REPORT_INTERVAL) {
                Err(RecvTimeoutError::Disconnected) => return,
                request => Vec::from_iter(request.into_iter().chain(requests.try_iter())),
            };
            let node_count = self.target.addresses.len() + lock(report).nodes.len();
            for _ in 0..node_count {
                let current = lock(report).clone();
                if self.send(&current).is_ok() {
                    break;
                }
                self.failures += 1;
            }
            // Dropping its channel wakes each caller.
            drop(waiting);
        }
    }

    fn send(&mut self, report: &Report) -> anyhow::Result<()> {
        let loss = report.loss.as_ref().filter(|(_, noticed)| noticed.elapsed() < LOSS_SHOWN_FOR);
        let failure = report.failures.values().next().or(loss).map(|(why, _)| why).or(report.leftovers.as_ref());
        let has_state = report.earliest.is_some() || failure.is_some();
        if report.is_muted || (report.position.is_empty() && !has_state) {
            return Ok(());
        }
        let mut client = match self.client.take() {
            Some((client, cluster_id)) if cluster_id == report.cluster_id => client,
            _ => self.connect(report)?,
        };
        if !report.position.is_empty() {
            self.call_until_committed(&mut client, "KEEP", report.position.as_flattened().iter().map(u64::to_string))?;
        }
        if has_state {
            let failure = failure.map(|why| printable(&without_logins(why)).chars().take(FAILURE_CHARS_MAX).collect());
            let earliest = report.earliest.filter(|(_, read)| read.elapsed() < EARLIEST_VALID_FOR);
            let earliest = earliest.map_or(0, |(ms, _)| ms).to_string();
            self.call_until_committed(&mut client, "STATE", std::iter::once(earliest).chain(failure))?;
        }
        self.client = Some((client, report.cluster_id.clone()));
        Ok(())
    }

    fn connect(&self, report: &Report) -> anyhow::Result<Client> {
        let addresses = Vec::from_iter(self.target.addresses.iter().chain(&report.nodes));
        let mut client = dial(&self.target, addresses[self.failures % addresses.len()])?;
        ensure!(client.call_text(&["INFO", "raft"])?.contains(&report.cluster_id), "it belongs to another cluster");
        Ok(client)
    }

    fn call_until_committed(
        &self,
        client: &mut Client,
        subcommand: &str,
        arguments: impl Iterator<Item = String>,
    ) -> anyhow::Result<()> {
        let words =
            Vec::from_iter(["KV.BACKUP", subcommand, &self.place].map(str::to_owned).into_iter().chain(arguments));
        for _ in 0..COMMIT_POLLS_MAX {
            match client.call(&words) {
                Ok(Reply::Array(_)) => std::thread::sleep(RETRY_INTERVAL / 5),
                Err(error) if has_error_code(&error, "ERR") => return Ok(()),
                reply => return reply.map(drop),
            }
        }
        bail!("the system range has not committed the report")
    }
}
