//! [`Pages`]: reads a value of the cluster that is too large for one reply.

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::{Element, StreamId, StreamPart};
use dstore_resp::Reply;

use crate::command::{Command, Key, number};
use crate::connection::{Connection, array, integer, named, page, string, strings, unexpected};
use crate::digest::Digest;
use crate::module_value::ModuleValue;
use crate::vector_set::Elements;

/// Maximum elements in a page. The page size doubles only while replies stay below `PAGE_BYTES`.
const COUNT_MAX: usize = 1024;
const PAGE_BYTES: usize = 1 << 20;

/// A paginated reader of one value, with an adaptive page size.
pub(crate) struct Pages<'a> {
    cluster: &'a mut Connection,
    key: &'a Key,
    /// Elements in the next page.
    count: usize,
    /// The cursor of HSCAN, SSCAN or ZSCAN; none after the last page.
    cursor: Option<Bytes>,
}

/// The HPEXPIRETIME for the fields in a page of HSCAN.
pub(crate) fn ask_deadlines(key: &Key, pairs: &[Bytes]) -> Command {
    let mut command = key.command("HPEXPIRETIME", &[b"FIELDS", (pairs.len() / 2).to_string().as_bytes()]);
    command.args.extend(pairs.iter().step_by(2).cloned());
    command
}

impl<'a> Pages<'a> {
    pub(crate) fn new(cluster: &'a mut Connection, key: &'a Key) -> Pages<'a> {
        Pages { cluster, key, count: 16, cursor: Some("0".into()) }
    }

    pub(crate) fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.cluster.run(command.database, |client| client.call(&command.args))
    }

    /// Sends the command that `ask` makes for a number of elements. Asks for fewer if the cluster refuses.
    fn read(&mut self, ask: impl Fn(usize) -> Command) -> anyhow::Result<Reply> {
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
        let range = |name, from: usize, count: usize| {
            key.command(name, &[from.to_string().as_bytes(), (from + count - 1).to_string().as_bytes()])
        };
        match &string(&self.call(&key.command("TYPE", &[]))?)?[..] {
            b"string" => {
                let mut text = Vec::new();
                while let piece @ [_, ..] = &string(&self.call(&range("GETRANGE", text.len(), PAGE_BYTES))?)?[..] {
                    text.extend_from_slice(piece);
                }
                digest.add(Element::String(text[..].into()));
            }
            b"list" => {
                let mut from = 0;
                while let items @ [_, ..] = &strings(&self.read(|count| range("LRANGE", from, count))?)?[..] {
                    items.iter().for_each(|item| digest.add(Element::Item(item[..].into())));
                    from += items.len();
                }
            }
            b"set" => {
                while let Some(members) = self.scan("SSCAN")? {
                    members.iter().for_each(|member| digest.add(Element::Member(member[..].into())));
                }
            }
            b"zset" => {
                while let Some(pairs) = self.scan("ZSCAN")? {
                    for pair in pairs.chunks_exact(2) {
                        let score = number(&pair[1]).context("a score is no number")?;
                        digest.add(Element::Scored { member: pair[0][..].into(), score });
                    }
                }
            }
            b"hash" => {
                while let Some(pairs) = self.scan("HSCAN")? {
                    let deadlines = self.call(&ask_deadlines(key, &pairs))?;
                    for (pair, deadline) in pairs.chunks_exact(2).zip(array(&deadlines)?) {
                        // -1 is no deadline, and -2 a field that has expired meanwhile.
                        let deadline_ms =
                            Some(integer(deadline)?).filter(|ms| *ms != -1).map(|ms| ms.max(1).cast_unsigned());
                        digest.add(Element::Field { name: pair[0][..].into(), value: pair[1][..].into(), deadline_ms });
                    }
                }
            }
            b"ReJSON-RL" => {
                let text = string(&self.call(&key.command("JSON.GET", &[]))?)?;
                digest.add_module_value(&ModuleValue::Document(text.into()));
            }
            b"vectorset" => {
                while let Reply::Bulk(payload) =
                    self.call(&key.command("KV.VDUMP", &[digest.vectors().to_string().as_bytes()]))?
                {
                    let mut elements = Elements::new(usize::MAX);
                    elements.feed(&mut payload.into());
                    digest.add_vectors(&mut elements)?;
                }
            }
            b"stream" => self.digest_stream(digest)?,
            _ => {}
        }
        Ok(())
    }

    /// Adds a stream to the digest. Fields that the digest ignores are passed as zero.
    fn digest_stream(&mut self, digest: &mut Digest) -> anyhow::Result<()> {
        let (key, zero) = (self.key, StreamId::default());
        self.each_by_id(
            |from, count| key.command("XRANGE", &[from, b"+", b"COUNT", count]),
            |id, [_, fields]| {
                strings(fields)?
                    .chunks_exact(2)
                    .for_each(|pair| digest.add_entry_field(id.to_bytes(), &pair[0], &pair[1]));
                Ok(())
            },
        )?;
        let mut add = |part: StreamPart<'_>| digest.add(Element::Stream(part));
        let about = self.call(&Command::new(key.database, &[b"XINFO", b"STREAM", &key.name]))?;
        let last_id = id(named(&about, "last-generated-id")?)?;
        let added = integer(named(&about, "entries-added")?)?.cast_unsigned();
        add(StreamPart::Totals { entries: 0, last_id, first_id: zero, deleted_id: zero, added, groups: 0 });
        for group in array(&self.call(&Command::new(key.database, &[b"XINFO", b"GROUPS", &key.name]))?)? {
            let (name, last_id) = (string(named(group, "name")?)?, id(named(group, "last-delivered-id")?)?);
            add(StreamPart::Group { name: name[..].into(), last_id, read: None, pending: 0 });
            self.each_by_id(
                |from, count| key.command("XPENDING", &[&name, from, b"+", count]),
                |id, [_, consumer, _, deliveries]| {
                    add(StreamPart::Pending { id, delivered_ms: 0, deliveries: integer(deliveries)?.cast_unsigned() });
                    add(StreamPart::Consumer {
                        name: string(consumer)?[..].into(),
                        seen_ms: 0,
                        active_ms: 0,
                        pending: 0,
                    });
                    add(StreamPart::Owned(id));
                    Ok(())
                },
            )?;
        }
        Ok(())
    }

    /// Pages through rows that begin with a stream id. `ask` makes the command for a start and a count.
    fn each_by_id<const N: usize>(
        &mut self,
        ask: impl Fn(&[u8], &[u8]) -> Command,
        mut visit: impl FnMut(StreamId, &[Reply; N]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut from = "-".to_owned();
        while let rows @ [_, ..] = array(&self.read(|count| ask(from.as_bytes(), count.to_string().as_bytes()))?)? {
            for row in rows {
                let row: &[Reply; N] = array(row)?.try_into()?;
                let id = id(&row[0])?;
                visit(id, row)?;
                from = format!("({id}");
            }
        }
        Ok(())
    }
}

fn id(reply: &Reply) -> anyhow::Result<StreamId> {
    let text = string(reply)?;
    let (ms, seq) = str::from_utf8(&text)?.split_once('-').context("an id of a stream is invalid")?;
    Ok(StreamId { ms: ms.parse()?, seq: seq.parse()? })
}
