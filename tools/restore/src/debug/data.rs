//! `dstore debug data`: prints a stopped node's identity, and the ranges, keys and checksums in its RocksDB. It never writes.

use std::collections::BTreeSet;
use std::io::Write;

use clap::Args;
use dstore_client::outcome::Outcome;
use dstore_config::data_dir::Look;
use dstore_config::identity::{Identity, Membership, format_for, node_text};
use dstore_node::offline::{NodeInfo, RangeState, dropped_ranges};
use dstore_node::{USER_RANGE, ranges_in, spans_of, stored_descriptor};
use dstore_storage::layout::{Generation, key, local, receipt};
use dstore_storage::snapshot::{Checksum, SpanSum, Spans};
use dstore_storage::{Bytes, Direction, RangeId, Reader};
use dstore_storage_rocksdb::{RocksOptions, RocksView};

use super::stdout::BufferedStdout;
use super::{DataDirArg, describe};

/// RocksDB's memory budget while the data is inspected; a scan needs little.
const ROCKSDB_MEMORY_BYTES: usize = 64 << 20;

/// Bytes that one call of `Checksum::step` reads.
const CHECKSUM_STEP_BYTES: usize = 8 << 20;

/// The options of `dstore debug data`.
#[derive(Args)]
pub struct DataOptions {
    #[command(flatten)]
    directory: DataDirArg,

    /// Print the checksum of each range's replicated data, to compare it with another replica
    #[arg(long)]
    checksum: bool,

    /// Print keys with abbreviated values; only keys that begin with PREFIX if it is given
    #[arg(long, value_name = "PREFIX", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    keys: Option<String>,

    /// Only keys of this database
    #[arg(long, value_name = "N")]
    db: Option<u8>,

    /// Maximum number of keys per database
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
}

/// Opens the data of a stopped node.
///
/// # Errors
///
/// RocksDB cannot open the data.
pub(crate) fn open_stopped_node_data(look: &Look) -> anyhow::Result<RocksView> {
    let options = RocksOptions { memory_bytes: ROCKSDB_MEMORY_BYTES, ..RocksOptions::default() };
    Ok(RocksView::open(&look.engine_dir(), &options)?)
}

impl DataOptions {
    pub(super) fn print(&self, page: &mut BufferedStdout, outcome: &mut Outcome) -> anyhow::Result<()> {
        let look = self.directory.open_read_only()?;
        if !print_identity(page, &look)? {
            outcome.lacks("the identity of the node cannot be read");
        }
        if let Ok(Some(Identity { membership: Membership::Restoring | Membership::Recovering(_), .. })) =
            look.identity()
        {
            outcome.lacks("the directory has only a part of its data, because a restore or a recovery was interrupted");
        }
        let view = open_stopped_node_data(&look)?;
        let (files, bytes) = view.files();
        writeln!(page, "data         {files} table files, {bytes} bytes")?;
        for range in local_range_ids(&view)? {
            let state = RangeState::read(&view, range)?;
            if state.members.is_none() {
                writeln!(page, "{}: nothing was flushed yet", describe::format_range_id(range))?;
                continue;
            }
            let (position, stamp) = (state.applied.position, describe::format_timestamp(state.applied.stamp));
            let members =
                state.members.map_or("no members".to_owned(), |members| describe::format_raft_members(&members));
            writeln!(page, "{}: applied {position}, {stamp}; {members}", describe::format_range_id(range))?;
            if let Some(shape) = dstore_node::stored_descriptor(&view, range)? {
                writeln!(page, "  {}", describe::format_descriptor(&shape))?;
            }
        }
        for range in dropped_ranges(&view)? {
            writeln!(page, "{}: dropped; its keys are on other nodes", describe::format_range_id(range))?;
        }
        for info in NodeInfo::all(&view)? {
            writeln!(page, "node {}  {}", describe::format_node_id(info.node), describe::format_node_info(&info))?;
        }
        print_key_counts(page, &view)?;
        writeln!(page, "receipts     {}", count_receipts(&view)?)?;
        if self.checksum {
            print_checksums(page, &view)?;
        }
        if let Some(prefix) = &self.keys {
            for db in (0..=u8::MAX).filter(|db| self.db.is_none_or(|wanted| wanted == *db)) {
                self.print_keys(page, &view, db, prefix.as_bytes())?;
            }
        }
        Ok(())
    }

    fn print_keys(&self, page: &mut BufferedStdout, view: &RocksView, db: u8, prefix: &[u8]) -> anyhow::Result<()> {
        let start = key::encode_prefix(db, prefix);
        let end = key::prefix_successor(&start).unwrap_or_else(|| key::db_span(db).end);
        let mut cursor = view.scan(&start..&end, Direction::Forward)?;
        let mut printed = 0;
        while let Some((at, bytes)) = cursor.entry() {
            let is_part = key::decode(at).is_ok_and(|user| Generation::decode(user.sub).is_some());
            if !is_part {
                if printed == self.limit {
                    writeln!(page, "db{db}: there is more; --limit {} shows it", self.limit.saturating_mul(10))?;
                    return Ok(());
                }
                let value = describe::format_value(at, &Bytes::copy_from_slice(bytes), describe::VALUE_BYTES_SHOWN_MAX);
                writeln!(page, "{} = {value}", describe::format_storage_key(at))?;
                printed += 1;
            }
            cursor.advance()?;
        }
        Ok(())
    }
}

/// Returns the ids of the ranges that have a replica on this node. These need not include `USER_RANGE`, which can move to other nodes once
/// the key space has been split.
fn local_range_ids(view: &RocksView) -> anyhow::Result<BTreeSet<RangeId>> {
    let mut ranges = ranges_in(view)?;
    if ranges.last() > Some(&USER_RANGE) && RangeState::read(view, USER_RANGE)?.members.is_none() {
        ranges.remove(&USER_RANGE);
    }
    Ok(ranges)
}

/// Prints the node id and cluster membership stored in a data directory. Returns false if they are missing or damaged.
fn print_identity(page: &mut BufferedStdout, look: &Look) -> anyhow::Result<bool> {
    writeln!(page, "directory    {}", look.path().display())?;
    let start = match look.incarnation() {
        Ok(start) => format!("start {}", dstore_node::start_count(start.0)),
        Err(error) => format!("starts unknown: {error}"),
    };
    let identity = match look.identity() {
        Ok(Some(identity)) => identity,
        Ok(None) => {
            writeln!(page, "node         none: the directory has no identity yet")?;
            return Ok(false);
        }
        Err(error) => {
            writeln!(page, "node         UNKNOWN: {error}")?;
            return Ok(false);
        }
    };
    writeln!(page, "node         {}, {start}, format {}", node_text(identity.node), format_for(look.level()?))?;
    let (plan, membership, part) = match &identity.membership {
        Membership::New => {
            writeln!(page, "standing     new: of no cluster yet")?;
            return Ok(look.incarnation().is_ok());
        }
        Membership::Restoring => {
            writeln!(page, "standing     BEING RESTORED: run `dstore restore` again, to the end")?;
            return Ok(look.incarnation().is_ok());
        }
        Membership::Expected(cluster) => {
            writeln!(page, "cluster      {cluster}, expected: start it with --join")?;
            return Ok(look.incarnation().is_ok());
        }
        Membership::Removed(cluster) => {
            writeln!(page, "cluster      {cluster}, removed: a member no more")?;
            return Ok(look.incarnation().is_ok());
        }
        Membership::Planned(plan) => (plan, "planned", "founder"),
        Membership::Member(plan) => (plan, "member", "founder"),
        Membership::Joined(plan) => (plan, "joined", "contact"),
        Membership::Recovering(plan) => {
            (plan, "BEING RECOVERED: run `dstore debug recover` again, to the end", "founder")
        }
    };
    writeln!(page, "cluster      {}, {membership}", plan.cluster)?;
    for node in &plan.founders {
        let address = if node.address.is_empty() { "nowhere, alone" } else { &node.address };
        writeln!(page, "{part}      {} at {address}", node_text(node.node))?;
    }
    Ok(look.incarnation().is_ok())
}

fn print_key_counts(page: &mut BufferedStdout, view: &RocksView) -> anyhow::Result<()> {
    let (ranges, mut counts) = (ranges_in(view)?, Vec::new());
    for db in 0..=u8::MAX {
        let mut count = 0;
        for range in &ranges {
            let stored = view.get(&local::count_key(*range, db))?;
            count += stored.and_then(|stored| local::decode_count(&stored)).unwrap_or(0);
        }
        if count > 0 {
            counts.push(format!("db{db} {count}"));
        }
    }
    writeln!(page, "keys         {}", if counts.is_empty() { "none".to_owned() } else { counts.join(", ") })?;
    let first = stored_descriptor(view, USER_RANGE)?;
    let has_all_keys = first.is_some_and(|shape| shape.span.end[..] == key::user_span().end[..]);
    if ranges.last() > Some(&USER_RANGE) && !has_all_keys {
        writeln!(page, "             in the ranges above; other nodes may have more")?;
    }
    Ok(())
}

/// The number of stored receipts of KV.ONCE, including those that have expired and wait for the sweep.
fn count_receipts(view: &RocksView) -> anyhow::Result<u64> {
    let keys = key::user_span();
    let span = receipt::span(&keys.start[..]..&keys.end[..]);
    let mut cursor = view.scan(&span.start[..]..&span.end[..], Direction::Forward)?;
    let mut count = 0;
    while cursor.entry().is_some() {
        count += 1;
        cursor.advance()?;
    }
    Ok(count)
}

/// Prints each range's checksum, which is equal on replicas with the same applied index. Then prints a checksum of the user keys alone,
/// which is independent of Raft state.
fn print_checksums(page: &mut BufferedStdout, view: &RocksView) -> anyhow::Result<()> {
    for range in local_range_ids(view)? {
        let sum = checksum_spans(view, spans_of(range, dstore_node::stored_descriptor(view, range)?.as_ref()))?;
        let applied = RangeState::read(view, range)?.applied.position;
        writeln!(page, "checksum     range {range} at {applied}: {sum}")?;
    }
    let keys = key::user_span();
    let keys = Spans::new(vec![Bytes::from(keys.start)..Bytes::from(keys.end)])?;
    writeln!(page, "checksum     keys: {}", checksum_spans(view, keys)?)?;
    Ok(())
}

fn checksum_spans(view: &RocksView, spans: Spans) -> anyhow::Result<SpanSum> {
    let mut checksum = Checksum::of(Box::new(view.clone()), spans);
    loop {
        if let Some(sum) = checksum.step(CHECKSUM_STEP_BYTES)? {
            return Ok(sum);
        }
    }
}
