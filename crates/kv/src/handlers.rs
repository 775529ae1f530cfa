//! The implementation of each command, except those that run scripts. Each folder has a table of its own commands.

use dstore_resp::{COMMAND_COUNT, CommandId};

use crate::eval::evaluation::Handler;
use crate::types::{self, bits, geo, hyperloglog};
use crate::{keyspace, search};

/// The implementation of a command, if it can be evaluated.
pub(crate) fn handler(id: CommandId) -> Option<Handler> {
    HANDLERS[id as usize]
}

/// Indexed by command and filled at compile time, since every request reads it.
static HANDLERS: [Option<Handler>; COMMAND_COUNT] = {
    let mut handlers = [None; COMMAND_COUNT];
    let mut row = 0;
    while row < COMMAND_COUNT {
        let id = CommandId::ALL[row];
        let groups = [
            types::handler(id),
            bits::handlers::handler(id),
            geo::handlers::handler(id),
            hyperloglog::handlers::handler(id),
            keyspace::handlers::handler(id),
            search::handlers::handler(id),
        ];
        let mut at = 0;
        while at < groups.len() {
            if groups[at].is_some() {
                handlers[row] = groups[at];
            }
            at += 1;
        }
        row += 1;
    }
    handlers
};
