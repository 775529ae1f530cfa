//! `dstore export`: writes a backup as an `.rdb` file for Redis or Valkey.
//!
//! The records are restored into a scratch engine beside the file. Then each key is evaluated there as DUMP evaluates it, whose payload is what
//! such a file has for the key.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use dstore_kv::{Context, Cursors, Direction, Limits, Meter, Mode, View, ViewError, Visitor, evaluate};
use dstore_node::DATABASES;
use dstore_rdb::{Dialect, FileWriter, Packing, RdbError};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::date::time;
use dstore_storage::layout::library::{self, Table};
use dstore_storage::layout::{Head, Stamp, key};
use dstore_storage::{RangeId, Reader};
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use indicatif::HumanCount;

use crate::console::say;
use crate::private::keep_to_ourselves;
use crate::progress::Line;
use crate::restore::{Choice, Restored, Source};

/// Bytes of the file that gather before they are written.
const PIECE_BYTES: usize = 1 << 20;
/// Keys without a form in the file that are listed.
const LISTED_MAX: usize = 20;

#[derive(Args)]
pub struct Export {
    #[command(flatten)]
    source: Source,

    /// The file to write; it must not exist
    #[arg(value_name = "FILE.rdb")]
    file: PathBuf,

    /// Who will load it
    #[arg(long = "for", value_enum, default_value_t = Loader::Redis)]
    loader: Loader,
}

#[derive(Clone, Copy, ValueEnum)]
enum Loader {
    /// Redis from 7.2 on, and Valkey
    Redis,
    /// Valkey from 9.0 on: fields of hashes may expire
    Valkey,
}

impl Export {
    /// Writes the file.
    ///
    /// # Errors
    ///
    /// The backup is damaged, or the file cannot be written.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        // The file has all data, and the scratch directory also the hashes of passwords.
        keep_to_ourselves();
        let shown = || format!("cannot write {}", self.file.display());
        ensure!(!self.file.exists(), "{} exists already", self.file.display());
        let (store, choice) = self.source.open()?;
        let scratch = self.file.with_extension("rdb.scratch");
        ensure!(!scratch.exists(), "{} is left from an interrupted export: remove it", scratch.display());
        fs::create_dir_all(&scratch).with_context(shown)?;
        let partial = self.file.with_extension("rdb.partial");
        let written = self.write(&store, &choice, (&scratch, &partial));
        let removed = fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()));
        let written = written.and_then(|written| removed.map(|()| written));
        let (state_ms, keys, left_out) = written.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        fs::rename(&partial, &self.file).with_context(shown)?;
        say(&format!(
            "{} of {}: {} keys, as of {} UTC\n",
            self.file.display(),
            choice.name,
            HumanCount(keys),
            time(state_ms)
        ));
        if left_out.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        say(&format!("{} keys are NOT in the file: fields of these hashes expire (--for valkey)\n", left_out.len()));
        left_out.iter().take(LISTED_MAX).for_each(|key| say(&format!("  {key}\n")));
        Ok(ExitCode::FAILURE)
    }

    /// Writes the file under another name. Returns the time of its state, the number of keys, and those that have no form in it.
    fn write(
        &self,
        store: &dstore_backup::Store,
        choice: &Choice,
        (scratch, partial): (&Path, &Path),
    ) -> anyhow::Result<(u64, u64, Vec<String>)> {
        let engine = RocksEngine::open(&scratch.join("data"), &RocksOptions::default())?;
        let mut line = Line::new();
        let dialect = match self.loader {
            Loader::Redis => Dialect::Common,
            Loader::Valkey => Dialect::Valkey,
        };
        let file = File::create(partial).with_context(|| format!("cannot write {}", partial.display()))?;
        let mut writing = Writing {
            engine: &engine,
            rdb: FileWriter::new(dialect, Packing::default()),
            file: BufWriter::new(file),
            keys: 0,
            left_out: Vec::new(),
        };
        let Restored { last, state_ms, .. } = choice.restore(store, &engine, &mut line)?;
        writing.write_functions()?;
        for db in 0..DATABASES {
            writing.write_database(db, last, &mut line)?;
        }
        writing.rdb.end();
        writing.flush()?;
        let Writing { file, keys, left_out, .. } = writing;
        file.into_inner().map_err(|error| error.into_error())?.sync_all()?;
        Ok((state_ms, keys, left_out))
    }
}

struct Writing<'a> {
    engine: &'a RocksEngine,
    rdb: FileWriter,
    file: BufWriter<File>,
    keys: u64,
    left_out: Vec<String>,
}

impl Writing<'_> {
    fn flush(&mut self) -> anyhow::Result<()> {
        Ok(self.file.write_all(&self.rdb.take())?)
    }

    fn write_functions(&mut self) -> anyhow::Result<()> {
        let span = library::span(Table::Libraries);
        let mut cursor = self.engine.scan(&span.start..&span.end, Direction::Forward)?;
        while let Some((_, hash)) = cursor.entry() {
            let text = self.engine.get(&library::key(Table::Texts, hash))?;
            self.rdb.functions(&text.context("the text of a library is missing")?[..]);
            cursor.advance()?;
        }
        Ok(())
    }

    fn write_database(&mut self, db: u8, last: Stamp, line: &mut Line) -> anyhow::Result<()> {
        let span = key::db_span(db);
        let mut cursor = self.engine.scan(&span.start..&span.end, Direction::Forward)?;
        let mut is_first = true;
        while let Some((data_key, record)) = cursor.entry() {
            if key::is_head(data_key)? {
                if std::mem::take(&mut is_first) {
                    self.rdb.database(db.into());
                }
                let name = Bytes::from(key::decode(data_key)?.key);
                self.write_key(db, &name, Head::decode(record)?.expires_at_ms, last)?;
                line.show(|_| format!("{} keys are written", HumanCount(self.keys)));
            }
            cursor.advance()?;
        }
        Ok(())
    }

    fn write_key(&mut self, db: u8, name: &Bytes, deadline_ms: Option<u64>, last: Stamp) -> anyhow::Result<()> {
        let spec = CommandSpec::of(CommandId::Dump);
        let limits = Limits { reply_bytes_max: usize::MAX, ..Limits::default() };
        let context = Context {
            db,
            mode: Mode::Read { applied: last },
            now_ms: last.ms(),
            limits: &limits,
            state: &dstore_kv::RangeState::default(),
            cursors: &mut Cursors::new(0),
            meter: &Meter::new(u64::MAX),
            user: None,
            spare: Vec::new(),
        };
        let outcome = evaluate(spec, &[Bytes::from_static(b"DUMP"), name.clone()], &Data(self.engine), context)?;
        let payload = match outcome.reply {
            Reply::Bulk(payload) => payload,
            Reply::Null => return Ok(()), // it had expired
            other => bail!("key {} cannot be written: {other:?}", name.escape_ascii()),
        };
        let deadline_ms = deadline_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
        match self.rdb.dumped(&name[..], deadline_ms, &payload) {
            Ok(()) => self.keys += 1,
            Err(RdbError::Unwritable(_)) => self.left_out.push(name.escape_ascii().to_string()),
            Err(error) => return Err(error.into()),
        }
        if self.rdb.pending() >= PIECE_BYTES { self.flush() } else { Ok(()) }
    }
}

/// The restored records, for evaluation.
struct Data<'a>(&'a RocksEngine);

fn unreadable(error: dstore_storage::EngineError) -> ViewError {
    ViewError::Unreadable(Box::new(error))
}

impl View for Data<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.0.get(key).map_err(unreadable)
    }

    fn scan(
        &self,
        span: std::ops::Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let mut cursor = self.0.scan(span, direction).map_err(unreadable)?;
        while let Some((key, value)) = cursor.entry() {
            if visit(key, value).is_break() {
                break;
            }
            cursor.advance().map_err(unreadable)?;
        }
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        dstore_kv::key_count(self, RangeId(1), db)
    }
}
