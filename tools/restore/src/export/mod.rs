//! `dstore export`: writes a running cluster, or a backup, as an `.rdb` file for Redis or Valkey; or copies a cluster into a
//! running server ([`live`]).
//!
//! For a file, a consistent snapshot of the cluster, or the backup, first goes into an engine in a scratch directory beside the file,
//! from which the file is [written](mod@write).

mod by_node;
mod indexes;
mod live;
mod write;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};
use dstore_backup::StoreLocation;
use dstore_client::access::ConnectArgs;
use dstore_client::link::ClusterConnection;
use dstore_client::outcome::Outcome;
use dstore_client::selection::SelectionArgs;
use dstore_config::ByteSize;
use dstore_config::data_dir::sync_parent;
use dstore_config::terminal::say;
use dstore_storage::date::time;
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use dstore_transfer::rdb_format::{DOWNGRADE_LOSS, DOWNGRADE_WARNING, NEEDS_SEARCH_MESSAGE, RdbFormat};
use indicatif::HumanCount;

pub use self::by_node::NodeExport;
use self::live::{LiveExportArgs, ServerUrl};
use self::write::{ExportSummary, RdbOptions, RdbSource, write_rdb_file};
use crate::backup::lower_priority_and_throttle;
use crate::key_file::KeyFileArg;
use crate::progress::ProgressLine;
use crate::restore::{BackupSelection, RestoreSummary, copy_running_cluster};

#[derive(Args)]
#[command(
    override_usage = "dstore export [OPTIONS] <FILE.rdb>\n       dstore export [OPTIONS] <PLACE> <FILE.rdb>\n       \
        dstore export [OPTIONS] <redis://HOST:PORT>",
    mut_arg("at", |at| at.requires("file")),
    mut_arg("cluster", |cluster| cluster.requires("file")),
    mut_arg("to", |to| to.requires("file"))
)]
/// The arguments of `dstore export`.
pub struct Export {
    /// The file to write from the running cluster; or a directory or s3://BUCKET/PREFIX with backups; or the server to copy the
    /// running cluster into, as redis://HOST:PORT or redis://USER@HOST:PORT
    #[arg(value_name = "FILE.rdb|PLACE|URL")]
    first: FirstArgument,

    /// The file to write from these backups
    #[arg(value_name = "FILE.rdb", conflicts_with = "connect")]
    file: Option<PathBuf>,

    #[command(flatten)]
    selection: SelectionArgs,

    /// Who will load it
    #[arg(long = "for", value_enum, ignore_case = true, default_value_t = TargetServer::Redis)]
    loader: TargetServer,

    /// Leave out search indexes, dictionaries and suggestions, for a Redis without the search module
    #[arg(long)]
    no_search: bool,

    #[command(flatten)]
    streams: StreamExtrasArg,

    #[command(flatten)]
    connect: ConnectArgs,

    /// Bytes of data to read from the cluster per second; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    rate: ByteSize,

    #[command(flatten)]
    source: BackupSelection,

    #[command(flatten)]
    key: KeyFileArg,

    #[command(flatten)]
    live: LiveExportArgs,
}

#[derive(Args, Clone, Copy)]
struct StreamExtrasArg {
    /// Accept that streams lose the ids of idempotent XADDs and the marks of XNACK, which need Redis 8.8 or DSTORE. A live export also loses these ids of a stream that exceeds a reply
    #[arg(long)]
    skip_stream_extras: bool,
}

impl StreamExtrasArg {
    fn judge(self, has_downgraded_streams: bool) -> Outcome {
        let mut outcome = Outcome::complete();
        if has_downgraded_streams {
            outcome.lacks_unless_accepted(DOWNGRADE_LOSS, "--skip-stream-extras", self.skip_stream_extras);
        }
        outcome
    }
}

#[derive(Clone)]
enum FirstArgument {
    Place(StoreLocation),
    Server(ServerUrl),
}

impl FromStr for FirstArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<FirstArgument, String> {
        match text.split_once("://") {
            Some((scheme, _))
                if ["redis", "valkey", "unix"].iter().any(|start| scheme.to_lowercase().starts_with(start)) =>
            {
                text.parse().map(FirstArgument::Server).map_err(|error| format!("{error:#}"))
            }
            _ => text.parse().map(FirstArgument::Place),
        }
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum TargetServer {
    /// The oldest Redis that has a form for all the data; if that is 7.2, Valkey too
    Redis,
    /// Valkey from 9.0 on
    Valkey,
    /// Redis from 7.4 on
    #[value(name = "redis-7.4")]
    Redis74,
    /// Redis and Valkey from 7.2 on; hashes with expiring fields are left out
    #[value(name = "redis-7.2")]
    Redis72,
}

impl Export {
    /// Runs `dstore export`: writes the data of a running cluster or of a backup to an RDB file, or that of a cluster to a server.
    ///
    /// # Errors
    ///
    /// The cluster refuses, the backup is damaged, or the file or the server cannot be written.
    pub fn run(self) -> anyhow::Result<Outcome> {
        match &self.first {
            FirstArgument::Place(first) => {
                let is_for_file = self.live == LiveExportArgs::default();
                ensure!(
                    is_for_file,
                    "--follow, --existing, --skip-users, --skip-receipts, --work-dir and --target-... need a server: dstore export redis://HOST:PORT"
                );
                self.export_file(first)
            }
            FirstArgument::Server(url) => {
                ensure!(
                    self.file.is_none(),
                    "name a server or a file, not both. The cluster to read is given with --connect"
                );
                let is_for_server = matches!(self.loader, TargetServer::Redis) && !self.no_search;
                ensure!(is_for_server, "--for and --no-search are for a file: a server is asked what it can hold");
                self.live.run(self.connect.target()?, url, self.selection.selection()?, self.rate, self.streams)
            }
        }
    }

    fn export_file(&self, first: &StoreLocation) -> anyhow::Result<Outcome> {
        let (backups, file) = match (first.as_directory(), self.file.as_deref()) {
            (_, Some(file)) => (Some(self.key.attach_to(first)?), file),
            (Some(file), None) if !file.is_dir() => (None, file),
            (_, None) => bail!("name the file to write: dstore export {first} FILE.rdb"),
        };
        ensure!(file != Path::new("-"), "an export cannot go to standard output: name a file");
        ensure!(!file.exists(), "{} exists already", file.display());
        let (scratch, shown) = (file.with_extension("rdb.scratch"), || format!("cannot write {}", file.display()));
        file.parent().map_or(Ok(()), fs::create_dir_all).with_context(shown)?;
        match fs::create_dir(&scratch) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                bail!("{} is left from an interrupted export: remove it", scratch.display())
            }
            created => created.with_context(shown)?,
        }
        let exported = self.export(backups.as_ref(), &scratch, file);
        let removed = fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()));
        exported.and_then(|outcome| removed.map(|()| outcome))
    }

    fn export(&self, backups: Option<&StoreLocation>, scratch: &Path, file: &Path) -> anyhow::Result<Outcome> {
        let (selection, mut line) = (self.selection.selection()?, ProgressLine::new());
        let engine = RocksEngine::open(&scratch.join("data"), &RocksOptions::default())?;
        let (RestoreSummary { last, state_ms, .. }, origin, accepted) = if let Some(backups) = backups {
            let (store, choice) = self.source.open(backups)?;
            (choice.restore_as_single_range(&store, &engine, &mut line)?, choice.name, choice.accepted)
        } else {
            let target = self.connect.target()?;
            // Fail fast on a wrong address; the copy would keep retrying for a minute.
            ClusterConnection::connect(target.clone())?.call_with_retries(&[b"PING"], false)?;
            let cluster = lower_priority_and_throttle(target, self.rate);
            (copy_running_cluster(&cluster, &engine, &mut line)?, "the cluster".to_owned(), Outcome::complete())
        };
        let format = match self.loader {
            TargetServer::Redis => None,
            TargetServer::Valkey => Some(RdbFormat::Valkey),
            TargetServer::Redis74 => Some(RdbFormat::Redis74),
            TargetServer::Redis72 => Some(RdbFormat::Common),
        };
        let has_search = !self.no_search && matches!(self.loader, TargetServer::Redis | TargetServer::Redis74);
        let (partial, shown) = (scratch.join("partial"), || format!("cannot write {}", file.display()));
        let options = RdbOptions { format, has_search, key_bytes_max: usize::MAX };
        let written = write_rdb_file(RdbSource::Restored(&engine, last, &selection), options, &partial, &mut line)
            .with_context(shown)?;
        drop(line);
        fs::rename(&partial, file).with_context(shown)?;
        sync_parent(file).with_context(shown)?;
        say(&format!(
            "{} of {origin}: {} keys, as of {} UTC\n",
            file.display(),
            HumanCount(written.keys),
            time(state_ms)
        ));
        live::warn_of_empty_selection(&selection, written.keys);
        let mut outcome = print_export_summary(&written);
        outcome.include(accepted);
        outcome.include(self.streams.judge(written.downgraded_streams.count > 0));
        Ok(outcome)
    }
}

fn print_export_summary(written: &ExportSummary) -> Outcome {
    say(match written.format {
        RdbFormat::Common => "Redis and Valkey load it from 7.2 on\n",
        RdbFormat::Redis74 => "Redis loads it from 7.4 on. Valkey needs --for valkey\n",
        RdbFormat::Redis88 => {
            "Redis loads it from 8.8 on. An older one needs --for redis-7.4, and Valkey --for valkey\n"
        }
        RdbFormat::Valkey => "Valkey loads it from 9.0 on\n",
    });
    if written.last_database >= dstore_resp::DATABASES {
        let count = u16::from(written.last_database) + 1;
        say(&format!("the server needs `databases {count}` or more in its configuration\n"));
    }
    for (servers, count) in &written.needing_modules {
        say(&format!("{count} keys are {servers}\n"));
    }
    if written.needs_search {
        say(&format!("{NEEDS_SEARCH_MESSAGE}\n"));
    }
    let downgraded = (&written.downgraded_streams, DOWNGRADE_WARNING);
    for (listing, what) in [downgraded].into_iter().chain(written.losses()) {
        if listing.count > 0 {
            say(&format!("{} {what}\n  {}\n", listing.count, listing.lines.join("\n  ")));
        }
        if listing.count > listing.lines.len() as u64 {
            say(&format!("  and {} more\n", listing.count - listing.lines.len() as u64));
        }
    }
    if !written.search_commands.is_empty() {
        say(&format!(
            "some search indexes or dictionaries are NOT in the file. These commands create them:\n  {}\n",
            written.search_commands.join("\n  ")
        ));
    }
    let is_whole = written.search_commands.is_empty() && written.losses().iter().all(|(listing, _)| listing.count == 0);
    Outcome::complete_if(is_whole, "the file lacks some of the data")
}
