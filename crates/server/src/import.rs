//! `dstore import`: the command line of [`dstore_import`], and its progress.

use std::io::BufRead;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::{Args, ValueEnum};
use dstore_import::{Existing, MARK, Operator, Options, Progress, Server, Source, Summary, import};
use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar, ProgressDrawTarget, ProgressStyle};
use signal_hook::consts::SIGUSR1;

use crate::cluster::access::{LoginArgs, dialer};
use crate::console::say;
use crate::private::read_secret;
use crate::tls::client::TlsArgs;

/// Interval of progress lines if there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Refused commands and different keys that are listed.
const LISTED_MAX: usize = 20;

#[derive(Args)]
pub struct Import {
    /// What to copy: redis://host:port, redis://user@host:port, or the path of an .rdb file
    source: String,

    /// Nodes of the cluster; the first one that answers is used
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', default_value = "127.0.0.1:6379")]
    to: Vec<String>,

    #[command(flatten)]
    login: LoginArgs,

    /// For rediss://: connect with TLS, to a source whose certificate is from an authority in this file
    #[arg(long, value_name = "FILE")]
    source_tls_ca_cert_file: Option<PathBuf>,

    /// File with the source's password
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,

    /// What happens to keys that the cluster has already
    #[arg(long, value_enum, default_value_t = Keys::Refuse)]
    existing: Keys,

    /// Number of connections that load keys
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    connections: u8,

    /// Directory for changes that come faster than the cluster takes them [default: the one for temporary files]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,

    /// Do not compare both sides before the switch
    #[arg(long)]
    no_compare: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Keys {
    /// Do not begin if there are any
    Refuse,
    /// Delete all of them first, unless an interrupted import can be continued
    Delete,
    /// Keep them, unless the source has the same keys
    Keep,
}

impl Import {
    /// Runs the import to its end.
    ///
    /// # Errors
    ///
    /// It could not begin or go on.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let source = if self.source.contains("://") {
            let mut server = Server::parse(&self.source)?;
            let password = self.source_password_file.map(|file| read_secret(&file, "source's password"));
            server.login.password = password.transpose()?;
            let tls = TlsArgs { tls_ca_cert_file: self.source_tls_ca_cert_file, ..TlsArgs::default() }.client()?;
            if server.has_tls != tls.is_some() {
                bail!("rediss:// and --source-tls-ca-cert-file belong together");
            }
            server.dial = dialer(tls);
            Source::Server(server)
        } else {
            let path = PathBuf::from(&self.source);
            if !path.exists() && self.source.contains(':') {
                bail!("there is no file {0}. For a server, write redis://{0}", self.source);
            }
            Source::File(path)
        };
        let options = Options {
            source,
            target: self.login.target(self.to)?,
            existing: match self.existing {
                Keys::Refuse => Existing::Refuse,
                Keys::Delete => Existing::Delete,
                Keys::Keep => Existing::Keep,
            },
            connections: self.connections.into(),
            directory: self.work_dir.unwrap_or_else(std::env::temp_dir),
            compares: !self.no_compare,
        };
        let mut terminal = Terminal::new()?;
        let summary = import(&options, &mut terminal);
        terminal.bar.finish_and_clear();
        Ok(report(&summary?))
    }
}

/// Shows progress on standard error, and takes Enter or SIGUSR1 for the next step.
struct Terminal {
    bar: ProgressBar,
    next_step: Arc<AtomicBool>,
    /// The last kind of progress, when it began, and when a line about it was printed.
    stage: Option<std::mem::Discriminant<Progress>>,
    began: Instant,
    told: Option<Instant>,
}

impl Terminal {
    fn new() -> anyhow::Result<Terminal> {
        let next_step = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGUSR1, next_step.clone())?;
        let entered = next_step.clone();
        // The thread ends with the process, or when standard input ends.
        std::thread::Builder::new().name("keyboard".to_owned()).spawn(move || {
            for _ in std::io::stdin().lock().lines().map_while(Result::ok) {
                entered.store(true, Ordering::Relaxed);
            }
        })?;
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(4));
        bar.set_style(ProgressStyle::with_template("{msg}")?);
        Ok(Terminal { bar, next_step, stage: None, began: Instant::now(), told: None })
    }
}

impl Operator for Terminal {
    fn show(&mut self, progress: &Progress) {
        let stage = std::mem::discriminant(progress);
        let is_new = self.stage.replace(stage) != Some(stage);
        if is_new {
            (self.began, self.told) = (Instant::now(), None);
        }
        // That an import continues is shown only once, so the next line must not replace it.
        if self.bar.is_hidden() || *progress == Progress::Continuing {
            if self.told.is_none_or(|told| told.elapsed() >= LINE_INTERVAL) {
                self.told = Some(Instant::now());
                let signal = format!("send SIGUSR1 to process {}", std::process::id());
                self.bar.suspend(|| say(&format!("{}\n", text(progress, self.began.elapsed(), &signal))));
            }
        } else if is_new || self.told.is_none_or(|told| told.elapsed() >= Duration::from_millis(200)) {
            self.told = Some(Instant::now());
            self.bar.set_message(text(progress, self.began.elapsed(), "press Enter"));
        }
    }

    fn wants_next_step(&mut self) -> bool {
        self.next_step.swap(false, Ordering::Relaxed)
    }
}

/// A line about the progress. `go_on` says how the operator asks for the next step.
fn text(progress: &Progress, since: Duration, go_on: &str) -> String {
    match progress {
        Progress::Waiting => "the source prepares its data".to_owned(),
        Progress::Continuing => {
            format!(
                "continuing an interrupted import: no keys are deleted or loaded. To begin anew: stop it, delete the \
                 key {MARK} in the cluster, and start it with --existing delete"
            )
        }
        Progress::Loading(snapshot) => {
            let speed = (snapshot.bytes as f64 / since.as_secs_f64().max(0.001)).max(1.0);
            let left = snapshot.bytes_total.saturating_sub(snapshot.bytes);
            format!(
                "loading: {} keys, {} of {} ({} %), {}/s, {} left",
                HumanCount(snapshot.keys),
                HumanBytes(snapshot.bytes),
                HumanBytes(snapshot.bytes_total),
                snapshot.bytes * 100 / snapshot.bytes_total.max(1),
                HumanBytes(speed as u64),
                HumanDuration(Duration::from_secs_f64(left as f64 / speed)),
            )
        }
        Progress::Comparing { keys, keys_total } => {
            format!("comparing: {} of {} keys", HumanCount(*keys), HumanCount(*keys_total))
        }
        Progress::Following(following) => format!(
            "following: {} changes, {} behind. When your applications can move, {go_on}",
            HumanCount(following.changes),
            HumanBytes(following.bytes_behind),
        ),
        Progress::Ready { held } => format!(
            "ready: the source has held back writes for {:.1} s, and the cluster has everything. Point your applications to the cluster, \
             then {go_on}",
            held.as_secs_f64()
        ),
        Progress::Incomplete { different, refused } => {
            let counts = [(different, "keys differ"), (refused, "commands were refused")];
            let faults = counts.iter().filter(|(count, _)| **count > 0).map(|(count, what)| format!("{count} {what}"));
            format!(
                "not ready: {}. Do not move your applications, unless they can do without these. For the list, {go_on}",
                faults.collect::<Vec<_>>().join(", and ")
            )
        }
    }
}

/// Prints the result.
fn report(summary: &Summary) -> ExitCode {
    say(&format!("{} keys loaded, {} changes applied\n", HumanCount(summary.keys), HumanCount(summary.changes)));
    let mut is_complete = true;
    let mut list = |what: &str, lines: Vec<String>| {
        if lines.is_empty() {
            return;
        }
        is_complete = false;
        say(&format!("{} {what}:\n", lines.len()));
        lines.iter().take(LISTED_MAX).for_each(|line| say(&format!("  {line}\n")));
        if lines.len() > LISTED_MAX {
            say(&format!("  and {} more\n", lines.len() - LISTED_MAX));
        }
    };
    let refused = summary.refused.iter().map(|refused| format!("{}: {}", refused.command, refused.error));
    list("commands were refused by the cluster", refused.collect());
    match &summary.different {
        Some(different) => {
            list("keys differ", different.iter().map(ToString::to_string).collect());
            if different.is_empty() {
                say("every key was compared: both sides are equal\n");
            }
        }
        None => say("the two sides were not compared\n"),
    }
    match (summary.source_goes_on, is_complete) {
        (true, true) => {
            say("stop the source now: it accepts writes again in 20 seconds, and they would not reach the cluster\n");
        }
        (true, false) => {
            say("keep the source: the cluster lacks some of its data. It accepts writes again in 20 seconds\n")
        }
        (false, _) => {}
    }
    if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
