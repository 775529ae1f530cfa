//! Protects what other users of the machine must not see: secrets in files, passwords on command lines, and the data itself.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, anyhow, bail};
use rustix::fs::Mode;

use crate::secret_text;

/// A larger file is not a secret but was given by mistake.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Files and directories created from now on are accessible only to their owner.
pub fn keep_to_ourselves() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Reads a file with one password or token: its only line besides comments and blank lines.
///
/// # Errors
///
/// As [`read_private`]; or it is not clear what in the file is meant.
pub fn read_secret(path: &Path, what: &str) -> anyhow::Result<Vec<u8>> {
    let (bytes, shown) = (read_private(path, what)?, path.display());
    let lines = secret_text::lines(&bytes).map_err(|why| anyhow!("{shown} {why}"))?;
    match &lines[..] {
        [] if bytes.trim_ascii().is_empty() => Ok(Vec::new()),
        [] => bail!("{shown} has only comments, and no {what}"),
        [line] if line.before_comment() != line.text => {
            bail!("{shown} line {}: a comment follows the {what}; move it to a line of its own", line.number)
        }
        [line] => Ok(line.text.clone().into_bytes()),
        [first, second, ..] => bail!(
            "{shown}: line {} or line {} may be the {what}; remove the other one, or begin it with #",
            first.number,
            second.number
        ),
    }
}

/// Reads a password file that may have changed.
///
/// # Errors
///
/// The file is unreadable, is no regular file, or is empty. An empty file is being written, and must never mean that no password is needed.
pub fn reread_password(path: &Path) -> anyhow::Result<Vec<u8>> {
    anyhow::ensure!(path.is_file(), "{} is no file", path.display());
    let password = read_secret(path, "password")?;
    anyhow::ensure!(!password.is_empty(), "{} is empty", path.display());
    Ok(password)
}

/// Reads a private key in the PEM format, which ignores text around the key.
///
/// # Errors
///
/// As [`read_private`].
pub fn read_key(path: &Path, what: &str) -> anyhow::Result<Vec<u8>> {
    Ok(secret_text::decode(&read_private(path, what)?).trim_ascii().into())
}

/// Reads a file that only its owner may read. `what` describes it in errors.
///
/// # Errors
///
/// It cannot be read, is too large, or other users can read or change it.
pub fn read_private(path: &Path, what: &str) -> anyhow::Result<Vec<u8>> {
    let shown = path.display();
    let file = File::open(path).with_context(|| format!("cannot read the {what} {shown}"))?;
    check_private(&file, path, what)?;
    let mut bytes = Vec::new();
    file.take(SECRET_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .with_context(|| format!("cannot read the {what} {shown}"))?;
    if bytes.len() as u64 > SECRET_BYTES_MAX {
        bail!("{shown} is too long for a {what}: {SECRET_BYTES_MAX} bytes at most");
    }
    Ok(bytes)
}

/// Checks that only its owner can read or change an open file.
///
/// # Errors
///
/// Others can; the message explains how to fix it.
pub(crate) fn check_private(file: &File, path: &Path, what: &str) -> anyhow::Result<()> {
    let metadata = file.metadata().with_context(|| format!("cannot look at the {what} {}", path.display()))?;
    let mode = metadata.permissions().mode() & 0o777;
    // Files of a service often belong to root and are readable for the service's group.
    let given_by_root = metadata.uid() == 0 && !rustix::process::geteuid().is_root();
    if mode & (if given_by_root { 0o037 } else { 0o077 }) != 0 {
        bail!(
            "other users can read or change the {what} {path} (mode {mode:04o}): chmod 600 {path}",
            path = path.display()
        );
    }
    Ok(())
}

/// Removes the values of `--requirepass` and `--join-token`, and the logins of URLs, from `/proc/PID/cmdline`, which every user can read, by overwriting it in this
/// process's memory.
///
/// # Errors
///
/// The system does not allow it.
pub fn hide_password() -> io::Result<()> {
    let arguments = std::fs::read("/proc/self/cmdline")?;
    let spots = passwords_in(&arguments);
    if spots.is_empty() {
        return Ok(());
    }
    // Field 48 is the address of the arguments. The second field is the program's name in parentheses and may contain spaces.
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let begin = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_ascii_whitespace().nth(45));
    let begin: u64 = begin.and_then(|field| field.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    let mut memory = File::options().write(true).open("/proc/self/mem")?;
    for (at, length) in spots {
        memory.seek(SeekFrom::Start(begin + at as u64))?;
        memory.write_all(&vec![b'*'; length])?;
    }
    Ok(())
}

/// The offsets and lengths of passwords in the zero-terminated arguments.
fn passwords_in(arguments: &[u8]) -> Vec<(usize, usize)> {
    const FLAGS: [&[u8]; 2] = [b"--requirepass", b"--join-token"];
    let (mut spots, mut at, mut follows) = (Vec::new(), 0, false);
    for argument in arguments.split(|byte| *byte == 0) {
        match FLAGS.iter().find_map(|flag| argument.strip_prefix(*flag)) {
            _ if std::mem::take(&mut follows) => spots.push((at, argument.len())),
            Some([]) => follows = true,
            Some([b'=', value @ ..]) => spots.push((at + argument.len() - value.len(), value.len())),
            _ => spots.extend(login_in(argument).map(|(start, length)| (at + start, length))),
        }
        at += argument.len() + 1;
    }
    spots
}

/// The text without the logins of the URLs on the command line. Errors repeat arguments, and end up in logs.
pub fn without_logins(text: &str) -> String {
    std::env::args_os().fold(text.to_owned(), |text, argument| {
        let argument = argument.to_string_lossy();
        match login_in(argument.as_bytes()) {
            Some((start, length)) => text.replace(&format!("://{}@", &argument[start..start + length]), "://***@"),
            None => text,
        }
    })
}

/// The offset and length of all from the first user of a list of URLs to the last password.
fn login_in(argument: &[u8]) -> Option<(usize, usize)> {
    let start = argument.windows(3).position(|window| window == b"://")? + 3;
    Some((start, argument[start..].iter().rposition(|byte| *byte == b'@')?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_that_others_can_read_or_change_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("secret");
        std::fs::write(&path, " hunter2 \n").unwrap();
        let read_with = |mode| {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            read_secret(&path, "password").map_err(|error| error.to_string())
        };
        for mode in [0o600, 0o400, 0o700] {
            assert_eq!(read_with(mode).unwrap(), b"hunter2");
        }
        for mode in [0o666, 0o644, 0o640, 0o602] {
            let error = read_with(mode).unwrap_err();
            assert!(error.contains(&format!("(mode {mode:04o}): chmod 600 {}", path.display())), "{error}");
        }
        std::fs::write(&path, vec![b'x'; 70_000]).unwrap();
        assert!(read_with(0o600).unwrap_err().contains("too long"));
    }

    #[test]
    fn passwords_are_found_among_the_arguments() {
        let found = |arguments: &str| {
            let arguments = arguments.replace(' ', "\0");
            let text = |(at, length): (usize, usize)| arguments[at..at + length].to_owned();
            passwords_in(arguments.as_bytes()).into_iter().map(text).collect::<Vec<_>>()
        };
        assert_eq!(found("dstore start --requirepass a --listen b:1 "), ["a"]);
        assert_eq!(found("dstore start --requirepass=abc "), ["abc"]);
        assert_eq!(found("dstore start --requirepass --requirepass "), ["--requirepass"]);
        assert_eq!(found("dstore backup s3://b --connect redis://u:p@a:1 "), ["u:p"]);
        assert_eq!(found("dstore start --join-token 12 --join a:1 "), ["12"]);
        assert_eq!(found("dstore start --requirepass-file f --listen b:1 "), [] as [&str; 0]);
        assert_eq!(found("dstore start --requirepass"), [] as [&str; 0]);
    }
}
