//! Commands that change what the whole cluster shares: KV.SETTING and KV.USER, for CONFIG SET, ACL SETUSER and related commands.

use bytes::Bytes;
use dstore_acl::{USERS_MAX, User, Users, is_name, objection_to_loading};
use dstore_resp::Reply;
use dstore_storage::layout::library::{Table, key};

use crate::eval::change::Change;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::own_error::OwnError;
use crate::eval::settings::replaced_passwords::ReplacedPasswords;
use crate::eval::settings::search::{CONFIGURED_MARKER, DEFAULT_DIALECT, SearchSetting};
use crate::eval::settings::shared::Shared;
use crate::eval::settings::tuning::Tuning;
use crate::eval::settings::users::{changes, database_count, read};
use crate::eval::stop::Stop;

/// The longest record of a user.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// `KV.SETTING name value [name value ...]`: stores cluster-wide settings. CONFIG SET uses KV.USER CONFIG, which all nodes confirm.
pub(crate) fn setting(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if command.args[1..].iter().step_by(2).any(|name| name.eq_ignore_ascii_case(Shared::DATABASES.as_bytes())) {
        // Gateways take the number of databases with the users, whose count of changes only KV.USER raises.
        return Err(Stop::error("ERR only CONFIG SET changes the number of databases"));
    }
    let mut shared = settings_to_check(evaluation)?;
    command.args[1..].chunks(2).try_for_each(|pair| put_setting(evaluation, &mut shared, pair))?;
    Ok(Reply::OK)
}

/// The settings on which the validity of others depends, as of this place in the log.
fn settings_to_check(evaluation: &Evaluation<'_>) -> Result<Shared, Stop> {
    Ok(Shared { databases: database_count(evaluation.view)?, ..Shared::default() })
}

/// Stores a setting of the cluster, given as its name and its value, if `shared` takes it.
pub(crate) fn put_setting(evaluation: &mut Evaluation<'_>, shared: &mut Shared, pair: &[Bytes]) -> Result<(), Stop> {
    let [name, value] = pair else { return Err(Stop::error(errors::SYNTAX)) };
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    let checked = shared.set(&name, value);
    checked.ok_or_else(|| Stop::error("ERR this is no setting of the whole cluster"))?.map_err(refuse)?;
    if let Some(setting) = SearchSetting::named(&name) {
        let marker = (name != DEFAULT_DIALECT).then(|| (CONFIGURED_MARKER, "yes".to_owned()));
        for (name, value) in [(setting.record, setting.parse(value).map_err(refuse)?)].into_iter().chain(marker) {
            let key = key(Table::Settings, name.as_bytes());
            evaluation.changes.push(Change::Sub { key, record: Some(value.into()) });
        }
        return Ok(());
    }
    let key = key(Table::Settings, Tuning::name_of(&name).unwrap_or(&name).as_bytes());
    evaluation.changes.push(Change::Sub { key, record: Some(Bytes::copy_from_slice(value)) });
    Ok(())
}

/// Stores settings. The value of `requirepass` is a rule for the user `default`: a hash, or `nopass`.
fn configure(evaluation: &mut Evaluation<'_>, password: &Bytes, pairs: &[Bytes]) -> Result<Reply, Stop> {
    let mut shared = settings_to_check(evaluation)?;
    for pair in pairs.chunks(2) {
        match pair {
            [name, rule] if name == "requirepass" => {
                set(evaluation, password, &"default".into(), &["resetpass".into(), rule.clone()])?;
                if rule == "nopass" {
                    let key = key(Table::Settings, Shared::REMOVED_PASSWORD.as_bytes());
                    evaluation.changes.push(Change::Sub { key, record: Some("yes".into()) });
                }
            }
            _ => put_setting(evaluation, &mut shared, pair)?,
        }
    }
    Ok(Reply::OK)
}

/// `KV.USER SET password-hash name [rule ...]`, `KV.USER DEL name ...`, `KV.USER LOAD text`, `KV.USER CONFIG password-hash name value ...`:
/// returns the reply for the client, and how often users were changed. By that count a gateway learns when all nodes have the change.
pub(crate) fn user(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let rest = &command.args[2..];
    let reply = match command.args[1].to_ascii_lowercase().as_slice() {
        b"set" if rest.len() >= 2 => set(evaluation, &rest[0], &rest[1], &rest[2..])?,
        b"config" => configure(evaluation, &rest[0], &rest[1..])?,
        b"del" => delete(evaluation, rest)?,
        b"load" if rest.len() == 1 => load(evaluation, &rest[0])?,
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let count = changes(evaluation.view)? + 1;
    let record = Some(Bytes::copy_from_slice(&count.to_be_bytes()));
    evaluation.changes.push(Change::Sub { key: key(Table::UserChanges, b""), record });
    Ok(Reply::Array(vec![reply, Reply::Integer(count.cast_signed())]))
}

fn refuse(why: String) -> Stop {
    Stop::Reply(Reply::error(format!("ERR {why}")))
}

fn put(evaluation: &mut Evaluation<'_>, user: &User) -> Result<(), Stop> {
    let record = user.record();
    if record.len() > RECORD_BYTES_MAX {
        return Err(Stop::own(
            OwnError::UsersSize,
            format!("ERR the rules of a user may have {RECORD_BYTES_MAX} bytes"),
        ));
    }
    if user.name() == "default"
        && let Some(old) = evaluation.view.get(&key(Table::Users, user.name()))?
        && let Some(change) =
            ReplacedPasswords::note(evaluation.view, &User::from_record(user.name().clone(), &old), user)?
    {
        evaluation.changes.push(change);
    }
    evaluation.changes.push(Change::Sub { key: key(Table::Users, user.name()), record: Some(record) });
    Ok(())
}

fn set(evaluation: &mut Evaluation<'_>, password: &Bytes, name: &Bytes, rules: &[Bytes]) -> Result<Reply, Stop> {
    if !is_name(name) {
        return Err(Stop::error("ERR Usernames can't contain spaces or null characters"));
    }
    let all_channels = evaluation.context.state.shared.all_channels;
    let mut user = match evaluation.view.get(&key(Table::Users, name))? {
        Some(record) => User::from_record(name.clone(), &record),
        None if name == "default" => {
            let mut user = User::default_user(None);
            if !password.is_empty() {
                user.apply(&[b"#", &password[..]].concat()).map_err(|error| refuse(error.to_string()))?;
            }
            user
        }
        None if read(&Users::default(), evaluation.context.state.shared.databases, evaluation.view)?.iter().count()
            >= USERS_MAX =>
        {
            return Err(Stop::own(OwnError::UsersSize, format!("ERR there may be {USERS_MAX} users")));
        }
        None => {
            let mut user = User::new(name.clone());
            if all_channels {
                user.apply(b"allchannels").map_err(|error| refuse(error.to_string()))?;
            }
            user
        }
    };
    user.apply_all(rules, all_channels).map_err(refuse)?;
    put(evaluation, &user)?;
    Ok(Reply::OK)
}

fn delete(evaluation: &mut Evaluation<'_>, names: &[Bytes]) -> Result<Reply, Stop> {
    if names.iter().any(|name| name == "default") {
        return Err(Stop::error("ERR The 'default' user cannot be removed"));
    }
    let mut deleted = Vec::new();
    for name in names {
        let key = key(Table::Users, name);
        if !deleted.contains(&key) && evaluation.view.get(&key)?.is_some() {
            evaluation.changes.push(Change::Sub { key: key.clone(), record: None });
            deleted.push(key);
        }
    }
    Ok(Reply::Integer(deleted.len() as i64))
}

/// Replaces all users. If the text has no `default`, that user stays as it is: nobody is let in, or locked out, by a line that is missing.
fn load(evaluation: &mut Evaluation<'_>, text: &Bytes) -> Result<Reply, Stop> {
    let new = Users::parse(text).map_err(refuse)?;
    let stored = read(&Users::default(), evaluation.context.state.shared.databases, evaluation.view)?;
    if let Some(why) = objection_to_loading(text, &stored, &new) {
        return Err(refuse(why));
    }
    for old in stored.iter() {
        if new.get(old.name()).is_none() && old.name() != "default" {
            evaluation.changes.push(Change::Sub { key: key(Table::Users, old.name()), record: None });
        }
    }
    new.iter().try_for_each(|user| put(evaluation, user))?;
    Ok(Reply::OK)
}
