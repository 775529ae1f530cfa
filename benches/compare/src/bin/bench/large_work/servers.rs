//! [`Servers`]: three nodes or one Redis with a section's data, and what they count.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use dstore_bench::usage;
use dstore_testkit::client::Reply;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;
use tempfile::TempDir;

use super::Settings;
use super::connection::{Address, Connection, Request};
use super::table::Section;
use crate::commands::host::{COMPLETE_ANSWERS, NO_REWRITES};
use crate::commands::table::Step;
use crate::commands::values::Values;
use crate::contender::{Contender, Setup};
use crate::search::side::{Side, shared_directory};

/// A fill sends so many members before it waits for their replies.
const FILL_MEMBERS_MAX: usize = 2_000;

/// Servers are at rest if they use less than a tenth of a core during one look. Nobody waits for more than so many looks.
const REST_LOOK: Duration = Duration::from_millis(250);
const REST_LOOKS_MAX: usize = 240;

const APPLIED_LOOK: Duration = Duration::from_millis(20);

/// What runs a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layout {
    Redis,
    OneRange,
    SixRanges,
}

impl Layout {
    pub(super) fn name(self) -> &'static str {
        match self {
            Layout::Redis => "redis",
            Layout::OneRange => "one",
            Layout::SixRanges => "six",
        }
    }
}

enum Processes {
    Nodes(Box<Cluster>),
    Redis {
        _server: Contender,
    },
    /// The server comes first, since it must end before its files go.
    Oracle {
        _server: Server,
        _scratch: Scratch,
        _shared: TempDir,
    },
}

/// See the [module](self).
pub(super) struct Servers {
    processes: Processes,
    addresses: Vec<Address>,
    pids: Vec<u32>,
    patience: Duration,
}

/// The counters of all nodes at one moment. Redis has none.
#[derive(Default)]
pub(super) struct Counters {
    /// The highest term of each range.
    terms: BTreeMap<u64, u64>,
    /// The highest commit index of each range, and the lowest applied one.
    committed: BTreeMap<u64, u64>,
    applied: BTreeMap<u64, u64>,
    /// The number of long turns by their upper bounds in milliseconds. None if the program does not count them.
    long_turns: Option<BTreeMap<u64, u64>>,
}

impl Counters {
    fn add(&mut self, info: &str) {
        for (name, value) in info.lines().filter_map(|line| line.split_once(':')) {
            let pairs = value.split(',').filter_map(|pair| pair.split_once('='));
            let numbers = BTreeMap::from_iter(pairs.filter_map(|(name, it)| Some((name, it.parse::<u64>().ok()?))));
            if name == "dstore_long_turns" {
                let turns = self.long_turns.get_or_insert_default();
                for (bound, count) in
                    numbers.iter().filter_map(|(it, count)| Some((it.strip_prefix("le_")?.parse().ok()?, count)))
                {
                    *turns.entry(bound).or_default() += count;
                }
            } else if name.starts_with("raft_range")
                && let [Some(&id), Some(&term), Some(&commit), Some(&applied)] =
                    ["id", "term", "commit", "applied"].map(|field| numbers.get(field))
            {
                self.terms.entry(id).and_modify(|it| *it = term.max(*it)).or_insert(term);
                self.committed.entry(id).and_modify(|it| *it = commit.max(*it)).or_insert(commit);
                self.applied.entry(id).and_modify(|it| *it = applied.min(*it)).or_insert(applied);
            }
        }
    }

    /// The terms that have begun since `before`, in the ranges that existed then.
    pub(super) fn elections_since(&self, before: &Counters) -> u64 {
        before.terms.iter().filter_map(|(range, then)| self.terms.get(range)?.checked_sub(*then)).sum()
    }

    /// An upper bound of the longest turn since `before`, in milliseconds. Zero if no turn was long.
    pub(super) fn longest_turn_ms_since(&self, before: &Counters) -> Option<u64> {
        let (now, then) = self.long_turns.as_ref().zip(before.long_turns.as_ref())?;
        Some(now.iter().rfind(|(bound, count)| then.get(bound) != Some(count)).map_or(0, |(bound, _)| *bound))
    }
}

impl Servers {
    /// Starts the servers, and gives them the section's data.
    pub(super) fn filled(layout: Layout, section: &Section, settings: &Settings) -> anyhow::Result<Servers> {
        let servers = match layout {
            Layout::Redis => Servers::redis(section, settings)?,
            Layout::OneRange | Layout::SixRanges => Servers::nodes(layout, section.size, settings),
        };
        servers.fill(section).context("the fill")?;
        Ok(servers)
    }

    fn nodes(layout: Layout, size: usize, settings: &Settings) -> Servers {
        let mut plan = Plan::new("bench-large-work");
        if let Some(mib) = settings.memory_mib {
            plan = plan.flags(&["--memory-bytes-max", &format!("{mib}MiB")]);
        }
        if layout == Layout::SixRanges {
            let members = [1, 2, 3].map(|quarter| format!("member:{:09}", size * quarter / 4));
            plan = plan.cuts(&format!("l,{},n", members.join(",")));
        }
        let cluster = plan.start();
        // A follower of the first range comes first. It takes the large request, and must pass it on.
        let leader = cluster.leader();
        let nodes = Vec::from_iter(cluster.others(leader).into_iter().chain([leader]));
        let addresses = nodes.iter().map(|node| Address::Tcp(cluster.address(*node))).collect();
        let pids = nodes.iter().map(|node| cluster.pid(*node)).collect();
        Servers { processes: Processes::Nodes(Box::new(cluster)), addresses, pids, patience: settings.patience }
    }

    fn redis(section: &Section, settings: &Settings) -> anyhow::Result<Servers> {
        let (address, pid, processes) = if section.needs_oracle {
            let scratch = Scratch::new("bench-large-work");
            let shared = shared_directory(&scratch)?;
            let (side, server) = Side::redis(&scratch, shared.path())?;
            COMPLETE_ANSWERS.into_iter().try_for_each(|setting| side.call(setting).map(drop))?;
            let address = Address::Unix(shared.path().join("redis/data/socket"));
            (address, server.pid(), Processes::Oracle { _server: server, _scratch: scratch, _shared: shared })
        } else {
            let redis = Contender::redis(Setup::Plain, 1)?;
            (Address::Tcp(redis.addresses()[0]), redis.entry_pid(), Processes::Redis { _server: redis })
        };
        let servers = Servers { processes, addresses: vec![address], pids: vec![pid], patience: settings.patience };
        servers.connect(0)?.call(NO_REWRITES)?;
        Ok(servers)
    }

    fn fill(&self, section: &Section) -> anyhow::Result<()> {
        let (mut client, mut values) = (self.connect(self.len() - 1)?, Values::new(section.size, section.size));
        for step in &section.steps {
            let (template, end) = match step {
                Step::Once(template) => (template, 1),
                Step::Fill(template) => (template, section.size),
            };
            let firsts = Vec::from_iter((0..end).step_by(template.stride));
            for firsts in firsts.chunks(FILL_MEMBERS_MAX.div_ceil(template.stride)) {
                let mut request = Request::default();
                for first in firsts {
                    request.push(&mut values, template, *first);
                }
                client.require(&request)?;
            }
        }
        // During a case, a mistake in the writers' request would pass for an error about their data.
        client.require(&Request::of(&mut values, &section.writer, 0)).map(drop)
    }

    pub(super) fn len(&self) -> usize {
        self.addresses.len()
    }

    /// Connects to a server. Behind the last one, they repeat.
    pub(super) fn connect(&self, server: usize) -> std::io::Result<Connection> {
        Connection::open(&self.addresses[server % self.len()], self.patience)
    }

    pub(super) fn cpu(&self) -> std::io::Result<Duration> {
        self.pids.iter().map(|pid| usage::exact_cpu(*pid)).sum()
    }

    /// Waits until the work after a fill or a case has ended, such as compactions, for a minute at most.
    pub(super) fn wait_for_rest(&self) -> std::io::Result<()> {
        for _ in 0..REST_LOOKS_MAX {
            let before = self.cpu()?;
            std::thread::sleep(REST_LOOK);
            if self.cpu()? - before < REST_LOOK / 10 {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn reset_peak_memory(&self) -> std::io::Result<()> {
        self.pids.iter().try_for_each(|pid| std::fs::write(format!("/proc/{pid}/clear_refs"), "5"))
    }

    /// The most resident memory that any one server has had since the reset.
    pub(super) fn peak_memory_mib(&self) -> f64 {
        self.pids.iter().map(|pid| usage::peak_memory_mib(*pid)).fold(0., f64::max)
    }

    pub(super) fn counters(&self) -> anyhow::Result<Counters> {
        let mut counters = Counters::default();
        if let Processes::Nodes(cluster) = &self.processes {
            for node in cluster.nodes() {
                let Reply::Bulk(text) = self.connect(node)?.call("INFO raft persistence")? else {
                    bail!("INFO is no text")
                };
                counters.add(&String::from_utf8_lossy(&text));
            }
        }
        Ok(counters)
    }

    /// Waits until all nodes have applied what is committed now.
    pub(super) fn wait_until_applied(&self) -> anyhow::Result<()> {
        let (begun, mut now) = (Instant::now(), self.counters()?);
        let goals = std::mem::take(&mut now.committed);
        while goals.iter().any(|(range, goal)| now.applied.get(range).is_some_and(|applied| applied < goal)) {
            ensure!(begun.elapsed() < self.patience, "a node does not catch up");
            std::thread::sleep(APPLIED_LOOK);
            now = self.counters()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(nodes: &[(u64, &str)]) -> Counters {
        let mut counters = Counters::default();
        for (term, turns) in nodes {
            let range = format!("raft_range0:id=1,role=leader,term={term},leader=0a,commit=9,applied=9,voters=0a+0b");
            counters.add(&format!("raft_ranges:1\r\n{range}\r\ndstore_long_turns:{turns}\r\n"));
        }
        counters
    }

    #[test]
    fn only_the_elections_and_turns_between_two_looks_count() {
        let before = counters(&[(2, "le_20=1,le_500=1"), (2, "")]);
        let after = counters(&[(3, "le_20=4,le_500=1"), (5, "le_70=1")]);
        assert_eq!((after.elections_since(&before), after.longest_turn_ms_since(&before)), (3, Some(70)));
        assert_eq!((after.elections_since(&after), after.longest_turn_ms_since(&after)), (0, Some(0)));
        assert_eq!(Counters::default().longest_turn_ms_since(&Counters::default()), None);
    }
}
