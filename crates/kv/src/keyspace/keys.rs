//! Keys of any type: DEL, EXISTS, TYPE, the key count, and emptying databases.

use dstore_resp::Reply;

use crate::eval::catalog;
use crate::eval::change::Change;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::string::commands::distinct;

/// `DEL key ...` and `UNLINK key ...`. They are the same here, since removal is always cheap.
pub(crate) fn del(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut removed = 0;
    for key in distinct(&command.args[1..]) {
        let slot = evaluation.open(key)?;
        if slot.live().is_some() {
            evaluation.remove(&slot);
            removed += 1;
        }
    }
    Ok(Reply::Integer(removed))
}

/// `EXISTS key [key ...]`; also TOUCH, which differs only in that it counts as a use of its keys.
pub(crate) fn exists(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut found = 0;
    for key in &command.args[1..] {
        found += i64::from(evaluation.read(key)?.is_some());
    }
    Ok(Reply::Integer(found))
}

/// `TYPE key`
pub(crate) fn type_of(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(Reply::Simple(evaluation.read(&command.args[1])?.map_or("none", |record| record.head.kind.name())))
}

/// `DBSIZE`. As in Redis, this includes expired keys that are not removed yet.
pub(crate) fn dbsize(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let count = evaluation.view.key_count(evaluation.context.db)?;
    Ok(Reply::Integer(i64::try_from(count).expect("fewer than 2^63 keys")))
}

/// `FLUSHDB [ASYNC | SYNC]`, in constant time.
pub(crate) fn flushdb(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    check_flush_option(command)?;
    evaluation.changes.push(Change::Emptied { db: Some(evaluation.context.db) });
    if evaluation.context.db == catalog::INDEXED_DB {
        catalog::clear(evaluation)?;
    }
    Ok(Reply::OK)
}

/// `FLUSHALL [ASYNC | SYNC]`, in constant time.
pub(crate) fn flushall(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    check_flush_option(command)?;
    evaluation.changes.push(Change::Emptied { db: None });
    catalog::clear(evaluation)?;
    Ok(Reply::OK)
}

fn check_flush_option(command: Command<'_>) -> Result<(), Stop> {
    match &command.args[1..] {
        [] => Ok(()),
        [option] if option.eq_ignore_ascii_case(b"ASYNC") || option.eq_ignore_ascii_case(b"SYNC") => Ok(()),
        _ => Err(Stop::error(errors::SYNTAX)),
    }
}
