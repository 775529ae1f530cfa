//! The setting `config_set`: values that a node starts with, for the settings that CONFIG SET changes on one node.

use anyhow::{anyhow, bail};
use dstore_node::check_setting;

/// Reads entries such as `timeout 300`, as in a redis.conf; `timeout=300` is understood too. Returns names and values.
pub(super) fn resolve(entries: &[String]) -> anyhow::Result<Vec<(String, String)>> {
    let mut all: Vec<(String, String)> = Vec::new();
    for (entry, number) in entries.iter().zip(1..) {
        let is_separator = |letter: char| letter.is_whitespace() || letter == '=';
        // An entry may contain a password by mistake, so no error repeats a value.
        let Some((name, value)) = entry.trim_start().split_once(is_separator) else {
            bail!("entry {number} of config_set has no value: write a name and a value, such as \"timeout 300\"");
        };
        let name = name.to_ascii_lowercase().replace('_', "-");
        let value = value.trim_matches(is_separator).trim_matches(['"', '\'']);
        check_setting(&name, value).map_err(|why| anyhow!("config_set: {name}: {why}"))?;
        if all.iter().any(|(known, _)| *known == name) {
            bail!("config_set: {name} is set twice; remove one");
        }
        all.push((name, value.to_owned()));
    }
    Ok(all)
}
