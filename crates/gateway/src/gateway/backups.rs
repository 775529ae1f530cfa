//! Tells the node which user holds a backup.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_wire::SessionId;

use super::Gateway;

impl Gateway {
    /// The name of a session's user, if that is switched on and may read a backup.
    pub fn backup_user(&self, id: SessionId) -> Option<&[u8]> {
        let (user, args) = (self.sessions.get(id)?.user(), ["KV.BACKUP", "NEXT"].map(Bytes::from));
        (user.is_on() && user.may_read_all(CommandSpec::of(CommandId::KvBackup), &args)).then(|| &user.name()[..])
    }
}
