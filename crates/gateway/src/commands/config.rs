//! CONFIG. Some settings can be changed at runtime; they apply to this node until it restarts with those of its `config_set`. Shared settings
//! apply to the whole cluster permanently: a range stores them. So does `requirepass`, the password of the user
//! `default`. All other settings are fixed at the node's start; setting one to its current value is not an error.

use bytes::Bytes;
use dstore_kv::Shared;
use dstore_resp::{Reply, glob_matches_nocase};
use dstore_wire::Command;

use crate::auth::{Auth, settings_change};
use crate::env::Env;
use crate::reply::{OrError, SYNTAX, fail, one_line};
use crate::settings::{Config, Settings};

/// The first feature level at which every node follows `cluster-commands`.
const CLUSTER_COMMANDS_LEVEL: u32 = 21;

const IMMUTABLE: &str = "can't set immutable config";
const HAS_PASSWORD: &str = "a node's settings have a password; remove it from the settings of all nodes first";

fn failed(name: &str, why: &str) -> Reply {
    Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

/// Whether an error of [`set`] refuses a change that Redis may make.
pub(crate) fn is_unsupported(error: &Reply) -> bool {
    let text = String::from_utf8_lossy(crate::reply::error_text(error).unwrap_or_default());
    text.contains(IMMUTABLE)
}

/// The error of CONFIG REWRITE.
pub(crate) const NO_FILE: &str = "ERR The server is running without a config file of its own: what CONFIG SET changes \
    holds until the node is started again; change the file or the flags it is started with (the setting config_set)";

/// CONFIG GET pattern [pattern ...]
pub(crate) fn get(env: Env<'_>, settings: &Settings, auth: &Auth, patterns: &[Bytes]) -> Reply {
    let asked = |name: &str| patterns.iter().any(|pattern| glob_matches_nocase(pattern, name.as_bytes()));
    let has_password = !auth.default_user().takes_any_password();
    let found = settings.list(&env.node.shared(), has_password).into_iter().filter(|(name, _)| asked(name));
    Reply::Map(found.map(|(name, value)| (Reply::bulk_static(name), Reply::Bulk(Bytes::from(value)))).collect())
}

/// CONFIG SET name value [name value ...]: refuses all if one is invalid. Returns this node's new settings, and the command that stores
/// those of the cluster.
pub(crate) fn set(
    env: Env<'_>,
    settings: &Settings,
    auth: &Auth,
    pairs: &[Bytes],
) -> OrError<(Config, Option<Command>)> {
    if pairs.len() % 2 == 1 {
        return fail(SYNTAX);
    }
    let mut shared = env.node.shared();
    let has_password = !auth.default_user().takes_any_password();
    let known = settings.list(&shared, has_password);
    let (mut config, mut stored) = (settings.config().clone(), Vec::new());
    let mut named: Vec<(String, &str)> = Vec::new();
    for pair in pairs.as_chunks::<2>().0 {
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
    for (pair, (name, current)) in pairs.as_chunks::<2>().0.iter().zip(named) {
        if let Some(checked) = shared.set(&name, &pair[1]) {
            checked.map_err(|why| failed(&name, &why))?;
            if name == Shared::CLUSTER_COMMANDS
                && shared.refuses_cluster_commands
                && env.node.feature_level() < CLUSTER_COMMANDS_LEVEL
            {
                return Err(failed(
                    &name,
                    "it works once the upgrade is final: run `dstore cluster upgrade --finalize`",
                ));
            }
            stored.push((name, pair[1].clone()));
        } else if let Some(checked) = config.set(&name, &pair[1]) {
            checked.map_err(|why| failed(&name, &why))?;
        } else if name == "requirepass" && pair[1].is_empty() && auth.is_password_configured() {
            return Err(failed(&name, HAS_PASSWORD));
        } else if name == "requirepass" && (has_password || !pair[1].is_empty()) {
            stored.push((name, pair[1].clone()));
        } else if !current.as_bytes().eq_ignore_ascii_case(&pair[1]) {
            return Err(failed(&name, &why_fixed(&name)));
        }
    }
    let command = (!stored.is_empty()).then(|| settings_change(auth.initial_password(), stored));
    Ok((config, command))
}

/// Why a setting cannot be changed.
fn why_fixed(name: &str) -> String {
    let why = match name {
        "appendfsync" | "appendonly" => {
            "an answered write is on the disks of a majority of its range's replicas, always"
        }
        "maxmemory-clients" => "what clients take is bounded by the node's own settings",
        "cluster-enabled" | "replicaof" | "slaveof" => "the cluster is the node's own",
        _ => "it is given at the node's start",
    };
    format!("{IMMUTABLE}: {why}")
}
