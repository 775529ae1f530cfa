//! FT.CONFIG. Only the default dialect can be changed; it is the cluster's setting `search-default-dialect`.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::layout::library::{Table, key};

use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::settings::shared::Shared;
use crate::eval::stop::Stop;
use crate::keyspace::administer::put_setting;

const DEFAULT_DIALECT: &str = "DEFAULT_DIALECT";

/// The options of Redis that have a fixed value here.
const FIXED: [(&str, &str); 4] = [("MINPREFIX", "2"), ("MINSTEMLEN", "4"), ("ON_TIMEOUT", "fail"), ("TIMEOUT", "0")];

/// The default dialect, if one was set.
pub(super) fn default_dialect(evaluation: &Evaluation<'_>) -> Result<Option<Bytes>, Stop> {
    Ok(evaluation.view.get(&key(Table::Settings, Shared::SEARCH_DIALECT.as_bytes()))?)
}

/// `FT.CONFIG GET option` and `FT.CONFIG SET option value`
pub(super) fn config(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let is_named = |name: &str| command.args[2].eq_ignore_ascii_case(name.as_bytes());
    match (command.args[1].to_ascii_uppercase().as_slice(), &command.args[3..]) {
        (b"GET", []) => {
            let dialect = (DEFAULT_DIALECT, default_dialect(evaluation)?.unwrap_or("1".into()));
            let all = [dialect].into_iter().chain(FIXED.map(|(name, value)| (name, value.into())));
            let asked = all.filter(|(name, _)| is_named(name) || is_named("*"));
            Ok(Reply::Named(asked.map(|(name, value)| (Reply::Simple(name), Reply::Bulk(value))).collect()))
        }
        (b"SET", [value]) if is_named(DEFAULT_DIALECT) => {
            // It changes the meaning of everybody's queries.
            let (spec, args) = (CommandSpec::of(CommandId::ConfigSet), ["config", "set"].map(Bytes::from));
            if let Some(user) = evaluation.context.restricted_user() {
                user.check(spec, &args, evaluation.context.db)
                    .map_err(|denied| Stop::Reply(denied.reply(user.name(), spec)))?;
            }
            put_setting(evaluation, &[Shared::SEARCH_DIALECT.into(), value.clone()]).map(|()| Reply::OK)
        }
        (b"SET", [value]) => match FIXED.iter().find(|(name, _)| is_named(name)) {
            Some((_, fixed)) if value.eq_ignore_ascii_case(fixed.as_bytes()) => Ok(Reply::OK),
            Some(_) => Err(Stop::error("Not modifiable at runtime")),
            None => Err(Stop::error("Invalid option")),
        },
        (b"GET" | b"SET", _) => Err(Stop::Reply(command.spec.arity_error())),
        _ => Err(Stop::error("No such configuration action")),
    }
}
