//! [`KeyspaceEvents`]: names the keys that change in a source, as far as it publishes keyspace events.

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_number, parse_strings};
use dstore_resp_client::{Client, is_permanent_error};
use dstore_transfer::changes::{Cause, ChangeLog, ChangeSink, LoggedChange};

use crate::source::SourceServer;

/// Matches both forms of events, since the import may not be allowed to ask which one the source publishes.
const CHANNELS: &str = "__key*@*__:*";

/// A subscription at each primary of the source.
pub(super) struct KeyspaceEvents {
    servers: Vec<SourceServer>,
    /// One for each server, or none after a failure.
    subscribers: Vec<Client>,
}

impl KeyspaceEvents {
    /// Subscribes at all of these servers, or at none if one refuses.
    pub(super) fn subscribe(servers: Vec<SourceServer>) -> anyhow::Result<KeyspaceEvents> {
        match servers.iter().map(subscribe).collect() {
            Err(error) if is_permanent_error(&error) => {
                Ok(KeyspaceEvents { servers: Vec::new(), subscribers: Vec::new() })
            }
            subscribers => Ok(KeyspaceEvents { subscribers: subscribers?, servers }),
        }
    }

    pub(super) fn is_subscribed(&self) -> bool {
        !self.servers.is_empty()
    }
}

impl ChangeLog for KeyspaceEvents {
    fn name(&self) -> &'static str {
        "the source's keyspace events"
    }

    fn read_changes(&mut self, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let mut subscribers = std::mem::take(&mut self.subscribers);
        if subscribers.len() < self.servers.len() {
            subscribers = self.servers.iter().map(subscribe).collect::<anyhow::Result<_>>()?;
            sink(LoggedChange::Unknown { why: "keyspace events were lost with a connection" });
        }
        for client in &mut subscribers {
            // The reply comes behind the events of all writes that were acknowledged so far.
            client.queue_command(&["PING"]);
            while let reply @ (Reply::Array(_) | Reply::Error(_)) = client.read_reply()?
                && let [_, _, channel, message] = &parse_strings(&reply)?[..]
            {
                parse_event(channel, message).into_iter().for_each(&mut *sink);
            }
        }
        self.subscribers = subscribers;
        Ok(())
    }
}

fn subscribe(server: &SourceServer) -> anyhow::Result<Client> {
    let mut client = server.connect()?;
    client.call(&["PSUBSCRIBE", CHANNELS])?;
    Ok(client)
}

/// Reads `__keyspace@0__:NAME` with the message `EVENT`, or `__keyevent@0__:EVENT` with the message `NAME`.
fn parse_event(channel: &[u8], message: &[u8]) -> Option<LoggedChange> {
    let (form, rest) = channel.split_at_checked("__keyspace@".len())?;
    let (database, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'_')?);
    let (name, event) = match (form, rest.strip_prefix(b"__:")?) {
        (b"__keyspace@", name) => (name, message),
        (b"__keyevent@", event) => (message, event),
        _ => return None,
    };
    // The expiry of the last field of a hash is followed by `del`.
    let cause = if matches!(event, b"expired" | b"hexpired" | b"del") { Cause::Unclear } else { Cause::Write };
    (event != b"keymiss").then_some(LoggedChange::Key {
        database: parse_number(database)?,
        name: Bytes::copy_from_slice(name),
        cause,
    })
}

/// Whether this value of `notify-keyspace-events` publishes an event for each write of the core types.
pub(super) fn has_all_events(setting: &[u8]) -> bool {
    setting.contains(&b'A') && (setting.contains(&b'K') || setting.contains(&b'E'))
}
