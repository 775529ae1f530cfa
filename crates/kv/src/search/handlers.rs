//! The implementation of each command of search.

use dstore_resp::CommandId;

use super::{config, definitions, queries};
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::FtAggregate => queries::aggregate,
        CommandId::FtAliasAdd | CommandId::FtAliasUpdate => definitions::set_alias,
        CommandId::FtAliasDel => definitions::delete_alias,
        CommandId::FtAlter => definitions::alter,
        CommandId::FtConfig => config::config,
        CommandId::FtCreate => definitions::create,
        CommandId::FtDrop | CommandId::FtDropIndex => definitions::drop_index,
        CommandId::FtExplain => queries::explain,
        CommandId::FtExplainCli => queries::explain_cli,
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
