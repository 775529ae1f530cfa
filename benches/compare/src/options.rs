//! The options of the benchmarks. They are variables of the environment, so that `make bench` passes them on.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use dstore_testkit::delays::Delays;

/// The usual number of rounds. It is odd, so that one is in the middle.
pub const ROUNDS: usize = 7;

/// The value of a variable, unless it is missing or empty.
pub fn text(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// The words of a variable. Spaces or commas separate them.
pub fn words(name: &str) -> Vec<String> {
    let text = text(name).unwrap_or_default();
    text.split([' ', ',']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// The number in a variable, or `otherwise`.
///
/// # Errors
///
/// The variable holds something else than a positive number.
pub fn number(name: &str, otherwise: usize) -> anyhow::Result<usize> {
    let Some(text) = text(name) else { return Ok(otherwise) };
    text.parse().map(NonZeroUsize::get).ok().with_context(|| format!("{name} must be a positive number, not `{text}`"))
}

/// The rows of a table whose names begin with a word of `ROWS`. Without that variable, all of them.
///
/// # Errors
///
/// A word matches no row.
pub fn rows<T: Copy>(table: &[T], name: impl Fn(&T) -> &str) -> anyhow::Result<Vec<T>> {
    choose(table, name, &words("ROWS"))
}

fn choose<T: Copy>(table: &[T], name: impl Fn(&T) -> &str, words: &[String]) -> anyhow::Result<Vec<T>> {
    let names = Vec::from_iter(table.iter().map(&name));
    for word in words {
        ensure!(names.iter().any(|name| name.starts_with(word)), "no row begins with `{word}`: {}", names.join(" "));
    }
    let is_wanted = |row: &T| words.is_empty() || words.iter().any(|word| name(row).starts_with(word));
    Ok(table.iter().copied().filter(is_wanted).collect())
}

/// `SYNC_MS` and `ROUND_TRIP_MS`: a slower disk and network.
///
/// # Errors
///
/// One of them is no time.
pub fn delays() -> anyhow::Result<Delays> {
    let read = |name| {
        let Some(text) = text(name) else { return Ok(Duration::ZERO) };
        let time = text.parse::<f64>().ok().and_then(|ms| Duration::try_from_secs_f64(ms / 1e3).ok());
        time.with_context(|| format!("{name} must be a number of milliseconds, not `{text}`"))
    };
    Ok(Delays { sync: read("SYNC_MS")?, round_trip: read("ROUND_TRIP_MS")? })
}

/// The words of `BESIDE`, which must be among `known`. Without that variable, `usual`.
///
/// # Errors
///
/// A word is not known.
pub fn beside(known: &[&str], usual: &[&str]) -> anyhow::Result<Vec<String>> {
    let chosen = words("BESIDE");
    ensure!(chosen.iter().all(|word| known.contains(&word.as_str())), "BESIDE takes {}", known.join(" "));
    Ok(if chosen.is_empty() { usual.iter().map(|word| (*word).to_owned()).collect() } else { chosen })
}

/// `BASE`: another build of dstore to compare with.
pub fn base() -> Option<PathBuf> {
    text("BASE").map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_chosen_by_their_beginning_and_a_stray_word_is_refused() {
        let chosen = |words: &[&str]| {
            let words = Vec::from_iter(words.iter().map(|word| word.to_string()));
            choose(&["get-c1", "get-p16", "tls-get"], |name| name, &words).ok()
        };
        assert_eq!(chosen(&[]), Some(vec!["get-c1", "get-p16", "tls-get"]));
        assert_eq!(chosen(&["get"]), Some(vec!["get-c1", "get-p16"]));
        assert_eq!(chosen(&["get", "p16"]), None);
    }
}
