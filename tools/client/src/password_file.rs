//! A tool's password file, which is read again for each connection.
//!
//! A pipe can be read only once, so its password stays.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use dstore_config::private::{read_private, reread_password};
use dstore_import::{Client, Login};

/// A tool's pause after its password was refused. A node delays all logins from an address that sends many wrong passwords.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// The password file of a tool.
pub struct PasswordFile {
    path: PathBuf,
    known: Mutex<Known>,
}

#[derive(Clone)]
struct Known {
    /// The last password that a server has accepted; before that, the first one of the file.
    password: Vec<u8>,
    was_accepted: bool,
}

impl PasswordFile {
    /// `password` is what the file had at the tool's start.
    pub fn new(path: PathBuf, password: Vec<u8>) -> PasswordFile {
        PasswordFile { path, known: Mutex::new(Known { password, was_accepted: false }) }
    }

    /// Logs in with the file as it is now, or else with the last password that worked. So the file and the server may change in any order.
    ///
    /// # Errors
    ///
    /// The server refuses both. If it has let the tool in before, the error lacks the code WRONGPASS, at which tools give up: the password
    /// has been changed, and its file is about to follow.
    pub fn log_in(&self, user: Option<&str>, client: &mut Client) -> anyhow::Result<()> {
        let known = self.known().clone();
        let mut refusal = anyhow!("there is no password");
        for password in self.candidates(known.password) {
            match client.log_in(&Login { user: user.map(str::to_owned), password: Some(password.clone()) }) {
                Ok(()) => {
                    *self.known() = Known { password, was_accepted: true };
                    return Ok(());
                }
                Err(error) if error.to_string().starts_with("WRONGPASS") => refusal = error,
                Err(error) => return Err(error),
            }
        }
        if !known.was_accepted {
            return Err(refusal);
        }
        std::thread::sleep(PAUSE_AFTER_REFUSAL);
        let unusable = reread_password(&self.path).err().map(|why| format!(" ({why:#})")).unwrap_or_default();
        Err(anyhow!("the password is no longer accepted: write the new one into {}{unusable}", self.path.display()))
    }

    fn candidates(&self, last: Vec<u8>) -> Vec<Vec<u8>> {
        let current = reread_password(&self.path).ok();
        // Nodes below feature level 5 take the whole file for the password.
        let whole = current.as_ref().and_then(|_| read_private(&self.path, "password").ok());
        let mut all = Vec::new();
        for password in [current, Some(last), whole.map(|whole| whole.trim_ascii().to_vec())].into_iter().flatten() {
            if !all.contains(&password) {
                all.push(password);
            }
        }
        all
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
