//! Starts single servers, and sends them commands.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{anyhow, bail};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::process::{Dstore, PATIENCE, Server};
use dstore_testkit::scratch::Scratch;

/// The name of a single node's data directory, in its scratch directory.
pub const DATA: &str = "data";

/// Starts a single node of `program`, or of the program under test, with its files in [`DATA`] of `scratch`.
///
/// # Errors
///
/// The node refuses to start.
pub fn start_dstore(scratch: &Scratch, program: Option<&Path>, flags: &[&str]) -> anyhow::Result<Server> {
    let data = scratch.path().join(DATA);
    std::fs::create_dir_all(&data)?;
    let mut node = Dstore::on(&data).flags(flags);
    if let Some(program) = program {
        node = node.program(program);
    }
    node.start(scratch).map_err(|refused| anyhow!("dstore does not start: {}", refused.stderr))
}

/// Connects to a server.
///
/// # Errors
///
/// Nothing listens there.
pub fn connect(server: SocketAddr) -> anyhow::Result<Client> {
    Ok(Client::connect(server, PATIENCE)?)
}

/// Sends a command whose words have no spaces.
///
/// # Errors
///
/// The connection breaks, or the reply is an error.
pub fn call(client: &mut Client, line: &str) -> anyhow::Result<Reply> {
    match client.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())? {
        Reply::Error(error) => bail!("{line:.40}: {error}"),
        reply => Ok(reply),
    }
}

/// The value of a field in a section of INFO, if the server has that field.
///
/// # Errors
///
/// As [`call`].
pub fn info(client: &mut Client, section: &str, field: &str) -> anyhow::Result<Option<String>> {
    let Reply::Bulk(text) = call(client, &format!("INFO {section}"))? else { bail!("INFO {section} is no text") };
    let text = String::from_utf8_lossy(&text);
    Ok(text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).map(str::to_owned))
}
