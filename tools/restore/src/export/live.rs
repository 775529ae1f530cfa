//! `dstore export redis://HOST`: parses the flags for [`dstore_import::export`], shows its progress, and passes on the operator's signals.
//!
//! The exit code is 0 only if both sides were equal at one moment, which the summary states.

use std::io::BufRead;
use std::mem::Discriminant;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use dstore_backup::ChangedKeysReader;
use dstore_client::access::Credentials;
use dstore_client::info::NodeInfo;
use dstore_client::link::ClusterConnection;
use dstore_client::outcome::Outcome;
use dstore_client::password_file::PasswordFile;
use dstore_client::selection::PausedWrites;
use dstore_client::tls::TlsArgs;
use dstore_config::ByteSize;
use dstore_config::private::read_secret;
use dstore_config::terminal::say;
use dstore_import::CappedListing;
use dstore_import::export::{ExportLag, ExportOperator, ExportOptions, ExportPhase, LiveExportSummary, export};
use dstore_kv::{LuaDialect, load_elsewhere};
use dstore_resp_client::{Endpoint, Login, Messenger, Target};
use dstore_storage::date::time;
use dstore_transfer::selection::Selection;
use indicatif::{HumanBytes, HumanCount};
use signal_hook::consts::SIGUSR1;

use super::StreamExtrasArg;
use crate::progress::ProgressLine;

/// The server that a live export writes to.
#[derive(Clone)]
pub(super) struct ServerUrl {
    address: String,
    user: Option<String>,
    has_tls: bool,
}

impl FromStr for ServerUrl {
    type Err = anyhow::Error;

    fn from_str(url: &str) -> anyhow::Result<ServerUrl> {
        let Endpoint { address, login: Login { user, password }, has_tls, database } = url.parse()?;
        ensure!(
            password.is_none(),
            "other users of this machine can read a password on the command line: use --target-password-file"
        );
        ensure!(database.is_none(), "remove the number of the database from the URL, and select it with --db");
        Ok(ServerUrl { address, user, has_tls: has_tls == Some(true) })
    }
}

/// The flags that only an export into a server has.
#[derive(Args, Default, PartialEq)]
#[command(next_help_heading = "Into a server")]
pub(super) struct LiveExportArgs {
    /// Keep copying changes until you switch your applications over
    #[arg(long)]
    follow: bool,

    /// The writes that the switch pauses in the cluster [default: those of the selected keys]
    #[arg(long, value_enum, requires = "follow")]
    pause: Option<PausedWrites>,

    /// What happens if the target has keys, functions or search indexes, as far as they are selected [default: refuse]
    #[arg(long, value_enum)]
    existing: Option<ExistingData>,

    /// File with the target's password
    #[arg(long, value_name = "FILE")]
    target_password_file: Option<PathBuf>,

    /// For rediss://: file with the certificate of the target's CA [default: those that this machine trusts]
    #[arg(long, value_name = "FILE")]
    target_tls_ca_cert_file: Option<PathBuf>,

    /// Certificate for a target that wants one from its clients
    #[arg(long, value_name = "FILE", requires = "target_tls_key_file")]
    target_tls_cert_file: Option<PathBuf>,

    /// Its key
    #[arg(long, value_name = "FILE", requires = "target_tls_cert_file")]
    target_tls_key_file: Option<PathBuf>,

    /// Accept that the target lacks ACL users of the cluster, or that the cluster refuses to list them
    #[arg(long)]
    skip_users: bool,

    /// Do not give another DSTORE the receipts of KV.ONCE. It would then execute a repeated request again
    #[arg(long)]
    skip_receipts: bool,

    /// Directory for large values and the names of changed keys [default: the one for temporary files]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum ExistingData {
    /// Do not begin
    Refuse,
    /// Delete all of them first
    Delete,
}

impl LiveExportArgs {
    /// Copies the cluster into a server.
    pub(super) fn run(
        &self,
        mut cluster: Target,
        url: &ServerUrl,
        selection: Selection,
        rate: ByteSize,
        streams: StreamExtrasArg,
    ) -> anyhow::Result<Outcome> {
        let target = self.target(url)?;
        // Fail fast on a wrong address; `connect` would keep retrying for minutes.
        ClusterConnection::connect(cluster.clone())?.call_with_retries(&[b"PING"], false)?;
        let info =
            NodeInfo::parse(&cluster.connect()?.call_text(&["INFO", "all"])?).context("the server in --connect")?;
        let mut others = Vec::from_iter(info.members.iter().filter_map(|member| member.client_address()));
        others.retain(|address| !cluster.addresses.contains(address));
        cluster.addresses.extend(others);
        let log = Box::new(ChangedKeysReader::new(cluster.clone(), info.cluster));
        let options = ExportOptions {
            cluster,
            target,
            pauses: self.pause != Some(PausedWrites::None),
            pauses_other_keys: self.pause == Some(PausedWrites::All),
            copies_receipts: !self.skip_receipts,
            selection,
            deletes_existing: self.existing == Some(ExistingData::Delete),
            follows: self.follow,
            bytes_per_second: rate.0,
            directory: self.work_dir.clone().unwrap_or_else(std::env::temp_dir),
            has_other_strings_in_redis,
        };
        let summary = export(&options, log, &mut Terminal::new(&options)?)?;
        let mut outcome = print_summary(&summary, &options);
        outcome.include(streams.judge(summary.has_downgraded_streams));
        if summary.missing_users.is_some() {
            outcome.lacks_unless_accepted(
                "ACL users of the cluster are not copied, as named above",
                "--skip-users",
                self.skip_users,
            );
        }
        if let Some(refusal) = &summary.receipts_refusal {
            outcome.lacks(format!("the target lacks receipts of KV.ONCE ({refusal}). --skip-receipts copies none"));
        }
        if summary.keeps_waiting_writes {
            outcome.lacks(
                "the cluster refuses CLIENT KILL, so it executes the waiting writes when the pause ends: stop it, or those clients, now",
            );
        }
        Ok(outcome)
    }

    fn target(&self, url: &ServerUrl) -> anyhow::Result<Target> {
        let file = self.target_password_file.clone();
        let password = file.as_ref().map(|file| read_secret(file, "target's password")).transpose()?;
        ensure!(
            url.user.is_none() || password.is_some(),
            "the target's user needs a password: give --target-password-file"
        );
        let password_file = file.zip(password).map(|(file, first)| Arc::new(PasswordFile::new(file, first)));
        let tls = TlsArgs {
            tls_ca_cert_file: self.target_tls_ca_cert_file.clone(),
            tls_cert_file: self.target_tls_cert_file.clone(),
            tls_key_file: self.target_tls_key_file.clone(),
        };
        ensure!(
            url.has_tls || (tls.tls_ca_cert_file.is_none() && tls.tls_cert_file.is_none()),
            "certificates are for a target with TLS: write rediss://"
        );
        let tls = url.has_tls.then(|| tls.build_tls_client()).transpose()?;
        let dial = Credentials { login: Login { user: url.user.clone(), password: None }, password_file, tls }.dialer();
        Ok(Target { addresses: vec![url.address.clone()], login: Login::default(), dial })
    }
}

fn has_other_strings_in_redis(code: &[u8]) -> bool {
    let dialects = [LuaDialect::Redis, LuaDialect::Valkey];
    dialects.into_iter().any(|dialect| load_elsewhere(code, dialect).is_ok_and(|library| library.has_other_strings))
}

/// Shows the progress. The operator asks for the next step with Enter or SIGUSR1.
struct Terminal {
    line: Arc<Mutex<ProgressLine>>,
    next_step: Arc<AtomicBool>,
    /// The phase that was shown last, and whether it named costly keys.
    shown: Option<(Discriminant<ExportPhase>, bool)>,
}

impl Terminal {
    fn new(options: &ExportOptions) -> anyhow::Result<Terminal> {
        let next_step = Arc::new(AtomicBool::new(false));
        if options.follows {
            signal_hook::flag::register(SIGUSR1, next_step.clone())?;
            let entered = next_step.clone();
            // The thread ends with the process, or when standard input ends.
            std::thread::Builder::new().name("keyboard".to_owned()).spawn(move || {
                for _ in std::io::stdin().lock().lines().map_while(Result::ok) {
                    entered.store(true, Ordering::Relaxed);
                }
            })?;
        }
        Ok(Terminal { line: Arc::new(Mutex::new(ProgressLine::new())), next_step, shown: None })
    }
}

impl ExportOperator for Terminal {
    fn show(&mut self, phase: &ExportPhase) {
        let has_costly_keys = matches!(phase, ExportPhase::Following(lag) if !lag.costly_keys.is_empty());
        let kind = (std::mem::discriminant(phase), has_costly_keys);
        let before = self.shown.replace(kind);
        let asks_operator = !matches!(
            phase,
            ExportPhase::ReadingReceipts { .. }
                | ExportPhase::Copying { .. }
                | ExportPhase::Comparing { .. }
                | ExportPhase::ScanningTarget { .. }
        );
        // A stray Enter during a long copy must not pause the cluster's writes hours later, nor end the export.
        if asks_operator && before.is_none_or(|(shown, _)| shown != kind.0) && self.wants_next_step() {
            self.tell("ignored: a request to go on that came before the next line");
        }
        let mut line = lock(&self.line);
        let has_terminal = line.has_terminal();
        let go_on = || {
            if has_terminal {
                "press Enter".to_owned()
            } else {
                format!("send SIGUSR1 to process {}", std::process::id())
            }
        };
        if before != Some(kind) {
            line.show_now(describe_phase(phase, &go_on()));
        } else {
            line.show(|_| describe_phase(phase, &go_on()));
        }
    }

    fn tell(&mut self, line: &str) {
        lock(&self.line).print_message(line);
    }

    fn messenger(&self) -> Messenger {
        let line = self.line.clone();
        Arc::new(move |text| lock(&line).print_message(text))
    }

    fn wants_next_step(&mut self) -> bool {
        self.next_step.swap(false, Ordering::Relaxed)
    }
}

fn lock(line: &Mutex<ProgressLine>) -> MutexGuard<'_, ProgressLine> {
    line.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One line of progress. `go_on` says how to ask for the next step.
fn describe_phase(phase: &ExportPhase, go_on: &str) -> String {
    let share = |keys, total: Option<u64>| match total {
        Some(total) => format!("{} of {}", HumanCount(keys), HumanCount(total)),
        None => HumanCount(keys).to_string(),
    };
    match phase {
        ExportPhase::ReadingReceipts { bytes } => format!("reading the receipts of KV.ONCE: {}", HumanBytes(*bytes)),
        ExportPhase::Copying { keys, keys_total } => format!("copying: {} keys", share(*keys, *keys_total)),
        ExportPhase::Comparing { keys, keys_total } => format!("comparing: {} keys", share(*keys, *keys_total)),
        ExportPhase::ScanningTarget { keys } => {
            format!("looking for keys that only the target has: {} checked", HumanCount(*keys))
        }
        ExportPhase::Following(ExportLag { changes, behind, pause, costly_keys }) => {
            let shares = costly_keys.iter().map(|(key, cost)| format!(", {:.1} s for {key}", cost.as_secs_f64()));
            format!(
                "following: {} changed keys, {:.1} s behind. At a switch, writes would stop for about {:.1} s{}. When your applications \
                 can move, {go_on}",
                HumanCount(*changes),
                behind.as_secs_f64(),
                pause.as_secs_f64(),
                shares.collect::<String>()
            )
        }
        ExportPhase::Blocked(why) => {
            format!("not ready: {why}. Do not move your applications yet. To end the export, {go_on}")
        }
        ExportPhase::StoppingWriters => format!("stop the writers of the keys that are copied, then {go_on}"),
        ExportPhase::Ready { held } => format!(
            "ready: {}, and the target has all keys. Point your applications to the \
             target, then {go_on}",
            held.map_or("the writers have stopped".to_owned(), |held| format!(
                "the cluster has held back writes for {:.1} s",
                held.as_secs_f64()
            ))
        ),
        ExportPhase::Incomplete { different } => format!(
            "not ready: {different} keys, libraries or indexes differ, and writes have stopped. Do not move your \
             applications, unless they can do without these. To end the export and see the list, {go_on}"
        ),
    }
}

/// A mistyped selection would otherwise look like a success.
pub(super) fn warn_of_empty_selection(selection: &Selection, keys: u64) {
    if keys == 0 && !selection.is_everything() {
        say("warning: --db and --match select no key\n");
    }
}

/// Prints the summary, and returns what is missing.
fn print_summary(summary: &LiveExportSummary, options: &ExportOptions) -> Outcome {
    let LiveExportSummary { keys, changes, different, exact_at_ms, written_meanwhile, missing_users, .. } = summary;
    say(&format!("{} keys copied, and {} after they changed\n", HumanCount(*keys), HumanCount(*changes)));
    warn_of_empty_selection(&options.selection, keys + changes);
    print_listing(different, "keys, libraries or indexes differ");
    print_listing(written_meanwhile, "changed in the cluster during the last comparison");
    let equal_at_ms = exact_at_ms.filter(|_| different.count == 0);
    if let Some(time_ms) = equal_at_ms {
        let key = if options.selection.is_everything() { "key" } else { "selected key" };
        say(&format!("every {key} was compared: both sides were equal at {} UTC\n", time(time_ms)));
    }
    missing_users.iter().for_each(|message| say(&format!("{message}\n")));
    say(match (options.follows && options.pauses, equal_at_ms) {
        (true, Some(_)) if options.selection.has_patterns() && !options.pauses_other_keys => {
            "keep the applications of these keys off the cluster: it accepts their writes again in 20 seconds, and these would not reach the target. \
             It has disconnected only the clients that were waiting. Lock out the others with ACL SETUSER name off and CLIENT KILL USER name\n"
        }
        (true, Some(_)) if !options.selection.is_everything() => {
            "keep the applications of these keys off the cluster: it accepts their writes again in 20 seconds, and these would not reach the target\n"
        }
        (true, Some(_)) => {
            "stop the cluster now: it accepts writes again in 20 seconds, and they would not reach the target\n"
        }
        (true, None) => {
            "keep the cluster: the target lacks some of its data. The cluster accepts writes again in 20 seconds, or at once after \
             CLIENT UNPAUSE\n"
        }
        (false, _) if exact_at_ms.is_some() => "later writes to the cluster do not reach the target\n",
        (false, _) => {
            "the target lacks the last writes, and may have half of a transaction. Stop the writers or add --follow, and export again \
             with --existing delete\n"
        }
    });
    Outcome::complete_if(equal_at_ms.is_some(), "the target lacks some of the cluster's data")
}

fn print_listing(CappedListing { count, lines }: &CappedListing, what: &str) {
    if *count > 0 {
        say(&format!("{count} {what}:\n  {}\n", lines.join("\n  ")));
    }
    if *count > lines.len() as u64 {
        say(&format!("  and {} more\n", count - lines.len() as u64));
    }
}
