//! `dstore import`: parses the flags for [`dstore_import`], shows its progress, and passes on the operator's signals.
//!
//! The exit code is 0 only if no command was refused, no compared key differs, and the operator has accepted each other loss.

use std::io::BufRead;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::{Args, ValueEnum};
use dstore_client::access::{ConnectArgs, Credentials};
use dstore_client::outcome::Outcome;
use dstore_client::password_file::PasswordFile;
use dstore_client::selection::{PausedWrites, SelectionArgs};
use dstore_client::tls::TlsArgs;
use dstore_config::private::read_secret;
use dstore_config::terminal::say;
use dstore_import::{
    CHECKPOINT_KEY, CappedListing, Doubt, DoubtKind, ExistingDataPolicy, ImportEventObserver, ImportOperator,
    ImportPhase, ImportSummary, Options, Source, SourceServer, import, restore_deadlines,
};
use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar, ProgressDrawTarget, ProgressStyle};
use signal_hook::consts::SIGUSR1;

use crate::signals::StopSignals;

/// The interval between progress lines when there is no terminal to show a progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The arguments of `dstore import`.
#[derive(Args)]
#[command(mut_arg("connect", |connect| connect.alias("to")))]
pub struct Import {
    /// What to copy: redis://host:port or redis://user@host:port (of a Redis Cluster: any node), an .rdb file, an append-only file or its directory, or - for standard input
    #[arg(required_unless_present = "restore_deadlines")]
    source: Option<String>,

    #[command(flatten)]
    connect: ConnectArgs,

    /// For rediss://: file with the certificate of the source's CA [default: those that this machine trusts]
    #[arg(long, value_name = "FILE")]
    source_tls_ca_cert_file: Option<PathBuf>,

    /// Certificate for a source that wants one from its clients
    #[arg(long, value_name = "FILE", requires = "source_tls_key_file")]
    source_tls_cert_file: Option<PathBuf>,

    /// Its key
    #[arg(long, value_name = "FILE", requires = "source_tls_cert_file")]
    source_tls_key_file: Option<PathBuf>,

    /// File with the source's password
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,

    #[command(flatten)]
    selection: SelectionArgs,

    /// The writes that the switch pauses at the source [default: all, unless the source has keys that are not selected]
    #[arg(long, value_enum)]
    pause: Option<PausedWrites>,

    /// What happens to keys and search indexes that the cluster has already, as far as they are selected
    #[arg(long, value_enum, default_value_t = ExistingKeys::Refuse)]
    existing: ExistingKeys,

    /// Number of connections that load keys
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    connections: u8,

    /// Directory for changes that come faster than the cluster takes them [default: the one for temporary files]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,

    /// Copy a server by SCAN even if it allows replicas. Without this flag, that happens if it refuses PSYNC
    #[arg(long)]
    scan: bool,

    /// Do not compare all keys before the switch
    #[arg(long)]
    no_compare: bool,

    #[command(flatten)]
    accepted: AcceptedLosses,

    /// Copy nothing: give up an import that was killed, and let the keys that it has copied expire
    #[arg(long, conflicts_with_all = ["source", "databases", "patterns"])]
    restore_deadlines: bool,
}

/// The flags with which the operator accepts that the cluster may lack something.
#[derive(Args)]
struct AcceptedLosses {
    /// Accept that some keys may be outdated, for example because the file may lack later writes
    #[arg(long)]
    allow_outdated: bool,

    /// Accept that a cluster with an eviction policy may evict keys of a file or a snapshot, or others to make room
    #[arg(long)]
    allow_eviction: bool,

    /// Take a source that becomes unreachable after `ready` for stopped. Give it if you stop the source before the import has ended
    #[arg(long)]
    allow_unreachable_source: bool,

    /// Accept that the cluster lacks ACL users of the source, or that the source refuses to list them
    #[arg(long)]
    skip_users: bool,

    /// Accept that the cluster lacks settings of the source's modules or answers CLUSTER differently, or that the source refuses to show them
    #[arg(long)]
    skip_settings: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum ExistingKeys {
    /// Do not begin if there are any
    Refuse,
    /// Delete all of them first, unless an interrupted import can be continued
    Delete,
    /// Keep them, but overwrite those that the source has too, even with older values
    Keep,
    /// Keep all of them, and add only the missing keys of a dump, or of one snapshot of a server
    Prefer,
}

impl Import {
    /// Runs the import to its end.
    ///
    /// # Errors
    ///
    /// The options are invalid, or the import fails.
    pub fn run(self) -> anyhow::Result<Outcome> {
        let Some(source) = self.source.clone() else {
            let mut terminal = TerminalOperator::new(false)?;
            let events = Arc::new(ImportObserver::new(&terminal)?);
            let restored = restore_deadlines(&self.connect.target()?, &mut terminal, events);
            terminal.bar.finish_and_clear();
            restored?;
            say("all keys and fields have their real deadlines\n");
            return Ok(Outcome::complete());
        };
        let source = if source.contains("://") {
            Source::Server(self.source_server(&source)?)
        } else {
            let path = PathBuf::from(&source);
            if !path.exists() && source.contains(':') {
                bail!("there is no file {source}. For a server, write redis://{source}");
            }
            Source::File(path)
        };
        let options = Options {
            source,
            target: self.connect.target()?,
            selection: self.selection.selection()?,
            pauses: self.pause.map(|pause| pause == PausedWrites::All),
            scans: self.scan,
            existing: match self.existing {
                ExistingKeys::Refuse => ExistingDataPolicy::Refuse,
                ExistingKeys::Delete => ExistingDataPolicy::Delete,
                ExistingKeys::Keep => ExistingDataPolicy::Keep,
                ExistingKeys::Prefer => ExistingDataPolicy::Prefer,
            },
            connections: self.connections.into(),
            directory: self.work_dir.unwrap_or_else(std::env::temp_dir),
            compares: !self.no_compare,
            accepts_eviction: self.accepted.allow_eviction,
            accepts_unreachable_source: self.accepted.allow_unreachable_source,
        };
        let mut terminal = TerminalOperator::new(matches!(options.source, Source::Server(_)))?;
        let events = Arc::new(ImportObserver::new(&terminal)?);
        let summary = import(&options, &mut terminal, events.clone());
        terminal.bar.finish_and_clear();
        if let Some(signal) = events.signals.received().filter(|_| summary.is_err()) {
            signal_hook::low_level::emulate_default_handler(signal)?;
        }
        let summary = summary?;
        print_summary(&summary, options.selection.is_everything());
        Ok(self.accepted.judge(&summary))
    }

    fn source_server(&self, url: &str) -> anyhow::Result<SourceServer> {
        let mut server = SourceServer::parse(url)?;
        let file = self.source_password_file.clone();
        let password = file.as_ref().map(|file| read_secret(file, "source's password")).transpose()?;
        let password_file = file.zip(password).map(|(file, first)| Arc::new(PasswordFile::new(file, first)));
        let tls = TlsArgs {
            tls_ca_cert_file: self.source_tls_ca_cert_file.clone(),
            tls_cert_file: self.source_tls_cert_file.clone(),
            tls_key_file: self.source_tls_key_file.clone(),
        };
        if !server.has_tls && tls.build_client_if_configured()?.is_some() {
            bail!("--source-tls-ca-cert-file is for a source with TLS: write rediss://");
        }
        let tls = server.has_tls.then(|| tls.build_tls_client()).transpose()?;
        server.dial = Credentials { login: server.login.clone(), password_file, tls }.dialer();
        Ok(server)
    }
}

impl AcceptedLosses {
    fn judge(&self, summary: &ImportSummary) -> Outcome {
        let mut outcome = Outcome::complete_if(summary.has_all_data(), "the cluster lacks some of the source's data");
        for Doubt { kind, what } in &summary.doubts {
            let (flag, is_given) = match kind {
                DoubtKind::Outdated => ("--allow-outdated", self.allow_outdated),
                DoubtKind::Eviction => ("--allow-eviction", self.allow_eviction),
                DoubtKind::UnreachableSource => ("--allow-unreachable-source", self.allow_unreachable_source),
                DoubtKind::Settings => ("--skip-settings", self.skip_settings),
                DoubtKind::Snapshot => ("--existing prefer", true),
            };
            outcome.lacks_unless_accepted(what, flag, is_given);
        }
        if summary.missing_users.is_some() {
            outcome.lacks_unless_accepted(
                "ACL users of the source are not copied, as named above",
                "--skip-users",
                self.skip_users,
            );
        }
        outcome
    }
}

/// Prints the import's messages above the progress bar, and handles the signals that end it.
///
/// An import temporarily shifts its keys' expiry times into the far future. Meanwhile signals are deferred, so that the import can
/// restore the real times before it exits.
struct ImportObserver {
    bar: ProgressBar,
    signals: StopSignals,
}

impl ImportObserver {
    fn new(terminal: &TerminalOperator) -> anyhow::Result<ImportObserver> {
        Ok(ImportObserver { bar: terminal.bar.clone(), signals: StopSignals::register()? })
    }
}

impl ImportEventObserver for ImportObserver {
    fn tell(&self, line: &str) {
        self.bar.suspend(|| say(&format!("{line}\n")));
    }

    fn set_postponing(&self, is_postponing: bool) {
        let was_postponing = self.signals.set_deferring(is_postponing);
        if is_postponing && !was_postponing {
            self.tell(
                "deadlines are postponed in the cluster for now. If this program is killed, start it again, or run dstore import \
                 --restore-deadlines",
            );
        }
    }

    fn is_interrupted(&self) -> bool {
        self.signals.received().is_some()
    }
}

/// Shows progress on standard error. The operator advances the import to its next phase with Enter or SIGUSR1.
struct TerminalOperator {
    bar: ProgressBar,
    next_step: Arc<AtomicBool>,
    /// The import's current phase. The following fields record when this phase began, and when its progress was last printed.
    stage: Option<std::mem::Discriminant<ImportPhase>>,
    began: Instant,
    printed_at: Option<Instant>,
}

impl TerminalOperator {
    fn new(reads_keyboard: bool) -> anyhow::Result<TerminalOperator> {
        let next_step = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGUSR1, next_step.clone())?;
        let entered = next_step.clone();
        if reads_keyboard {
            // The thread ends with the process, or when standard input ends.
            std::thread::Builder::new().name("keyboard".to_owned()).spawn(move || {
                for _ in std::io::stdin().lock().lines().map_while(Result::ok) {
                    entered.store(true, Ordering::Relaxed);
                }
            })?;
        }
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(4));
        bar.set_style(ProgressStyle::with_template("{msg}")?);
        Ok(TerminalOperator { bar, next_step, stage: None, began: Instant::now(), printed_at: None })
    }
}

impl ImportOperator for TerminalOperator {
    fn show(&mut self, progress: &ImportPhase) {
        let stage = std::mem::discriminant(progress);
        let is_new = self.stage.replace(stage) != Some(stage);
        if is_new {
            (self.began, self.printed_at) = (Instant::now(), None);
        }
        // The notice about a resumed import comes only once, so print it as a line that the progress bar does not
        // overwrite.
        if self.bar.is_hidden() || *progress == ImportPhase::Continuing {
            if self.printed_at.is_none_or(|printed_at| printed_at.elapsed() >= PROGRESS_INTERVAL) {
                self.printed_at = Some(Instant::now());
                let signal = format!("send SIGUSR1 to process {}", std::process::id());
                self.bar
                    .suspend(|| say(&format!("{}\n", format_import_progress(progress, self.began.elapsed(), &signal))));
            }
        } else if is_new || self.printed_at.is_none_or(|printed_at| printed_at.elapsed() >= Duration::from_millis(200))
        {
            self.printed_at = Some(Instant::now());
            self.bar.set_message(format_import_progress(progress, self.began.elapsed(), "press Enter"));
        }
    }

    fn wants_next_step(&mut self) -> bool {
        self.next_step.swap(false, Ordering::Relaxed)
    }
}

/// Formats the import's progress as one line. `go_on` is the text that tells the operator how to start the next phase.
fn format_import_progress(progress: &ImportPhase, since: Duration, go_on: &str) -> String {
    match progress {
        ImportPhase::Waiting => "the source prepares its data".to_owned(),
        ImportPhase::Continuing => {
            format!(
                "continuing an interrupted import: no keys are deleted or loaded. To begin anew: stop it, delete the \
                 key {CHECKPOINT_KEY} in the cluster, and start it with --existing delete"
            )
        }
        ImportPhase::Loading(snapshot) if snapshot.bytes_total == 0 => {
            format!("loading: {} keys, {}", HumanCount(snapshot.keys), HumanBytes(snapshot.bytes))
        }
        ImportPhase::Loading(snapshot) => {
            let speed = (snapshot.bytes as f64 / since.as_secs_f64().max(0.001)).max(1.0);
            let left = snapshot.bytes_total.saturating_sub(snapshot.bytes);
            format!(
                "loading: {} keys, {} of {} ({} %), {}/s, {} left",
                HumanCount(snapshot.keys),
                HumanBytes(snapshot.bytes),
                HumanBytes(snapshot.bytes_total),
                snapshot.bytes * 100 / snapshot.bytes_total.max(1),
                HumanBytes(speed as u64),
                HumanDuration(Duration::from_secs(((left as f64 / speed) as u32).into())),
            )
        }
        ImportPhase::Comparing { keys, keys_total: None } => format!("comparing: {} keys", HumanCount(*keys)),
        ImportPhase::Comparing { keys, keys_total: Some(keys_total) } => {
            format!("comparing: {} of {} keys", HumanCount(*keys), HumanCount(*keys_total))
        }
        ImportPhase::ScanningCluster { keys } => {
            format!("looking for keys that only the cluster has: {} checked", HumanCount(*keys))
        }
        ImportPhase::Following(following) => format!(
            "following: {} changes, {} behind{}. When your applications can move, {go_on}",
            HumanCount(following.changes),
            HumanBytes(following.bytes_behind),
            if following.refused > 0 {
                format!(", {} commands refused", HumanCount(following.refused))
            } else {
                String::new()
            },
        ),
        ImportPhase::RestoringDeadlines { keys } => format!("restoring deadlines: {} keys", HumanCount(*keys)),
        ImportPhase::Blocked(why) => {
            format!("not ready: {why}. Do not move your applications yet. To end the import, {go_on}")
        }
        ImportPhase::StoppingWriters => format!("stop the writers of the keys that are copied, then {go_on}"),
        ImportPhase::Ready { held, lacks_users } => format!(
            "ready: {}, and the cluster has {}. Point your applications to the cluster, \
             then {go_on}",
            held.map_or("the writers have stopped".to_owned(), |held| format!(
                "the source has held back writes for {:.1} s",
                held.as_secs_f64()
            )),
            if *lacks_users { "all keys, but users are not copied" } else { "everything" }
        ),
        ImportPhase::Incomplete { different, refused } => {
            let counts = [(different, "keys differ"), (refused, "commands were refused")];
            let faults = counts.iter().filter(|(count, _)| **count > 0).map(|(count, what)| format!("{count} {what}"));
            format!(
                "not ready: {}. Do not move your applications, unless they can do without these. For the list, {go_on}",
                faults.collect::<Vec<_>>().join(", and ")
            )
        }
    }
}

fn print_summary(summary: &ImportSummary, is_everything: bool) {
    say(&format!("{} keys loaded, {} changes applied\n", HumanCount(summary.keys), HumanCount(summary.changes)));
    let list = |what: &str, CappedListing { count, lines }: &CappedListing| {
        if *count > 0 {
            say(&format!("{count} {what}:\n"));
        }
        lines.iter().for_each(|line| say(&format!("  {line}\n")));
        if *count > lines.len() as u64 {
            say(&format!("  and {} more\n", count - lines.len() as u64));
        }
    };
    list("keys of the cluster were overwritten, changed or deleted by the source", &summary.overwritten);
    list("keys were not loaded, because the cluster has them", &summary.kept);
    if summary.loaded_or_kept > 0 {
        say(&format!("{} more keys were loaded or kept: a node failed before it said which\n", summary.loaded_or_kept));
    }
    if summary.expired > 0 {
        say(&format!("{} keys were not loaded, because they had expired or were empty\n", summary.expired));
    }
    list("commands were refused by the cluster", &summary.refused);
    list("keys differ", &summary.different);
    let is_complete = summary.has_all_data();
    if !summary.is_compared {
        say("the two sides were not compared\n");
    } else if is_complete {
        let key = if is_everything { "key" } else { "selected key" };
        let result = if summary.keeps_keys { "the cluster has all keys of the source" } else { "both sides are equal" };
        say(&format!(
            "every {key} was compared: {result}, apart from what applications have since written to the cluster\n"
        ));
    }
    if let Some(message) = &summary.missing_users {
        say(&format!("{message}\n"));
    }
    match (summary.source_goes_on, is_complete) {
        (true, true) if !summary.has_paused => say("later writes to the source do not reach the cluster\n"),
        (true, false) if !summary.has_paused => say("keep the source: the cluster lacks some of its data\n"),
        (true, true) if !is_everything => {
            say("the source accepts writes again in 20 seconds, and they would not reach the cluster\n")
        }
        (true, true) => {
            say("stop the source now: it accepts writes again in 20 seconds, and they would not reach the cluster\n");
        }
        (true, false) => {
            say("keep the source: the cluster lacks some of its data. It accepts writes again in 20 seconds\n")
        }
        (false, _) => {}
    }
}
