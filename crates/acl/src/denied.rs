//! [`Denied`]: what a request lacks the right for.

use bytes::Bytes;
use dstore_resp::{CommandSpec, Reply};

/// How the error begins for a command that the caller of a script may not run.
pub const SCRIPT_REFUSAL: &str = "ERR ACL failure in script: ";

/// The part of a request that is not allowed. A later variant, and a later position, means that more of the request was allowed: of several
/// selectors, the answer of the one that came furthest is reported, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The database whose number is at this position among the arguments. At 0: a database that the request does not name.
    Database(usize),
    /// The command itself.
    Command,
    /// The key at this position among the arguments.
    Key(usize),
    /// The channel at this position.
    Channel(usize),
}

impl Denied {
    /// The error reply for the client.
    pub fn reply(self, user: &[u8], spec: &CommandSpec) -> Reply {
        match self {
            Denied::Database(_) => Reply::error("NOPERM No permissions to access database"),
            Denied::Command => Reply::Error([&b"NOPERM "[..], &self.sentence(user, spec, &[])].concat().into()),
            Denied::Key(_) | Denied::Channel(_) => {
                Reply::error(format!("NOPERM No permissions to access a {}", self.reason()))
            }
        }
    }

    /// Why a command in a transaction is refused by EXEC, although it was queued.
    pub fn reply_in_exec(self) -> Reply {
        let why = match self {
            Denied::Database(_) => "no permission",
            Denied::Command => "no permission to execute the command or subcommand",
            Denied::Key(_) => "no permission to touch the specified keys",
            Denied::Channel(_) => "no permission to access one of the channels used as arguments",
        };
        Reply::error(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer \
             allowed for the following reason: {why}"
        ))
    }

    /// The error for a command within a script. Unlike Redis's it names the key, which the client's node needs for ACL LOG.
    pub fn reply_in_script(self, spec: &CommandSpec, args: &[Bytes]) -> Reply {
        let why = match self {
            Denied::Database(at) => {
                let before: &[u8] = if at == 0 { b" with '" } else { b" '" };
                [b"No permissions to access database", before, &self.object(spec, args), b"'"].concat()
            }
            _ => [&b"This user"[..], &self.lack(spec, args)].concat(),
        };
        Reply::Error([SCRIPT_REFUSAL.as_bytes(), &why].concat().into())
    }

    /// The sentence of ACL DRYRUN.
    pub fn sentence(self, user: &[u8], spec: &CommandSpec, args: &[Bytes]) -> Bytes {
        match self {
            Denied::Database(at) => {
                [b"User ", user, b" has no permissions to access database ", &args[at]].concat().into()
            }
            _ => [b"User ", user, &self.lack(spec, args)].concat().into(),
        }
    }

    fn lack(self, spec: &CommandSpec, args: &[Bytes]) -> Vec<u8> {
        let verb: &[u8] = if self == Denied::Command { b"run" } else { b"access" };
        [b" has no permissions to ", verb, b" the '", &self.object(spec, args), b"' ", self.reason().as_bytes()]
            .concat()
    }

    /// The field `reason` of ACL LOG.
    pub fn reason(self) -> &'static str {
        match self {
            Denied::Database(_) => "database",
            Denied::Command => "command",
            Denied::Key(_) => "key",
            Denied::Channel(_) => "channel",
        }
    }

    /// The field `object` of ACL LOG.
    pub fn object(self, spec: &CommandSpec, args: &[Bytes]) -> Bytes {
        match self {
            Denied::Command | Denied::Database(0) => Bytes::from_static(spec.full_name.as_bytes()),
            Denied::Database(at) | Denied::Key(at) | Denied::Channel(at) => args[at].clone(),
        }
    }
}
