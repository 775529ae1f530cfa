//! [`KeyCopier`]: copies keys of any size from the cluster to the target, and compares them.
//!
//! A key is read with DUMP, or page by page if the cluster refuses so large a reply. A small key is written with one RESTORE. A large one
//! is built under a temporary name, so the target never shows a part of it.

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_rdb::RdbError;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_integer, unexpected_reply_error};
use dstore_resp_client::{
    Connection, ErrorReply, cluster_time_ms, has_error_code, is_permanent_error, local_time_ms, source_time_ms,
};
use dstore_transfer::ValueType;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::compare::read_cluster_digests;
use dstore_transfer::conditional::ConditionalWriteOutcome;
use dstore_transfer::encoded::{TYPE_BYTES, ValueConverter, read_payload};
use dstore_transfer::old_value::STRING_BYTES_MAX;
use dstore_transfer::pages::{CopyDestination, PageReader};
use dstore_transfer::pieces::CommandSink;
use dstore_transfer::selection::Selection;
use dstore_transfer::staging::{ANY_VERSION, RenameDestination, StagedWrite};
use dstore_transfer::target::{Unsupported, read_type_names};
use tempfile::{SpooledTempFile, spooled_tempfile_in};

use super::capabilities::TargetCapabilities;
use super::writes::{as_failure_of_target, send_writes};

/// The names under which large values are built in the target begin with this.
pub(super) const TEMPORARY_KEY_PREFIX: &str = "dstore:export:";
/// A payload of this size is written in pieces. Smaller ones are sent together, up to this size.
const LARGE_PAYLOAD_BYTES: usize = 4 << 20;
/// The time to copy a key is measured from this size on.
const COSTLY_PAYLOAD_BYTES: u64 = 256 << 10;
/// The payloads of one batch of keys go to a temporary file if they exceed this size.
const BATCH_MEMORY_BYTES_MAX: usize = 16 << 20;
/// How often a large value is built again after the target has failed.
const STAGING_ATTEMPTS_MAX: usize = 10;

/// Connections to the cluster and to the target. Its callers name databases as the cluster numbers them.
pub(super) struct KeyCopier {
    pub(super) cluster: Connection,
    pub(super) target: Connection,
    pub(super) capabilities: TargetCapabilities,
    pub(super) selection: Selection,
    /// The directory for temporary files.
    pub(super) directory: PathBuf,
}

/// What happened when some keys were copied.
#[derive(Default)]
pub(super) struct CopyResult {
    /// The keys that the target cannot hold, each with the reason. It does not keep an older value of these.
    pub(super) refused: BTreeMap<Bytes, String>,
    /// The time that each large key took.
    pub(super) costs: Vec<(Bytes, Duration)>,
    /// The size of the payloads that were read.
    pub(super) bytes: u64,
}

/// How a key's value gets to the target.
#[derive(Clone)]
enum Route {
    /// The cluster does not have the key.
    Delete,
    /// By its DUMP payload, which is in this part of the batch's file once it is read.
    Dump(Range<u64>),
    Pages,
    Refuse(String),
}

/// A key of a batch.
struct Item {
    key: Key,
    deadline_ms: Option<i64>,
    route: Route,
}

impl KeyCopier {
    /// The target's number for a selected database.
    pub(super) fn destination(&self, database: u64) -> u64 {
        self.selection.destination(database).unwrap_or(database)
    }

    /// Gives these keys in the target the state that they have in the cluster now.
    pub(super) fn copy(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<CopyResult> {
        let (began, planned) = (Instant::now(), self.choose_routes(database, names)?);
        let (items, mut file) = self.download(database, &planned)?;
        let mut result = CopyResult { bytes: file.stream_position()?, ..CopyResult::default() };
        let (download_time, mut queued, mut queued_bytes) = (began.elapsed(), Vec::new(), 0);
        for item in &items {
            let began = Instant::now();
            match self.write_or_build_command(item, &mut file) {
                Ok(command) => {
                    queued_bytes += command.as_ref().map_or(0, Command::memory_bytes);
                    queued.extend(command);
                }
                Err(error) => _ = result.refused.insert(item.key.name.clone(), error.downcast::<Unsupported>()?.0),
            }
            let bytes = if let Route::Dump(span) = &item.route { span.end - span.start } else { 0 };
            let is_costly = bytes >= COSTLY_PAYLOAD_BYTES || matches!(item.route, Route::Pages);
            if is_costly || queued_bytes >= LARGE_PAYLOAD_BYTES {
                self.send(std::mem::take(&mut queued), &mut result)?;
                queued_bytes = 0;
            }
            if is_costly {
                let share = download_time.mul_f64(bytes as f64 / result.bytes.max(1) as f64);
                result.costs.push((item.key.name.clone(), share + began.elapsed()));
            }
        }
        self.send(queued, &mut result)?;
        let outdated = Vec::from_iter(result.refused.keys().map(|name| Command::new(database, &[b"UNLINK", name])));
        self.send(outdated, &mut CopyResult::default())?;
        Ok(result)
    }

    fn send(&mut self, mut commands: Vec<Command>, result: &mut CopyResult) -> anyhow::Result<()> {
        for command in &mut commands {
            command.database = self.destination(command.database);
        }
        // A database that the target lacks gets only deletions.
        if commands.first().is_some_and(|first| first.database < self.capabilities.databases) {
            for (command, refusal) in commands.iter().zip(send_writes(&mut self.target, &commands)?) {
                result.refused.extend(refusal.map(|refusal| (command.args[1].clone(), refusal)));
            }
        }
        Ok(())
    }

    fn choose_routes(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<Vec<Item>> {
        let mut items = Vec::new();
        for (name, type_name) in names.iter().zip(read_type_names(&mut self.cluster, database, names)?) {
            let key = Key { database, name: name.clone() };
            let destination = self.destination(database);
            let route = if type_name == "none" {
                Route::Delete
            } else if destination >= self.capabilities.databases {
                Route::Refuse(format!("the target has no database {destination}"))
            } else {
                match self.capabilities.values.needs_pages(&mut self.cluster, &key, &type_name) {
                    Ok(true) => Route::Pages,
                    Ok(false) => Route::Dump(0..0),
                    Err(error) => Route::Refuse(error.downcast::<Unsupported>()?.0),
                }
            };
            items.push(Item { key, deadline_ms: None, route });
        }
        Ok(items)
    }

    /// Reads the expiry times of keys, and their payloads into a file.
    fn download(&mut self, database: u64, planned: &[Item]) -> anyhow::Result<(Vec<Item>, SpooledTempFile)> {
        self.cluster.run_with_retries(database, |client| {
            let (mut items, mut file) = (Vec::new(), spooled_tempfile_in(BATCH_MEMORY_BYTES_MAX, &self.directory));
            for Item { key, route, .. } in planned {
                client.queue_command(&[&b"PEXPIRETIME"[..], &key.name]);
                if matches!(route, Route::Dump(_)) {
                    client.queue_command(&[&b"DUMP"[..], &key.name]);
                }
            }
            for Item { key, route, .. } in planned {
                let (deadline_ms, start) = (parse_integer(&client.read_reply()?)?, file.stream_position()?);
                let route = match route {
                    Route::Dump(_) => match client.read_reply_in_chunks(&mut |piece| Ok(file.write_all(piece)?))? {
                        None => Route::Dump(start..file.stream_position()?),
                        Some(Reply::Null) => Route::Delete,
                        Some(Reply::Error(text)) if text.starts_with(b"ERR ") => Route::Pages,
                        Some(other) => return Err(unexpected_reply_error(&other)),
                    },
                    other => other.clone(),
                };
                items.push(Item { key: key.clone(), deadline_ms: (deadline_ms > 0).then_some(deadline_ms), route });
            }
            Ok((items, file))
        })
    }

    /// Writes a large value, or returns the one command that writes a small one. The error may be [`Unsupported`].
    fn write_or_build_command(&mut self, item: &Item, file: &mut SpooledTempFile) -> anyhow::Result<Option<Command>> {
        let span = match &item.route {
            Route::Delete => return Ok(Some(item.key.build_command("UNLINK", &[]))),
            Route::Refuse(why) => return Err(Unsupported(why.clone()).into()),
            Route::Pages => return self.copy_from_pages(item),
            Route::Dump(span) => span,
        };
        let bytes = usize::try_from(span.end - span.start)?;
        let mut payload = vec![0; TYPE_BYTES];
        file.seek(SeekFrom::Start(span.start))?;
        file.read_exact(&mut payload)?;
        if bytes >= self.large_bytes() && self.capabilities.values.takes_pieces_of(&payload) {
            return self.write_in_pieces(item, Some((file, span)));
        }
        payload.resize(bytes, 0);
        file.read_exact(&mut payload[TYPE_BYTES..])?;
        self.build_restore(item, payload).map(Some)
    }

    fn build_restore(&self, item: &Item, payload: Vec<u8>) -> anyhow::Result<Command> {
        let mut command = item.key.build_command("RESTORE", &[item.deadline_ms.unwrap_or(0).to_string().as_bytes()]);
        command.args.extend([
            self.capabilities.values.convert_payload(payload.into())?,
            "REPLACE".into(),
            "ABSTTL".into(),
        ]);
        Ok(command)
    }

    /// The size from which a payload is written in pieces. A conversion may enlarge it.
    fn large_bytes(&self) -> usize {
        LARGE_PAYLOAD_BYTES.min(self.capabilities.values.argument_bytes_max / 4)
    }

    /// [`Self::write_or_build_command`] for a value that is too large for DUMP.
    fn copy_from_pages(&mut self, item: &Item) -> anyhow::Result<Option<Command>> {
        if !self.capabilities.values.needs_joined_pages(&mut self.cluster, &item.key)? {
            return self.write_in_pieces(item, None);
        }
        match self.capabilities.values.join_pages(&mut self.cluster, &item.key).map_err(classify_error)? {
            Some(payload) => self.build_restore(item, payload).map(Some),
            None => Ok(Some(item.key.build_command("UNLINK", &[]))),
        }
    }

    /// Builds a value under a temporary name, from its payload or else from the cluster's pages, and renames it. Returns the command that
    /// deletes the key if the value turns out empty or expired.
    fn write_in_pieces(
        &mut self,
        Item { key, deadline_ms, .. }: &Item,
        mut payload: Option<(&mut SpooledTempFile, &Range<u64>)>,
    ) -> anyhow::Result<Option<Command>> {
        let placed = Key { database: self.destination(key.database), name: key.name.clone() };
        let large_bytes = self.large_bytes() / 2;
        let KeyCopier { cluster, target, capabilities: TargetCapabilities { values, .. }, directory, .. } = self;
        let is_never_interrupted = || Ok(());
        for _ in 0..STAGING_ATTEMPTS_MAX {
            let pieces = |temporary: &Key, sink: &mut CommandSink<'_>| {
                let sink = &mut |command| values.convert_piece(command, sink);
                let Some((file, span)) = &mut payload else {
                    let to = CopyDestination { key: temporary, directory, sink };
                    if PageReader::new(cluster, key).copy_value(to)?.is_some() {
                        values.record_downgraded_stream();
                    }
                    return Ok(());
                };
                let converter = ValueConverter {
                    key: temporary,
                    directory,
                    string_bytes_max: STRING_BYTES_MAX,
                    value_bytes_max: values.argument_bytes_max,
                    large_bytes,
                    member_deadline: &|ms| ms,
                };
                let converted =
                    read_payload(file, span, STRING_BYTES_MAX, |mut value| converter.convert(&mut value, sink))?;
                converted.map_or(Ok(()), |converted| converted.form.finish_as_pieces(temporary, sink))
            };
            let to = RenameDestination { key: &placed, deadline_ms: *deadline_ms, seen: ANY_VERSION };
            let staged = StagedWrite::new(target, TEMPORARY_KEY_PREFIX, to, &is_never_interrupted);
            match staged.write_temp_key_and_rename(pieces, values.argument_bytes_max).map_err(classify_error)? {
                None => return Ok(Some(key.build_command("UNLINK", &[]))),
                Some(ConditionalWriteOutcome::Executed) => return Ok(None),
                Some(ConditionalWriteOutcome::Refused(why)) => return Err(Unsupported(why).into()),
                Some(ConditionalWriteOutcome::NotExecuted | ConditionalWriteOutcome::Unknown) => {}
            }
            // An expiry time that has passed deletes the temporary key before it is renamed.
            if let Some(deadline_ms) = *deadline_ms
                && deadline_ms <= target.run_with_retries(0, source_time_ms)?
            {
                return Ok(Some(key.build_command("UNLINK", &[])));
            }
        }
        Err(Unsupported("the target failed each time that it was written".to_owned()).into())
    }

    /// Compares keys, and describes those that differ. The two sides are read at different times.
    pub(super) fn compare(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<Vec<(Bytes, String)>> {
        let types = read_type_names(&mut self.cluster, database, names)?;
        if self.destination(database) >= self.capabilities.databases {
            let existing = names.iter().zip(types).filter(|(_, type_name)| type_name != "none");
            return Ok(existing.map(|(name, _)| (name.clone(), "missing in the target".to_owned())).collect());
        }
        match self.compare_values(database, names, &types) {
            // A large key has been deleted or replaced between two of its pages.
            Err(error) if is_about_value(&error) && !has_error_code(&error, "NOPERM") => {
                Ok(names.iter().map(|name| (name.clone(), format!("cannot be compared: {error:#}"))).collect())
            }
            compared => compared,
        }
    }

    fn compare_values(
        &mut self,
        database: u64,
        names: &[Bytes],
        types: &[Bytes],
    ) -> anyhow::Result<Vec<(Bytes, String)>> {
        let times = (local_time_ms(), self.capabilities.values.storable_field_deadline());
        let destination = self.destination(database);
        let read = |side: &mut Connection, database: u64, is_dstore: bool| {
            let is_dumped = types
                .iter()
                .map(|type_name| !is_dstore || ValueType::named(type_name).is_none_or(|it| !it.has_slow_dump));
            let keys = Vec::from_iter(names.iter().cloned().zip(is_dumped));
            read_cluster_digests(side, database, &keys, times, STRING_BYTES_MAX)
        };
        let (ours, theirs) = (
            read(&mut self.cluster, database, true)?,
            read(&mut self.target, destination, self.capabilities.is_dstore)?,
        );
        let differences_at = |time_ms| {
            let pairs = names.iter().zip(ours.iter().zip(&theirs));
            Vec::from_iter(pairs.filter_map(|(name, (ours, theirs))| {
                // The description is an import's, in which the cluster is the copy.
                Some((name.clone(), ours.describe_difference(theirs, time_ms, 0)?.replace("the cluster", "the target")))
            }))
        };
        if differences_at(0).is_empty() {
            return Ok(Vec::new());
        }
        let cluster_ms = self.cluster.run_with_retries(database, cluster_time_ms)?;
        Ok(differences_at(cluster_ms.max(self.target.run_with_retries(destination, source_time_ms)?)))
    }
}

/// Whether an error is about one value, and not about a side.
fn is_about_value(error: &anyhow::Error) -> bool {
    is_permanent_error(error) || error.is::<RdbError>()
}

/// Turns an error that concerns only one large value into [`Unsupported`]. The usual cause is a key that is replaced while its pages are read.
fn classify_error(error: anyhow::Error) -> anyhow::Error {
    match ErrorReply::of(&error).and_then(|reply| as_failure_of_target(reply.text())) {
        Some(failure) => failure,
        None if is_about_value(&error) || has_error_code(&error, "NOGROUP") => {
            Unsupported(error.root_cause().to_string()).into()
        }
        None => error,
    }
}
