//! A server with more data than memory. Its compactions count as the cost of a load, and a control group may limit the kernel's cache for it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use dstore_bench::cap::Cap;
use dstore_bench::load::Load;
use dstore_bench::{Run, options, usage};
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;

/// A server has ended its compactions if it uses less than a tenth of a core for this long.
const IDLE_LOOK: Duration = Duration::from_millis(500);
const IDLE_LOOKS_MAX: usize = 600;

/// The memory that a server may take together with the kernel's cache of its files: `CAP_MIB`, which may be `none`, or else `usual`.
pub(crate) fn cap_mib(usual: Option<usize>) -> anyhow::Result<Option<usize>> {
    match options::text("CAP_MIB").as_deref() {
        None => Ok(usual),
        Some("none") => Ok(None),
        Some(_) => options::number("CAP_MIB", 0).map(Some),
    }
}

/// A server with its files. The fields are dropped in this order.
pub(crate) struct DiskServer {
    pub(crate) server: Server,
    cap: Option<Cap>,
    pub(crate) scratch: Scratch,
}

impl DiskServer {
    /// Starts a server within the memory of [`cap_mib`].
    pub(crate) fn start(
        cap_mib: Option<usize>,
        start: impl FnOnce(&Scratch) -> anyhow::Result<Server>,
    ) -> anyhow::Result<DiskServer> {
        let scratch = Scratch::new("bench-large");
        let server = start(&scratch)?;
        let cap = cap_mib.map(|mib| Cap::of_memory(server.pid(), mib << 20)).transpose()?;
        Ok(DiskServer { server, cap, scratch })
    }

    /// Runs a load, and waits for its compactions. Their processor time counts too.
    pub(crate) fn measure(&self, load: Load, during: Duration, seed: u64) -> anyhow::Result<Run> {
        if self.cap.is_none() {
            // Some kernels drop the cached pages of a server that waits for its turn.
            for mut table in tables(self.scratch.path())?.iter().flat_map(File::open) {
                std::io::copy(&mut table, &mut std::io::sink())?;
            }
        }
        let cpu = || usage::cpu(&[self.server.pid()]);
        let before = cpu();
        let figures = load.run(self.server.address(), during, seed)?;
        for _ in 0..IDLE_LOOKS_MAX {
            let spent = cpu();
            std::thread::sleep(IDLE_LOOK);
            if cpu() - spent < IDLE_LOOK / 10 {
                break;
            }
        }
        Ok(Run::of(figures, cpu() - before))
    }

    pub(crate) fn table_mib(&self) -> anyhow::Result<f64> {
        let bytes: u64 = tables(self.scratch.path())?.iter().flat_map(std::fs::metadata).map(|file| file.len()).sum();
        Ok(bytes as f64 / f64::from(1 << 20))
    }
}

/// RocksDB's table files below a directory. A compaction may delete any of them at any time.
fn tables(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(tables(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "sst") {
            found.push(path);
        }
    }
    Ok(found)
}
