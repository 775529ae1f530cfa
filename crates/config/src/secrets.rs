//! The cluster's secrets, in a file that the node reads again when it changes.
//!
//! Each line that is no comment is a secret. A node accepts all of them, and begins with the first when it connects to others. So the secret of a running cluster
//! can be changed: give every node the new secret with the old one below it, then remove the old one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use dstore_rpc::{Secret, Secrets};

use crate::data_dir::write_beside;
use crate::secret_text::{self, Line};
use crate::{private, random};

/// Interval at which the file is read again.
const READ_AGAIN: Duration = Duration::from_secs(2);

/// More secrets are a mistake, and each costs a little at every connection.
const SECRETS_MAX: usize = 8;

/// Ends every message about a missing or invalid secret.
pub(crate) const HOW_TO_MAKE_A_SECRET: &str =
    "make one with: (umask 077; head -c 32 /dev/urandom | base64 > FILE), and copy it to all nodes";

/// A new random secret.
///
/// # Errors
///
/// The system provides no random numbers.
pub fn draw() -> anyhow::Result<Secrets> {
    Ok(Secret::new(&random::bytes::<32>()?)?.into())
}

/// Reads the secrets in a file.
///
/// # Errors
///
/// It cannot be read, or one of them is too short.
pub fn read(path: &Path) -> anyhow::Result<Secrets> {
    read_all(path).map(Secrets::new)
}

/// Takes in the file as it is now, for a tool. The secrets stay if it cannot be used, or is a pipe, which can be read only once.
pub fn read_again(path: &Path, secrets: &Secrets) {
    if let Some(Ok(now)) = path.is_file().then(|| read_all(path)) {
        secrets.replace(now);
    }
}

fn read_all(path: &Path) -> anyhow::Result<Vec<Secret>> {
    let bytes = private::read_private(path, "cluster secret").map_err(|error| {
        match error.downcast_ref::<std::io::Error>() {
            Some(_) => {
                error.context(format!("cannot read the cluster secret {}; {HOW_TO_MAKE_A_SECRET}", path.display()))
            }
            None => error,
        }
    })?;
    parse(&bytes).with_context(|| format!("{} holds no secret; {HOW_TO_MAKE_A_SECRET}", path.display()))
}

fn parse(bytes: &[u8]) -> anyhow::Result<Vec<Secret>> {
    // Release 0.2.0 gives an invited node a file in UTF-16BE without the last byte of its line feed.
    let text = match bytes {
        [0xFE, 0xFF, .., 0] if bytes.len() % 2 == 1 => &bytes[..bytes.len() - 1],
        _ => bytes,
    };
    // Random bytes that were not encoded as text are one secret, whatever line feeds they contain.
    let Ok(lines) = secret_text::lines(text) else { return Ok(vec![Secret::new(bytes.trim_ascii())?]) };
    if lines.is_empty() {
        bail!("it is empty, or has only comments");
    }
    if lines.len() > SECRETS_MAX {
        bail!("it has {} lines: each is a secret, and {SECRETS_MAX} are the most", lines.len());
    }
    let secret =
        |line: &Line| Secret::new(line.before_comment().as_bytes()).with_context(|| format!("line {}", line.number));
    lines.iter().map(secret).collect()
}

/// What an invited node is told, to be stored line by line.
pub fn to_tell(secrets: &[Secret]) -> Vec<Bytes> {
    secrets.iter().map(|secret| Bytes::copy_from_slice(secret.reveal())).collect()
}

/// Stores the secrets that this node was told, so that [`read`] finds them.
///
/// # Errors
///
/// The file cannot be written.
pub fn write(path: &Path, secrets: &[Bytes]) -> anyhow::Result<()> {
    let name =
        path.file_name().and_then(|name| name.to_str()).context("the file for the cluster secret has no name")?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    write_beside(dir, name, secrets.join(&b'\n'))
        .with_context(|| format!("cannot write the cluster secret to {}", path.display()))
}

/// Starts to read the file again every few seconds.
///
/// # Errors
///
/// No thread could be started.
pub fn follow(path: PathBuf, secrets: Secrets) -> anyhow::Result<()> {
    if let Some(warning) = stray_line_in(&path) {
        tracing::warn!("{warning}");
    }
    let mut follower = Follower { path, secrets, error: String::new() };
    let work = move || {
        loop {
            std::thread::sleep(READ_AGAIN);
            match follower.look() {
                Some(Ok(line)) => tracing::info!("{line}"),
                Some(Err(line)) => tracing::warn!("{line}"),
                None => {}
            }
        }
    };
    let thread = std::thread::Builder::new().name("secrets".to_owned()).spawn(work);
    thread.map(drop).context("cannot start the thread that follows the secrets")
}

/// A warning if one of several secrets has spaces. Only the operator knows whether it is a passphrase or a note.
fn stray_line_in(path: &Path) -> Option<String> {
    let lines = secret_text::lines(&private::read_private(path, "cluster secret").ok()?).ok()?;
    let words = lines.iter().find(|line| lines.len() > 1 && line.before_comment().contains(' '))?;
    Some(format!(
        "{} line {} is accepted as a cluster secret; if it is a note, begin it with #",
        path.display(),
        words.number
    ))
}

struct Follower {
    path: PathBuf,
    secrets: Secrets,
    /// The last error that was reported.
    error: String,
}

impl Follower {
    /// Takes in the file as it is now. Returns a line for the log if something is new.
    fn look(&mut self) -> Option<Result<String, String>> {
        match read_all(&self.path) {
            Ok(now) => {
                self.error.clear();
                if now[..] == self.secrets.get()[..] {
                    return None;
                }
                let line = format!("the cluster secret has changed: {} accepted from now on", now.len());
                self.secrets.replace(now);
                if let Some(warning) = stray_line_in(&self.path) {
                    tracing::warn!("{warning}");
                }
                Some(Ok(line))
            }
            Err(error) => {
                let error = format!("the cluster secret stays as it is: {error:#}");
                let is_new = self.error != error;
                self.error.clone_from(&error);
                is_new.then_some(Err(error))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const OLD: &str = "0123456789abcdef0123456789abcdef";
    const NEW: &str = "a secret that nobody knows yet";

    fn file(text: impl AsRef<[u8]>) -> (tempfile::TempDir, PathBuf) {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("secret");
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        (scratch, path)
    }

    fn secret(text: impl AsRef<[u8]>) -> Secret {
        Secret::new(text.as_ref()).unwrap()
    }

    #[test]
    fn a_comment_is_no_secret() {
        let (_scratch, path) = file(format!("# DSTORE cluster secret\r\n{OLD}\r\n#{NEW}\r\n"));
        assert_eq!((read_all(&path).unwrap(), stray_line_in(&path)), (vec![secret(OLD)], None));
        for text in ["# DSTORE cluster secret", "\u{feff}# DSTORE cluster secret", "short # DSTORE cluster secret"] {
            assert!(parse(text.as_bytes()).is_err(), "{text}");
        }
        let (_scratch, path) = file(format!("{OLD}\nDSTORE cluster secret"));
        assert!(stray_line_in(&path).unwrap().contains("line 2 is accepted"));
    }

    #[test]
    fn a_comment_in_another_syntax_is_no_secret() {
        for other in
            ["// DSTORE cluster secret", "; a note", "-- a note", "-----BEGIN SECRET-----", "=================", "```"]
        {
            assert_eq!(parse(format!("{other}\n{OLD}\n{other}\n").as_bytes()).unwrap(), [secret(OLD)], "{other}");
            assert!(parse(other.as_bytes()).is_err(), "{other}");
        }
    }

    #[test]
    fn a_secret_is_the_same_however_it_was_saved_also_for_an_invited_node() {
        let texts = [format!("\u{feff}{OLD}"), format!("# für alle\n{OLD}"), format!("{OLD} # since May")];
        let wide = format!("\u{feff}{OLD}\r\n");
        let wide = [u16::to_le_bytes, u16::to_be_bytes].map(|order| wide.encode_utf16().flat_map(order).collect());
        for text in texts.map(String::into_bytes).into_iter().chain(wide) {
            let (_scratch, path) = file(&text);
            let secrets = read_all(&path).unwrap();
            assert_eq!(secrets, [secret(OLD)]);
            assert_eq!(parse(text.trim_ascii()).unwrap(), secrets, "as release 0.2.0 stores it for an invited node");
            write(&path, &to_tell(&secrets)).unwrap();
            assert_eq!(read_all(&path).unwrap(), secrets);
        }
    }

    #[test]
    fn each_line_is_a_secret_unless_the_file_is_no_text() {
        let (_scratch, path) = file(format!("\n  {NEW}  \n\n{OLD}\r\n"));
        assert_eq!(read_all(&path).unwrap(), [secret(NEW), secret(OLD)]);
        let random = [7, b'\n', 200, 3, 4, 5, 6, 7, 8, 9, 0, 1, 2, 3, b'\n', 5, 6];
        let (_scratch, path) = file(random);
        assert_eq!(read_all(&path).unwrap(), [secret(random)]);
        let like_utf16 = Vec::from_iter([0xff, 0xfe].into_iter().chain(0x41..0x5f_u8));
        assert_eq!(parse(&like_utf16).unwrap(), [secret(&like_utf16)]);
        for wrong in [String::new(), "short\n".to_owned(), format!("{OLD}\nshort"), format!("{OLD}\n").repeat(9)] {
            let (_scratch, path) = file(&wrong);
            assert!(read_all(&path).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn what_a_node_was_told_is_read_again() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("SECRET");
        for told in [&[NEW.as_bytes(), OLD.as_bytes()][..], &[&[7, b'\n', 200, 3, 4, 5, 6, 7, 8, 9, 0, 1, 2, 3, 4, 5]]]
        {
            let told: Vec<Bytes> = told.iter().map(|secret| Bytes::copy_from_slice(secret)).collect();
            write(&path, &told).unwrap();
            assert_eq!(read_all(&path).unwrap(), told.iter().map(secret).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_running_node_takes_in_a_changed_file_and_keeps_its_secrets_if_that_is_wrong() {
        let (_scratch, path) = file(OLD);
        let mut follower = Follower { path: path.clone(), secrets: read(&path).unwrap(), error: String::new() };
        assert_eq!(follower.look(), None);
        std::fs::write(&path, "short").unwrap();
        assert!(matches!(follower.look(), Some(Err(error)) if error.contains("stays as it is")));
        assert_eq!(follower.look(), None, "it is said once");
        assert_eq!(follower.secrets.get()[..], [secret(OLD)]);
        std::fs::write(&path, format!("{NEW}\n{OLD}\n")).unwrap();
        assert!(matches!(follower.look(), Some(Ok(line)) if line.contains("2 accepted")));
        assert_eq!(follower.secrets.get()[..], [secret(NEW), secret(OLD)]);
        assert_eq!(follower.look(), None);
    }
}
