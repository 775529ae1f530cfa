//! [`Counts`]: the work that all nodes of a cluster have done.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use dstore_bench::usage;
use dstore_testkit::cluster::Cluster;

/// Sums over all nodes, since they started or during a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) cpu: Duration,
    /// The log entries that leaders have proposed.
    pub(super) entries: u64,
    /// Attempts at a transaction that had to be repeated.
    pub(super) conflicts: u64,
    /// TCP segments with data between nodes. What a node sends to a peer in one turn is one message.
    pub(super) messages: u64,
}

impl Counts {
    pub(super) fn of(cluster: &Cluster) -> anyhow::Result<Counts> {
        // A node has no count of conflicts before the first split.
        let sum = |section, field| {
            cluster.nodes().filter_map(|node| cluster.info(node, section, field)?.parse::<u64>().ok()).sum()
        };
        Ok(Counts {
            entries: sum("stats", "dstore_log_entries"),
            conflicts: sum("transactions", "transaction_conflicts"),
            messages: messages(cluster)?,
            cpu: usage::cpu(&Vec::from_iter(cluster.nodes().map(|node| cluster.pid(node)))),
        })
    }

    /// Adds what was done between two readings.
    pub(super) fn add(&mut self, before: Counts, after: Counts) {
        self.cpu += after.cpu - before.cpu;
        self.entries += after.entries - before.entries;
        self.conflicts += after.conflicts - before.conflicts;
        // The kernel forgets the count of a connection that is closed.
        self.messages += after.messages.saturating_sub(before.messages);
    }
}

/// Asks the kernel, so that every release is measured in the same way.
fn messages(cluster: &Cluster) -> anyhow::Result<u64> {
    let ports = cluster.nodes().map(|node| cluster.peer(node).port());
    let filter = Vec::from_iter(ports.map(|port| format!("sport = :{port} or dport = :{port}"))).join(" or ");
    let output = Command::new("ss").args(["-Htin", &filter]).output().context("ss, of iproute2, does not start")?;
    ensure!(output.status.success(), "ss: {}", String::from_utf8_lossy(&output.stderr));
    Ok(segments_sent(&String::from_utf8_lossy(&output.stdout)))
}

fn segments_sent(sockets: &str) -> u64 {
    sockets.split_whitespace().filter_map(|word| word.strip_prefix("data_segs_out:")?.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sent_segments_with_data_are_messages() {
        let socket =
            "ESTAB 0 0 127.0.0.1:1 127.0.0.1:2\n\t cubic segs_out:90 data_segs_out:40 data_segs_in:7 send 1bps\n";
        assert_eq!(segments_sent(&socket.repeat(2)), 80);
    }
}
