//! [`RangeChurn`] continuously splits, merges and moves ranges, so that applications can be tested during resharding. It
//! never writes a key.

use std::time::Duration;

use anyhow::Context;
use dstore_config::random;
use dstore_resp::Reply;

use super::administer::{AdminClient, NodeSelector};
use super::ranges::{Range, ShardingClient, SplitKey, escape, format_key};

/// Random splits and merges keep the number of ranges within these bounds.
const RANGES_MIN: usize = 4;
const RANGES_MAX: usize = 12;
/// On average, one in this many random range operations tries to move a replica, and the others split or merge ranges. A move needs a node
/// that has no replica of the chosen range.
const RANGE_CHANGES_PER_REPLICA_MOVE: usize = 3;
/// How long to pause after a successful split, merge or move. `PAUSE_AFTER_FAILURE` applies after a failed one.
const PAUSE_AFTER_CHANGE: Duration = Duration::from_millis(100);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// Split keys are truncated to this length.
const SPLIT_KEY_BYTES_MAX: usize = 256;

/// A generator of random range splits, merges and replica moves.
pub(crate) struct RangeChurn(ShardingClient);

impl RangeChurn {
    /// Splits ranges until there are `RANGES_MIN`. `report` receives a description of each split.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses to split.
    pub(crate) fn start_with_initial_splits(
        sharding: ShardingClient,
        report: impl Fn(&str),
    ) -> anyhow::Result<RangeChurn> {
        let mut churn = RangeChurn(sharding);
        while churn.0.fetch_ranges()?.len() < RANGES_MIN {
            report(&churn.split_or_merge()?);
        }
        Ok(churn)
    }

    /// Splits and merges ranges at random forever, even if nodes fail. Also moves replicas if `operator` is given. `report` receives a
    /// description of each operation and each failure.
    pub(crate) fn run(mut self, mut operator: Option<AdminClient>, report: impl Fn(&str)) -> ! {
        loop {
            let moved = operator.as_mut().and_then(|operator| self.maybe_move_random_replica(operator).transpose());
            let pause = match moved.unwrap_or_else(|| self.split_or_merge()) {
                Ok(done) => {
                    report(&done);
                    PAUSE_AFTER_CHANGE
                }
                Err(error) => {
                    report(&format!("failed: {error:#}"));
                    self.0.connection().disconnect();
                    PAUSE_AFTER_FAILURE
                }
            };
            std::thread::sleep(pause);
        }
    }

    fn maybe_move_random_replica(&mut self, operator: &mut AdminClient) -> anyhow::Result<Option<String>> {
        if random_below(RANGE_CHANGES_PER_REPLICA_MOVE)? > 0 {
            return Ok(None);
        }
        let ranges = self.0.fetch_ranges()?;
        let Some(range) = choose_random(&ranges)? else { return Ok(None) };
        let others = Vec::from_iter(
            self.0.connection().fetch_client_addresses().into_keys().filter(|node| !range.replicas().contains(node)),
        );
        let (Some(from), Some(to)) = (choose_random(range.replicas())?, choose_random(&others)?) else {
            return Ok(None);
        };
        let name = |node: &str| node.parse::<NodeSelector>().map_err(anyhow::Error::msg);
        operator.move_replica(range.id(), &name(from)?, &name(to)?, |_| {})?;
        Ok(Some(format!("moved range {} from node {from} to node {to}", range.id())))
    }

    fn split_or_merge(&mut self) -> anyhow::Result<String> {
        let split_keys: Vec<SplitKey> = self.0.fetch_ranges()?.iter().skip(1).map(Range::start_key).collect();
        let name = |split_key: &SplitKey| format_key(split_key.db, &escape(&split_key.key));
        // The more ranges there are, the likelier a merge.
        if split_keys.len() + 1 > RANGES_MIN + random_below(RANGES_MAX - RANGES_MIN)? {
            let split_key = &split_keys[random_below(split_keys.len())?];
            return self.0.merge(split_key).map(|_| format!("merged at {}", name(split_key)));
        }
        let mut split_key = self.random_key()?;
        // If the key is empty or already a range boundary, append random letters to get a new split key.
        while split_key.key.is_empty() || split_keys.contains(&split_key) {
            split_key.key.push(b'a' + random_below(26)? as u8);
        }
        self.0.split(&split_key).map(|_| format!("split at {}", name(&split_key)))
    }

    /// Picks a random existing key; the empty key if the cluster has no keys.
    fn random_key(&mut self) -> anyhow::Result<SplitKey> {
        let client = self.0.connection().ensure_connected()?;
        let keyspace = client.call_text(&["INFO", "keyspace"])?;
        let used = keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok());
        let used: Vec<u8> = used.collect();
        let db = choose_random(&used)?.copied().unwrap_or(0);
        client.call(&["SELECT", &db.to_string()])?;
        let key = match client.call(&["RANDOMKEY"]).context("cannot find a key")? {
            Reply::Bulk(key) => key[..key.len().min(SPLIT_KEY_BYTES_MAX)].to_vec(),
            _ => Vec::new(),
        };
        Ok(SplitKey { db, key })
    }
}

fn choose_random<T>(all: &[T]) -> anyhow::Result<Option<&T>> {
    Ok(all.get(random_below(all.len().max(1))?))
}

fn random_below(bound: usize) -> anyhow::Result<usize> {
    Ok((random::nonzero_u64()? % bound as u64) as usize)
}
