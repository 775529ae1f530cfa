//! The file of the Unix socket for clients: what may be at its path, and who may connect.
//!
//! The event loop removes the file when it stops. A node that is killed leaves it behind.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::Path;

use anyhow::Context;

use crate::config::SocketConfig;

/// Whether a dead process has left a socket at this path.
///
/// # Errors
///
/// Something else is there, which must stay: [`ErrorKind::AddrInUse`] if it is a socket in use.
pub fn is_stale(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::other("a file that is no socket is there"));
        }
        Ok(_) => {}
    }
    // A listener refuses a socket of another type with an error of its own. So this never waits, and its server sees no client.
    match UnixDatagram::unbound()?.connect(path) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
        Err(error) if error.raw_os_error() != Some(libc::EPROTOTYPE) => Err(error),
        _ => Err(io::Error::new(ErrorKind::AddrInUse, "another process listens there")),
    }
}

/// Removes a stale socket, and checks that a new one can be made.
///
/// # Errors
///
/// The path is taken, or its directory cannot be written.
pub fn make_way(path: &Path) -> anyhow::Result<()> {
    let clear = || {
        if is_stale(path)? {
            fs::remove_file(path)?;
        }
        let _listener = UnixListener::bind(path)?;
        fs::remove_file(path)
    };
    clear().with_context(|| format!("cannot listen on {}", path.display()))
}

/// Gives the new socket its permissions. Until then the umask keeps all others out.
///
/// # Errors
///
/// The system refuses it.
pub fn permit(SocketConfig { path, mode }: &SocketConfig) -> anyhow::Result<()> {
    if mode.0 == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode.0))
        .with_context(|| format!("cannot set the permissions of {}", path.display()))
}
