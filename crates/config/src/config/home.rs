//! Paths that were meant for a shell, which does not see them in a file or in `--data-dir=~/data`.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// Replaces a leading `~` or `$HOME`. A path that exists as it is written stays: a node may have its data there.
pub(super) fn expand(path: &Path, home: Option<&Path>) -> anyhow::Result<PathBuf> {
    let (mut parts, shown) = (path.iter(), path.display());
    match parts.next().and_then(|first| first.to_str()) {
        _ if path.exists() => Ok(path.to_owned()),
        Some("~" | "$HOME" | "${HOME}") => Ok(home
            .with_context(|| format!("{shown}: this user has no home directory; write the whole path"))?
            .join(parts)),
        Some(first) if first.starts_with(['~', '$']) => {
            bail!("{shown}: {first} is not replaced here; write the whole path")
        }
        _ => Ok(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_directory_is_named_after_a_tilde_or_a_variable() {
        let expanded = |path: &str| expand(Path::new(path), Some(Path::new("/me"))).ok();
        ["~/d", "$HOME/d", "${HOME}/d"].iter().for_each(|path| assert_eq!(expanded(path), Some("/me/d".into())));
        ["d/~", "./~d"].iter().for_each(|path| assert_eq!(expanded(path), Some(path.into())));
        ["~other/d", "${DATA}"].iter().for_each(|path| assert_eq!(expanded(path), None));
    }
}
