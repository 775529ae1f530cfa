//! [`BackupConfig`]: the settings of the backups and the log archive that the nodes keep themselves.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::period::Period;
use super::settings::Settings;

/// Backups are named by their millisecond, and each reads all data. A shorter interval is surely a mistake.
const INTERVAL_MIN: Period = Period(1000);

/// The effective settings of a node that has `backup_to`.
#[derive(Clone, Debug, PartialEq)]
pub struct BackupConfig {
    /// An absolute path, or a URL. The server checks the URL.
    pub to: String,
    /// The file with the key that encrypts the backups.
    pub key_file: Option<PathBuf>,
    /// The id or peer address of the only node that may run the backups.
    pub node: Option<String>,
    /// The time between two backups.
    pub interval: Duration,
    /// How far back the backups and the archive must reach.
    pub keep_for: Duration,
    /// Bytes of data that a backup reads per second; 0 for no limit.
    pub bytes_per_second: u64,
}

impl BackupConfig {
    /// Returns `None` if `backup_to` is absent.
    pub(super) fn resolve(settings: &Settings) -> anyhow::Result<Option<BackupConfig>> {
        let Some(to) = &settings.backup_to else {
            let dependent = [
                ("backup_key_file", settings.backup_key_file.is_some()),
                ("backup_node", settings.backup_node.is_some()),
                ("backup_every", settings.backup_every.is_some()),
                ("backup_keep_for", settings.backup_keep_for.is_some()),
                ("backup_bytes_per_second", settings.backup_bytes_per_second.is_some()),
            ];
            if let Some((name, _)) = dependent.into_iter().find(|(_, is_given)| *is_given) {
                bail!("{name} has no effect without backup_to: give a directory or s3://BUCKET/PREFIX");
            }
            return Ok(None);
        };
        let (every, keep_for) = (settings.backup_every()?, settings.backup_keep_for()?);
        ensure!(every.0 >= INTERVAL_MIN.0, "backup_every is {every}; it must be at least {INTERVAL_MIN}");
        ensure!(keep_for.0 >= INTERVAL_MIN.0, "backup_keep_for is {keep_for}; it must be at least {INTERVAL_MIN}");
        Ok(Some(BackupConfig {
            to: resolve_place(to, settings.data_dir.as_deref())?,
            key_file: settings.backup_key_file.clone(),
            node: settings.backup_node.clone(),
            interval: Duration::from_millis(every.0),
            keep_for: Duration::from_millis(keep_for.0),
            bytes_per_second: settings.backup_bytes_per_second()?.0,
        }))
    }
}

/// Returns the place as all nodes and tools must spell it: a directory gets its absolute path, without a slash at the end.
fn resolve_place(to: &Path, data_dir: Option<&Path>) -> anyhow::Result<String> {
    let text = to.to_str().context("backup_to is not UTF-8")?;
    ensure!(!text.trim().is_empty(), "backup_to is empty: give a directory or s3://BUCKET/PREFIX, or leave it out");
    ensure!(!text.contains(char::is_control), "backup_to has a control character");
    if text.contains("://") || text.starts_with("s3:") {
        return Ok(text.to_owned());
    }
    let directory: PathBuf = std::path::absolute(to).context("backup_to")?.components().collect();
    let data_dir = data_dir.and_then(|dir| std::path::absolute(dir).ok());
    ensure!(
        data_dir.is_none_or(|dir| !directory.starts_with(&dir) && !dir.starts_with(&directory)),
        "backup_to and data_dir lie inside each other: give the backups a directory of their own"
    );
    directory.into_os_string().into_string().ok().context("backup_to is not UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> anyhow::Result<Option<BackupConfig>> {
        BackupConfig::resolve(&toml::from_str(&format!("data_dir = '/data/node'\n{text}"))?)
    }

    #[test]
    fn one_setting_gives_daily_backups_for_a_week() {
        assert_eq!(resolve("").unwrap(), None);
        let config = resolve("backup_to = '/backup//dstore/'").unwrap().unwrap();
        assert_eq!(config.to, "/backup/dstore");
        assert_eq!((config.interval.as_secs(), config.keep_for.as_secs()), (86_400, 7 * 86_400));
        assert!(Path::new(&resolve("backup_to = 'here'").unwrap().unwrap().to).is_absolute());
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (text, expected) in [
            ("backup_to = ''", "is empty"),
            ("backup_to = \"/a\\r\\nb\"", "control character"),
            ("backup_to = '/data/node/backups'", "inside each other"),
            ("backup_to = '/data'", "inside each other"),
            ("backup_to = '/b'\nbackup_every = '0s'", "at least 1s"),
            ("backup_to = '/b'\nbackup_keep_for = '0d'", "at least 1s"),
            ("backup_key_file = '/key'", "backup_key_file has no effect without backup_to"),
        ] {
            let error = resolve(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
