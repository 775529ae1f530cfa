//! The options of the benchmarks. They are variables of the environment, so that `make bench` passes them on.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::Context;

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

/// `BASE`: another build of dstore to compare with.
pub fn base() -> Option<PathBuf> {
    text("BASE").map(PathBuf::from)
}
