//! SCRIPT KILL and FUNCTION KILL. Each node ends the long scripts that run on it; `client_query` asks them all.

use dstore_dispatch::Dispatcher;
use dstore_resp::CommandId;
use dstore_wire::channels::ClientsTold;

use crate::env::Env;

/// Whether it is one of the two commands.
pub(crate) fn is_kill(command: CommandId) -> bool {
    matches!(command, CommandId::ScriptKill | CommandId::FunctionKill)
}

/// Ends the scripts, or the functions, that run on this node, and counts them.
pub(crate) fn kill(env: Env<'_>, dispatcher: &Dispatcher, command: CommandId) -> ClientsTold {
    let mut told = ClientsTold::default();
    for running in env
        .node
        .long_work()
        .into_iter()
        .chain(dispatcher.background_batches())
        .flat_map(|batch| batch.items[0].work.commands())
    {
        let is_function = matches!(running.spec.id, CommandId::FCall | CommandId::FCallRo);
        if let Some(caller) = running.caller.as_ref().filter(|_| is_function == (command == CommandId::FunctionKill)) {
            caller.kill();
            told.count += 1;
        }
    }
    told
}
