//! Tells the node which user holds a backup, and which client asks for one.

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec};
use dstore_wire::SessionId;

use super::Gateway;
use crate::commands::archive;
use crate::env::Env;
use crate::output::Output;
use crate::reply::OrError;
use crate::session::Blocked;

impl Gateway {
    /// Passes a BGSAVE on to the node, and blocks its client until the answer.
    pub(super) fn request_backup(&mut self, env: Env<'_>, id: SessionId, args: &[Bytes]) -> OrError<()> {
        self.out.push(Output::Operator(id, archive::background_save(env, args)?));
        self.sessions.block(id, Blocked::Operator(None), Time::FAR_FUTURE);
        Ok(())
    }

    /// The name of a session's user, if that is switched on and may read a backup.
    pub fn backup_user(&self, id: SessionId) -> Option<&[u8]> {
        let (user, args) = (self.sessions.get(id)?.user(), ["KV.BACKUP", "NEXT"].map(Bytes::from));
        (user.is_on() && user.may_read_all(CommandSpec::of(CommandId::KvBackup), &args)).then(|| &user.name()[..])
    }
}
