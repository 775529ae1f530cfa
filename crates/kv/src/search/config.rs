//! FT.CONFIG, and the effect of the cluster's settings on queries.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion, Reply};
use dstore_storage::layout::library::{Table, key};

use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::settings::search::{
    CONFIGURED_MARKER, DEFAULT_DIALECT, DEFAULT_SCORER, MAX_AGGREGATE_RESULTS, MAX_SEARCH_RESULTS, MIN_PREFIX,
    SEARCH_SETTINGS, SearchSetting, TANH_FACTOR, UNLIMITED,
};
use crate::eval::settings::shared::Shared;
use crate::eval::stop::Stop;
use crate::keyspace::administer::put_setting;

fn stored_value(evaluation: &Evaluation<'_>, record: &str) -> Result<Option<Bytes>, Stop> {
    Ok(evaluation.view.get(&key(Table::Settings, record.as_bytes()))?)
}

fn current_value(evaluation: &Evaluation<'_>, setting: &SearchSetting) -> Result<Bytes, Stop> {
    Ok(stored_value(evaluation, setting.record)?.unwrap_or(setting.default.into()))
}

/// Returns a command's arguments, with the changed settings inserted as options behind its query. Shard requests carry these arguments,
/// so all ranges use the same settings. The client's own options come later, and win.
pub(super) fn with_default_options(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<Vec<Bytes>, Stop> {
    let mut args = command.args.to_vec();
    let Some((id, query_at)) = locate_query(command).filter(|(_, at)| *at < args.len()) else { return Ok(args) };
    let mut insert = |option: &'static str, record| -> Result<(), Stop> {
        if let Some(value) = stored_value(evaluation, record)?
            && SearchSetting::named(record).is_some_and(|setting| value != setting.default)
        {
            let value = if value == UNLIMITED { i64::MAX.to_string().into() } else { value };
            args.splice(query_at + 1..query_at + 1, [option.into(), value]);
        }
        Ok(())
    };
    // FT.HYBRID has its own default dialect.
    if id != CommandId::FtHybrid {
        insert("DIALECT", DEFAULT_DIALECT)?;
    }
    if stored_value(evaluation, CONFIGURED_MARKER)?.is_some() {
        insert("SCORER", DEFAULT_SCORER)?;
        insert("BM25STD_TANH_FACTOR", TANH_FACTOR)?;
        insert("_MINPREFIX", MIN_PREFIX)?;
        if id != CommandId::FtHybrid {
            insert(
                "_MAXRESULTS",
                if id == CommandId::FtAggregate { MAX_AGGREGATE_RESULTS } else { MAX_SEARCH_RESULTS },
            )?;
        }
    }
    Ok(args)
}

/// Returns the command that runs the query, which for FT.PROFILE is the profiled one, and the query's position in the arguments.
fn locate_query(Command { spec, args }: Command<'_>) -> Option<(CommandId, usize)> {
    use CommandId::*;
    let behind = |word: &[u8]| Some(3 + args[2..].iter().position(|arg| arg.eq_ignore_ascii_case(word))?);
    let profiles = |word: &[u8]| args[2].eq_ignore_ascii_case(word);
    match spec.id {
        FtSearch | FtAggregate | FtExplain | FtExplainCli | FtSpellCheck => Some((spec.id, 2)),
        FtHybrid => Some((FtHybrid, behind(b"SEARCH")?)),
        FtProfile if profiles(b"HYBRID") => Some((FtHybrid, behind(b"SEARCH")?)),
        FtProfile => Some((if profiles(b"AGGREGATE") { FtAggregate } else { FtSearch }, behind(b"QUERY")?)),
        _ => None,
    }
}

/// `FT.CONFIG GET option`, `FT.CONFIG HELP option` and `FT.CONFIG SET option value`
pub(super) fn config(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let is_named = |name: &str| command.args[2].eq_ignore_ascii_case(name.as_bytes());
    let selected = SEARCH_SETTINGS.iter().filter(|setting| is_named(setting.option) || is_named("*"));
    match (command.args[1].to_ascii_uppercase().as_slice(), &command.args[3..]) {
        (b"GET", []) => {
            let mut entries = Vec::new();
            for setting in selected {
                entries.push((Reply::Simple(setting.option), shown_value(evaluation, setting)?));
            }
            Ok(Reply::Named(entries))
        }
        (b"HELP", []) => help(evaluation, selected),
        (b"SET", [value]) => match SEARCH_SETTINGS.iter().find(|setting| is_named(setting.option)) {
            Some(setting) => set(evaluation, setting, value).map(|()| Reply::OK),
            None => Err(Stop::error("Invalid option")),
        },
        (b"GET" | b"HELP" | b"SET", _) => Err(Stop::Reply(command.spec.arity_error())),
        _ => Err(Stop::error("No such configuration action")),
    }
}

/// A setting's value, as FT.CONFIG spells it.
fn shown_value(evaluation: &Evaluation<'_>, setting: &SearchSetting) -> Result<Reply, Stop> {
    let value = current_value(evaluation, setting)?;
    Ok(match &value[..] {
        b"" => Reply::Null,
        b"yes" => Reply::Bulk("true".into()),
        b"no" => Reply::Bulk("false".into()),
        _ if value == UNLIMITED => Reply::Bulk("unlimited".into()),
        _ => Reply::Bulk(value),
    })
}

fn help<'s>(evaluation: &Evaluation<'_>, settings: impl Iterator<Item = &'s SearchSetting>) -> Result<Reply, Stop> {
    let mut entries = Vec::new();
    for setting in settings {
        let details = vec![
            (Reply::Simple("Description"), Reply::Simple(setting.description)),
            (Reply::Simple("Value"), shown_value(evaluation, setting)?),
        ];
        entries.push((Reply::Simple(setting.option), details));
    }
    let entries = entries.into_iter();
    let flattened = |(name, details): (Reply, Vec<(Reply, Reply)>)| {
        Reply::Array([name].into_iter().chain(details.into_iter().flat_map(<[Reply; 2]>::from)).collect())
    };
    Ok(match evaluation.context.meter.protocol() {
        ProtocolVersion::Resp2 => Reply::Array(entries.map(flattened).collect()),
        ProtocolVersion::Resp3 => Reply::Map(entries.map(|(name, details)| (name, Reply::Map(details))).collect()),
    })
}

/// Stores a setting. A change affects everybody's queries, so it needs the right to run CONFIG SET.
fn set(evaluation: &mut Evaluation<'_>, setting: &SearchSetting, value: &Bytes) -> Result<(), Stop> {
    let current = current_value(evaluation, setting)?;
    if setting.parse(value).is_ok_and(|parsed| current == parsed) {
        return Ok(());
    }
    let (spec, args) = (CommandSpec::of(CommandId::ConfigSet), ["config", "set"].map(Bytes::from));
    if let Some(user) = evaluation.context.restricted_user() {
        user.check(spec, &args, evaluation.context.db)
            .map_err(|denied| Stop::Reply(denied.reply(user.name(), spec)))?;
    }
    put_setting(evaluation, &mut Shared::default(), &[setting.name.into(), value.clone()])
}
