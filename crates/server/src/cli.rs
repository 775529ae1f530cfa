//! The command line.

use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use dstore_client::outcome::Outcome;
use dstore_config::terminal::say;
use dstore_config::tls::issue::issue;
use dstore_config::{ByteSize, Settings, private};
use dstore_ctl::{Bench, ClusterCommand, Convert, Doctor, Import, demo};
use dstore_restore::{Backup, DebugCommand, Export, Restore, Undo};

use crate::{VERSION, audit, logging, run};

/// A strongly consistent key-value store that speaks the Redis protocol.
#[derive(Parser)]
#[command(
    name = "dstore",
    version = env!("DSTORE_VERSION"),
    after_help = "Try:\n  dstore demo\n  redis-cli -p 7001 set greeting hello\n  dstore cluster status"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a node, in the foreground, until SIGINT or SIGTERM
    #[command(
        long_about = "Run a node, in the foreground, until SIGINT or SIGTERM.\n\n\
            Every setting is a flag here and a key of the TOML file (--data-dir is data_dir = \"...\"); a flag wins. \
            Sizes are written 4096, 64KiB, 512MiB or 2GiB.",
        after_help = "Exit codes:\n  0  stopped on request\n  1  could not start: one line on stderr says why\n  \
            2  wrong usage\n  3  stopped because the disk or the data failed: nothing was acknowledged past that point\n  \
            4  removed from its cluster, or started on a copy of a data directory in use: do not restart it\n\n\
            Examples:\n  dstore start --data-dir data\n  dstore start --config /etc/dstore.toml --log-level debug\n  \
            dstore start --data-dir data --peers a:7379,b:7379,c:7379 --cluster-secret-file secret\n  \
            dstore start --data-dir data --join a:7379 --peer-listen d:7379 --cluster-secret-file secret\n  \
            dstore start --data-dir data --join a:7379 --peer-listen d:7379 --join-token TOKEN"
    )]
    Start(Box<Start>),

    /// Run a whole cluster on this machine, to try it out
    #[command(
        long_about = "Run a whole cluster on this machine, to try it out: a process for each node, on loopback.\n\n\
            Prints addresses, process ids, and what to try. Nothing is restarted by itself: kill a node and see what \
            the others do. Ctrl-C stops all.",
        after_help = "Examples:\n  dstore demo\n  dstore demo --nodes 6 --port 8001 --dir /data/demo --keep"
    )]
    Demo(Demo),

    /// Make certificates for TLS: an authority, and certificates for nodes and clients
    #[command(
        long_about = "Make certificates for TLS, for those who have none: an authority, and certificates for nodes and \
            clients.\n\nPrints what to copy where. Run it again on the same directory to renew the certificates: the \
            authority and the names stay.",
        after_help = "Example:\n  dstore cert certs --name db1.example.com --name 10.0.0.1"
    )]
    Cert(Cert),

    /// Show the status of a cluster, and manage its nodes and ranges
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },

    /// Copy a running Redis or Valkey, an .rdb file or an append-only file into a cluster
    #[command(
        long_about = "Copy a running Redis or Valkey, an .rdb file or an append-only file into a cluster.\n\n\
            A running server is followed: first all keys are copied, then every change, for as long as applications still use it. \
            When you press Enter, both sides are compared, and then the source holds back writes. At `ready`, point your applications \
            to the cluster, and press Enter again. If the import is interrupted while it follows, the same command goes on.",
        after_help = "Examples:\n  dstore import redis://cache.example:6379 --connect node1:6379,node2:6379\n  \
            dstore import redis://admin@10.0.0.5 --source-password-file source-password\n  dstore import dump.rdb\n\n\
            Without a terminal, the signal SIGUSR1 stands for Enter.\n\
            Exit codes:\n  0  everything is in the cluster\n  1  it is not: the last lines say why"
    )]
    Import(Import),

    /// Look at this machine's disk, clock, limits, settings and network, and say what to change
    #[command(
        long_about = "Look at this machine's disk, clock, limits, settings and network, and say what to change for a node, and why.\n\n\
            It takes a few seconds and changes nothing. Use it before a node is installed, and when one is slow.",
        after_help = "Exit codes:\n  0  nothing is wrong; something may be better\n  1  something is wrong\n  2  wrong usage\n\n\
            Examples:\n  dstore doctor --config /etc/dstore/dstore.toml\n  dstore doctor --data-dir /var/lib/dstore"
    )]
    Doctor(Doctor),

    /// Measure a cluster, or a Redis, with three kinds of load
    #[command(
        long_about = "Measure a cluster, or a Redis, with three kinds of load: reads and writes per second, and how long they take.\n\n\
            Writes keys with a prefix of its own, and removes them at the end, also after Ctrl-C. It runs on one core: if that is busy, \
            start several at once. Connections are spread over the nodes given; by default it finds a local node or a demo.",
        after_help = "Exit codes:\n  0  every request succeeded\n  1  some did not, or nobody answers\n  2  wrong usage\n\n\
            Examples:\n  dstore bench\n  dstore bench --connect node1:6379,node2:6379,node3:6379 --load write --seconds 60"
    )]
    Bench(Bench),

    /// Take a backup of a running cluster, or look after backups
    #[command(
        args_conflicts_with_subcommands = true,
        subcommand_negates_reqs = true,
        long_about = "Take a backup of a running cluster.\n\n\
            The backup has every key as it was at one moment. The directory keeps any number of backups: each is complete by itself, and \
            takes only the space of what has changed since the others. Any node will do: followers are read from if possible, and \
            another node is used if one fails.",
        after_help = "Examples:\n  dstore backup /backup --connect 10.0.0.1:6379,10.0.0.2:6379\n  \
            dstore backup s3://company-backups/orders --keep-for 14d --rate 20MiB\n  dstore backup list /backup\n  dstore backup verify /backup\n\n\
            `dstore restore` brings the data back: rehearse it. docs/manual/backup.md says how, and which rights a user for backups needs."
    )]
    Backup(Box<Backup>),

    /// Found a new cluster from a backup
    #[command(
        long_about = "Found a new cluster from a backup.\n\n\
            Writes the data directory of its first node. Start that node, and let others join it. Node and cluster get new ids, so the old \
            cluster and the new one do not disturb each other. With --nodes, each of several nodes gets a part of the data.",
        after_help = "Examples:\n  dstore restore /backup --data-dir data\n  dstore restore /backup --at 2026-12-23 --data-dir data\n  \
            dstore restore /backup --nodes 6"
    )]
    Restore(Restore),

    /// Bring deleted or changed keys back into a running cluster
    #[command(
        long_about = "Bring keys back into a running cluster, as they were at an earlier time.\n\n\
            By default it only adds the keys that are missing. --merge also completes the collections that are in use, and --into-db puts \
            old values beside newer ones. A write that arrives meanwhile always wins. After an interruption, run the same command again. `dstore backup events` finds the time of a mistake.",
        after_help = "Exit codes:\n  0  all is back, apart from what a flag accepts\n  1  it is not, or no such key existed: the last lines say why\n\n\
            Examples:\n  dstore undo /backup --connect 10.0.0.1:6379 --to '2026-12-23 16:29:04' --match 'tenant:42:*' --dry-run\n  \
            dstore undo --to '2026-12-23 16:29:04' --db 0 --merge --into-db 15\n  \
            dstore undo s3://company-backups/orders --to '2026-12-23 16:29:04.123#57' --db 0\n\n\
            docs/manual/undo.md has the steps."
    )]
    Undo(Undo),

    /// Write a running cluster, or a backup, as an .rdb file; or copy a cluster into a running Redis, Valkey or DSTORE
    #[command(
        long_about = "Write a running cluster, or a backup, as an .rdb file, which Redis and Valkey load.\n\n\
            The file has every key as it was at one moment. Needs up to twice the size of the data beside the file.\n\n\
            With a URL, copy the cluster into that running Redis, Valkey or DSTORE. --follow keeps it up to date until you switch your \
            applications over.",
        after_help = "Exit codes:\n  0  every key and index is in the file or the server\n  1  some are not, or nothing was written: the last lines say why\n\n\
            Examples:\n  dstore export dump.rdb --connect 10.0.0.1:6379\n  \
            dstore export /backup dump.rdb --to '2026-12-23 16:29:04' --for valkey\n  \
            dstore export redis://cache.example:6379 --follow --connect 10.0.0.1:6379"
    )]
    Export(Export),

    /// Print the configuration that corresponds to a redis.conf, or the users of an ACL file
    #[command(after_help = "Examples:\n  dstore convert /etc/redis/redis.conf > dstore.toml\n  \
        dstore convert --users users.acl | redis-cli -x KV.LOADUSERS")]
    Convert(Convert),

    /// Print completions for a shell, or write man pages
    Describe {
        /// The form
        #[arg(value_enum)]
        form: Form,

        /// Directory for the man pages
        #[arg(required_if_eq("form", "man"))]
        directory: Option<PathBuf>,
    },

    /// Inspect the data directory of a stopped node, or recover it after the loss of a majority
    Debug {
        #[command(subcommand)]
        command: DebugCommand,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Form {
    /// Completions for bash: dstore describe bash > /usr/share/bash-completion/completions/dstore
    Bash,
    /// Completions for zsh
    Zsh,
    /// Completions for fish
    Fish,
    /// Man pages, one for each command
    Man,
}

#[derive(Args)]
struct Start {
    #[command(flatten)]
    settings: Settings,

    /// TOML file with settings, one key each; see docs/reference/configuration.md.
    #[arg(long, value_name = "FILE.toml")]
    config: Option<PathBuf>,

    /// Stop when standard input ends: so a parent process never leaves nodes running, however it ends itself
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
}

#[derive(Args)]
struct Cert {
    /// Directory for the certificates and keys; created if it does not exist
    #[arg(value_name = "DIR")]
    dir: PathBuf,

    /// Name or address by which clients reach a node; repeat it for each. localhost and the names of an earlier run are included
    #[arg(long, value_name = "HOST")]
    name: Vec<String>,

    /// Name of an earlier run to leave out; repeat it for each
    #[arg(long, value_name = "HOST")]
    drop_name: Vec<String>,
}

#[derive(Args)]
struct Demo {
    /// Number of nodes, 1 to 9
    #[arg(long, value_name = "N", default_value_t = 3)]
    nodes: u16,

    /// Port of the first node; the others follow. Ports for peers are 100 higher, for metrics 200
    #[arg(long, value_name = "PORT", default_value_t = 7001)]
    port: u16,

    /// Keep the data when the demo ends
    #[arg(long)]
    keep: bool,

    /// Directory for the data; an existing one is reused and kept [default: a new one for temporary files]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Let clients connect with TLS, and only with it
    #[arg(long)]
    tls: bool,

    /// Split, merge and move ranges all the time, among the keys that exist
    #[arg(long)]
    churn: bool,

    /// Memory of all nodes together
    #[arg(long, value_name = "SIZE", default_value = "512MiB")]
    memory: ByteSize,
}

/// Runs the command given on the command line.
///
/// # Errors
///
/// The node could not start, or it stopped without being asked to.
pub fn main() -> anyhow::Result<Outcome> {
    private::keep_to_ourselves();
    match Cli::try_parse().unwrap_or_else(|error| refuse(&error)).command {
        Command::Start(start) => start.run().map(|()| Outcome::complete()),
        Command::Demo(demo) => demo.run().map(|()| Outcome::complete()),
        Command::Import(import) => import.run(),
        Command::Doctor(doctor) => doctor.run(VERSION),
        Command::Bench(bench) => bench.run(),
        Command::Backup(backup) => backup.run(),
        Command::Restore(restore) => restore.run(),
        Command::Undo(undo) => undo.run(),
        Command::Export(export) => export.run(),
        Command::Convert(convert) => convert.run(),
        Command::Describe { form, directory } => describe(form, directory).map(|()| Outcome::complete()),
        Command::Cert(Cert { dir, name, drop_name }) => {
            say(&issue(&dir, &name, &drop_name)?.text());
            Ok(Outcome::complete())
        }
        Command::Cluster { command } => command.run(),
        Command::Debug { command } => command.run(),
    }
}

/// Ends with the parser's message, which may be the help.
fn refuse(error: &clap::Error) -> ! {
    let text = error.to_string();
    let hidden = private::without_logins(&text);
    if hidden == text || !error.use_stderr() {
        error.exit();
    }
    clap::Error::raw(error.kind(), hidden.trim_start_matches("error: ")).exit()
}

fn describe(form: Form, directory: Option<PathBuf>) -> anyhow::Result<()> {
    let shell = match (form, directory) {
        (Form::Bash, _) => Shell::Bash,
        (Form::Zsh, _) => Shell::Zsh,
        (Form::Fish, _) => Shell::Fish,
        (Form::Man, directory) => {
            let directory = directory.context("a directory is needed")?;
            return clap_mangen::generate_to(Cli::command(), &directory)
                .with_context(|| format!("cannot write to {}", directory.display()));
        }
    };
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "dstore", &mut text);
    std::io::stdout().write_all(&text).context("cannot write the completions")
}

impl Start {
    fn run(self) -> anyhow::Result<()> {
        let has_secrets = self.settings.requirepass.is_some() || self.settings.join_token.is_some();
        let hidden = if has_secrets { private::hide_password() } else { Ok(()) };
        let file = self.config.map(|path| Settings::read(&path)).transpose()?;
        let config = self.settings.or(file.unwrap_or_default()).resolve()?;
        let audit = config.audit_log.as_deref().map(audit::open).transpose()?;
        logging::format::begin(config.node.log_level, audit);
        if let Err(error) = hidden {
            tracing::warn!(
                "every user of this machine can read the password of --requirepass: use --requirepass-file ({error})"
            );
        }
        if self.stop_with_stdin {
            run::stop_with_stdin()?;
        }
        run::run(&config)
    }
}

impl Demo {
    fn run(self) -> anyhow::Result<()> {
        let Demo { nodes, port, keep, dir, tls, churn, memory } = self;
        demo::run(&demo::Options { nodes, port, keep, dir, tls, memory }, churn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_setting_is_documented() {
        let page = include_str!("../../../docs/reference/configuration.md");
        let command = Cli::command();
        let start = command.find_subcommand("start").unwrap();
        for argument in
            start.get_arguments().filter(|argument| argument.get_id() != "config" && !argument.is_hide_set())
        {
            let key = argument.get_id().as_str();
            let flag = argument.get_long().unwrap();
            assert_eq!(flag.replace('-', "_"), key);
            assert!(page.contains(&format!("`{key}`")), "docs/reference/configuration.md says nothing of {key}");
        }
    }
}
