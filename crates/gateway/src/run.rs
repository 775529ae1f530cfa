//! [`PlainCommand`] and [`ReplyRun`]: how the commands of a pipeline and their replies pass the loop together.
//!
//! A *run* is consecutive plain commands of one client, or their replies. The gateway examines the session once for a whole run. With I/O
//! threads, the client's thread looks the commands up, and frees them after their replies.

use std::sync::Arc;

use bytes::Bytes;
use dstore_dispatch::FORWARDED_ARGUMENTS_MAX;
use dstore_resp::{CommandFlags, CommandSpec, Group, ProtocolVersion, Reply, Traits, resolve};
use dstore_wire::{Batch, bytes_of};

/// A request that the gateway only passes to a range. It does not block, changes nothing in its session, and is no script or search.
#[derive(Debug)]
pub struct PlainCommand {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) args: Vec<Bytes>,
    /// The total size of `args`.
    pub(crate) bytes: usize,
}

impl PlainCommand {
    /// Looks up the command of a request. That needs no state, so any thread may do it.
    ///
    /// # Errors
    ///
    /// Returns the request if it is not a plain command.
    #[inline]
    pub fn resolve(args: Vec<Bytes>) -> Result<PlainCommand, Vec<Bytes>> {
        match resolve(&args) {
            Ok(spec) if is_plain(spec) && args.len() <= FORWARDED_ARGUMENTS_MAX => {
                Ok(PlainCommand { spec, bytes: bytes_of(&args), args })
            }
            _ => Err(args),
        }
    }
}

/// Whether a command may be a [`PlainCommand`].
#[inline]
pub(crate) fn is_plain(spec: &CommandSpec) -> bool {
    spec.is_evaluated()
        && spec.group != Group::Scripting
        && !spec.flags.has(CommandFlags::BLOCKING)
        && !spec.flags.has(CommandFlags::ADMIN)
        && !spec.traits.has(Traits::MATCHES)
        && !spec.finds_keys()
}

/// The replies to consecutive commands of one client.
#[derive(Debug)]
pub struct ReplyRun {
    /// The replies, in order.
    pub replies: Vec<Reply>,
    /// The protocol version to encode them in.
    pub version: ProtocolVersion,
    /// The sum of their [sizes](Reply::bytes_len).
    pub bytes: usize,
    /// Their commands. They travel along so that the thread that has allocated them frees them.
    pub(crate) _commands: Arc<Batch>,
}

#[cfg(test)]
mod tests {
    use dstore_resp::CommandId;

    use super::*;

    #[test]
    fn a_command_that_needs_more_of_the_gateway_is_not_plain() {
        let is_plain_line =
            |line: &'static str| PlainCommand::resolve(line.split(' ').map(Bytes::from).collect()).is_ok();
        assert!(
            ["SET a 1 EX 5", "mget a b", "DEL a", "JSON.GET a", "OBJECT ENCODING a"].into_iter().all(is_plain_line)
        );
        for line in ["SET a", "NOSUCH", "PING", "MULTI", "WATCH a", "BLPOP a 0", "EVAL return 0", "FT.SEARCH i *"] {
            assert!(!is_plain_line(line), "{line}");
        }
        for spec in CommandSpec::all().iter().filter(|spec| is_plain(spec)) {
            let concerns_session = spec.flags.has(CommandFlags::PUBSUB) || spec.traits.has(Traits::CONTROLS);
            let may_wait_here = matches!(spec.parent.unwrap_or(spec.id), CommandId::Info | CommandId::Sentinel);
            assert!(!concerns_session && !may_wait_here && !spec.full_name.starts_with("ft."), "{}", spec.full_name);
        }
    }
}
