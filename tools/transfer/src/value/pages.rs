//! [`PageReader`]: reads a value page by page with ordinary commands, if it is too large for one reply, or the server has no DUMP for it.

use std::path::Path;

use anyhow::bail;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_scan_page, parse_string};
use dstore_resp_client::{Connection, Unusable};

use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::old_value::{ElementSink, STRING_BYTES_MAX};
use crate::pieces::{CommandBuilder, CommandSink};
use crate::types::{Pages, ValueType};

/// The maximum number of a collection's elements to request with one command. The reader doubles the number up to this limit, as long as
/// replies stay below `PAGE_BYTES`.
const PAGE_ELEMENTS_MAX: usize = 1024;
pub(crate) const PAGE_BYTES: usize = 1 << 20;

/// Answers the reads of a value: a [`Connection`], or a backup.
pub trait PageSource {
    /// Runs a read-only command. Retries after a transient error reply, and fails on a permanent one.
    fn call(&mut self, command: &Command) -> anyhow::Result<Reply>;

    /// Runs a read-only command, and returns an error reply like any other reply.
    fn call_unchecked(&mut self, command: &Command) -> anyhow::Result<Reply>;
}

impl PageSource for Connection {
    fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.run_with_retries(command.database, |client| client.call(&command.args))
    }

    fn call_unchecked(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.run_with_retries(command.database, |client| {
            client.queue_command(&command.args);
            client.read_reply()
        })
    }
}

/// A paginated reader of one value, with an adaptive page size.
pub struct PageReader<'a> {
    pub(crate) source: &'a mut dyn PageSource,
    key: &'a Key,
    /// The number of elements to request with the next command.
    count: usize,
    /// The cursor of HSCAN, SSCAN or ZSCAN; none after the last page.
    cursor: Option<Bytes>,
    /// The part of the value that no page shows, and that its copy therefore lacks.
    pub(crate) loss: Option<&'static str>,
    /// Whether the server may print a value in another way than DSTORE does.
    pub(crate) is_foreign: bool,
}

/// Where a value that is read page by page is copied to.
pub struct CopyDestination<'a, 's> {
    /// The key to create. It must not exist.
    pub key: &'a Key,
    /// A directory for temporary files.
    pub directory: &'a Path,
    /// Receives the commands that create the key.
    pub sink: &'a mut CommandSink<'s>,
}

/// Reads all elements of a collection page by page.
pub(crate) type ReadElements = fn(&mut PageReader<'_>, &Key, &mut ElementSink<'_>) -> anyhow::Result<()>;

/// The GETRANGE or LRANGE for `count` bytes or items, starting at index `from`.
pub(crate) fn index_range_command(key: &Key, name: &str, from: usize, count: usize) -> Command {
    key.build_command(name, &[from.to_string().as_bytes(), (from + count - 1).to_string().as_bytes()])
}

impl<'a> PageReader<'a> {
    /// A reader at the start of the value of `key`.
    pub fn new(source: &'a mut dyn PageSource, key: &'a Key) -> PageReader<'a> {
        PageReader { source, key, count: 16, cursor: Some("0".into()), loss: None, is_foreign: false }
    }

    /// The same for a server that need not be DSTORE.
    pub fn of_any_server(server: &'a mut dyn PageSource, key: &'a Key) -> PageReader<'a> {
        PageReader { is_foreign: true, ..PageReader::new(server, key) }
    }

    /// Runs a command whose reply needs no pagination.
    pub fn run_unpaged_command(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.source.call(command)
    }

    /// Runs a command that came with a later version of Redis. None if the server does not know it.
    pub(crate) fn run_if_known(&mut self, command: &Command) -> anyhow::Result<Option<Reply>> {
        match self.source.call_unchecked(command)? {
            Reply::Error(text) if text.starts_with(b"ERR unknown command") => Ok(None),
            Reply::Error(_) => self.source.call(command).map(Some),
            reply => Ok(Some(reply)),
        }
    }

    /// Reads the next page with the command that `ask` builds for a page size. Halves the page size after each error reply.
    pub(crate) fn read_page(&mut self, ask: impl Fn(usize) -> Command) -> anyhow::Result<Reply> {
        let reply = loop {
            if self.count == 1 {
                break self.source.call(&ask(1))?;
            }
            match self.source.call_unchecked(&ask(self.count))? {
                Reply::Error(_) => self.count /= 2,
                reply => break reply,
            }
        };
        self.count =
            if reply.bytes_len() < PAGE_BYTES { PAGE_ELEMENTS_MAX.min(self.count * 2) } else { self.count.div_ceil(2) };
        Ok(reply)
    }

    /// The next page of HSCAN, SSCAN or ZSCAN that is not empty.
    pub(crate) fn next_scan_page(&mut self, name: &str) -> anyhow::Result<Option<Vec<Bytes>>> {
        let key = self.key;
        while let Some(cursor) = self.cursor.take() {
            let (next, items) = parse_scan_page(
                &self.read_page(|count| key.build_command(name, &[&cursor, b"COUNT", count.to_string().as_bytes()]))?,
            )?;
            self.cursor = (next != "0").then_some(next);
            if !items.is_empty() {
                return Ok(Some(items));
            }
        }
        Ok(None)
    }

    /// Makes the commands that create the value, without its expiry time; none if the key does not exist. If the key is written meanwhile,
    /// the copy may mix its states. Returns a description of the part that the copy lacks, if it lacks one.
    pub fn copy_value(mut self, to: CopyDestination<'_, '_>) -> anyhow::Result<Option<&'static str>> {
        let name = self.read_type_name()?;
        match ValueType::named(&name) {
            Some(value_type) => self.copy_as(value_type, to)?,
            None if name == "none" => {}
            None => bail!(Unusable(format!("this version of dstore does not know its type, {}", name.escape_ascii()))),
        }
        Ok(self.loss)
    }

    /// Adds the whole value to a digest.
    pub fn add_value_to_digest(mut self, digest: &mut Digest) -> anyhow::Result<()> {
        let name = self.read_type_name()?;
        match ValueType::named(&name) {
            Some(value_type) => self.digest_as(value_type, digest)?,
            None if name == "none" => {}
            // A type that only a newer release knows must not be mistaken for a missing key.
            None => digest.set_unreadable(),
        }
        Ok(())
    }

    fn read_type_name(&mut self) -> anyhow::Result<Bytes> {
        parse_string(&self.source.call(&self.key.build_command("TYPE", &[]))?)
    }

    pub(crate) fn copy_as(&mut self, value_type: &ValueType, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
        let key = self.key;
        match value_type.pages {
            Pages::None(why) => bail!(Unusable::new(why)),
            Pages::Own { copy, .. } => copy(self, key, to),
            Pages::Elements(read) => {
                let mut pieces = CommandBuilder::new(to.key, to.directory, STRING_BYTES_MAX);
                read(self, key, &mut |element| pieces.add(element, to.sink))?;
                pieces.finish(None, to.sink)
            }
        }
    }

    pub(crate) fn digest_as(&mut self, value_type: &ValueType, digest: &mut Digest) -> anyhow::Result<()> {
        let key = self.key;
        match value_type.pages {
            // The value then compares as different, not as missing.
            Pages::None(_) => digest.set_unreadable(),
            Pages::Own { digest: add, .. } => add(self, key, digest)?,
            Pages::Elements(read) => read(self, key, &mut digest.element_sink())?,
        }
        Ok(())
    }
}
