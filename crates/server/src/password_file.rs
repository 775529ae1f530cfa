//! Reads the node's password file again every few seconds.
//!
//! A pipe can be read only once, so its password stays.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use dstore_config::private::reread_password;
use dstore_driver::Mail;
use dstore_net::Mailbox;

/// Interval at which a node reads the file again.
const READ_AGAIN: Duration = Duration::from_secs(2);

/// Starts to read a node's password file again every few seconds. `current` is the password that the node has started with.
///
/// # Errors
///
/// No thread could be started.
pub fn follow(path: PathBuf, current: &str, node: Mailbox<Mail>) -> anyhow::Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    let mut seen = Ok(current.as_bytes().to_vec());
    let mut in_use = current.as_bytes().to_vec();
    let work = move || {
        loop {
            std::thread::sleep(READ_AGAIN);
            let now = reread_password(&path).map_err(|error| format!("{error:#}"));
            match &now {
                Ok(password) if *password != in_use => {
                    in_use.clone_from(password);
                    // Mail is refused only by a loop that has ended.
                    let _ = node.post(Mail::Password(Bytes::from(password.clone())));
                }
                Err(why) if now != seen => tracing::warn!("the password stays as it is: {why}"),
                _ => {}
            }
            seen = now;
        }
    };
    let thread = std::thread::Builder::new().name("password".to_owned()).spawn(work);
    thread.map(drop).context("cannot start the thread that follows the password")
}
