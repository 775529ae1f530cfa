//! The cluster that is filled: [`Target`], and [`Applier`], which executes each change exactly once.
//!
//! When a connection is lost, nobody knows whether the last commands were executed. So each transaction also writes how far the copy has
//! come into one key ([`MARK`]), and watches that key. Whatever happens, the key tells what was executed. A transaction that is still on
//! its way through the cluster when it is repeated fails, because the key has changed by then.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use dstore_resp::Reply;

use crate::client::{Client, Dial, Login};

/// The key in database 0 that says how far the copy has come. It is deleted at the end.
pub const MARK: &str = "dstore:import";

/// Maximum time for connecting and for a reply: longer than any node takes to give up on a command.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a cluster may refuse commands, for example without a quorum, before the import gives up.
const PATIENCE: Duration = Duration::from_secs(300);
/// The same before anything has begun: an address may be wrong.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);
/// Pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster.
#[derive(Clone)]
pub struct Target {
    /// Its nodes, `host:port`. The first one that answers is used.
    pub addresses: Vec<String>,
    /// Who logs in.
    pub login: Login,
    /// Opens connections.
    pub dial: Dial,
}

impl Target {
    /// Opens a connection to a node that answers, and tries for some minutes.
    ///
    /// # Errors
    ///
    /// No node answers, or the password is wrong.
    pub fn connect(&self) -> anyhow::Result<Client> {
        self.connect_within(PATIENCE)
    }

    fn connect_within(&self, patience: Duration) -> anyhow::Result<Client> {
        let until = Instant::now() + patience;
        loop {
            let mut last = None;
            for address in &self.addresses {
                let connected = (self.dial)(address, REPLY_TIMEOUT).and_then(|mut client| {
                    client.log_in(&self.login)?;
                    client.call(&["PING"])?;
                    Ok(client)
                });
                match connected {
                    Ok(client) => return Ok(client),
                    Err(error) => last = Some(error.context(format!("the node {address}"))),
                }
            }
            let Some(error) = last else { bail!("no address of a node is given") };
            if Instant::now() >= until || is_refusal(&error) {
                return Err(error);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

/// Databases that the cluster is known to have.
#[derive(Default)]
pub(crate) struct Databases(BTreeSet<u64>);

impl Databases {
    /// Refuses a command for a database that the cluster does not have. Otherwise it would be executed in another one.
    pub(crate) fn check(&mut self, target: &Target, command: &Command) -> anyhow::Result<()> {
        let (database, until) = (command.database, Instant::now() + PATIENCE);
        // The first one is always there.
        while database != 0 && !self.0.contains(&database) {
            let mut client = target.connect()?;
            client.put(&["SELECT", &database.to_string()]);
            match client.reply() {
                Ok(Reply::Error(text)) if is_final(&text) => {
                    bail!("the source uses database {database}, which the cluster does not have")
                }
                Err(error) if Instant::now() >= until => return Err(error),
                // The node has failed, or cannot answer now.
                Err(_) | Ok(Reply::Error(_)) => std::thread::sleep(RETRY_INTERVAL),
                Ok(_) => _ = self.0.insert(database),
            }
        }
        Ok(())
    }
}

/// Whether trying again will not help: the password or the rights are wrong.
fn is_refusal(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    ["WRONGPASS", "NOAUTH", "NOPERM", "ERR AUTH"].iter().any(|code| text.contains(code))
}

/// A command for one of the databases.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Command {
    pub(crate) database: u64,
    pub(crate) args: Vec<Bytes>,
}

/// A command that the cluster refused, and why. The rest of its transaction was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The start of the command.
    pub command: String,
    /// The error reply.
    pub error: String,
}

/// Executes transactions, each exactly once, in order.
pub(crate) struct Applier {
    target: Target,
    client: Client,
    /// The value of [`MARK`] after the last transaction, which the connection watches.
    mark: Option<Bytes>,
    databases: Databases,
}

/// The result of one attempt.
enum Attempt {
    Executed(Vec<Refused>),
    /// The mark has changed since the last transaction.
    Overtaken,
}

impl Applier {
    /// Connects, and reads how far an earlier copy has come.
    pub(crate) fn new(target: &Target) -> anyhow::Result<Applier> {
        let mut client = target.connect_within(FIRST_PATIENCE)?;
        // What follows may delete all keys there.
        if !client.call_text(&["INFO", "server"])?.contains("dstore_version:") {
            bail!("{} is no node of dstore: give the cluster's nodes with --to", target.addresses.join(","));
        }
        let mark = watch(&mut client)?;
        Ok(Applier { target: target.clone(), client, mark, databases: Databases::default() })
    }

    /// How far the copy has come.
    pub(crate) fn mark(&self) -> Option<&Bytes> {
        self.mark.as_ref()
    }

    /// Reads the mark again, after this import has deleted keys by itself.
    pub(crate) fn refresh(&mut self) -> anyhow::Result<()> {
        self.mark = watch(&mut self.client)?;
        Ok(())
    }

    /// Executes `commands` in one transaction that also sets the mark to `next`, which must differ from all earlier ones.
    pub(crate) fn apply(&mut self, commands: &[Command], next: &str) -> anyhow::Result<Vec<Refused>> {
        commands.iter().try_for_each(|command| self.databases.check(&self.target, command))?;
        let until = Instant::now() + PATIENCE;
        loop {
            let failed = match self.attempt(commands, next) {
                Ok(Attempt::Executed(refused)) => {
                    self.mark = Some(Bytes::copy_from_slice(next.as_bytes()));
                    return Ok(refused);
                }
                Ok(Attempt::Overtaken) => None,
                Err(error) => Some(error),
            };
            if let Some(error) = failed {
                if Instant::now() >= until {
                    return Err(error.context("the cluster accepts no changes"));
                }
                std::thread::sleep(RETRY_INTERVAL);
                self.client = self.target.connect()?;
            }
            let Ok(mark) = watch(&mut self.client) else { continue };
            if mark.as_deref() == Some(next.as_bytes()) {
                // An attempt whose reply was lost has succeeded.
                self.mark = mark;
                return Ok(Vec::new());
            }
            if mark != self.mark {
                bail!("another import writes to the same cluster: the key {MARK} has changed");
            }
        }
    }

    fn attempt(&mut self, commands: &[Command], next: &str) -> anyhow::Result<Attempt> {
        let client = &mut self.client;
        let mut database = 0;
        client.put(&["MULTI"]);
        for command in commands {
            if command.database != database {
                database = command.database;
                client.put(&["SELECT", &database.to_string()]);
            }
            client.put(&command.args);
        }
        client.put(&["SELECT", "0"]);
        client.put(&["SET", MARK, next]);
        client.put(&["EXEC"]);
        client.put(&["WATCH", MARK]);
        client.put(&["GET", MARK]);

        expect_ok(client.reply()?)?;
        let (mut refused, mut accepted) = (Vec::new(), Vec::new());
        let mut database = 0;
        for command in commands {
            if command.database != database {
                database = command.database;
                expect_ok(client.reply()?)?;
            }
            match client.reply()? {
                Reply::Error(text) if is_final(&text) => refused.push(refusal(command, &text)),
                reply => {
                    expect_ok(reply)?;
                    accepted.push(command);
                }
            }
        }
        expect_ok(client.reply()?)?;
        expect_ok(client.reply()?)?;
        let outcome = client.reply()?;
        expect_ok(client.reply()?)?;
        let mark = client.reply()?;
        match outcome {
            Reply::Array(replies) => {
                if !matches!(&mark, Reply::Bulk(mark) if *mark == next.as_bytes()) {
                    bail!("another import writes to the same cluster: the key {MARK} has changed");
                }
                Ok(Attempt::Executed(errors_in(commands, &replies)))
            }
            Reply::Null | Reply::NullArray => Ok(Attempt::Overtaken),
            // The whole transaction was refused because of some commands: it is executed without them.
            Reply::Error(text) if text.starts_with(b"EXECABORT") && !refused.is_empty() => {
                let rest: Vec<Command> = accepted.into_iter().cloned().collect();
                match self.attempt(&rest, next)? {
                    Attempt::Executed(more) => Ok(Attempt::Executed([refused, more].concat())),
                    Attempt::Overtaken => Ok(Attempt::Overtaken),
                }
            }
            Reply::Error(text) => bail!("{}", String::from_utf8_lossy(&text)),
            other => bail!("EXEC was answered with {other:?}"),
        }
    }

    /// Deletes the mark: the copy is complete.
    pub(crate) fn finish(mut self) -> anyhow::Result<()> {
        self.client.call(&["DEL", MARK]).context("the copy is complete, but its mark could not be deleted")?;
        Ok(())
    }
}

/// Reads the mark, and watches it.
fn watch(client: &mut Client) -> anyhow::Result<Option<Bytes>> {
    client.call(&["UNWATCH"])?;
    client.call(&["WATCH", MARK])?;
    match client.call(&["GET", MARK])? {
        Reply::Bulk(mark) => Ok(Some(mark)),
        Reply::Null => Ok(None),
        other => bail!("GET was answered with {other:?}"),
    }
}

/// Errors of single commands in the reply to EXEC. It also has the replies to SELECT.
fn errors_in(commands: &[Command], replies: &[Reply]) -> Vec<Refused> {
    let (mut database, mut at) = (0, 0);
    let mut errors = Vec::new();
    for command in commands {
        if command.database != database {
            database = command.database;
            at += 1;
        }
        if let Some(Reply::Error(text)) = replies.get(at) {
            errors.push(refusal(command, text));
        }
        at += 1;
    }
    errors
}

pub(crate) fn refusal(command: &Command, error: &[u8]) -> Refused {
    Refused { command: shown(command), error: String::from_utf8_lossy(error).into_owned() }
}

/// Whether an error reply is about the command itself, and not about the cluster's state at the moment: trying again will not help.
pub(crate) fn is_final(error: &[u8]) -> bool {
    [&b"ERR "[..], b"WRONGTYPE ", b"NOPERM "].iter().any(|code| error.starts_with(code))
}

/// Name and key of a command.
fn shown(command: &Command) -> String {
    let words = command.args.iter().take(2).map(|arg| arg[..arg.len().min(100)].escape_ascii().to_string());
    words.collect::<Vec<_>>().join(" ")
}

fn expect_ok(reply: Reply) -> anyhow::Result<()> {
    match reply {
        Reply::Error(text) => bail!("{}", String::from_utf8_lossy(&text)),
        _ => Ok(()),
    }
}
