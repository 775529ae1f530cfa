//! [`DefinitionPlan`]: the part of an undo that restores what is not a key.
//!
//! Missing indexes, aliases, dictionaries and function libraries come back with the keys, if the undo is wide enough. Users and settings
//! come back only if `--definition` names them: a user may have been deleted to lock somebody out.

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use dstore_config::terminal::say;
use dstore_kv::{Limits, Shared};
use dstore_resp_client::Target;
use dstore_storage::layout::library::{self, Table};
use dstore_storage::{Direction, Reader};
use dstore_storage_rocksdb::RocksEngine;
use dstore_transfer::command::quote_truncated;

use super::old_state::KeyspaceAtCutoff;
use super::scope::UndoKeyFilter;
use crate::definition_name::{DefinitionKind, DefinitionName};
use crate::restore::{OfflineView, SearchDefinitions};
use crate::undo::revert::{Definition, DefinitionContent, DefinitionState, DefinitionWriter, UndoOptions};

/// Why an undo looks at a definition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interest {
    /// `--definition` names it, or its index.
    Named,
    /// It comes back with the keys.
    Implied,
    /// It is only reported if it is missing.
    Reported,
}

/// The old definitions that an undo looks at.
pub(super) struct DefinitionPlan(Vec<(Definition, Interest)>);

/// What became of the definitions.
#[derive(Default)]
pub(super) struct DefinitionReport {
    pub(super) has_failure: bool,
    /// Whether `--merge` would add synonyms or terms.
    pub(super) needs_merge: bool,
    /// Whether any was restored, or would be without `--dry-run`.
    pub(super) has_written: bool,
    /// The number of those that are not as they were, or could not be checked.
    pub(super) unrestored: u64,
}

fn name_of(definition: &Definition) -> DefinitionName {
    let kind = match definition.content {
        DefinitionContent::Index(_) | DefinitionContent::Alias(_) => DefinitionKind::Index,
        DefinitionContent::Dictionary(_) => DefinitionKind::Dictionary,
        DefinitionContent::Library(_) => DefinitionKind::Library,
        DefinitionContent::User(_) => DefinitionKind::User,
        DefinitionContent::Setting(_) => DefinitionKind::Setting,
    };
    DefinitionName { kind, name: definition.name.clone() }
}

fn read_table(engine: &RocksEngine, table: Table) -> anyhow::Result<Vec<(Bytes, Bytes)>> {
    let (span, mut records) = (library::span(table), Vec::new());
    let mut cursor = engine.scan(&span.start[..]..&span.end[..], Direction::Forward)?;
    while let Some((key, record)) = cursor.entry() {
        records.push((Bytes::copy_from_slice(library::name(key)), Bytes::copy_from_slice(record)));
        cursor.advance()?;
    }
    Ok(records)
}

/// The settings of the whole cluster as CONFIG GET shows them, also those that were never set.
fn read_settings(engine: &RocksEngine) -> anyhow::Result<Vec<(&'static str, String)>> {
    let shared = Shared::read(&Shared::default(), &OfflineView(engine))?;
    let mut settings = shared.tuning.list(&Limits::default());
    settings.extend(shared.list().into_iter().chain(shared.list_module_settings()));
    settings.push((Shared::DATABASES, shared.databases.get().to_string()));
    settings.push(("maxmemory-db", shared.database_quotas.to_string()));
    settings.push(("order-by-key", shared.order_by_key.clone()));
    // Until it is set, each node has its own value.
    settings.extend(shared.protected_mode.map(|is_on| ("protected-mode", if is_on { "yes" } else { "no" }.to_owned())));
    Ok(settings)
}

/// Reads all definitions. An index comes before its aliases.
fn read_definitions(engine: &RocksEngine) -> anyhow::Result<Vec<Definition>> {
    let (SearchDefinitions { indexes, dictionaries }, mut all) = (SearchDefinitions::read(engine)?, Vec::new());
    let mut add = |name, content| all.push(Definition { name, content });
    for (index, aliases) in indexes {
        add(index.name().clone(), DefinitionContent::Index(index.to_create_commands()));
        for alias in aliases {
            add(alias, DefinitionContent::Alias(index.name().clone()));
        }
    }
    for (name, dictionary) in dictionaries {
        add(name, DefinitionContent::Dictionary(dictionary.terms().map(Bytes::copy_from_slice).collect()));
    }
    for (name, sha) in read_table(engine, Table::Libraries)? {
        let code = engine.get(&library::key(Table::Texts, &sha))?;
        let code = code.with_context(|| format!("the library {} is damaged", name.escape_ascii()))?;
        add(name, DefinitionContent::Library(code));
    }
    for (name, record) in read_table(engine, Table::Users)? {
        add(name, DefinitionContent::User(record.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice).collect()));
    }
    for (name, value) in read_settings(engine)? {
        add(name.into(), DefinitionContent::Setting(value.into()));
    }
    Ok(all)
}

impl DefinitionPlan {
    /// Chooses the definitions that `named` has, and those that belong to the keys of `scope`, if there is one.
    ///
    /// # Errors
    ///
    /// A named definition did not exist at the target time.
    pub(super) fn new(
        state: &KeyspaceAtCutoff,
        named: &[DefinitionName],
        scope: Option<&UndoKeyFilter>,
    ) -> anyhow::Result<DefinitionPlan> {
        let all = read_definitions(&state.engine)?;
        for wanted in named {
            ensure!(all.iter().any(|it| name_of(it) == *wanted), "the cluster had no {wanted} at {} UTC", state.moment);
        }
        let interest = |definition: &Definition| {
            let name = name_of(definition);
            let is_named = |name: &Bytes, kind| named.iter().any(|it| it.kind == kind && it.name == name);
            if is_named(&name.name, name.kind)
                || matches!(&definition.content, DefinitionContent::Alias(index) if is_named(index, name.kind))
            {
                return Some(Interest::Named);
            }
            let scope = scope?;
            match name.kind {
                DefinitionKind::Index | DefinitionKind::Dictionary if scope.databases.contains(&0) => {
                    Some(if scope.pattern.is_none() { Interest::Implied } else { Interest::Reported })
                }
                DefinitionKind::Library if scope.is_everything() => Some(Interest::Implied),
                DefinitionKind::User if scope.is_everything() && name.name != "default" => Some(Interest::Reported),
                _ => None,
            }
        };
        Ok(DefinitionPlan(all.into_iter().filter_map(|it| interest(&it).map(|interest| (it, interest))).collect()))
    }

    /// Restores the definitions as far as `rules` allow, and prints a line for each that was not as it had been.
    pub(super) fn run(
        &self,
        target: &Target,
        state: &KeyspaceAtCutoff,
        rules: &UndoOptions,
    ) -> anyhow::Result<DefinitionReport> {
        let (mut writer, mut report) = (DefinitionWriter::new(target), DefinitionReport::default());
        for (definition, interest) in &self.0 {
            let (name, found) = (name_of(definition), writer.compare(definition)?);
            let is_deleted = state.has_deletion_to_preserve(&name.storage_key())?;
            // Adding terms loses no write. Replacing a definition would.
            let is_protected = is_deleted
                || found != DefinitionState::Incomplete && state.has_change_to_preserve(&name.storage_key())?;
            let step = match choose_step(definition, *interest, &found, rules) {
                _ if is_deleted && *interest != Interest::Named => Step::Nothing,
                Step::Write(_) if is_protected => Step::Leave(
                    "is NOT set back: it was changed or deleted after the time in the first line".to_owned(),
                ),
                step => step,
            };
            report.has_written |= matches!(step, Step::Write(_));
            report.unrestored += u64::from(matches!(step, Step::Leave(_) | Step::NeedsMerge));
            let outcome = match step {
                Step::Nothing => continue,
                Step::Exists => "exists already".to_owned(),
                Step::Leave(text) => text,
                Step::NeedsMerge => {
                    report.needs_merge = true;
                    "lacks some of its old terms (--merge adds them)".to_owned()
                }
                Step::Write(done) if rules.is_dry => format!("would be {done}"),
                Step::Write(done) => match writer.restore(definition, &found)? {
                    Ok(()) => format!("is {done}"),
                    Err(why) => report.fail(&why),
                },
                Step::Fail(why) => report.fail(&why),
            };
            say(&match definition.content {
                DefinitionContent::Alias(_) => {
                    format!("The alias {} {outcome}.\n", quote_truncated(&name.name, usize::MAX))
                }
                _ => format!("The {name} {outcome}.\n"),
            });
        }
        Ok(report)
    }
}

impl DefinitionReport {
    fn fail(&mut self, why: &str) -> String {
        self.has_failure = true;
        format!("FAILED: {why}")
    }
}

/// What an undo does about one definition.
enum Step {
    Nothing,
    /// It says that the definition is as it was.
    Exists,
    /// It leaves the definition unrestored, and prints this text after the name.
    Leave(String),
    NeedsMerge,
    /// It restores the definition, which this participle describes.
    Write(&'static str),
    Fail(String),
}

fn choose_step(definition: &Definition, interest: Interest, found: &DefinitionState, rules: &UndoOptions) -> Step {
    let (name, is_named) = (name_of(definition), interest == Interest::Named);
    let sets_back = is_named && (rules.overwrites || name.kind == DefinitionKind::Setting);
    match found {
        DefinitionState::Missing if interest == Interest::Reported => {
            Step::Leave(format!("is missing too. It comes back with {}", name.flag()))
        }
        _ if interest == Interest::Reported => Step::Nothing,
        DefinitionState::Missing => Step::Write("created again"),
        // The rights that an undo of keys needs do not include FUNCTION.
        DefinitionState::Denied(why) if !is_named && name.kind == DefinitionKind::Library => {
            Step::Leave(format!("is NOT checked: {why}"))
        }
        DefinitionState::Denied(why) => Step::Fail(why.clone()),
        // The fields of an index are not compared, and cannot be removed in another way.
        DefinitionState::Same if sets_back && matches!(definition.content, DefinitionContent::Index(_)) => {
            Step::Write("dropped and created again")
        }
        DefinitionState::Same if is_named => Step::Exists,
        DefinitionState::Same => Step::Nothing,
        DefinitionState::Incomplete if is_named || rules.merges.is_some() => Step::Write("given its old terms"),
        DefinitionState::Incomplete => Step::NeedsMerge,
        DefinitionState::Differs if sets_back => Step::Write("set back"),
        DefinitionState::Differs => {
            Step::Leave(format!("is NOT set back: it has changed ({} --overwrite sets it back)", name.flag()))
        }
    }
}
