//! The users of a cluster, as records of the range. `KV.USER` changes them, for ACL SETUSER, ACL DELUSER and KV.LOADUSERS.
//!
//! `default` has no record until somebody changes it. Until then each node's own password counts, so the gateway sends the password's hash
//! along: the first change starts from it.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::{Denied, User, Users};
use dstore_resp::{CommandSpec, DatabaseCount, Reply};
use dstore_storage::Direction;
use dstore_storage::layout::library::{self, Table, key, span};

use crate::eval::error::ViewError;
use crate::eval::number::parse_i64;
use crate::eval::view::View;

/// How often users were changed.
pub(crate) fn changes(view: &dyn View) -> Result<u64, ViewError> {
    let stored = view.get(&key(Table::UserChanges, b""))?;
    Ok(stored.and_then(|stored| Some(u64::from_be_bytes((&stored[..]).try_into().ok()?))).unwrap_or(0))
}

/// The stored number of databases. It counts among the users' data, because it decides what their rules `db=` allow.
pub(crate) fn database_count(view: &dyn View) -> Result<DatabaseCount, ViewError> {
    let last = view.get(&key(Table::Settings, b"databases"))?.and_then(|text| u8::try_from(parse_i64(&text)? - 1).ok());
    Ok(last.map(DatabaseCount::up_to).unwrap_or_default())
}

/// The error for a command that a user may no longer run. It reads the user's record, so that a change counts from its place in the
/// log on, even before it is applied.
#[cold]
pub(crate) fn refusal(
    view: &dyn View,
    known: &Users,
    name: &[u8],
    (spec, args, db): (&CommandSpec, &[Bytes], u8),
) -> Result<Option<Reply>, ViewError> {
    let checked = match view.get(&key(Table::Users, name))? {
        Some(record) => match known.get(name).filter(|user| user.record()[..] == record[..]) {
            Some(user) => user.check(spec, args, db),
            None => {
                let user = User::from_record(Bytes::copy_from_slice(name), &record);
                user.with_database_count(database_count(view)?).check(spec, args, db)
            }
        },
        None if name == b"default" => Ok(()),
        None => Err(Denied::Command),
    };
    Ok(checked.err().map(|denied| denied.reply(name, spec)))
}

/// Reads all users. Those that are as they were in `before` are taken from there.
pub(crate) fn read(before: &Users, count: DatabaseCount, view: &dyn View) -> Result<Users, ViewError> {
    let (mut users, span) = (Users::default(), span(Table::Users));
    view.scan(&span.start[..]..&span.end[..], Direction::Forward, &mut |key, record| {
        let name = library::name(key);
        let known = before.get(name).filter(|user| user.record() == record && user.database_count() == count);
        let read = || Arc::new(User::from_record(Bytes::copy_from_slice(name), record).with_database_count(count));
        users.insert(known.cloned().unwrap_or_else(read));
        ControlFlow::Continue(())
    })?;
    Ok(users)
}
