//! KV.USER: the command with which the range changes users.

use bytes::Bytes;
use dstore_acl::{PasswordHash, guarded};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_wire::Command;

use crate::reply::WRONG_OUTCOME;
use dstore_wire::array_of;

/// The command for a request that changes users. `initial` is the password that `default` has before its first change.
pub(crate) fn user_change(initial: Option<PasswordHash>, spec: &CommandSpec, args: &[Bytes]) -> Option<Command> {
    Some(match (spec.id, args) {
        (CommandId::AclSetUser, [_, _, name, rules @ ..]) => {
            // A password leaves this node only as its hash.
            let hashed = rules.iter().map(|rule| rule.strip_prefix(b">").map_or_else(|| rule.clone(), hash_rule));
            kv_user([Bytes::from("SET"), hash_text(initial), name.clone()].into_iter().chain(hashed))
        }
        (CommandId::AclDelUser, [_, _, names @ ..]) => {
            kv_user(std::iter::once(Bytes::from("DEL")).chain(names.iter().cloned()))
        }
        (CommandId::KvLoadUsers, [_, text]) => kv_user([Bytes::from("LOAD"), guarded(text, initial.is_some())]),
        (CommandId::KvLoadUsers, [_, force, text]) if force.eq_ignore_ascii_case(b"FORCE") => {
            kv_user([Bytes::from("LOAD"), text.clone()])
        }
        // The range answers these with a syntax error.
        (CommandId::KvLoadUsers, [_, rest @ ..]) => {
            kv_user(std::iter::once(Bytes::from("LOAD")).chain(rest.iter().cloned()))
        }
        _ => return None,
    })
}

/// The command that gives the user `default` this password alone.
pub(crate) fn password_change(new: PasswordHash) -> Command {
    kv_user(["SET".into(), Bytes::new(), "default".into(), "resetpass".into(), format!("#{}", new.text()).into()])
}

/// The command that stores settings of CONFIG SET, perhaps with `requirepass` among them.
pub(crate) fn settings_change(initial: Option<PasswordHash>, settings: Vec<(String, Bytes)>) -> Command {
    let pairs = settings.into_iter().flat_map(|(name, value)| {
        let value = match name.as_str() {
            "requirepass" if value.is_empty() => Bytes::from("nopass"),
            "requirepass" => hash_rule(&value),
            _ => value,
        };
        [name.into(), value]
    });
    kv_user([Bytes::from("CONFIG"), hash_text(initial)].into_iter().chain(pairs))
}

fn hash_text(hash: Option<PasswordHash>) -> Bytes {
    hash.map(PasswordHash::text).unwrap_or_default().into()
}

fn hash_rule(password: &[u8]) -> Bytes {
    format!("#{}", PasswordHash::of(password).text()).into()
}

fn kv_user(words: impl IntoIterator<Item = Bytes>) -> Command {
    let spec = CommandSpec::of(CommandId::KvUser);
    let name = Bytes::from_static(spec.full_name.as_bytes());
    Command::new(spec, std::iter::once(name).chain(words).collect(), 0)
}

/// The two parts of KV.USER's reply: what the client is told, and how often users were changed. An error has no second part.
pub(crate) fn unpack_change(reply: Reply) -> (Reply, Option<u64>) {
    match array_of(&reply).as_deref() {
        Some([.., told, Reply::Integer(version)]) => (told.clone(), Some(version.cast_unsigned())),
        Some(_) => (Reply::error(WRONG_OUTCOME), None),
        None => (reply, None),
    }
}
