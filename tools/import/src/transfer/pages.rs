//! [`Pages`]: reads a value of the cluster that is too large for one reply.

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::head;

use crate::command::{Command, Key};
use crate::connection::{Connection, page, string, unexpected};
use crate::transfer::digest::Digest;
use crate::transfer::types;

/// Maximum elements in a page. The page size doubles only while replies stay below `PAGE_BYTES`.
const COUNT_MAX: usize = 1024;
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// A paginated reader of one value, with an adaptive page size.
pub(crate) struct Pages<'a> {
    cluster: &'a mut Connection,
    key: &'a Key,
    /// Elements in the next page.
    count: usize,
    /// The cursor of HSCAN, SSCAN or ZSCAN; none after the last page.
    cursor: Option<Bytes>,
}

/// The GETRANGE or LRANGE for `count` bytes or items, starting at index `from`.
pub(super) fn index_range(key: &Key, name: &str, from: usize, count: usize) -> Command {
    key.command(name, &[from.to_string().as_bytes(), (from + count - 1).to_string().as_bytes()])
}

impl<'a> Pages<'a> {
    pub(crate) fn new(cluster: &'a mut Connection, key: &'a Key) -> Pages<'a> {
        Pages { cluster, key, count: 16, cursor: Some("0".into()) }
    }

    pub(crate) fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.cluster.run(command.database, |client| client.call(&command.args))
    }

    /// Sends the command that `ask` makes for a number of elements. Asks for fewer if the cluster refuses.
    pub(super) fn read(&mut self, ask: impl Fn(usize) -> Command) -> anyhow::Result<Reply> {
        let reply = self.cluster.run(self.key.database, |client| {
            loop {
                client.put(&ask(self.count).args);
                match client.reply()? {
                    Reply::Error(_) if self.count > 1 => self.count /= 2,
                    reply @ Reply::Error(_) => return Err(unexpected(&reply)),
                    reply => return Ok(reply),
                }
            }
        })?;
        self.count =
            if reply.bytes_len() < PAGE_BYTES { COUNT_MAX.min(self.count * 2) } else { self.count.div_ceil(2) };
        Ok(reply)
    }

    /// The next page of HSCAN, SSCAN or ZSCAN that is not empty.
    pub(crate) fn scan(&mut self, name: &str) -> anyhow::Result<Option<Vec<Bytes>>> {
        let key = self.key;
        while let Some(cursor) = self.cursor.take() {
            let (next, items) =
                page(&self.read(|count| key.command(name, &[&cursor, b"COUNT", count.to_string().as_bytes()]))?)?;
            self.cursor = (next != "0").then_some(next);
            if !items.is_empty() {
                return Ok(Some(items));
            }
        }
        Ok(None)
    }

    /// Adds the whole value to a digest.
    pub(crate) fn digest(mut self, digest: &mut Digest) -> anyhow::Result<()> {
        let key = self.key;
        let name = string(&self.call(&key.command("TYPE", &[]))?)?;
        match head::Kind::ALL.iter().find(|kind| name == kind.name()) {
            Some(kind) => (types::transfer_of(*kind).digest_pages)(&mut self, key, digest)?,
            None if name == "none" => {}
            // A type of a newer cluster must not pass for a missing key.
            None => digest.set_foreign(),
        }
        Ok(())
    }
}
