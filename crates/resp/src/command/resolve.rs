//! [`resolve`]: the command of a request, or Redis's own error if there is none.

use bytes::Bytes;

use super::table::{CommandId, CommandSpec};
use crate::reply::Reply;

impl CommandSpec {
    /// The error for a wrong number of arguments. For EXEC, it also says that the transaction was discarded.
    pub fn arity_error(&self) -> Reply {
        let code = match self.id {
            CommandId::Exec => "EXECABORT Transaction discarded because of:",
            _ => "ERR",
        };
        let name = if self.is_of_vector_sets() { &self.full_name.to_ascii_uppercase() } else { self.full_name };
        Reply::error(format!("{code} wrong number of arguments for '{name}' command"))
    }
}

/// Finds the row of a request and checks its number of arguments.
///
/// # Errors
/// Redis's error reply for an unknown command, an unknown subcommand, or a wrong number of arguments.
///
/// # Panics
/// If `args` is empty. A decoded request never is.
pub fn resolve(args: &[Bytes]) -> Result<&'static CommandSpec, Reply> {
    assert!(!args.is_empty(), "a request has at least its command's name");
    let Some(mut spec) = CommandSpec::lookup(&args[0]) else {
        return Err(unknown_command(args));
    };
    if spec.is_container() && args.len() > 1 {
        spec = spec.subcommand(&args[1]).ok_or_else(|| unknown_subcommand(&args[0], &args[1]))?;
    }
    if !spec.arity_allows(args.len()) {
        return Err(spec.arity_error());
    }
    Ok(spec)
}

/// Maximum bytes that an error quotes, of a name and of all arguments together.
const QUOTED_BYTES_MAX: usize = 128;

/// The error `unknown command 'foo', with args beginning with: 'a' 'b' `, cut where Redis cuts it.
fn unknown_command(args: &[Bytes]) -> Reply {
    let mut beginning = Vec::new();
    for arg in &args[1..] {
        if beginning.len() >= QUOTED_BYTES_MAX {
            break;
        }
        let room = QUOTED_BYTES_MAX - beginning.len();
        beginning.push(b'\'');
        beginning.extend_from_slice(quotable(arg, room));
        beginning.extend_from_slice(b"' ");
    }
    let name = quotable(&args[0], QUOTED_BYTES_MAX);
    let between: &[u8] = if args.len() > 1 { b"', with args beginning with: " } else { b"'" };
    one_line(&[b"ERR unknown command '", name, between, &beginning])
}

/// The error `unknown subcommand 'foo'. Try CLIENT HELP.`
fn unknown_subcommand(container: &[u8], name: &[u8]) -> Reply {
    let container = container.to_ascii_uppercase();
    one_line(&[b"ERR unknown subcommand '", quotable(name, QUOTED_BYTES_MAX), b"'. Try ", &container, b" HELP."])
}

/// The error for a request whose subcommand has a wrong number of arguments.
pub fn wrong_subcommand(args: &[Bytes]) -> Reply {
    let container = args[0].to_ascii_uppercase();
    let name = quotable(args.get(1).map_or(&[], |name| &name[..]), QUOTED_BYTES_MAX);
    let what = b"ERR unknown subcommand or wrong number of arguments for '";
    one_line(&[what, name, b"'. Try ", &container, b" HELP."])
}

/// The part of a client's bytes that Redis would print with `%.128s`: up to `max` bytes, up to the first NUL.
fn quotable(bytes: &[u8], max: usize) -> &[u8] {
    let bytes = &bytes[..bytes.len().min(max)];
    bytes.split(|byte| *byte == 0).next().unwrap_or(bytes)
}

/// An error reply made of these pieces. Each CR and LF becomes a space, because an error line cannot contain them.
fn one_line(pieces: &[&[u8]]) -> Reply {
    let mut text = pieces.concat();
    for byte in &mut text {
        if matches!(byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
    Reply::Error(Bytes::from(text))
}
