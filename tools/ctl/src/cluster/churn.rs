//! [`Churn`]: splits, merges and moves ranges all the time, among the keys that exist, to try applications against that. It writes no key.

use std::time::Duration;

use anyhow::Context;
use dstore_config::random;
use dstore_resp::Reply;

use super::administer::{NodeName, Operator};
use super::ranges::{Cut, Range, Sharding, describe, escape};

/// The number of ranges wanders between these.
const RANGES_MIN: usize = 4;
const RANGES_MAX: usize = 12;
/// One in so many changes is a move, if a node lacks the range.
const CHANGES_PER_MOVE: usize = 3;
/// Pauses after a change, and after a failure.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// Longer keys are cut at their beginning.
const CUT_BYTES_MAX: usize = 256;

/// See the [module](self).
pub(crate) struct Churn(Sharding);

impl Churn {
    /// Splits until there are enough ranges. `tell` is called with each change.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses to split.
    pub(crate) fn begin(sharding: Sharding, tell: impl Fn(&str)) -> anyhow::Result<Churn> {
        let mut churn = Churn(sharding);
        while churn.0.ranges()?.len() < RANGES_MIN {
            tell(&churn.step()?);
        }
        Ok(churn)
    }

    /// Goes on for ever, also while nodes fail. An `operator` moves replicas. `tell` is called with each change and each failure.
    pub(crate) fn run(mut self, mut operator: Option<Operator>, tell: impl Fn(&str)) -> ! {
        loop {
            let moved = operator.as_mut().and_then(|operator| self.maybe_move(operator).transpose());
            let pause = match moved.unwrap_or_else(|| self.step()) {
                Ok(done) => {
                    tell(&done);
                    PAUSE
                }
                Err(error) => {
                    tell(&format!("failed: {error:#}"));
                    self.0.link().disconnect();
                    PAUSE_AFTER_FAILURE
                }
            };
            std::thread::sleep(pause);
        }
    }

    fn maybe_move(&mut self, operator: &mut Operator) -> anyhow::Result<Option<String>> {
        if below(CHANGES_PER_MOVE)? > 0 {
            return Ok(None);
        }
        let ranges = self.0.ranges()?;
        let Some(range) = one_of(&ranges)? else { return Ok(None) };
        let others =
            Vec::from_iter(self.0.link().addresses().into_keys().filter(|node| !range.replicas().contains(node)));
        let (Some(from), Some(to)) = (one_of(range.replicas())?, one_of(&others)?) else { return Ok(None) };
        let name = |node: &str| node.parse::<NodeName>().map_err(anyhow::Error::msg);
        operator.relocate(range.id(), &name(from)?, &name(to)?, |_| {})?;
        Ok(Some(format!("moved range {} from node {from} to node {to}", range.id())))
    }

    fn step(&mut self) -> anyhow::Result<String> {
        let cuts: Vec<Cut> = self.0.ranges()?.iter().skip(1).map(Range::start).collect();
        let name = |cut: &Cut| describe(cut.db, &escape(&cut.key));
        // The more ranges there are, the likelier a merge.
        if cuts.len() + 1 > RANGES_MIN + below(RANGES_MAX - RANGES_MIN)? {
            let cut = &cuts[below(cuts.len())?];
            return self.0.merge(cut).map(|_| format!("merged at {}", name(cut)));
        }
        let mut cut = self.some_key()?;
        // Without a key that is no cut yet, a cut goes close behind one.
        while cut.key.is_empty() || cuts.contains(&cut) {
            cut.key.push(b'a' + below(26)? as u8);
        }
        self.0.split(&cut).map(|_| format!("split at {}", name(&cut)))
    }

    /// A key that exists; the empty key if there is none.
    fn some_key(&mut self) -> anyhow::Result<Cut> {
        let client = self.0.link().client()?;
        let keyspace = client.call_text(&["INFO", "keyspace"])?;
        let used = keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok());
        let used: Vec<u8> = used.collect();
        let db = one_of(&used)?.copied().unwrap_or(0);
        client.call(&["SELECT", &db.to_string()])?;
        let key = match client.call(&["RANDOMKEY"]).context("cannot find a key")? {
            Reply::Bulk(key) => key[..key.len().min(CUT_BYTES_MAX)].to_vec(),
            _ => Vec::new(),
        };
        Ok(Cut { db, key })
    }
}

fn one_of<T>(all: &[T]) -> anyhow::Result<Option<&T>> {
    Ok(all.get(below(all.len().max(1))?))
}

fn below(bound: usize) -> anyhow::Result<usize> {
    Ok((random::nonzero_u64()? % bound as u64) as usize)
}
