//! Lets a long-running tool survive a password rotation: its password file is read again for each connection.
//!
//! The last accepted password is always kept as a fallback. That also covers a pipe, which can be read only once.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use dstore_config::private::reread_password;
use dstore_resp_client::{Client, Login, has_error_code};

/// How long a tool waits after a node has rejected its password. The tool slows down because a node delays all logins from an address that
/// sends many wrong passwords.
const PAUSE_AFTER_AUTH_FAILURE: Duration = Duration::from_secs(1);

/// The password file of a tool.
pub struct PasswordFile {
    path: PathBuf,
    cached: Mutex<CachedPassword>,
}

#[derive(Clone)]
struct CachedPassword {
    /// The last password that a server has accepted; initially the password read at startup.
    password: Vec<u8>,
    was_accepted: bool,
}

impl PasswordFile {
    /// Tracks the file at `path`, from which the caller has already read `password`.
    pub fn new(path: PathBuf, password: Vec<u8>) -> PasswordFile {
        PasswordFile { path, cached: Mutex::new(CachedPassword { password, was_accepted: false }) }
    }

    /// Authenticates with the password that is now in the file, and falls back to the last password that a server accepted. An operator who
    /// rotates the password can therefore update the file and the server in either order.
    ///
    /// # Errors
    ///
    /// The server rejects both passwords. After an earlier successful login, the error omits the code WRONGPASS, so
    /// that callers retry: a rotation is probably about to update the file.
    pub fn log_in(&self, user: Option<&str>, client: &mut Client) -> anyhow::Result<()> {
        let cached = self.lock_cached_password().clone();
        let mut refusal = anyhow!("there is no password");
        for password in self.candidate_passwords(cached.password) {
            match client.log_in(&Login { user: user.map(str::to_owned), password: Some(password.clone()) }) {
                Ok(()) => {
                    *self.lock_cached_password() = CachedPassword { password, was_accepted: true };
                    return Ok(());
                }
                Err(error) if has_error_code(&error, "WRONGPASS") => refusal = error,
                Err(error) => return Err(error),
            }
        }
        if !cached.was_accepted {
            return Err(refusal);
        }
        std::thread::sleep(PAUSE_AFTER_AUTH_FAILURE);
        let unusable = reread_password(&self.path).err().map(|why| format!(" ({why:#})")).unwrap_or_default();
        Err(anyhow!("the password is no longer accepted: write the new one into {}{unusable}", self.path.display()))
    }

    fn candidate_passwords(&self, last: Vec<u8>) -> Vec<Vec<u8>> {
        let changed = reread_password(&self.path).ok().filter(|current| *current != last);
        changed.into_iter().chain([last]).collect()
    }

    fn lock_cached_password(&self) -> MutexGuard<'_, CachedPassword> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
