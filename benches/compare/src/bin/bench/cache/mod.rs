//! A cache beside Redis 8.8: the [hit ratios](hits) of all policies, and a [flood] of one database beside a queue in another.
//!
//! `ROWS` names layouts, policies and patterns; `flood` counts as a pattern. A row runs if it matches one named word of each kind.
//! The results are counts, so the benchmark fails if one is out of bounds.

mod flood;
mod hits;
mod layout;
mod patterns;
mod pool;

use anyhow::ensure;
use dstore_bench::options;
use dstore_bench::report::print_ratios;

use self::layout::{LAYOUTS, Layout};
use self::patterns::{PATTERNS, Pattern};

const POLICIES: [&str; 7] =
    ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];

/// What a part of the benchmark has found.
#[derive(Default)]
struct Outcome {
    ratios: Vec<(String, f64)>,
    /// One sentence for each result that is out of bounds.
    faults: Vec<String>,
}

/// The rows that `ROWS` asks for.
#[derive(Debug, PartialEq)]
struct Choice {
    layouts: Vec<&'static str>,
    policies: Vec<&'static str>,
    patterns: Vec<&'static str>,
}

impl Choice {
    fn of(words: &[String]) -> anyhow::Result<Choice> {
        let layouts = LAYOUTS.map(Layout::name);
        let patterns = [&PATTERNS.map(Pattern::name)[..], &["flood"]].concat();
        // A policy also answers to each half of its name, such as `volatile` or `lru`.
        let is_called = |name: &str, word: &String| name == word || name.split('-').any(|half| half == word);
        let all = [&layouts[..], &POLICIES, &patterns].concat();
        for word in words {
            ensure!(all.iter().any(|name| is_called(name, word)), "ROWS has `{word}`; it takes {}", all.join(" "));
        }
        let among = |names: &[&'static str]| {
            let named = names.iter().copied().filter(|name| words.iter().any(|word| is_called(name, word)));
            Some(Vec::from_iter(named)).filter(|named| !named.is_empty()).unwrap_or_else(|| names.to_vec())
        };
        Ok(Choice { layouts: among(&layouts), policies: among(&POLICIES), patterns: among(&patterns) })
    }

    fn layouts(&self) -> impl Iterator<Item = Layout> {
        LAYOUTS.into_iter().filter(|layout| self.layouts.contains(&layout.name()))
    }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (choice, mut outcome) = (Choice::of(&options::words("ROWS"))?, Outcome::default());
    if choice.patterns != ["flood"] {
        hits::run(&choice, &mut outcome)?;
    }
    if choice.patterns.contains(&"flood") && choice.policies.contains(&flood::POLICY) {
        for layout in choice.layouts().filter(|layout| *layout != Layout::Failover) {
            // The hit ratios took minutes, so an error here must not lose their closing lines.
            if let Err(error) = flood::run(layout, &mut outcome) {
                outcome.faults.push(format!("flood-{}: {error:#}", layout.name()));
            }
        }
    }
    ensure!(!outcome.ratios.is_empty() || !outcome.faults.is_empty(), "ROWS leaves nothing to measure");
    println!();
    print_ratios(&outcome.ratios);
    ensure!(outcome.faults.is_empty(), "out of bounds:\n{}", outcome.faults.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_one_kind_add_rows_and_words_of_another_narrow_them() {
        let choice = Choice::of(&["lru", "one", "six"].map(str::to_owned)).unwrap();
        assert_eq!(choice.layouts, ["one", "six"]);
        assert_eq!(choice.policies, ["allkeys-lru", "volatile-lru"]);
        assert_eq!(choice.patterns.len(), PATTERNS.len() + 1);
        assert!(Choice::of(&["lur".to_owned()]).is_err());
    }
}
