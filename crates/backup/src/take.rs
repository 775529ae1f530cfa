//! [`take`]: takes a backup of a running cluster.
//!
//! A node freezes its data, and this program reads it chunk by chunk. The node must have everything that was acknowledged when
//! the backup began: the leader is asked for the newest stamp first. If the node fails, another one begins anew, but most of its chunks are
//! stored already.
//!
//! Several ranges are frozen together, at a [`Point`], and all are read from that node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use dstore_import::{Client, Target};
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_storage::snapshot::{Install, spans_in};

use crate::cut::{Cut, Cutter};
use crate::error::StoreError;
use crate::files::lock;
use crate::hash::digits;
use crate::manifest::{FORMAT, FORMAT_WITH_POINTS, Manifest, RangeBackup, is_cluster};
use crate::point::Point;
use crate::store::Store;

/// Maximum time for connecting and for a reply. A node that takes longer is given up.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time without any progress after which the backup fails.
const PATIENCE: Duration = Duration::from_secs(60);
/// Time for a node to apply what the leader has.
pub(crate) const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);
/// Pause between attempts.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The code with which a cluster of several ranges refuses the dialogue for one.
pub(crate) const SHARDED: &str = "SHARDED";

/// A cluster to take a backup of.
pub struct Cluster<'a> {
    /// Some of its nodes, and who logs in.
    pub target: Target,
    /// Finds the cluster's id and its nodes in the text of `INFO all`.
    pub look: &'a dyn Fn(&str) -> anyhow::Result<Look>,
    /// Bytes of records to read per second; 0 for no limit.
    pub bytes_per_second: u64,
}

/// What a node tells of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Look {
    /// The cluster's id.
    pub cluster: String,
    /// The addresses of all nodes; those first that should be read from.
    pub nodes: Vec<String>,
}

/// How far a backup has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress<'a> {
    /// Records are read.
    Reading {
        /// The node that they come from.
        node: &'a str,
        /// Keys of clients so far.
        keys: u64,
        /// Keys of clients in all.
        keys_total: u64,
        /// Bytes read, uncompressed.
        read_bytes: u64,
        /// Bytes written to the store.
        written_bytes: u64,
    },
    /// The log is archived. Everything that was acknowledged until this time is stored, in milliseconds since the Unix epoch.
    Following(u64),
    /// A node or the bucket has failed, and another attempt follows.
    Failed(&'a str),
}

/// A new backup.
#[derive(Clone, Debug, PartialEq)]
pub struct Taken {
    /// What it consists of.
    pub manifest: Manifest,
    /// Bytes written to the store.
    pub written_bytes: u64,
}

/// Stores all records of a cluster. The caller adds the manifest to the store.
///
/// # Errors
///
/// The store cannot be written, the user may not take backups, or no node answers for a minute.
pub fn take(
    store: &Arc<Store>,
    cluster: &Cluster<'_>,
    began_ms: u64,
    show: &mut dyn FnMut(&Progress<'_>),
) -> anyhow::Result<Taken> {
    let mut taker = Taker::new(cluster, show);
    let manifest = taker.persist(PATIENCE, |taker| {
        let (node, cluster, mut client) = taker.connect()?;
        let (format, taken) = match taker.take_only_range((&node, &mut client), store) {
            Err(error) if has_code(&error, SHARDED) => {
                (FORMAT_WITH_POINTS, taker.take_all((&node, &mut client), store))
            }
            taken => (FORMAT, taken.map(|range| vec![range])),
        };
        Ok(Manifest { format, began_ms, cluster, ranges: taker.blame(&node, taken)? })
    })?;
    Ok(Taken { manifest, written_bytes: taker.written_bytes })
}

/// The ranges of a cluster, each with its first key.
fn ranges(client: &mut Client) -> anyhow::Result<Vec<(RangeId, Bytes)>> {
    let Reply::Array(ranges) = client.call(&["KV.BACKUP", "RANGES"])? else { bail!("the ranges are no list") };
    let range = |range: Reply| match range {
        Reply::Array(parts) => match &parts[..] {
            [id, Reply::Bulk(start)] => Ok((RangeId(number(id)?), start.clone())),
            other => bail!("a range is described by {other:?}"),
        },
        other => bail!("a range is described by {other:?}"),
    };
    ranges.into_iter().map(range).collect()
}

/// Asks for a point. Returns the ranges too, by their first keys.
pub(crate) fn point(client: &mut Client) -> anyhow::Result<(Point, BTreeMap<Bytes, RangeId>)> {
    let reply = client.call(&["KV.BACKUP", "POINT"]).context("it cannot confirm one moment of all ranges")?;
    let Reply::Array(parts) = reply else { bail!("a point is described by {reply:?}") };
    let (time, ranges) = parts.split_first().context("a point is empty")?;
    let (mut point, mut starts) = (Point { at_ms: number(time)?, ..Point::default() }, BTreeMap::new());
    for range in ranges {
        let parts = if let Reply::Array(parts) = range { &parts[..] } else { &[] };
        let [id, Reply::Bulk(start), index] = parts else { bail!("a range is described by {range:?}") };
        point.indexes.insert(number(id)?, number(index)?);
        starts.insert(start.clone(), RangeId(number(id)?));
    }
    Ok((point, starts))
}

pub(crate) fn number(reply: &Reply) -> anyhow::Result<u64> {
    let Reply::Bulk(text) = reply else { bail!("{reply:?} is no number") };
    Ok(std::str::from_utf8(text)?.parse()?)
}

/// Whether this is a node's error reply with this first word.
pub(crate) fn has_code(error: &anyhow::Error, code: &str) -> bool {
    error.root_cause().to_string().split(' ').next() == Some(code)
}

/// Whether another attempt, or another node, will not help.
fn is_final(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    let refusals = ["WRONGPASS", "NOAUTH", "NOPERM", "ERR AUTH", "ERR unknown command"];
    error.downcast_ref::<StoreError>().is_some() || refusals.iter().any(|code| text.contains(code))
}

pub(crate) struct Taker<'a> {
    cluster: &'a Cluster<'a>,
    pub(crate) show: &'a mut dyn FnMut(&Progress<'_>),
    /// How often each node has failed.
    failures: BTreeMap<String, usize>,
    /// When something was last stored.
    pub(crate) progressed: Instant,
    written_bytes: u64,
}

impl<'a> Taker<'a> {
    pub(crate) fn new(cluster: &'a Cluster<'a>, show: &'a mut dyn FnMut(&Progress<'_>)) -> Taker<'a> {
        Taker { cluster, show, failures: BTreeMap::new(), progressed: Instant::now(), written_bytes: 0 }
    }

    /// Repeats a step until it succeeds, or nothing has progressed for so long.
    pub(crate) fn persist<T>(
        &mut self,
        patience: Duration,
        mut step: impl FnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.progressed = Instant::now();
        let mut told = String::new();
        loop {
            let error = match step(self) {
                Ok(done) => return Ok(done),
                Err(error) if is_final(&error) || self.progressed.elapsed() >= patience => return Err(error),
                Err(error) => format!("{error:#}"),
            };
            if told != error {
                (self.show)(&Progress::Failed(&error));
                told = error;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Connects to the best node: to one that has not failed, if there is any. Returns its address and the cluster's id too.
    pub(crate) fn connect(&mut self) -> anyhow::Result<(String, String, Client)> {
        let given = self.cluster.target.addresses.clone();
        let (first, mut client) = self.connect_to_one_of(given.clone())?;
        let Look { cluster, mut nodes } = (self.cluster.look)(&client.call_text(&["INFO", "all"])?)?;
        if !is_cluster(&cluster) {
            bail!("`{}` is no id of a cluster", cluster.escape_debug());
        }
        // Nodes may have addresses that cannot be reached from here.
        nodes.extend(given);
        let failures = |node: &String| self.failures.get(node).copied().unwrap_or(0);
        nodes.sort_by_key(failures);
        if nodes.first() == Some(&first) {
            return Ok((first, cluster, client));
        }
        let (node, client) = self.connect_to_one_of(nodes)?;
        Ok((node, cluster, client))
    }

    fn connect_to_one_of(&mut self, mut addresses: Vec<String>) -> anyhow::Result<(String, Client)> {
        addresses.sort_by_key(|node| self.failures.get(node).copied().unwrap_or(0));
        let mut last = None;
        for address in addresses {
            let connected = (self.cluster.target.dial)(&address, REPLY_TIMEOUT).and_then(|mut client| {
                client.log_in(&self.cluster.target.login)?;
                client.call(&["PING"])?;
                Ok(client)
            });
            match connected {
                Ok(client) => return Ok((address, client)),
                Err(error) => {
                    *self.failures.entry(address.clone()).or_default() += 1;
                    last = Some(error.context(format!("the node {address}")));
                }
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no address of a node is given")))
    }

    /// Stores the range of a cluster without cuts. Other clusters answer [`SHARDED`].
    fn take_only_range(
        &mut self,
        (node, client): (&str, &mut Client),
        store: &Arc<Store>,
    ) -> anyhow::Result<RangeBackup> {
        let [(range, start)] = &ranges(client)?[..] else { bail!("it does not name one range") };
        let position = begin(client, *range)?;
        self.take_from((node, client), store, (*range, start), position)
    }

    /// Stores all ranges as they are at one point.
    fn take_all(
        &mut self,
        (node, client): (&str, &mut Client),
        store: &Arc<Store>,
    ) -> anyhow::Result<Vec<RangeBackup>> {
        client.call(&["KV.BACKUP", "OPEN"])?;
        let ((point, starts), mut taken) = (point(client)?, Vec::new());
        for (start, range) in starts {
            let position @ [index, ..] = position(client.call(&["KV.BACKUP", "READ", &range.0.to_string()])?)?;
            ensure!(index == point.indexes[&range.0], "range {range} is frozen at another moment than the others");
            taken.push(self.take_from((node, client), store, (range, &start), position)?);
            // One more chunk was asked for in advance.
            ensure!(client.reply()? == Reply::Null, "range {range} goes on behind its last chunk");
        }
        Ok(taken)
    }

    /// Remembers that a node has failed, if it has.
    pub(crate) fn blame<T>(&mut self, node: &str, result: anyhow::Result<T>) -> anyhow::Result<T> {
        if let Err(error) = &result {
            if error.is::<StoreError>() {
                return result;
            }
            *self.failures.entry(node.to_owned()).or_default() += 1;
        }
        result.with_context(|| format!("the node {node}"))
    }

    fn take_from(
        &mut self,
        (node, client): (&str, &mut Client),
        store: &Arc<Store>,
        (range, start): (RangeId, &[u8]),
        [index, term, stamp]: [u64; 3],
    ) -> anyhow::Result<RangeBackup> {
        let next = ["KV.BACKUP", "NEXT"];
        let Reply::Bulk(first) = client.call(&next)? else { bail!("the backup ended before it began") };
        let spans = spans_in(&first)?;
        let cut = Arc::new(Mutex::new(Cut::default()));
        let cutter = Cutter::new(range, store.clone(), cut.clone());
        let mut install = Install::into_stage(Box::new(cutter), 0, spans.clone());
        install.add(&first)?;
        let mut due = Instant::now();
        client.put(&next);
        loop {
            let chunk = match client.reply()? {
                Reply::Bulk(chunk) => chunk,
                Reply::Error(text) => bail!("{}", String::from_utf8_lossy(&text)),
                _ => bail!("the backup ended too early"),
            };
            // The node reads the next chunk while this one is stored.
            client.put(&next);
            client.send()?;
            let added = install.add(&chunk);
            self.tell(node, &cut, install.received().bytes);
            match added {
                Ok(false) => {}
                Ok(true) => break,
                Err(error) => return Err(failure(&cut, error)),
            }
            if let Some(nanos) = (chunk.len() as u64 * 1_000_000_000).checked_div(self.cluster.bytes_per_second) {
                due = due.max(Instant::now()) + Duration::from_nanos(nanos);
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
            }
        }
        let sum = install.finish(&[]).map_err(|error| failure(&cut, error))?;
        self.tell(node, &cut, sum.bytes);
        let cut = std::mem::take(&mut *lock(&cut));
        self.written_bytes += cut.written_bytes;
        let spans = spans.iter().map(|span| [digits(&span.start), digits(&span.end)]);
        Ok(RangeBackup {
            range: range.0,
            start: digits(start),
            index,
            term,
            stamp,
            spans: spans.collect(),
            keys: cut.keys,
            records: sum.records,
            bytes: sum.bytes,
            crc32c: sum.crc32c,
            chunks: cut.chunks,
        })
    }

    fn tell(&mut self, node: &str, cut: &Mutex<Cut>, read_bytes: u64) {
        self.progressed = Instant::now();
        let cut = lock(cut);
        (self.show)(&Progress::Reading {
            node,
            keys: cut.keys,
            keys_total: cut.keys_total,
            read_bytes,
            written_bytes: self.written_bytes + cut.written_bytes,
        });
    }
}

/// Has the node freeze a range. Returns the position: index, term and stamp.
fn begin(client: &mut Client, range: RangeId) -> anyhow::Result<[u64; 3]> {
    let newest = client.call_text(&["KV.STAMP"])?;
    let until = Instant::now() + CATCH_UP_WITHIN;
    loop {
        match client.call(&["KV.BACKUP", "BEGIN", &range.0.to_string(), &newest]) {
            Ok(reply) => return position(reply),
            Err(error) if has_code(&error, "TRYAGAIN") && Instant::now() < until => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
}

fn position(reply: Reply) -> anyhow::Result<[u64; 3]> {
    let Reply::Array(parts) = reply else { bail!("a position is described by {reply:?}") };
    let numbers = parts.iter().map(number).collect::<anyhow::Result<Vec<u64>>>()?;
    numbers.try_into().map_err(|other| anyhow::anyhow!("a position is described by {other:?}"))
}

/// Why a chunk was refused: if the store has failed, its own error.
fn failure(cut: &Mutex<Cut>, error: impl Into<anyhow::Error>) -> anyhow::Error {
    lock(cut).failure.take().map_or_else(|| error.into(), anyhow::Error::from)
}
