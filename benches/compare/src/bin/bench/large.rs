//! Eight times more data than memory, beside Kvrocks with as much memory. Both sync each write.

use std::time::Duration;

use dstore_bench::load::{Load, TEXT_BYTES, UNTIL_FILLED, Verb};
use dstore_bench::report::{Report, print_ratios};
use dstore_bench::servers::{DATA, start_dstore};
use dstore_bench::{in_turn, middle, options, usage};
use dstore_testkit::process::{Server, start_redis_like};
use dstore_testkit::python::{kvrocks, requirements};
use dstore_testkit::scratch::Scratch;

use crate::disk_server::{DiskServer, cap_mib};

/// The number of keys. One in four is a hash, and the others are strings.
const KEYS: usize = 1_100_000;
const DATA_PER_MEMORY: usize = 8;
const MEMORY_MIB_MIN: usize = 64;
/// A machine has twice the memory of its server, and this much for the program itself.
const CAP_BASE_MIB: usize = 128;

const ROUNDS: usize = 3;
const ROW_SECONDS: usize = 3;

/// Reads come first, since writes would leave their keys in memory.
const ROWS: [(&str, Verb); 6] = [
    ("get-uniform", Verb::Get),
    ("get-zipf", Verb::GetZipf),
    ("mget-16", Verb::MultiGet(16)),
    ("hgetall", Verb::GetHash),
    ("set", Verb::SetText),
    ("hset", Verb::SetField),
];

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, keys) = (options::rows(&ROWS, |row| row.0)?, options::number("KEYS", KEYS)?.max(4));
    let during = Duration::from_secs(options::number("ROW_SECONDS", ROW_SECONDS)? as u64);
    let rounds = options::number("ROUNDS", ROUNDS)?;
    let memory_mib = ((keys * TEXT_BYTES / DATA_PER_MEMORY) >> 20).max(MEMORY_MIB_MIN);
    let cap = cap_mib(Some(2 * memory_mib + CAP_BASE_MIB))?;
    let kernel =
        cap.map_or("the kernel caches all files".to_owned(), |mib| format!("{mib} MiB with the kernel's cache"));
    println!("{keys} keys with {TEXT_BYTES} bytes of text each, and {memory_mib} MiB of memory; {kernel}\n");

    let flags = ["--memory-bytes-max", &format!("{memory_mib}MiB")];
    let ours = DiskServer::start(cap, |scratch| start_dstore(scratch, None, &flags))?;
    let (peer, theirs) = match options::base() {
        Some(base) => ("base", DiskServer::start(cap, |scratch| start_dstore(scratch, Some(&base), &flags))?),
        None => ("kvrocks", DiskServer::start(cap, |scratch| start_kvrocks(scratch, memory_mib))?),
    };
    let (mut report, mut seed) = (Report::new([""; 0]), 0);
    let mut compare = |name, verb, pipeline, during| {
        let is_of_hashes = matches!(verb, Verb::FillHashes | Verb::GetHash | Verb::SetField);
        let load =
            Load { verb, connections: 50, pipeline, keys: if is_of_hashes { keys / 4 } else { keys - keys / 4 } };
        // With the same seed, a load would find the keys of the one before it in the cache.
        seed += 1;
        let runs = in_turn(seed as usize, || ours.measure(load, during, seed), || theirs.measure(load, during, seed))?;
        let row = report.row(name);
        report.add(row, runs);
        anyhow::Ok(())
    };
    compare("fill-hashes", Verb::FillHashes, 16, UNTIL_FILLED)?;
    compare("fill-strings", Verb::FillText, 16, UNTIL_FILLED)?;
    let files = [ours.table_mib()?, theirs.table_mib()?];
    for (name, verb) in rows {
        (0..rounds).try_for_each(|_| compare(name, verb, 1, during))?;
    }

    report.print("dstore", peer);
    let peak = [&ours, &theirs].map(|side| usage::peak_memory_mib(side.server.pid()));
    println!("table files after the fill: {:.0} MiB, {peer} {:.0}", files[0], files[1]);
    println!("most resident memory: {:.0} MiB, {peer} {:.0}", peak[0], peak[1]);
    let mut ratios = vec![("large-files".to_owned(), files[1] / files[0])];
    for (row, name) in report.names().iter().enumerate() {
        ratios.push((format!("large-{name}"), middle(&report.rates(row))));
        ratios.push((format!("cpu-large-{name}"), middle(&report.cpus(row))));
    }
    print_ratios(&ratios);
    Ok(())
}

/// Half of its memory is for cached blocks, and the other half for the memtables of the two column families that get data.
fn start_kvrocks(scratch: &Scratch, memory_mib: usize) -> anyhow::Result<Server> {
    let (cache_mib, memtable_mib) = (memory_mib / 2, memory_mib / 8);
    let settings = format!(
        "--log-dir stdout --workers 8 --rocksdb.write_options.sync yes --rocksdb.compression lz4 \
         --rocksdb.block_cache_size {cache_mib} --rocksdb.write_buffer_size {memtable_mib} --rocksdb.max_write_buffer_number 2"
    );
    let directory = scratch.path().join(DATA);
    std::fs::create_dir(&directory)?;
    Ok(start_redis_like(&kvrocks(&requirements()), scratch, &directory, &Vec::from_iter(settings.split(' '))))
}
