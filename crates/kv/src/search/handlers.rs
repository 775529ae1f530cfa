//! The implementation of each command of search.

use dstore_resp::CommandId;

use super::{config, definitions, dictionaries, legacy, queries};
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::FtAdd => legacy::add,
        CommandId::FtAggregate => queries::aggregate,
        CommandId::FtAliasAdd | CommandId::FtAliasUpdate => definitions::set_alias,
        CommandId::FtAliasDel => definitions::delete_alias,
        CommandId::FtAlter => definitions::alter,
        CommandId::FtConfig => config::config,
        CommandId::FtCreate => definitions::create,
        CommandId::FtDel => legacy::delete,
        CommandId::FtDictAdd | CommandId::FtDictDel => dictionaries::change,
        CommandId::FtDictDump => dictionaries::dump,
        CommandId::FtDrop | CommandId::FtDropIndex => definitions::drop_index,
        CommandId::FtExplain => queries::explain,
        CommandId::FtExplainCli => queries::explain_cli,
        CommandId::FtGet | CommandId::FtMGet => legacy::get,
        CommandId::FtHybrid => queries::hybrid,
        CommandId::FtInfo => queries::info,
        CommandId::FtList => definitions::list,
        CommandId::FtProfile => queries::profile,
        CommandId::FtSearch => queries::search,
        CommandId::FtSpellCheck => queries::spell_check,
        CommandId::FtSynDump => definitions::dump_synonyms,
        CommandId::FtSynUpdate => definitions::update_synonyms,
        CommandId::FtTagVals => queries::tag_values,
        _ => return None,
    })
}
