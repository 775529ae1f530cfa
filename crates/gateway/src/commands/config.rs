//! CONFIG. Some settings can be changed at runtime; they apply to this node until it restarts. Shared settings
//! apply to the whole cluster permanently: a range stores them. So does `requirepass`, the password of the user
//! `default`. All other settings are fixed at the node's start; setting one to its current value is not an error.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply, glob_matches_nocase};
use dstore_wire::Command;

use crate::auth::{Auth, password_change};
use crate::env::Env;
use crate::output::Outbox;
use crate::reply::{OrError, SYNTAX, fail, one_line};
use crate::settings::Settings;

/// The error for an empty password: any client could otherwise open the node to everyone.
const NO_EMPTY_PASSWORD: &str =
    "an empty password would let everybody in; if that is what you want, say ACL SETUSER default nopass";
const ALONE: &str = "it cannot be set together with other settings of the whole cluster";
const NOT_IN_BLOCK: &str = "it holds for the whole cluster, and cannot be set inside a transaction";

fn failed(name: &str, why: &str) -> Reply {
    Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

/// The error of CONFIG REWRITE.
pub(crate) const NO_FILE: &str = "ERR The server is running without a config file of its own: what CONFIG SET changes \
    holds until the node is started again; change the file or the flags it is started with";

/// CONFIG GET pattern [pattern ...]
pub(crate) fn get(env: Env<'_>, settings: &Settings, auth: &Auth, patterns: &[Bytes]) -> Reply {
    let asked = |name: &str| patterns.iter().any(|pattern| glob_matches_nocase(pattern, name.as_bytes()));
    let has_password = !auth.default_user().takes_any_password();
    let found = settings.list(&env.node.shared(), has_password).into_iter().filter(|(name, _)| asked(name));
    Reply::Map(found.map(|(name, value)| (Reply::bulk_static(name), Reply::Bulk(Bytes::from(value)))).collect())
}

/// CONFIG SET name value [name value ...]: refuses all if one is invalid. Returns the command that stores the shared settings in
/// the range, or the password. If that fails, the settings of this node stay changed.
pub(crate) fn set(
    env: Env<'_>,
    settings: &mut Settings,
    auth: &Auth,
    pairs: &[Bytes],
    in_block: bool,
    out: &mut Outbox,
) -> OrError<Option<Command>> {
    if pairs.len() % 2 == 1 {
        return fail(SYNTAX);
    }
    let mut shared = env.node.shared();
    let has_password = !auth.default_user().takes_any_password();
    let known = settings.list(&shared, has_password);
    let mut args = vec![Bytes::from_static(CommandSpec::of(CommandId::KvSetting).full_name.as_bytes())];
    let (mut config, mut password) = (settings.config().clone(), None);
    let mut named: Vec<(String, &str)> = Vec::new();
    for pair in pairs.chunks_exact(2) {
        let name = one_line(&pair[0]).to_ascii_lowercase();
        let Some((_, current)) = known.iter().find(|(known, _)| *known == name) else {
            let text = format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'");
            return fail(text);
        };
        if named.iter().any(|(before, _)| *before == name) {
            return Err(failed(&name, "duplicate parameter"));
        }
        named.push((name, current));
    }
    for (pair, (name, current)) in pairs.chunks_exact(2).zip(named) {
        match shared.set(&name, &pair[1]) {
            Some(Ok(())) if in_block => return Err(failed(&name, NOT_IN_BLOCK)),
            Some(Ok(())) => {
                args.extend([Bytes::from(name), pair[1].clone()]);
                continue;
            }
            Some(Err(why)) => return Err(failed(&name, why)),
            None => {}
        }
        match config.set(&name, &pair[1]) {
            Some(Ok(())) => {}
            Some(Err(why)) => return Err(failed(&name, &why)),
            None if name == "requirepass" && !pair[1].is_empty() => {
                if in_block {
                    return Err(failed(&name, NOT_IN_BLOCK));
                }
                password = Some(&pair[1]);
            }
            None if name == "requirepass" && has_password => return Err(failed(&name, NO_EMPTY_PASSWORD)),
            None if current.as_bytes().eq_ignore_ascii_case(&pair[1]) => {}
            None => return Err(failed(&name, &why_fixed(&name))),
        }
    }
    if password.is_some() && args.len() > 1 {
        return Err(failed("requirepass", ALONE));
    }
    settings.set_config(config, out);
    if let Some(password) = password {
        return Ok(Some(password_change(auth.initial_password(), password)));
    }
    let is_shared = args.len() > 1;
    let command = Command { spec: CommandSpec::of(CommandId::KvSetting), args, db: 0, user: None, caller: None };
    Ok(is_shared.then_some(command))
}

/// Whether this node has the values that these arguments of KV.SETTING store.
pub(crate) fn is_in_force(env: Env<'_>, args: &[Bytes]) -> bool {
    let known = env.node.shared();
    let mut wanted = known.clone();
    args[1..].chunks_exact(2).for_each(|pair| _ = wanted.set(&String::from_utf8_lossy(&pair[0]), &pair[1]));
    wanted.list() == known.list()
}

/// Why a setting cannot be changed.
fn why_fixed(name: &str) -> String {
    let why = match name {
        "appendfsync" | "appendonly" => "an answered write is on the disks of a majority, always",
        "maxmemory-clients" => "what clients take is bounded by the node's own settings",
        "cluster-enabled" | "replicaof" | "slaveof" => "the cluster is the node's own",
        _ => "it is given at the node's start",
    };
    format!("can't set immutable config: {why}")
}
