//! The import of files: loads an RDB, and replays the commands of an append-only file to their end.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use dstore_resp_client::Connection;

use crate::applier::TransactionApplier;
use crate::changes::ChangeDecoder;
use crate::checkpoint::check_not_cut_over;
use crate::deadlines::{ExpiryPostponer, PostponedExpiryKinds};
use crate::expiry::restore_postponed_expiries;
use crate::files::{InputFile, missing_aof_manifest_path, open_input_files};
use crate::missing::AOF_UNSUPPORTED_ERROR;
use crate::options::{ExistingDataPolicy, Options};
use crate::preflight::check_eviction_is_accepted;
use crate::progress::{DoubtKind, ImportOperator, ImportPhase, ImportSummary, RdbLoadProgress};
use crate::snapshot::{READ_CHUNK_BYTES, load_rdb_snapshot};
use crate::translate::{select_command, translate_replicated_command};

/// Imports the RDB or append-only data at `path`, which may be a single file, an AOF manifest or a directory.
pub(crate) fn import_files(
    options: &Options,
    path: &Path,
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<ImportSummary> {
    let (mut parts, report) = (open_input_files(path)?, applier.report().clone());
    for part in parts.iter_mut().filter(|_| options.existing == ExistingDataPolicy::Prefer) {
        ensure!(!part.is_aof_or_aof_preamble()?, AOF_UNSUPPORTED_ERROR);
    }
    let has_commands = parts.iter().any(|part| part.may_have_commands);
    for newer in ["appendonlydir", "appendonly.aof"].map(|name| path.with_file_name(name)) {
        if path.extension().is_some_and(|extension| extension == "rdb") && newer.exists() {
            let what = format!("{} may have later writes than this file, and is not copied", newer.display());
            report.record_doubt(DoubtKind::Outdated, &what);
        }
    }
    if let Some(manifest) = missing_aof_manifest_path(path) {
        let lack = if parts.len() == 1 { "no increment is beside this base" } else { "there may be more increments" };
        let what = format!("{} is missing, and {lack}: later writes are not copied", manifest.display());
        report.record_doubt(DoubtKind::Outdated, &what);
    }
    check_eviction_is_accepted(options, &mut Connection::to_cluster(&options.target), &report)?;
    let was_interrupted = applier.checkpoint_state().is_some();
    check_not_cut_over(applier.checkpoint_state())?;
    applier.begin_import(options)?;
    if was_interrupted && applier.keeps_existing_keys() {
        deadlines.set_postponed_expiry_kinds(PostponedExpiryKinds::KeysAndFields);
    }
    // Keep keys from expiring if AOF commands follow: a command may extend a TTL that has run out by now.
    deadlines.set_postponing(has_commands && !applier.adds_only_missing_keys());
    let bytes_total = parts.iter().map(|part| part.bytes).sum::<Option<u64>>().unwrap_or(0);
    let mut progress = RdbLoadProgress { bytes_total, ..RdbLoadProgress::default() };
    for mut part in parts {
        if part.path != path {
            report.print_message(&format!("reading {}", part.path.display()));
        }
        let replayed = import_file(&mut part, &mut progress, options, applier, deadlines, operator);
        applier.flush()?;
        replayed.with_context(|| part.path.display().to_string())?;
    }
    restore_postponed_expiries(&options.target, deadlines.postponed_expiry_kinds(), applier, operator)?;
    Ok(ImportSummary { keys: progress.keys, refused: report.refused_commands(), ..ImportSummary::default() })
}

/// Imports one file.
fn import_file(
    part: &mut InputFile,
    progress: &mut RdbLoadProgress,
    options: &Options,
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<()> {
    let (start, mut rest) = (progress.bytes, Vec::new());
    if part.has_rdb {
        let loaded =
            load_rdb_snapshot(&mut part.content, progress, options, applier, deadlines, operator, &mut |_| Ok(()))?;
        if let Some(indexes) = loaded.unread_indexes {
            indexes.report_not_copied(applier);
        }
        rest = loaded.rest;
        if rest.is_empty() {
            part.content.by_ref().take(1).read_to_end(&mut rest)?;
            progress.bytes += rest.len() as u64;
        }
        if rest.first() == Some(&0) {
            return skip_rdb_zero_padding(rest.as_slice().chain(&mut part.content), applier);
        }
    }
    let mut changes = ChangeDecoder::new(progress.bytes - start - rest.len() as u64, 0, applier.string_bytes_max());
    changes.feed(&rest);
    let (mut chunk, lost_replies) = (vec![0; READ_CHUNK_BYTES], applier.report().lost_reply_count());
    loop {
        while let Some(change) = changes.next()? {
            ensure!(
                !applier.adds_only_missing_keys(),
                "the keys before its first command are loaded, but {AOF_UNSUPPORTED_ERROR}"
            );
            let mut commands = Vec::new();
            for command in &change.commands {
                match select_command(command, &options.selection) {
                    Ok(selected) => commands.extend(selected),
                    Err(inseparable) => applier.report().record_refused_command(command, inseparable.why),
                }
            }
            applier.report().assign_change_number(&mut commands);
            for command in commands {
                translate_replicated_command(command, deadlines, applier)
                    .into_iter()
                    .try_for_each(|command| applier.queue_command(command))?;
            }
        }
        applier.report().check_interrupt()?;
        let read = part.content.read(&mut chunk)?;
        if read == 0 {
            break;
        }
        changes.feed(&chunk[..read]);
        progress.bytes += read as u64;
        operator.show(&ImportPhase::Loading(*progress));
    }
    applier.flush()?;
    ensure!(
        !changes.has_partial_change(),
        "it is cut off within a command or a transaction. The {} changes before that are applied; redis-check-aof --fix removes the rest",
        applier.report().applied_change_count()
    );
    ensure!(
        applier.report().lost_reply_count() == lost_replies,
        "replies were lost when a node failed, so commands may have been refused unnoticed: import it again"
    );
    Ok(())
}

/// Skips the zero bytes that some servers append to an RDB file to fill its last block. Fails if any other byte follows.
fn skip_rdb_zero_padding(mut padding: impl Read, applier: &TransactionApplier) -> anyhow::Result<()> {
    let mut chunk = vec![0; READ_CHUNK_BYTES];
    loop {
        applier.report().check_interrupt()?;
        let count = padding.read(&mut chunk)?;
        if count == 0 {
            return Ok(());
        }
        ensure!(
            chunk[..count].iter().all(|byte| *byte == 0),
            "zeros follow the RDB, and then other bytes: the file is damaged"
        );
    }
}
