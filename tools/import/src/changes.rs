//! [`ChangeDecoder`]: finds transactions in the stream of commands that a source sends to its replicas, or writes to its append-only file.

use anyhow::{Context, bail};
use bytes::{Buf, Bytes, BytesMut};
use dstore_resp::{Decoded, LINE_BYTES_MAX, Limits, ProtocolError, RequestDecoder};
use dstore_resp_client::reply::parse_number;
use dstore_transfer::command::{Command, format_key_name};

/// A source transaction is split into several when its buffered commands reach this size.
const TRANSACTION_BYTES_MAX: usize = 8 << 20;

/// One unit of the source's command stream: a single command, or the commands of a MULTI transaction. A very large transaction is split
/// into several changes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SourceChange {
    pub(crate) commands: Vec<Command>,
    /// The byte offset in the replication or AOF stream at which these commands end.
    pub(crate) end: u64,
    /// The database that is selected in the replication or AOF stream after these commands.
    pub(crate) database: u64,
}

/// An incremental decoder that groups a replication or AOF stream into changes: single commands and transactions.
pub(crate) struct ChangeDecoder {
    decoder: RequestDecoder,
    input: BytesMut,
    /// The byte offset in the replication or AOF stream up to which the input is decoded.
    offset: u64,
    database: u64,
    /// The commands decoded since MULTI, which are held until EXEC. `None` outside a transaction.
    transaction: Option<Vec<Command>>,
    transaction_bytes: usize,
    /// Whether the decoder has consumed part of a command, and waits for the rest.
    is_in_command: bool,
}

impl ChangeDecoder {
    /// Creates a decoder for a stream that starts at `offset` with `database` selected. The decoder rejects arguments longer than
    /// `string_bytes_max`.
    pub(crate) fn new(offset: u64, database: u64, string_bytes_max: usize) -> ChangeDecoder {
        let limits = Limits { bulk_bytes_max: string_bytes_max, request_bytes_max: 2 * string_bytes_max };
        let decoder = RequestDecoder::new(limits);
        ChangeDecoder {
            decoder,
            input: BytesMut::new(),
            offset,
            database,
            transaction: None,
            transaction_bytes: 0,
            is_in_command: false,
        }
    }

    /// Whether the input received so far ends in the middle of a command or of a MULTI transaction.
    pub(crate) fn has_partial_change(&self) -> bool {
        self.is_in_command || self.transaction.is_some() || self.input.first() == Some(&b'*')
    }

    /// Appends bytes of the replication or AOF stream to the decoder's input.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the byte offset up to which the replication or AOF stream is decoded. The offset may lie in the middle of a command or of a
    /// MULTI transaction.
    pub(crate) fn decoded_replication_offset(&self) -> u64 {
        self.offset
    }

    /// Returns the currently selected database, to which the next decoded command applies.
    pub(crate) fn database(&self) -> u64 {
        self.database
    }

    /// Decodes the next write command or MULTI transaction from the input. Returns `None` if more input is needed.
    ///
    /// # Errors
    ///
    /// The bytes are not commands.
    pub(crate) fn next(&mut self) -> anyhow::Result<Option<SourceChange>> {
        loop {
            if !self.is_in_command && !self.skip_to_command()? {
                return Ok(None);
            }
            let decoded = match self.decoder.decode(&self.input) {
                Err(ProtocolError::InvalidBulkLength | ProtocolError::RequestTooBig) => bail!(
                    "the command at byte {} is damaged, or longer than the --value-bytes-max of the cluster's nodes allows",
                    self.offset
                ),
                decoded => decoded.with_context(|| format!("the command at byte {} is damaged", self.offset))?,
            };
            let (args, length) = match decoded {
                Decoded::Message(args, length) => (args, length),
                Decoded::Skip(length) => {
                    self.is_in_command = true;
                    self.consume_input(length);
                    continue;
                }
                Decoded::Incomplete { .. } => return Ok(None),
            };
            self.consume_input(length);
            self.is_in_command = false;
            if let Some(commands) = self.process_command(args)? {
                return Ok(Some(SourceChange { commands, end: self.offset, database: self.database }));
            }
        }
    }

    /// Skips empty lines, and annotations such as `#TS:1700000000`. Returns whether a command follows.
    fn skip_to_command(&mut self) -> anyhow::Result<bool> {
        loop {
            match self.input.first() {
                None => return Ok(false),
                Some(b'*') => return Ok(true),
                Some(b'\r' | b'\n') => self.consume_input(1),
                Some(b'#') => match self.input.iter().position(|byte| *byte == b'\n') {
                    Some(at) => self.consume_input(at),
                    None if self.input.len() <= LINE_BYTES_MAX => return Ok(false),
                    None => bail!("the annotation at byte {} has no end", self.offset),
                },
                Some(_) => {
                    bail!("there is no command at byte {}, but `{}`", self.offset, format_key_name(&self.input[..1]))
                }
            }
        }
    }

    fn consume_input(&mut self, length: usize) {
        self.input.advance(length);
        self.offset += length as u64;
    }

    /// Processes one decoded command, and returns the commands that are now ready to apply. A write outside MULTI is ready immediately. The
    /// commands of a transaction are ready at EXEC, or once they reach `TRANSACTION_BYTES_MAX`.
    fn process_command(&mut self, args: Vec<Bytes>) -> anyhow::Result<Option<Vec<Command>>> {
        let name = args.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default();
        Ok(match &name[..] {
            b"PING" | b"REPLCONF" => None,
            b"SELECT" => {
                self.database =
                    args.get(1).and_then(|text| parse_number(text)).context("a SELECT names no database")?;
                None
            }
            b"MULTI" => {
                if self.transaction.replace(Vec::new()).is_some() {
                    bail!("the transaction before byte {} has no EXEC", self.offset);
                }
                self.transaction_bytes = 0;
                None
            }
            b"EXEC" => self.transaction.take().filter(|commands| !commands.is_empty()),
            _ => {
                let command = Command { database: self.database, args, change: None };
                match &mut self.transaction {
                    Some(commands) => {
                        self.transaction_bytes += command.memory_bytes();
                        commands.push(command);
                        (self.transaction_bytes >= TRANSACTION_BYTES_MAX).then(|| {
                            self.transaction_bytes = 0;
                            std::mem::take(commands)
                        })
                    }
                    None => Some(vec![command]),
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use dstore_resp::encode_request;

    use super::*;

    #[test]
    fn commands_become_changes_in_pieces_of_any_size() {
        let mut stream = Vec::new();
        let lines =
            ["SELECT 3", "SET a 1", "PING", "MULTI", "INCR a", "SELECT 0", "INCR b", "EXEC", "MULTI", "EXEC", "DEL a"];
        let ends: Vec<u64> = lines
            .iter()
            .map(|line| {
                encode_request(&line.split(' ').collect::<Vec<_>>(), &mut stream);
                100 + stream.len() as u64
            })
            .collect();
        for size in [1, 7, stream.len()] {
            let mut changes = ChangeDecoder::new(100, 0, 1 << 20);
            let mut found = Vec::new();
            for piece in stream.chunks(size) {
                changes.feed(piece);
                while let Some(change) = changes.next().unwrap() {
                    let shown = change.commands.iter().map(|command| (command.database, command.args.join(&b' ')));
                    found.push((shown.collect::<Vec<_>>(), change.end, change.database));
                }
            }
            let command = |database, text: &str| (database, text.as_bytes().to_vec());
            let expected = [
                (vec![command(3, "SET a 1")], ends[1], 3),
                (vec![command(3, "INCR a"), command(0, "INCR b")], ends[7], 0),
                (vec![command(0, "DEL a")], ends[10], 0),
            ];
            assert_eq!(found, expected);
            assert_eq!(changes.decoded_replication_offset(), 100 + stream.len() as u64);
        }
    }

    #[test]
    fn anything_else_is_an_error() {
        let endless = [b'#'; LINE_BYTES_MAX + 1];
        for bytes in
            [&b"*1\r\n+OK\r\n"[..], b"FLUSHALL\r\n", b"*1\r\n$1048577\r\n", b"*1\r\n$6\r\nSELECT\r\n", &endless]
        {
            let mut changes = ChangeDecoder::new(0, 0, 1 << 20);
            changes.feed(bytes);
            assert!(changes.next().is_err());
        }
    }

    #[test]
    fn a_transaction_without_an_end_is_divided() {
        let (mut changes, mut command) = (ChangeDecoder::new(0, 0, 1 << 20), Vec::new());
        encode_request(&[&b"SET"[..], b"k", &vec![0; 1 << 20]], &mut command);
        changes.feed(b"# it's a comment\r\n*1\r\n$5\r\nMULTI\r\n");
        (0..9).for_each(|_| changes.feed(&command));
        assert_eq!(changes.next().unwrap().unwrap().commands.len(), 8);
        assert!(changes.next().unwrap().is_none() && changes.has_partial_change());
    }
}
